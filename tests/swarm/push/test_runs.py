"""Runs: when they are made, how they are passed on, and what a failure costs."""

import pytest

from strew.protocol.messages import (
    MessageReceived,
    Nack,
    NeighbourJoined,
    PeerId,
    Request,
    Role,
    Send,
)
from strew.swarm.misbehaviour import DUPLICATES_MAX
from strew.swarm.push.runs import DELAY_S, SLOW_RUN_S, evened
from strew.swarm.state.slots import SOURCE_PIPELINE_MAX
from tests.swarm.board import ALL, CHUNK_BYTES, KEY, Board, containing, plan

FOUR_EACH = 4.5 * CHUNK_BYTES / DELAY_S
"""The rate at which one machine gets runs of four chunks."""


def sends(lines: list[str]) -> list[str]:
    return containing(lines, "<<")


def origin(chunks: int = 1000, **rates: float) -> Board:
    """An origin that knows the rates of its links, and whose credit is used up by single chunks."""
    board = Board(chunks, origin=True)
    board.names(*rates, seen=True)
    for name in rates:
        board.joins(name)
    board.wait(0.2)
    while busy := [name for name in rates if board.neighbour(name).sending]:
        board.sent(busy[0], next(iter(board.neighbour(busy[0]).sending)), rates[busy[0]])
    return board


def next_run(board: Board, name: str) -> range:
    """What an owner is sent for the credit of the last chunk that it holds."""
    [line] = sends(board.passed(name, board.neighbour(name).sent_chunks.bit_length() - 1))
    first, _, last = line.split()[2].partition("-")
    return range(int(first), int(last or first) + 1)


def lengths(board: Board, name: str, rate: float) -> list[int]:
    found = []
    for _ in range(4):
        run = next_run(board, name)
        board.sent(name, run.start, rate)
        found.append(len(run))
    return found[-2:]  # the first ones fill gaps between single chunks


@pytest.mark.parametrize(
    ("chunks", "rates", "length"),
    [
        (1000, {"a": FOUR_EACH}, 4),
        (1000, {"a": 2 * FOUR_EACH}, 9),
        (1000, {"a": 2 * FOUR_EACH, "b": 2 * FOUR_EACH}, 4),
        (1000, {"a": 100 * FOUR_EACH, "b": 2 * FOUR_EACH}, 4),
        (1000, {"a": 100 * FOUR_EACH, "b": 0.0}, 1),
        (1000, {"a": FOUR_EACH / 4}, 1),
        (10_000, {"a": 100 * FOUR_EACH}, 32),
        (48, {"a": 100 * FOUR_EACH}, 3),
    ],
)
def test_runs_follow_the_slowest_link_the_machines_and_the_file(chunks, rates, length) -> None:
    found = lengths(origin(chunks, **rates), "a", rates["a"])
    assert all(length <= each <= length + (length > 1) for each in found), found


def test_no_run_is_made_that_a_link_has_become_too_slow_for() -> None:
    board = origin(10_000, a=100 * FOUR_EACH, b=100 * FOUR_EACH)
    board.neighbour("b").sending_rate = 3.5 * CHUNK_BYTES / SLOW_RUN_S
    assert lengths(board, "a", 100 * FOUR_EACH) == [3, 3]


@pytest.mark.parametrize(("chunks", "length"), [(1, 1), (10, 10), (15, 8), (700, 7)])
def test_no_short_rest_is_left(chunks: int, length: int) -> None:
    assert evened(7, chunks) == length


def test_no_run_is_longer_than_a_header_can_say() -> None:
    board = Board(1000, have=ALL, chunk_bytes=(5 << 20) // 2)
    assert served(board, range(3), 1e12) == ["o << 0-1 served", "o << 2 served"]


def test_credit_returns_with_the_last_chunk_of_a_run() -> None:
    board = origin(a=FOUR_EACH)
    run = next_run(board, "a")
    board.sent("a", run.start, FOUR_EACH)
    assert sends(board.passed("a", *run[:-1])) == []
    assert len(sends(board.passed("a", run[-1]))) == 1


def test_all_chunks_of_a_run_that_was_not_sent_are_assigned_again() -> None:
    board = origin(a=FOUR_EACH)
    run = next_run(board, "a")
    unassigned = board.swarm.snapshot()["ungiven"]
    assert sends(board.not_sent("a", run.start)) == [f"a << {run.start} owned"]
    assert board.swarm.snapshot()["ungiven"] == unassigned + len(run) - 1


def owner(**rates: float) -> Board:
    """A machine of a star that has passed on one chunk."""
    board = Board(1000)
    board.joins("o", origin=True)
    for name in rates:
        board.joins(name)
    board.receives("o", plan(["m", *rates], origin="o"))
    board.brings("o", 0, Role.OWNED)
    for name, rate in rates.items():
        board.sent(name, 0, rate)
    return board


def test_a_run_is_passed_on_and_reported_as_one() -> None:
    lines = owner(a=1.0, b=1.0).brings("o", 4, Role.OWNED, 3)
    assert sorted(lines) == ["a << 4-6 copied", "b << 4-6 copied", "o: Passed 4 5 6"]


def test_a_machine_that_takes_no_runs_gets_the_chunks_one_by_one() -> None:
    lines = owner(a=1.0, b=0.0).brings("o", 4, Role.OWNED, 2)
    assert sorted(lines) == ["a << 4-5 copied", "b << 4 copied", "b << 5 copied", "o: Passed 4 5"]


@pytest.mark.parametrize(("has", "lacks"), [(4, 5), (5, 4)])
def test_a_machine_gets_only_the_chunks_that_it_lacks(has: int, lacks: int) -> None:
    board = owner(a=1.0)
    board.has("a", has)
    lines = board.brings("o", 4, Role.OWNED, 2)
    assert sorted(lines) == [f"a << {lacks} copied", "o: Passed 4", "o: Passed 5"]


def in_tree(machines: int, place: int) -> Board:
    """The machine at a place of a group with stripes, which has sent to all its targets."""
    names = ["m" if number == place else f"n{number}" for number in range(machines)]
    board = Board(1000)
    board.joins("o", origin=True)
    for name in names[:place] + names[place + 1 :]:
        board.joins(name)
        board.neighbour(name).run_rate = 1.0
    board.receives("o", plan(names, origin="o"))
    return board


def received_by(board: Board, lines: list[str]) -> set[tuple[str, int]]:
    """Who is sent which chunk, once all sends have ended."""
    found, lines = set(), sends(lines)
    for line in lines:
        name, _, chunks, _ = line.split()
        first, _, last = chunks.partition("-")
        found |= {(name, index) for index in range(int(first), int(last or first) + 1)}
        lines += sends(board.sent(name, int(first), 1.0))
    return found


def test_a_run_goes_down_a_tree_as_one() -> None:
    lines = sends(in_tree(40, 0).brings("o", 4, Role.OWNED, 3))
    assert len(lines) >= 7 and all(" << 4-6 " in line for line in lines)


@pytest.mark.slow
@pytest.mark.parametrize("machines", [29, 40, 47])
def test_a_run_reaches_the_machines_that_its_chunks_would_reach(machines: int) -> None:
    """So a released node in the same tree, which gets single chunks, sends none twice."""
    for place in range(machines):
        whole, single = in_tree(machines, place), in_tree(machines, place)
        by_chunks = set()
        for index in range(5, 25):
            by_chunks |= received_by(single, single.brings("o", index, Role.OWNED))
        assert received_by(whole, whole.brings("o", 5, Role.OWNED, 20)) == by_chunks


def test_among_runs_a_requested_chunk_is_not_passed_on() -> None:
    board = in_tree(40, 0)
    board.brings("n2", 30, Role.COPIED)
    assert received_by(board, board.brings("n1", 0))
    received_by(board, board.brings("o", 20, Role.OWNED, 3))
    assert not any(received_by(board, board.brings("n1", index)) for index in range(1, 20))


@pytest.mark.parametrize(("machines", "length"), [(40, 4), (200, 3)])
def test_runs_are_shorter_in_a_deeper_tree(machines: int, length: int) -> None:
    rate = 16 * FOUR_EACH
    board = origin(10_000, **{f"n{number}": rate for number in range(machines)})
    board.wait(1.0)
    assert all(length <= each <= length + 1 for each in lengths(board, "n0", rate))


def test_a_run_is_discarded_only_if_all_of_it_is_here() -> None:
    board = owner(a=1.0)
    board.brings("a", 5, Role.COPIED)
    assert board.brings("a", 4, Role.COPIED, 3) == []
    assert board.begins("a", 4, Role.COPIED, 3) == ["discard a 4"]
    traffic = board.swarm.traffic()
    assert traffic["received_bytes"] == traffic["duplicate_bytes"] == 4 * CHUNK_BYTES


def test_a_discarded_run_is_one_step_towards_a_ban() -> None:
    board = Board(1000, have=range(32))
    board.joins("a", ALL)
    for _ in range(DUPLICATES_MAX):
        board.begins("a", 0, Role.COPIED, 32)
    assert board.drops == []
    board.begins("a", 0, Role.COPIED, 32)
    assert [name for name, _ in board.drops] == ["a"]


def test_a_run_beyond_the_last_chunk_is_discarded() -> None:
    assert owner(a=1.0).begins("a", 999, Role.COPIED, 2) == ["discard a 999"]


def test_a_late_run_is_one_stall() -> None:
    board = owner(a=1.0)
    for index in range(1, 20):
        board.brings("a", index, Role.COPIED)
    board.begins("a", 20, Role.COPIED, 8)
    board.wait(2.0)
    assert (board.neighbour("a").stalls, board.drops) == (1, [])
    assert board.swarm.incoming.in_flight == 0


def served(board: Board, indexes, rate: float = FOUR_EACH) -> list[str]:
    """What a source sends for requests that come together from the origin that it fills."""
    board.play(NeighbourJoined(PeerId("o"), board.bits(()), "", True, True))
    board.requests("o", 999)
    board.sent("o", 999, rate)
    for index in indexes:
        assert (
            board.swarm.handle(MessageReceived(PeerId("o"), Request(KEY, index)), board.now) == []
        )
    return sends(board.closes("o"))


def test_a_source_answers_consecutive_requests_with_runs() -> None:
    lines = served(Board(1000, have=ALL), [0, 1, 2, 3, 4, 5, 8, 9])
    assert lines == ["o << 0-3 served", "o << 4-5 served", "o << 8-9 served"]


def test_requests_beyond_the_pipeline_are_refused_at_once() -> None:
    board = Board(1000, have=ALL)
    served(board, ())
    requests = [Request(KEY, index) for index in range(SOURCE_PIPELINE_MAX + 1)]
    answers = [board.swarm.handle(MessageReceived(PeerId("o"), one), board.now) for one in requests]
    assert not any(answers[:-1])
    assert answers[-1] == [Send(PeerId("o"), Nack(KEY, SOURCE_PIPELINE_MAX))]


def test_a_cancel_for_one_chunk_does_not_end_its_run() -> None:
    board = Board(1000, have=ALL)
    served(board, range(4))
    assert board.cancels("o", 0) == []
