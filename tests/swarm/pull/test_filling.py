"""An origin that lacks chunks: what it requests, streams and serves, and who takes its place."""

from __future__ import annotations

from strew.content.digest import ArtifactId
from strew.protocol.messages import (
    BecameOrigin,
    NeighbourJoined,
    PeerId,
    SourceFound,
)
from strew.swarm.state.slots import SOURCE_PIPELINE_MAX
from tests.swarm.board import ALL, Board, containing, planned, planning

BECAME_ORIGIN = BecameOrigin(ArtifactId("blake3:" + "1" * 64))
OPEN_MAX = SOURCE_PIPELINE_MAX - 1


def filling(*sources: str) -> Board:
    """An upload that has become the origin, and has nothing yet."""
    board = Board(fit=False)
    board.play(BECAME_ORIGIN)
    for source in sources:
        board.joins(source, ALL)
        board.play(SourceFound(PeerId(source)))
    return board


def test_requests_go_to_the_source_in_order_and_need_no_offer() -> None:
    board = filling("s")
    assert board.requested("s") == list(range(OPEN_MAX))
    assert board.begins("s", 0) == [f"s: Request {OPEN_MAX}"]


def test_on_a_longer_link_every_answer_is_followed_by_a_request() -> None:
    board = filling()
    board.play(NeighbourJoined(PeerId("s"), board.bits(ALL), "", False, True, rtt_s=0.004))
    board.play(SourceFound(PeerId("s")))
    assert board.begins("s", 0) == [f"s: Request {OPEN_MAX}"]


def test_offers_of_others_are_not_answered() -> None:
    board = filling()
    board.joins("a", ALL)
    assert board.offers("a") == []


def test_a_source_that_queues_one_chunk_gets_one_request_at_a_time() -> None:
    board = filling("s")
    for index in range(2, OPEN_MAX):
        assert board.refuses("s", index) == []
    assert board.begins("s", 0) == []
    assert board.begins("s", 1) == ["s: Request 2"]


def test_a_source_without_a_free_slot_is_asked_again_when_it_offers() -> None:
    board = filling("s")
    for index in range(OPEN_MAX):
        assert board.refuses("s", index) == []
    assert board.offers("s") == ["s: Request 0"]


def test_requests_that_wait_behind_others_are_not_late() -> None:
    board, lines = filling("s"), []
    for index in range(20):
        lines += board.begins("s", index) + board.wait(1.0) + board.stores("s", index)
    assert not containing(lines, "Cancel")


def test_a_second_source_gets_the_requests_of_one_that_left() -> None:
    board = filling("s", "t")
    board.leaves("s")
    assert board.begins("t", OPEN_MAX) == ["t: Request 0"]


def test_an_origin_queues_as_many_requests_as_a_source_takes() -> None:
    board = Board(have=ALL)
    board.joins("o", fit=False)
    lines = [
        line for index in range(SOURCE_PIPELINE_MAX + 1) for line in board.requests("o", index)
    ]
    assert containing(lines, "Nack") == [f"o: Nack {SOURCE_PIPELINE_MAX}"]


def test_a_source_is_subscribed_at_and_its_chunks_are_passed_on_as_they_come() -> None:
    board = planning("a", filling())
    board.subscribes("a")
    board.joins("s", ALL, streams=True)
    assert board.play(SourceFound(PeerId("s"))) == ["s: Subscribe"]
    assert containing(board.streams("s", 0), "<<") == ["a << 0 streamed"]


def test_neighbours_are_not_unreliable_for_chunks_that_none_has() -> None:
    board = Board(have=[0])
    board.joins("a", [0])
    board.wait(3.0)
    assert not board.neighbour("a").unreliable


def test_an_upload_becomes_the_origin_with_its_chunks_under_way_and_its_counters() -> None:
    board = Board(fit=False)
    board.joins("s", ALL)
    board.brings("s", 0)
    board.begins("s", 1)
    board.play(BECAME_ORIGIN)
    board.play(SourceFound(PeerId("s")))
    assert board.requested("s")[0] == 2
    board.stores("s", 1)
    assert board.swarm.traffic()["received_bytes"] == 2000
    assert containing(planning("a", board).subscribes("a"), "<<")[0] == "a << 0 streamed"


def test_a_successor_plans_for_its_neighbours_and_requests_what_it_missed() -> None:
    board = Board(have=[0])
    board.joins("a", [1], streams=True)
    board.play(BECAME_ORIGIN)
    assert containing(board.offers("a"), "Request") == ["a: Request 1"]
    assert planned(board) == {"a"}


def test_a_machine_that_declines_loses_its_place_until_the_notice_ends() -> None:
    board = Board(origin=True)
    board.swarm.set_inviting(True, board.now)
    board.names("a", "b", "c")
    board.joins("a", streams=True)
    board.joins("c", streams=True)
    board.says_leave("b")
    assert planned(board) == {"a", "c"}
    board.swarm.set_inviting(False, board.now)
    assert planned(board) == {"a", "c", "b"}
