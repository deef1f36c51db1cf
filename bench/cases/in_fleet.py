"""One real node at full speed, in the place that it would have among 1000 machines.

It is an inner node, with encrypted links to two parents and two children (bench.cases.neighbours).
With lanes on payload threads, the main thread moves no payload. So the run gives the costs
for `strew sim --cpu-chunk` and `--cpu-gib`. Gossip and other neighbours are not included.
"""

import asyncio
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from bench.cases.relay import Spent, fetch, running_tracker, start_node
from bench.harness.figures import GIB, MIB, Figure
from bench.harness.processes import Processes
from bench.harness.scratch import Bench, write_noise
from strew.content.manifest import Manifest
from strew.net.payload.payload_loops import threads_for
from strew.store.ingest.ingest import read_manifest
from strew.store.ingest.scanning import scan

CASE = "in_fleet"

RECEIVED = "received"
MAIN_THREAD = "sim --cpu-chunk: main thread"
OTHER_THREADS = "sim --cpu-gib: other threads"


class Run(NamedTuple):
    """One transfer. Costs are for each run and GiB that was received or sent."""

    received_gbit_per_s: float
    run_mib: float
    main_ms_per_run: float
    others_s_per_gib: float


def run(bench: Bench) -> Iterator[Figure]:
    runs = []
    with bench.scratch(2 * bench.size_bytes) as folder, Processes(folder) as processes:
        write_noise(folder / "source", bench.size_bytes)
        manifest = read_manifest(scan(folder / "source", None), None)
        (folder / "manifest").write_bytes(manifest.raw)
        for number in range(bench.rounds):
            bench.say(f"{CASE}: round {number + 1} of {bench.rounds}")
            runs.append(_transfer(processes, folder, manifest))
    note = f"chunks of {manifest.size_bytes / manifest.chunk_count / MIB:.2f} MiB"
    rows = (
        (RECEIVED, "Gbit/s"),
        ("average run", "MiB"),
        (MAIN_THREAD, "CPU ms/run"),
        (OTHER_THREADS, "CPU s/GiB"),
    )
    for (what, unit), samples in zip(rows, zip(*runs, strict=True), strict=True):
        yield Figure(case=CASE, what=what, unit=unit, samples=samples, note=note)


def _transfer(processes: Processes, folder: Path, manifest: Manifest) -> Run:
    threads = str(threads_for(None).count or 1)
    with running_tracker(processes, folder) as tracker:
        settings = {"STREW_PAYLOAD_THREADS": threads}
        node = start_node(processes, folder, tracker, sys.executable, settings)
        port = node.wait_for("listening")["port"]
        files = (str(folder / "manifest"), str(folder / "source"))
        neighbours = processes.python("-m", "bench.cases.neighbours", str(port), *files)
        neighbours.wait_for("linked")
        before = Spent.by(node)
        asyncio.run(fetch(manifest, tracker, port))
        result, after = neighbours.wait_for("result"), Spent.by(node)
        processes.stop(neighbours)
        processes.stop(node)
    shutil.rmtree(folder / "data")
    main_s = after.main_s - before.main_s
    moved_bytes = manifest.size_bytes + result["sent_bytes"]
    return Run(
        8e-9 * manifest.size_bytes / result["seconds"],
        moved_bytes / result["runs"] / MIB,
        1000 * main_s / result["runs"],
        (after.all_s - before.all_s - main_s) / (moved_bytes / GIB),
    )
