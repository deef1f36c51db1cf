"""Push at the origin: which chunk goes to which owner, and what is given again."""

from __future__ import annotations

import pytest

from strew.protocol.messages import ChunksFound
from strew.swarm.layout import FANOUT
from strew.swarm.push.assignment import (
    BEHIND_MAX,
    CREDIT_IN_ALL,
    FIRST_OWNERS_MAX,
    FIRST_PASS_MAX_S,
    OWNER_CREDIT,
    SEEN_WITHIN_S,
    TAIL_S,
    UNFIT_S,
    UNSEEN_MAX,
    WITHHELD_S,
)
from strew.swarm.push.planner import PLAN_PERIOD_S, SETTLE_S
from strew.swarm.state.timing import PASS_ON, TICK_S
from tests.swarm.board import ALL, KEY, Board


def assigned(lines: list[str]) -> list[tuple[str, int]]:
    """(owner, chunk) of every chunk that is given to an owner."""
    return [(line[0], int(line.split()[2])) for line in lines if line.endswith("owned")]


def pushed(lines: list[str]) -> list[str]:
    return [line for line in lines if "<<" in line]


def origin_with(names: str, chunks: int = 100, slots: int = 8) -> tuple[Board, list[str]]:
    board = Board(chunks, origin=True, push_slots=slots)
    return board, [line for name in names for line in board.joins(name)]


# --- in turn --------------------------------------------------------------------------------------


def test_the_origin_gives_chunks_in_turn() -> None:
    board = Board(10, origin=True, push_slots=3)
    assert board.joins("a") == ["a << 0 owned", "a << 1 owned"]
    assert board.joins("b") == ["b << 2 owned", "b << 3 owned"]
    assert board.joins("c") == ["c << 4 owned"], "three slots are full"
    assert board.sent("a", 0) == [], "the slot is the connection's: a still gets chunk 1"
    assert board.sent("a", 1) == ["a << 5 owned"]


def test_the_first_machine_to_join_gets_only_its_share_of_a_small_file() -> None:
    board = Board(8, origin=True, push_slots=8)
    board.names(*"abcd")
    first = assigned(board.joins("a"))
    assert len(first) == 2
    assert not [line for owner, chunk in first for line in pushed(board.sent(owner, chunk))]


def test_the_origin_sends_each_chunk_once() -> None:
    board, lines = origin_with("abcd", chunks=40)
    everything = list(lines)
    for _ in range(100):
        if not lines:
            break
        batch, lines = assigned(lines), []
        for owner, chunk in batch:
            lines += board.sent(owner, chunk)
            for neighbour in "abcd":
                lines += board.has(neighbour, chunk)
            lines += board.passed(owner, chunk)
        everything += lines
    chunks = [chunk for _, chunk in assigned(everything)]
    assert sorted(chunks) == list(range(40))
    assert pushed(board.wait(10.0)) == []


def test_a_served_chunk_is_not_pushed_before_its_receiver_announces_it() -> None:
    """Where processors are busy the giving stops for a moment, and the only receiver asks."""
    board = Board(40, origin=True, push_slots=8)
    lines = board.joins("a")
    for _ in range(20):
        for owner, chunk in assigned(lines):
            lines = board.sent(owner, chunk)
    board.wait(5 * WITHHELD_S)
    served = range(20, 30)
    for chunk in served:
        assert f"a << {chunk} served" in board.requests("a", chunk)
        board.sent("a", chunk)
    pushed_now: set[int] = set()
    lines = board.passed("a", *range(CREDIT_IN_ALL))
    while batch := assigned(lines):
        lines = []
        for owner, chunk in batch:
            pushed_now.add(chunk)
            lines += board.sent(owner, chunk) + board.passed(owner, chunk)
    assert pushed_now == set(range(CREDIT_IN_ALL, 40)) - set(served)


def test_an_owner_holds_no_more_unfinished_chunks_than_its_credit() -> None:
    board, lines = origin_with("abcdef")
    credit = max(OWNER_CREDIT, CREDIT_IN_ALL // 6)
    for _ in range(10):
        for owner, chunk in assigned(lines):
            lines = [line for line in lines if line != f"{owner} << {chunk} owned"]
            lines += board.sent(owner, chunk)
    assert all(len(board.neighbour(n).sending) == 0 for n in "abcdef")
    assert board.swarm.snapshot()["ungiven"] == 100 - 6 * credit
    assert assigned(board.passed("a", 0)) == [("a", 6 * credit)], "credit buys the next chunk"


def test_chunks_that_neighbours_have_are_not_given() -> None:
    board = Board(10, origin=True)
    assert board.joins("a", {0, 1, 2}) == ["a << 3 owned", "a << 4 owned"]


def test_a_chunk_that_the_origin_lacks_delays_no_other_and_is_assigned_when_it_comes() -> None:
    board = Board(10, origin=True)
    board.rots(1)
    assert board.joins("a") == ["a << 0 owned", "a << 2 owned"]
    board.play(ChunksFound(KEY, (1,)))
    assert board.sent("a", 0) == ["a << 1 owned"]


# --- an owner dies --------------------------------------------------------------------------------


def test_chunks_of_a_lost_owner_are_given_again() -> None:
    board, lines = origin_with("abc", chunks=6)
    mine = [chunk for owner, chunk in assigned(lines) if owner == "b"]
    for owner, chunk in assigned(lines):
        board.sent(owner, chunk)
    assert mine
    lines = board.leaves("b")
    again = assigned(lines)
    for _ in range(10):
        for owner, chunk in list(again):
            lines = board.sent(owner, chunk) + board.passed(owner, chunk)
            again += [g for g in assigned(lines) if g not in again]
    assert set(mine) <= {chunk for _, chunk in again}
    assert "b" not in {owner for owner, _ in again}


def test_reported_chunks_of_a_lost_owner_are_given_again_unless_others_have_them() -> None:
    """It offers to all at once and says so; what is under way then dies with it."""
    board, lines = origin_with("abc", chunks=6)
    mine = [chunk for owner, chunk in assigned(lines) if owner == "b"]
    for owner, chunk in assigned(lines):
        board.sent(owner, chunk)
    board.passed("b", *mine)
    board.has("b", *mine)
    board.has("c", mine[0])
    again = assigned(board.leaves("b"))
    for owner, chunk in list(again):
        again += assigned(board.sent(owner, chunk) + board.passed(owner, chunk))
    assert {chunk for _, chunk in again} >= set(mine[1:])
    assert mine[0] not in {chunk for _, chunk in again}


def test_a_lost_owners_chunk_that_another_peer_has_is_left_to_pull() -> None:
    board = Board(2, origin=True)
    assert assigned(board.joins("a")) == [("a", 0), ("a", 1)]
    board.joins("b", {0})
    board.joins("c")
    assert [chunk for _, chunk in assigned(board.leaves("a"))] == [1]


def play_on(
    board: Board, lines: list[str], seconds: float, *, silent: str = "", hoarding: str = ""
) -> list[str]:
    """Owners take what they are given at once; the `dumb` never pass it on nor say so, the
    `hoarding` only say so. Returns every line, those passed in as well."""
    lines, everything = list(lines), list(lines)
    until_s = board.now + seconds
    while board.now < until_s:
        todo, lines = assigned(lines), []
        for owner, chunk in todo:
            lines += board.sent(owner, chunk) + board.has(owner, chunk)
            if owner not in silent + hoarding:
                for other in list(board.swarm.neighbours):
                    lines += board.has(other, chunk)
            if owner not in silent:
                lines += board.passed(owner, chunk)
        lines += board.wait(0.05)
        everything += lines
    return everything


def test_a_late_owner_loses_its_chunk_and_becomes_unfit() -> None:
    board, lines = origin_with("abc", chunks=1000)
    lines = play_on(board, lines, 2.0, silent="c")
    lost = [chunk for owner, chunk in assigned(lines) if owner == "c"]
    assert len(lost) == CREDIT_IN_ALL // 3
    assert set(lost) <= {chunk for owner, chunk in assigned(lines) if owner != "c"}, "given again"
    assert "c" not in {
        owner for owner, _ in assigned(play_on(board, lines[-4:], 3.0, silent="c")[4:])
    }


def test_times_are_measured_anew_when_all_timed_owners_are_gone() -> None:
    board, lines = origin_with("abcd", chunks=1000)
    play_on(board, lines, 1.0, silent="cd")
    board.leaves("a")
    lines = board.leaves("b") + board.wait(0.2)
    assert {owner for owner, _ in assigned(play_on(board, lines, 40.0))} == {"c", "d"}


def test_a_late_owner_gets_chunks_again_after_a_while() -> None:
    board, lines = origin_with("ab", chunks=5000)
    lines = play_on(board, lines, 2.0, silent="b")
    assert "b" not in {owner for owner, _ in assigned(lines[-20:])}
    lines = play_on(board, lines[-4:], UNFIT_S, silent="b")
    assert "b" in {owner for owner, _ in assigned(lines)}


@pytest.mark.slow
def test_a_new_plan_does_not_make_a_late_owner_fit() -> None:
    board, lines = planned("abc", chunks=5000)
    lines = play_on(board, lines, 2.0, silent="c")
    version = board.swarm.snapshot()["plan_version"]
    lines = lines[-4:] + board.names("d") + board.joins("d")
    lines = play_on(board, lines, UNFIT_S / 2, silent="c")[4:]
    assert board.swarm.snapshot()["plan_version"] > version
    owners = {owner for owner, _ in assigned(lines)}
    assert "d" in owners and "c" not in owners


def test_unfit_owners_that_left_do_not_make_a_late_owner_fit() -> None:
    board, lines = origin_with("abcxyz", chunks=5000)
    lines = play_on(board, lines, 3.0, silent="xyz")[-12:]
    lines += board.leaves("x") + board.leaves("y")
    owners = {owner for owner, _ in assigned(play_on(board, lines, 1.0, silent="z"))}
    assert owners == set("abc")


def test_a_single_neighbour_is_never_late() -> None:
    """There is nobody to compare it with, or to give to."""
    board, lines = origin_with("a")
    lines = play_on(board, lines, 60.0, silent="a")
    assert len(assigned(lines)) == CREDIT_IN_ALL
    assert assigned(board.passed("a", 0)) == [("a", CREDIT_IN_ALL)]


def test_reports_of_a_single_neighbour_are_not_kept() -> None:
    board, lines = origin_with("a", chunks=100)
    play_on(board, lines, 10.0)
    assert board.swarm.deadline() is None


def test_a_chunk_that_was_not_sent_is_given_again() -> None:
    board, lines = origin_with("ab", chunks=4, slots=3)
    assert assigned(lines) == [("a", 0), ("a", 1), ("b", 2), ("b", 3)]
    assert assigned(board.not_sent("a", 1)) == [("a", 1)]


def test_a_damaged_chunk_is_not_given_again() -> None:
    board, lines = origin_with("ab", chunks=3)
    assert ("a", 0) in assigned(lines)
    board.rots(0)
    assert 0 not in {chunk for _, chunk in assigned(board.not_sent("a", 0))}
    assert 0 not in {chunk for _, chunk in assigned(board.wait(5.0))}


# --- a chunk that is not seen elsewhere -----------------------------------------------------------


def test_chunks_not_seen_elsewhere_are_given_again_and_make_their_owner_unfit() -> None:
    """It may lie, or be one that only the origin can reach."""
    board, lines = origin_with("abc", chunks=1000)
    lines += board.wait(0.1)
    lines = play_on(board, lines, SEEN_WITHIN_S + 2.0, hoarding="a")
    hoard = [chunk for owner, chunk in assigned(lines) if owner == "a"]
    assert len(hoard) > UNSEEN_MAX
    assert set(hoard[: UNSEEN_MAX + 1]) <= {c for o, c in assigned(lines) if o != "a"}
    assert "a" not in {
        owner for owner, _ in assigned(play_on(board, lines[-4:], 2.0, hoarding="a")[4:])
    }


def test_a_node_unfit_for_push_is_no_witness() -> None:
    """One machine among some that fetch only from their own sources."""
    board = Board(1000, origin=True)
    lines = board.joins("a") + board.joins("u", fit=False)
    lines = play_on(board, lines, SEEN_WITHIN_S + 2.0, hoarding="a")
    chunks = [chunk for _, chunk in assigned(lines)]
    assert len(chunks) == len(set(chunks)) > 100


def test_if_most_owners_are_unfit_all_get_chunks() -> None:
    """It is rather the origin that was slow, or its link."""
    board, lines = origin_with("abcd", chunks=1000)
    play_on(board, lines, 3.0, silent="abcd")
    lines = board.passed("a", *range(1000))
    assert "a" in {owner for owner, _ in assigned(lines + board.wait(0.1))}


# --- by a plan ------------------------------------------------------------------------------------


def planned(names: str, chunks: int = 60, slots: int = 24) -> tuple[Board, list[str]]:
    """An origin and the star it planned."""
    board = Board(chunks, origin=True, push_slots=slots)
    board.names(*names)
    return board, [line for name in names for line in board.joins(name)]


def play_by(board: Board, lines: list[str], *, stalled_owners: str = "") -> list[tuple[str, int]]:
    """Everybody but the deaf takes what it is given, passes it on and says so."""
    found: list[tuple[str, int]] = []
    while assignments := assigned(lines):
        found += assignments
        lines = []
        for owner, chunk in assignments:
            if owner not in stalled_owners:
                lines += board.sent(owner, chunk)
                for name in board.swarm.neighbours:
                    lines += board.has(name, chunk)
                lines += board.passed(owner, chunk)
    return found


def test_each_chunk_goes_to_the_entry_of_its_stripe() -> None:
    board, lines = planned("abcde")
    assignments = play_by(board, lines)
    assert len(assignments) == 60
    assert all(owner == "abcde"[chunk % 5] for owner, chunk in assignments[10:50])


def one_by_one(board: Board, lines: list[str], count: int) -> list[tuple[str, int]]:
    """With one slot: each takes its chunk and passes it on before the next is given."""
    found = assigned(lines)
    while len(found) < count:
        owner, chunk = found[-1]
        lines = board.passed(owner, chunk) + board.sent(owner, chunk)
        found += assigned(lines)
        assert assigned(lines), "the origin is idle"
    return found


def test_few_chunks_are_sent_at_once_until_each_entry_had_one() -> None:
    board, lines = planned("abcdefgh")
    assert [owner for owner, _ in assigned(lines)] == list("aabbccd"), (
        "the neighbours that were there"
    )
    assert board.slots.pushing == FIRST_OWNERS_MAX
    assert assigned(board.sent("a", 0)) == [], "a still gets chunk 8"
    lines = board.sent("a", 8)
    assert assigned(lines)[:4] == [("e", 4), ("f", 5), ("g", 6), ("h", 7)]
    assert board.slots.pushing == 8, "from then on all of them"


def test_pushes_of_other_swarms_do_not_delay_the_first_chunks() -> None:
    board = Board(60, origin=True)
    board.slots.pushing = 2 * FIRST_OWNERS_MAX
    board.names(*"abcdefgh")
    lines = [line for name in "abcdefgh" for line in board.joins(name)]
    assert len({owner for owner, _ in assigned(lines)}) == FIRST_OWNERS_MAX


def test_a_skipped_stripe_catches_up_on_few_chunks() -> None:
    board, lines = planned("abc", slots=1)
    board.neighbour("c").pause_pushes(board.now)
    rounds = BEHIND_MAX + 1
    found = one_by_one(board, lines, 2 * rounds)
    assert "c" not in {owner for owner, _ in found}
    board.neighbour("c").no_push_until_s = board.now
    after = one_by_one(board, lines=[f"{found[-1][0]} << {found[-1][1]} owned"], count=8)[1:]
    expected = [("c", 3 * n + 2) for n in range(BEHIND_MAX)]
    assert after[:BEHIND_MAX] == expected
    assert after[BEHIND_MAX] == ("a", 3 * rounds), "the rest of the stripe waits its turn"


def test_an_entry_takes_the_next_chunk_of_a_stripe_far_behind() -> None:
    board, lines = planned("abc", slots=1)
    board.neighbour("c").pause_pushes(board.now)
    found = one_by_one(board, lines, 30)
    taken = [(position, chunk) for position, (_, chunk) in enumerate(found) if chunk % 3 == 2]
    for position, chunk in taken:
        assert found[position - 1][1] >= chunk + 3 * (BEHIND_MAX - 1), "not before"
    for position, (_, chunk) in enumerate(found):
        late = set(range(2, chunk - 3 * BEHIND_MAX, 3))
        assert late <= {n for _, n in found[:position]}, "and not much later"
    assert taken


def test_machines_without_a_place_get_chunks_only_if_no_entry_can_take_one() -> None:
    board, lines = planned("ab", slots=1)
    lines += board.joins("x")
    assert "x" not in {owner for owner, _ in one_by_one(board, lines, 20)}
    board, lines = planned("ab", slots=3)
    assert assigned(board.joins("x")) == [("x", 4)], "both have something on their way"


def test_in_a_striped_group_only_entries_get_chunks() -> None:
    names = [f"n{number}" for number in range(40)]
    board = Board(1000, origin=True)
    board.names(*names)
    lines = [line for name in names for line in board.joins(name)]
    for _ in range(5):
        for line in pushed(lines):
            lines = board.sent(line.split()[0], int(line.split()[2])) + lines
    owners = {line.split()[0] for line in pushed(lines)}
    assert owners == set(names[:FANOUT])


def test_a_new_plan_distributes_the_remaining_chunks() -> None:
    board, lines = planned("abc")
    before = assigned(lines)
    while lines:
        lines = [new for owner, chunk in assigned(lines) for new in board.sent(owner, chunk)]
        before += assigned(lines)
    board.names("d")
    board.wait(2 * PLAN_PERIOD_S + SETTLE_S)
    lines = board.joins("d")
    for owner, chunk in before:
        lines += board.passed(owner, chunk)
    after: list[tuple[str, int]] = []
    while assignments := assigned(lines):
        after += assignments
        lines = []
        for owner, chunk in assignments:
            lines += board.sent(owner, chunk) + board.passed(owner, chunk)
    assert sorted(chunk for _, chunk in before + after) == list(range(60)), "each once"
    assert after and all(owner == "abcd"[chunk % 4] for owner, chunk in after[:20])


def test_credit_returns_only_to_the_owner() -> None:
    board, lines = origin_with("ab")
    for _ in range(CREDIT_IN_ALL):
        lines = [new for owner, chunk in assigned(lines) for new in board.sent(owner, chunk)]
    assert not lines, "no credit is left"
    assert assigned(board.passed("b", 0)) == []
    assert len(assigned(board.passed("a", 0))) == 1
    assert assigned(board.passed("a", 0)) == [], "nor twice"


# --- withheld -------------------------------------------------------------------------------------


def stalled(names: str = "abc") -> Board:
    """An origin that can give nothing more by its plan: all took what they were given, and nobody
    passes it on."""
    board, lines = planned(names, chunks=1000)
    while lines:
        lines = [new for owner, chunk in assigned(lines) for new in board.sent(owner, chunk)]
    return board


def offers(lines: list[str]) -> list[str]:
    return [line for line in lines if line.endswith(("Offer", "Close"))]


def test_an_origin_that_gives_serves_only_nodes_outside_push() -> None:
    board = stalled()
    assert board.requests("a", 500) == ["a: Nack 500"]
    assert offers(board.joins("u", fit=False)) == []
    assert board.requests("u", 500) == ["u << 500 served"], "it gets nothing by push"


def test_an_origin_that_cannot_give_serves_everybody() -> None:
    board = stalled()
    assert offers(board.wait(WITHHELD_S - TICK_S)) == []
    assert sorted(offers(board.wait(2 * TICK_S))) == ["a: Offer", "b: Offer", "c: Offer"]
    lines = board.passed("a", 0)
    assert len(assigned(lines)) == 1
    assert sorted(offers(lines)) == ["a: Close", "b: Close", "c: Close"]
    assert board.requests("b", 500) == ["b: Nack 500"]


def with_all_chunks_claimed() -> Board:
    """An origin that has assigned nothing for a while, because `x` claims to have all chunks."""
    board = Board(2, origin=True, push_slots=8)
    board.joins("x", ALL)
    board.names("a", "b")
    assert not pushed(board.joins("a") + board.joins("b") + board.wait(20.0))
    return board


def test_a_slowly_served_chunk_withholds_no_others() -> None:
    board = with_all_chunks_claimed()
    assert board.requests("a", 0) == ["a << 0 served"]
    board.wait(10.0)
    board.sent("a", 0)
    board.wait(2 * TICK_S)
    assert board.requests("b", 1) == ["b << 1 served"]


def test_the_time_without_push_does_not_lengthen_the_wait_after_it() -> None:
    board = with_all_chunks_claimed()
    assignments = assigned(board.leaves("x"))
    assert len(assignments) == 2
    for owner, chunk in assignments:
        board.sent(owner, chunk)
    assert "a: Offer" in board.wait(WITHHELD_S)


def test_without_a_plan_nothing_is_withheld() -> None:
    board, lines = origin_with("ab", chunks=1000)
    while lines:
        lines = [new for owner, chunk in assigned(lines) for new in board.sent(owner, chunk)]
    assert board.requests("a", 500) == ["a << 500 served"]


def test_the_origin_serves_no_requests_right_after_its_last_chunk() -> None:
    board, lines = planned("ab", chunks=4)
    while assignments := assigned(lines):
        lines = []
        for owner, chunk in assignments:
            lines += board.sent(owner, chunk) + board.passed(owner, chunk)
    assert board.swarm.snapshot()["ungiven"] == 0
    assert board.requests("a", 1) == ["a: Nack 1"]
    assert offers(board.wait(TAIL_S - TICK_S)) == []
    assert sorted(offers(board.wait(2 * TICK_S))) == ["a: Offer", "b: Offer"]


# --- lost with those that left --------------------------------------------------------------------


def test_chunks_that_others_have_are_not_given_again() -> None:
    board = Board(10, origin=True)
    board.joins("s", ALL)
    board.joins("t", range(1, 9))
    board.joins("a")
    lines = board.leaves("s")
    lines += [new for owner, chunk in assigned(lines) for new in board.sent(owner, chunk)]
    assert sorted(chunk for _, chunk in assigned(lines)) == [0, 9]


def test_when_all_neighbours_are_gone_everything_is_given_again() -> None:
    board, lines = origin_with("ab", chunks=30)
    lines = play_on(board, lines, 3.0)
    assert len(assigned(lines)) == 30
    board.leaves("a")
    board.leaves("b")
    lines = play_on(board, board.joins("c"), 3.0)
    assert sorted(chunk for _, chunk in assigned(lines)) == list(range(30))


# --- clocks and witnesses -------------------------------------------------------------------------


def test_a_pause_of_this_process_makes_no_owner_late() -> None:
    board, lines = origin_with("ab", chunks=4)
    for owner, chunk in assigned(lines):
        board.sent(owner, chunk)
    late_s = PASS_ON.seconds(FIRST_PASS_MAX_S)
    board.now += late_s + 1.0
    assert assigned(board.wait(1.0)) == []
    assert assigned(board.wait(late_s)), "but these are late"


def test_a_neighbour_far_behind_is_no_witness() -> None:
    """It waits for pull, and says nothing about what comes by push."""
    board = Board(2000, origin=True)
    lines = board.joins("a") + board.joins("w")
    board.joins("u", range(1000, 2000), fit=False)  # that far the others are
    lines = play_on(board, lines, SEEN_WITHIN_S + 2.0, hoarding="a")
    chunks = [chunk for _, chunk in assigned(lines)]
    assert len(board.neighbour("w").have) < 500, "else this proves nothing"
    assert len(chunks) == len(set(chunks)) > 100


def test_a_neighbour_that_joined_later_is_no_witness() -> None:
    board, lines = origin_with("a", chunks=400)
    lines += board.joins("u", fit=False)  # so that a is not alone
    play_on(board, lines, 0.5, hoarding="a")
    hoard = {chunk for chunk in range(200) if chunk in board.neighbour("a").have}
    assert hoard
    lines = board.joins("w", range(200, 400))  # it keeps up with a
    again = assigned(play_on(board, lines, SEEN_WITHIN_S, hoarding="a"))
    assert not hoard & {chunk for _, chunk in again}
