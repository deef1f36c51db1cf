"""Text for terminals: widths in columns, bars and colours."""

import os
from collections.abc import Mapping, Sequence
from typing import Literal, TextIO

from strew.client.output.text import clean

Style = Literal["", "bold", "dim", "good", "warn", "bad", "accent"]

Span = tuple[str, Style]
Line = Sequence[Span]


_CODES: dict[Style, str] = {
    "": "",
    "bold": "1",
    "dim": "2",
    "good": "32",
    "warn": "33",
    "bad": "31",
    "accent": "36",
}
"""ANSI colours, which follow the theme of the terminal."""

_EIGHTHS = " ▏▎▍▌▋▊▉"
_LEVELS = "▁▂▃▄▅▆▇█"


def columns_of(text: str) -> int:
    """Width in columns: two for a wide character, none for a combining one."""
    if text.isascii():
        return len(text)
    from rich.cells import cell_len  # the bundle of cp has no rich, and its hosts draw nothing

    return cell_len(text)


def cut(text: str, columns: int) -> str:
    """Cut the text to `columns`, with an ellipsis if it was longer."""
    if columns_of(text) <= columns:
        return text
    if columns < 1:
        return ""
    from rich.cells import set_cell_size

    return set_cell_size(text, columns - 1).rstrip() + "…"


def padded(text: str, columns: int, *, right: bool = False) -> str:
    """Cut or fill the text to exactly `columns`."""
    text = cut(text, columns)
    blank = " " * (columns - columns_of(text))
    return blank + text if right else text + blank


def blocks(ratio: float, columns: int) -> str:
    """Block characters that fill `ratio` (0 to 1) of the columns."""
    full, rest = divmod(int(min(1.0, max(0.0, ratio)) * columns * 8), 8)
    return "█" * full + (_EIGHTHS[rest] if rest else "")


def bar(ratio: float, columns: int, style: Style = "good") -> Line:
    """A bar that is filled to `ratio` (0 to 1), with dots for the rest."""
    head = blocks(ratio, columns)
    return ((head, style), ("·" * (columns - len(head)), "dim"))


def sparkline(values: Sequence[float], columns: int) -> str:
    """The last `columns` values, scaled to the highest of them."""
    shown = values[-columns:]
    most = max(shown, default=0.0)
    if most <= 0.0:
        return ""
    return "".join(_LEVELS[min(7, int(8 * max(0.0, value) / most))] for value in shown)


def rendered(line: Line, columns: int | None, *, colour: bool) -> str:
    """The line with ANSI colours if `colour`, cut to `columns` if given."""
    pieces: list[str] = []
    left = columns
    for raw, style in line:
        text = clean(raw)
        if left is not None:
            if left <= 0:
                break
            text = cut(text, left)
            left -= columns_of(text)
        code = _CODES[style] if colour else ""
        pieces.append(f"\x1b[{code}m{text}\x1b[0m" if code and text else text)
    return "".join(pieces)


def wants_colour(stream: TextIO, environ: Mapping[str, str] = os.environ) -> bool:
    """Whether to use colours: on a terminal, unless NO_COLOR is set (no-color.org)."""
    return stream.isatty() and not environ.get("NO_COLOR") and environ.get("TERM") != "dumb"
