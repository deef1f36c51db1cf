"""The origin makes the plans: which machines take part, and at which places.

`PlanMembers` is the list of machines, in an order that changes as little as possible: what a place
means is arithmetic (`layout`), so a machine that keeps its place keeps its connections. `Planner`
decides when there is a new plan, and who is left out of it.

No machine is removed because another one says so, which may be wrong. The origin dials a
machine that is reported as gone, and removes it if it does not connect (a suspicion before the
verdict, as in SWIM: Das, Gupta and Motivala, DSN 2002, section 4.2). A slow machine is left out if
several others report it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator
from typing import NamedTuple

from strew.protocol.messages import Gone, Meet, PeerId, Plan, PlanMember, Scope, Unfit
from strew.swarm.layout import (
    ENTRIES_MAX,
    FANOUT,
    HUGE_FANOUT,
    HUGE_MIN,
    STAR_MAX,
    STRIPES_MIN,
    depth,
    stripes_of,
)
from strew.swarm.push.assignment import HELD_RATIO, Assignment
from strew.swarm.push.routes import Routes
from strew.swarm.push.targets import ABSENT_S, Targets
from strew.swarm.push.upkeep import REPORTS_KEPT_S, UNFIT_MAX, UNFIT_REPORTS
from strew.swarm.state.neighbour import DOUBLINGS_MAX, Neighbour
from strew.swarm.state.state import SwarmState

PLAN_PERIOD_S = 0.3
"""Shortest time between two plans. Lower: more new links. Higher: lost machines delay others
longer."""

GATHER_S = 0.03
"""Changes within this time go into one plan."""

MEMBERS_PER_PERIOD = 2000
"""In a fleet of this size all times of a plan are twice as long: a plan of 10,000 machines has 0.6
MB."""

SETTLE_S = 0.05
"""For this long the origin assigns by the plan before, while the new one travels and connections
are made. Lower: chunks overtake the plan. Higher: more chunks go to entries that are gone."""

LEFT_OUT_RATIO = 0.5
"""At most this share of the fleet is left out."""

LEFT_OUT_S = 15.0
"""A slow machine is left out for this long, twice as long each time: at most 4 minutes."""

GROUP_MIN = 2
"""Zones with fewer machines share a group, except the origin's: chunks would leave it and come
back."""

MEMBERS_MAX = 10_000
"""Machines of a plan, whose message stays below 1 MiB."""

# However fast the fleet grows, a plan is in use before the next one is made.
assert SETTLE_S * (1 + MEMBERS_MAX / MEMBERS_PER_PERIOD) < PLAN_PERIOD_S + 1e-9

HOLES_RATIO = 0.06
"""A striped group is laid out anew when more than this share of its places is empty. With many
holes the busiest machines send more copies than the others."""

GROWTH_RATIO = 0.1
"""A striped group that grows gets this share of spare places, so that later machines change
nothing."""

NARROW_RATIO, NARROW_STAR_RATIO, NARROW_MIN = 0.01, 0.03, 12
"""The last machine is later by all copies of a chunk that are sent before its own. A group gets
*narrow* trees if these save the first share of the time, or the second in place of a star. They do
for a file of few chunks. It needs this many machines and chunks. Lower: more transfers have few
senders for each machine, so that a slow or lost one costs more."""

NARROW_SLOW_MAX = 3
"""With this many slow machines, a small group returns to a star."""

SUSPECTS_MAX = 32
"""Reported machines that are dialled at once. Reports of more are ignored: they come again."""

NOBODY = PlanMember("", "", 0)
"""An empty place. In a striped group places stay when machines leave, and others of the stripe
share their work (`layout`)."""


# --- places --------------------------------------------------------------------------------------


class _LeftOut(NamedTuple):
    member: PlanMember
    zone: str
    until_s: float


class _Zone:
    """The machines of a zone at their places."""

    def __init__(self) -> None:
        self.places: list[PlanMember] = []
        self.holes: list[int] = []
        self._laid_out = 0
        self._gone = 0

    @property
    def size(self) -> int:
        return len(self.places) - len(self.holes)

    def add(self, member: PlanMember) -> None:
        if self.holes:
            self.places[self.holes.pop()] = member
            self._gone = max(0, self._gone - 1)
        else:
            self.places.append(member)

    def remove(self, peers: Container[str]) -> None:
        for place in [n for n, member in enumerate(self.places) if member.id in peers]:
            self.places[place] = NOBODY
            self.holes.append(place)
            self._gone += 1

    def laid_out(self, *, is_narrow: bool = False) -> list[PlanMember]:
        """The places for the next plan. Holes are closed in a star, and where there are too
        many."""
        is_star = len(self.places) <= STAR_MAX and not is_narrow
        if is_star or self._gone > HOLES_RATIO * max(STAR_MAX, len(self.places)):
            self.places = [member for member in self.places if member.id]
            self.holes = []
            self._gone = 0
        elif 0 < self._laid_out < len(self.places) > STAR_MAX:
            more = int(GROWTH_RATIO * len(self.places))
            self.holes += range(len(self.places), len(self.places) + more)
            self.places += [NOBODY] * more
        for hole in [hole for hole in self.holes if hole < ENTRIES_MAX]:
            self._fill(hole)
        self._laid_out = len(self.places)
        return list(self.places)

    def _fill(self, hole: int) -> None:
        """Move the last machine to the empty place of an entry, which must never be empty."""
        last = max(n for n, member in enumerate(self.places) if member.id)
        if last > hole:
            self.places[hole], self.places[last] = self.places[last], NOBODY
            self.holes.remove(hole)
            self.holes.append(last)


def _padded(places: list[PlanMember]) -> list[PlanMember]:
    """Add empty places until a group is no star, and the fewest stripes divide it. Every release
    computes narrow trees from that."""
    size = max(len(places), STAR_MAX + 1)
    return places + [NOBODY] * (size + -size % STRIPES_MIN - len(places))


class PlanMembers:
    """The machines of the next plan, by zone."""

    def __init__(self, me: PeerId, zone: str = "", chunk_count: int = 0) -> None:
        self._me = me
        self._chunk_count = chunk_count
        self._is_narrow = False
        self._doubted: set[str] = set()
        """The first few machines that anybody has found slow."""
        self._zones: dict[str, _Zone] = {zone: _Zone()}
        self._zone_of: dict[PeerId, str] = {}
        self._left_out: dict[PeerId, _LeftOut] = {}
        self._times_left_out: Counter[PeerId] = Counter()
        self._gone: set[PeerId] = set()
        self._declined: dict[PeerId, tuple[PlanMember, str]] = {}
        self._huge = False
        self.version = 0
        self.changed = False
        """Whether the next plan differs from the last."""

    def __len__(self) -> int:
        return len(self._zone_of)

    @property
    def left_out(self) -> int:
        """How many slow machines are left out at the moment."""
        return len(self._left_out)

    def add(self, member: PlanMember, zone: str, *, seen: bool = False) -> bool:
        """Add a machine to the next plan. False if it was removed and is only named by others, not
        `seen` since."""
        peer = PeerId(member.id)
        if peer in self._gone and not seen:
            return False
        self._gone.discard(peer)
        self._declined.pop(peer, None)
        self._add(peer, member, zone)
        return True

    def _add(self, peer: PeerId, member: PlanMember, zone: str) -> None:
        left_out = self._left_out.get(peer)
        if left_out is not None:  # it may have another address now
            self._left_out[peer] = left_out._replace(member=member, zone=zone)
        if left_out is not None or peer in self._zone_of or peer in ("", self._me):
            return
        if len(self) >= MEMBERS_MAX:
            return
        self._zones.setdefault(zone, _Zone()).add(member)
        self._zone_of[peer] = zone
        self.changed = True

    def member(self, peer: PeerId) -> PlanMember | None:
        """The machine with this id, if the next plan has it."""
        zone = self._zone_of.get(peer)
        if zone is None:
            return None
        return next(member for member in self._zones[zone].places if member.id == peer)

    def remove(self, peer: PeerId) -> bool:
        """Remove a machine until it is seen again. False if the plan did not have it."""
        self._gone.add(peer)
        return self._take_out(peer)

    def remove_zone(self, zone: str, but: Container[PeerId]) -> None:
        """Remove the machines of a zone, except those in `but`, until they are added again."""
        if zone in self._zones:
            leaving = {peer for peer, own in self._zone_of.items() if own == zone}
            leaving = {peer for peer in leaving if peer not in but}
            self._zones[zone].remove(leaving)
            self._zone_of = {p: own for p, own in self._zone_of.items() if p not in leaving}
            self.changed |= bool(leaving)

    def __iter__(self) -> Iterator[PeerId]:
        return iter(self._zone_of)

    def decline(self, peer: PeerId) -> None:
        """Remove a machine that does not take part, until it is seen or `invite_again` is
        called."""
        member = self.member(peer)
        if member is not None and len(self._declined) < MEMBERS_MAX:
            self._declined[peer] = (member, self._zone_of[peer])
            self.remove(peer)

    def has_declined(self, peer: PeerId) -> bool:
        return peer in self._declined

    def invite_again(self) -> None:
        """Give the machines that declined a place again, and let others name those that are
        gone."""
        self._gone.clear()
        for member, zone in list(self._declined.values()):
            self.add(member, zone)

    def _take_out(self, peer: PeerId) -> bool:
        zone = self._zone_of.pop(peer, None)
        if zone is None:
            return False
        self._zones[zone].remove((peer,))
        self.changed = True
        return True

    def leave_out(self, peer: PeerId, now: float) -> bool:
        """Take a machine out for a while, because it is too slow to pass chunks on. False if the
        plan does not have it."""
        member = self.member(peer)
        if member is None:
            return False
        zone = self._zone_of[peer]
        self._take_out(peer)
        seconds = LEFT_OUT_S * 2.0 ** min(self._times_left_out[peer], DOUBLINGS_MAX)
        self._times_left_out[peer] += 1
        self._left_out[peer] = _LeftOut(member, zone, now + seconds)
        return True

    def doubt(self, peer: str) -> None:
        """Note that a machine was found slow. A star copes better with several of these."""
        if len(self._doubted) < NARROW_SLOW_MAX and peer in self._zone_of:
            self._doubted.add(peer)
            self.changed |= self._is_narrow and not self._needs_narrow_trees(is_early=False)

    def take_back(self, now: float) -> None:
        """Add the machines again that were left out for long enough, unless they are gone."""
        due = [peer for peer, left_out in self._left_out.items() if left_out.until_s <= now]
        for peer in due:
            member, zone, _ = self._left_out.pop(peer)
            self.add(member, zone)

    def make(self, swarm: int, scope: Scope = Scope.ORIGIN, *, is_early: bool = True) -> Plan:
        """The next version of the plan, as the origin has it: with no place of its own.
        `is_early`: few chunks have been assigned."""
        self.version += 1
        self.changed = False
        self._is_narrow = self._needs_narrow_trees(is_early)
        groups: list[list[PlanMember]] = []
        small: list[PlanMember] = []
        for number, zone in enumerate(self._zones.values()):
            if zone.size >= GROUP_MIN:
                groups.append(zone.laid_out(is_narrow=self._is_narrow))
                continue
            members = [member for member in zone.places if member.id]
            if members and number == 0:
                groups.append(members)
            else:
                small += members
        if small:
            groups.append(small)
        fanout = self._fanout(groups)
        if self._is_narrow:
            groups, fanout = [_padded(groups[0])], STRIPES_MIN
        return Plan(swarm, self.version, self._me, fanout, groups, -1, -1, scope)

    def _needs_narrow_trees(self, is_early: bool) -> bool:
        """Whether the fewest stripes shorten the transfer much. Later the shape stays if it can,
        because a change costs links, and the chunks that are on their way."""
        size = len(self)
        if size < 2 * STRIPES_MIN or all(zone.size < size for zone in self._zones.values()):
            return False
        if size <= STAR_MAX and len(self._doubted) >= NARROW_SLOW_MAX:
            return False
        if self._is_narrow or not is_early or min(size, self._chunk_count) < NARROW_MIN:
            return self._is_narrow
        stripes = stripes_of(size, FANOUT)
        saved = stripes * depth(size, stripes) - STRIPES_MIN * depth(size, STRIPES_MIN)
        ratio = NARROW_STAR_RATIO if size <= STAR_MAX else NARROW_RATIO
        if size % STRIPES_MIN > 1:  # the busiest machines send this much more than one copy
            ratio += 1 / size
        return saved >= ratio * self._chunk_count

    def _fanout(self, groups: list[list[PlanMember]]) -> int:
        """The fan-out of the largest group. A huge group counts as such until it has half the size:
        another number of stripes changes all trees."""
        largest = max(map(len, groups), default=0)
        self._huge = largest >= (HUGE_MIN // 2 if self._huge else HUGE_MIN)
        return HUGE_FANOUT if self._huge else FANOUT


class Suspects:
    """Machines that others report as gone and that the origin dials, with the time it began to."""

    def __init__(self) -> None:
        self._since_s: dict[PeerId, float] = {}

    def add(self, peer: PeerId, now: float) -> bool:
        """Suspect a machine, and return whether to dial it now. False if it is being dialled, or
        too many are."""
        if peer in self._since_s or len(self._since_s) >= SUSPECTS_MAX:
            return False
        self._since_s[peer] = now
        return True

    def discard(self, peer: PeerId) -> None:
        """Stop suspecting a machine that has answered."""
        self._since_s.pop(peer, None)

    def take_gone(
        self, present: Callable[[PeerId], bool], now: float, patience_s: float = ABSENT_S
    ) -> list[PeerId]:
        """Remove and return the suspects that did not connect in time. Those that did are no
        suspects any more."""
        gone: list[PeerId] = []
        for peer, since_s in list(self._since_s.items()):
            if present(peer):
                del self._since_s[peer]
            elif now >= since_s + patience_s:
                del self._since_s[peer]
                gone.append(peer)
        return gone


# --- decisions -----------------------------------------------------------------------------------


class Planner:
    """The origin's part in the upkeep of the trees."""

    def __init__(
        self, state: SwarmState, routes: Routes, targets: Targets, assignment: Assignment
    ) -> None:
        self._state = state
        self._routes = routes
        self._targets = targets
        self._assignment = assignment
        self._members = PlanMembers(state.me, state.zone, len(state.lengths))
        self._suspects = Suspects()
        self._planned_s = 0.0
        self.due_s: float | None = None
        """When the next plan is made."""
        self._forget_s = 0.0
        self._reports: Counter[str] = Counter()
        """By machine: how many found it too slow."""
        self._found_slow: set[str] = set()
        """Entries that the origin itself found slow, each counted once."""
        self._forerunners: list[PeerId] = []
        """The few machines that accepted a notice, once the name has brought all others."""
        self._near: set[PeerId] = set()
        """Machines that are known to be in this site. Others were only named."""
        self._far_zones: set[str] = set()
        """Zones with machines in other sites."""

    def add_members(
        self, members: Iterable[tuple[PlanMember, str]], now: float, *, seen: bool, is_near: bool
    ) -> None:
        """Add machines to the next plan, each given with its zone. `seen`: they are connected with
        this node; else others say so. `is_near`: they are known to be in this site."""
        for member, zone in members:
            if is_near and len(self._near) < 2 * MEMBERS_MAX:
                self._near.add(PeerId(member.id))
            elif not is_near and (zone in self._far_zones or member.id in self._state.far):
                continue
            added = self._members.add(member, zone, seen=seen)
            if not (added or self._members.has_declined(PeerId(member.id))):
                self._look_for(member, now)
        self._plan_soon(now)

    def on_left(self, neighbour: Neighbour, now: float) -> None:
        """A neighbour is gone."""
        self._members.remove(neighbour.id)
        self._plan_soon(now)

    def on_far(self, peer: PeerId, zone: str | None, now: float) -> None:
        """A machine is in another site. Others of its `zone` get a place only if they enrol."""
        self._suspects.discard(peer)
        self._members.remove(peer)
        if zone is not None and zone not in self._far_zones:
            self._far_zones.add(zone)
            self._members.remove_zone(zone, but=self._near)
        self._plan_soon(now)

    def plan_again(self, now: float) -> None:
        """Make a new plan soon, because machines may have forgotten the last one."""
        self._members.changed = len(self._members) > 0
        self._plan_soon(now)

    def on_declined(self, peer: PeerId, now: float) -> None:
        """A machine that was invited does not take part."""
        self._suspects.discard(peer)
        self._members.decline(peer)
        self._plan_soon(now)

    def invite_again(self, now: float) -> None:
        """Give the machines that declined a place again, because the notice has changed. If most
        declined, pull would have few senders, so the chunks are assigned a second time."""
        accepted = list(self._members)
        self._members.invite_again()
        if not self._state.invites and len(accepted) <= HELD_RATIO * len(self._members):
            self._forerunners = accepted
        self._plan_soon(now)

    def _assign_again(self, now: float) -> None:
        """Assign all chunks a second time, now that the forerunners have them. Nothing is pushed to
        the forerunners, so they get no place."""
        for peer in self._forerunners:
            self._members.remove(peer)
        holders = sum(peer in self._state.neighbours for peer in self._forerunners)
        self._forerunners = []
        self._publish(now)
        self._assignment.start_again(holders)

    @property
    def is_due(self) -> bool:
        """Whether a plan is to be made."""
        return self.due_s is not None or bool(self._forerunners)

    # --- making plans ----------------------------------------------------------------------------

    def tick(self, now: float) -> None:
        """Make the plan that is due, and look at the machines that the origin sends chunks to."""
        if not self._routes.settled and now >= self._planned_s + SETTLE_S * self._slowness:
            self._assign_by_newest(now)
        if self.due_s is not None and now >= self.due_s:
            self._publish(now)
        if self._forerunners and self._assignment.is_done:
            self._assign_again(now)
        self._assignment.withhold(now)
        present = self._state.neighbours.__contains__
        for peer in self._suspects.take_gone(present, now, self._targets.patience_s):
            self._members.remove(peer)
        if self._assignment.unassigned or not self._state.have.complete:
            self._members.take_back(now)
        self._plan_soon(now)
        if not self._routes.newest.is_star:
            self._look_at_targets(now)

    @property
    def _slowness(self) -> float:
        """How many times longer everything takes in a large fleet."""
        return 1.0 + len(self._members) / MEMBERS_PER_PERIOD

    def _plan_soon(self, now: float) -> None:
        """If anything changed, make a plan: the first one at once."""
        if not self._members.changed or self.due_s is not None:
            return
        if self._members.version == 0:
            self._publish(now)
        else:
            next_s = self._planned_s + max(PLAN_PERIOD_S * self._slowness, self._state.hop.seconds)
            self.due_s = max(now + GATHER_S, next_s)

    def _publish(self, now: float) -> None:
        self.due_s = None
        scope = Scope.ORIGIN if self._state.publishes else Scope.GATEWAY
        is_early = self._state.sent_bytes < NARROW_MIN * self._state.average_bytes
        if self._routes.adopt(self._members.make(self._state.key, scope, is_early=is_early)):
            if self._routes.settled:
                self._assignment.on_plan(now)
            self._planned_s = now
            self._forget_reports()
            self._targets.follow_newest(mutual=False)

    def _assign_by_newest(self, now: float) -> None:
        self._routes.settle()
        self._assignment.on_plan(now)

    # --- who is gone or slow ---------------------------------------------------------------------

    def _forget_reports(self) -> None:
        self._reports.clear()
        self._found_slow.clear()

    def _look_at_targets(self, now: float) -> None:
        """Besides lost machines and unfit owners, look for slow entries. The origin reports them
        too: without it they stay longer, and where a tenth is slow 1 % more of the bytes comes
        twice."""
        if now >= self._forget_s:
            self._forget_s = now + REPORTS_KEPT_S
            self._forget_reports()
        for peer in self._targets.find_gone(now):
            self._members.remove(peer)
        for owner in self._assignment.unfit(now):
            self._count_slow(owner, now, UNFIT_REPORTS)
        for member in self._routes.newest.targets:
            entry = self._state.neighbours.get(PeerId(member.id))
            if entry is None or entry.no_push_until_s <= now or entry.id in self._found_slow:
                continue
            self._found_slow.add(entry.id)
            self._count_slow(entry.id, now)
        self._plan_soon(now)

    def on_gone(self, reporter: Neighbour, message: Gone, now: float) -> None:
        """A neighbour reports machines that are gone."""
        peers = map(PeerId, message.peers[:UNFIT_MAX])
        for member in filter(None, map(self._members.member, peers)):
            self._look_for(member, now)

    def _look_for(self, member: PlanMember, now: float) -> None:
        """Dial a machine that others report as gone, or as back."""
        peer = PeerId(member.id)
        if peer not in self._state.neighbours and self._suspects.add(peer, now):
            self._state.actions.append(Meet(self._state.key, (member,), mutual=False))

    def on_unfit(self, reporter: Neighbour, message: Unfit, now: float) -> None:
        """A neighbour reports slow machines. One that reports itself needs no other report."""
        for peer in message.peers[:UNFIT_MAX]:
            self._count_slow(peer, now, UNFIT_REPORTS if reporter.id == peer else 1)
        self._plan_soon(now)

    def _count_slow(self, peer: str, now: float, reports: int = 1) -> None:
        """Count reports that a machine is too slow. With enough, the next plan leaves it out."""
        self._reports[peer] += reports
        self._members.doubt(peer)
        few = self._members.left_out < LEFT_OUT_RATIO * len(self._members)
        if self._reports[peer] >= UNFIT_REPORTS and few:
            self._members.leave_out(PeerId(peer), now)
