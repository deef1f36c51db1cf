"""The send queue of a data connection, in which swarms take turns by bytes.

It is start-time fair queueing (Goyal, Vin and Cheng, SIGCOMM 1996): each swarm has a position that
advances with the bytes it sends, and the swarm that is furthest behind sends next. The work for a
chunk does not depend on how many are queued.

A turn is one slice. On a slow link a large chunk is cut into short slices, so that a small artifact
does not wait for its end.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Callable, Container, Iterable, Sequence
from typing import NamedTuple, Protocol

from strew.limits.bounded import BoundedMap
from strew.net.payload.passing import PassingChunk
from strew.protocol.codec import SLICE_BYTES_MAX, SLOW_RUN_S, ChunkHeader
from strew.protocol.messages import Role

HEAD_START_BYTES = 4 << 20
"""A swarm that was idle may send this much before the others go on, so a small artifact passes in
one go. Higher: the chunks of a large one wait for longer, and seem late."""

BACKGROUND_WEIGHT = 1 / 32
"""The share of a background swarm, relative to that of another."""

WHOLE_S, SLICE_S = 0.25, 0.025
"""A chunk that takes longer than `WHOLE_S` is cut into slices that take about `SLICE_S`. Lower:
more system calls and wake-ups at both ends."""

SLICE_BYTES_MIN = 16 << 10

NEAR_WHOLE_BYTES = 512 << 10
"""Within a LAN a chunk of this size is never cut. Many connections share an uplink there, and with
short slices in their sockets it idles whenever the process waits for a processor. The same holds
for a stream on any link, because its plan has chosen the slices."""

MEASURE_BYTES = 4 << 20
"""A link's rate is measured over WHOLE_S of sending, or over this many bytes if that is sooner."""

IDLE_SWARMS_MAX = 64
"""Swarms without queued chunks whose position is remembered."""


class ReadableChunk(Protocol):
    """A stored chunk, opened for reading."""

    @property
    def spans(self) -> Sequence[tuple[int, int, int]]:
        """(file descriptor, offset in bytes, length in bytes), in order."""

    def close(self) -> None:
        """Release the chunk's files. Must be called once, after the last read."""


class Piece(NamedTuple):
    """A chunk, or some chunks of a run. `open` is called when its first turn comes."""

    length_bytes: int
    open: Callable[[], ReadableChunk]


class Outgoing:
    """A queued chunk or run. No slice goes beyond the end of a piece, so a run can be broken off
    cleanly before a chunk that cannot be opened."""

    __slots__ = (
        "_pieces",
        "batches",
        "done_bytes",
        "header",
        "is_cancelled",
        "opened_bytes",
        "passing",
        "reader",
        "slice_bytes",
        "span",
        "span_done_bytes",
    )

    def __init__(
        self,
        header: ChunkHeader,
        pieces: Iterable[Piece],
        slices: int = 1,
        passing: PassingChunk | None = None,
    ) -> None:
        self.header = header
        self.batches = b""
        """The frame of batches that is still to be sent before it, if its manifest grows."""
        self.slice_bytes = -(-header.total // slices)
        self.passing = passing
        self.is_cancelled = False
        self._pieces = iter(pieces)
        self.reader: ReadableChunk | None = None
        """The reader of the piece that is being sent."""
        self.opened_bytes = 0
        """Where that piece ends."""
        self.done_bytes = self.span = self.span_done_bytes = 0

    @property
    def is_broken(self) -> bool:
        """Whether the rest of a passing chunk will not come."""
        return self.passing is not None and (self.passing.is_broken or self.is_cancelled)

    @property
    def is_ready(self) -> bool:
        """Whether there is something to send."""
        passing = self.passing
        return passing is None or passing.ready_bytes > self.done_bytes or self.is_broken

    @property
    def next_bytes(self) -> int:
        """The length of the next slice, which leaves no short rest."""
        end = self.opened_bytes if self.passing is None else self.passing.ready_bytes
        left_bytes = end - self.done_bytes
        return left_bytes if 2 * left_bytes < 3 * self.slice_bytes else self.slice_bytes

    def open_next(self) -> None:
        """Go on to the next piece. Raises what opening it raises."""
        self.close()
        piece = next(self._pieces)
        self.reader = piece.open()
        self.opened_bytes += piece.length_bytes
        self.span = self.span_done_bytes = 0

    def close(self) -> None:
        """Close the files of the present piece."""
        if self.reader is not None:
            self.reader.close()
            self.reader = None


class Slicing:
    """Chooses the length of slices from the rate of a link while it has something to send."""

    def __init__(self, *, is_distant: bool = False) -> None:
        """A distant link counts as slow until it is measured."""
        self.bytes_per_s = 0.0 if is_distant else math.inf
        self._whole_bytes = 0 if is_distant else NEAR_WHOLE_BYTES
        self._busy_s = 0.0
        self._moved_bytes = 0
        self._last: tuple[float, int] | None = None

    def measure(self, sent_bytes: int, now: float) -> None:
        """Update the rate when the socket has taken `sent_bytes` in all, and has room for more."""
        if self._last is not None:
            self._busy_s += now - self._last[0]
            self._moved_bytes += sent_bytes - self._last[1]
        self._last = now, sent_bytes
        if self._busy_s >= WHOLE_S or self._moved_bytes >= MEASURE_BYTES:
            self.bytes_per_s = self._moved_bytes / max(self._busy_s, 1e-6)
            self._busy_s, self._moved_bytes = 0.0, 0

    def pause(self) -> None:
        """Stop measuring, because nothing is left to send."""
        self._last = None

    def slice_bytes(self, header: ChunkHeader) -> int | None:
        """The length for the slices of a chunk; None if it need not be cut. A run may take longer,
        as its link is more likely waiting for a processor, to whose work short slices would add."""
        whole_s = SLOW_RUN_S if header.further else WHOLE_S
        whole_bytes = NEAR_WHOLE_BYTES if header.role == Role.STREAMED else self._whole_bytes
        if header.total <= max(whole_bytes, self.bytes_per_s * whole_s):
            return None
        return min(max(int(self.bytes_per_s * SLICE_S), SLICE_BYTES_MIN), SLICE_BYTES_MAX)


class _Line:
    """The queued chunks of one swarm."""

    __slots__ = ("by_index", "chunks", "position")

    def __init__(self, position: float) -> None:
        self.position = position
        self.chunks: OrderedDict[Outgoing, None] = OrderedDict()
        self.by_index: dict[int, list[Outgoing]] = {}


class SendQueue:
    """The chunks that wait on one connection. The chunks of one swarm leave in the order in which
    they were put. A chunk stays in the queue until it is sent."""

    def __init__(self, background: Container[int] = ()) -> None:
        """`background` is a live view of the keys of background swarms."""
        self.background = background
        self._lines: dict[int, _Line] = {}
        self._idle: BoundedMap[int, float] = BoundedMap(IDLE_SWARMS_MAX)
        self._position = 0.0
        """Where the swarms are that have no head start left. It advances at half of a fair share
        at least: so a head start is used up, and new swarms cannot starve old ones."""

    def __bool__(self) -> bool:
        return bool(self._lines)

    @property
    def has_foreground(self) -> bool:
        """Whether a chunk waits that is not of a background swarm."""
        return any(swarm not in self.background for swarm in self._lines)

    def clear(self) -> None:
        self._lines.clear()

    def put(self, outgoing: Outgoing) -> None:
        header = outgoing.header
        line = self._lines.get(header.swarm)
        if line is None:
            earliest = self._position - (0 if header.swarm in self.background else HEAD_START_BYTES)
            position = max(earliest, self._idle.pop(header.swarm, earliest))
            line = self._lines[header.swarm] = _Line(position)
        line.chunks[outgoing] = None
        line.by_index.setdefault(header.chunk, []).append(outgoing)

    def first(self, swarms: Iterable[int] | None = None) -> Outgoing | None:
        """The chunk whose turn it is, of these swarms or of all; None if none is ready."""
        found, position = None, math.inf
        for swarm in self._lines if swarms is None else swarms:
            line = self._lines[swarm]
            if line.position < position and (outgoing := next(iter(line.chunks))).is_ready:
                found, position = outgoing, line.position
        return found

    def charge(self, swarm: int, count_bytes: int) -> None:
        """Count a turn of this many bytes for a swarm that has a queued chunk."""
        line = self._lines[swarm]
        self._position = max(self._position, line.position)
        total_weight = sum(self._weight_of(other) for other in self._lines)
        self._position += count_bytes / total_weight / 2
        line.position += count_bytes / self._weight_of(swarm)

    def cancel(self, swarm: int, index: int) -> Outgoing | None:
        """Remove a chunk; None if it is not queued, or has begun. One that has begun and is
        still arriving is broken off."""
        line = self._lines.get(swarm)
        if line is None or index not in line.by_index:
            return None
        for outgoing in line.by_index[index]:
            if outgoing.passing is not None:
                outgoing.is_cancelled = outgoing.passing.ready_bytes < outgoing.header.total
        if outgoing.opened_bytes:
            return None
        self.remove(outgoing)
        return outgoing

    def _weight_of(self, swarm: int) -> float:
        return BACKGROUND_WEIGHT if swarm in self.background else 1.0

    def remove(self, outgoing: Outgoing) -> None:
        """Remove a chunk that is sent, or cannot be."""
        header = outgoing.header
        line = self._lines[header.swarm]
        del line.chunks[outgoing]
        line.by_index[header.chunk].remove(outgoing)
        if not line.by_index[header.chunk]:
            del line.by_index[header.chunk]
        if not line.chunks:
            del self._lines[header.swarm]
            self._idle[header.swarm] = line.position
