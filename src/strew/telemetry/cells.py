"""A machine's row in the chunk map, as text with a character per column.

Column k of n contains the chunks k*count//n to (k+1)*count//n - 1. The character encodes how many
of them the machine has, in nine levels (the last one only for all), and where most of them came
from."""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from itertools import pairwise

from strew.telemetry.protocol import COLUMNS_MAX, ChunkSource

NOTHING = "("
"""No chunk of the column."""

LEVELS = 9

GAP_MAX = 10
"""Maximum number of unchanged characters included between two changes, as a separate change takes
as much space."""

_FIRST = ord(NOTHING)
_TO_LEVELS = [
    str.maketrans({"0": NOTHING, "1": chr(_FIRST + 10 * (source - 1) + LEVELS)})
    for source in (ChunkSource.ORIGIN, ChunkSource.NEAR, ChunkSource.FAR, ChunkSource.LOCAL)
]


def columns_of(chunk_count: int) -> int:
    """Number of columns of an artifact's chunk map."""
    return min(COLUMNS_MAX, chunk_count)


def cell(source: int, level: int) -> str:
    """The character for a source and a level from 1 to 9."""
    return chr(_FIRST + 10 * (source - 1) + level)


def cells_of(bits: int, chunk_count: int, sources: str, *, otherwise: ChunkSource) -> str:
    """The row of a machine with the chunks `bits`. `sources` has a digit of ChunkSource per column,
    or is empty; unknown columns count as `otherwise`."""
    columns = columns_of(chunk_count)
    if not bits:
        return NOTHING * columns
    if len(sources) != columns:
        sources = ""
    if bits == (1 << chunk_count) - 1:
        if not sources:
            return cell(otherwise, LEVELS) * columns
        sources_of_columns = (int(digit) or int(otherwise) for digit in sources)
        return "".join([cell(source, LEVELS) for source in sources_of_columns])
    digits = f"{bits:0{chunk_count}b}"[::-1]
    if columns == chunk_count and not sources:
        return digits.translate(_TO_LEVELS[otherwise - 1])
    texts = sources.replace("0", str(int(otherwise))) or str(int(otherwise)) * columns
    return "".join(
        [
            by_source[digit][digits.count("1", start, end)]
            for (start, end, by_source), digit in zip(_edges(chunk_count), texts, strict=True)
        ]
    )


@lru_cache(maxsize=16)
def _edges(chunk_count: int) -> tuple[tuple[int, int, dict[str, str]], ...]:
    """For each column: its first chunk, the one after its last, and its characters. Cached, because
    it is the same for all rows."""
    columns = columns_of(chunk_count)
    ends = [k * chunk_count // columns for k in range(columns + 1)]
    return tuple((start, end, _characters(end - start)) for start, end in pairwise(ends))


@lru_cache(maxsize=32)
def _characters(width: int) -> dict[str, str]:
    """For each source's digit: the characters of a column with 0, 1, 2, ... of `width` chunks."""
    levels = [1 + here * (LEVELS - 1) // width for here in range(1, width)] + [LEVELS]
    return {
        str(int(source)): NOTHING + "".join(cell(source, level) for level in levels)
        for source in ChunkSource
        if source is not ChunkSource.MISSING
    }


def runs_changed(before: str, after: str) -> Iterator[tuple[int, str]]:
    """The changed parts of a row: column and new text. Both rows have the same length."""
    if before == after:
        return
    changed = [k for k, (was, now) in enumerate(zip(before, after, strict=True)) if was != now]
    start = last = changed[0]
    for k in changed[1:]:
        if k - last > GAP_MAX:
            yield start, after[start : last + 1]
            start = k
        last = k
    yield start, after[start : last + 1]


class SourceMap:
    """The source of each chunk, if it exists.

    `digits` is called every second during a transfer, so only columns with new chunks are
    recalculated."""

    def __init__(self, chunk_count: int) -> None:
        self._of_chunk = bytearray(chunk_count)
        self._columns = columns_of(chunk_count)
        self._of_column = bytearray(self._columns)
        self._changed: set[int] = set()

    def __len__(self) -> int:
        return len(self._of_chunk)

    def __getitem__(self, index: int) -> int:
        return self._of_chunk[index]

    def __setitem__(self, index: int, source: ChunkSource) -> None:
        self.fill(index, 1, source)

    def fill(self, first: int, count: int, source: ChunkSource) -> None:
        """Set the source of consecutive chunks."""
        chunks, columns, end = len(self._of_chunk), self._columns, first + count
        self._of_chunk[first:end] = bytes((source,)) * count
        last_column = (end * columns - 1) // chunks
        self._changed.update(range(((first + 1) * columns - 1) // chunks, last_column + 1))

    def digits(self) -> str:
        """A digit per column: the source of most of its chunks."""
        count, columns = len(self._of_chunk), self._columns
        for column in self._changed:
            among = self._of_chunk[column * count // columns : (column + 1) * count // columns]
            self._of_column[column] = max(range(1, len(ChunkSource)), key=among.count)
        self._changed.clear()
        return "".join(map(str, self._of_column))
