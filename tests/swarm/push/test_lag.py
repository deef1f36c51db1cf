"""Children that do not keep up are reported."""

from __future__ import annotations

import pytest

from strew.swarm.push.lag import LAG_S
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


def test_short_delays_do_not_add_up() -> None:
    board = fed(2000, "ab")
    for _ in range(5):
        assert not reports(board, "a", LAG_S / 2) | reports(board, "ab", LAG_S)


@pytest.mark.parametrize("have", [(), ALL])
def test_an_only_child_that_takes_nothing_is_behind_if_chunks_wait(have) -> None:
    assert ("p: Report BEHIND a" in fed(below="a", have=have).wait(3 * UNTIMED_S)) == bool(have)
