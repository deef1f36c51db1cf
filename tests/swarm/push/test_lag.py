"""Children that do not keep up are reported."""

from __future__ import annotations

import pytest

from strew.protocol.messages import Tick
from strew.swarm.push.lag import BUSY_LAG_S, BUSY_S, LAG_S
from strew.swarm.state.timing import UNTIMED_S
from tests.swarm.board import (
    ALL,
    Board,
    containing,
    fed,
)


def reports(board: Board, taking: str, seconds: float) -> set[str]:
    """What is reported while chunks come, and only some children take them."""
    lines = []
    for _ in range(int(seconds / 0.01)):
        index = board.swarm.have.count
        lines += board.streams("pq"[index % 2], index) + board.wait(0.01)
        for name in taking:
            while board.queued[name]:
                board.takes(name)
    return {line.removeprefix("p: Report ") for line in containing(lines, "p: Report")}


@pytest.mark.parametrize(("taking", "found"), [("ab", []), ("a", ["SLOW b"]), ("", ["BEHIND a b"])])
def test_a_child_is_slow_only_if_its_sibling_keeps_up(taking: str, found: list[str]) -> None:
    assert reports(fed(1000, "ab"), taking, 4 * LAG_S) == set(found)


@pytest.mark.parametrize(
    ("late_s", "chunk_bytes", "is_patient"),
    [(BUSY_S, 1 << 20, True), (0.0, 1 << 20, False), (BUSY_S, 1000, False)],
)
def test_a_child_may_lag_longer_where_processors_limit_the_rate(late_s, chunk_bytes, is_patient):
    board = fed(1000, "ab", chunk_bytes=chunk_bytes)
    reports(board, "ab", LAG_S)
    board.now = board.swarm.deadline() + late_s
    board.play(Tick())
    assert reports(board, "a", 4 * LAG_S) == (set() if is_patient else {"SLOW b"})
    assert reports(board, "a", BUSY_LAG_S) == {"SLOW b"}


def test_short_delays_do_not_add_up() -> None:
    board = fed(2000, "ab")
    for _ in range(5):
        assert not reports(board, "a", LAG_S / 2) | reports(board, "ab", LAG_S)


@pytest.mark.parametrize("have", [(), ALL])
def test_an_only_child_that_takes_nothing_is_behind_if_chunks_wait(have) -> None:
    assert ("p: Report BEHIND a" in fed(below="a", have=have).wait(3 * UNTIMED_S)) == bool(have)


def told_of_backlog(board: Board, takes_every: dict[str, int]) -> set[str]:
    """Who is told while 300 chunks come, if each child takes a run after so many of them."""
    lines = []
    for step in range(300):
        if (index := board.swarm.have.count) < 1000:
            lines += board.streams("pq"[index % 2], index)
        lines += board.wait(0.01)
        for name, every in takes_every.items():
            if step % every == 0 and board.queued[name]:
                lines += board.takes(name)
    return set(containing(lines, "Backlog"))


def test_only_a_child_that_falls_behind_hears_of_its_backlog() -> None:
    assert told_of_backlog(fed(1000, "ab"), {"a": 1, "b": 40}) == {"b: Backlog"}


def test_a_child_that_is_only_late_hears_of_no_backlog() -> None:
    board = fed(1000, "a", have=range(600))
    assert told_of_backlog(board, {"a": 2}) == set()
    assert board.queued["a"]


def test_a_machine_with_the_whole_file_reports_any_backlog() -> None:
    assert told_of_backlog(fed(1000, "a", have=ALL), {"a": 20}) == {"a: Backlog"}
