"""A machine of the same network sends datagrams to all others as fast as its link carries them:
they ignore it, still hear each other, and get their files. test_delays.py measures the cost."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.experiments.lab.root import needs_root
from tests.faults.hosts import Machines, bench_of
from tests.faults.races import Races
from tests.support.processes import until

pytestmark = [pytest.mark.slow, needs_root]

RATE_BYTES_PER_S = 3_000_000
"""Of each link, that of the flood too."""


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


def test_members_are_heard_in_a_flood(tmp_path_factory: pytest.TempPathFactory) -> None:
    with races_of(3, 8_000_000, tmp_path_factory) as races:
        race_in_a_flood(races)
