"""What all parts of a swarm share: the state of each chunk, who has it, and what is being sent.

The state of a chunk on this node follows from a few collections of `SwarmState`, listed in
`strew.swarm.state.tables`. Sets of chunks that every decision combines are integers used as bit
sets: with 8000 chunks a union takes a tenth of a microsecond. A difference is written
`a ^ (a & b)`; `a & ~b` goes through a negative number and takes four times as long.
"""

from __future__ import annotations

import math
import random
from bisect import bisect_left, insort
from collections.abc import Iterable, Sequence

from strew.content.availability import Availability
from strew.content.bitfield import Bitfield, bits_of_run
from strew.protocol.messages import Action, CancelSend, PeerId, Role, Send, SendChunk, Wire
from strew.swarm.layout import STRIPES_MIN
from strew.swarm.state.frontier import Frontier
from strew.swarm.state.incoming import Incoming
from strew.swarm.state.neighbour import Neighbour, by_joining
from strew.swarm.state.slots import Slot, UploadSlots
from strew.swarm.state.tables import ChunkState
from strew.swarm.state.timing import (
    SEND,
    SLOW_HOPS,
    SLOW_SHARES,
    UNTIMED_S,
    ChunkTimes,
    HopTime,
    UplinkRate,
    tick_every_s,
)

FEW_CHUNKS = 16
"""An artifact of this many chunks is over in a moment: its messages are not collected."""

PUSH_GAPS, PUSHING_MIN_S, PUSHING_MAX_S = 32, 0.15, 1.0
"""Push is taken to go on for this many times the usual time between two pushed chunks, within these
bounds."""

PUSHING_ARRIVALS = 4
"""The upper bound is at least the time in which this many chunks arrive: over a thin link they
begin in bursts. It is also at least `HopTime.silence_s`."""

SLOW_GAP_S, SLOW_PUSH_SLOTS = 0.1, 12
"""With this time between two pushed chunks a swarm is *slow*. It then pushes to this many
neighbours at once, and one chunk to each. Higher: their smallest windows overflow the link's queue,
and messages wait for seconds. Lower: slow receivers take all slots."""

SLOW_NEIGHBOURS_MIN = 10
"""Fewer neighbours overflow no queue, and with short queues one slow machine delays the others."""

END_GAPS, END_MIN_S = 16, 0.05
"""Push is taken to end sooner once most stripes have reached the end of the file: all then wait for
the last machine."""


class SwarmState:
    """The facts of one swarm, and the changes that keep them consistent."""

    def __init__(
        self,
        key: int,
        me: PeerId,
        zone: str,
        lengths: Sequence[int],
        have: Bitfield,
        slots: UploadSlots,
        rng: random.Random,
        origin: bool,
    ) -> None:
        self.key = key
        self.me = me
        self.zone = zone
        self.lengths = lengths
        self.average_bytes = sum(lengths) / max(1, len(lengths))
        self.slots = slots
        self.push_count = 0
        """The push slots that this swarm occupies."""
        self.rng = rng
        self.origin = origin
        """This node assigns the chunks in its site: it is the origin, or the site's gateway."""
        self.publishes = origin
        """The artifact was published here."""
        self.takes_offers = True
        """False for an origin that is filled by its sources alone."""
        self.invites = False
        """This node's Joins are invitations, so a machine that answers with a Leave has
        declined."""
        self.actions: list[Action] = []

        # chunks
        self.all = (1 << len(lengths)) - 1
        self.have = have
        """The chunks that are verified and stored here."""
        self.was_complete = have.complete
        self.incoming = Incoming()
        self.imports = Incoming()
        """What is on its way from other sites."""
        self.withheld = 0
        """At an origin that assigns chunks: what it neither offers nor serves."""

        # neighbours
        self.neighbours: dict[PeerId, Neighbour] = {}
        """The neighbours in this site."""
        self.far: dict[PeerId, Neighbour] = {}
        """The neighbours in other sites (`border`). They count for none of the following."""
        self.sources: dict[PeerId, Neighbour] = {}
        """The neighbours that fill this origin. They send to no other machine, so what they have
        counts neither as available nor as held."""
        self._joins = 0
        self.unoffered: dict[PeerId, Neighbour] = {}
        """Neighbours that may need an offer: something about them changed since the last look."""
        self._receivers: dict[PeerId, Neighbour] = {}
        """Neighbours that were sent a chunk: no others can be slow receivers."""
        self._runs: dict[tuple[PeerId, int], range] = {}
        """The runs that are being sent, by receiver and first chunk."""
        self._counts: list[int] = []
        """How many chunks each neighbour has, in rising order, origins excepted."""
        self.availability = Availability()
        self.held_near = 0
        """What reliable neighbours in this zone have, origins excepted."""
        self.held = 0
        """What reliable neighbours have, origins excepted."""

        # push
        self.frontier = Frontier(len(lengths))
        self.origin_offers = False
        self.served_until_s = 0.0
        """Until this time an origin serves requests, so it pushes nothing meanwhile."""
        self._pushing_for_s = 0.0

        # speeds and totals
        self.hop = HopTime()
        self.send_pace = ChunkTimes()
        self.arrival_pace = ChunkTimes()
        self.uplink = UplinkRate()
        self.duplicate_bytes = 0
        self.received_bytes = self.received_origin_bytes = self.received_saved_bytes = 0
        self.sent_bytes = self.sent_saved_bytes = 0

    @property
    def is_gateway(self) -> bool:
        """Whether this node fetches for its site from other sites (`election`)."""
        return self.origin and not self.publishes

    @property
    def tick_s(self) -> float:
        """How often the chunks that are under way must be looked at."""
        pace = self.send_pace if self.have.complete else self.arrival_pace
        return tick_every_s(max(pace.seconds(self.average_bytes), self.hop.seconds))

    @property
    def is_slow(self) -> bool:
        """Whether pushed chunks follow each other so slowly that queues only delay them."""
        return self.hop.link_gap_s > SLOW_GAP_S and len(self.neighbours) >= SLOW_NEIGHBOURS_MIN

    @property
    def pushes_max(self) -> int:
        """The neighbours that this swarm may push to at once."""
        return SLOW_PUSH_SLOTS if self.is_slow else self.slots.push_limit

    # --- actions ---------------------------------------------------------------------------------

    def take_actions(self) -> list[Action]:
        """What the swarm wants done since the last call, in order."""
        actions, self.actions = self.actions, []
        return actions

    def send(self, neighbour: Neighbour, message: Wire) -> None:
        self.actions.append(Send(neighbour.id, message))

    # --- chunks ----------------------------------------------------------------------------------

    @property
    def missing(self) -> int:
        """What is not stored here, as a bit set."""
        return self.all ^ self.have.bits

    @property
    def lacked_by_site(self) -> int:
        """What neither this node nor a reliable neighbour in its site has, as a bit set."""
        bits = self.have.bits | self.held
        if not self.is_gateway:
            for neighbour in self.neighbours.values():
                if neighbour.origin or neighbour.id in self.sources:
                    bits |= 0 if neighbour.stalls else neighbour.have.bits
        return self.all ^ bits

    def bytes_of(self, run: range) -> int:
        """The length of consecutive chunks."""
        return sum(self.lengths[run.start : run.stop])

    def state_of(self, index: int, now: float) -> ChunkState:
        """The state of a chunk on this node."""
        if index in self.have:
            return ChunkState.STORED
        if self.incoming.is_arriving(index) or (self.far and self.imports.is_arriving(index)):
            return ChunkState.ARRIVING
        if self.incoming.for_chunk(index) or (self.far and self.imports.for_chunk(index)):
            return ChunkState.REQUESTED
        return ChunkState.EXPECTED if self.expected(now) >> index & 1 else ChunkState.MISSING

    # --- who has what ----------------------------------------------------------------------------

    def find(self, peer: PeerId) -> Neighbour | None:
        """The neighbour with this id, in any site."""
        return self.neighbours.get(peer) or self.far.get(peer)

    def add_neighbour(self, neighbour: Neighbour) -> None:
        self.neighbours[neighbour.id] = neighbour
        self._joins += 1
        neighbour.join_number = self._joins
        self.unoffered[neighbour.id] = neighbour
        if not neighbour.origin:
            insort(self._counts, neighbour.have.count)
        self.availability.add(neighbour.have.bits)
        self._add_held(neighbour, neighbour.have.bits)

    def remove_neighbour(self, neighbour: Neighbour) -> None:
        """Forget a neighbour. Nothing may be under way in either direction any more."""
        assert not self.incoming.from_sender(neighbour) and not neighbour.sending
        del self.neighbours[neighbour.id]
        self.unoffered.pop(neighbour.id, None)
        self._receivers.pop(neighbour.id, None)
        if not neighbour.origin:
            del self._counts[bisect_left(self._counts, neighbour.have.count)]
        if self.sources.pop(neighbour.id, None) is None:
            self.availability.remove(neighbour.have.bits)
        self._count_held()

    def add_source(self, neighbour: Neighbour) -> None:
        """Make a neighbour a source of this origin."""
        self.sources[neighbour.id] = neighbour
        neighbour.fit = False
        self.availability.remove(neighbour.have.bits)
        self._count_held()

    def set_origin(self, neighbour: Neighbour, origin: bool) -> None:
        """Set whether a neighbour assigns the chunks in this site from now on."""
        if neighbour.origin == origin:
            return
        if origin:
            del self._counts[bisect_left(self._counts, neighbour.have.count)]
        else:
            insort(self._counts, neighbour.have.count)
            self.origin_offers = False
        neighbour.origin = origin
        self._count_held()

    @property
    def member_count(self) -> int:
        """The number of neighbours, sources excepted."""
        return len(self.neighbours) - len(self.sources)

    @property
    def at_sources(self) -> int:
        """What sources have, as a bit set."""
        bits = 0
        for source in self.sources.values():
            bits |= source.have.bits
        return bits

    @property
    def unavailable(self) -> int:
        """What neither this node nor any neighbour has, as a bit set."""
        return self.availability.held_by(0, self.all ^ (self.have.bits | self.at_sources))

    def add_claims(self, neighbour: Neighbour, bits: int) -> None:
        """Record that the neighbour says it has these chunks."""
        count = neighbour.have.count
        fresh = neighbour.have.include(bits)
        if fresh:
            self._recount(neighbour, count)
            if neighbour.id not in self.sources:
                self.availability.add(fresh)
            self._add_held(neighbour, fresh)

    def remove_claim(self, neighbour: Neighbour, index: int) -> None:
        """Stop counting a neighbour as a holder of a chunk for which it sent something else."""
        if neighbour.have.discard(index) and not neighbour.is_far:
            self._recount(neighbour, neighbour.have.count + 1)
            if neighbour.id not in self.sources:
                self.availability.remove(1 << index)
            self._count_held()
            self.unoffered[neighbour.id] = neighbour

    def _recount(self, neighbour: Neighbour, before: int) -> None:
        """Update `_counts` for a neighbour that has more or fewer chunks than before."""
        if not neighbour.origin:
            del self._counts[bisect_left(self._counts, before)]
            insort(self._counts, neighbour.have.count)

    @property
    def most_held(self) -> int:
        """The most chunks that a neighbour has that lacks some, origins excepted."""
        complete_from = bisect_left(self._counts, len(self.lengths))
        return self._counts[complete_from - 1] if complete_from else 0

    @property
    def is_beginning(self) -> bool:
        """Whether each neighbour has only a few chunks, origins excepted."""
        return not self._counts or self._counts[-1] <= min(FEW_CHUNKS, len(self.lengths) // 2)

    @property
    def is_brief(self) -> bool:
        """Whether the transfer is over in a moment."""
        return len(self.lengths) <= FEW_CHUNKS and self.hop.gap_s <= SLOW_GAP_S

    def set_unreliable(self, neighbours: Iterable[Neighbour], unreliable: bool) -> None:
        """Mark neighbours as unreliable or reliable. Only what reliable ones say they have keeps
        this node from asking others."""
        changed = [neighbour for neighbour in neighbours if neighbour.unreliable != unreliable]
        for neighbour in changed:
            neighbour.unreliable = unreliable
        if changed:
            self._count_held()

    def _count_held(self) -> None:
        self.held_near = self.held = 0
        for neighbour in self.neighbours.values():
            self._add_held(neighbour, neighbour.have.bits)

    def _add_held(self, neighbour: Neighbour, bits: int) -> None:
        if not (neighbour.origin or neighbour.unreliable or neighbour.id in self.sources):
            self.held |= bits
            if neighbour.near:
                self.held_near |= bits

    # --- what comes by push ----------------------------------------------------------------------

    def on_push(self, run: range, now: float) -> None:
        """A chunk or a run begins to arrive by push."""
        self.hop.on_push(now, self.arrival_pace.seconds(self.average_bytes))
        self.frontier.on_push(run)
        gaps, least_s = (PUSH_GAPS, PUSHING_MIN_S)
        if self.frontier.ends:
            gaps, least_s = END_GAPS, END_MIN_S
        if not self.hop.known:
            least_s = PUSHING_MAX_S
        self._pushing_for_s = max(least_s, gaps * self.hop.gap_s, self.hop.seconds)

    @property
    def _pushing_max_s(self) -> float:
        """The longest that push is taken to go on after the last pushed chunk began."""
        arrivals_s = PUSHING_ARRIVALS * self.arrival_pace.seconds(self.average_bytes)
        return max(PUSHING_MAX_S, arrivals_s, self.hop.silence_s)

    def pushing(self, now: float) -> bool:
        """Whether chunks come by push at the moment."""
        for_s = self._pushing_for_s
        if for_s > PUSHING_MAX_S:  # the longest time is never below that
            for_s = min(for_s, self._pushing_max_s)
        return now < self.hop.pushed_s + for_s

    def update_frontier(self, now: float) -> None:
        """Learn from neighbours how far push has come, in case little of it arrives here."""
        if self._counts and self.pushing(now):
            self.frontier.on_median_count(self._counts[len(self._counts) // 2])

    def expected(self, now: float) -> int:
        """What may still come by push, as a bit set."""
        if self.origin_offers or now < self.served_until_s or not self.pushing(now):
            return 0
        return self.frontier.expected

    def offerable(self, now: float) -> int:
        """What is stored here and not expected at others by push; everything once complete."""
        kept = self.withheld if self.have.complete or self.origin else self.expected(now)
        return self.have.bits ^ (self.have.bits & kept)

    # --- sending ---------------------------------------------------------------------------------

    def send_chunk(
        self, receiver: Neighbour, index: int, now: float, role: int, count: int = 1
    ) -> None:
        """Send a chunk, or a run of `count` that begins with it."""
        if receiver.slot is Slot.NONE:
            receiver.slot = Slot.SERVING if role == Role.SERVED else Slot.PUSHING
            self.slots.take(receiver.slot)
            self.push_count += receiver.slot is Slot.PUSHING
        self.uplink.at_once = max(self.uplink.at_once, self.slots.pushing)
        receiver.sending[index] = now
        self._receivers[receiver.id] = receiver
        if count > 1:
            self._runs[receiver.id, index] = range(index, index + count)
        self.actions.append(SendChunk(receiver.id, self.key, index, role, count))

    def sent_with(self, receiver: Neighbour, index: int) -> range:
        """All chunks of the send that begins with this one."""
        return self._runs.get((receiver.id, index)) or range(index, index + 1)

    def end_send(self, receiver: Neighbour, index: int, now: float, done: bool) -> None:
        started_s = receiver.sending.pop(index, None)
        if started_s is None:
            return
        run = self._runs.pop((receiver.id, index), None) or range(index, index + 1)
        if done:
            length_bytes = self.bytes_of(run)
            seconds = max(now - started_s, 1e-6)
            receiver.count_sent(length_bytes, seconds, pushed=receiver.slot is not Slot.SERVING)
            self.sent_bytes += length_bytes
            if self.origin:
                receiver.sent_chunks |= bits_of_run(run)
            self.uplink.count_send()
            if receiver.slot is not Slot.DETACHED or not self.send_pace.known:
                self.send_pace.add_sample(length_bytes, seconds, max(1, self.slots.pushing))
        for other in receiver.sending:
            receiver.sending[other] = now  # the next one starts now
            break
        if not receiver.sending:
            if receiver.socket_full and done:
                receiver.socket_full = False
                receiver.no_push_until_s = now  # its connection has room again
            self._release_slot(receiver)

    def cancel_sends(self, receiver: Neighbour) -> None:
        """Send nothing more to this neighbour."""
        for index in receiver.sending:
            self.actions.append(CancelSend(receiver.id, self.key, index))
            self._runs.pop((receiver.id, index), None)
        receiver.sending.clear()
        self._release_slot(receiver)

    def _release_slot(self, receiver: Neighbour) -> None:
        self.slots.give_back(receiver.slot)
        self.push_count -= receiver.slot is Slot.PUSHING
        receiver.slot = Slot.NONE
        self.unoffered[receiver.id] = receiver

    # --- slow receivers --------------------------------------------------------------------------

    def shift_times(self, late_s: float) -> None:
        """Move the start of everything under way by `late_s`, for which this process did not
        run."""
        self.incoming.shift_times(late_s)
        self.imports.shift_times(late_s)
        for neighbour in self._receivers.values():
            for index in neighbour.sending:
                neighbour.sending[index] += late_s

    def pause_slow_receivers(self, now: float) -> None:
        """Pause the pushes to receivers that do not keep up, and free their slots. A pause is
        renewed as long as its cause lasts: credit would else wait for a machine that is frozen."""
        self.uplink.measure(now, self.sent_bytes)
        slow_pace = SLOW_SHARES * self.uplink.share_pace or math.inf
        slow_pace = max(slow_pace, SLOW_HOPS * self._send_least_s / max(1.0, self.average_bytes))
        suspects = [
            neighbour
            for neighbour in self._receivers.values()
            if neighbour.push_pace > slow_pace
            or (neighbour.sending and now - _first(neighbour.sending) > SEND.spare_s)
        ]
        for neighbour in sorted(suspects, key=by_joining):
            slow, full = neighbour.push_pace > slow_pace, self._is_send_late(neighbour, now)
            if not (slow or full):
                continue
            if neighbour.no_push_until_s <= now:
                neighbour.pause_pushes(now)
            if neighbour.slot in (Slot.PUSHING, Slot.SERVING):
                neighbour.socket_full = not slow
                if self.slots.detach(neighbour.slot):
                    self.push_count -= neighbour.slot is Slot.PUSHING
                    neighbour.slot = Slot.DETACHED

    @property
    def _send_least_s(self) -> float:
        """The time that any send may take. In a slow swarm that is the hop of a narrow tree. With
        more, slow receivers would set the pace for all."""
        hop = self.hop
        return max(hop.late_s, STRIPES_MIN * hop.link_gap_s if self.is_slow else 0.0)

    def _is_send_late(self, receiver: Neighbour, now: float) -> bool:
        if not receiver.sending:
            return False
        index, started_s = next(iter(receiver.sending.items()))
        return now - started_s > self.send_timeout_s(self.bytes_of(self.sent_with(receiver, index)))

    def send_timeout_s(self, length_bytes: int) -> float:
        """The time after which the receiver of a chunk is slow."""
        pace, at_once = self.send_pace, max(1, self.slots.pushing)
        timeout_s = SEND.seconds(max(pace.seconds(length_bytes, at_once), self._send_least_s))
        return timeout_s if pace.known else max(timeout_s, UNTIMED_S * at_once)


def _first(times_s: dict[int, float]) -> float:
    """When the first of these chunks began."""
    return next(iter(times_s.values()))
