"""The send queue of a data connection, in which swarms take turns by bytes.

It is start-time fair queueing (Goyal, Vin and Cheng, SIGCOMM 1996): each swarm has a position that
advances with the bytes it sends, and the swarm that is furthest behind sends next. The work for a
chunk does not depend on how many are queued.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Container, Sequence
from typing import Protocol

from strew.limits.bounded import BoundedMap
from strew.protocol.codec import ChunkHeader

HEAD_START_BYTES = 4 << 20
"""A swarm that was idle may send this much before the others go on, so a small artifact passes in
one go. Higher: the chunks of a large one wait for longer, and seem late."""

BACKGROUND_WEIGHT = 1 / 32
"""The share of a background swarm, relative to that of another."""

IDLE_SWARMS_MAX = 64
"""Swarms without queued chunks whose position is remembered."""


class ReadableChunk(Protocol):
    """A stored chunk, opened for reading."""

    @property
    def spans(self) -> Sequence[tuple[int, int, int]]:
        """(file descriptor, offset in bytes, length in bytes), in order."""

    def close(self) -> None:
        """Must be called once, after the last read."""


class Outgoing:
    """A queued chunk. `open` opens it for reading when its turn comes."""

    __slots__ = ("header", "open")

    def __init__(self, header: ChunkHeader, opener: Callable[[], ReadableChunk]) -> None:
        self.header = header
        self.open = opener


class _Lane:
    """The queued chunks of one swarm."""

    __slots__ = ("by_index", "chunks", "position")

    def __init__(self, position: float) -> None:
        self.position = position
        self.chunks: OrderedDict[Outgoing, None] = OrderedDict()
        self.by_index: dict[int, list[Outgoing]] = {}


class SendQueue:
    """The chunks of one swarm leave in the order in which they were put."""

    def __init__(self, background: Container[int] = ()) -> None:
        """`background` has the keys of background swarms, live."""
        self.background = background
        self._lanes: dict[int, _Lane] = {}
        self._idle: BoundedMap[int, float] = BoundedMap(IDLE_SWARMS_MAX)
        self._position = 0.0
        """Where a swarm would be that had always got its fair share."""

    def __bool__(self) -> bool:
        return bool(self._lanes)

    @property
    def has_foreground(self) -> bool:
        """Whether a chunk waits that is not of a background swarm."""
        return any(swarm not in self.background for swarm in self._lanes)

    def clear(self) -> None:
        self._lanes.clear()

    def put(self, outgoing: Outgoing) -> None:
        header = outgoing.header
        lane = self._lanes.get(header.swarm)
        if lane is None:
            earliest = self._position - (0 if header.swarm in self.background else HEAD_START_BYTES)
            position = max(earliest, self._idle.pop(header.swarm, earliest))
            lane = self._lanes[header.swarm] = _Lane(position)
        lane.chunks[outgoing] = None
        lane.by_index.setdefault(header.chunk, []).append(outgoing)

    def take(self) -> Outgoing:
        """Remove the chunk whose turn it is. The queue must not be empty."""
        lane = min(self._lanes.values(), key=lambda lane: lane.position)
        outgoing = next(iter(lane.chunks))
        total = outgoing.header.total
        self._position = max(self._position, lane.position)
        self._position += total / sum(map(self._weight_of, self._lanes))
        lane.position += total / self._weight_of(outgoing.header.swarm)
        self._remove(lane, outgoing)
        return outgoing

    def cancel(self, swarm: int, index: int) -> Outgoing | None:
        """Remove a chunk; None if it is not queued."""
        lane = self._lanes.get(swarm)
        if lane is None or index not in lane.by_index:
            return None
        outgoing = lane.by_index[index][0]
        self._remove(lane, outgoing)
        return outgoing

    def _weight_of(self, swarm: int) -> float:
        return BACKGROUND_WEIGHT if swarm in self.background else 1.0

    def _remove(self, lane: _Lane, outgoing: Outgoing) -> None:
        header = outgoing.header
        del lane.chunks[outgoing]
        lane.by_index[header.chunk].remove(outgoing)
        if not lane.by_index[header.chunk]:
            del lane.by_index[header.chunk]
        if not lane.chunks:
            del self._lanes[header.swarm]
            self._idle[header.swarm] = lane.position
