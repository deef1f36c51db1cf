"""Transfers beside a flood of datagrams, or beside peers that lie."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from strew.content.reference import Address, parse_address
from strew.swarm.misbehaviour import BAD_CHUNKS_MAX
from tests.faults.hosts import Machines, bench_of
from tests.faults.liars import KINDS, Liars
from tests.faults.races import Races, until_known
from tests.support.processes import until

RATE_BYTES_PER_S = 3_000_000
"""Of each link, that of the flood too."""

LIARS = 2
RATE = "1500K"


@contextmanager
def races_of(
    count: int, size_bytes: int, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Races]:
    """An origin and so many nodes, and one more host for the flood."""
    folder = tmp_path_factory.mktemp("fleet")
    hosts = tmp_path_factory.mktemp("bench") / "hosts"
    with bench_of(count + 2, hosts, RATE_BYTES_PER_S) as bench, Machines(folder, bench) as fleet:
        origin = fleet.tracker("origin", **fleet.on(0))
        nodes = [
            fleet.member(f"n{n}", by=[origin.at], follow="app:*", **fleet.on(n))
            for n in range(1, count + 1)
        ]
        fleet.all_know(within_s=60.0)
        yield Races(fleet, nodes, size_bytes, origin.at, origin.api)


def race_in_a_flood(races: Races) -> tuple[float, float]:
    """Check one transfer; the seconds that it took, and the rate of the flood."""
    fleet = races.fleet
    assert isinstance(fleet, Machines)
    artifact = races.stage().id
    addresses = [process.at for process in fleet.machines.values()]
    flooder = fleet.bench.hosts[-1]
    before = fleet.bench.counters()[flooder.port][0]
    flood = subprocess.Popen(
        [*fleet.bench.wrapping(flooder), sys.executable, "-m", "tests.faults.flood", *addresses],
        env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
    )

    def dropped() -> float:
        return sum(m.api.metric("strew_datagrams_dropped_total") for m in races.machines)

    try:
        began_s = time.monotonic()
        until(lambda: dropped() > 1000, "the flood to arrive")
        took_s = races.finish(artifact, races.publish(artifact))
        assert flood.poll() is None
        sent = fleet.bench.counters()[flooder.port][0] - before
        flooded_bytes_per_s = sent / (time.monotonic() - began_s)
        fleet.all_know()
    finally:
        flood.kill()
        flood.wait()
    races.no_tracebacks()
    return took_s, flooded_bytes_per_s


def race_with_liars(races: Races, kind: str) -> float:
    """Check one transfer with liars of this kind; the seconds that it took."""
    fleet = races.fleet
    manifest = races.stage()
    at = parse_address(fleet.at)
    liars = [KINDS[kind](fleet.keyring, at, manifest, seed) for seed in range(LIARS)]
    failures = {m.name: m.api.metric("strew_chunk_verify_failures_total") for m in races.machines}
    victims = {m.api.json("node")["id"]: Address("127.0.0.1", m.port) for m in races.machines}
    for liar in liars:
        liar.victims = victims
    with Liars(liars):
        until_known(fleet, liars)
        until(lambda: all(liar.links > len(victims) for liar in liars), "liars to meet all")
        took_s = races.finish(manifest.id, races.publish(manifest.id))
        banned = [races.bans(machine) for machine in races.machines]
    bad = [
        machine.api.metric("strew_chunk_verify_failures_total") - failures[machine.name]
        for machine in races.machines
    ]
    print(
        f"  {took_s:.1f} s, links {[liar.links for liar in liars]}, "
        f"asked {[liar.requests for liar in liars]}, "
        f"bad chunks by victim {[int(count) for count in bad]}, bans {[len(b) for b in banned]}"
    )
    assert not races.banned_among_themselves()
    assert max(bad) <= BAD_CHUNKS_MAX * LIARS
    races.no_tracebacks()
    return took_s
