"""Which plan a node follows, and the way of reports."""

from __future__ import annotations

import pytest

from strew.protocol.messages import (
    Retiring,
)
from strew.protocol.streams import (
    Finding,
    Report,
    Subscribe,
)
from strew.swarm.push.parents import SILENT_S
from strew.swarm.push.push import REPEAT_S
from tests.swarm.board import (
    KEY,
    PLAN,
    fed,
)


def test_a_new_plan_ends_the_old_one_whose_late_routes_are_refused() -> None:
    board = fed(below="a")
    assert {"p: Unsubscribe", "a: Unroute", "q: Subscribe"} <= set(board.routes("q", plan=PLAN + 1))
    assert board.routes("p", version=9) == ["p: Report GONE m"]


def test_a_late_route_of_a_dead_plan_does_not_end_the_living_one_for_good() -> None:
    board = fed()
    board.joins("late")
    board.routes("late", plan=PLAN - 1, origin="dead")
    board.has("p", *range(20))  # the push is past its beginning
    board.wait(2 * SILENT_S)
    assert "p: Subscribe" in board.routes("p", version=2)


@pytest.mark.parametrize("terms", [{"fit": False}, {"origin": True}])
def test_origins_and_nodes_with_named_sources_follow_no_route(terms: dict) -> None:
    assert not [m for _, m in fed(**terms).messages if isinstance(m, Subscribe)]


def test_a_node_that_stops_gives_up_its_place() -> None:
    lines = fed(below="a").play(Retiring())
    assert {"p: Report GONE m", "q: Unsubscribe", "a: Unroute"} <= set(lines)


def test_a_report_goes_up_its_tree_once_or_directly_to_the_origin() -> None:
    board, report = fed(below="a"), Report(KEY, 1, PLAN, "a", Finding.GONE, ("x",))
    assert board.receives("a", report) + board.receives("q", report) == ["q: Report GONE x"]
    board.joins("origin", origin=True)
    board.wait(REPEAT_S)
    assert board.receives("a", report) == ["origin: Report GONE x"]
