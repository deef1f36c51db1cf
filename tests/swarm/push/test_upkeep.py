"""The upkeep of the trees: new plans, and reports of lost and slow machines."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from strew.protocol.messages import Gone, PeerId, Plan, Role, Unfit
from strew.swarm.layout import ENTRIES_MAX, FANOUT, STAR_MAX
from strew.swarm.pull.pull import STALL_DEFAULT_S
from strew.swarm.push.planner import (
    GATHER_S,
    LEFT_OUT_RATIO,
    LEFT_OUT_S,
    PLAN_PERIOD_S,
    SETTLE_S,
)
from strew.swarm.push.targets import ABSENT_S, BUSY_S
from strew.swarm.push.upkeep import (
    FAILED_S,
    GONE_MAX,
    REPORTS_KEPT_S,
    UNFIT_MAX,
    UNFIT_REPORTS,
)
from strew.swarm.state.timing import TICK_S
from tests.swarm.board import KEY, Board, containing, plan

CROWD = [f"a{n}" for n in range(40)]
"""A group of 8 stripes."""


def origin_of(*names: str, chunks: int = 100) -> Board:
    board = Board(chunks, origin=True)
    board.names(*names)
    for name in names:
        board.joins(name)
    return board


def inner_node(place: int, *missing: str) -> Board:
    """The machine at this place of the crowd, linked with everybody but the missing."""
    names = list(CROWD)
    names[place] = "m"
    board = Board(1000)
    board.joins("origin", origin=True)
    for name in names:
        if name not in missing and name != "m":
            board.joins(name)
    board.receives("origin", plan(names))
    return board


def version(board: Board) -> int:
    found = board.swarm.snapshot()["plan_version"]
    assert isinstance(found, int)
    return found


def in_plan(board: Board) -> set[str]:
    return {member.id for group in board.plans[-1].groups for member in group if member.id}


def until(board: Board, done: Callable[[], bool], limit_s: float = 10.0) -> list[str]:
    lines: list[str] = []
    for _ in range(round(limit_s / 0.1)):
        lines += board.wait(0.1)
        if done():
            return lines
    raise AssertionError("it does not come")


# --- the origin -----------------------------------------------------------------------------------


def test_an_entry_that_does_not_connect_is_removed() -> None:
    board = Board(origin=True)
    board.names(*CROWD)
    for name in CROWD:
        if name != "a3":
            board.joins(name)
    assert version(board) == 1
    until(board, lambda: version(board) > 1, ABSENT_S + TICK_S + 2 * PLAN_PERIOD_S)
    assert "a3" not in in_plan(board)


def test_in_a_star_no_machine_is_removed_for_being_late() -> None:
    board = Board(origin=True)
    board.names("a", "b", "c")
    board.joins("a")
    board.wait(10.0)
    assert version(board) == 1


def test_slow_machines_are_left_out_of_the_next_plan_for_a_while() -> None:
    board = origin_of(*CROWD)
    for witness in CROWD[:UNFIT_REPORTS]:
        assert version(board) == 1
        board.receives(witness, Unfit(KEY, ["a9", "stranger"]))
    board.wait(2 * PLAN_PERIOD_S)
    board.names("a9")
    board.wait(2 * PLAN_PERIOD_S)
    assert in_plan(board) == set(CROWD) - {"a9"}


def test_slow_machines_found_one_by_one_are_left_out_together() -> None:
    board = origin_of(*CROWD)
    board.wait(2 * PLAN_PERIOD_S)
    for slow in ("a9", "a19", "a29"):
        for witness in CROWD[:UNFIT_REPORTS]:
            board.receives(witness, Unfit(KEY, [slow]))
        board.wait(GATHER_S / 4)
    until(board, lambda: version(board) > 1, 2 * GATHER_S)
    assert version(board) == 2 and in_plan(board).isdisjoint({"a9", "a19", "a29"})


def test_a_machine_left_out_requests_what_others_are_given() -> None:
    board = inner_node(9)
    board.brings("origin", 1, Role.COPIED)
    board.has("a0", 2)
    assert containing(board.offers("a0"), "Request") == []
    lines = board.receives("a0", Plan(KEY, 2, "origin", FANOUT, [], -1, -1))
    assert containing(lines, "Request") == ["a0: Request 2"]


def test_machines_left_out_come_back_while_there_is_something_to_give() -> None:
    """Three may have been mistaken, or it had a bad moment."""
    board = origin_of(*CROWD, chunks=1000)
    board.receives("a29", Unfit(KEY, ["a29"]))
    board.wait(LEFT_OUT_S - 2 * PLAN_PERIOD_S)
    assert "a29" not in in_plan(board)
    board.wait(4 * PLAN_PERIOD_S)
    assert "a29" in in_plan(board)


def test_a_new_plan_is_sent_at_once_and_used_once_it_has_settled() -> None:
    board = origin_of(*CROWD, chunks=1000)
    board.receives("a0", Unfit(KEY, ["a0"]))
    while board.plans[-1].version == 1:
        board.wait(TICK_S)
    new_entry = board.neighbour(board.plans[-1].groups[0][0].id)
    for entry in board.swarm.neighbours.values():  # so that the first round is over
        for index in list(entry.sending):
            board.sent(entry.id, index)
    assert not new_entry.sending
    board.wait(SETTLE_S + 2 * TICK_S)
    assert new_entry.sending


def test_old_reports_are_forgotten() -> None:
    board = origin_of(*CROWD)
    for witness in CROWD[:UNFIT_REPORTS]:
        board.receives(witness, Unfit(KEY, ["a9"]))
        board.wait(REPORTS_KEPT_S)
    board.wait(2 * PLAN_PERIOD_S)
    assert version(board) == 1


def test_no_report_empties_the_plan() -> None:
    board = origin_of(*CROWD)
    for witness in CROWD[:UNFIT_REPORTS]:
        for start in range(0, 40, UNFIT_MAX):
            board.receives(witness, Unfit(KEY, CROWD[start : start + UNFIT_MAX]))
    board.wait(2 * PLAN_PERIOD_S)
    assert len(in_plan(board)) >= (1 - LEFT_OUT_RATIO) * len(CROWD)


@pytest.mark.guard("invariant 9")
@pytest.mark.parametrize("report", [Unfit, Gone])
def test_no_machine_is_banned_even_if_all_others_report_it(report) -> None:
    board = origin_of(*CROWD)
    for witness in CROWD[1:]:
        board.receives(witness, report(KEY, ["a0"]))
    board.wait(2 * PLAN_PERIOD_S)
    assert not board.drops and "a0" in board.swarm.neighbours


def test_in_a_star_no_machine_is_left_out() -> None:
    """There an owner that is too slow is unfit for a while, and harms nobody behind it."""
    board = origin_of(*CROWD[:STAR_MAX])
    board.receives("a0", Unfit(KEY, ["a3"]))
    board.wait(2 * PLAN_PERIOD_S)
    assert version(board) == 1


def test_an_origin_with_a_slow_entry_is_one_witness() -> None:
    board = origin_of(*CROWD)
    slow = board.neighbour("a3")
    for _ in range(5):
        slow.pause_pushes(board.now)
    board.wait(1.0)
    for witness in CROWD[20 : 20 + UNFIT_REPORTS - 2]:
        board.receives(witness, Unfit(KEY, ["a3"]))
    board.wait(3 * PLAN_PERIOD_S)
    assert version(board) == 1, "however long it lasts"
    for witness in CROWD[20 : 20 + UNFIT_REPORTS - 1]:
        board.receives(witness, Unfit(KEY, ["a3"]))
    board.wait(3 * PLAN_PERIOD_S)
    assert in_plan(board) == set(CROWD) - {"a3"}


def test_the_origin_ignores_its_other_slow_receivers() -> None:
    """It sends to entries only; pull may be slow to any other."""
    board = origin_of(*CROWD)
    slow = board.neighbour("a30")
    for _ in range(5):
        slow.pause_pushes(board.now)
    for witness in CROWD[20 : 20 + UNFIT_REPORTS - 1]:
        board.receives(witness, Unfit(KEY, ["a30"]))
    board.wait(3.0)
    assert version(board) == 1, "so it is no witness"


def test_an_entry_that_never_passes_anything_on_is_left_out() -> None:
    board = Board(1000, origin=True)
    board.names(*CROWD)
    lines = [line for name in CROWD for line in board.joins(name)]
    for _ in range(200):
        assignments = [(line.split()[0], int(line.split()[2])) for line in containing(lines, "<<")]
        lines = []
        for owner, chunk in assignments:
            lines += board.sent(owner, chunk)
            lines += board.passed(owner, chunk) if owner != "a3" else []
        lines += board.wait(0.05)
        if version(board) > 1:
            break
    assert in_plan(board) == set(CROWD) - {"a3"}


# --- the gone -------------------------------------------------------------------------------------


def test_a_machine_reported_as_gone_is_dialled_and_removed_if_it_fails() -> None:
    board = origin_of(*CROWD[:ENTRIES_MAX])
    board.names(*CROWD)
    board.wait(2 * PLAN_PERIOD_S)
    before = version(board)
    assert board.receives("a1", Gone(KEY, ["a30", "stranger", "a2"])) == ["meet a30"]
    board.wait(ABSENT_S - 0.1)
    assert version(board) == before, "nobody is taken out on another's word"
    until(board, lambda: version(board) > before, 0.2 + GATHER_S + PLAN_PERIOD_S)
    assert in_plan(board) == set(CROWD) - {"a30"}


def test_a_machine_reported_as_gone_that_is_connected_keeps_its_place() -> None:
    board = origin_of(*CROWD[:ENTRIES_MAX])
    board.names(*CROWD)
    board.wait(2 * PLAN_PERIOD_S)
    before = version(board)
    assert board.receives("a1", Gone(KEY, ["a30"])) == ["meet a30"]
    assert board.receives("a2", Gone(KEY, ["a30"])) == [], "it is looked for already"
    board.joins("a30")
    board.wait(ABSENT_S + 3 * PLAN_PERIOD_S)
    assert version(board) == before
    assert board.receives("a2", Gone(KEY, ["a30"])) == [], "the origin sees that it is there"


def test_a_lost_machine_has_a_place_again_once_the_origin_sees_it() -> None:
    board = origin_of(*CROWD)
    board.leaves("a30")
    board.wait(2 * PLAN_PERIOD_S)
    assert in_plan(board) == set(CROWD) - {"a30"}
    assert containing(board.names("a30"), "meet") == ["meet a30"], "it may be back"
    board.wait(ABSENT_S + 2 * PLAN_PERIOD_S)
    assert in_plan(board) == set(CROWD) - {"a30"}
    board.joins("a30")
    board.names("a30", seen=True)
    board.wait(2 * PLAN_PERIOD_S)
    assert in_plan(board) == set(CROWD)


def test_a_lost_target_is_reported() -> None:
    board = inner_node(8)
    board.brings("a0", 5, Role.OWNED)
    behind = board.targets[0]
    assert containing(board.leaves(behind), "Gone") == [f"a0: Gone {behind}"]
    assert containing(board.leaves("a0"), "Gone") == [], "the machine that sends to a0 sees that"
    assert containing(board.wait(3.0), "Gone") == [], "once"


def test_a_target_that_joins_again_over_the_same_link_is_not_reported() -> None:
    """It was dialled before it had heard of the artifact: it says so, and joins when it has."""
    board = inner_node(8)
    board.brings("a0", 5, Role.OWNED)
    behind = board.targets[0]
    assert containing(board.joins(behind, [7]), "Gone") == []
    assert containing(board.wait(3.0), "Gone") == []
    assert 7 in board.swarm.neighbours[PeerId(behind)].have


def test_a_target_that_never_connects_is_reported_after_a_while() -> None:
    board = inner_node(0, "a8")
    board.brings("origin", 5, Role.OWNED)
    assert containing(board.wait(ABSENT_S - 0.2), "Gone") == []
    assert containing(board.wait(0.2 + 2 * TICK_S), "Gone") == ["origin: Gone a8"]


def test_when_most_targets_are_absent_the_fleet_is_taken_to_be_busy() -> None:
    board = inner_node(0, *CROWD)
    board.brings("origin", 5, Role.OWNED)
    assert containing(board.wait(BUSY_S - 0.2), "Gone") == []
    assert containing(board.wait(0.2 + 2 * TICK_S), "Gone")


def test_a_node_waits_longer_for_a_target_if_another_was_slow_to_come() -> None:
    late, lost = inner_node(0).targets[:2]
    board = inner_node(0, late, lost)
    board.brings("origin", 5, Role.OWNED)
    board.wait(0.9 * ABSENT_S)
    board.joins(late)
    assert containing(board.wait(0.6 * ABSENT_S), "Gone") == []
    assert containing(board.wait(ABSENT_S), "Gone") == [f"origin: Gone {lost}"]


def test_without_a_way_to_the_origin_a_report_waits() -> None:
    board = inner_node(8)
    behind = board.targets[0]
    assert containing(board.leaves(behind), "Gone") == []
    board.brings("a0", 5, Role.OWNED)
    assert containing(board.wait(2 * TICK_S), "Gone") == [f"a0: Gone {behind}"]


def test_reports_of_lost_machines_are_forwarded_once_and_limited() -> None:
    board = inner_node(8)
    board.brings("a0", 5, Role.OWNED)
    assert board.receives("a20", Gone(KEY, ["a33"])) == ["a0: Gone a33"]
    assert board.receives("a21", Gone(KEY, ["a33"])) == []
    handed = 1
    for start in range(0, 2 * GONE_MAX, UNFIT_MAX):
        names = [f"x{number}" for number in range(start, start + UNFIT_MAX)]
        for line in board.receives("a20", Gone(KEY, names)):
            handed += len(line.split()) - 2
    assert handed == GONE_MAX


def test_in_a_star_reports_cause_no_dial() -> None:
    """Nobody stands behind another there."""
    board = origin_of(*CROWD[:STAR_MAX])
    assert board.receives("a0", Gone(KEY, ["a3"])) == []


# --- inner nodes ----------------------------------------------------------------------------------


def test_a_target_with_a_full_connection_is_reported_each_second() -> None:
    """Of those that pass chunks to it three must say so within a second, whenever they noticed."""
    board = inner_node(8)
    board.brings("a0", 5, Role.OWNED)
    [first, *others] = [n for n, neighbour in board.swarm.neighbours.items() if neighbour.sending]
    for name in others:
        board.sent(name, 5)
        board.has(name, 5)
    assert containing(board.wait(6.0), "Unfit"), "it was noticed"
    lines = containing(board.wait(10 * REPORTS_KEPT_S), "Unfit")
    assert set(lines) == {f"a0: Unfit {first}"} and 9 <= len(lines) <= 11


def test_a_node_that_finds_most_targets_slow_reports_none() -> None:
    """Nothing that a stalled machine sends ever leaves: that is not its receivers' doing."""
    board = inner_node(8)
    board.brings("a0", 5, Role.OWNED)
    sending = [name for name, neighbour in board.swarm.neighbours.items() if neighbour.sending]
    assert len(sending) > 4
    for name in sending[: len(sending) // 2 - 1]:
        board.sent(name, 5)
    assert containing(board.wait(12.0), "Unfit") == []


def test_a_sender_of_a_bad_chunk_is_reported_for_a_while() -> None:
    board = inner_node(8)
    board.brings("a0", 5, Role.OWNED)
    board.begins("a1", 6, Role.COPIED)
    board.corrupts("a1", 6)
    board.leaves("a1")
    assert set(containing(board.wait(FAILED_S), "Unfit")) == {"a0: Unfit a1"}
    assert containing(board.wait(2.0), "Unfit a1") == []


def test_a_late_upstream_is_reported_to_another_pusher() -> None:
    board = inner_node(8)
    board.brings("a0", 5, Role.OWNED)
    board.brings("a1", 6, Role.COPIED)
    board.begins("a0", 13, Role.OWNED)
    assert containing(board.wait(STALL_DEFAULT_S + 3 * TICK_S), "Unfit a0") == ["a1: Unfit a0"]


def test_a_report_is_forwarded() -> None:
    board = inner_node(8)
    board.brings("a0", 5, Role.OWNED)
    for witness in ("a20", "a21", "a22"):
        assert board.receives(witness, Unfit(KEY, ["a33"])) == ["a0: Unfit a33"]
    assert board.receives("a23", Unfit(KEY, ["a33"])) == [], "so many are enough"
    [line] = board.receives("a20", Unfit(KEY, [f"x{n}" for n in range(1000)]))
    assert len(line.split()) == 2 + UNFIT_MAX


def test_a_machine_that_reports_itself_gets_no_pushes() -> None:
    board = inner_node(0)
    assert "a8" in {
        line.split()[0] for line in containing(board.brings("origin", 8, Role.OWNED), "<<")
    }
    board.receives("a8", Unfit(KEY, ["a8"]))
    board.sent("a8", 8)
    lines = board.brings("origin", 16, Role.OWNED)
    assert "a8" not in {line.split()[0] for line in containing(lines, "<<")}


def test_a_new_plan_forgets_reports() -> None:
    board = inner_node(8)
    board.brings("a0", 5, Role.OWNED)
    board.receives("a20", Unfit(KEY, ["a33"]))
    names = list(CROWD)
    names[8] = "m"
    board.receives("origin", plan(names, version=2))
    assert board.receives("a20", Unfit(KEY, ["a33"])) == ["a0: Unfit a33"]


@pytest.mark.parametrize("peers", [[], [""], ["m"], ["origin"], ["x"] * 1000])
def test_a_report_with_any_content_does_no_harm(peers: list[str]) -> None:
    inner_node(8).receives("a20", Unfit(KEY, peers))
    inner_node(8).receives("a20", Gone(KEY, peers))
    board = origin_of(*CROWD)
    board.receives("a0", Gone(KEY, peers))
    board.receives("a0", Unfit(KEY, peers))
    board.wait(1.0)
    assert board.swarm.neighbours[PeerId("a0")]
