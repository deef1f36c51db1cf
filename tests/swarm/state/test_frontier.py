"""Which chunks are expected by push, as the order of arriving chunks shows."""

from __future__ import annotations

from strew.swarm.state.frontier import INNER_RATIO, LAG_MAX_RATIO, LAG_RATIO, LAG_SPARE, Frontier

CHUNKS = 1000
STRIPES = 4
STRIPE_OF = [index % STRIPES for index in range(CHUNKS)]
LAG = 10
BEHIND = LAG_RATIO * LAG + LAG_SPARE
"""How far pushing must be beyond a chunk before that is missed."""


def new_frontier(inner_of: int = 0) -> Frontier:
    frontier = Frontier(CHUNKS)
    frontier.on_plan(STRIPE_OF, STRIPES, LAG, inner_of)
    return frontier


def is_expected(frontier: Frontier, index: int) -> bool:
    return bool(frontier.expected >> index & 1)


def push_up_to(frontier: Frontier, index: int, broken: int = -1) -> None:
    """All stripes but one have come so far."""
    for stripe in range(STRIPES):
        if stripe != broken:
            frontier.on_push(range(index + stripe, index + stripe + 1))


def test_everything_is_expected_at_first() -> None:
    assert new_frontier().expected == (1 << CHUNKS) - 1


def test_chunks_far_behind_are_missing_and_no_others() -> None:
    frontier = new_frontier()
    push_up_to(frontier, 200)
    here = 200 + int(0.75 * (STRIPES - 1))
    assert not is_expected(frontier, here - BEHIND - 1)
    assert is_expected(frontier, here - BEHIND) and is_expected(frontier, CHUNKS - 1)


def test_one_broken_stripe_does_not_hold_up_the_others() -> None:
    frontier = new_frontier()
    push_up_to(frontier, 400, broken=0)
    assert not is_expected(frontier, 400 - 2 * BEHIND)


def test_one_stripe_far_ahead_does_not_count() -> None:
    frontier = new_frontier()
    frontier.on_push(range(900, 901))
    assert is_expected(frontier, 0)


def test_chunks_to_pass_on_are_missing_sooner() -> None:
    inner_of = sum(1 << index for index in range(0, CHUNKS, STRIPES))
    frontier = new_frontier(inner_of)
    push_up_to(frontier, 400)
    missed = 400 - int(INNER_RATIO * BEHIND)
    soon = missed - missed % STRIPES - STRIPES
    assert not is_expected(frontier, soon) and is_expected(frontier, soon + 1)


def test_a_late_push_raises_the_limit_until_the_next_plan() -> None:
    frontier = new_frontier()
    push_up_to(frontier, 400)
    here = 400 + int(0.75 * (STRIPES - 1))
    late = here - BEHIND - 20
    assert not is_expected(frontier, late)
    frontier.on_late_push(late)
    assert is_expected(frontier, late) and not is_expected(frontier, late - LAG_SPARE - 1)
    frontier.on_late_push(here - 5)  # what was not as late changes nothing
    assert is_expected(frontier, late)
    frontier.on_plan(STRIPE_OF, STRIPES, LAG, 0)
    push_up_to(frontier, 400)
    assert not is_expected(frontier, late)


def test_a_late_push_of_a_chunk_to_pass_on_raises_the_limit_in_proportion() -> None:
    inner_of = sum(1 << index for index in range(0, CHUNKS, STRIPES))
    frontier = new_frontier(inner_of)
    push_up_to(frontier, 400)
    late = (400 - int(INNER_RATIO * BEHIND)) // STRIPES * STRIPES - STRIPES
    assert not is_expected(frontier, late)
    frontier.on_late_push(late)
    assert is_expected(frontier, late)


def test_the_limit_has_a_maximum() -> None:
    frontier = new_frontier()
    push_up_to(frontier, 900)
    here = 900 + int(0.75 * (STRIPES - 1))
    frontier.on_late_push(0)
    assert not is_expected(frontier, here - LAG_MAX_RATIO * BEHIND - 1)
    assert is_expected(frontier, here - LAG_MAX_RATIO * BEHIND)


def test_the_frontier_never_goes_back() -> None:
    frontier = new_frontier()
    push_up_to(frontier, 400)
    before = frontier.expected
    push_up_to(frontier, 100)
    assert frontier.expected == before


def test_the_median_neighbour_moves_the_frontier() -> None:
    frontier = new_frontier()
    frontier.on_median_count(500)
    assert not is_expected(frontier, 500 - BEHIND - 1) and is_expected(frontier, 500)
    frontier.on_median_count(300)
    assert not is_expected(frontier, 500 - BEHIND - 1)


def test_nothing_is_expected_once_neighbours_are_complete() -> None:
    frontier = new_frontier()
    frontier.on_median_count(CHUNKS)
    assert frontier.expected == 0


def test_a_new_plan_keeps_the_frontier() -> None:
    frontier = new_frontier()
    push_up_to(frontier, 400)
    before = frontier.expected
    frontier.on_plan((), 1, LAG, 0)
    assert frontier.expected == before
    frontier.on_push(range(700, 701))
    assert not is_expected(frontier, 700 - BEHIND - 1)


def test_a_node_without_a_place_expects_nothing_until_the_next_plan() -> None:
    frontier = new_frontier()
    frontier.on_left_out()
    push_up_to(frontier, 400)
    assert frontier.expected == 0
    frontier.on_plan(STRIPE_OF, STRIPES, LAG, 0)
    assert is_expected(frontier, 401)


def test_push_ends_when_most_stripes_reach_their_last_chunk() -> None:
    frontier = new_frontier()
    push_up_to(frontier, CHUNKS - 2 * STRIPES)
    assert not frontier.ends
    push_up_to(frontier, CHUNKS - STRIPES, broken=1)
    assert frontier.ends


def test_distances_grow_with_the_length_of_runs() -> None:
    by_chunk, by_run = Frontier(10_000), Frontier(10_000)
    by_chunk.on_push(range(8999, 9000))
    by_run.on_push(range(8993, 9000))
    behind = [each.expected.bit_count() - 1001 for each in (by_chunk, by_run)]
    assert behind[1] == 4 * behind[0] > 0
