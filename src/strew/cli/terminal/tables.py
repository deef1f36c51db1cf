"""Tables that fit a terminal. A pipe or a file gets all of each cell.

rich's tables are not used, because they make `strew ls` execute 12 % more instructions for 20
versions, and 30 % more for 100."""

from __future__ import annotations

import sys
import textwrap
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from strew.cli.terminal.screen import terminal_size
from strew.cli.terminal.text import columns_of, padded
from strew.client.output.text import clean, one_line

READABLE: Final = 26
"""Columns to which a long cell is cut first: the name of a machine without its domain."""

SHORTEST: Final = 9

GAP: Final = 2


Column = str | int
"""The title of a column, or its place from 0."""


def table(
    rows: Sequence[Sequence[str]],
    *,
    right: Collection[Column] = (),
    cuts: Sequence[Column] = (),
    drops: Sequence[Column] = (),
    notes: Sequence[str] = (),
    notes_title: str = "WHY",
    columns: int | None = None,
) -> list[str]:
    """Lines of a table whose first row has the titles. Columns in `right` are aligned right.

    If it is wider than `columns`, by default those of the terminal, cells in `cuts` are shortened
    and the columns in `drops` are left out, the first one first. `notes` has a text for each row
    below the titles: a terminal gets it below the row, everything else in a last column."""
    if columns is None and sys.stdout.isatty():
        columns = terminal_size(sys.stdout).columns - 1
    cells = [list(map(clean, row)) for row in rows]
    notes = list(map(one_line, notes)) if any(notes) else []
    if notes and columns is None:
        cells = [[*row, note] for row, note in zip(cells, (notes_title, *notes), strict=True)]

    def places(wanted: Iterable[Column]) -> list[int]:
        return [cells[0].index(column) if isinstance(column, str) else column for column in wanted]

    widths = {
        place: max(map(columns_of, column))
        for place, column in enumerate(zip(*cells, strict=True))
        if columns is None or len(cells) == 1 or any(column[1:])
    }
    if columns is not None:
        _narrow(widths, columns, places(cuts), places(drops))
    aligned_right = places(right)
    lines = [
        (" " * GAP)
        .join(
            padded(row[place], width, right=place in aligned_right)
            for place, width in widths.items()
        )
        .rstrip()
        for row in cells
    ]
    if not notes or columns is None:
        return lines
    noted = lines[:1]
    for line, note in zip(lines[1:], notes, strict=True):
        noted += [line, *textwrap.wrap(note, columns, initial_indent="  ", subsequent_indent="  ")]
    return noted


def _narrow(widths: dict[int, int], columns: int, cuts: list[int], drops: list[int]) -> None:
    """Make columns narrower until they fit, as far as possible."""

    def excess() -> int:
        return sum(widths.values()) + GAP * (len(widths) - 1) - columns

    def shorten(least: int) -> None:
        for place in cuts:
            if place in widths and excess() > 0:
                widths[place] = max(min(widths[place], least), widths[place] - excess())

    shorten(READABLE)
    for place in drops:
        if excess() > 0:
            widths.pop(place, None)
    shorten(SHORTEST)
