"""The chunks that are on their way to this node outside streams, and every change of their state.

| from | method | to |
|---|---|---|
| missing | `request` | requested |
| requested | `cancel` | missing |
| missing, requested | `begin` | arriving |
| arriving | `mark_late` | arriving, and may be requested from another neighbour too |
| arriving | `fail` | missing |
| any | `complete` | stored |

A chunk may be on its way from several neighbours at once: a late one is requested again.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from msgspec import Struct

from strew.swarm.state.neighbour import Neighbour, by_joining


class Delivery(Struct, eq=False):
    """One chunk on its way from one neighbour."""

    sender: Neighbour
    index: int
    since_s: float
    """When it was requested; once it is arriving, when it began to."""
    arriving: bool
    requested: bool
    """False if its sender chose it."""
    late: bool = False
    """It takes too long, or another delivery of the chunk was quicker."""


class Incoming:
    """All deliveries of one swarm, by chunk and by sender. Others only read the attributes."""

    def __init__(self) -> None:
        self._by_chunk: dict[int, list[Delivery]] = {}
        self._by_sender: dict[Neighbour, list[Delivery]] = {}
        self.request_count = 0
        """Deliveries that are requested and not yet arriving."""
        self.arrival_count = 0
        """Chunks that are arriving."""
        self.in_flight = 0
        """Bit set of the chunks that are on their way and not late: not to be requested again."""
        self.urgent = 0
        """Bit set of the chunks that a neighbour was too late with or sent wrong: they may be
        requested from any other."""

    # --- questions -------------------------------------------------------------------------------

    def for_chunk(self, index: int) -> Sequence[Delivery]:
        """All deliveries of a chunk."""
        return self._by_chunk.get(index, ())

    def from_sender(self, sender: Neighbour) -> Sequence[Delivery]:
        """All deliveries of a neighbour."""
        return self._by_sender.get(sender, ())

    def requests(self, sender: Neighbour) -> list[Delivery]:
        """What is requested from this neighbour and not yet arriving, the oldest first."""
        return [delivery for delivery in self.from_sender(sender) if not delivery.arriving]

    def arrivals(self, sender: Neighbour) -> list[Delivery]:
        """What this neighbour is sending, the oldest first."""
        return [delivery for delivery in self.from_sender(sender) if delivery.arriving]

    def senders(self) -> Collection[Neighbour]:
        """The neighbours that have a delivery."""
        return self._by_sender.keys()

    def find(self, sender: Neighbour, index: int, *, arriving: bool) -> Delivery | None:
        """The chunk's open request to this neighbour or, with `arriving`, its arrival from it."""
        for delivery in self.for_chunk(index):
            if delivery.sender is sender and delivery.arriving == arriving:
                return delivery
        return None

    def in_time(self, index: int) -> list[Delivery]:
        """The deliveries of a chunk that are not late."""
        return [delivery for delivery in self.for_chunk(index) if not delivery.late]

    def is_arriving(self, index: int) -> bool:
        return index in self._by_chunk and any(d.arriving for d in self._by_chunk[index])

    # --- changes ---------------------------------------------------------------------------------

    def request(self, sender: Neighbour, index: int, now: float) -> None:
        """Record that the chunk was requested from this neighbour."""
        self.cancel(sender, index)
        self._add(Delivery(sender, index, now, arriving=False, requested=True))

    def cancel(self, sender: Neighbour, index: int, *, late: bool = False) -> bool:
        """Remove a request that the neighbour refused, or was too `late` to answer. False if it had
        none."""
        request = self.find(sender, index, arriving=False)
        if request is None:
            return False
        self._remove(request)
        if late:
            self.urgent |= 1 << index
        return True

    def cancel_all(self, index: int) -> list[Neighbour]:
        """Remove all open requests for the chunk. Returns the neighbours that had one, in the order
        in which they joined."""
        if not self.request_count:
            return []
        requests = [delivery for delivery in self.for_chunk(index) if not delivery.arriving]
        for request in requests:
            self._remove(request)
        return sorted([request.sender for request in requests], key=by_joining)

    def begin(self, sender: Neighbour, index: int, now: float, *, pushed: bool) -> float | None:
        """Record that the chunk's header came. Returns when it was requested from this neighbour,
        if it was."""
        requested_s = None
        for earlier in [d for d in self.for_chunk(index) if d.sender is sender]:
            self._remove(earlier)
            if not earlier.arriving:
                requested_s = earlier.since_s
        requested = requested_s is not None and not pushed
        self._add(Delivery(sender, index, now, arriving=True, requested=requested))
        return requested_s

    def restart_requests(self, sender: Neighbour, now: float) -> None:
        """Restart the time of the open requests to this neighbour."""
        for request in self.requests(sender):
            request.since_s = now

    def mark_late(self, arrival: Delivery, now: float) -> None:
        """Mark an arriving chunk as late. Its time starts again, so that it is late once for each
        timeout and not at each tick."""
        arrival.since_s = now
        arrival.late = True
        self.urgent |= 1 << arrival.index
        self._update_in_flight(arrival.index)

    def fail(self, sender: Neighbour, index: int) -> None:
        """Remove the arrival of a chunk that is not kept, so that any neighbour may be asked."""
        arrival = self.find(sender, index, arriving=True)
        if arrival is not None:
            self._remove(arrival)
            self.urgent |= 1 << index

    def complete(self, sender: Neighbour | None, index: int) -> float | None:
        """Record that the chunk is stored. Returns when it began to arrive from this neighbour, if
        it did."""
        arrival = None if sender is None else self.find(sender, index, arriving=True)
        if arrival is not None:
            self._remove(arrival)
        for other in self.for_chunk(index):
            other.late = True
        self._update_in_flight(index)
        self.urgent ^= self.urgent & 1 << index
        return None if arrival is None else arrival.since_s

    def remove_sender(self, sender: Neighbour) -> None:
        """Remove the deliveries of a neighbour that is gone. They may be requested elsewhere."""
        for request in self.requests(sender):
            self._remove(request)
        for arrival in self.arrivals(sender):
            self.fail(sender, arrival.index)

    def shift_times(self, late_s: float) -> None:
        """Move all deliveries' times by `late_s`, the time for which this process did not run."""
        for deliveries in self._by_chunk.values():
            for delivery in deliveries:
                delivery.since_s += late_s

    def _add(self, delivery: Delivery) -> None:
        if not delivery.arriving:
            self.request_count += 1
        elif not self.is_arriving(delivery.index):
            self.arrival_count += 1
        self._by_chunk.setdefault(delivery.index, []).append(delivery)
        self._by_sender.setdefault(delivery.sender, []).append(delivery)
        self.in_flight |= 1 << delivery.index

    def _remove(self, delivery: Delivery) -> None:
        index, sender = delivery.index, delivery.sender
        self._by_sender[sender].remove(delivery)
        if not self._by_sender[sender]:
            del self._by_sender[sender]
        self._by_chunk[index].remove(delivery)
        if not self._by_chunk[index]:
            del self._by_chunk[index]
        self._update_in_flight(index)
        if not delivery.arriving:
            self.request_count -= 1
        elif not self.is_arriving(index):
            self.arrival_count -= 1

    def _update_in_flight(self, index: int) -> None:
        if index not in self._by_chunk or not self.in_time(index):
            self.in_flight ^= self.in_flight & 1 << index
