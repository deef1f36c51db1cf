"""A node passes routes down, and reports the children that take no part."""

from __future__ import annotations

import pytest

from strew.protocol import codec
from strew.protocol.messages import DialFailed
from strew.protocol.streams import (
    Route,
    Unsubscribe,
)
from strew.swarm.push.children import ABSENT_MAX_S
from tests.swarm.board import (
    ALL,
    KEY,
    PLAN,
    containing,
    fed,
    member,
)


def test_each_child_gets_its_subtree_and_hears_only_of_changes_to_it() -> None:
    board = fed(below="ab")
    lines = board.routes("p", 0, "axb", sizes=[2, 1, 1], version=2)
    assert containing(lines, "oute") == ["a: Route"]
    assert board.last("a", Route).below == [member("x")]
    assert containing(board.routes("p", 0, "b", version=3), "oute") == ["a: Unroute"]


def test_an_absent_child_is_dialled_reported_given_up_and_reported_when_it_comes() -> None:
    board = fed()
    assert "meet a" in board.routes("p", 0, "a")
    assert {"p: Report GONE a", "q: Report GONE a"} == set(board.wait(3 * ABSENT_MAX_S))
    assert not board.swarm.awaited
    assert "p: Report BACK a" in board.joins("a")


def test_an_unfit_child_is_sent_no_message_of_streams() -> None:
    board = fed()
    lines = board.routes("p", 0, "a") + board.joins("a", fit=False)
    assert "p: Report GONE a" in lines and not containing(lines, "a: ")


@pytest.mark.parametrize("count", [99, 100])
def test_a_child_that_leaves_is_reported_unless_it_is_complete(count: int) -> None:
    board = fed(below="a")
    board.has("a", *range(count))
    assert ("p: Report GONE a" in board.leaves("a")) == (count < 100)


@pytest.mark.parametrize(("version", "answer"), [(0, "a: Route"), (2, "a: Unroute")])
def test_a_child_may_go_unless_a_later_version_has_brought_it_back(
    version: int, answer: str
) -> None:
    assert fed(below="a").receives("a", Unsubscribe(KEY, 0, PLAN, version)) == [answer]


@pytest.mark.parametrize(
    ("below", "sizes"), [("a", []), ("a", [0]), ("a", [2]), ("m", [1]), ("abc", [1, 1, 1])]
)
def test_a_route_that_is_no_tree_is_not_followed(below: str, sizes: list[int]) -> None:
    board = fed()
    assert "p: Subscribe" not in board.routes("p", 0, below, sizes=sizes) and not board.targets


def test_no_node_is_banned_for_a_route_that_it_has_passed_on() -> None:
    board, child = fed(below="a"), fed(me="a")
    board.routes("p", 0, "ax", sizes=[2, 0], version=2)
    child.receives("p", board.last("a", Route))
    assert not child.drops


def test_no_route_makes_a_node_send_an_invalid_report() -> None:
    board = fed()
    board.routes("p", 0, ["x" * 33])
    board.wait(ABSENT_MAX_S)
    for _, message in board.messages:
        frame = codec.encode(message)
        assert codec.decode(frame[4], frame[5:]) == message


def test_a_node_sleeps_when_its_children_are_complete() -> None:
    board = fed(2, "a", have=ALL)
    board.takes("a")
    for name in "apq":
        board.has(name, 0, 1)
    board.wait(1.0)
    assert board.swarm.deadline() is None


def test_a_child_whose_dial_fails_is_reported_at_once_unless_it_is_linked() -> None:
    board, child = fed(below="a"), member("b")
    board.routes("p", 0, "ab", version=2)
    assert not board.play(DialFailed(child.host, child.port + 1, "refused"))
    lines = board.play(DialFailed(child.host, child.port, "refused"))
    assert lines == ["p: Report GONE b", "q: Report GONE b"]


def test_a_child_has_the_longest_time_to_subscribe_while_nothing_has_flowed() -> None:
    board = fed()
    board.routes("p", 0, "a")
    assert not containing(board.wait(ABSENT_MAX_S - 1.0), "GONE")
    assert "p: Report GONE a" in board.wait(2.0)


def test_a_relay_leaves_a_single_requester_to_others() -> None:
    board = fed(below="ab")
    board.joins("x")
    for index in (0, 2):
        board.wait(0.1)
        board.streams("p", index)
        board.takes("a"), board.takes("b")
    board.requests("x", 0)
    board.sent("x", 0)
    assert "x << 2 served" not in board.requests("x", 2)
