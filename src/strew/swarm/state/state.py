"""What all parts of a swarm share: the state of each chunk, who has it, and what is being sent.

The state of a chunk on this node follows from a few collections of `SwarmState`, listed in
`strew.swarm.state.tables`. Sets of chunks that every decision combines are integers used as bit
sets: with 8000 chunks a union takes a tenth of a microsecond. A difference is written
`a ^ (a & b)`; `a & ~b` goes through a negative number and takes four times as long.
"""

from __future__ import annotations

import random
from bisect import bisect_left, insort
from collections.abc import Iterable, Sequence

from strew.content.availability import Availability
from strew.content.bitfield import Bitfield
from strew.protocol.messages import Action, CancelSend, PeerId, Role, Send, SendChunk, Wire
from strew.swarm.state.incoming import Incoming
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.slots import Slot, UploadSlots
from strew.swarm.state.tables import ChunkState
from strew.swarm.state.timing import (
    SEND,
    UNTIMED_S,
    ChunkTimes,
    HopTime,
    tick_every_s,
)

FEW_CHUNKS = 16
"""An artifact of this many chunks is over in a moment: its messages are not collected."""


SLOW_GAP_S = 0.1
"""With this time between two runs, not even a few chunks are over in a moment."""

FLOWING_S = 0.5
"""Streams *flow* for this long after their last run, besides the time of some hops."""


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
        self.rng = rng
        self.origin = origin
        """This node makes the plan of its site: it is the origin, or the site's gateway."""
        self.publishes = origin
        """The artifact was published here."""
        self.takes_offers = True
        """False for an origin that is filled by its sources alone."""
        self.invites = False
        """This node's Joins are invitations, so a machine that answers with a Leave has
        declined."""
        self.is_leaving = False
        """The process is about to stop (`handover`)."""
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
        """At an origin that sends streams: what it neither offers nor serves."""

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
        """Neighbours that are being sent a requested chunk."""
        self._counts: list[int] = []
        """How many chunks each neighbour has, in rising order, origins excepted."""
        self.availability = Availability()
        self.held_near = 0
        """What reliable neighbours in this zone have, origins excepted."""
        self.held = 0
        """What reliable neighbours have, origins excepted."""

        # push
        self.expected = 0
        """What streams will bring, and is therefore not requested."""
        self.imminent = 0
        """What streams will bring next."""
        self.streamed_bytes = 0
        """What streams have brought."""
        self.streaming_bytes = 0
        """What is queued for subscribers."""
        # speeds and totals
        self.hop = HopTime()
        self.send_pace = ChunkTimes()
        self.arrival_pace = ChunkTimes()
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

    def to_wire(self, chunks: int) -> bytes:
        """Encode a bit set of chunks."""
        return Bitfield(len(self.lengths), chunks).to_wire()

    def from_wire(self, data: bytes) -> int:
        """Decode a bit set of chunks. Raises ProtocolError."""
        return Bitfield.from_wire(data, len(self.lengths)).bits

    def bytes_of(self, run: range) -> int:
        """The length of consecutive chunks."""
        return sum(self.lengths[run.start : run.stop])

    def state_of(self, index: int) -> ChunkState:
        """The state of a chunk on this node."""
        if index in self.have:
            return ChunkState.STORED
        if self.incoming.is_arriving(index) or (self.far and self.imports.is_arriving(index)):
            return ChunkState.ARRIVING
        if self.incoming.for_chunk(index) or (self.far and self.imports.for_chunk(index)):
            return ChunkState.REQUESTED
        return ChunkState.EXPECTED if self.expected >> index & 1 else ChunkState.MISSING

    # --- who has what ----------------------------------------------------------------------------

    def find(self, peer: PeerId) -> Neighbour | None:
        """The neighbour with this id, in any site."""
        return self.neighbours.get(peer) or self.far.get(peer)

    def of_all_sites(self) -> list[Neighbour]:
        """The neighbours of this site, and then the far ones."""
        return [*self.neighbours.values(), *self.far.values()]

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
        """Set whether a neighbour makes the plan of this site from now on."""
        if neighbour.origin == origin:
            return
        if origin:
            del self._counts[bisect_left(self._counts, neighbour.have.count)]
        else:
            insort(self._counts, neighbour.have.count)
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
    def complete_ratio(self) -> float:
        """The share of the neighbours that have everything, origins excepted."""
        counts = self._counts
        return 1.0 - bisect_left(counts, len(self.lengths)) / len(counts) if counts else 0.0

    @property
    def obtainable(self) -> int:
        """What neighbours have, but for origins that serve no requests now, as a bit set."""
        bits = self.held | self.at_sources
        for neighbour in self.neighbours.values():
            if neighbour.offers if neighbour.origin else neighbour.unreliable:
                bits |= neighbour.have.bits
        return bits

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

    def is_flowing(self, now: float) -> bool:
        """Whether streams bring chunks at the moment, or take them from this origin."""
        return now < self.hop.pushed_s + FLOWING_S + self.hop.silence_s

    @property
    def offerable(self) -> int:
        """What is stored here and may be requested."""
        return self.have.bits ^ (self.have.bits & self.withheld)

    # --- sending ---------------------------------------------------------------------------------

    def is_free_for(self, receiver: Neighbour) -> bool:
        """Whether a slot and the connection to a neighbour are free for a chunk."""
        return self.slots.free > 0 and not receiver.sending

    def send_chunk(
        self, receiver: Neighbour, index: int, now: float, role: Role = Role.SERVED
    ) -> None:
        """Send a chunk outside the streams. A far neighbour takes no slot."""
        if receiver.slot is Slot.NONE and not receiver.is_far:
            receiver.slot = self.slots.take()
            self._receivers[receiver.id] = receiver
        receiver.sending[index] = now
        self.actions.append(SendChunk(receiver.id, self.key, index, role))

    def end_send(self, receiver: Neighbour, index: int, now: float, done: bool) -> None:
        started_s = receiver.sending.pop(index, None)
        if started_s is None:
            return
        if done:
            length_bytes, seconds = self.lengths[index], max(now - started_s, 1e-6)
            receiver.count_sent(length_bytes, seconds)
            self.sent_bytes += length_bytes
            if receiver.slot is not Slot.DETACHED or not self.send_pace.known:
                self.send_pace.add_sample(length_bytes, seconds)
        for other in receiver.sending:
            receiver.sending[other] = now  # the next one starts now
            break
        if not receiver.sending:
            self._release_slot(receiver)

    def cancel_sends(self, receiver: Neighbour) -> None:
        """Send nothing more to this neighbour."""
        for index in receiver.sending:
            self.actions.append(CancelSend(receiver.id, self.key, index))
        receiver.sending.clear()
        self._release_slot(receiver)

    def _release_slot(self, receiver: Neighbour) -> None:
        self.slots.give_back(receiver.slot)
        self._receivers.pop(receiver.id, None)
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

    def detach_slow_receivers(self, now: float) -> None:
        """Free the slots of receivers that do not keep up."""
        for receiver in self._receivers.values():
            index, started_s = next(iter(receiver.sending.items()))
            is_late = now - started_s > self.send_timeout_s(self.lengths[index])
            if is_late and receiver.slot is Slot.SERVING and self.slots.detach(receiver.slot):
                receiver.slot = Slot.DETACHED

    def send_timeout_s(self, length_bytes: int) -> float:
        """The time after which the receiver of a chunk is slow."""
        timeout_s = SEND.seconds(max(self.send_pace.seconds(length_bytes), self.hop.seconds))
        return timeout_s if self.send_pace.known or self.hop.known else max(timeout_s, UNTIMED_S)
