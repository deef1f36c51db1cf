"""Announcing chunks: in batches, and rarely to complete neighbours."""

from __future__ import annotations

import pytest

from strew.protocol.messages import ChunksFound
from strew.swarm.haves import (
    BATCH_MAX,
    BATCH_S,
    BATCH_S_MAX,
    BATCH_S_PER_NEIGHBOUR,
    INDEXES_MAX,
    TO_SEED_S,
    TURN_S,
)
from strew.swarm.state.state import FLOWING_S
from strew.swarm.state.timing import TICK_S
from tests.swarm.board import ALL, KEY, Board, containing, fed, pulling


def test_an_offer_is_preceded_by_all_news() -> None:
    board = Board()
    board.joins("a")
    assert board.brings("b", 1)[-2:] == ["a: Have 1", "a: Offer"]


def test_no_chunk_is_announced_twice() -> None:
    board = pulling(slots=1)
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


def pushed(neighbours: int, chunks: int) -> tuple[Board, list[str]]:
    """A machine that is streamed a chunk at each tick, and the Haves that it sends."""
    board = fed(1000, slots=0)
    board.joins("unfit", fit=False)
    board.joins("asking")
    for number in range(neighbours):
        board.joins(f"n{number}")
    lines = []
    for chunk in range(chunks):
        lines += board.requests("asking", 999)
        lines += board.streams("pq"[chunk % 2], chunk) + board.wait(TICK_S)
    return board, containing(lines, "Have")


@pytest.mark.parametrize("neighbours", [20, 60])
def test_while_streams_flow_only_those_that_request_get_every_batch(neighbours: int) -> None:
    _, haves = pushed(neighbours, 100)
    turns = [line.split(":")[0] for line in haves if line.startswith("n")]
    assert 1 < len(set(turns)) == len(turns) <= 100 * TICK_S / TURN_S + 1
    for name in ("unfit", "asking"):
        assert len(containing(haves, name)) >= 100 * TICK_S / BATCH_S_MAX


def test_all_neighbours_hear_of_all_chunks_when_push_has_ended() -> None:
    board, haves = pushed(40, 10)
    haves += containing(board.wait(FLOWING_S + board.swarm.silence_s + BATCH_S_MAX), "Have")
    for number in range(40):
        told = [word for line in containing(haves, f"n{number}: ") for word in line.split()[2:]]
        assert told == [str(chunk) for chunk in range(10)]


def test_many_neighbours_are_told_less_often() -> None:
    """All together they hear about as often as few."""
    board = pulling(100)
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
