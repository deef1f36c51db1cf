"""Zones, the routes between them, and how flows share their links."""

from __future__ import annotations

import math
import random
from dataclasses import replace

import pytest

from strew.errors import UsageError
from strew_experiments.sim.network import Flow, Network
from strew_experiments.sim.topology import FAR_COST, SITE_QUEUE_S, Sites, sites_topology
from strew_experiments.sim.world import World

RATE, LATENCY_S = 100e6, 0.0001
THREE = Sites(shape=(3,), rates_bytes_per_s=(10e6,))


def network_of(sites: Sites) -> Network:
    return Network(World(1), LATENCY_S, sites_topology(sites, RATE, LATENCY_S))


def start(network: Network, source: int, target: int, up: float = RATE) -> Flow:
    """A flow between new hosts in these racks."""
    hosts = network.host(up, RATE, source), network.host(RATE, RATE, target)
    return network.start(*hosts, 1e9, lambda flow: None)


def payload_rates(*flows: Flow) -> list[float]:
    return [flow.rate / flow.route.cost for flow in flows]


def test_the_highest_boundary_sets_the_delay() -> None:
    sites = Sites(shape=(2, 2, 2), rtt_s=0.08, inner_rtts_s=(0.004, 0.001))
    topology = network_of(sites).topology
    assert topology.name_of(6) == "region1/site1/rack0"
    delays_s = [topology.route(0, rack).latency_s for rack in (0, 1, 2, 4)]
    assert delays_s == [LATENCY_S, 0.0005, 0.002, 0.04]


def test_a_site_behind_nat_is_open_only_to_itself() -> None:
    route = network_of(Sites(shape=(3, 2), nat=True)).topology.route
    assert route(2, 0).is_open and route(2, 3).is_open
    assert not route(0, 2).is_open and not route(2, 4).is_open


def test_flows_share_a_link_and_each_direction_has_its_own_rate() -> None:
    network = network_of(THREE)
    first, second, back = start(network, 0, 1), start(network, 0, 2), start(network, 1, 0)
    assert payload_rates(first, second, back) == pytest.approx([5e6, 5e6, 10e6])
    network.stop(second)
    assert payload_rates(first) == pytest.approx([10e6])


def test_what_a_flow_cannot_use_goes_to_the_others() -> None:
    network = network_of(replace(THREE, rates_bytes_per_s=(10e6, 2e6, 10e6)))
    quick, to_branch = start(network, 0, 2), start(network, 0, 1)
    from_slow_host = start(network, 0, 2, up=FAR_COST * 1e6)
    assert payload_rates(quick, to_branch, from_slow_host) == pytest.approx([7e6, 2e6, 1e6])


def test_loss_caps_each_connection_between_sites_only() -> None:
    network = network_of(replace(THREE, shape=(2, 2), rtt_s=0.1, loss=0.015))
    rates = payload_rates(*[start(network, 0, rack) for rack in (2, 2, 1)])
    assert rates == pytest.approx([144_800, 144_800, RATE])


@pytest.mark.parametrize(("rack", "seconds"), [(0, 1.0), (1, 1.038)])
def test_payload_for_another_site_takes_more_of_a_machines_link(rack: int, seconds: float) -> None:
    network = network_of(replace(THREE, rates_bytes_per_s=(10 * RATE,)))
    source, target = network.host(RATE, RATE), network.host(RATE, RATE, rack)
    ended_s = []
    network.start(source, target, RATE, lambda flow: ended_s.append(network.world.now))
    network.world.run(lambda: bool(ended_s), 2.0)
    assert ended_s == pytest.approx([seconds], abs=0.001)
    assert target.received_bytes == pytest.approx(RATE)


def test_messages_wait_at_a_full_link_in_its_direction_only() -> None:
    network = network_of(THREE)
    flow = start(network, 0, 1)
    assert network.transit_s(flow.source, flow.target) == pytest.approx(0.03 + SITE_QUEUE_S)
    assert network.transit_s(flow.target, flow.source) == pytest.approx(0.03)


@pytest.mark.parametrize("seed", range(3))
def test_no_link_is_overloaded_and_every_flow_has_a_full_one(seed: int) -> None:
    print(f"seed {seed}")
    rng = random.Random(seed)
    rates = (10e6, 2e6, math.inf, 7e6)
    network = network_of(
        Sites(shape=(4, 3), rates_bytes_per_s=rates, inner_rates_bytes_per_s=(5e6,))
    )
    flows: list[Flow] = []
    for _ in range(300):
        if len(flows) > rng.randrange(60):
            network.stop(flows.pop(rng.randrange(len(flows))))
        else:
            flows.append(start(network, *rng.sample(range(12), 2)))
        for flow in flows:
            loads = [sum(f.rate for f in t.flows) / t.bytes_per_s for t in flow.route.trunks]
            assert 0.99 < max(loads) < 1.0001


@pytest.mark.parametrize(
    ("sites", "message"),
    [
        (Sites(nat=True), "has no sites"),
        (Sites(shape=(3, 0)), "sites 3x0"),
        (Sites(shape=(2, 2, 2, 2)), "at most 3 levels"),
        (replace(THREE, rates_bytes_per_s=(1.0,) * 4), "more rates than sites"),
        (replace(THREE, rates_bytes_per_s=(0.0,)), "above 0"),
        (replace(THREE, inner_rates_bytes_per_s=(1e6,)), "have no racks"),
        (replace(THREE, rtt_s=60.0), "round trip 60 s"),
        (replace(THREE, loss=math.nan), "site loss nan"),
        (replace(THREE, order=(3,)), "does not exist"),
    ],
)
def test_impossible_networks_are_refused(sites: Sites, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        sites.check()
