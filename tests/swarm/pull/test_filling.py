"""An origin that lacks chunks: what it requests, assigns and serves, and who takes its place."""

from __future__ import annotations

from strew.content.digest import ArtifactId
from strew.protocol.messages import (
    BecameOrigin,
    ChunksFound,
    NeighbourJoined,
    PeerId,
    Role,
    SourceFound,
)
from strew.swarm.state.slots import SOURCE_PIPELINE_MAX
from tests.swarm.board import ALL, KEY, Board, containing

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


def with_members(board: Board, *names: str) -> Board:
    board.names(*names, seen=True)
    for name in names:
        board.joins(name)
    return board


def test_requests_go_to_the_source_in_order_and_need_no_offer() -> None:
    board = filling("s")
    assert board.requested("s") == list(range(OPEN_MAX))
    answers = [board.begins("s", index) for index in range(TOGETHER_MIN)]
    assert not any(answers[:-1])
    assert answers[-1] == [f"s: Request {OPEN_MAX + more}" for more in range(TOGETHER_MIN)]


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
    lines = board.begins("t", OPEN_MAX, count=TOGETHER_MIN)
    assert lines == [f"t: Request {index}" for index in range(TOGETHER_MIN)]


def test_an_origin_queues_as_many_requests_as_a_source_takes() -> None:
    board = Board(have=ALL)
    board.joins("o", fit=False)
    lines = [
        line for index in range(SOURCE_PIPELINE_MAX + 1) for line in board.requests("o", index)
    ]
    assert containing(lines, "Nack") == [f"o: Nack {SOURCE_PIPELINE_MAX}"]


def test_a_chunk_is_assigned_as_it_comes_although_the_source_has_it() -> None:
    board = with_members(filling("s"), "a")
    assert containing(board.brings("s", 0), "<<") == ["a << 0 owned"]


def test_each_chunk_goes_to_its_stripe_and_holes_delay_none() -> None:
    board = with_members(filling(), "a", "b", "c")
    sent = [line for index in (4, 11, 12) for line in board.play(ChunksFound(KEY, (index,)))]
    assert containing(sent, "<<") == ["b << 4 owned", "c << 11 owned", "a << 12 owned"]


def test_a_chunk_whose_entry_is_absent_goes_to_another() -> None:
    board = filling()
    board.names("a", "b")
    board.joins("a")
    assert containing(board.play(ChunksFound(KEY, (1,))), "<<") == ["a << 1 owned"]


def test_an_origin_that_waits_serves_only_chunks_that_have_spread() -> None:
    board = with_members(filling("s"), "a", "b")
    board.brings("s", 0)
    board.sent("a", 0)
    board.passed("a", 0)
    board.has("a", 0)
    board.has("b", 0)
    board.joins("late")
    board.wait(1.2)
    assert board.requests("late", 0) == ["late: Nack 0"]
    for index in range(1, 15):  # a slow source: the origin never pauses for a second
        [(owner, _, _, _)] = map(str.split, containing(board.brings("s", index), "<<"))
        board.sent(owner, index)
        board.passed(owner, index)
        for name in "ab":
            board.has(name, index)
        board.wait(0.5)
    assert containing(board.requests("late", 14), "late") == ["late: Nack 14"]
    assert containing(board.requests("late", 0), "<<") == ["late << 0 served"]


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
    assert containing(board.joins("a"), "<<") == ["a << 0 owned", "a << 1 owned"]


def test_a_successor_assigns_only_what_is_new_and_requests_what_it_missed() -> None:
    board = Board(have=[0])
    board.joins("a", [1])
    board.play(BECAME_ORIGIN)
    assert containing(board.offers("a"), "Request") == ["a: Request 1"]
    lines = board.brings("a", 1) + board.play(ChunksFound(KEY, (2,)))
    assert not containing(lines, "<<"), "its new Join is still on its way"
    assert containing(board.wait(0.2), "<<") == ["a << 2 owned"]


def test_a_successor_assigns_the_chunks_that_it_had_yet_to_pass_on() -> None:
    board = Board()
    board.joins("origin", origin=True)
    for name in "abc":
        board.joins(name)
    board.receives("origin", plan("mabc", version=1))
    sent = [line for index in range(4) for line in board.brings("origin", index, Role.OWNED)]
    assert containing(sent, "<< 1") and not containing(sent, "<< 3")
    board.leaves("origin")
    lines = board.play(BECAME_ORIGIN)
    for line in containing(sent, "<<"):
        name, _, index, _ = line.split()
        lines += board.sent(name, int(index))
    [assigned] = containing(lines + board.wait(0.2), "<< 3")
    assert assigned.endswith("owned")


def test_the_plan_of_a_successor_outlasts_old_plans_and_the_old_link() -> None:
    board = Board()
    board.joins("origin", origin=True)
    board.joins("a")
    board.joins("b")
    board.receives("origin", plan("mab", version=5))
    board.play(NeighbourJoined(PeerId("a"), board.bits(()), origin=True))
    board.receives("a", plan("mb", version=1, origin="a"))
    board.receives("b", plan("mab", version=5))
    board.leaves("origin")
    assert board.swarm.snapshot()["plan_version"] == 1
    assert containing(board.brings("a", 3, Role.OWNED), "<<") == ["b << 3 copied"]


def test_a_machine_that_declines_loses_its_place_until_the_notice_ends() -> None:
    board = Board(origin=True)
    board.swarm.set_inviting(True, board.now)
    board.names("a", "b", "c")
    board.joins("a")
    board.says_leave("b")
    board.wait(0.5)
    assert [member.id for member in board.plans[-1].groups[0]] == ["a", "c"]
    board.swarm.set_inviting(False, board.now)
    board.wait(0.5)
    assert [member.id for member in board.plans[-1].groups[0]] == ["a", "c", "b"]
