"""The origin decides who has a place. Of the machines a to h, a is the parent of c and e."""

from __future__ import annotations

import pytest

from strew.protocol.codec import encode
from strew.protocol.messages import (
    MembersNamed,
    PlanMember,
)
from strew.protocol.streams import (
    Finding,
    Report,
    Route,
)
from strew.swarm.push.children import UNANSWERED_S
from strew.swarm.push.planner import ROUTES_RATIO, UNREACHED_MAX, WITHHELD_S
from strew.swarm.state.timing import BURST_GAPS, TICK_S
from tests.swarm.board import (
    ALL,
    KEY,
    PLANNED_S,
    Board,
    planned,
    planning,
)

CROWD = "abcdefgh"


def reports(board: Board, reporter: str, finding: int, *peers: str) -> None:
    board.receives(reporter, Report(KEY, 0, board.last("a", Route).plan, reporter, finding, peers))


def test_an_origin_sends_each_chunk_into_one_tree() -> None:
    board = planning(CROWD)
    assert planned(board) == set(CROWD)
    for name in CROWD:
        board.subscribes(name)
        while board.queued.get(name):
            board.takes(name)
    assert [board.neighbour(name).sent_bytes for name in "abc"] == [50_000, 50_000, 0]


def test_machines_that_join_together_share_a_version() -> None:
    board = planning("ab")
    for name in CROWD[2:]:
        board.joins(name)
    assert planned(board) == set(CROWD) and board.swarm.snapshot()["plan_version"] <= 3


@pytest.mark.parametrize("terms", [{"fit": False}, {"have": ALL}])
def test_unfit_and_complete_machines_lose_their_place(terms: dict) -> None:
    board = planning("ab")
    board.names("x")
    assert "x" in planned(board)
    board.joins("x", **terms)
    board.names("x")
    assert planned(board) == set("ab")


def test_an_origin_serves_requests_only_while_its_streams_stand_still() -> None:
    board = planning("ab", Board(1000, origin=True))
    board.joins("x")
    assert board.requests("x", 0) == ["x: Nack 0"]
    for name in "ab":
        board.subscribes(name)
    for name in "ab" * BURST_GAPS:
        board.takes(name)
    assert "x: Offer" in board.wait(WITHHELD_S + 2 * TICK_S)


def test_an_origin_waits_longer_for_streams_that_have_not_begun() -> None:
    board = planning("ab")
    assert "x: Offer" not in board.joins("x") + board.wait(UNANSWERED_S - 1.0)
    assert {"a: Unroute", "x: Route", "x: Offer"} <= set(board.wait(1.0 + PLANNED_S))


@pytest.mark.parametrize("finding", [Finding.GONE, Finding.SLOW, Finding.WRONG])
def test_a_report_counts_only_for_an_edge_of_the_reporter(finding: int) -> None:
    board = planning(CROWD)
    reports(board, "e", finding, "c")
    assert planned(board) == set(CROWD)
    reports(board, "a", finding, "c")
    assert planned(board) == set(CROWD) - {"c"}


def test_a_parent_whose_children_are_both_behind_is_left_out() -> None:
    board = planning(CROWD)
    reports(board, "a", Finding.BEHIND, "c", "e")
    assert planned(board) == set(CROWD) - {"a"}


@pytest.mark.parametrize("finding", ["GONE", "SLOW", "WRONG"])
def test_a_machine_that_is_alive_gets_a_place_again_unless_it_was_wrong(finding: str) -> None:
    board = planning(CROWD)
    reports(board, "a", getattr(Finding, finding), "c")
    assert "c" not in planned(board)
    reports(board, "c", Finding.BACK, "c")
    assert ("c" in planned(board)) == (finding == "SLOW")
    reports(board, "a", Finding.BACK, "c")  # only its parent knows that it can be reached
    assert ("c" in planned(board)) == (finding != "WRONG")


@pytest.mark.guard("invariant 9")
@pytest.mark.parametrize("finding", [Finding.GONE, Finding.SLOW, Finding.BEHIND, Finding.WRONG])
def test_no_machine_is_banned_even_if_all_others_report_it(finding: int) -> None:
    board = planning(CROWD)
    for witness in CROWD.replace("c", ""):
        reports(board, witness, finding, "c")
    assert "c" not in planned(board)
    assert not board.drops and "c" in board.swarm.neighbours


def test_a_machine_that_comes_after_the_end_gets_a_new_plan() -> None:
    board = planning("a")
    board.has("a", *range(100))
    assert planned(planning("xy", board)) == set("xy")
    assert board.last("x", Route).plan != board.last("a", Route).plan


def test_a_member_that_has_become_a_publisher_does_not_replace_a_first_machine() -> None:
    board = planning("abc")
    board.joins("c", origin=True)
    board.leaves("a")
    assert planned(board) == {"b"}


def test_a_named_machine_without_a_port_gets_no_place() -> None:
    board = planning("a")
    board.play(MembersNamed(((PlanMember("x", "10.0.0.1", 0), ""),)))
    assert planned(board) == {"a"}


def test_routes_keep_to_their_share_of_the_uplink_when_many_machines_come_late() -> None:
    board = planning("ab", Board(4000, origin=True, chunk_bytes=16_000))
    for name in "ab":
        board.subscribes(name)
    for number in range(200):
        board.names(f"{number:032x}")
        for name in "ab":
            board.wait(0.1)
            if board.queued[name]:
                board.takes(name)
    routes = [message for _, message in board.messages if isinstance(message, Route)]
    payload_bytes = sum(board.neighbour(name).sent_bytes for name in "ab")
    assert sum(len(encode(route)) for route in routes) < 1.25 * ROUTES_RATIO * payload_bytes
    assert len(routes[-1].below) > 170
    assert board.queued["a"], "the file must outlast the arrivals"


def test_a_slow_machine_keeps_its_place_until_it_would_get_a_child() -> None:
    board = planning("abc")
    reports(board, "a", Finding.SLOW, "c")
    assert planned(board) == set("abc")
    board.joins("d")
    assert planned(board) == set("abd")


def test_a_slow_sender_comes_back_only_while_no_machine_follows_it() -> None:
    board = planning(CROWD)
    reports(board, "a", Finding.BEHIND, "c", "e")
    assert "a" not in planned(board)
    reports(board, "a", Finding.BACK, "a")
    assert "a" in planned(board)
    board.joins("x")
    assert planned(board) >= set("ax")  # the new machine stands before it
    reports(board, "b", Finding.SLOW, "d")
    planned(board)
    reports(board, "d", Finding.BACK, "d")
    assert planned(board) & set("ad") == {"d"}


def test_a_slow_edge_does_not_count_against_a_parent_once_its_child_is_blamed() -> None:
    board = planning(CROWD)
    reports(board, "a", Finding.BEHIND, "c")
    reports(board, "a", Finding.SLOW, "c")
    reports(board, "a", Finding.BEHIND, "e")
    assert planned(board) == set(CROWD) - {"c"}


def test_a_report_of_a_slow_child_counts_although_it_has_crossed_a_new_version() -> None:
    board = planning(CROWD)
    board.leaves("b")
    assert "h" in planned(board)  # it has moved from below d to the first place
    reports(board, "d", Finding.SLOW, "h")
    assert "h" not in planned(board)


@pytest.mark.parametrize("come_back", [False, True])
def test_a_parent_is_not_blamed_for_absent_children_that_were_only_late(come_back: bool) -> None:
    board = planning(CROWD)
    for _ in range(UNREACHED_MAX):
        child = board.last("a", Route).below[0].id
        reports(board, "a", Finding.GONE, child)
        planned(board)
        if come_back:
            reports(board, "a", Finding.BACK, child)
    assert ("a" in planned(board)) == come_back
