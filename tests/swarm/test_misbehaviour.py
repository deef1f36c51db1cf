"""Bad chunks, false claims and refusals."""

from __future__ import annotations

from strew.protocol.messages import Ban, Role
from strew.swarm.misbehaviour import DUPLICATES_MAX
from strew.swarm.pull.pull import IDLE_AFTER_S, REFUSALS_MAX, UNRESTRICTED_S
from tests.swarm.board import ALL, CHUNK_BYTES, Board, fed


def test_bad_chunks_before_the_senders_join_count() -> None:
    board = Board()
    for chunk in (1, 2):
        board.begins("a", chunk)
        board.corrupts("a", chunk)
    assert board.drops == [("a", Ban.BAD_CHUNKS)]


def test_one_bad_chunk_before_and_one_after_the_join_are_two() -> None:
    board = Board()
    board.begins("a", 1)
    board.corrupts("a", 1)
    board.joins("a", ALL)
    board.begins("a", 2)
    board.corrupts("a", 2)
    assert board.drops == [("a", Ban.BAD_CHUNKS)]


def test_reconnecting_does_not_reset_the_count() -> None:
    board = Board()
    for chunk in (1, 2):
        board.joins("a", ALL)
        board.begins("a", chunk)
        board.corrupts("a", chunk)
        board.leaves("a")
    assert board.drops == [("a", Ban.BAD_CHUNKS)]


# --- claims ---------------------------------------------------------------------------------------


def test_false_claims_keep_no_chunk_from_being_requested_at_the_origin() -> None:
    board = Board(credit=1)
    board.joins("l", ALL)
    board.joins("origin", origin=True)
    assert "Request" not in " ".join(board.offers("origin")), "somebody near says it has them"
    lines = board.wait(IDLE_AFTER_S + UNRESTRICTED_S + 1.0)
    assert "origin: Request" in " ".join(lines)
    assert board.neighbour("l").unreliable
    board.brings("l", 5)
    assert not board.neighbour("l").unreliable, "one chunk, and it counts again"


def test_a_neighbour_that_keeps_refusing_is_unreliable() -> None:
    board = Board(credit=1)
    board.joins("l", ALL)
    for _ in range(REFUSALS_MAX):
        [request] = [line for line in board.offers("l") if "Request" in line]
        assert not board.neighbour("l").unreliable
        board.refuses("l", int(request.split()[2]))
        board.now += 0.1
    assert board.neighbour("l").unreliable
    assert board.drops == []


# --- duplicates in streams ------------------------------------------------------------------------


def test_a_new_parent_is_not_banned_for_what_the_former_one_had_under_way() -> None:
    board, under_way = fed(8 * DUPLICATES_MAX), range(0, 4 * DUPLICATES_MAX, 2)
    board.routes("q", 0, version=2)
    for chunk in under_way:
        board.streams("p", chunk)
    for chunk in under_way:
        board.begins("q", chunk, Role.STREAMED)
    assert board.drops == []
    assert board.swarm.traffic()["duplicate_bytes"] == len(under_way) * CHUNK_BYTES


def test_a_parent_that_keeps_repeating_a_chunk_is_banned() -> None:
    board = fed(have={0})
    for _ in range(DUPLICATES_MAX + 2):
        board.begins("p", 0, Role.STREAMED)
    assert board.drops == [("p", Ban.DUPLICATES)]
