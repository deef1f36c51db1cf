"""Every baseline in the virtual network: never before its bound, and as near to it as it should."""

from functools import partial

import pytest

from strew_experiments.sim import bounds
from strew_experiments.sim.baselines import BASELINES
from strew_experiments.sim.baselines.servers import replicated, sharded
from strew_experiments.sim.baselines.transfer import BaselineTransfer
from strew_experiments.sim.baselines.tree import tree
from strew_experiments.sim.network import Network
from strew_experiments.sim.world import World

RATE = 12.5e6
CHUNK_BYTES = 1 << 18
SEED = 20260801

NEAR = {
    "single": 1.001,
    "replicated": 1.001,
    "sharded": 1.001,
    "scatter": 1.001,
    "chain": 1.001,
    "tree": 1.001,
    "binomial": 1.0 + 1e-9,
    "bittorrent": 2.6,
    "kraken": 2.6,
}
"""Last machine against the bound, with hardly any latency: the plain ways reach theirs, the swarms
lose to queues and to copies the origin gives twice."""

IN_PARTS = {"sharded", "scatter"}
"""Their parts are not the chunks; the bound for chunks does not apply."""


class Trial:
    """A world with equal links."""

    def __init__(
        self,
        nodes: int,
        *,
        latency_s: float = 1e-6,
        seed: int = SEED,
        origin_up: float = RATE,
    ) -> None:
        self.world = World(seed)
        self.network = Network(self.world, latency_s)
        self.origin = self.network.host(origin_up, RATE)
        self.machines = [self.network.host(RATE, RATE) for _ in range(nodes)]

    def transfer(self, chunks: int) -> BaselineTransfer:
        size_bytes = chunks * CHUNK_BYTES
        return BaselineTransfer(self.network, self.origin, self.machines, size_bytes, chunks)

    def play(self, name: str, chunks: int) -> list[float]:
        return BASELINES[name].spread(self.transfer(chunks))


@pytest.mark.parametrize("name", BASELINES)
def test_no_machine_is_before_the_bounds(name: str) -> None:
    """With a single machine, with a single chunk, and with numbers that do not divide evenly."""
    for nodes, chunks in ((1, 7), (8, 1), (5, 7)):
        seconds = [time_s * (1 + 1e-6) for time_s in Trial(nodes).play(name, chunks)]
        size_bytes = chunks * CHUNK_BYTES
        assert len(seconds) == nodes
        assert min(seconds) >= bounds.line_s(size_bytes, RATE)
        assert max(seconds) >= BASELINES[name].bound_s(size_bytes, chunks, nodes, RATE)
        if name not in IN_PARTS:
            assert max(seconds) >= bounds.equal_links_s(size_bytes, chunks, nodes, RATE)


@pytest.mark.parametrize("name", BASELINES)
def test_every_machine_receives_the_file_once_and_the_last_is_near_the_bound(name: str) -> None:
    trial, size_bytes = Trial(20), 64 * CHUNK_BYTES
    bound_s = BASELINES[name].bound_s(size_bytes, 64, 20, RATE)
    assert bound_s * (1 - 1e-6) <= max(trial.play(name, 64)) <= bound_s * NEAR[name]
    received = sum(host.received_bytes for host in trial.machines)
    sent = sum(host.sent_bytes for host in [trial.origin, *trial.machines])
    assert sent == pytest.approx(received)
    assert 20 * size_bytes * (1 - 1e-9) <= received <= 20 * size_bytes * 1.1
    assert trial.origin.received_bytes == 0


@pytest.mark.parametrize("name", ["bittorrent", "kraken"])
def test_the_seed_decides_the_trace_of_a_swarm(name: str) -> None:
    first, same, other = (Trial(17, latency_s=1e-3, seed=seed) for seed in (SEED, SEED, SEED + 1))
    assert first.play(name, 20) == same.play(name, 20) != other.play(name, 20)
    assert first.world.trace_digest == same.world.trace_digest != other.world.trace_digest


def test_latency_costs_time() -> None:
    for name in sorted(BASELINES.keys() - {"binomial"}):
        near, far = max(Trial(9).play(name, 12)), max(Trial(9, latency_s=0.01).play(name, 12))
        assert far > near, name


def test_no_baseline_beats_the_bound_of_a_fast_origin() -> None:
    for name in sorted(BASELINES.keys() - {"binomial"}):
        seconds = Trial(9, origin_up=4 * RATE).play(name, 40)
        assert max(seconds) >= bounds.origin_s(40 * CHUNK_BYTES, 40, 9, RATE, 4) * (1 - 1e-6), name


def test_options_change_the_bounds_of_strategies() -> None:
    size = 12 * CHUNK_BYTES
    for start, nodes, bound_s in (
        (partial(replicated, servers=5), 11, bounds.replicated_s(size, 11, RATE, 5)),
        (partial(sharded, servers=5), 11, bounds.sharded_s(size, 11, RATE, 5)),
        (partial(tree, arity=3), 30, bounds.tree_s(size, 12, 30, RATE, 3)),
    ):
        transfer = Trial(nodes).transfer(12)
        start(transfer)
        assert max(transfer.run(bound_s)) == pytest.approx(bound_s, rel=1e-3)
