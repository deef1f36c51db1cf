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
from strew.swarm.state.timing import TICK_S
from tests.swarm.board import ALL, Board, containing, planned, planning

BECAME_ORIGIN = BecameOrigin(ArtifactId("blake3:" + "1" * 64))
OPEN_MAX = SOURCE_PIPELINE_MAX - 1


def wait_for_requests(board: Board) -> None:
    """Let time pass until the origin gives up waiting for the stream of its source."""
    assert any(containing(board.wait(TICK_S), "Request") for _ in range(1000))


def filling(*sources: str) -> Board:
    """An upload that has become the origin, and has nothing yet. The stream of its source stands
    still."""
    board = Board(fit=False)
    board.play(BECAME_ORIGIN)
    for source in sources:
        board.joins(source, ALL)
        board.play(SourceFound(PeerId(source)))
    if sources:
        wait_for_requests(board)
    return board


def test_requests_go_to_the_source_in_order_and_need_no_offer() -> None:
    board = filling("s")
    assert board.requested("s") == list(range(OPEN_MAX))
    assert board.begins("s", 0) == [f"s: Request {OPEN_MAX}"]


def test_on_a_longer_link_every_answer_is_followed_by_a_request() -> None:
    board = filling()
    board.play(NeighbourJoined(PeerId("s"), board.bits(ALL), "", False, True, rtt_s=0.004))
    board.play(SourceFound(PeerId("s")))
    wait_for_requests(board)
    assert board.begins("s", 0) == [f"s: Request {OPEN_MAX}"]


def test_offers_of_others_are_not_answered() -> None:
    board = filling()
    board.joins("a", ALL)
    assert board.offers("a") == []


def test_a_source_that_refuses_is_asked_again_when_it_sends() -> None:
    board = filling("s")
    for index in range(2, OPEN_MAX):
        assert board.refuses("s", index) == []
    assert board.begins("s", 0) == [f"s: Request {index}" for index in range(2, OPEN_MAX + 1)]


def test_a_source_without_a_free_slot_is_asked_again_when_it_offers() -> None:
    board = filling("s")
    for index in range(OPEN_MAX):
        assert board.refuses("s", index) == []
    assert board.offers("s") == [f"s: Request {index}" for index in range(OPEN_MAX)]


def test_requests_that_wait_behind_others_are_not_late() -> None:
    board, lines = filling("s"), []
    for index in range(20):
        lines += board.begins("s", index) + board.wait(1.0) + board.stores("s", index)
    assert not containing(lines, "Cancel")


def test_a_second_source_takes_the_place_of_one_that_left() -> None:
    board = filling("s", "t")
    assert "t: Subscribe" in board.leaves("s")
    wait_for_requests(board)
    assert 0 in board.requested("t")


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
    board.joins("s", ALL)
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
    wait_for_requests(board)
    assert board.requested("s")[0] == 2
    board.stores("s", 1)
    assert board.swarm.traffic()["received_bytes"] == 2000
    assert containing(planning("a", board).subscribes("a"), "<<")[0] == "a << 0 streamed"


def test_a_successor_plans_for_its_neighbours_and_requests_what_it_missed() -> None:
    board = Board(have=[0])
    board.joins("a", [1])
    board.play(BECAME_ORIGIN)
    assert containing(board.offers("a"), "Request") == ["a: Request 1"]
    assert planned(board) == {"a"}


def test_a_machine_that_declines_loses_its_place_until_the_notice_ends() -> None:
    board = Board(origin=True)
    board.swarm.set_inviting(True, board.now)
    board.names("a", "b", "c")
    board.joins("a")
    board.joins("c")
    board.says_leave("b")
    assert planned(board) == {"a", "c"}
    board.swarm.set_inviting(False, board.now)
    assert planned(board) == {"a", "c", "b"}
