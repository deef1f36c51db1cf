"""The shape of the trees for any machines, and the division of the chunks."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from strew.content.bitfield import indexes_of
from strew.protocol.streams import (
    MEMBERS_MAX,
    RUN_BYTES_MAX,
    SLICE_BYTES_MIN,
    TREES,
)
from strew.swarm.push.members import LEFT_OUT, PlanMembers
from strew.swarm.push.trees import deal, slice_bytes_for
from tests.swarm.board import (
    member,
)


def fleet(count: int, zones: int = 1, batches: int = 1) -> PlanMembers:
    members, rng = PlanMembers("m", "0"), random.Random(count)
    for batch in range(batches):
        members.close_batches()
        for number in range(batch, count, batches):
            members.add(member(str(number)), str(rng.randrange(zones)), seen=True)
        members.wire(bool)
    return members


def edges(members: PlanMembers) -> list[tuple[int, str, str, int]]:
    """The tree, the parent, the child and its depth, as the routes say."""
    trees, found = members.wire(bool), []
    for tree in range(TREES):
        path = [("m", len(members))]
        for place, (name, size) in enumerate(zip(*trees.below("m", tree), strict=True)):
            path = [each for each in path if each[1] > place]
            found.append((tree, path[-1][0], name, len(path)))
            path.append((name, place + size))
    return found


@pytest.mark.parametrize("batches", [1, 3])
@pytest.mark.parametrize("zones", [1, 2, 5, 40])
def test_each_stream_enters_each_machine_and_zone_once_and_none_sends_more_than_two(
    zones, batches
) -> None:
    for count in (*range(2, 36), 257):
        members = fleet(count, zones, batches)
        members.remove(str(count // 2))
        found, zone = edges(members), {"m": "0"} | {p: members.zone_of(p) for p in members}
        assert max(Counter(parent for _, parent, _, _ in found).values()) <= TREES
        for tree in range(TREES):
            pairs = [edge[1:3] for edge in found if edge[0] == tree]
            assert sorted(child for _, child in pairs) == sorted(members)
            entered = [zone[child] for parent, child in pairs if zone[parent] != zone[child]]
            assert sorted(entered) == sorted(set(zone.values()) - {"0"})


@pytest.mark.parametrize("count", [1, 2, 3, 31, 32, 33, 1001])
def test_the_depth_is_logarithmic(count: int) -> None:
    assert max(edge[3] for edge in edges(fleet(count))) <= count.bit_length() + 1


@pytest.mark.parametrize("count", [8, 33, 64, 500])
def test_a_removal_changes_few_edges(count: int) -> None:
    members = fleet(count)
    for peer in random.Random(1).sample(list(members), 7):
        before = {edge[:3] for edge in edges(members)}
        members.remove(peer)
        assert len({edge[:3] for edge in edges(members)} - before) <= 4 * TREES


def test_late_machines_change_no_edge() -> None:
    members = fleet(9)
    before = set(edges(members))
    members.close_batches()
    for name in "abc":
        members.add(member(name), "0", seen=True)
    assert before < set(edges(members))


def test_late_and_acquitted_machines_do_not_wait_behind_one_that_has_failed() -> None:
    members = fleet(9)
    for peer in "12":
        members.leave_out(peer, 0.0)
        members.pardon(peer)
        members.wire(bool)
    assert members.wire(bool).children_of("1") == ["2"] * TREES
    members.acquit("2")
    members.add(member("a"), "0", seen=True)
    assert len(members) == 10 and members.wire(bool).children_of("1") == []


def test_an_acquittal_covers_the_failures_that_followed_from_the_blame() -> None:
    members = fleet(9)
    for _ in range(2):
        members.leave_out("1", 0.0)
        members.pardon("1")
    members.acquit("1")
    assert not members.has_failed("1")


def test_at_most_half_are_left_out_and_only_for_a_while() -> None:
    members = fleet(10)
    for peer in list(members):
        members.leave_out(peer, 0.0)
    members.restore_all()
    assert len(members) == 5
    members.take_back(LEFT_OUT.pause_s(1))
    assert len(members) == 10


def test_a_plan_has_a_largest_size() -> None:
    assert len(fleet(MEMBERS_MAX + 1)) == MEMBERS_MAX


@pytest.mark.parametrize("block_bytes", [1, 5000, 1 << 20])
@pytest.mark.parametrize("count", [1, 2, 17, 1000])
def test_the_trees_advance_together_and_carry_the_same(count: int, block_bytes: int) -> None:
    rng = random.Random(count)
    lengths, chunks = [rng.randint(250, 2000) for _ in range(count)], rng.getrandbits(count)
    first, lead_bytes = deal(lengths, chunks, block_bytes), 0
    for index in indexes_of(chunks):
        lead_bytes += lengths[index] if first >> index & 1 else -lengths[index]
        assert abs(lead_bytes) <= block_bytes + max(lengths)
    assert abs(lead_bytes) <= max(lengths) and not first & ~chunks


def test_slices_shrink_with_the_depth_within_the_bounds_of_a_route() -> None:
    assert slice_bytes_for(1e8, 20) < slice_bytes_for(1e8, 2)
    assert (slice_bytes_for(0, 0), slice_bytes_for(1e15, 9)) == (SLICE_BYTES_MIN, RUN_BYTES_MAX)


@pytest.mark.parametrize(("count", "batches", "depth"), [(16, 1, 5), (12, 3, 8), (16, 16, 10)])
def test_batches_add_their_hops_up_to_a_limit(count: int, batches: int, depth: int) -> None:
    assert fleet(count, batches=batches).depth == depth
