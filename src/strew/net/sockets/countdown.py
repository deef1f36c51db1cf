"""A timeout that leaves out the time for which this process was late.

A handshake takes several turns of the event loop at each end. On a busy machine a fixed timeout
would end it just before it succeeds, and the next one would make the machine busier still.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

STEP_S = 0.5
"""A countdown sleeps in steps of this time, and does not count how late each one ends."""

STRETCH_MAX = 6.0
"""However late the process is, a countdown ends after this multiple of its time."""


class Countdown:
    """Calls `on_end` after `seconds`, which may be raised meanwhile."""

    def __init__(self, seconds: float, on_end: Callable[[], object]) -> None:
        self.seconds = seconds
        self._loop = asyncio.get_running_loop()
        self._began_s = self._loop.time()
        self._counted_s = 0.0
        self._timer = self._sleep(on_end)

    @property
    def elapsed_s(self) -> float:
        """The time since the start, with all that was not counted."""
        return self._loop.time() - self._began_s

    def cancel(self) -> None:
        self._timer.cancel()

    def _sleep(self, on_end: Callable[[], object]) -> asyncio.TimerHandle:
        """Begin a step. Only its timer refers to `on_end`, so `cancel` leaves no cycle."""
        before_s, self._counted_s = self._counted_s, min(self._counted_s + STEP_S, self.seconds)
        return self._loop.call_later(self._counted_s - before_s, self._wake, on_end)

    def _wake(self, on_end: Callable[[], object]) -> None:
        if self._counted_s < self.seconds and self.elapsed_s < STRETCH_MAX * self.seconds:
            self._timer = self._sleep(on_end)
        else:
            on_end()
