"""Sends each subscriber the chunks that it has asked for, in order, as soon as they are here.

Consecutive chunks leave as a *run* of about one slice. A chunk that is longer than a slice is sent
while it arrives; its end follows only after it is verified (strew.net.payload.passing). A
subscriber that is behind is served from the file, so the others do not wait for it.

Waiting for a long chunk at each hop would delay the last machine, and handling short chunks one by
one costs processor time. The price of slices is that a passing chunk takes memory, and that the
start of a wrong chunk travels down the tree.
"""

from __future__ import annotations

import math

from msgspec import Struct

from strew.content.bitfield import bits_of_run, indexes_of, lowest_index
from strew.protocol.codec import CHUNK_BYTES_MAX, RUN_CHUNKS_MAX
from strew.protocol.messages import CancelSend, ChunkNotSent, ChunkSent, PeerId, Role, SendChunk
from strew.protocol.streams import TREES
from strew.swarm.push.trees import slice_bytes_for
from strew.swarm.push.turns import Turns
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState

RUN_S = 0.2
"""A run has at most what its subscriber took in about this time, or two chunks. Higher: progress
shows late."""

CHEAP_S, CHEAP_BYTES = 0.045, 320 << 10
"""Whatever the plan says, a slice may have what flows in this time, up to this size. Shorter
ones would cost the processor more time than they save."""

LONG_BYTES, LONG_S = 512 << 10, 0.02
"""A run is longer than this only if it flows in this time, or its link has lanes for long slices.
Higher: more memory, for no gain."""

BACKGROUND_RATIO, FOREGROUND_S = 1 / 64, 0.3
"""While other streams flow through a machine, and for this long after, each background stream that
begins there gets this share. Their trees use other connections, whose queues cannot arrange it."""

QUEUED_RUNS = 1.5
"""What is queued for each lane of a subscriber, at least. The second run fills the gap after the
first."""


class Subscriber(Struct, eq=False):
    """A neighbour that is sent a stream. Sets of chunks are bit sets."""

    neighbour: Neighbour
    moved_s: float
    """When its present send began."""
    wanted: int = 0
    first: int = 0
    sending: int = 0
    sending_bytes: int = 0
    sent_bytes: int = 0
    recent_bytes: float = 0.0
    """What it took in about the last `RUN_S`."""
    lanes: int = 1
    are_lanes_long: bool = False
    """See `ChunkSent`."""
    turn_bytes: float = 0.0
    """A background stream goes on when `UploadSlots.foreground_bytes` has reached this."""


class Relay:
    """The streams that leave this node."""

    def __init__(self, state: SwarmState) -> None:
        self._state = state
        self.subscribers: dict[PeerId, Subscriber] = {}
        self.slice_bytes = slice_bytes_for(state.average_bytes * len(state.lengths), 1)
        self.sent_bytes = 0
        self.moved_s = -math.inf
        """When the last run has left."""
        self._passing = 0
        """The chunks that may be sent while they arrive."""
        self._faded_s = 0.0
        self._turns = Turns()

    @property
    def wanted(self) -> int:
        """The chunks that any subscriber still waits for."""
        bits = 0
        for subscriber in list(self.subscribers.values()):  # payload threads ask too
            bits |= subscriber.wanted | subscriber.sending
        return bits

    @property
    def bytes_per_s(self) -> float:
        """The recent rate of an origin's streams; 0 until it is known."""
        return self._turns.bytes_per_s

    def subscribe(self, neighbour: Neighbour, chunks: int, first: int, now: float) -> None:
        """Add chunks to a neighbour's subscription."""
        subscriber = self.subscribers.setdefault(neighbour.id, Subscriber(neighbour, now))
        subscriber.wanted |= chunks & ~neighbour.have.bits & ~subscriber.sending
        subscriber.first = first
        self._send(subscriber, now)

    def unsubscribe(self, peer: PeerId, chunks: int) -> None:
        """Take chunks out of a subscription. Those that are queued still leave."""
        subscriber = self.subscribers.get(peer)
        if subscriber is not None:
            subscriber.wanted &= ~chunks

    def on_left(self, peer: PeerId) -> None:
        """A neighbour is gone."""
        subscriber = self.subscribers.pop(peer, None)
        if subscriber is not None:
            self._state.streaming_bytes -= subscriber.sending_bytes
            self._cancel(subscriber, subscriber.sending)

    def _cancel(self, subscriber: Subscriber, chunks: int) -> None:
        state, peer = self._state, subscriber.neighbour.id
        state.actions += [CancelSend(peer, state.key, index) for index in indexes_of(chunks)]

    def tick(self, now: float) -> None:
        """Let the rates fade, and forget the subscribers that have got everything."""
        kept, self._faded_s = math.exp(min(0.0, self._faded_s - now) / RUN_S), now
        for peer, subscriber in list(self.subscribers.items()):
            subscriber.recent_bytes *= kept
            if not (subscriber.wanted or subscriber.sending):
                del self.subscribers[peer]
        self.send_all(now)

    # --- chunks ----------------------------------------------------------------------------------

    def on_passing(self, index: int, now: float) -> None:
        """A chunk has begun to arrive in slices."""
        self._passing |= 1 << index
        self.send_all(now)

    def on_passed(self, chunks: int) -> None:
        """These chunks have arrived in a stream, and are read from the file from now on."""
        self._passing ^= self._passing & chunks

    def on_broken(self, chunks: int) -> None:
        """These chunks will not arrive soon. Their sends end, as they hold up all later ones."""
        self.on_passed(chunks)
        for subscriber in self.subscribers.values():
            self._cancel(subscriber, subscriber.sending & chunks)

    def send_all(self, now: float, arrived: int = 0) -> None:
        """Send what can be sent, as when more chunks are here. A run that has just `arrived` stays
        whole, because it can then be sent from memory."""
        here = self._state.have.bits | self._passing
        for subscriber in self.subscribers.values():
            if subscriber.wanted & here:
                self._send(subscriber, now, arrived)

    def on_sent(self, event: ChunkSent | ChunkNotSent, now: float) -> None:
        """A run or a part of it has left, or has failed. What has failed is sent again once
        it is stored here."""
        state, subscriber = self._state, self.subscribers.get(event.peer)
        run = range(event.index, event.index + event.count)
        bits = bits_of_run(run) & subscriber.sending if subscriber is not None else 0
        if subscriber is None or not bits:
            return
        length_bytes = state.bytes_of(run)
        if bits.bit_count() < event.count:  # it was sent before the subscriber joined again
            length_bytes = sum([state.lengths[index] for index in indexes_of(bits)])
        subscriber.sending ^= bits
        subscriber.sending_bytes -= length_bytes
        state.streaming_bytes -= length_bytes
        if type(event) is ChunkSent:
            subscriber.neighbour.count_sent(length_bytes, now - subscriber.moved_s)
            subscriber.lanes, subscriber.are_lanes_long = event.lanes, event.are_long
            subscriber.sent_bytes += length_bytes
            subscriber.recent_bytes += length_bytes
            if state.origin and not self.gives_way(now):
                state.hop.on_push(now)
                self._turns.count(length_bytes, now - max(self.moved_s, subscriber.moved_s))
            subscriber.moved_s = self.moved_s = now
            if state.key not in state.slots.background:
                state.slots.foreground_bytes += length_bytes
                state.slots.foreground_until_s = now + FOREGROUND_S + state.hop.silence_s
            self.sent_bytes += length_bytes
            state.sent_bytes += length_bytes
            state.sent_saved_bytes += event.saved_bytes
        else:
            subscriber.wanted |= bits & ~subscriber.neighbour.have.bits
            self.on_passed(bits)
        self.send_all(now)

    def run_bytes(self, subscriber: Subscriber) -> float:
        """The usual length of a subscriber's next run."""
        long_bytes = max(LONG_BYTES, subscriber.recent_bytes * LONG_S / RUN_S)
        if subscriber.are_lanes_long:
            long_bytes = CHUNK_BYTES_MAX
        pair_bytes = min(subscriber.sent_bytes, 2 * self._state.average_bytes)
        timely_bytes = max(pair_bytes, subscriber.recent_bytes)
        length_bytes = min(self._slice_bytes(subscriber), timely_bytes, long_bytes)
        return max(length_bytes, self._state.average_bytes)

    def _slice_bytes(self, subscriber: Subscriber) -> float:
        return max(
            self.slice_bytes,
            min(subscriber.recent_bytes * CHEAP_S / RUN_S, CHEAP_BYTES),
        )

    def _send(self, subscriber: Subscriber, now: float, arrived: int = 0) -> None:
        state = self._state
        while ready := subscriber.wanted & (state.have.bits | self._passing):
            run_bytes = self.run_bytes(subscriber)
            if subscriber.sending_bytes >= QUEUED_RUNS * subscriber.lanes * run_bytes:
                return
            if state.origin and not self._has_turn(subscriber, run_bytes, now):
                return
            ready = ready & subscriber.first or ready
            index = lowest_index(ready)
            if ready == arrived and not state.origin:
                count = arrived.bit_count()
                length_bytes = state.bytes_of(range(index, index + count))
            else:
                count, length_bytes = self._run_from(index, ready & state.have.bits, run_bytes)
            if not subscriber.sending:
                subscriber.moved_s = now
            bits = (1 << count) - 1 << index
            subscriber.wanted ^= bits
            subscriber.sending |= bits
            subscriber.sending_bytes += length_bytes
            state.streaming_bytes += length_bytes
            is_whole = count > 1 or subscriber.are_lanes_long
            slices = 1 if is_whole else max(1, round(length_bytes / self._slice_bytes(subscriber)))
            peer = subscriber.neighbour.id
            state.actions.append(SendChunk(peer, state.key, index, Role.STREAMED, count, slices))

    def gives_way(self, now: float) -> bool:
        """Whether these are background streams, and others are flowing."""
        slots = self._state.slots
        return now < slots.foreground_until_s and self._state.key in slots.background

    def _has_turn(self, subscriber: Subscriber, run_bytes: float, now: float) -> bool:
        state = self._state
        if self.gives_way(now):
            subscriber.moved_s = self.moved_s = now  # nobody is to blame for this pause
            if state.slots.foreground_bytes < subscriber.turn_bytes:
                return False
            subscriber.turn_bytes = state.slots.foreground_bytes + run_bytes / BACKGROUND_RATIO
            return True
        waiting = [
            (each.wanted & state.have.bits).bit_count() for each in self.subscribers.values()
        ]
        if (
            len(waiting) != TREES
            or (max(waiting) - min(waiting)) * state.average_bytes <= run_bytes
        ):
            self._turns.on_level()
            return True
        is_behind = (subscriber.wanted & state.have.bits).bit_count() == max(waiting)
        return is_behind or self._turns.take(run_bytes, now)

    def _run_from(self, index: int, stored: int, run_bytes: float) -> tuple[int, int]:
        """The chunks and bytes of a run. It ends at the chunk that is nearest to `run_bytes`."""
        lengths, stored = self._state.lengths, stored >> index & (1 << RUN_CHUNKS_MAX) - 1
        count, length_bytes = 1, lengths[index]
        while stored & 1 and stored >> count & 1 and run_bytes > self._state.average_bytes:
            following = lengths[index + count]
            is_last = not stored >> count + 1 & 1  # it would be a run of its own
            if length_bytes + following / 2 > run_bytes * (1.25 if is_last else 1.0):
                break
            if length_bytes + following > CHUNK_BYTES_MAX:
                break
            count, length_bytes = count + 1, length_bytes + following
        return count, length_bytes
