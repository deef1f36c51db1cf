"""The chunk map of `strew top` as pixels: chunks from left to right, machines from top to bottom.

The colour shows where chunks came from, the brightness how many of a column are there. The palette
is that of Okabe and Ito (https://jfly.uni-koeln.de/color/), made for all kinds of colour vision.
"""

from collections.abc import Sequence
from typing import Final

from strew.telemetry.cells import LEVELS, NOTHING
from strew.telemetry.protocol import ChunkSource

Colour = tuple[int, int, int]

GROUND: Final[Colour] = (38, 42, 48)
"""No chunk yet."""

BEYOND: Final[Colour] = (18, 20, 23)
"""No machine in this row."""

COLOURS: Final[dict[ChunkSource, Colour]] = {
    ChunkSource.ORIGIN: (230, 159, 0),
    ChunkSource.NEAR: (86, 180, 233),
    ChunkSource.FAR: (204, 121, 167),
    ChunkSource.LOCAL: (160, 160, 160),
}

FAINTEST = 0.3
"""Brightness of a column with few chunks."""

SAMPLES_MAX = 4
"""Machines and columns sampled for one pixel, so that drawing 3000 machines takes no longer than
drawing 300."""


def _shades() -> dict[str, Colour]:
    """The colour of each character in a row of cells."""
    found = {NOTHING: GROUND}
    for source, colour in COLOURS.items():
        for level in range(1, LEVELS + 1):
            share = FAINTEST + (1.0 - FAINTEST) * level / LEVELS
            mixed = [round(g + (c - g) * share) for g, c in zip(GROUND, colour, strict=True)]
            found[chr(ord(NOTHING) + 10 * (source - 1) + level)] = (mixed[0], mixed[1], mixed[2])
    return found


_SHADES = _shades()


def pixels(rows: Sequence[str], columns: int, lines: int) -> list[list[Colour]]:
    """Draw the cells of machines as `lines` rows of `columns` pixels. More machines than lines are
    combined; fewer leave the last lines empty."""
    count = len(rows)
    picture: list[list[Colour]] = []
    for line in range(lines):
        if count <= lines:
            picked = rows[line : line + 1]
        else:
            picked = _spaced(rows, line * count // lines, (line + 1) * count // lines)
        picture.append(_line(picked, columns) if picked else [BEYOND] * columns)
    return picture


def _spaced(rows: Sequence[str], start: int, end: int) -> Sequence[str]:
    """An evenly spaced sample of the rows from start to end."""
    step = max(1, -(-(end - start) // SAMPLES_MAX))
    return rows[start:end:step]


def _line(rows: Sequence[str], columns: int) -> list[Colour]:
    width = len(rows[0])
    if not width:
        return [GROUND] * columns
    spans = []
    for column in range(columns):
        start = column * width // columns
        end = max(start + 1, (column + 1) * width // columns)
        spans.append((start, end, max(1, -(-(end - start) // SAMPLES_MAX))))
    return [
        _mean([_SHADES.get(cell, GROUND) for row in rows for cell in row[start:end:step]])
        for start, end, step in spans
    ]


def _mean(colours: list[Colour]) -> Colour:
    count = len(colours)
    if count == 1:
        return colours[0]
    if not count:
        return GROUND
    red, green, blue = (sum(channel) // count for channel in zip(*colours, strict=True))
    return red, green, blue
