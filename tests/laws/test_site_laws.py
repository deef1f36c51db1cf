"""Laws of the simulated fleet in networks of sites: small runs, with printed seeds."""

from __future__ import annotations

from dataclasses import replace
from functools import cache

import pytest

from strew.swarm.sites.importing import START_BYTES
from strew_experiments.sim.fleet import CHANGED_RATIO, SimConfig
from strew_experiments.sim.network import Network
from strew_experiments.sim.result import SimResult
from strew_experiments.sim.run import SWARM, simulate
from strew_experiments.sim.scenarios import SCENARIOS
from strew_experiments.sim.topology import Sites
from strew_experiments.sim.world import World

pytestmark = pytest.mark.slow

SMALL = SimConfig(nodes=12, chunks=30, size_bytes=30_000_000)

WITH_SITES = [name for name, scenario in SCENARIOS.items() if scenario.sites is not None]

CHECK_EVERY_S = 0.01
ROUNDING = 1.0001


def check_links(world: World, network: Network) -> None:
    """Check now, and from now on, that no zone's link carries more than its rate."""
    for zone in network.topology.zones:
        for trunk in (zone.out, zone.into):
            rate = sum(flow.rate / flow.route.cost for flow in trunk.flows)
            assert rate <= ROUNDING * zone.bytes_per_s, zone.path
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


# --- marks ---------------------------------------------------------------------------------------

MARKED = SimConfig(nodes=9, chunks=300, size_bytes=60_000_000)
"""With 20 Mbit/s for each site, a copy takes 24 s."""

RATE = 2.5e6


def marked(scenario: str, seed: int, nodes: int = 9, **sites: object) -> SimResult:
    network = Sites(**{"rates_bytes_per_s": (RATE,), **sites})
    config = replace(MARKED, seed=seed, nodes=nodes, sites=network)
    print(f"seed {seed}")
    result = simulate(SWARM, scenario, config).result
    assert result.verified == result.wanted
    return result


SEEDS = [1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 7))]


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    "scenario",
    ["sites3", "sites-unzoned", "sites-nat", "site-late", "site-mirror", "site-entry-dies"],
)
def test_a_site_receives_one_copy_at_the_rate_of_its_link(scenario: str, seed: int) -> None:
    result = marked(scenario, seed)
    assert max(zone.entered_ratio for zone in result.zones) <= 1.05
    assert result.zones[0].entered_ratio <= 0.01
    assert max(site.ratio_to_bound for site in result.sites[1:]) <= 1.2


@pytest.mark.parametrize("seed", SEEDS)
def test_a_site_receives_the_changes_of_an_update_once(seed: int) -> None:
    entered = [zone.entered_ratio for zone in marked("site-update", seed).zones]
    second_claim = 2 * START_BYTES / MARKED.size_bytes  # two machines may begin as gateways
    assert max(entered) <= CHANGED_RATIO + second_claim


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    ("order", "zones", "rtt_s"),
    [((1, 2), "all", 0.02), ((2, 1), "all but origin", 0.15), ((1, 2), "all", 0.0002)],
)
def test_a_slow_site_delays_no_other(
    order: tuple[int], zones: str, rtt_s: float, seed: int
) -> None:
    rates = (RATE, RATE / 5, RATE)
    result = marked(
        "flash", seed, shape=(3,), rates_bytes_per_s=rates, order=order, zones=zones, rtt_s=rtt_s
    )
    _, branch, other = result.sites
    # Both share the link of the origin's site, which makes 1.2. Twelve seeds give 1.26 to 1.30.
    assert branch.ratio_to_bound <= 1.15 and other.ratio_to_bound <= 1.33
    assert result.zones[1].left_ratio <= 0.1


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("scenario", "sites"), [("flash", 3), ("flash", 5), ("site-late", 3)])
def test_a_site_with_a_thin_uplink_serves_no_other(scenario: str, sites: int, seed: int) -> None:
    down, up = (40 * RATE, RATE), (40 * RATE, RATE / 20)
    result = marked(
        scenario, seed, sites, shape=(sites,), rates_bytes_per_s=down, up_rates_bytes_per_s=up
    )
    assert max(site.ratio_to_bound for site in result.sites[1:]) <= 1.2
    assert max(zone.left_ratio for zone in result.zones[1:]) <= 0.03


@pytest.mark.parametrize("seed", SEEDS)
def test_distance_costs_round_trips_and_no_rate(seed: int) -> None:
    near, far = (
        marked("flash", seed, nodes=2, shape=(2,), rates_bytes_per_s=(5 * RATE,), rtt_s=rtt_s)
        for rtt_s in (0.02, 0.3)
    )
    assert far.seconds_last - near.seconds_last <= 12 * 0.3


@pytest.mark.parametrize("seed", SEEDS)
def test_each_boundary_of_three_levels_is_crossed_once(seed: int) -> None:
    result = marked("flash", seed, nodes=24, shape=(2, 2, 2), inner_rtts_s=(0.008, 0.0002))
    assert max(zone.entered_ratio for zone in result.zones) <= 1.06
