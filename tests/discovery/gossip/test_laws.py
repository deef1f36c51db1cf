"""Properties of gossip in a whole fleet, on a simulated network with a printed seed."""

from collections import Counter

import msgspec
import pytest

from strew.discovery.announce.naming import withdrawal_of
from strew.discovery.gossip import exchange, membership
from strew.discovery.gossip.gossip import PublicationAdded, Tracked
from strew.discovery.gossip.holdings import HoldingsUpdated
from strew.discovery.gossip.membership import MEMBERS_MAX
from strew.discovery.gossip.protocol import Member, MemberState, Tidings
from strew.protocol.messages import DatagramReceived, Leaving, SwarmKey, Tick
from tests.discovery.gossip.makers import held, holder, member, peer_id, publication
from tests.discovery.gossip.network import Machine, Network

COUNT = 60
IDLE_BYTES_PER_S_MAX = 1000


@pytest.fixture(params=[1, 2])
def seed(request: pytest.FixtureRequest) -> int:
    print(f"seed {request.param}")
    return int(request.param)


def deaths(machine: Machine, number: int) -> list[float]:
    """When `machine` reported the death of `number`."""
    return [at_s for at_s, peer, _ in machine.gone if peer == peer_id(number)]


def test_a_publication_reaches_all_nodes_within_a_second(seed: int) -> None:
    network = Network(COUNT, seed, loss=0.05)
    network.run(5.0)
    network.do(network.machines[3], PublicationAdded(publication(), (holder(3),)))
    network.run(1.0)
    others = [machine for machine in network.machines if machine.number != 3]
    assert all(len(machine.named) == 1 for machine in others)
    assert network.machines[3].named == []
    late_s = sorted(machine.named[0][0] - 5.0 for machine in others)
    assert late_s[len(late_s) // 2] < 0.02


@pytest.mark.slow
def test_lost_datagrams_cause_no_deaths_and_idle_traffic_stays_small(seed: int) -> None:
    network = Network(COUNT, seed, loss=0.05)
    network.run(180.0)
    assert [machine.gone for machine in network.machines] == [[]] * COUNT
    per_node = network.measured_bytes / COUNT / 180.0
    assert per_node + network.exchange_bytes / COUNT / 180.0 < IDLE_BYTES_PER_S_MAX


def test_all_nodes_know_a_death_within_15_seconds(seed: int) -> None:
    network = Network(COUNT, seed, loss=0.05)
    network.run(5.0)
    network.machines[7].up = False
    network.run(15.0)
    others = network.up()
    assert all(len(deaths(machine, 7)) == 1 for machine in others)
    assert all(len(machine.gone) == 1 for machine in others)


@pytest.mark.parametrize("unlucky", [33, 47, 74, 149, 186, 230, 267])
def test_copies_to_dead_members_do_not_count_as_sent(unlucky: int) -> None:
    """In a fleet of five a second node dies before the first death is known. When copies to dead
    members counted as sent, these seeds took longest of 300: 13.9 to 29 s. Now none takes more than
    10.5 s."""
    network = Network(5, unlucky)
    network.run(5.0 + (unlucky % 10) / 10)
    network.machines[1].up = False
    network.run(7 * unlucky % 30 / 10)
    network.machines[0].up = False
    died_s = network.now
    network.run(15.0)
    for machine in network.up():
        assert [at_s < died_s + 11.0 for at_s in deaths(machine, 0)] == [True]


@pytest.mark.slow
def test_a_restarted_node_returns_with_its_new_incarnation(seed: int) -> None:
    network = Network(COUNT, seed, loss=0.05)
    network.run(5.0)
    network.machines[7].up = False
    network.run(15.0)
    again = network.restart(7)
    network.run(5.0)
    incarnation = again.gossip.me.incarnation
    for machine in network.machines:
        if machine is not again:
            known = machine.gossip.member(peer_id(7))
            assert known is not None and known.state == MemberState.ALIVE
            assert known.incarnation == incarnation
            assert [peer for _, peer in machine.updated] == [peer_id(7)]
    assert len(again.gossip.members()) == COUNT - 1


def test_a_node_that_leaves_is_gone_at_once_and_not_dead(seed: int) -> None:
    network = Network(COUNT, seed, loss=0.05)
    network.run(5.0)
    network.do(network.machines[7], Leaving())
    network.machines[7].up = False
    network.run(2.0)
    for machine in network.up():
        assert [state for _, _, state in machine.gone] == [MemberState.LEFT]


def test_nodes_that_know_but_one_address_find_each_other(seed: int) -> None:
    network = Network(COUNT, seed, loss=0.05, cold=True)
    network.run(12.0)
    assert [len(machine.gossip.members()) for machine in network.machines] == [COUNT - 1] * COUNT


@pytest.mark.slow
def test_both_sides_of_a_partition_learn_what_they_missed(seed: int) -> None:
    network = Network(COUNT, seed)
    network.run(5.0)
    network.sides = {number: number % 2 for number in range(COUNT)}
    network.run(60.0)
    assert {len(machine.gossip.members()) for machine in network.machines} == {COUNT // 2 - 1}
    network.do(network.machines[1], PublicationAdded(publication(), (holder(1),)))
    network.run(5.0)
    assert sum(len(machine.named) for machine in network.machines) == COUNT // 2 - 1
    network.sides = {}
    network.run(30.0)
    assert {len(machine.gossip.members()) for machine in network.machines} == {COUNT - 1}
    assert sum(len(machine.named) for machine in network.machines) == COUNT - 1


@pytest.mark.slow
def test_a_withdrawn_name_does_not_return_with_nodes_that_were_away(seed: int) -> None:
    """Half of the fleet is disconnected when the name is withdrawn, and a restarted node publishes
    the old record again."""
    network = Network(COUNT, seed, loss=0.05)
    network.run(5.0)
    given = publication()
    network.do(network.machines[3], PublicationAdded(given, (holder(3),)))
    network.run(5.0)
    network.sides = {number: number % 2 for number in range(COUNT)}
    taken = withdrawal_of(given, given.version, 1000.0)
    network.do(network.machines[3], PublicationAdded(taken, (holder(3),)))
    network.run(20.0)
    again = network.restart(8)
    network.do(again, PublicationAdded(given, (holder(3),)))
    network.sides = {}
    network.run(60.0)
    for machine in network.machines:
        assert [named.publication for named in machine.gossip.names()] == [taken]


@pytest.mark.slow
def test_a_suspended_process_that_continues_declares_no_deaths(seed: int) -> None:
    network = Network(COUNT, seed, loss=0.05)
    network.run(5.0)
    stopped = network.machines[7]
    network.sides = {7: 1}
    stopped.wake_s = 1e9  # it gets no ticks
    network.run(40.0)
    assert all(deaths(machine, 7) for machine in network.machines if machine is not stopped)
    network.sides = {}
    stopped.wake_s = None
    network.do(stopped, Tick())
    network.run(20.0)
    assert stopped.gone == []
    for machine in network.machines:
        assert len(machine.gossip.members()) == COUNT - 1


@pytest.mark.slow
def test_a_flood_of_invented_members_is_bounded_and_replaces_no_real_one() -> None:
    network = Network(8, 1)
    network.run(5.0)
    victim = network.machines[2]
    liar = network.members[5]
    for start in range(0, 100_000, 10):
        invented = tuple(member(1000 + start + offset) for offset in range(10))
        event = DatagramReceived(liar.host, liar.port, Tidings(liar, invented))
        victim.gossip.handle(event, network.now)
    snapshot = victim.gossip.snapshot()
    assert snapshot.living == MEMBERS_MAX
    assert snapshot.refused > 40_000
    assert snapshot.rumours <= 2048
    true = {known.id for known in network.members if known.id != victim.gossip.me.id}
    assert true <= {known.id for known in victim.gossip.members()}


@pytest.mark.slow
def test_a_flood_of_invented_members_hides_no_death_and_delays_no_publication() -> None:
    network = Network(20, 1, loss=0.02)
    network.run(5.0)
    liar = network.members[5]
    for start in range(0, 1000, 10):
        invented = tuple(member(1000 + start + offset) for offset in range(10))
        event = DatagramReceived(liar.host, liar.port, Tidings(liar, invented))
        network.do(network.machines[start // 10 % 4], event)
    network.run(5.0)
    network.machines[7].up = False
    network.do(network.machines[3], PublicationAdded(publication(), (holder(3),)))
    network.run(1.0)
    assert all(machine.named for machine in network.up() if machine.number != 3)
    network.run(24.0)
    assert all(deaths(machine, 7) for machine in network.up())
    true = {known.id for known in network.members}
    for machine in network.up():
        assert [peer for _, peer, _ in machine.gone if peer in true] == [peer_id(7)]


def test_a_false_accuser_cannot_silence_a_member_permanently() -> None:
    network = Network(12, 3)
    network.run(5.0)
    victim = network.members[4]
    lie = Member(
        victim.id,
        victim.host,
        victim.port,
        victim.zone,
        victim.follows,
        (1 << 62) - 1,
        MemberState.DEAD,
        peer_id(5),
    )
    liar = network.members[5]
    near = msgspec.structs.replace(lie, incarnation=victim.incarnation + 50)
    for machine in network.machines:
        for claim in (lie, near):
            event = DatagramReceived(liar.host, liar.port, Tidings(liar, (claim,)))
            network.do(machine, event)
    network.run(10.0)
    for machine in network.machines:
        if machine.number != 4:
            known = machine.gossip.member(victim.id)
            assert known is not None and known.state == MemberState.ALIVE
            assert known.incarnation == victim.incarnation + 51


def test_a_restarted_node_corrects_what_others_know_of_its_holdings() -> None:
    network = Network(6, 1)
    network.run(5.0)
    before = (held(2, swarm=7, have=4), held(2, swarm=8, have=4))
    network.do(network.machines[2], HoldingsUpdated(before))
    network.run(5.0)
    again = network.restart(2)
    network.do(again, HoldingsUpdated(before[1:]))
    network.run(60.0)
    for machine in network.machines:
        assert [holding.id for _, holding in machine.gossip.holders(SwarmKey(7))] == []
        assert {holding.id for holding in machine.gossip.holdings(SwarmKey(8))} == {peer_id(2)}
    network.run(2 * exchange.PERIOD_S)
    sums = [machine.summary.holdings for machine in network.machines if machine.summary]
    assert sums == [sums[0]] * 6, "exchanges find no difference any more"


def test_the_same_seed_gives_the_same_run() -> None:
    first, second = Network(20, 5, loss=0.1), Network(20, 5, loss=0.1)
    first.run(20.0)
    second.run(20.0)
    assert first.datagram_count == second.datagram_count
    assert first.measured_bytes == second.measured_bytes


@pytest.mark.slow
def test_in_a_fleet_larger_than_the_table_each_node_knows_other_members(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(membership, "MEMBERS_MAX", 30)
    monkeypatch.setattr(exchange, "OFFERED_MAX", 15)
    network = Network(120, 1, cold=True)
    network.run(150.0)
    known = Counter(known.id for machine in network.machines for known in machine.gossip.members())
    _, *others = sorted(known.values(), reverse=True)  # the first one is the seed of all
    assert len(others) == 119 and max(others) < 60
    before = network.exchange_bytes
    network.run(60.0)
    assert (network.exchange_bytes - before) / 120 / 60.0 < 150.0  # a second and machine
    began_s = network.now
    network.do(network.machines[3], PublicationAdded(publication("app:v9"), ()))
    network.run(1.0)
    reached = [machine for machine in network.machines if machine.named]
    assert len(reached) >= 118 and network.now - began_s <= 1.0


def test_a_calm_fleet_probes_rarely_and_still_knows_a_death_in_time(seed: int) -> None:
    network = Network(12, seed)
    network.run(20.0)
    before = network.datagram_count
    network.run(30.0)
    assert (network.datagram_count - before) / 12 / 30.0 < 0.7
    network.machines[7].up = False
    network.run(15.0)
    assert all(len(deaths(machine, 7)) == len(machine.gone) == 1 for machine in network.up())


def test_exchanges_are_rare_only_while_a_tracker_answers(seed: int) -> None:
    network = Network(6, seed)
    for machine in network.machines:
        network.do(machine, Tracked(is_tracked=True))
    network.run(45.0)
    before = network.exchange_bytes
    network.run(80.0)
    assert network.exchange_bytes == before
    for machine in network.machines:
        machine.summary = None
        network.do(machine, Tracked(is_tracked=False))
    network.run(exchange.PERIOD_S * (1 + exchange.JITTER_RATIO))
    assert all(machine.summary for machine in network.machines)


def test_the_end_of_a_download_takes_one_datagram_for_each_member(seed: int) -> None:
    network = Network(12, seed)
    network.do(network.machines[2], HoldingsUpdated((held(2),)))
    network.run(20.0)
    before = network.datagram_count
    network.do(network.machines[2], HoldingsUpdated((held(2, have=4),)))
    network.run(0.01)
    assert all(machine.gossip.holdings(SwarmKey(7))[0].whole for machine in network.machines)
    network.run(0.9)
    probes = 2 * 12
    assert network.datagram_count - before <= 11 + probes
