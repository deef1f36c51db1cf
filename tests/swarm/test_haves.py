"""Announcing chunks: in batches, and rarely to complete neighbours."""

from __future__ import annotations

import pytest

from strew.protocol.messages import ChunksFound, Role
from strew.swarm.haves import (
    BATCH_MAX,
    BATCH_S,
    BATCH_S_MAX,
    BATCH_S_PER_NEIGHBOUR,
    INDEXES_MAX,
    TO_SEED_S,
)
from strew.swarm.state.timing import TICK_S
from tests.swarm.board import ALL, KEY, Board, containing


def test_an_offer_is_preceded_by_all_news() -> None:
    board = Board()
    board.joins("a")
    assert board.brings("b", 1)[-2:] == ["a: Have 1", "a: Offer"]


def test_no_chunk_is_announced_twice() -> None:
    board = Board(slots=1)
    board.joins("a")
    board.joins("b")
    board.brings("c", 1)
    board.requests("a", 1)
    assert board.brings("c", 2) == []
    assert board.renews("a", 2) == ["a: Have 2", "a << 2 served"]
    assert board.wait(BATCH_S + TICK_S) == ["b: Have 2"]


def test_a_new_neighbour_gets_only_new_haves() -> None:
    board = Board()
    board.joins("a")
    board.brings("b", 1)
    assert board.joins("c") == ["c: Offer"]
    assert containing(board.brings("b", 2) + board.wait(1.0), "c: Have") == ["c: Have 2"]


def pushed(neighbours: int, chunks: int, chunk_s: float) -> tuple[Board, list[str]]:
    """A machine to which an origin pushes the first chunks, and the Haves that it sends."""
    board = Board(1000, slots=0)
    board.joins("o", origin=True)
    for number in range(neighbours):
        board.joins(f"n{number}")
    lines = []
    for chunk in range(chunks):
        lines += board.brings("o", chunk, Role.COPIED) + board.wait(chunk_s)
    return board, containing(lines, "Have")


PERIOD = int(INNER_RATIO * (LAG_RATIO * STAR_MAX + LAG_SPARE))
"""The chunks after which a neighbour has its turn, without a plan."""


@pytest.mark.parametrize("chunk_s", [0.05, 0.5])
def test_the_haves_for_pushed_chunks_do_not_grow_with_their_time(chunk_s: float) -> None:
    _, haves = pushed(40, 5 * PERIOD, chunk_s)
    assert all(4 <= len(containing(haves, f"n{number}: ")) <= 5 for number in range(40))
    longest = PERIOD + BATCH_S_MAX / chunk_s + 2
    assert all(len(line.split()) - 2 <= longest for line in haves)
    assert len(containing(haves, "o: ")) >= 5 * PERIOD * chunk_s / TO_SEED_S / 2


def test_neighbours_take_turns_so_that_some_always_have_news() -> None:
    _, haves = pushed(40, PERIOD // 2, 0.5)
    assert 15 <= len({line.split(":")[0] for line in haves}) <= 25


def test_all_neighbours_hear_of_all_chunks_when_push_has_ended() -> None:
    board, haves = pushed(40, 10, 0.5)
    haves += containing(board.wait(PUSHING_MAX_S + BATCH_S_MAX), "Have")
    for number in range(40):
        told = [word for line in containing(haves, f"n{number}: ") for word in line.split()[2:]]
        assert told == [str(chunk) for chunk in range(10)]


def test_many_neighbours_are_told_less_often() -> None:
    """All together they hear about as often as few."""
    board = Board(100)
    names = [f"n{number}" for number in range(20)]
    for name in names:
        board.joins(name)
    board.brings("b", 1)
    board.brings("b", 2)
    wait_s = BATCH_S_PER_NEIGHBOUR * len(names)
    assert containing(board.wait(wait_s - 2 * TICK_S), "Have") == []
    assert containing(board.wait(3 * TICK_S), "Have") == [f"{name}: Have 2" for name in names]


def test_a_full_batch_is_sent_at_once() -> None:
    board = Board(1000)
    board.joins("a")
    board.brings("b", 999)  # told with an offer, which then stands
    lines = [line for chunk in range(BATCH_MAX) for line in board.brings("b", chunk)]
    assert len(containing(lines, "Have")) == 1


def test_complete_neighbours_get_haves_rarely() -> None:
    board = Board()
    board.joins("seed", ALL)
    board.joins("a")
    lines = []
    for chunk in range(8):
        lines += board.brings("b", chunk) + board.wait(0.2)
    seed = containing(lines, "seed: Have")
    assert 1 <= len(seed) <= 8 * 0.2 / TO_SEED_S + 1
    assert len(containing(lines, "a: Have")) >= 7


def test_a_small_artifacts_chunks_are_announced_at_once() -> None:
    board = Board(2)
    board.joins("a")
    assert containing(board.brings("b", 1), "Have") == ["a: Have 1"]


def test_a_have_has_a_largest_length() -> None:
    board = Board(10_000)
    board.joins("a")
    lines = board.play(ChunksFound(KEY, tuple(range(10_000))))
    haves = [line for line in lines if "Have" in line]
    assert [len(line.split()) - 2 for line in haves] == [
        INDEXES_MAX,
        10_000 - INDEXES_MAX,
    ]


def test_the_last_chunk_sends_all_batches() -> None:
    board = Board(20, have=range(18))
    board.joins("a")
    board.brings("b", 18)
    assert "a: Have 18 19" in board.brings("b", 19)
