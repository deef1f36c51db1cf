"""A chunk to the second level tells a slow origin from slow first machines."""

from __future__ import annotations

import pytest

from strew.protocol.messages import (
    Role,
)
from strew.protocol.streams import (
    RUN_BYTES_MAX,
)
from tests.swarm.board import (
    Board,
    containing,
    fed,
    planned,
    planning,
)


def probing() -> tuple[Board, str, int]:
    """An origin that has just sent a probe, with its receiver and its chunk."""
    board = planning("abcdefgh", Board(2000, origin=True, chunk_bytes=RUN_BYTES_MAX))
    board.subscribes("a")
    board.subscribes("b")
    for _ in range(500):
        for line in containing(board.wait(0.01) + board.takes("a") + board.takes("b"), "probe"):
            return board, line.split()[0], int(line.split()[2])
    raise AssertionError("no probe")


@pytest.mark.parametrize(("seconds", "left"), [(0.0, "cdefgh"), (0.02, "abcdefgh")])
def test_the_first_machines_are_left_out_if_a_probe_is_faster(seconds: float, left: str) -> None:
    board, name, index = probing()
    board.passed(name, index - 1)
    board.wait(seconds)
    board.passed(name, index)
    assert planned(board) == set(left)


def test_a_probe_is_answered_and_handed_up() -> None:
    board = fed()
    board.joins("origin", origin=True)
    assert {"origin: Passed 98", "p << 98 served"} <= set(board.brings("origin", 98, Role.PROBE))


def test_a_discarded_probe_is_not_answered_as_it_would_seem_fast() -> None:
    board = fed(have={98})
    board.joins("origin", origin=True)
    assert board.begins("origin", 98, Role.PROBE) == ["discard origin 98"]
