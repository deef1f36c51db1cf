"""The last events of this node as lines of text, shown in the dashboard and in reports."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from strew.telemetry.protocol import EVENTS_MAX, NodeEvent

LINES_MAX: Final = 200
"""Enough for several transfers; a line has at most a quarter kB."""

LINE_CHARS_MAX: Final = 256


class Line(NamedTuple):
    """A line of the event log. `number` counts up from 1, and `at_s` is by the node's clock."""

    number: int
    at_s: float
    text: str


class EventLog:
    """Keeps the last LINES_MAX lines."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._lines: deque[Line] = deque(maxlen=LINES_MAX)
        self.last_number = 0

    def note(self, text: str) -> None:
        """Append one line; control characters and line breaks become spaces."""
        self.last_number += 1
        line = " ".join("".join(c if c.isprintable() else " " for c in text).split())
        self._lines.append(Line(self.last_number, self._clock(), line[:LINE_CHARS_MAX]))

    def after(self, number: int) -> tuple[NodeEvent, ...]:
        """The lines after line `number`, at most the last EVENTS_MAX."""
        now = self._clock()
        fresh = [line for line in self._lines if line.number > number]
        return tuple(NodeEvent(now - line.at_s, line.text) for line in fresh[-EVENTS_MAX:])
