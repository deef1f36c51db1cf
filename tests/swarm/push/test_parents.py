"""A node subscribes at its parents, and requests only what they will not bring."""

from __future__ import annotations

import pytest

from strew.protocol.messages import (
    ChunksFound,
    PeerId,
    Role,
    SourceFound,
)
from strew.protocol.streams import (
    Subscribe,
    Unroute,
    Unsubscribe,
)
from strew.swarm.push.parents import BEGINS_S, ORPHANED_S, SILENT_S
from strew.swarm.state.timing import TICK_S, UNTIMED_S
from tests.swarm.board import (
    ALL,
    KEY,
    Board,
    containing,
    fed,
)


def test_a_new_parent_is_asked_for_what_is_neither_here_nor_arriving() -> None:
    board = fed(8, have={0})
    board.begins("p", 2, Role.STREAMED)
    assert board.routes("q", 0, version=2) == ["p: Unsubscribe", "q: Subscribe"]
    assert board.last("q", Subscribe).chunks == board.bits({4, 6}).to_wire()
    board.wait(ORPHANED_S + 2 * TICK_S)
    assert board.last("q", Subscribe).chunks == board.bits({2}).to_wire()
    assert board.routes("p", 0, "a", version=1) == ["p: Unsubscribe"]


def test_chunks_are_requested_only_when_their_stream_stands_still() -> None:
    board = fed()
    board.wait(BEGINS_S + 5 * SILENT_S)
    board.joins("a", {2})
    assert not board.offers("a") + board.wait(SILENT_S / 2)
    assert "a: Request 2" in board.wait(SILENT_S)


def test_a_run_that_comes_before_a_pause_is_noticed_does_not_repeat_the_pause() -> None:
    board = fed()
    board.joins("a", {2})
    board.offers("a")
    board.now += 3600.0
    board.streams("p", 0)
    assert "a: Request 2" in board.wait(2 * UNTIMED_S)


def test_a_dismissed_node_says_that_it_is_alive_and_soon_requests() -> None:
    board = fed()
    board.joins("a", {2, 3})
    board.offers("a")
    assert not board.receives("a", Unroute(KEY, 0))
    assert "p: Report BACK m" in board.receives("p", Unroute(KEY, 0))
    assert board.wait(ORPHANED_S + 2 * TICK_S) == ["a: Request 2"]


def test_a_dead_stream_is_not_awaited_if_only_an_unreliable_neighbour_has_its_chunks() -> None:
    board = Board()
    board.joins("a", {2})
    board.offers("a")
    board.wait(60.0)
    assert board.neighbour("a").unreliable
    board.joins("p")
    board.routes("p")
    board.leaves("p")
    board.has("a", 4)
    assert containing(board.offers("a") + board.wait(60.0), "a: Request")


def test_a_parent_that_keeps_its_chunks_or_sends_wrong_ones_is_reported() -> None:
    board = fed()
    board.streams("p", 0)
    board.has("p", 2)
    assert "q: Report WRONG p" in board.wait(3 * SILENT_S)
    assert "p: Report WRONG q" in board.corrupts("q", 1)


def test_a_parent_hears_at_once_of_its_chunks_that_came_from_elsewhere() -> None:
    board = fed(slots=0)
    assert not board.streams("p", 0)
    assert board.brings("q", 2) == ["p: Have 0 2"]
    assert board.play(ChunksFound(KEY, (3,))) == ["q: Have 0 2 3"]


def test_what_a_child_that_is_ahead_needs_is_asked_for_first() -> None:
    board = fed()
    board.routes("p", 0, "a")
    board.joins("a", range(96))
    board.subscribes("a")
    assert board.last("p", Subscribe).first == board.bits({96, 98}).to_wire()


@pytest.mark.parametrize(("have", "waits"), [({0}, True), (range(20), False), (ALL, False)])
def test_a_node_waits_for_a_plan_only_while_a_push_begins(have, waits: bool) -> None:
    board = Board()
    board.joins("b")
    board.joins("a", have)
    assert bool(containing(board.offers("a"), "Request")) != waits


def test_a_node_does_not_wait_for_a_plan_forever() -> None:
    board = Board()
    board.joins("a", {0})
    assert not board.offers("a") + board.wait(BEGINS_S - 1)
    assert "a: Request 0" in board.wait(2)


def test_both_streams_are_expected_from_the_first_route_on() -> None:
    board = Board()
    board.joins("p")
    board.joins("a", range(1, 100, 2))
    board.routes("p", 0)
    assert not board.offers("a") + board.wait(SILENT_S / 2)
    assert containing(board.wait(SILENT_S), "a: Request"), "the other route has not come"


def test_a_wrong_chunk_is_requested_elsewhere_and_not_subscribed_at_the_same_parent() -> None:
    board = fed()
    board.joins("a", {2})
    board.begins("p", 2, Role.STREAMED)
    assert "p: Subscribe" not in board.corrupts("p", 2) + board.wait(SILENT_S / 2)
    assert "a: Request 2" in board.offers("a")


def test_a_source_that_is_replaced_stops_its_stream() -> None:
    board, source = Board(origin=True, fills=True), Board(have=ALL, me="a")
    for name in "ab":
        board.joins(name, ALL)
    board.play(SourceFound(PeerId("a")))
    board.wait(2 * SILENT_S)
    assert "b: Subscribe" in board.play(SourceFound(PeerId("b")))
    source.joins("m", fit=False)
    assert source.receives("m", board.last("a", Subscribe))
    source.receives("m", board.last("a", Unsubscribe))
    assert not containing(source.takes("m"), "streamed")


@pytest.mark.parametrize(("streamed", "dismissing"), [(20, "pq"), (20, "p"), (2, "pq")])
def test_a_node_that_is_left_out_of_flowing_streams_asks_once_without_a_have(
    streamed: int, dismissing: str
) -> None:
    board = fed()
    board.joins("a")
    board.offers("a")
    for index in range(streamed):
        board.streams("pq"[index % 2], index)
    for tree, name in enumerate(dismissing):
        board.receives(name, Unroute(KEY, tree))
    requests = containing(board.wait(SILENT_S / 2), "Request")
    assert requests == (["a: Request 20"] if (streamed, dismissing) == (20, "pq") else [])
    assert not containing(board.refuses("a", 20) + board.offers("a") + board.wait(1.0), "Request")


@pytest.mark.parametrize(("zone", "is_requested"), [("b", True), ("a", False)])
def test_the_rest_of_a_stream_is_requested_once_its_parent_in_another_zone_is_done(
    zone: str, is_requested: bool
) -> None:
    board = Board(1000, zone="a")
    for name in "qrstu":
        board.joins(name, zone="a")
    board.joins("p", zone=zone), board.joins("origin", zone="b", origin=True)
    board.routes("p", 0), board.routes("q", 1)
    board.streams("p", 0), board.streams("q", 1)
    lines = board.has("p", *range(1000)) + board.wait(0.3)
    lines += board.offers("origin") + board.offers("p")
    assert bool(containing(lines, "Request")) == is_requested
