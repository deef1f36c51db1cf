"""Manifests in the virtual world: who sends them, and what happens where that one dies."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any
from unittest import mock

import pytest

from strew.discovery.announce.redirects import ANSWERED_MAX
from strew_experiments.sim import manifests
from strew_experiments.sim.fleet import SimConfig, SimFleet
from strew_experiments.sim.network import Flow, Host, Network
from strew_experiments.sim.peers import SimPeer

CHUNKS = 20
BYTES_PER_CHUNK = 720
"""So few chunks make a manifest as long as 400 real ones: it is long enough to refer callers."""

THIN = SimConfig(nodes=11, chunks=CHUNKS, size_bytes=2_000_000, rate_bytes_per_s=1e6)
FAST = SimConfig(nodes=11, chunks=CHUNKS, size_bytes=2_000_000, rate_bytes_per_s=625e6)
"""Both fleets are so small that all machines ask the origin first."""


OnSent = Callable[[SimFleet, Host], None]


def senders(
    config: SimConfig, on_sent: OnSent | None = None, bytes_per_chunk: int = BYTES_PER_CHUNK
) -> Counter[int]:
    """Spread a file, and count by host how many manifests it sent; `on_sent` is told to whom."""
    with mock.patch.object(manifests, "BYTES_PER_CHUNK", bytes_per_chunk):
        fleet = SimFleet(config)
        size_bytes = manifests.manifest_bytes_of(CHUNKS)
    found: Counter[int] = Counter()
    start = Network.start

    def counting(self: Network, source: Host, target: Host, size: float, *rest: Any) -> Flow:
        flow = start(self, source, target, size, *rest)
        if size == size_bytes:
            found[source.number] += 1
            if on_sent is not None:
                on_sent(fleet, target)
        return flow

    with mock.patch.object(Network, "start", counting):
        fleet.spread()
    assert fleet.done == fleet.wanted
    return found


def test_on_thin_links_machines_give_it_to_each_other() -> None:
    found = senders(THIN)
    assert sum(found.values()) == THIN.nodes
    assert found[0] == ANSWERED_MAX
    assert max(found.values()) <= ANSWERED_MAX


def test_one_that_takes_long_is_passed_on_while_it_arrives() -> None:
    """Nobody returns to the tracker because the machine before it is still receiving."""
    found = senders(THIN, bytes_per_chunk=75_000)
    assert found[0] == ANSWERED_MAX and sum(found.values()) == THIN.nodes


def test_over_fast_links_all_are_answered_at_once() -> None:
    found = senders(FAST)
    assert found[0] >= 0.9 * FAST.nodes


@pytest.mark.slow
def test_a_redirect_to_a_dead_machine_is_answered_later() -> None:
    killed: list[SimPeer] = []

    def kill_the_first(fleet: SimFleet, target: Host) -> None:
        """Whoever is the first to be given it dies while it is on its way."""
        if not killed:
            killed.append(next(p for p in fleet.peers if p.host is target))
            fleet.world.at(fleet.world.now, fleet.kill, killed[0])

    found = senders(THIN, kill_the_first)
    assert killed and found[killed[0].host.number] == 0
    assert sum(found.values()) == THIN.nodes
    assert found[0] == 2 * ANSWERED_MAX  # those who waited for it in vain
