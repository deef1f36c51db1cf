"""The time by which old versions are deleted: safe from a system clock that is wrong for a while.

A machine may start with a clock that is months ahead, until it reaches a time server. What is
deleted then is lost, so an age that only the system clock claims has to wait: this clock goes on
from the last time that was saved, by the monotonic clock. It takes over the system's time when that
has not jumped for as long as the two differ, but at most CONFIRMED_S.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from strew import clocks
from strew.store.system.saved import SavedFile

CLOCK_FILE: Final = "clock"

CONFIRMED_S: Final = 3600.0
"""How long the system clock must go on without a jump before it is trusted. Lower: a clock that is
wrong for longer deletes versions; higher: after a long pause, versions are deleted later."""

JUMP_S: Final = 10.0
"""A smaller change of the system clock is no jump: time servers correct as much."""

SAVE_EVERY_S: Final = 300.0


class SafeClock:
    """Unix time. `known_s` is a time that has certainly passed."""

    def __init__(self, known_s: float, wall_s: float, steady_s: float) -> None:
        self._now_s = min(known_s, wall_s)
        self._steady_s = steady_s
        self._offset_s = wall_s - steady_s
        self._since_s = steady_s
        """When the system clock jumped last, by the monotonic clock."""

    def read(self, wall_s: float, steady_s: float) -> float:
        """The safe time for these readings of the system clock and the monotonic clock."""
        self._now_s += steady_s - self._steady_s
        self._steady_s = steady_s
        offset_s = wall_s - steady_s
        if abs(offset_s - self._offset_s) > JUMP_S:
            self._since_s = steady_s
        self._offset_s = offset_s
        ahead_s = wall_s - self._now_s
        if ahead_s <= JUMP_S or steady_s - self._since_s >= min(ahead_s, CONFIRMED_S):
            self._now_s = wall_s
        return self._now_s


class SavedClock:
    """A SafeClock that goes on after a restart. `known_s` is used if nothing was saved."""

    def __init__(self, folder: Path | None, known_s: float) -> None:
        self._file = SavedFile(folder / CLOCK_FILE if folder is not None else None, float)
        self._saved_s = self._file.load() or 0.0
        self._clock = SafeClock(self._saved_s or known_s, clocks.unix_s(), clocks.monotonic_s())

    def __call__(self) -> float:
        return self._clock.read(clocks.unix_s(), clocks.monotonic_s())

    def is_due(self) -> bool:
        """Whether the time should be saved again."""
        return abs(self() - self._saved_s) >= SAVE_EVERY_S

    def save(self) -> None:
        """Save the time. A disk error is only logged."""
        now_s = self()
        if self._file.save(round(now_s)):
            self._saved_s = now_s
