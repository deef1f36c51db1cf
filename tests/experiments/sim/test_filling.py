"""Fleets whose origin is still being filled."""

from __future__ import annotations

from dataclasses import replace

import pytest

from strew_experiments.sim.filling import KEY, MirrorFleet, UploadFleet
from strew_experiments.sim.fleet import Machine, SimConfig
from strew_experiments.sim.peers import SimPeer

pytestmark = pytest.mark.slow

CHUNK_BYTES = 140_000
SMALL = SimConfig(nodes=8, chunks=150, size_bytes=150 * CHUNK_BYTES, rate_bytes_per_s=12.5e6)
LINE_S = SMALL.size_bytes / SMALL.rate_bytes_per_s


@pytest.mark.parametrize("trackerless", [False, True])
def test_an_upload_reaches_all_machines_in_the_time_of_one_link(trackerless: bool) -> None:
    config = replace(SMALL, chunks=950, size_bytes=128 << 20, trackerless=trackerless)
    fleet = UploadFleet(config)
    fleet.spread()
    assert max(fleet.times_s) <= 1.06 * config.size_bytes / config.rate_bytes_per_s
    assert fleet.origin.sent_bytes <= 1.02 * config.size_bytes
    assert fleet.publisher.sent_bytes == config.size_bytes


def test_gossip_alone_brings_the_notice_to_those_that_follow() -> None:
    fleet = UploadFleet(replace(SMALL, trackerless=True))
    fleet.spread()
    assert max(fleet.times_s) < 1.25 * LINE_S
    assert fleet.publisher.sent_bytes == SMALL.size_bytes


@pytest.mark.parametrize("source_ratio", [0.1, 0.001])
def test_a_slow_source_is_no_fault_of_any_machine(source_ratio: float) -> None:
    """With 0.001 a chunk takes 11 s, longer than any timeout."""
    chunks = 40 if source_ratio == 0.1 else 4
    config = replace(
        SMALL,
        nodes=26 if chunks == 40 else 3,
        chunks=chunks,
        size_bytes=chunks * CHUNK_BYTES,
        source_ratio=source_ratio,
    )
    fleet = UploadFleet(config)
    reasons: set[str] = set()
    for peer in fleet.peers:
        peer.on_stored = lambda peer: reasons.add(peer.node.participations[KEY].reason)
    fleet.spread()
    assert reasons == {""}
    assert fleet.origin.sent_bytes == fleet.publisher.sent_bytes == config.size_bytes
    assert not any(peer.node.book.bans(fleet.world.now) for peer in (fleet.origin, *fleet.peers))
    assert fleet.origin.node.participations[KEY].swarm.snapshot()["plan_version"] == 1


@pytest.mark.parametrize("starts_s", [0.15 * LINE_S, 1.5 * LINE_S])
def test_a_late_reader_gets_its_first_chunk_at_once_and_never_waits_long(starts_s: float) -> None:
    fleet = MirrorFleet(SMALL, [Machine(starts_s=starts_s), *[Machine()] * (SMALL.nodes - 1)])
    readable_s: list[float] = []

    def note(peer: SimPeer) -> None:
        have = peer.node.participations[KEY].swarm.have
        count = next(have.missing(), SMALL.chunks) - len(readable_s)
        readable_s.extend([fleet.world.now - starts_s] * count)

    fleet.peers[0].on_stored = note
    fleet.spread()
    waits_s = [b - a for a, b in zip([0.0, *readable_s], readable_s, strict=False)]
    assert max(waits_s) < 0.2 * LINE_S
    assert readable_s[-1] < 1.15 * LINE_S
