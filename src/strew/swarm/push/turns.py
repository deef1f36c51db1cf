"""Keeps the two streams of an origin level.

TCP divides an uplink unevenly. What one tree gets beyond half of it only waits at the next machine,
while the other tree idles and can never catch up. So the stream that is ahead is limited to half of
the recent rate. It does not simply wait for the other, because that would hide a slow machine.
"""

from __future__ import annotations

import math

from strew.swarm.state.timing import TICK_S

MEASURE_S, MEASURE_RUNS, MEMORY_S, MEMORY_RUNS = 0.02, 8, 1.0, 32
"""The rate is known after this time and this many runs, and follows a change within both the next
time and this many runs."""

SHARE = 0.47
"""The part of that rate for the stream that is ahead."""

FALLEN_RATIO, FREE_S = 0.8, 0.5
"""If the rate falls to this share, the other stream cannot use its half. There is then no limit for
this long, so that a slow machine stands out."""


class Turns:
    """Measures what an origin sends, and says whether the leading stream may send."""

    def __init__(self) -> None:
        self._runs = 0
        self._best = 0.0
        """The highest rate since a stream began to lead. The limit must not lower itself."""
        self._free_until_s = -math.inf
        self._bytes = self._seconds = 0.0
        self._due_s: float | None = None
        """When the leading stream may go on; None while the streams are level."""

    def count(self, length_bytes: int, seconds: float) -> None:
        """Count a run that has left this long after the one before."""
        kept = math.exp(-min(seconds / MEMORY_S, 1 / MEMORY_RUNS))
        self._runs += 1
        self._bytes = kept * self._bytes + length_bytes
        self._seconds = kept * self._seconds + seconds

    @property
    def bytes_per_s(self) -> float:
        """The recent rate of both streams; 0 until it is known."""
        is_known = self._runs >= MEASURE_RUNS and self._seconds >= MEASURE_S
        return self._bytes / self._seconds if is_known else 0.0

    def on_level(self) -> None:
        self._due_s = None

    def take(self, length_bytes: float, now: float) -> bool:
        """Whether the leading stream may send a run now."""
        rate = self.bytes_per_s
        if not rate:
            return True
        self._best = rate if self._due_s is None else max(rate, self._best)
        if rate < FALLEN_RATIO * self._best:
            self._due_s, self._free_until_s = None, now + FREE_S
        if now < self._free_until_s:
            return True
        run_s = length_bytes / (SHARE * self._best)
        if self._due_s is None:
            self._due_s = now + run_s
        if now < self._due_s:
            return False
        self._due_s = max(self._due_s, now - 2 * TICK_S) + run_s
        return True
