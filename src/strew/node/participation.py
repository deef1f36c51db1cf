"""One artifact on this node: its swarm, and the reports about it to trackers and peers."""

from __future__ import annotations

from strew.content.bitfield import Bitfield
from strew.discovery.announce.protocol import Holding
from strew.limits.bounded import BoundedMap
from strew.node.peers import Address
from strew.protocol.messages import Have, Join, NoticeChanged, Opened, PeerId, StateChanged
from strew.protocol.publication import HoldingState, reason_text
from strew.protocol.releases import ON_DISK
from strew.swarm.haves import INDEXES_MAX
from strew.swarm.swarm import Swarm

REASON_CHARS_MAX = 256
"""Length of the reason for which a fetch paused, failed or waits: one line in a table."""

ORIGIN_ASKS_S = 600.0
"""For this long after it published, an origin asks trackers for peers. Later ones find the
origin."""

STARVED_AFTER_S = 5.0
"""A fetch that got nothing for this long reports which chunks it cannot get. Lower: also when
others are only busy. Higher: its user waits for the reason."""

PLAN_WITHIN_S = 2.0
"""A fetch expects a plan for this long. Lower: on a busy fleet all machines dial many peers just
when the plan needs its own links. Higher: a late machine stays longer with few senders."""

BEGINS_S, PLANNED_BEGINS_S = 10.0, 30.0
"""While its neighbours have next to nothing either, more of them would bring nothing. A fetch then
waits this long for a plan, and this long if it has seen a sign of one."""

PLANNED_NEIGHBOURS = 4
"""Neighbours that a node looks for while it relies on a plan, which brings it four more.
Each further link costs both ends a handshake when the transfer begins, and announcements."""

SOURCES_MAX = 64
"""Named sources of one swarm, the oldest forgotten first."""

RANGES_MAX = 12
"""Ranges of missing chunks in a reason, which has a limited length."""


class Participation:
    """One swarm that this node is in."""

    def __init__(self, swarm: Swarm, opened: Opened, now: float) -> None:
        self.artifact = opened.artifact
        self.swarm = swarm
        self.chunk_count = len(opened.lengths)
        self.origin = opened.origin
        self.only_sources = opened.only_sources
        self.sources: BoundedMap[Address, None] = BoundedMap(SOURCES_MAX)
        self.sources.update(dict.fromkeys(opened.sources))
        self.notice = opened.notice
        self.reference = opened.reference
        self.listed = opened.listed
        self.state: HoldingState = "seeding" if swarm.have.complete else "fetching"
        self.reason = ""
        self.joined: dict[PeerId, int] = {}
        """The peers that this node sent a Join, and the chunks it had then, as a bit set."""
        self.ignored: set[PeerId] = set()
        """The peers whose Join was dropped, because only sources may take part. They send no other
        until they get a Leave."""
        self.is_selective = False
        """It has not joined all linked peers, because it relies on a plan."""
        self._asks_until_s = now + ORIGIN_ASKS_S
        self.settled: Holding | None = None
        """The entry in an announce, if this is an old version that nobody lacks. Any change of the
        swarm must clear it. Loops over thousands of swarms pass over those that have one."""
        self._had = swarm.have.count
        self._had_s = self.opened_s = now
        swarm.set_inviting(self.invites, now)

    @property
    def invites(self) -> bool:
        """Whether peers learn of the swarm from this node's Join, and from nothing else."""
        return bool(self.notice) or not self.listed

    @property
    def is_filling(self) -> bool:
        """Whether this node is an origin that lacks chunks."""
        return self.origin and not self.swarm.have.complete

    def is_filled_from(self, address: Address) -> bool:
        """Whether this node is a filling origin, and the address is one of its sources."""
        return self.is_filling and address in self.sources

    @property
    def reported(self) -> tuple[HoldingState, int]:
        """State and number of chunks for trackers and gossip: by neither is a machine done before
        the name has come. The origin is, because a tracker publishes only what some machine has."""
        count = self.swarm.have.count
        if self.origin or not self.notice:
            return self.state, count
        state = "fetching" if self.state == "seeding" else self.state
        return state, min(count, max(0, self.chunk_count - 1))

    def become_origin(self, now: float) -> None:
        """Make this node the origin of the swarm."""
        self.origin, self.only_sources = True, False
        self._asks_until_s = now + ORIGIN_ASKS_S

    def stop_asking(self) -> None:
        """Let this count as an old version, for which a complete origin asks for no more peers."""
        self._asks_until_s = 0.0
        self.holding()

    @property
    def is_lacked(self) -> bool:
        """Whether a neighbour lacks some chunks."""
        return any(not neighbour.have.complete for neighbour in self.swarm.neighbours.values())

    def change_notice(self, event: NoticeChanged, now: float) -> bool:
        """Set or clear the notice; False if that changes nothing."""
        if (self.notice, self.reference) == (event.notice, event.reference):
            return False
        self.notice, self.reference, self.settled = event.notice, event.reference, None
        self._asks_until_s = now + ORIGIN_ASKS_S
        self.swarm.set_inviting(self.invites, now)
        return True

    def enter(self, event: StateChanged) -> bool:
        """Take the state that the agent reports; False if it is not new."""
        reason = reason_text(event.reason)
        if (self.state, self.reason) == (event.state, reason):
            return False
        self.state = state_of(event)
        self.reason, self.settled = reason, None
        return True

    def is_starved(self, now: float) -> bool:
        """Whether a fetch got nothing for a while, as of the last `check_progress`."""
        return now - self._had_s >= max(STARVED_AFTER_S, self.swarm.silence_s)

    def check_progress(self, now: float) -> None:
        """Note the progress of a fetch; to be called regularly. If it gets nothing because no peer
        has what is missing, that becomes its reason."""
        count = self.swarm.have.count
        if count != self._had:
            self._had, self._had_s = count, now
        if self.reason in ON_DISK and self.swarm.have.complete:
            return
        self.reason = ""
        unavailable = self.swarm.unavailable if self.is_starved(now) else 0
        if unavailable and not self._awaits_origin():
            chunks = "chunk" if unavailable.bit_count() == 1 else "chunks"
            self.reason = f"no connected peer has the {chunks} numbered {ranges_of(unavailable)}"

    def _awaits_origin(self) -> bool:
        """Whether chunks that no peer has are normal, because the content is still entering the
        fleet. Only an origin with sources can tell that they fail."""
        if self.origin:
            return self.invites and not self.sources
        neighbours = self.swarm.neighbours.values()
        if self.invites and neighbours:
            return True
        return any(n.publishes and not n.have.complete for n in neighbours)

    def relies_on_plan(self, now: float) -> bool:
        """Whether a plan brings this node its chunks, or may soon do so. Sites that no plan
        connects need more links, to find their gateways and each other."""
        swarm = self.swarm
        if self.origin or swarm.links_sites:
            return False
        is_pushed = swarm.is_pushed_to or self.is_selective
        begins_s = self.opened_s + (PLANNED_BEGINS_S if is_pushed else BEGINS_S)
        is_connected = len(swarm.neighbours) >= (1 if is_pushed else PLANNED_NEIGHBOURS)
        if now < begins_s and is_connected and swarm.is_beginning:
            return True
        is_planned = swarm.is_pushed_to or now < self.opened_s + PLAN_WITHIN_S
        return is_planned and not self.is_starved(now)

    @property
    def plans_alone(self) -> bool:
        """Whether this node is an origin that needs no more links than its plan has. It would spend
        its uplink on handshakes."""
        return self.origin and not self.swarm.links_sites

    def wants_peers(self, now: float) -> bool:
        """Whether trackers are asked for peers of this swarm. A node that has enough neighbours and
        relies on a plan needs no more, and the list would take the origin's link."""
        if self.only_sources or not self.listed:
            return False
        if self.origin:
            return now < self._asks_until_s or not self.swarm.have.complete
        is_pushed = self.swarm.is_pushed_to or self.is_selective
        is_connected = is_pushed or len(self.swarm.neighbours) >= PLANNED_NEIGHBOURS
        if self.relies_on_plan(now) and is_connected:
            return False
        return not self.swarm.have.complete

    def holding(self) -> Holding:
        """The entry in an announce."""
        state, have_chunks = self.reported
        holding = Holding(
            artifact=self.artifact,
            have_chunks=have_chunks,
            chunk_count=self.chunk_count,
            state=state,
            origin=self.origin,
            reason=self.reason[:REASON_CHARS_MAX],
            **self.swarm.traffic(),
        )
        is_idle = self.swarm.have.complete and (self.origin or not self.swarm.awaited)
        if not self._asks_until_s and is_idle and not self.is_lacked:
            self.settled = holding
        return holding

    def missed_haves(self, peer: PeerId) -> list[Have]:
        """The chunks that were stored after this node sent the peer its Join, and before the peer's
        own Join made it a neighbour. Neighbours get a Have for each new chunk."""
        new = self.swarm.have.bits & ~self.joined.get(peer, 0)
        indexes = list(Bitfield(self.chunk_count, new))
        starts = range(0, len(indexes), INDEXES_MAX)
        return [Have(self.swarm.key, indexes[start : start + INDEXES_MAX]) for start in starts]

    def join_message(self, zone: str, address: Address, is_apart: bool) -> Join:
        """The message that tells the peer at an address of this participation. To its sources a
        filling origin is a node that downloads from them alone."""
        to_source = self.is_filled_from(address)
        return Join(
            self.swarm.key,
            self.artifact,
            self.swarm.have.to_wire(),
            self.chunk_count,
            zone,
            self.origin and not to_source,
            self.swarm.fit and not to_source,
            b"" if to_source else self.notice,
            self.listed,
            is_apart,
        )


def ranges_of(bits: int) -> str:
    """A set of chunks as text: `3, 7-12, 40-41 ...`."""
    ranges: list[str] = []
    while bits:
        first = (bits & -bits).bit_length() - 1
        run = bits >> first
        length = (run + 1 & ~run).bit_length() - 1
        if len(ranges) == RANGES_MAX:
            return ", ".join(ranges) + " ..."
        ranges.append(f"{first}-{first + length - 1}" if length > 1 else str(first))
        bits &= -1 << (first + length)
    return ", ".join(ranges)


def inactive_holding(event: StateChanged) -> Holding | None:
    """The entry in an announce for an artifact that is in no swarm, because its fetch paused or
    failed. None if its manifest is not known."""
    if event.chunk_count is None:
        return None
    return Holding(
        artifact=event.artifact,
        have_chunks=event.have_chunks,
        chunk_count=event.chunk_count,
        state=state_of(event),
        reason=reason_text(event.reason),
    )


def state_of(event: StateChanged) -> HoldingState:
    """The event's state, checked."""
    assert event.state in ("seeding", "fetching", "paused", "failed")
    return event.state  # type: ignore[return-value]
