"""A machine behind a path that drops full packets and tells nobody, as many tunnels do."""

from __future__ import annotations

from pathlib import Path

import pytest

from strew_experiments.lab import namespaces
from strew_experiments.lab.network import CARD
from tests.experiments.lab.root import needs_root
from tests.faults.hosts import Machines, bench_of
from tests.support.members import make_file

pytestmark = [pytest.mark.system, pytest.mark.slow]

SIZE_BYTES = 4_000_000
WITHIN_S = 30.0


@needs_root
def test_files_come_and_go_over_a_path_that_drops_full_packets(tmp_path: Path) -> None:
    with bench_of(3, tmp_path / "bench") as bench:
        for host in bench.hosts:  # packets are handed on one by one, so that each is measured
            namespaces.run_batch("ip", [f"link set {CARD} gso_max_segs 1"], host.namespace)
        folder = tmp_path / "fleet"
        folder.mkdir()
        with Machines(folder, bench) as machines:
            narrow = [f"link set {bench.hosts[1].port} mtu 1400"]
            namespaces.run_batch("ip", narrow, machines._switch)
            tracker = machines.tracker("tracker", **machines.on(0))
            behind = machines.member("behind", by=[tracker.at], follow="app:*", **machines.on(1))
            beside = machines.member("beside", by=[tracker.at], follow="app:*", **machines.on(2))
            machines.all_know()
            first = make_file(folder / "published/first", SIZE_BYTES)
            artifact = machines.publish(first, "app:1", tracker)
            behind.has(first, artifact, within_s=WITHIN_S)
            second = make_file(folder / "published/second", SIZE_BYTES, seed=2)
            artifact = machines.publish(second, "app:2", behind)
            beside.has(second, artifact, within_s=WITHIN_S)
