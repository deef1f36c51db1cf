"""Scenarios: what they change, what they plan, and the bounds they name."""

from __future__ import annotations

import math
from functools import partial

import pytest

from strew.swarm.push import relay
from strew_experiments.sim import bounds
from strew_experiments.sim.fleet import Machine, SimConfig, SimFleet
from strew_experiments.sim.scenarios import SCENARIOS, is_wanted, kind_of

SMALL = SimConfig(nodes=20, chunks=30, size_bytes=30_000_000)
LINE_S = 0.24


def fleet_of(name: str, config: SimConfig = SMALL) -> SimFleet:
    scenario = SCENARIOS[name]
    return scenario.fleet(scenario.config(config))


def bound_of(name: str, config: SimConfig = SMALL) -> dict[str, float]:
    scenario = SCENARIOS[name]
    config = scenario.config(config)
    return dict(scenario.bound(config, scenario.fleet(config).machines))


def equal_s(nodes: int) -> float:
    return bounds.equal_links_s(30_000_000, 30, nodes, 125e6)


@pytest.mark.parametrize("name", SCENARIOS)
def test_every_kind_of_machine_has_its_bound(name: str) -> None:
    fleet, found = fleet_of(name), bound_of(name)
    assert {kind_of(machine) for machine in fleet.machines} == set(found)
    assert all(found[kind] >= LINE_S - 1e-9 for kind in found.keys() - {"old version"})


@pytest.mark.parametrize("name", SCENARIOS)
def test_the_fewest_machines_it_takes(name: str) -> None:
    fewest = max(SCENARIOS[name].nodes_min, SCENARIOS[name].config(SMALL).sites.racks)
    fleet = fleet_of(name, SimConfig(nodes=fewest, chunks=10, size_bytes=10_000_000))
    fleet.spread()
    assert fleet.times_s


def test_results_depend_only_on_the_seed() -> None:
    def slow(seed: int) -> list[int]:
        machines = fleet_of("slow10", SimConfig(nodes=50, seed=seed)).machines
        return [number for number, machine in enumerate(machines) if machine.down_ratio < 1]

    assert slow(1) == slow(1)
    assert slow(1) != slow(2)
    assert len(slow(1)) == 5


def test_slow_links_and_slow_uplinks() -> None:
    both = [m for m in fleet_of("slow10").machines if kind_of(m) == "slow"]
    up = [m for m in fleet_of("slow-up10").machines if kind_of(m) == "slow uplink"]
    assert [(m.up_ratio, m.down_ratio) for m in both] == [(0.25, 0.25)] * 2
    assert [(m.up_ratio, m.down_ratio) for m in up] == [(0.25, 1.0)] * 2


def test_a_slow_class_has_a_bound_of_its_own() -> None:
    found = bound_of("slow10")
    assert found[""] == pytest.approx(LINE_S)
    assert found["slow"] == pytest.approx(4 * LINE_S)


def test_slow_uplinks_are_everybodys_loss() -> None:
    """20 copies leave over 1 + 18 + 2/4 uplinks."""
    expected = pytest.approx(LINE_S * 20 / 19.5)
    assert bound_of("slow-up10") == {"": expected, "slow uplink": expected}


def test_bounds_count_those_that_are_left() -> None:
    assert bound_of("flash") == {"": pytest.approx(equal_s(20))}
    assert bound_of("die10") == {"": pytest.approx(equal_s(18))}
    assert bound_of("liars") == {"": pytest.approx(equal_s(16))}


def test_the_origins_rate_is_in_the_bound() -> None:
    round_s = LINE_S / 30
    four = math.ceil(math.log2(20 / 4 + 1)) - 1
    assert bound_of("origin4") == {"": pytest.approx(LINE_S + four * round_s)}
    assert bound_of("origin-half") == {"": pytest.approx(2 * LINE_S + 4 * round_s)}


def test_a_racks_link_may_be_the_bound() -> None:
    """Two machines in each of two racks: their link carries half of one machine's rate."""
    config = SimConfig(nodes=4, chunks=30, size_bytes=30_000_000)
    assert bound_of("racks2", config) == {"": pytest.approx(2 * LINE_S)}
    assert bound_of("racks2") == {"": pytest.approx(equal_s(20))}


def test_a_staggered_start_is_spread_evenly() -> None:
    starts_s = sorted(machine.starts_s for machine in fleet_of("staggered").machines)
    assert starts_s == pytest.approx([LINE_S / 2 * (n + 1) / 20 for n in range(20)])


def test_broken_machines_are_not_waited_for() -> None:
    machines = fleet_of("liars").machines
    assert [sum(m.corrupts for m in machines), sum(m.stalled for m in machines)] == [2, 2]
    assert sum(map(is_wanted, machines)) == fleet_of("liars").wanted == 16
    assert not is_wanted(Machine(corrupts=True))


@pytest.mark.slow
def test_a_tenth_dies_half_of_it_with_its_kernel() -> None:
    fleet = fleet_of("die10")
    fleet.spread()
    dead = [peer for peer in fleet.peers if not peer.alive]
    assert len(dead) == 2
    assert sum(not peer.host.alive for peer in dead) == 1
    assert fleet.done == fleet.wanted >= 18


def test_the_origin_dies_when_the_others_have_everything_between_them() -> None:
    fleet = fleet_of("origin-dies")
    fleet.spread()
    fleet.world.run(lambda: not fleet.origin.alive, fleet.world.now + LINE_S)
    assert not fleet.tracker.alive
    assert fleet.sent_by_origin_bytes >= SMALL.size_bytes
    assert fleet.done == 20


@pytest.mark.slow
def test_a_transfer_continues_without_its_tracker() -> None:
    fleet = fleet_of("tracker-gone")
    seen: list[bool] = []
    fleet.on_done = lambda peer: seen.append(fleet.tracker.alive)
    fleet.spread()
    assert fleet.done == 20
    assert not any(seen)


@pytest.mark.slow
def test_machines_with_the_old_version_receive_only_what_changed() -> None:
    fleet = fleet_of("update-half")
    fleet.spread()
    useful_bytes: dict[bool, list[int]] = {True: [], False: []}
    for machine, peer in zip(fleet.machines, fleet.peers, strict=True):
        [part] = peer.node.participations.values()
        useful_bytes[machine.has_old_version].append(part.swarm.traffic()["received_bytes"])
    assert useful_bytes[False] == [SMALL.size_bytes] * 10
    [changed_bytes] = set(useful_bytes[True])
    assert 0.2 <= changed_bytes / SMALL.size_bytes < 0.25
    assert bound_of("update-half") == pytest.approx({"": LINE_S, "old version": LINE_S / 5})


def test_latency() -> None:
    assert fleet_of("latency5").network.latency_s == 0.005


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "seeds", "slack_s"), [("flash", 1, 0.01), ("die10", 1, 0.01), ("liars", 8, 0.2)]
)
def test_runs_save_decisions_and_cost_little_time(
    name: str, seeds: int, slack_s: float, monkeypatch
) -> None:
    """A free processor gains nothing by runs, so this is their worst case. With liars, a transfer
    ends after 1 to 4 s of timeouts, as chance has it, so the mean of several counts."""
    config = partial(SimConfig, nodes=10, chunks=480, size_bytes=24_000_000, rate_bytes_per_s=400e6)

    def spread() -> list[SimFleet]:
        fleets = [fleet_of(name, config(seed=seed)) for seed in range(1, seeds + 1)]
        for fleet in fleets:
            fleet.spread()
        return fleets

    with_runs = spread()
    monkeypatch.setattr(relay, "RUN_CHUNKS_MAX", 1)
    pairs = list(zip(with_runs, spread(), strict=True))
    for one, without in pairs:
        assert len(one.times_s) == len(without.times_s)
        assert one.world.events < 0.85 * without.world.events
    assert sum(max(one.times_s) - max(other.times_s) for one, other in pairs) < seeds * slack_s
