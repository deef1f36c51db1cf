"""A simulated processor limits and delays a transfer as arithmetic predicts."""

from dataclasses import replace

import pytest

from strew.errors import UsageError
from strew_experiments.sim.fleet import SimConfig
from strew_experiments.sim.processor import GIB, Costs
from strew_experiments.sim.result import SimResult
from strew_experiments.sim.run import SWARM, simulate

NODES, CHUNKS = 6, 100
FLEET = SimConfig(nodes=NODES, size_bytes=GIB // 4, chunks=CHUNKS, rate_bytes_per_s=625e6)
"""Its links take 0.43 s."""

COPIES = 1 + (NODES - 1) / NODES
"""A machine receives the file, and sends its share of the copies that the origin does not send."""


def run(config: SimConfig, costs: Costs, scenario: str = "flash") -> SimResult:
    return simulate(SWARM, scenario, replace(config, processor=costs)).result


@pytest.mark.parametrize(
    ("nodes", "costs", "expected_s"),
    [
        pytest.param(NODES, Costs(chunk_s=0.02), COPIES * CHUNKS * 0.02, id="main thread"),
        pytest.param(NODES, Costs(gib_s=16.0, cores=1), COPIES * 4.0, id="one core"),
        pytest.param(NODES, Costs(gib_s=16.0, cores=2), COPIES * 2.0, id="two cores"),
        pytest.param(
            NODES, Costs(chunk_s=0.02, gib_s=4.0), COPIES * CHUNKS * 0.02, id="side by side"
        ),
        pytest.param(1, Costs(chunk_s=0.02), CHUNKS * 0.02, id="nothing to forward"),
        pytest.param(1, Costs(gib_s=16.0), 4.0, id="a connection uses one core"),
    ],
)
def test_a_processor_that_is_the_limit_sets_the_time(
    nodes: int, costs: Costs, expected_s: float
) -> None:
    result = run(replace(FLEET, nodes=nodes), costs)
    assert expected_s <= result.seconds_last <= 1.15 * expected_s


@pytest.mark.slow
def test_a_cheap_processor_changes_almost_nothing() -> None:
    free, cheap = run(FLEET, Costs()), run(FLEET, Costs(chunk_s=0.00005, gib_s=0.2))
    assert cheap.seconds_last == pytest.approx(free.seconds_last, rel=0.02)
    assert cheap.bound_seconds == free.bound_seconds
    assert free.processor is None


def test_a_hop_takes_the_main_threads_of_both_ends() -> None:
    hop = replace(FLEET, nodes=1, size_bytes=10**6, chunks=1)
    later_s = run(hop, Costs(chunk_s=0.01)).seconds_last - run(hop, Costs()).seconds_last
    assert later_s == pytest.approx(0.02, rel=0.01)


def test_the_result_says_what_was_charged() -> None:
    charged = run(replace(FLEET, nodes=1), Costs(chunk_s=0.001, gib_s=2.0, cores=3)).processor
    assert charged is not None
    assert (charged.chunk_seconds, charged.gib_seconds, charged.cores) == (0.001, 2.0, 3)
    assert charged.main_seconds_max == pytest.approx(0.1)
    assert charged.payload_seconds_max == pytest.approx(0.5)


@pytest.mark.parametrize("scenario", ["die10", "liars", "upload", "mirror-dies"])
def test_busy_machines_finish_when_others_fail(scenario: str) -> None:
    config = SimConfig(nodes=12, size_bytes=30 * 10**6, chunks=30)
    result = run(config, Costs(chunk_s=0.005, gib_s=8.0, cores=1), scenario)
    assert result.verified >= result.wanted > 0


def test_other_strategies_are_refused_as_they_would_be_charged_nothing() -> None:
    with pytest.raises(UsageError, match="strategy chain does not support processor time"):
        simulate("chain", "flash", replace(FLEET, processor=Costs(gib_s=1.0)))


def test_a_processor_needs_a_core() -> None:
    with pytest.raises(UsageError, match="0 cores: must be from 1"):
        run(FLEET, Costs(gib_s=1.0, cores=0))
