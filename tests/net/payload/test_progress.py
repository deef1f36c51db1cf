"""Which connections count as too slow, and which only wait or share a slow link."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

from strew.net.payload.progress import (
    LATE_S,
    PROGRESS_BYTES_MIN,
    PROGRESS_S,
    Receiver,
    StallCheck,
)

QUICK = 10 * PROGRESS_BYTES_MIN


class End:
    """The receiving side of a connection with an incomplete chunk."""

    def __init__(self) -> None:
        self.arrived_bytes = 0
        self.is_under_way = True

    def close_as_too_slow(self) -> None:
        raise AssertionError("a check closes nothing by itself")


def slow_ones(*moved_bytes: int, fair: float | None = None, wanted: bool = False) -> list[int]:
    """Positions of the connections that are too slow, given the bytes received on each."""
    progress = StallCheck(fair)
    ends = [End() for _ in moved_bytes]
    for end in ends:
        progress.watch(end)
    assert progress.too_slow(0.0) == []
    for end, count in zip(ends, moved_bytes, strict=True):
        end.arrived_bytes += count
    progress.buffers_wanted = wanted
    found: list[Receiver] = progress.too_slow(0.0)
    return [place for place, end in enumerate(ends) if end in found]


def test_no_connection_is_too_slow_while_buffers_are_free() -> None:
    assert slow_ones(QUICK, 5, 0) == []


def test_without_free_buffers_all_slow_connections_are_found() -> None:
    assert slow_ones(5, 5, PROGRESS_BYTES_MIN, wanted=True) == [0, 1]


def test_a_download_limit_lowers_the_minimum() -> None:
    fair = 2000.0  # bytes/s each; a period is 5 s
    assert slow_ones(6000, 4000, fair=fair, wanted=True) == [1]


@pytest.mark.parametrize("when", ["then", "now"])
def test_a_connection_that_this_node_does_not_read_is_not_too_slow(when: str) -> None:
    progress, end, quick = StallCheck(), End(), End()
    progress._seen = {end: -1, quick: -1}
    end.is_under_way = when != "then"
    progress.too_slow(0.0)
    quick.arrived_bytes = QUICK
    end.is_under_way = when != "now"
    progress.buffers_wanted = True
    assert progress.too_slow(0.0) == []


def test_a_late_check_finds_nothing() -> None:
    progress, end, quick = StallCheck(), End(), End()
    progress._seen = {end: -1, quick: -1}
    progress.too_slow(0.0)
    quick.arrived_bytes = QUICK
    progress.buffers_wanted = True
    assert progress.too_slow(2 * LATE_S) == []


def test_the_interval_in_which_a_limit_ends_is_judged_by_that_limit() -> None:
    progress, end = StallCheck(), End()
    progress._seen[end] = 0
    progress.set_share(1.0)
    progress.set_share(None)
    for slow in ([], [end]):
        end.arrived_bytes += PROGRESS_BYTES_MIN // 2
        progress.buffers_wanted = True
        assert progress.too_slow(0.0) == slow


@pytest.mark.virtual
async def test_the_check_sleeps_before_and_after_a_shortage() -> None:
    progress, end = StallCheck(), End()
    end.close_as_too_slow = closed = Mock(side_effect=lambda: progress.forget(end))
    for shortages in (1, 2):
        progress.watch(end)
        assert progress._due_s is None
        progress.on_shortage()
        await asyncio.sleep(1.5 * PROGRESS_S)
        assert closed.call_count == shortages
        await asyncio.sleep(PROGRESS_S)
