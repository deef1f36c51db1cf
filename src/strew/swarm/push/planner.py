"""The origin decides who is in the plan, and sends each change down the trees.

A report can only cost a machine its place. It then requests its chunks, and is never banned.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterable

from strew.limits.bounded import BoundedMap
from strew.protocol.messages import MembersNamed, Passed, PeerId, PlanMember
from strew.protocol.streams import MEMBERS_MAX, TREES, Finding, Report, Route
from strew.protocol.zones import network_of, parent_of
from strew.swarm.push.children import Children
from strew.swarm.push.members import PlanMembers
from strew.swarm.push.probe import UplinkProbe
from strew.swarm.push.relay import CHEAP_BYTES, Relay
from strew.swarm.push.trees import BLOCKS_MIN, Trees, deal, is_deep, slice_bytes_for
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState
from strew.swarm.state.timing import UNTIMED_S

GATHER_S = 0.03
"""After the first machine has joined, the first plan waits this long for the others."""

PERIOD_S, MEMBERS_PER_PERIOD = 0.04, 2000
"""The shortest time between two versions, which grows by as much for this many machines."""

MEMBER_BYTES, ROUTES_RATIO, VERSIONS_AT_ONCE, PERIOD_MAX_S = 50, 0.03, 3, 10.0
"""A machine takes about this much of a route. Routes get this share of the uplink, after this many
versions in a row, but no version waits longer than this."""

LATE_RATIO = 0.02
"""A machine that comes after this share of the file has left begins a new batch. Lower: deeper
trees. Higher: the origin sends more twice."""

WITHHELD_S = 1.0
"""An origin whose streams have stood still for this long serves requests."""

UNREACHED_MAX = 3
"""A machine that cannot reach this many of the origin's neighbours is left out itself."""


class Planner:
    """Makes the plan of all sites that keep up, or at a gateway that of its own."""

    def __init__(self, state: SwarmState, relay: Relay, children: Children) -> None:
        self._state = state
        self._relay = relay
        self._children = children
        self._members = PlanMembers(state.me, state.zone)
        self._trees = Trees()
        self._former: deque[Trees] = deque(maxlen=VERSIONS_AT_ONCE)
        """The versions before. Reports about them may still be on their way."""
        self._probe = UplinkProbe(state, relay)
        self._plan = 0
        self.version = 0
        self._chunks_of: list[bytes] = []
        """By tree: its chunks. Empty while no plan is in use."""
        self._size_bytes = 0.0
        self._due_s: float | None = None
        self._planned_s = 0.0
        self._earned_s = -math.inf
        """When routes have had no more than their share of the uplink."""
        self._batch_bytes = 0
        """What had been sent when the open batches began."""
        self._doubts: BoundedMap[str, set[str]] = BoundedMap(MEMBERS_MAX)
        """By machine: the other ends of its edges that have failed, by the fault of either."""
        self._spared: BoundedMap[str, None] = BoundedMap(MEMBERS_MAX)
        """Slow machines that keep their place for as long as they have no children."""
        self._blamed_for: BoundedMap[str, str] = BoundedMap(MEMBERS_MAX)
        """By machine: the sender that was blamed for a slow edge to it."""
        self._near: BoundedMap[str, None] = BoundedMap(MEMBERS_MAX)
        """Machines that are known to be in this site. Others were only named."""
        self._far_networks: set[str] = set()
        self._apart: set[str] = set()
        """The sites that take no streams from this one."""

    @property
    def is_due(self) -> bool:
        """Whether a version is to be made."""
        return self._due_s is not None

    @property
    def _is_over(self) -> bool:
        return bool(self._chunks_of) and self._children.are_complete

    @property
    def _feeds_other_sites(self) -> bool:
        """Whether far machines may still have places, so that the plan must be kept up to date."""
        members, far = self._members, self._state.far.values()
        return any(members.changed or (n.id in members and not n.have.complete) for n in far)

    # --- who takes part --------------------------------------------------------------------------

    def on_named(self, event: MembersNamed) -> None:
        """A source of peers names machines."""
        self._members.set_far(event.far_zones)
        self.add_members(event.members, seen=False)

    def add_members(self, members: Iterable[tuple[PlanMember, str]], *, seen: bool) -> None:
        """Add machines with their zones. `seen`: they have shown themselves; else they were only
        named."""
        for member, zone in members:
            neighbour = self._state.find(PeerId(member.id))
            if neighbour is not None and not self._wants_place(neighbour):
                continue
            if seen and not (neighbour is not None and neighbour.is_far):
                self._near[member.id] = None
            elif self._is_apart(member, zone):
                continue
            if member.id not in self._members:
                self._end_if_over()
                self._members.add(member, zone, seen=seen)

    def _wants_place(self, neighbour: Neighbour) -> bool:
        is_mine = not (neighbour.is_far and self._state.is_gateway)
        return is_mine and neighbour.takes_streams and not neighbour.have.complete

    def has_place_for(self, peer: PeerId) -> bool:
        """Whether a machine is in the plan, or will be in the next version."""
        return peer in self._members and (self.is_due or bool(self._chunks_of))

    def _end_if_over(self) -> None:
        """Forget a plan whose first machines are complete. Later ones need a plan of their own."""
        if self._is_over and not self._feeds_other_sites:
            self._chunks_of = []
            self._spared.clear()
            for peer in list(self._members):
                self._members.remove(peer)

    def on_joined(self, neighbour: Neighbour) -> None:
        """A neighbour came, or more is known of its site."""
        zone = neighbour.zone
        if neighbour.is_far and neighbour.fit and not neighbour.have.complete:
            zone = zone or self._move_to_network(neighbour)
            self._members.set_far((zone,))
            if neighbour.is_apart:
                self._set_apart(zone)
        if neighbour.port and self._wants_place(neighbour):
            self.add_members([(neighbour.member, zone)], seen=True)
        else:
            self.remove(neighbour.id)

    def _move_to_network(self, far: Neighbour) -> str:
        """Give the machines without a zone in the network of a far one a zone of their own, so that
        each stream reaches them once. Returns that zone, or none if the network has near machines:
        a link that was made behind payload only seems far."""
        members, network = self._members, network_of(far.host)
        if any(network_of(near.host) == network for near in self._state.neighbours.values()):
            return ""
        peers = [far.id] if network in self._far_networks else list(members)
        self._far_networks.add(network)
        for peer in peers:
            if peer in members and not members.zone_of(peer) and peer not in self._near:
                member = members[peer]
                if peer == far.id or network_of(member.host) == network:
                    members.remove(peer)
                    members.add(member, network, seen=True)
        return network

    def remove(self, peer: str) -> None:
        """Take a machine out of the plan, because it is gone or takes no part."""
        self._end_if_over()
        self._members.remove(peer)

    def _set_apart(self, zone: str) -> None:
        """Take the site of a zone out of the plan. Its machines get a place only if they show
        themselves in this site."""
        members, site = self._members, self._site_of(zone)
        if site not in self._apart and zone not in ("", self._state.zone):
            self._apart.add(site)
            for peer in [peer for peer in members if peer not in self._near]:
                if self._is_apart(members[peer], members.zone_of(peer)):
                    members.remove(peer)

    def _is_apart(self, member: PlanMember, zone: str) -> bool:
        return bool(self._apart) and self._site_of(zone or network_of(member.host)) in self._apart

    def _site_of(self, zone: str) -> str:
        parent = parent_of(zone)
        is_own = (self._state.zone + "/").startswith(parent + "/")
        return zone if is_own or not parent else parent

    def invite_again(self) -> None:
        """Give the machines that declined a place again, because the notice has changed."""
        self._end_if_over()
        self._members.restore_all()
        for neighbour in self._state.of_all_sites():
            if not neighbour.takes_streams:
                self._members.remove(neighbour.id)

    def on_report(self, report: Report, now: float) -> None:
        """Judge a report. It counts only for the reporter, its parents and its children."""
        members, reporter, below = self._members, report.reporter, self._trees.children_of
        if report.plan != self._plan or not self._chunks_of:
            return
        if report.finding == Finding.BACK:
            for peer in report.peers:
                (members.pardon if peer == reporter else members.restore)(peer)
                self._doubts.get(reporter, set()).discard(peer)  # it could be reached after all
        if reporter != self._state.me and reporter not in members:
            return
        if report.finding == Finding.APART and reporter in members:
            self._set_apart(members.zone_of(reporter))
            members.remove(reporter)
        peers = [
            peer
            for peer in report.peers
            if peer in members and (peer in (reporter, *below(reporter)) or reporter in below(peer))
        ]
        if report.finding == Finding.SLOW:
            peers += self._moved_children(report)
        if report.finding == Finding.BEHIND:
            self._on_behind(reporter, peers, now)
        for peer in peers:
            if report.finding == Finding.SLOW:
                self._leave_out(peer, now)
            elif report.finding == Finding.WRONG:
                members.leave_out(peer, now, failures=2)
            elif report.finding == Finding.GONE:
                members.remove(peer)
                if peer in self._state.neighbours and self._doubt(reporter, peer) >= UNREACHED_MAX:
                    self._leave_out(reporter, now)

    def _moved_children(self, report: Report) -> list[str]:
        """The machines of a report that have just got another parent, which would need as long
        again to find them slow. Those that have lost their place are not blamed twice."""
        before = [peer for trees in self._former for peer in trees.children_of(report.reporter)]
        return [p for p in report.peers if p in before and not self._members.has_failed(p)]

    def _on_behind(self, parent: str, children: list[str], now: float) -> None:
        """An edge is slow. The end that has another slow edge is at fault. If the report comes
        again, the child's other parent has found nothing, unless it has no other. An edge
        between zones is more likely slow by their link, so there the first children go first."""
        is_origin = parent == self._state.me
        for child in children:
            if child not in self._members or not (is_origin or parent in self._members):
                continue
            is_repeated = parent in self._doubts.get(child, ())
            zone_of = self._members.zone_of
            is_inlet = is_origin or zone_of(parent) != zone_of(child)
            if self._doubt(child, parent) > 1 or is_origin:
                self._leave_out(child, now)
            elif is_inlet and self._doubt(parent, child) <= TREES:
                self._leave_out(child, now)
                self._doubt(parent, child)  # it is not cleared, so that a third child decides
            elif self._doubt(parent, child) > 1:
                for other in self._doubts[parent] if is_inlet else ():
                    self._members.acquit(other)
                self._leave_out(parent, now, is_sender=True)
            elif is_repeated and len(children) == 1:
                is_only = self._trees.children_of(parent).count(child) == TREES
                self._leave_out(child if is_only else parent, now, is_sender=not is_only)

    def on_passed(self, sender: Neighbour, message: Passed, now: float) -> None:
        """A probe has arrived."""
        for root in self._probe.slow_roots(sender, message, now):
            self._leave_out(root, now)

    def _doubt(self, peer: str, other: str) -> int:
        others = self._doubts[peer] = self._doubts.get(peer) or set()
        if len(others) < UNREACHED_MAX:
            others.add(other)
        return len(others)

    def _leave_out(self, peer: str, now: float, *, is_sender: bool = False) -> None:
        """Blame a machine, which clears the other ends of its edges. Without children it delays
        nobody, and stays. A slow sender may come back, but only to such a place, until one of its
        children turns out to be slow by itself."""
        other_ends = self._doubts.pop(peer, None) or ()
        if is_sender:
            for other in other_ends:
                self._blamed_for[other] = peer
        elif sender := self._blamed_for.pop(peer, None):
            self._spared.pop(sender, None)
            self._members.acquit(sender)
        for others in self._doubts.values():
            others.discard(peer)
        children = self._trees.children_of(peer)
        if children:
            self._members.leave_out(peer, now)
        if is_sender or not children:
            self._spared[peer] = None

    # --- versions --------------------------------------------------------------------------------

    def decide(self, now: float) -> None:
        """Make the version that is due, and choose whether to serve requests."""
        state, members = self._state, self._members
        if self._relay.wanted:
            members.take_back(now)
        if not members.changed or not (self._chunks_of or self._is_worth_a_plan()):
            self._due_s = None
        elif self._due_s is None and self._chunks_of:
            period_s = PERIOD_S * (1 + len(members) / MEMBERS_PER_PERIOD)
            self._due_s = max(self._planned_s + period_s, self._earned_s)
        elif self._due_s is None:
            self._due_s = now + GATHER_S
        if self._due_s is not None and (now >= self._due_s or self._have_all_come):
            self._publish(now)
        self._probe.step(self._trees, now)
        state.withheld = state.all if self._withholds(now) else 0

    @property
    def _have_all_come(self) -> bool:
        """A single machine may be the first of many that no source has named. A brief transfer does
        not wait for these."""
        state, members = self._state, self._members
        is_known = len(members) > 1 or state.is_brief
        return not self._chunks_of and is_known and all(state.find(PeerId(p)) for p in members)

    def _is_worth_a_plan(self) -> bool:
        """Whether a machine is ready, and most lack the file. Otherwise they find enough senders
        near them, and the origin need not send another copy."""
        fit = [n for n in self._state.of_all_sites() if n.takes_streams and not n.origin]
        fit = [n for n in fit if not (n.is_far and self._state.is_gateway)]
        complete = [n.id for n in fit if n.have.complete]
        for peer in complete:
            self._members.remove(peer)
        return len(complete) < len(self._members) and any(n.id in self._members for n in fit)

    def _withholds(self, now: float) -> bool:
        """A served chunk takes the place of one that all machines of the plan wait for."""
        state, relay = self._state, self._relay
        if not self._chunks_of:
            return self.is_due
        still_s = now - max(relay.moved_s, self._planned_s)
        is_starting = (state.streaming_bytes or self._children.awaited) and not state.hop.known
        least_s = UNTIMED_S if is_starting else WITHHELD_S
        if self._is_over or still_s > max(least_s, state.hop.silence_s):
            return False
        lacking = [n for n in state.neighbours.values() if n.fit and not n.have.complete]
        return sum([n.id not in self._members for n in lacking]) <= len(self._members)

    def _publish(self, now: float) -> None:
        state, members = self._state, self._members
        if self._relay.sent_bytes > self._batch_bytes + LATE_RATIO * self._size_bytes:
            self._batch_bytes = self._relay.sent_bytes
            members.close_batches()
        self._former.append(self._trees)
        while members.changed:
            self._trees = members.wire(lambda peer: state.find(PeerId(peer)) is not None)
            for peer in list(filter(self._trees.children_of, self._spared)):
                if peer in self._spared:  # an earlier one may have acquitted it
                    del self._spared[peer]
                    self._leave_out(peer, now)
        depth = members.depth
        if not self._chunks_of:
            self._begin(depth)
        self.version += 1
        self._due_s, self._planned_s = None, now
        if rate := self._relay.bytes_per_s:
            cost_s = min(PERIOD_MAX_S, TREES * MEMBER_BYTES * len(members) / (ROUTES_RATIO * rate))
            self._earned_s = max(self._earned_s, now - VERSIONS_AT_ONCE * cost_s) + cost_s
        routes = []
        for tree in range(TREES):
            machines, sizes = self._trees.below(state.me, tree)
            route = Route(
                *(state.key, tree, self._plan, self.version, state.me, state.is_gateway),
                chunks=self._chunks_of[tree],
                slice_bytes=slice_bytes_for(self._size_bytes, depth, len(members)),
                below=[members[machine] for machine in machines],
                sizes=sizes,
            )
            routes.append(route)
        for route in routes:  # this may remove members
            self._children.follow(route, now)

    def _begin(self, depth: int) -> None:
        """Divide the chunks between the trees. What an earlier version lacks is divided by itself,
        so that an update uses both trees evenly too."""
        state = self._state
        self._plan = state.rng.getrandbits(63)
        held = [n.have.bits for n in state.of_all_sites() if n.id in self._members]
        held.sort(key=int.bit_count)
        self._size_bytes = state.average_bytes * (len(state.lengths) - held[0].bit_count())
        slice_bytes = slice_bytes_for(self._size_bytes, depth, len(self._members))
        block_bytes = max(slice_bytes, min(CHEAP_BYTES, int(self._size_bytes / BLOCKS_MIN)))
        if is_deep(depth, len(self._members)):  # a rest would be a run of its own
            block_bytes -= block_bytes % slice_bytes
        first = deal(state.lengths, held[-1], block_bytes)
        first |= deal(state.lengths, state.all ^ held[-1], block_bytes)
        self._chunks_of = [state.to_wire(first), state.to_wire(state.all ^ first)]
