"""Redraws a block of lines in place on a terminal; appends lines to anything else.

A terminal is redrawn at most five times a second, with one write, so that watching a transfer does
not slow it down. A log or a pipe gets the current lines every 30 s.
"""

import os
from collections.abc import Callable, Sequence
from typing import TextIO

from strew import clocks
from strew.cli.terminal.text import Line, rendered, wants_colour
from strew.client.output.terminal import LOAN

TERMINAL_INTERVAL_S = 0.2
LINE_INTERVAL_S = 30.0

_UP_TO_START = "\x1b[{}F"
_CLEAR_TO_END_OF_LINE = "\x1b[K"
_CLEAR_BELOW = "\x1b[J"


class Screen:
    """Draws on `stream`, or nothing if that is None. `clock` must be monotonic."""

    def __init__(
        self, stream: TextIO | None, clock: Callable[[], float] = clocks.monotonic_s
    ) -> None:
        self.stream = stream
        self._clock = clock
        dumb = os.environ.get("TERM") == "dumb"
        self.live = stream is not None and stream.isatty() and not dumb
        self._colour = stream is not None and wants_colour(stream)
        self._drawn_s: float | None = None
        self._drawn_lines = 0
        self._loans = LOAN.count

    @property
    def size(self) -> os.terminal_size:
        """Usable columns and lines. One of each stays free: a full line would wrap, and a full page
        would scroll."""
        whole = terminal_size(self.stream)
        return os.terminal_size((max(20, whole.columns - 1), max(4, whole.lines - 1)))

    def is_due(self) -> bool:
        """Whether the interval since the last drawing has passed."""
        interval_s = TERMINAL_INTERVAL_S if self.live else LINE_INTERVAL_S
        return self._drawn_s is None or self._clock() - self._drawn_s >= interval_s

    def wait_from_now(self) -> None:
        """Delay the first drawing by one interval: a log needs no line for the initial state."""
        self._drawn_s = self._clock()

    def draw(self, lines: Sequence[Line]) -> None:
        """Replace the lines drawn before; without a terminal, append these. Nothing is drawn
        while the user is asked a question, and the next drawing starts below it."""
        with LOAN.lock:
            if self._loans != LOAN.count:
                self._loans = LOAN.count
                self.leave()
            if not LOAN.is_lent:
                self._draw(lines)

    def _draw(self, lines: Sequence[Line]) -> None:
        self._drawn_s = self._clock()
        if not self.live:
            self._write("".join(self._text(line, None) + "\n" for line in lines))
            return
        columns, most = self.size
        above = _UP_TO_START.format(self._drawn_lines) if self._drawn_lines else "\r"
        shown = lines[:most]
        text = "".join(self._text(line, columns) + _CLEAR_TO_END_OF_LINE + "\n" for line in shown)
        self._write(above + text + _CLEAR_BELOW)
        self._drawn_lines = len(shown)

    def leave(self) -> None:
        """Keep what was drawn; the next drawing starts below it."""
        self._drawn_lines = 0

    def _text(self, line: Line, columns: int | None) -> str:
        return rendered(line, columns, colour=self._colour)

    def _write(self, text: str) -> None:
        if self.stream is None:
            return
        encoding = self.stream.encoding or "utf-8"
        try:
            # The stream's own escapes would be wider than the characters, and wrap the lines.
            self.stream.write(text.encode(encoding, "replace").decode(encoding))
            self.stream.flush()
        except (BrokenPipeError, ValueError):
            self.stream = None  # the reader is gone; the transfer continues


def terminal_size(stream: TextIO | None) -> os.terminal_size:
    """Columns and lines of a terminal; 80 x 24 if it does not know them."""
    try:
        size = os.get_terminal_size(stream.fileno()) if stream else os.terminal_size((0, 0))
    except (OSError, ValueError):
        size = os.terminal_size((0, 0))
    return os.terminal_size((size.columns or 80, size.lines or 24))
