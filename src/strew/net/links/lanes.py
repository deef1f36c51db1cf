"""The lanes of one link, and which of them carries which chunk.

The first lane lasts as long as the link, is on the main loop, and carries both directions. Each
further one carries one direction (strew.net.links.lane_policy). A lane takes whole chunks and runs,
so these overtake each other. It is given the next ones only when it has room, so that a slow lane
holds back few.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Callable, Container

from strew.net.payload.lane import Lane, LaneOwner
from strew.net.payload.payload_loops import DataLoop, Lent, PayloadLoops
from strew.net.payload.send_queue import Outgoing
from strew.net.payload.sending import ConnectionRates
from strew.net.sockets.limits import ByteRate, RateBuckets
from strew.protocol.codec import ChunkHeader

QUEUED_MAX = 2
"""The chunks or runs of one swarm that a lane is given. The second fills the gap after the
first."""

STARTING_ROUND_TRIPS = 8
"""The first lane goes on sending for this long beside further ones, whose windows start small."""


class Lanes:
    """Takes over the transport of a link's first lane. Raises OSError. All methods are called on
    the main loop. `not_sent` is called for a chunk that was cancelled before it had a lane."""

    def __init__(
        self,
        owner: LaneOwner,
        transport: asyncio.Transport,
        loops: PayloadLoops,
        buckets: RateBuckets,
        rtt_s: float,
        not_sent: Callable[[ChunkHeader], None],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._owner, self._loops, self._buckets = owner, loops, buckets
        self._not_sent = not_sent
        self._pace = ByteRate(None, self._loop.time, is_paced=True)
        self.first = Lane(owner, transport, loops.main, buckets, self._pace, loops, rtt_s)
        self.all: tuple[Lane, ...] = (self.first,)
        """Any thread may read it."""
        self.sending: deque[Lane] = deque()
        """The further lanes from this node; the one that was given a chunk last is at the end."""
        self.receiving: list[Lane] = []
        """The further lanes to this node."""
        self.used_s = self._loop.time()
        """When a lane for sending was last added, or reported a chunk."""
        self._first_until_s = math.inf
        self._waiting: dict[int, deque[Outgoing]] = {}
        """By swarm: what no lane has room for."""
        self._settings: dict[str, Callable[[Lane], object]] = {}
        self._gone_received_bytes = self._gone_sent_bytes = 0

    # --- lanes that come and go ------------------------------------------------------------------

    def add(
        self,
        transport: asyncio.Transport,
        rest: bytes,
        rtt_s: float,
        *,
        sends: bool,
        has_thread: bool,
        sends_long: bool,
    ) -> None:
        """Take over a further connection. Raises OSError, and RuntimeError if no thread starts."""
        loops = self._loops
        loop: DataLoop = loops.choose(receives=not sends) if has_thread else loops.main
        parts = (self._owner, transport, loop, self._buckets, self._pace, loops, rtt_s)
        try:
            lane = Lane(*parts, sends_long=sends_long)
        except OSError:
            loop.count(-1, receives=not sends)
            raise
        self.all += (lane,)
        if sends and not self.sending:
            self._first_until_s = self._loop.time() + STARTING_ROUND_TRIPS * rtt_s
        if sends:
            self.sending.appendleft(lane)
            self.used_s = self._loop.time()
        else:
            self.receiving.append(lane)
        for setting in self._settings.values():
            setting(lane)
        lane.start(rest)
        for swarm in list(self._waiting):
            self._deal(swarm)

    def remove(self, lane: Lane) -> None:
        """Close a further lane on which no chunk is under way."""
        receives = lane in self.receiving
        (self.receiving if receives else self.sending).remove(lane)
        self.all = tuple(other for other in self.all if other is not lane)
        self._gone_received_bytes += lane.receiver.received_bytes
        self._gone_sent_bytes += lane.sender.payload_bytes
        lane.close()
        lane.data_loop.count(-1, receives=receives)

    def close(self) -> None:
        """Close all lanes. They stay in `all`."""
        self._waiting.clear()
        for lane in self.all:
            lane.close()
            lane.data_loop.count(-1, receives=lane in self.receiving)
        self.sending.clear()
        self.receiving.clear()

    # --- sending ---------------------------------------------------------------------------------

    def send(self, outgoing: Outgoing) -> None:
        if self.sending:
            self._waiting.setdefault(outgoing.header.swarm, deque()).append(outgoing)
            self._deal(outgoing.header.swarm)
        else:
            self.first.send(outgoing)

    def send_at_once(self, header: ChunkHeader, data: Lent, batches: bytes) -> bool:
        """Send from memory if a lane is free; see `Lane.send_at_once`."""
        lane = self._lane_for(header.swarm) if self.sending else self.first
        return lane is not None and lane.send_at_once(header, data, batches)

    def on_sent(self, swarm: int) -> None:
        """A lane has reported a chunk, so it has room for the next."""
        if self.sending:
            self.used_s = self._loop.time()
            self._deal(swarm)

    def _deal(self, swarm: int) -> None:
        """Give lanes what waits. A lane may report a chunk at once, and so call this again."""
        while (waiting := self._waiting.get(swarm)) and (lane := self._lane_for(swarm)):
            outgoing = waiting.popleft()
            if not waiting:
                del self._waiting[swarm]
            lane.send(outgoing)

    def _lane_for(self, swarm: int) -> Lane | None:
        """The lane with the least to do, of those with room. Equal ones take turns."""
        lanes = [*self.sending, *[self.first] * (self._loop.time() < self._first_until_s)]
        free = [lane for lane in lanes if lane.queued[swarm] < QUEUED_MAX]
        lane = min(free, key=lambda lane: lane.queued.total(), default=None)
        if lane is not None and lane is not self.first:
            self.sending.remove(lane)
            self.sending.append(lane)
        return lane

    def wake(self) -> None:
        """Let the lanes go on, as more of a passing chunk has arrived."""
        for lane in self.all:
            if lane.queued:
                lane.wake()

    def cancel(self, swarm: int, index: int) -> None:
        """Do not send a chunk, unless that has begun."""
        waiting = self._waiting.get(swarm, deque())
        if found := next((each for each in waiting if each.header.chunk == index), None):
            waiting.remove(found)
            if not waiting:
                del self._waiting[swarm]
            self._loop.call_soon(self._not_sent, found.header)
            return
        for lane in self.all:
            if swarm in lane.queued:
                lane.tell_sender(lambda sender: sender.cancel(swarm, index))

    # --- what holds for all lanes, also for later ones --------------------------------------------

    def _set(self, name: str, setting: Callable[[Lane], object]) -> None:
        self._settings[name] = setting
        for lane in self.all:
            setting(lane)

    def set_background(self, swarms: Container[int]) -> None:
        self._set("background", lambda lane: lane.tell_sender(lambda s: s.set_background(swarms)))

    def set_rates(self, rates: ConnectionRates) -> None:
        self._set("rates", lambda lane: lane.tell_sender(lambda s: s.set_rates(rates)))

    def set_distant(self) -> None:
        def setting(lane: Lane) -> None:
            if lane.data_loop.is_main:  # one on a thread is known to be fast
                lane.sender.set_distant()

        self._set("distant", setting)

    def set_far(self, is_far: bool) -> None:
        def setting(lane: Lane) -> None:
            lane.window.is_far = is_far
            lane.congestion_control.choose(is_far=is_far)

        self._set("far", setting)

    def hold_back(self, until_s: float) -> None:
        def setting(lane: Lane) -> None:
            lane.receiver.held_back_until_s = until_s

        self._set("held back", setting)

    # --- sums -------------------------------------------------------------------------------------

    @property
    def in_use(self) -> tuple[Lane, ...]:
        """The lanes that the next chunks take."""
        return tuple(self.sending) or (self.first,)

    @property
    def received_bytes(self) -> int:
        """Bytes received, headers included. Any thread may ask."""
        return self._gone_received_bytes + sum([lane.receiver.received_bytes for lane in self.all])

    @property
    def arrived_bytes(self) -> int:
        """Bytes received, and those that wait in the kernel."""
        return self._gone_received_bytes + sum([lane.arrived_bytes for lane in self.all])

    @property
    def sent_bytes(self) -> int:
        """Payload bytes that were handed to the kernel."""
        return self._gone_sent_bytes + sum([lane.sender.payload_bytes for lane in self.all])
