"""Elects the *gateway* of a site: the one machine that requests chunks from other sites.

The gateway then acts as the origin of its site, so a site receives one copy however it came to need
the artifact. The origin has that part in its own site, and in those that its plan has reached.

A machine that sees chunks in other sites which its own lacks, and knows no gateway, claims the part
after a short random wait. Claims are flooded through the site, and the one with the highest term
holds (randomised timeouts and terms as in Raft: Ongaro and Ousterhout, USENIX ATC 2014). No quorum
is needed: two gateways for a moment only cost a few chunks. A gateway that leaves or falls silent
is replaced in the same way, and the origin outbids every claim in its site. A machine that can
fetch patches outbids a gateway that cannot (`bases`).

The way by which a claim came leads back to the gateway. Machines without a place in its plan enrol
along that way.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from msgspec import structs

from strew.protocol.gateways import Enrol, Gateway
from strew.protocol.messages import PeerId, PlanMember
from strew.protocol.zones import network_of
from strew.swarm.sites.bases import Bases
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState

LISTEN_S, SPREAD_S = 0.02, 0.2
"""Before its claim a machine listens for that of another, and for a random part of the second time
if it has neighbours. Lower: several claim at once. Higher: a site starts late."""

BEAT_S, SILENT_S = 1.0, 3.0
"""A gateway that has stored nothing for `BEAT_S` shows that it is alive. It is replaced if neither
that sign nor a chunk has come for `SILENT_S`."""

USUAL_TERMS, DOUBLINGS_MAX = 2, 4
"""With each term after the usual ones `SILENT_S` doubles, up to `DOUBLINGS_MAX` times: in a busy
site every gateway seems silent, and each claim costs a message on every link (as view changes do in
PBFT: Castro and Liskov, OSDI 1999, section 4.5.2)."""

STARVED_S, STARVED_CHUNKS, STARVED_BYTES_PER_S = 30.0, 24, 16 << 10
"""A machine that gets nothing from its site fetches from others itself, whatever the gateway says:
after this time, plus that of this many chunks at this rate."""

TERM_MAX = 1 << 62
"""Higher terms are ignored: there would be none left to outbid them."""

ENROL_EVERY_S, ENROL_TRIES = 1.0, 3

ENROL_MAX = 4096
"""Machines in one message, which has then at most 0.7 MB."""

NO_GATEWAY = Gateway(0, 0, False, "")

Members = Iterable[tuple[PlanMember, str]]


class Election:
    """This node's part in the election of its site's gateway. `on_elected` is called when the site
    has another gateway, with its id or none; `on_enrolled` with the machines that want a place in
    this node's plan."""

    def __init__(
        self,
        state: SwarmState,
        on_elected: Callable[[PeerId, float], None],
        on_enrolled: Callable[[Members, float], None],
    ) -> None:
        self._state = state
        self._on_elected = on_elected
        self._on_enrolled = on_enrolled
        self.bases = Bases(state)
        self.gateway = NO_GATEWAY
        """The claim that holds. Its `node` is empty once that machine is known to be gone."""
        self._lost = NO_GATEWAY
        """The last claim of a gateway that is gone. Others may still forward it."""
        self._towards = PeerId("")
        """The neighbour from which the claim came first."""
        self._beat_s = 0.0
        self._stored_s = 0.0
        self._needed_since_s: float | None = None
        """Since when other sites have chunks that this one lacks."""
        self._spread = 0.0
        self._terms = 0
        """The terms that this node has seen."""
        self._has_replaced = False
        self._has_outbid = False
        """This node outbids a gateway only once for its base, so that two machines whose
        senders come and go do not take turns."""
        self._enrolling: list[tuple[PlanMember, str]] = []
        self._enrol_s = 0.0
        self._enrol_tries = 0

    @property
    def is_busy(self) -> bool:
        """Whether enrolments wait to be passed on."""
        return bool(self._enrolling)

    @property
    def towards(self) -> Neighbour | None:
        """The gateway if it is a neighbour, else the neighbour on the way to it."""
        state, gateway = self._state, PeerId(self.gateway.node)
        return state.find(gateway) or state.find(self._towards) if gateway else None

    def has_lost(self, gateway: PeerId) -> bool:
        """Whether this machine is the last gateway that is known to be gone."""
        return gateway == self._lost.node

    def is_starved(self, now: float) -> bool:
        """Whether the site brings this node nothing, although other sites have what it lacks."""
        if self._needed_since_s is None:
            return False
        chunks_s = STARVED_CHUNKS * self._state.average_bytes / STARVED_BYTES_PER_S
        return now > max(self._needed_since_s, self._stored_s) + STARVED_S + chunks_s

    # --- claims ----------------------------------------------------------------------------------

    def announce_origin(self, now: float) -> None:
        """Claim the gateway's part for this node, the origin, as its site is not the only one."""
        if not self.gateway.is_origin:
            self._claim(now)

    def on_claim(self, sender: Neighbour, claim: Gateway, now: float) -> None:
        """A neighbour of this site names a gateway."""
        if claim.term > TERM_MAX or _rank(claim) <= max(_rank(self.gateway), _rank(self._lost)):
            return
        if claim.node == self._state.me or (self._state.publishes and not claim.is_origin):
            self._lost = claim  # an earlier run of this node made it, or the origin was not known
            if self._state.origin:
                self._claim(now)
            return
        self._towards = sender.id
        self._adopt(claim, now)

    @property
    def has_own(self) -> bool:
        """Whether this site has a gateway that is not the origin."""
        return bool(self.gateway.node) and not self.gateway.is_origin

    def follow_origin(self, sender: Neighbour, origin: str, now: float) -> None:
        """Tell this site that it needs no gateway, as a far neighbour brings the origin's plan."""
        if not self.gateway.node:
            self._towards = sender.id
            claim = Gateway(self._state.key, self._lost.term + 1, True, origin, is_remote=True)
            self._adopt(claim, now)

    def leave_origin(self, now: float) -> bool:
        """Take this site out of the origin's plan, and become its gateway. Returns False if it has
        one, or if the origin is in this site: the link to a parent then only seems far."""
        has_origin = any(neighbour.publishes for neighbour in self._state.neighbours.values())
        if has_origin or (self.gateway.node and not self.gateway.is_remote):
            return False
        # The other stream may just be entering, and its machine may take the next term for that.
        self._claim(now, skipped_terms=0 if self.gateway.node else 1)
        return True

    def replace_slow(self, now: float) -> None:
        """Claim the part of a gateway that sends too slowly. This node tries that once."""
        loses_patches = self.bases.prospect < self.gateway.prospect
        if not (self._has_replaced or self.gateway.is_origin or loses_patches):
            self._has_replaced = True
            self._claim(now)

    def _claim(self, now: float, skipped_terms: int = 0) -> None:
        state = self._state
        term = max(self.gateway.term, self._lost.term) + 1 + skipped_terms
        self._adopt(
            Gateway(state.key, term, state.publishes, state.me, 0, self.bases.prospect), now
        )

    def _adopt(self, claim: Gateway, now: float) -> None:
        state, before = self._state, self.gateway
        self.gateway, self._beat_s = claim, now
        self._terms += claim.term != before.term
        is_new = (claim.node, claim.term) != (before.node, before.term)
        for neighbour in state.neighbours.values():
            if neighbour.id != self._towards or claim.node == state.me:
                state.send(neighbour, claim)
        if is_new:
            for neighbour in state.far.values():
                state.send(neighbour, claim)
            self._enrol_s, self._enrol_tries = now, ENROL_TRIES
            self._on_elected(PeerId(claim.node), now)

    def on_joined(self, neighbour: Neighbour, now: float) -> None:
        """A neighbour of any site came."""
        if self.gateway.node:
            self._state.send(neighbour, self.gateway)
        elif self._state.publishes and neighbour.is_far and neighbour.fit:
            self._claim(now)

    def on_left(self, neighbour: Neighbour, now: float) -> None:
        """A neighbour of this site is gone."""
        if neighbour.id == self.gateway.node:
            self.give_up(now)

    def give_up(self, now: float) -> None:
        """Drop the present claim, so that the site has no gateway."""
        self._lost, self.gateway = self.gateway, NO_GATEWAY
        self._needed_since_s = None
        self._on_elected(PeerId(""), now)

    def on_stored(self, now: float, *, from_far: bool) -> None:
        """A chunk has come."""
        if self._state.origin or not from_far:
            self._stored_s = now

    def step(self, now: float, *, is_needed: bool, knows_origin: bool) -> None:
        """Claim the part of the gateway, or show that this one is alive. `is_needed`: other sites
        have chunks for this one. `knows_origin`: an origin of this site sends them."""
        state = self._state
        if self.gateway.node == state.me:
            self._beat(now)
        elif not is_needed or state.origin:
            self._needed_since_s = None
        elif self._needed_since_s is None:
            self._needed_since_s, self._spread = now, state.rng.random()
        else:
            due_s, outbids = self._needed_since_s, self._would_outbid()
            if outbids:
                due_s = max(due_s, self._beat_s)
            elif self.gateway.node or knows_origin:
                due_s = max(due_s, self._beat_s, self._stored_s) + self._patience_s
            if now >= due_s + LISTEN_S + SPREAD_S * self._spread * bool(state.neighbours):
                self._has_outbid |= outbids
                self._claim(now)

    @property
    def _patience_s(self) -> float:
        """The silence after which the gateway is replaced."""
        doublings = min(max(0, self._terms - USUAL_TERMS), DOUBLINGS_MAX)
        return (SILENT_S + self._state.hop.seconds) * (1 << doublings)

    def _beat(self, now: float) -> None:
        claim, prospect = self.gateway, self.bases.prospect
        is_at_work = bool(self._state.imports.senders()) or self.bases.is_waiting
        is_due = is_at_work and now >= max(self._beat_s, self._stored_s) + BEAT_S
        if is_due or prospect != claim.prospect:
            self._adopt(structs.replace(claim, beat=claim.beat + 1, prospect=prospect), now)

    def _would_outbid(self) -> bool:
        claim = self.gateway
        if not claim.node or claim.is_origin or self._has_outbid:
            return False
        return self.bases.is_better_than(claim.prospect)

    def shift_times(self, late_s: float) -> None:
        """Move the wait for the gateway by `late_s`, the time for which this process did not
        run."""
        if self._needed_since_s is not None:
            self._needed_since_s += late_s

    # --- enrolment -------------------------------------------------------------------------------

    def on_enrol(self, sender: Neighbour, message: Enrol, now: float) -> None:
        """A neighbour names machines that want a place."""
        members = [
            (sender.member if member.id == sender.id else member, zone)
            for member, zone in message.members[:ENROL_MAX]
        ]
        members = [
            (member, zone or (network_of(member.host) if sender.is_far else ""))
            for member, zone in members
            if member.port
        ]
        if self._state.origin:
            self._on_enrolled(members, now)
        else:
            self._enrolling += members[: ENROL_MAX - 1 - len(self._enrolling)]

    def enrol(self, now: float, *, wants_place: bool) -> None:
        """Pass enrolments on. The gateway gives its own neighbours a place without one."""
        state = self._state
        is_direct = state.find(PeerId(self.gateway.node)) is not None
        if wants_place and not is_direct and self._enrol_tries and now >= self._enrol_s:
            self._enrol_s, self._enrol_tries = now + ENROL_EVERY_S, self._enrol_tries - 1
            self._enrolling.append((PlanMember(state.me, "", 0), state.zone))
        members, self._enrolling = self._enrolling, []
        if members and (towards := self.towards) is not None:
            state.send(towards, Enrol(state.key, members))


def _rank(claim: Gateway) -> tuple[int, bool, str, int, bool]:
    return claim.term, claim.is_origin, claim.node, claim.beat, not claim.is_remote
