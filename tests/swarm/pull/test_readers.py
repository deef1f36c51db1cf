"""Programs that read in order: which chunks are requested first."""

from __future__ import annotations

from strew.protocol.messages import ChunksWanted, Role
from tests.swarm.board import ALL, KEY, Board, containing, pulling


def reading(*positions: int, me: str = "m") -> Board:
    board = pulling(1000, me=me)
    board.play(ChunksWanted(KEY, positions))
    return board


def fetched(board: Board, sender: str, count: int) -> list[int]:
    """The chunks that a sender is asked for, one after the other."""
    board.offers(sender)
    indexes = []
    for _ in range(count):
        indexes += board.requested(sender)
        board.brings(sender, indexes[-1])
    return indexes


def test_a_reader_gets_its_chunks_in_order() -> None:
    board = reading(500)
    board.joins("seed", ALL)
    assert fetched(board, "seed", 80) == list(range(500, 580))


def test_no_position_or_one_outside_the_file_means_no_order() -> None:
    board = reading(0)
    board.play(ChunksWanted(KEY, (-1, 1000)))
    board.joins("seed", ALL)
    indexes = fetched(board, "seed", 10)
    assert indexes != sorted(indexes)


def test_two_readers_both_advance() -> None:
    board = reading(0, 500)
    board.joins("seed", ALL)
    assert sorted(fetched(board, "seed", 4)) == [0, 1, 500, 501]


def test_machines_that_read_the_same_take_different_chunks_from_a_seed() -> None:
    taken = []
    for me, other in ("mn", "nm"):
        board = reading(0, me=me)
        board.joins("seed", ALL)
        board.joins(other)
        taken.append(fetched(board, "seed", 4))
    assert taken == [[0, 2, 4, 6], [0, 1, 3, 5]]


def test_a_late_reader_requests_what_was_pushed_before_it_came_without_an_offer() -> None:
    board = reading(0)
    board.joins("a", range(5))
    board.brings("a", 5, Role.PROBE)
    assert containing(board.wait(0.06), "Request") == ["a: Request 0"]


def test_a_chunk_that_push_is_about_to_bring_is_requested_only_when_overdue() -> None:
    board = reading(0)
    board.joins("a")
    board.has("a", 0)
    board.brings("a", 1, Role.PROBE)
    assert not containing(board.wait(1.0), "Request")
    assert containing(board.wait(1.0), "Request") == ["a: Request 0"]
