"""Laws of the simulated fleet: every scenario of `strew sim`, small, with printed seeds.

What holds at every moment is watched by the simulator while these run. The limits are far
above what is reached: files of half a second, in which joining counts, judge no schedule; they
catch a fleet that stands still.
"""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import replace
from functools import cache

import pytest

from strew_experiments.sim.fleet import CHANGED_RATIO, Machine, SimConfig, SimFleet
from strew_experiments.sim.result import SimResult
from strew_experiments.sim.run import SWARM, simulate
from strew_experiments.sim.scenarios import SCENARIOS

pytestmark = pytest.mark.slow

SEEDS = (1, 2)

SMALL = SimConfig(nodes=12, chunks=60, size_bytes=60_000_000)

NODES = {"racks2": 16, "racks4": 32}
"""Enough in each rack for a group of its own."""

RATIO_MAX = {
    "flash": 1.7,
    "staggered": 1.9,
    "die10": 1.8,
    "origin-dies": 1.8,
    "origin4": 1.6,
    "origin-half": 1.5,
    "slow10": 1.5,
    "slow-up10": 6.0,
    "racks2": 2.1,
    "racks4": 5.0,
    "partition": 1.9,
    "tracker-gone": 1.7,
    "hybrid-tracker-dies": 1.7,
    "liars": 9.0,
    "latency5": 1.9,
    "update": 4.0,
    "update-half": 2.0,
    "upload": 1.8,
    "upload-slow": 1.1,
    "mirror": 2.2,
    "mirror-slow25": 1.5,
    "mirror-late": 1.4,
    "mirror-update": 2.2,
    "mirror-dies": 2.8,
}
"""The last machine's time over the scenario's bound."""

WITH_SITES = [name for name, scenario in SCENARIOS.items() if scenario.sites is not None]
"""These are run by test_site_laws."""

ORIGIN_MAX = 1.5
ORIGIN_MAX_AMONG_LIARS = 4.0

CROSSED_MAX = 1.3
"""Copies of the file into each rack but the origin's."""


def config_of(scenario: str, seed: int) -> SimConfig:
    return replace(SMALL, nodes=NODES.get(scenario, SMALL.nodes), seed=seed)


def run(scenario: str, seed: int) -> SimResult:
    return simulate(SWARM, scenario, config_of(scenario, seed)).result


@cache
def first_run(scenario: str, seed: int) -> SimResult:
    return run(scenario, seed)


def test_every_scenario_has_its_limit() -> None:
    assert RATIO_MAX.keys() == SCENARIOS.keys() - {*WITH_SITES}


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("scenario", RATIO_MAX)
def test_every_working_machine_finishes_in_time(scenario: str, seed: int) -> None:
    print(f"seed {seed}")
    result = first_run(scenario, seed)
    assert result.verified == result.wanted >= 0.8 * result.nodes
    assert 1.0 < result.ratio_to_bound < RATIO_MAX[scenario]
    is_honest = scenario != "liars"
    assert result.origin_sent_ratio < (ORIGIN_MAX if is_honest else ORIGIN_MAX_AMONG_LIARS)
    assert result.origin_sent_ratio >= (CHANGED_RATIO if "update" in scenario else 1.0)
    assert result.duplicate_ratio < 0.05
    for class_result in result.classes:
        assert class_result.ratio_to_bound > 1.0


@pytest.mark.parametrize(("nodes", "rate"), [(8, 6e6), (11, 25e4), (16, 25e4)])
def test_slow_machines_do_not_set_the_pace_of_the_others(nodes: int, rate: float) -> None:
    """Half of the machines need ten times as long."""
    config = replace(SMALL, nodes=nodes, chunks=200, size_bytes=14_000_000, seed=2, limit_s=2000.0)
    machines = [Machine() if number % 2 else Machine(0.1, 0.1) for number in range(nodes)]
    fleet = SimFleet(replace(config, rate_bytes_per_s=rate), machines)
    fleet.spread()
    assert max(peer.done_s for peer in fleet.peers[1::2]) < 3 * config.size_bytes / rate


@pytest.mark.parametrize("seed", [19, 130])
def test_the_busiest_machine_can_succeed_the_reader(seed: int) -> None:
    """With these seeds the successor joined first, and still has the most chunks to pass on."""
    assert run("mirror-dies", seed).origin_sent_ratio < 1.15


def test_the_course_does_not_depend_on_the_description_of_a_scenario() -> None:
    reworded = {"die10": replace(SCENARIOS["die10"], meaning="other words")}
    outcome = simulate(SWARM, "die10", config_of("die10", 1), scenarios=reworded)
    assert outcome.result.trace_digest == first_run("die10", 1).trace_digest


@pytest.mark.parametrize("seed", SEEDS)
def test_each_chunk_crosses_between_racks_about_once(seed: int) -> None:
    print(f"seed {seed}")
    crossed = first_run("racks2", seed).crossed_ratio
    assert crossed is not None
    assert 1.0 <= crossed <= CROSSED_MAX


@pytest.mark.parametrize("nodes", [12, pytest.param(40, marks=pytest.mark.slow)])
def test_the_course_does_not_depend_on_the_rate_of_links(nodes: int) -> None:
    """A chunk of 1 MB that a dozen links share takes 0.1 s at 1 Gbit/s and 4 s at 25 Mbit/s: what
    is waited for in seconds is not called late for that."""
    print("seed 1")
    config = replace(SMALL, nodes=nodes, chunks=100, size_bytes=112_000_000)
    quick, thin = (
        simulate(SWARM, "flash", replace(config, rate_bytes_per_s=rate)).result
        for rate in (125e6, 3.125e6)
    )
    assert thin.ratio_to_bound < 1.03 * quick.ratio_to_bound
    assert thin.origin_sent_ratio < 1.01
    assert thin.duplicate_ratio < 0.03


@pytest.mark.parametrize("seed", SEEDS)
def test_machines_with_thin_links_get_what_these_carry(seed: int) -> None:
    """A few send to each of them at once, and then thirty do: no chunk is late for that, and
    requested elsewhere too."""
    print(f"seed {seed}")
    config = SimConfig(
        nodes=30, chunks=100, size_bytes=112_000_000, rate_bytes_per_s=3.125e6, seed=seed
    )
    classes = {
        class_result.kind: class_result
        for class_result in simulate(SWARM, "slow10", config).result.classes
    }
    assert classes["slow"].ratio_to_bound < 1.25


ELSEWHERE = ("flash", "die10", "slow10", "racks2", "liars")
"""Scenarios that are run again in another process."""


@pytest.mark.parametrize("scenario", sorted(RATIO_MAX.keys() - {*ELSEWHERE}))
def test_the_same_seed_takes_the_same_course(scenario: str) -> None:
    digests = [first_run(scenario, seed).trace_digest for seed in SEEDS]
    assert run(scenario, SEEDS[0]).trace_digest == digests[0]
    assert len(set(digests)) == len(SEEDS)


def test_the_course_does_not_depend_on_string_hashes() -> None:
    """In another process, with other hashes: sets and dicts of strings in another order."""
    script = (
        "from tests.laws.test_scenario_laws import run\n"
        f"for scenario in {ELSEWHERE}: print(run(scenario, 1).trace_digest)"
    )
    process = subprocess.run(
        [sys.executable, "-c", script],
        capture_output=True,
        text=True,
        timeout=240,
        env=os.environ | {"PYTHONHASHSEED": "77", "PYTHONPATH": os.pathsep.join(sys.path)},
        check=True,
    )
    assert process.stdout.split() == [first_run(scenario, 1).trace_digest for scenario in ELSEWHERE]
