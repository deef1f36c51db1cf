"""Laws of the simulated fleet in networks of sites: small runs, with printed seeds."""

from __future__ import annotations

from dataclasses import replace
from functools import cache

import pytest

from strew_experiments.sim.fleet import CHANGED_RATIO, SimConfig
from strew_experiments.sim.network import Network
from strew_experiments.sim.result import SimResult
from strew_experiments.sim.run import SWARM, simulate
from strew_experiments.sim.scenarios import SCENARIOS
from strew_experiments.sim.topology import Sites
from strew_experiments.sim.world import World

SMALL = SimConfig(nodes=12, chunks=30, size_bytes=30_000_000)

WITH_SITES = [name for name, scenario in SCENARIOS.items() if scenario.sites is not None]

CHECK_EVERY_S = 0.01
ROUNDING = 1.0001


def check_links(world: World, network: Network) -> None:
    """Check now, and from now on, that no zone's link carries more than its rate."""
    for zone in network.topology.zones:
        for trunk in (zone.out, zone.into):
            assert sum(flow.rate for flow in trunk.flows) <= ROUNDING * zone.bytes_per_s, zone.path
    world.at(world.now + CHECK_EVERY_S, check_links, world, network)


def run(scenario: str, config: SimConfig) -> SimResult:
    print(f"seed {config.seed}")
    return simulate(SWARM, scenario, config, began=check_links).result


@cache
def first_run(scenario: str) -> SimResult:
    return run(scenario, SMALL)


@pytest.mark.parametrize("scenario", WITH_SITES)
def test_every_working_machine_finishes_and_no_site_beats_its_bound(scenario: str) -> None:
    result = first_run(scenario)
    assert result.verified == result.wanted == sum(site.nodes for site in result.sites)
    assert result.wanted == (10 if scenario == "site-entry-dies" else 12)
    assert result.ratio_to_bound > 1.0
    assert [site.ratio_to_bound > 1.0 for site in result.sites] == [True] * 3


@pytest.mark.parametrize("scenario", WITH_SITES)
def test_a_copy_enters_every_zone_but_the_origins(scenario: str) -> None:
    zones = first_run(scenario).zones
    needed = CHANGED_RATIO if scenario == "site-update" else 1.0
    for level in {zone.level for zone in zones}:
        own, *others = [zone for zone in zones if zone.level == level]
        assert all(zone.entered_ratio >= needed for zone in others)
        entered = sum(zone.entered_ratio for zone in (own, *others))
        assert entered == pytest.approx(sum(zone.left_ratio for zone in (own, *others)))


def test_sites_behind_nat_get_every_byte_from_the_first() -> None:
    first, *others = first_run("sites-nat").zones
    assert first.left_ratio == pytest.approx(sum(zone.entered_ratio for zone in others))


def test_the_same_seed_takes_the_same_course() -> None:
    assert (
        simulate(SWARM, "regions", SMALL).result.trace_digest == first_run("regions").trace_digest
    )


@pytest.mark.parametrize("scenario", ["staggered", "die10", "update-half", "upload", "mirror"])
def test_other_scenarios_finish_behind_nat_with_loss_and_slow_racks(scenario: str) -> None:
    sites = Sites(shape=(3, 2), inner_rates_bytes_per_s=(20e6,), loss=0.0001, nat=True)
    result = run(scenario, replace(SMALL, chunks=15, size_bytes=15_000_000, sites=sites))
    assert result.verified == result.wanted >= 11
    assert result.ratio_to_bound > 1.0
