"""Sums over a period of unknown length, in a limited number of equal time steps (bins).

When the bins are full, each two neighbours are merged, and all are twice as wide. So short periods
keep a high resolution, and memory is limited."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from strew.telemetry.protocol import TICKS_PER_S, Downlink, Timeline, Uplink

WIDTH_FIRST_S: Final = 0.05
"""Initial width of a bin, that of a sample. Lower: empty bins; higher: short transfers show few
details."""

FETCH_BINS: Final = 32
"""The most bins of a download. Each takes about 40 bytes of the tracker's link for each machine."""

RECEIVED, DUPLICATE, SENT, AWAITING, HASH, WRITE = range(6)
DOWN: Final = 6
UP: Final = DOWN + len(Downlink)
COLUMNS: Final = UP + len(Uplink)
"""Columns of a download: six values, then one for each state of both links."""


class LinkStates(NamedTuple):
    """What currently limits a node. `nowhere`: missing chunks that no neighbour has; `awaiting`:
    nothing could be requested from a peer in addition to what is arriving."""

    down: Downlink
    up: Uplink
    nowhere: int = 0
    awaiting: bool = False


class BinLog:
    """`columns` rows of at most `limit` bins, which are `width_s` wide at first. Times count from
    the start."""

    def __init__(self, columns: int, width_s: float, limit: int) -> None:
        self.width_s = width_s
        self._limit = limit
        self.rows: list[list[float]] = [[] for _ in range(columns)]

    def add(self, begin_s: float, end_s: float, amounts: Sequence[tuple[int, float]]) -> None:
        """Spread (column, amount) pairs evenly over a period. Times before 0 count as 0."""
        begin_s = max(0.0, begin_s)
        end_s = max(begin_s, end_s)
        while end_s > self._limit * self.width_s:
            self._widen()
        width_s = self.width_s
        first = min(int(begin_s / width_s), self._limit - 1)
        last = min(int(end_s / width_s), self._limit - 1)
        if last > first and end_s <= last * width_s:
            last -= 1
        if first == last:
            for column, amount in amounts:
                self._put(column, first, amount)
            return
        over_s = end_s - begin_s
        for place in range(first, last + 1):
            within_s = min(end_s, (place + 1) * width_s) - max(begin_s, place * width_s)
            for column, amount in amounts:
                self._put(column, place, amount * within_s / over_s)

    def _put(self, column: int, place: int, amount: float) -> None:
        row = self.rows[column]
        if place >= len(row):
            row.extend([0.0] * (place + 1 - len(row)))
        row[place] += amount

    def _widen(self) -> None:
        self.width_s *= 2.0
        for column, row in enumerate(self.rows):
            self.rows[column] = [sum(row[place : place + 2]) for place in range(0, len(row), 2)]


def fetch_log() -> BinLog:
    return BinLog(COLUMNS, WIDTH_FIRST_S, FETCH_BINS)


def timeline_of(log: BinLog, elapsed_s: float) -> Timeline:
    """The timeline of a download that took `elapsed_s`."""
    rows = log.rows

    def ticks(column: int) -> tuple[int, ...]:
        return _whole(rows[column], TICKS_PER_S)

    return Timeline(
        width_s=log.width_s,
        elapsed_s=elapsed_s,
        received_bytes=_whole(rows[RECEIVED]),
        duplicate_bytes=_whole(rows[DUPLICATE]),
        sent_bytes=_whole(rows[SENT]),
        down_ticks=tuple(ticks(DOWN + state) for state in Downlink),
        up_ticks=tuple(ticks(UP + state) for state in Uplink),
        awaiting_ticks=ticks(AWAITING),
        hash_ticks=ticks(HASH),
        write_ticks=ticks(WRITE),
    )


def _whole(row: Sequence[float], scale: int = 1) -> tuple[int, ...]:
    """Round to integers without changing the sum."""
    found: list[int] = []
    total, so_far = 0, 0.0
    for amount in row:
        so_far += amount * scale
        found.append(round(so_far) - total)
        total += found[-1]
    while found and found[-1] == 0:
        found.pop()
    return tuple(found)
