"""The arithmetic of the trees: branches, rings, empty places, the stripe of each chunk."""

from __future__ import annotations

import random
from collections import Counter

import pytest
from blake3 import blake3
from hypothesis import example, given
from hypothesis import strategies as st

from strew.swarm.layout import (
    CHAIN_GROUPS_MAX,
    CHAIN_MACHINES_MAX,
    ENTRIES_MAX,
    FANOUT,
    FANOUT_SPREAD,
    FANOUTS,
    HUGE_FANOUT,
    HUGE_MIN,
    PHASES,
    STAR_MAX,
    STRIPES_MIN,
    GroupOrder,
    Layout,
    deal,
    depth,
    is_inner,
    layout,
    ring,
    stripes_of,
    trees_of,
)

LARGE = (25, 26, 29, 31, 47, 59, 100, 149, 250, 719, 1000, 1439, 2521)
"""Sizes of striped groups, some of which few numbers divide."""


# --- stripes --------------------------------------------------------------------------------------


def test_a_large_group_has_about_as_many_stripes_as_the_fan_out() -> None:
    for size in range(STAR_MAX + 1, 3000):
        assert abs(stripes_of(size, FANOUT) - FANOUT) <= FANOUT_SPREAD
        assert stripes_of(size, FANOUT) <= ENTRIES_MAX
    assert [stripes_of(size, FANOUT) for size in (25, 40, 60, 100, 1000)] == [8, 8, 6, 9, 8]


def test_every_fan_out_that_a_plan_may_name_gives_valid_stripes() -> None:
    for fanout in FANOUTS:
        for size in range(STAR_MAX + 1, 300):
            assert STRIPES_MIN <= stripes_of(size, fanout) < size


@given(st.integers(STAR_MAX + 1, 3000), st.sampled_from(FANOUTS), st.integers(0, 2))
def test_the_number_of_stripes_minimises_the_busiest_uplink(
    size: int, fanout: int, extra: int
) -> None:
    """What the entries send to other groups counts."""

    def copies(stripes: int) -> float:
        in_all_phases = -(-PHASES * (size - 1 + extra) // (size // stripes))
        return max(1.0, in_all_phases / PHASES / stripes)

    chosen = stripes_of(size, fanout, extra)
    near = range(max(STRIPES_MIN, fanout - FANOUT_SPREAD), fanout + FANOUT_SPREAD + 1)
    assert chosen in near
    assert copies(chosen) == min(copies(stripes) for stripes in near)


def test_no_size_of_a_single_group_makes_a_bottleneck() -> None:
    """The quickest spread is that of the busiest uplink: 359 machines in 12 stripes would have some
    of them send thirteen copies of every twelfth chunk."""
    for size in range(STAR_MAX + 1, 10_000):
        stripes = stripes_of(size, FANOUT if size < HUGE_MIN else HUGE_FANOUT)
        in_all_phases = -(-PHASES * (size - 1) // (size // stripes))
        most = 1.06 if size < 60 else 1.035
        assert in_all_phases <= most * PHASES * stripes, size


# --- the star -------------------------------------------------------------------------------------


@pytest.mark.parametrize("size", [1, 2, 3, 8, 23, 24])
def test_a_ring_has_every_other_place_once(size: int) -> None:
    for place in range(size):
        assert sorted(ring(place, size)) == sorted(set(range(size)) - {place})


@pytest.mark.parametrize("size", [3, 5, 9, 15, 23])
def test_in_an_odd_star_all_send_to_different_machines_at_any_moment(size: int) -> None:
    """The origin gives to place t at time t; at its k-th mate an owner is at time place + k."""
    orders = [ring(place, size) for place in range(size)]
    for moment in range(size):
        sending = [place for place in range(size) if place != moment]
        mates = [orders[place][(moment - place) % size - 1] for place in sending]
        assert sorted(mates) == sorted(set(range(size)) - {moment})


@pytest.mark.parametrize("size", [2, 4, 8, 16, 24])
def test_in_an_even_star_at_most_two_send_to_the_same_machine(size: int) -> None:
    orders = [ring(place, size) for place in range(size)]
    for moment in range(size):
        sending = [place for place in range(size) if place != moment]
        mates = Counter(orders[place][(moment - place) % size - 1] for place in sending)
        assert max(mates.values()) <= 2


# --- empty places --------------------------------------------------------------------------------


def present_but(size: int, holes: set[int]) -> bytes:
    return bytes(place not in holes for place in range(size))


@st.composite
def groups_with_holes(draw: st.DrawFn) -> tuple[bytes, int, int]:
    """The arguments of `layout` for a striped group; no entry's place is empty."""
    size = draw(st.integers(STAR_MAX + 1, 300))
    extra = draw(st.integers(0, 2))
    stripes = stripes_of(size, draw(st.sampled_from(FANOUTS)), extra)
    holes = draw(st.sets(st.integers(stripes, size - 1), max_size=size // 4))
    return present_but(size, holes), stripes, extra


def loads(found: Layout, present: bytes, stripe: int, extra: int) -> list[float]:
    """How many copies of a stripe's chunk each of its inner nodes sends, on average of all phases,
    from the entry on."""
    size = len(present)
    return [
        sum(len(found.sent_to(place, phase)) for phase in range(PHASES)) / PHASES
        + (extra if place < found.stripes else 0)
        for place in range(size)
        if present[place] and is_inner(place, size, found.stripes, stripe)
    ]


@pytest.mark.slow
@given(groups_with_holes())
@example((present_but(60, {10, 50}), 6, 0))  # the idlest machine stands behind place 10
@example((present_but(71, {12, 63}), 7, 0))
def test_with_empty_places_each_stripe_reaches_every_machine_once_in_each_phase(
    group: tuple[bytes, int, int],
) -> None:
    """From the entry on, so no machine is its own ancestor: it would be reached twice, or never.
    Nothing is sent beside that."""
    present, stripes, extra = group
    found = layout(present, stripes, extra)
    machines = Counter(place for place, is_present in enumerate(present) if is_present)
    for phase in range(PHASES):
        sends = 0
        for stripe in range(stripes):
            got, passing = Counter({stripe: 1}), [stripe]
            while passing:
                sent = found.sent_to(passing.pop(), phase)
                sends += len(sent)
                got.update(sent)
                passing += [
                    target for target in sent if is_inner(target, len(present), stripes, stripe)
                ]
                assert len(passing) <= len(present), "in a circle"
            assert got == machines
        all_sends = sum(len(found.sent_to(place, phase)) for place in range(len(present)))
        assert sends == all_sends, "a machine that is not reached sends nothing"


@pytest.mark.slow
@given(groups_with_holes())
def test_a_stripes_weight_is_what_its_busiest_machine_can_send(
    group: tuple[bytes, int, int],
) -> None:
    present, stripes, extra = group
    found = layout(*group)
    busiest = [max(loads(found, present, stripe, extra)) for stripe in range(stripes)]
    assert found.weights == tuple(1 / copies for copies in busiest), "to the last bit"


@pytest.mark.slow
@given(st.integers(100, 600), st.data())
def test_one_empty_place_overloads_no_machine(size: int, data: st.DataObject) -> None:
    """A single substitute would send the copies of two machines. With several, none sends more
    than an eighth too much, if no machine is behind the place. Other stripes change only by the
    copies of the lost machine itself."""
    stripes = stripes_of(size, FANOUT)
    hole = data.draw(st.integers(stripes, size - 1))
    full, present = b"\1" * size, present_but(size, {hole})
    before, after = layout(full, stripes, 0), layout(present, stripes, 0)
    for stripe in range(stripes):
        sent = loads(after, present, stripe, 0)
        assert max(sent) <= -(-(size - 2) // len(sent)) + 1
        if hole // stripes > stripes:  # all behind it are leaves, anybody's to send to
            whole = -(-(size - 1) // (size // stripes))
            assert max(sent) <= max(whole, (size - 2) / len(sent)) + 1 / PHASES
    for place in range(size):
        if not is_inner(place, size, stripes, hole % stripes):
            kept = [target for target in before.branches[place] if target != hole]
            assert list(after.branches[place]) == kept
            phases = [
                [target for target in before.sent_to(place, t) if target != hole]
                for t in range(PHASES)
            ]
            assert [list(after.sent_to(place, t)) for t in range(PHASES)] == phases


@pytest.mark.parametrize("size", [200, 250, 1000])
def test_many_empty_places_leave_the_loads_of_a_stripe_about_equal(size: int) -> None:
    """One in 17, as many as a plan leaves before it is laid out anew."""
    present = present_but(size, set(range(ENTRIES_MAX, size, 17)))
    stripes = stripes_of(size, FANOUT)
    found = layout(present, stripes, 0)
    for stripe in range(stripes):
        sent = loads(found, present, stripe, 0)
        assert max(sent) - min(sent) <= 2
    assert sum(found.weights) > 0.98, "what the plan carries, of what the links do"


# --- hops -----------------------------------------------------------------------------------------


def hops_of(size: int, stripes: int) -> int:
    """From the entry of the first stripe to the last machine."""
    found = layout(b"\1" * size, stripes, 0)
    hops, passing = {0: 0}, [0]
    for place in passing:
        for target in found.sent_to(place, 0):
            hops[target] = hops[place] + 1
            if is_inner(target, size, stripes, 0):
                passing.append(target)
    return max(hops.values())


@pytest.mark.slow
@given(st.integers(STAR_MAX + 1, 3000))
def test_no_chunk_reaches_everybody_in_fewer_hops_than_the_depth(size: int) -> None:
    stripes = stripes_of(size, FANOUT)
    assert depth(size, stripes) <= hops_of(size, stripes)


# --- dealing -------------------------------------------------------------------------------------


lengths_of_chunks = st.lists(st.integers(1, 1 << 24), max_size=200).map(tuple)
weights_of_stripes = st.lists(st.integers(1, 40), min_size=1, max_size=24).map(
    lambda copies: tuple(1 / count for count in copies)
)


@given(lengths_of_chunks, weights_of_stripes)
def test_no_stripe_is_more_than_one_chunk_ahead_of_another(
    lengths: tuple[int, ...], weights: tuple[float, ...]
) -> None:
    """Divided by its weight; the inner nodes of one further behind would never catch up."""
    carried = [0.0] * len(weights)
    dealt = deal(lengths, weights)
    assert len(dealt) == len(lengths)
    for length_bytes, stripe in zip(lengths, dealt, strict=True):
        carried[stripe] += length_bytes / weights[stripe]
        ahead = max(carried) - min(carried)
        assert ahead <= max(lengths) / min(weights) * 1.000001, "but for rounding"


@given(
    st.lists(st.integers(1, 8 << 20), min_size=1, max_size=300),
    st.integers(1, 24),
)
def test_trees_and_their_stripes_carry_equal_bytes_at_any_point_of_the_file(
    lengths: list[int], stripes: int
) -> None:
    """What an entry sends differs from tree to tree: it must own as much in one as in the other."""
    tree_of = trees_of(tuple(lengths), 2)
    stripe_of = deal(tuple(lengths), (1.0,) * stripes, 2)
    by_tree = [0, 0]
    by_stripe = [[0] * stripes for _ in range(2)]
    for length_bytes, tree, stripe in zip(lengths, tree_of, stripe_of, strict=True):
        by_tree[tree] += length_bytes
        by_stripe[tree][stripe] += length_bytes
        assert max(by_tree) - min(by_tree) <= max(lengths)
        assert max(by_stripe[tree]) - min(by_stripe[tree]) <= max(lengths)


sizes = st.lists(st.integers(1, 60), min_size=1, max_size=40)


@given(sizes)
def test_in_each_tree_every_group_but_the_first_has_one_group_above(sizes: list[int]) -> None:
    grouping, count = GroupOrder(sizes), len(sizes)
    for tree in range(grouping.trees):
        below = [number for group in range(count) for number in grouping.below(group, tree)]
        assert sorted(below) == list(range(1, count))


@given(sizes)
def test_a_chunk_passes_as_many_groups_as_above_says(
    sizes: list[int],
) -> None:
    grouping = GroupOrder(sizes)
    most: Counter[int] = Counter()
    for tree in range(grouping.trees):
        hops, here = 0, [0]
        while here:
            for group in here:
                most[group] = max(most[group], hops)
            here = [number for group in here for number in grouping.below(group, tree)]
            hops += 1
            assert hops <= len(sizes), "in a circle"
    assert most == {group: grouping.above(group) for group in range(len(sizes))}


@given(sizes)
def test_no_group_sends_more_than_one_copy_to_others(sizes: list[int]) -> None:
    grouping = GroupOrder(sizes)
    for group in range(len(sizes)):
        below = [len(grouping.below(group, tree)) for tree in range(grouping.trees)]
        assert sum(below) / grouping.trees <= grouping.copies(group) <= 1
        assert max(below) <= 2


def test_a_few_groups_or_machines_form_a_chain() -> None:
    few = GroupOrder([100] * CHAIN_GROUPS_MAX)
    small = GroupOrder([2] * (CHAIN_MACHINES_MAX // 2))
    for grouping, last in ((few, CHAIN_GROUPS_MAX - 1), (small, CHAIN_MACHINES_MAX // 2 - 1)):
        assert grouping.trees == 1
        below = [grouping.below(group, 0) for group in range(last + 1)]
        assert below == [*([group + 1] for group in range(last)), []]
        assert grouping.above(last) == last


def test_released_nodes_compute_the_same_trees() -> None:
    """The digest is that of release 0.1.0. It changes if any machine would send other chunks, or to
    others."""
    rng = random.Random(1)
    hasher = blake3()
    for size in (2, 3, 24, 25, 38, 100, 101, 359, 1000):
        for fanout, extra in ((8, 0), (8, 1), (5, 1)):
            stripes = stripes_of(size, fanout, extra)
            present = bytes(place < stripes or rng.random() >= 0.06 for place in range(size))
            found = layout(present, stripes, extra)
            sends = [
                [list(found.sent_to(p, phase)) for phase in range(PHASES)] for p in range(size)
            ]
            hasher.update(repr((stripes, sends, found.weights)).encode())
        order = GroupOrder([size] * 7)
        hasher.update(
            repr([order.below(group, tree) for group in range(7) for tree in (0, 1)]).encode()
        )
    lengths = tuple(rng.randrange(1, 1 << 20) for _ in range(1000))
    for weights, trees in (((1.0,) * 8, 1), ((1.0, 8 / 9, 1.0, 0.5), 2)):
        hasher.update(repr(list(deal(lengths, weights, trees))).encode())
    assert hasher.hexdigest(length=8) == "844f7fc30f6532d4"
