"""Closes connections that use a receive buffer but deliver almost nothing.

Each incoming chunk uses one of a limited number of buffers (strew.net.payload.receiving), so forty
peers that send a byte now and then would block all others. Every few seconds the progress of each
connection is checked. A slow one is closed only if no buffer is free. Otherwise it harms nobody,
and the swarm requests its chunk from another peer (strew.swarm.pull.pull).
"""

from __future__ import annotations

import asyncio
import math
from typing import Protocol

PROGRESS_S = 5.0
"""Interval between checks. A slow connection is closed after one to two intervals. Lower: a single
lost packet can make a peer look slow; higher: it keeps its buffer longer."""

PROGRESS_BYTES_MIN = 64 << 10
"""Minimum progress of a connection per interval while others wait for a buffer: 13 kB/s. Lower:
fewer slow peers can take all buffers; higher: machines on slow links are cut off."""

LATE_S = 1.0
"""If a check is this late, its result is ignored: the event loop was blocked."""


class Receiver(Protocol):
    """The reading side of one connection."""

    @property
    def is_under_way(self) -> bool:
        """Whether a chunk is incomplete, and nothing but the peer delays it."""

    @property
    def arrived_bytes(self) -> int:
        """Bytes that have reached this machine so far."""

    def close_as_too_slow(self) -> None: ...


def _least_bytes(fair_bytes_per_s: float | None) -> float:
    """What a connection must receive between two checks."""
    if fair_bytes_per_s is None:
        return PROGRESS_BYTES_MIN
    return min(PROGRESS_BYTES_MIN, fair_bytes_per_s * PROGRESS_S / 2)


class StallCheck:
    """Checks all data connections of a buffer pool. `fair_bytes_per_s` is the share of one
    connection in the download limit, if there is one."""

    def __init__(self, fair_bytes_per_s: float | None = None) -> None:
        self._least_bytes = self._next_least_bytes = _least_bytes(fair_bytes_per_s)
        self._seen: dict[Receiver, int] = {}
        """Bytes received at the last check; -1 if no chunk was in progress."""
        self._due_s: float | None = None
        self.buffers_wanted = False
        """A connection found no free buffer since the last check."""

    def set_share(self, fair_bytes_per_s: float | None) -> None:
        """Set a connection's share of a new download limit. The present interval is judged by the
        lower one."""
        self._next_least_bytes = _least_bytes(fair_bytes_per_s)
        self._least_bytes = min(self._least_bytes, self._next_least_bytes)

    def watch(self, receiver: Receiver) -> None:
        self._seen[receiver] = -1

    def on_shortage(self) -> None:
        """A connection has found no free buffer. Until then nothing needs to be checked."""
        if self._due_s is None:
            self.too_slow(math.inf)
            self._arm()
        self.buffers_wanted = True

    def forget(self, receiver: Receiver) -> None:
        self._seen.pop(receiver, None)

    def _arm(self) -> None:
        loop = asyncio.get_running_loop()
        self._due_s = loop.time() + PROGRESS_S
        loop.call_at(self._due_s, self._check)

    def _check(self) -> None:
        assert self._due_s is not None
        late_s = asyncio.get_running_loop().time() - self._due_s
        self._due_s = None
        if self.buffers_wanted or any(receiver.is_under_way for receiver in self._seen):
            self._arm()
        for receiver in self.too_slow(late_s):
            receiver.close_as_too_slow()

    def too_slow(self, late_s: float) -> list[Receiver]:
        """Connections without enough progress since the last check, which was due `late_s` ago."""
        progress = {
            receiver: receiver.arrived_bytes - before
            for receiver, before in self._seen.items()
            if before >= 0
        }
        for receiver in self._seen:
            self._seen[receiver] = receiver.arrived_bytes if receiver.is_under_way else -1
        wanted, self.buffers_wanted = self.buffers_wanted, False
        least, self._least_bytes = self._least_bytes, self._next_least_bytes
        if late_s > LATE_S or not wanted:
            return []
        slow = (receiver for receiver, count in progress.items() if count < least)
        return [receiver for receiver in slow if receiver.is_under_way]
