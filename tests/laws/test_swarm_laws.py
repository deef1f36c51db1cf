"""Laws of whole swarms, over a virtual network with a printed seed: same seed, same course.

The world itself asserts at every moment that nobody sends what it lacks, that slots and queues
are bounded and that what a node has only grows (see `world`). Here stand the promises on time,
traffic and survival. Times are multiples of the bound F/B·(1 + floor(log2 N)/M) of equal links
(Mundinger, Weber, Weiss, J. Scheduling 2008).
"""

from __future__ import annotations

from dataclasses import dataclass
from math import floor, log2

import pytest

from strew.protocol.messages import ChunkArriving, Role
from tests.laws.world import CHUNK_BYTES, Node, World

RATE = 25e6
"""Bytes/s of every link that a law does not make slower."""

SEEDS = (1, pytest.param(2, marks=pytest.mark.long))


@dataclass
class Crowd:
    world: World
    origin: Node
    nodes: list[Node]
    chunks: int

    @property
    def bound_s(self) -> float:
        copy_s = self.chunks * CHUNK_BYTES / RATE
        return copy_s * (1 + floor(log2(len(self.nodes))) / self.chunks)

    @property
    def origin_ratio(self) -> float:
        """Payload the origin sent, in multiples of the artifact."""
        return self.origin.payload_sent / CHUNK_BYTES / self.chunks

    @property
    def duplicate_ratio(self) -> float:
        wasted = sum(n.swarm.traffic()["duplicate_bytes"] for n in self.nodes)
        return wasted / CHUNK_BYTES / self.chunks / len(self.nodes)

    def join(self, newcomer: Node) -> None:
        """It connects to all machines that are there, the origin first."""
        newcomer.away = False
        for other in [self.origin, *self.nodes]:
            if other is not newcomer:
                self.world.connect(other, newcomer)

    def run(self, bounds_max: float) -> float:
        """Until all are done; returns the last one's time in multiples of the bound."""
        return self.world.run(bounds_max * self.bound_s) / self.bound_s

    def ratio_of(self, *nodes: Node) -> float:
        return max(n.done_s or 1e9 for n in nodes) / self.bound_s


def crowd(
    seed: int,
    count: int,
    chunks: int,
    *,
    rates: dict[int, float] | None = None,
    late: dict[int, float] | None = None,
    claiming: tuple[int, ...] = (),
) -> Crowd:
    """An origin and `count` nodes that all know each other; `late` join that share of the way in,
    `claiming` say from the start that they have everything."""
    world = World(seed, chunks)
    origin = world.add(0, RATE, origin=True)
    nodes = [
        world.add(i + 1, (rates or {}).get(i, RATE), complete=i in claiming) for i in range(count)
    ]
    fleet = Crowd(world, origin, nodes, chunks)
    for i in late or {}:
        nodes[i].away = True
    world.name_members(origin)
    early = [n for i, n in enumerate(nodes) if i not in (late or {})]
    for i, a in enumerate(early):
        world.connect(origin, a)
        for b in early[:i]:
            world.connect(a, b)
    for i, share in (late or {}).items():
        world.schedule(share * fleet.bound_s, fleet.join, nodes[i])
    return fleet


# --- time and traffic -----------------------------------------------------------------------------


@pytest.mark.parametrize("count", [1, 2, 4])
def test_a_small_fleet_finishes_at_the_bound(count: int) -> None:
    fleet = crowd(1, count, 400)
    assert fleet.run(1.5) <= 1.02
    assert fleet.origin_ratio == 1.0


@pytest.mark.parametrize("seed", SEEDS)
def test_equal_machines_finish_near_the_bound_and_the_origin_sends_once(seed: int) -> None:
    fleet = crowd(seed, 8, 1000)
    assert fleet.run(2.0) <= 1.10
    assert fleet.origin_ratio <= 1.02
    assert fleet.duplicate_ratio <= 0.01


@pytest.mark.long
def test_a_whole_group_finishes_near_the_bound() -> None:
    fleet = crowd(3, 16, 1500)
    assert fleet.run(2.0) <= 1.10
    assert fleet.origin_ratio <= 1.02
    assert fleet.duplicate_ratio <= 0.01


@pytest.mark.parametrize("seed", SEEDS)
def test_slow_machines_do_not_delay_fast_ones(seed: int) -> None:
    fleet = crowd(seed, 8, 1000, rates={0: RATE / 4, 1: RATE / 4})
    last = fleet.run(8.0)
    assert fleet.ratio_of(*fleet.nodes[2:]) <= 1.35
    assert last <= 4.6, "the slow ones: four times the bound is what their links take"


@pytest.mark.parametrize("seed", SEEDS)
def test_late_machines_catch_up(seed: int) -> None:
    fleet = crowd(seed, 8, 1000, late={6: 0.4, 7: 0.5})
    fleet.run(3.0)
    assert fleet.ratio_of(*fleet.nodes[:6]) <= 1.25
    assert fleet.ratio_of(*fleet.nodes[6:]) <= 1.60, "half the way late, and one copy to load"


def test_a_machine_that_joins_at_the_end_takes_the_time_of_one_copy() -> None:
    fleet = crowd(1, 8, 600, late={7: 2.0})
    assert fleet.run(6.0) <= 3.3
    assert fleet.origin_ratio <= 1.3, "eight sources hold it; the origin is the last to be asked"


@pytest.mark.parametrize("chunks", [0, 1, 2, 17])
def test_an_artifact_of_few_chunks_reaches_everybody(chunks: int) -> None:
    fleet = crowd(1, 6, chunks)
    if chunks:
        fleet.world.run(1.0)
    assert all(n.swarm.have.complete for n in fleet.nodes)


# --- deaths ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", SEEDS)
def test_two_of_eight_owners_die(seed: int) -> None:
    fleet = crowd(seed, 8, 1000)
    dying = fleet.nodes[3], fleet.nodes[5]
    for share, node in zip((0.3, 0.5), dying, strict=True):
        fleet.world.schedule(share * fleet.bound_s, fleet.world.kill, node)
    assert fleet.run(3.0) <= 1.25
    assert fleet.origin_ratio <= 1.10


def test_the_origin_dies_when_one_copy_is_out() -> None:
    fleet = crowd(1, 8, 600)
    world = fleet.world

    def watch() -> None:
        held = 0
        for node in fleet.nodes:
            held |= node.swarm.have.bits
        if held.bit_count() == fleet.chunks:
            world.kill(fleet.origin)
        else:
            world.schedule(world.now + 0.01, watch)

    world.schedule(0.1, watch)
    assert fleet.run(3.0) <= 1.25
    assert not fleet.origin.alive


@pytest.mark.parametrize("seed", SEEDS)
def test_a_machine_that_stops_in_order_loses_no_chunk(seed: int) -> None:
    """The origin dies in the middle; one after the other, half of those that hold what is out
    leave. The others must end with all of that."""
    fleet = crowd(seed, 8, 600)
    world = fleet.world
    out = 0

    def together(nodes: list[Node]) -> int:
        held = 0
        for node in nodes:
            held |= node.swarm.have.bits
        return held

    def origin_dies() -> None:
        nonlocal out
        world.kill(fleet.origin)
        out = together(fleet.nodes)
        for place, node in enumerate(fleet.nodes[:4]):
            world.schedule(world.now + 0.05 * place, world.retire, node)

    world.schedule(0.5 * fleet.bound_s, origin_dies)
    end_s = 3.0 * fleet.bound_s
    with pytest.raises(AssertionError, match=r"not done at|nothing happens"):
        world.run(end_s)  # what never left the origin keeps all from the end
    left = fleet.nodes[4:]
    assert 0.3 * fleet.chunks < out.bit_count() < fleet.chunks
    assert not any(node.alive for node in fleet.nodes[:4]), "they hand over forever"
    assert together(left) & out == out
    assert all(node.swarm.have.bits & out == out for node in left)


def test_an_origin_that_stops_in_order_sends_everything_first() -> None:
    fleet = crowd(3, 6, 300)
    fleet.world.schedule(0.3 * fleet.bound_s, fleet.world.retire, fleet.origin)
    assert fleet.run(3.0) <= 1.7
    assert not fleet.origin.alive


def test_a_machine_that_dies_and_returns_empty_is_served() -> None:
    fleet = crowd(2, 6, 400)
    world = fleet.world
    fleet.world.schedule(0.5 * fleet.bound_s, world.kill, fleet.nodes[0])
    again = world.add(99, RATE)
    world.schedule(0.6 * fleet.bound_s, fleet.join, again)
    assert fleet.run(3.0) <= 2.0
    assert again.swarm.have.complete


# --- liars, the stalled and the frozen (a fifth of ten) -------------------------------------------


def test_senders_of_bad_chunks_are_banned_after_two_each() -> None:
    """Also what they own must be given again: nobody takes it from them any more."""
    fleet = crowd(1, 10, 3000)
    liars = fleet.nodes[1], fleet.nodes[6]
    for liar in liars:
        liar.liar = True
    assert fleet.run(4.0) <= 1.3
    assert fleet.origin_ratio <= 1.2
    named = {(a, b) for a, b, _ in fleet.world.dropped}
    guilty = {liar.id for liar in liars}
    assert {b for _, b in named} <= guilty, "an honest peer was dropped"
    assert len(named) == len(fleet.world.dropped), "dropped twice"


def test_false_claims_with_bad_chunks_do_no_lasting_harm() -> None:
    fleet = crowd(1, 10, 3000, claiming=(1, 6))
    liars = fleet.nodes[1], fleet.nodes[6]
    for liar in liars:
        liar.liar = True
    assert fleet.run(5.0) <= 1.5
    assert {b for _, b, _ in fleet.world.dropped} <= {liar.id for liar in liars}


@pytest.mark.parametrize("seed", SEEDS)
def test_false_claims_without_chunks_do_no_lasting_harm(seed: int) -> None:
    fleet = crowd(seed, 10, 2000, claiming=(1, 6))
    mutes = fleet.nodes[1], fleet.nodes[6]
    for mute in mutes:
        mute.mute = True
    assert fleet.run(6.0) <= 1.5 + 2.0 / fleet.bound_s, "and the time to see through them"
    assert {b for _, b, _ in fleet.world.dropped} <= {mute.id for mute in mutes}


@pytest.mark.parametrize("seed", SEEDS)
def test_false_claims_without_offers_delay_nobody(seed: int) -> None:
    fleet = crowd(seed, 10, 2000, claiming=(1, 6))
    for place in (1, 6):
        fleet.nodes[place].frozen = True
    assert fleet.run(6.0) <= 1.3
    assert not fleet.world.dropped


def test_a_peer_that_pushes_to_the_origin_does_not_use_its_uplink() -> None:
    """A member sends the origin what it has, to be passed on to all: the origin gives by its own
    plan alone."""
    fleet = crowd(1, 6, 300, claiming=(2,))
    world, pusher = fleet.world, fleet.nodes[2]
    pusher.mute = True

    def push(index: int) -> None:
        world.handle(fleet.origin, ChunkArriving(pusher.id, 1, index, Role.OWNED))
        if index:
            world.schedule(world.now + 0.2 * CHUNK_BYTES / RATE, push, index - 1)

    world.schedule(0.01, push, fleet.chunks - 1)
    assert fleet.run(3.0) <= 1.3
    assert fleet.origin_ratio <= 1.1


@pytest.mark.parametrize("seed", SEEDS)
def test_stalled_senders_are_replaced(seed: int) -> None:
    fleet = crowd(seed, 10, 2000)
    stalled = fleet.nodes[2], fleet.nodes[7]
    for node in stalled:
        node.stalled = True
    assert fleet.run(8.0) <= 1.3 + 10.0 / fleet.bound_s, "a stalled chunk is asked again in 10 s"
    assert {b for _, b, _ in fleet.world.dropped} <= {node.id for node in stalled}


@pytest.mark.parametrize("seed", SEEDS)
def test_frozen_machines_do_no_lasting_harm(seed: int) -> None:
    fleet = crowd(seed, 10, 2000)

    def freeze(node: Node) -> None:
        node.frozen = True

    for share, node in ((0.2, fleet.nodes[2]), (0.4, fleet.nodes[7])):
        fleet.world.schedule(share * fleet.bound_s, freeze, node)
    assert fleet.run(8.0) <= 1.3 + 10.0 / fleet.bound_s
    frozen = {fleet.nodes[2].id, fleet.nodes[7].id}
    assert {b for _, b, _ in fleet.world.dropped} <= frozen


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("count", "frozen"), [(2, 1), (3, 1), (6, 3)])
def test_a_small_star_goes_on_without_a_large_share_of_its_machines(count, frozen, seed) -> None:
    fleet = crowd(seed, count, 400)
    for node in fleet.nodes[:frozen]:
        fleet.world.schedule(0.2 * fleet.bound_s, setattr, node, "frozen", True)
    assert fleet.run(8.0) <= 1.3 + 3.0 / fleet.bound_s
    assert fleet.origin_ratio <= 1.1


def test_a_frozen_holder_nearby_does_not_hide_another() -> None:
    """What a near machine has is not asked of a far one; but if the near one is dead wood?"""
    world = World(1, 40)
    far = world.add(1, RATE, complete=True, zone="there")
    near = world.add(2, RATE, complete=True, zone="here")
    receiver = world.add(3, RATE, zone="here")
    near.frozen = True
    world.connect(receiver, near)
    world.connect(receiver, far)
    assert world.run(20.0) <= 10.0


# --- several groups -------------------------------------------------------------------------------


def two_zones(seed: int, zone_size: int, chunks: int) -> Crowd:
    """The origin is connected to a few of each zone, machines to a random few: bounded degrees.
    Everybody else meets by the plan."""
    world = World(seed, chunks)
    origin = world.add(0, RATE, origin=True, zone="a")
    nodes = [world.add(i + 1, RATE, zone="ab"[i % 2]) for i in range(2 * zone_size)]
    for node in nodes:
        world.connect(origin, node)
        for other in world.rng.sample(nodes, 6):
            world.connect(node, other)
    world.name_members(origin)
    return Crowd(world, origin, nodes, chunks)


@pytest.mark.long
def test_chunks_cross_between_two_zones_about_once() -> None:
    fleet = two_zones(1, 20, 1000)
    assert fleet.run(3.0) <= 1.25
    assert fleet.origin_ratio <= 1.05
    assert fleet.duplicate_ratio <= 0.02
    assert fleet.world.crossed["a", "b"] <= 1.3 * fleet.chunks
    assert fleet.world.crossed["b", "a"] <= 1.3 * fleet.chunks


def striped(seed: int, count: int, chunks: int) -> Crowd:
    """One zone too large for a star; the origin knows everybody, machines a random few."""
    world = World(seed, chunks)
    origin = world.add(0, RATE, origin=True)
    nodes = [world.add(i + 1, RATE) for i in range(count)]
    for node in nodes:
        world.connect(origin, node)
        for other in world.rng.sample(nodes, 3):
            world.connect(node, other)
    world.name_members(origin)
    return Crowd(world, origin, nodes, chunks)


def test_a_striped_group_finishes_near_the_bound() -> None:
    fleet = striped(1, 40, 600)
    assert fleet.run(3.0) <= 1.2
    assert fleet.origin_ratio <= 1.02
    assert fleet.duplicate_ratio <= 0.02


@pytest.mark.parametrize(
    "places",
    [*(pytest.param(few, marks=pytest.mark.long) for few in ((0,), (8, 9))), (0, 1, 8, 39)],
)
def test_a_striped_group_survives_lost_entries_and_inner_nodes(places: tuple[int, ...]) -> None:
    fleet = striped(2, 40, 600)
    for place in places:
        fleet.world.schedule(0.3 * fleet.bound_s, fleet.world.kill, fleet.nodes[place])
    assert fleet.run(4.0) <= 1.5
    assert fleet.origin_ratio <= 1.2
