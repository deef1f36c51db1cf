"""Time, traffic and survival of simulated swarms, with tighter limits than test_scenario_laws, and
with faults that no scenario of `strew sim` has.

Times are multiples of the bound F/B·(1 + floor(log2 N)/M) of equal links (Mundinger, Weber, Weiss,
J. Scheduling 2008). The simulator itself checks that no node sends what it lacks, exceeds its slots
and queues, or loses a chunk.
"""

from collections.abc import Callable, Sequence
from typing import Any

import pytest

from strew.content.bitfield import Bitfield
from strew.protocol.messages import Action, Banned, Join, PeerId, Retiring, Send, SendChunk
from strew.swarm.push.members import PlanMembers
from strew.swarm.push.planner import WITHHELD_S
from strew.swarm.push.trees import DELAY_RATIO
from strew_experiments.sim.bounds import equal_links_s
from strew_experiments.sim.fleet import Machine, SimConfig, SimFleet
from strew_experiments.sim.peers import Services, SimPeer

pytestmark = pytest.mark.slow

RATE, CHUNK_BYTES, CHUNKS = 25e6, 1 << 18, 600
COPY_S = CHUNKS * CHUNK_BYTES / RATE
POLL_S = 0.01
FOREVER_S = 1e6


class Crowd(SimFleet):
    """An origin and `nodes` machines, the first of which are `unusual`."""

    def __init__(self, nodes: int, *unusual: Machine, chunks: int = CHUNKS, **config: Any) -> None:
        size_bytes = chunks * CHUNK_BYTES
        self.bound_s = equal_links_s(size_bytes, chunks, nodes, RATE)
        self.banned: set[PeerId] = set()
        self.claiming: Sequence[SimPeer] = ()
        """These say from the start that they have all chunks."""
        whole = SimConfig(
            nodes=nodes, size_bytes=size_bytes, chunks=chunks, rate_bytes_per_s=RATE, **config
        )
        super().__init__(whole, [*unusual, *whole.machines()[len(unusual) :]])

    def _services(self) -> Services:
        return super()._services() | {Banned: lambda _, ban: self.banned.add(ban.peer)}

    def _open(self, peer: SimPeer, have: Bitfield, *, origin: bool = False) -> None:
        claimed = Bitfield.full(len(self.lengths)) if peer in self.claiming else have
        super()._open(peer, claimed, origin=origin)

    def at(self, share: float, call: Callable[..., None], *arguments: object) -> None:
        self.world.at(share * self.bound_s, call, *arguments)

    def kill_when(self, peer: SimPeer, is_due: Callable[[], bool]) -> None:
        if is_due():
            self.kill(peer)
        else:
            self.world.at(self.world.now + POLL_S, self.kill_when, peer, is_due)

    def retire(self, peer: SimPeer) -> None:
        """Stop it in order: it first hands over the chunks that only it has."""
        peer.handle(Retiring())
        self.kill_when(peer, lambda: not peer.node.owed)

    def freeze(self, peer: SimPeer) -> None:
        """As after SIGSTOP, its connections stay open and carry nothing."""
        self.network.cut([peer.host], FOREVER_S)
        peer.alive = False
        self.wanted -= 1

    def run(self) -> float:
        """Run until all working machines are done. Returns the time of the last one."""
        self.spread()
        return self.last_of(self.peers)

    def last_of(self, peers: Sequence[SimPeer]) -> float:
        return max(peer.done_s for peer in peers if peer.done_s is not None) / self.bound_s

    @property
    def origin_ratio(self) -> float:
        return self.origin.sent_bytes / self.config.size_bytes

    @property
    def duplicate_ratio(self) -> float:
        wasted_bytes = sum(peer.duplicate_bytes for peer in self.peers)
        return wasted_bytes / self.config.size_bytes / len(self.peers)


def held_by(*peers: SimPeer) -> int:
    """The chunks that any of them has, as a bit set."""
    bits = 0
    for peer in peers:
        for part in peer.node.participations.values():
            bits |= part.swarm.have.bits
    return bits


def ids(peers: Sequence[SimPeer]) -> set[PeerId]:
    return {peer.id for peer in peers}


def withhold(peer: SimPeer, is_withheld: Callable[[Action], bool]) -> None:
    carry_out = peer.carry_out
    peer.carry_out = lambda actions: carry_out([a for a in actions if not is_withheld(a)])


def is_chunk(action: Action) -> bool:
    return isinstance(action, SendChunk)


def follows_the_join(action: Action) -> bool:
    return is_chunk(action) or (isinstance(action, Send) and not isinstance(action.message, Join))


# --- time and traffic -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("nodes", "time_max", "origin_max", "duplicate_max"),
    [
        (1, 1.02, 1.0, 0.01),
        (2, 1.02, 1.0, 0.01),
        (4, 1.02 + DELAY_RATIO, 1.0, 0.01),
        (16, 1.1, 1.02, 0.01),
        (40, 1.2, 1.02, 0.02),
    ],
)
def test_equal_machines_finish_near_the_bound_and_the_origin_sends_once(
    nodes: int, time_max: float, origin_max: float, duplicate_max: float
) -> None:
    fleet = Crowd(nodes)
    assert fleet.run() <= time_max
    assert fleet.origin_ratio <= origin_max
    assert fleet.duplicate_ratio <= duplicate_max


def test_chunks_cross_between_two_zones_about_once() -> None:
    fleet = Crowd(40, racks=2)
    assert fleet.run() <= 1.25
    assert fleet.origin_ratio <= 1.05
    assert fleet.duplicate_ratio <= 0.02
    assert fleet.network.crossed_bytes <= 1.3 * fleet.config.size_bytes


def test_slow_machines_do_not_delay_fast_ones() -> None:
    fleet = Crowd(8, *2 * [Machine(0.25, 0.25)])
    assert fleet.run() <= 4.6, "their links take four times the bound"
    assert fleet.last_of(fleet.peers[2:]) <= 1.35


@pytest.mark.parametrize("slow", [Machine(0.25, 0.25), Machine(0.1, 0.1), Machine(0.25, 1.0)])
def test_two_slow_first_machines_lose_their_places(slow: Machine, monkeypatch) -> None:
    fleet, wire = Crowd(8, slow, slow), PlanMembers.wire
    first = ids(fleet.peers[:2])
    monkeypatch.setattr(PlanMembers, "wire", lambda members, _: wire(members, first.__contains__))
    fleet.run()
    assert fleet.last_of(fleet.peers[2:]) <= 1.35


def test_late_machines_catch_up() -> None:
    fleet = Crowd(8, Machine(starts_s=0.4 * COPY_S), Machine(starts_s=0.5 * COPY_S))
    assert fleet.run() <= 1.6
    assert fleet.last_of(fleet.peers[2:]) <= 1.25


def test_a_machine_that_joins_at_the_end_takes_the_time_of_one_copy() -> None:
    fleet = Crowd(8, Machine(starts_s=2.0 * COPY_S))
    assert fleet.run() <= 3.3
    assert fleet.origin_ratio <= 1.3, "of eight sources, the origin is the last to be asked"


@pytest.mark.parametrize("chunks", [1, 2, 17])
def test_an_artifact_of_few_chunks_reaches_all_machines(chunks: int) -> None:
    fleet = Crowd(6, chunks=chunks)
    assert fleet.run() * fleet.bound_s <= 1.0


# --- deaths ---------------------------------------------------------------------------------------


def test_two_of_eight_machines_die() -> None:
    fleet = Crowd(8)
    fleet.at(0.3, fleet.kill, fleet.peers[3])
    fleet.at(0.5, fleet.kill, fleet.peers[5])
    assert fleet.run() <= 1.25
    assert fleet.origin_ratio <= 1.1


def test_a_tree_survives_the_loss_of_its_root_and_of_inner_nodes() -> None:
    fleet = Crowd(40)

    def kill_places() -> None:
        [part] = fleet.origin.node.participations.values()
        order, _ = part.swarm._push.planner._trees.below(fleet.origin.id, 0)
        peers = {peer.id: peer for peer in fleet.peers}
        for place in (0, 1, 8, 39):
            fleet.kill(peers[order[place]])

    fleet.at(0.3, kill_places)
    assert fleet.run() <= 1.5
    assert fleet.origin_ratio <= 1.2


def test_the_replacement_of_a_dead_machine_is_served() -> None:
    fleet = Crowd(7, Machine(starts_s=0.6 * COPY_S))
    fleet.at(0.5, fleet.kill, fleet.peers[1])
    assert fleet.run() <= 2.0


def test_the_origin_dies_when_one_copy_is_out() -> None:
    fleet = Crowd(8)
    fleet.kill_when(fleet.origin, lambda: held_by(*fleet.peers).bit_count() == CHUNKS)
    assert fleet.run() <= 1.25
    assert not fleet.origin.alive


def test_a_machine_that_stops_in_order_loses_no_chunk() -> None:
    """The origin dies halfway, and the machines that it has just sent to leave at once."""
    fleet = Crowd(8)
    world = fleet.world
    fleet.gather()
    fleet.publish()
    world.run(lambda: world.now >= 0.5 * COPY_S, COPY_S)
    [part] = fleet.origin.node.participations.values()
    leaving = [peer for peer in fleet.peers if peer.id in part.swarm._push.relay.subscribers]
    staying = [peer for peer in fleet.peers if peer not in leaving]
    fleet.kill(fleet.origin)
    world.run(lambda: all(peer.node.owed for peer in leaving), COPY_S)  # they have noticed it
    out = held_by(*fleet.peers)
    assert out & ~held_by(*staying), "there is nothing to hand over"
    for peer in leaving:
        fleet.retire(peer)
    world.run(lambda: not any(peer.alive for peer in leaving), 3.0 * COPY_S)
    world.run(lambda: all(held_by(peer) & out == out for peer in staying), 3.0 * COPY_S)


def test_an_origin_that_stops_in_order_sends_everything_first() -> None:
    fleet = Crowd(6)
    fleet.at(0.3, fleet.retire, fleet.origin)
    assert fleet.run() <= 1.7
    assert not fleet.origin.alive


# --- misbehaving and frozen peers -----------------------------------------------------------------


def test_senders_of_bad_chunks_are_banned() -> None:
    """The origin must also send again what only they got."""
    fleet = Crowd(10, *2 * [Machine(corrupts=True)])
    assert fleet.run() <= 1.3
    assert fleet.origin_ratio <= 1.2
    assert fleet.banned == ids(fleet.peers[:2])


def test_false_claims_with_bad_chunks_do_no_lasting_harm() -> None:
    fleet = Crowd(10, *2 * [Machine(corrupts=True)])
    fleet.claiming = fleet.peers[:2]
    assert fleet.run() <= 1.5
    assert fleet.banned <= ids(fleet.claiming)


def test_false_claims_without_chunks_do_no_lasting_harm() -> None:
    fleet = Crowd(10, *2 * [Machine(stalled=True)])
    fleet.claiming = fleet.peers[:2]
    for peer in fleet.claiming:
        withhold(peer, is_chunk)
    assert fleet.run() <= 1.5 + 2.0 / fleet.bound_s, "it takes 2 s to find them out"
    assert fleet.banned <= ids(fleet.claiming)


@pytest.mark.parametrize(("starts_s", "delay_s"), [(0.1, 0.0), (0.0, WITHHELD_S)])
def test_false_claims_without_offers_do_no_lasting_harm(starts_s: float, delay_s: float) -> None:
    """If they are among the first to reach the origin, it takes all chunks to be spread already,
    and sends nothing until it serves requests."""
    fleet = Crowd(10, *2 * [Machine(stalled=True, starts_s=starts_s)])
    fleet.claiming = fleet.peers[:2]
    for peer in fleet.claiming:
        withhold(peer, follows_the_join)
    assert fleet.run() <= 1.3 + delay_s / fleet.bound_s
    assert not fleet.banned


def test_a_silent_holder_nearby_does_not_hide_one_in_another_zone() -> None:
    fleet = Crowd(
        2, Machine(rack=1, stalled=True), Machine(rack=1, starts_s=1.0), chunks=10, racks=2
    )
    fleet.claiming = fleet.peers[:1]
    withhold(fleet.peers[0], follows_the_join)
    assert fleet.run() * fleet.bound_s <= 10.0


def test_stalled_senders_are_replaced() -> None:
    fleet = Crowd(10, *2 * [Machine(stalled=True)])
    assert fleet.run() <= 1.3 + 10.0 / fleet.bound_s, "a stalled chunk is requested again in 10 s"
    assert fleet.banned <= ids(fleet.peers[:2])


@pytest.mark.parametrize(("nodes", "frozen"), [(2, 1), (3, 1), (6, 3), (10, 2)])
def test_a_plan_goes_on_without_its_frozen_machines(nodes: int, frozen: int) -> None:
    fleet = Crowd(nodes)
    for peer in fleet.peers[:frozen]:
        fleet.at(0.2, fleet.freeze, peer)
    assert fleet.run() <= 1.3 + 3.0 / fleet.bound_s
    assert fleet.origin_ratio <= 1.1
    assert fleet.banned <= ids(fleet.peers[:frozen])
