"""Subscribers get their chunks once, in order, as soon as these are here."""

from __future__ import annotations

import pytest

from strew.protocol import codec
from strew.protocol.messages import (
    ChunkArriving,
    ChunkSent,
    Role,
)
from strew.swarm.push.children import FILLED_MAX
from strew.telemetry.protocol import Uplink
from tests.swarm.board import (
    ALL,
    KEY,
    Board,
    fed,
    planning,
)


def drained(board: Board, name: str) -> list[range]:
    runs = []
    while queued := board.queued.get(name):
        runs.append(range(queued[0].index, queued[0].index + queued[0].count))
        board.takes(name)
    return runs


def test_a_stream_has_what_is_asked_first_and_then_the_rest_in_growing_runs() -> None:
    board = Board(have=ALL)
    board.joins("a", {3}, fit=False)
    board.subscribes("a", first={90})
    board.has("a", 50)
    runs = drained(board, "a")
    assert [i for run in runs for i in run] == [90, *sorted(set(range(100)) - {3, 50, 90})]
    assert len(runs[0]) == 1 < max(map(len, runs)) <= codec.RUN_CHUNKS_MAX
    assert board.swarm.traffic()["sent_bytes"] == 98_000


def test_a_child_gets_only_its_tree_and_does_not_wait_for_its_sibling() -> None:
    board = fed(below="ab")
    board.streams("p", 0, 20)
    assert [run.start for run in drained(board, "a")] == list(range(0, 20, 2))
    assert 0 < len(board.queued["b"]) < 5


@pytest.mark.parametrize("fails", [Board.aborts, Board.corrupts])
def test_a_chunk_is_sent_while_it_arrives_and_again_after_it_has_failed(fails) -> None:
    board = fed(below="a")
    assert "a << 0 streamed" in board.play(ChunkArriving("p", KEY, 0, Role.STREAMED, 1, True))
    assert "unsend a 0" in fails(board, "p", 0)
    assert not board.play(board.queued["a"].pop().not_sent())
    assert "a << 0 streamed" in board.brings("q", 0)


def test_the_sends_to_a_child_end_when_it_leaves() -> None:
    board = fed(below="a", have={0})
    assert "unsend a 0" in board.leaves("a") and not board.swarm.subscribed


@pytest.mark.parametrize(("fit", "served"), [(True, 0), (False, FILLED_MAX)])
def test_beside_children_only_a_few_uploads_may_subscribe(fit: bool, served: int) -> None:
    board = Board(have=ALL)
    for name in map(str, range(2 * FILLED_MAX)):
        board.joins(name, fit=fit)
        board.subscribes(name)
    assert len(board.queued) == served


def test_a_background_origin_gives_way_and_blames_nobody_for_it() -> None:
    board = planning("ab")
    board.slots.background, board.slots.foreground_until_s = {KEY}, board.now + 20.0
    board.subscribes("a"), board.subscribes("b")
    assert len(drained(board, "a")) == len(drained(board, "b")) == 1
    assert not board.wait(15.0)
    board.slots.foreground_bytes += 64_000
    board.wait(1.0)
    assert len(drained(board, "a")) == len(drained(board, "b")) == 1
    board.wait(5.0)
    assert len(drained(board, "a")) > 1


def test_a_relay_counts_as_sending_between_two_runs() -> None:
    board = fed(below="a")
    for index in (0, 2, 4):
        board.wait(0.1)
        board.streams("p", index)
        drained(board, "a")
    assert board.swarm.link_states(board.now + 0.05).up is Uplink.SENDING
    assert board.slots.foreground_bytes == 3000


@pytest.mark.parametrize(("lanes", "are_long"), [(1, False), (4, False), (4, True)])
def test_each_lane_has_runs_queued_and_long_lanes_get_long_ones(lanes, are_long) -> None:
    board = Board(4000, have=range(4000), chunk_bytes=256 << 10)
    board.joins("a", fit=False)
    board.subscribes("a")
    for _ in range(12):
        sent = board.queued["a"].pop(0)
        facts = (0, sent.count, Role.STREAMED, lanes, are_long)
        board.play(ChunkSent("a", KEY, sent.index, *facts))
    runs = [action.count * (256 << 10) for action in board.queued["a"]]
    assert len(runs) > lanes and (max(runs) > codec.SLICE_BYTES_MAX) == are_long
