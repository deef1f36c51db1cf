"""How soon a node gets its first chunk of a large local file, beside the time to hash that file.

The tracker is on the same machine, so there is a head start only from SHARED_CORES_MIN cores on."""

import re
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from bench.harness.figures import Figure
from bench.harness.fleet import Fleet, Node, tls_of
from bench.harness.processes import Processes
from bench.harness.scratch import Bench, write_noise
from strew.client.push.head_start import LARGE_BYTES
from strew.store.ingest.ingest import read_manifest
from strew.store.ingest.scanning import scan

CASE = "head_start"
LOOK_EVERY_S = 0.1


def run(bench: Bench) -> Iterator[Figure]:
    size_bytes = max(bench.size_bytes, LARGE_BYTES)
    hashed_s, first_s = [], []
    with bench.scratch(3 * size_bytes) as folder:
        write_noise(source := folder / "source", size_bytes)
        for number in range(bench.rounds):
            bench.say(f"{CASE}: round {number + 1} of {bench.rounds}")
            began_s = time.monotonic()
            read_manifest(scan(source, None), None)
            hashed_s.append(time.monotonic() - began_s)
            with TemporaryDirectory(dir=folder) as place:
                first_s.append(_until_first_chunk(source, Path(place)))
    yield Figure(
        case=CASE,
        what="from the command to the first chunk on a node",
        unit="s",
        samples=tuple(first_s),
        floor=median(hashed_s),
        note="the floor is the time to cut and hash the file",
    )


def _until_first_chunk(source: Path, place: Path) -> float:
    with ThreadPoolExecutor(1) as pool, Processes(place) as processes:
        fleet = Fleet(processes, place)
        node = fleet.node("large")
        fleet.push(Path(__file__), "small")  # so that the tracker has loaded all that it needs
        began_s = time.monotonic()
        pushing = pool.submit(fleet.push, source, "large")
        while not _has_received(node):
            if pushing.done():
                pushing.result()
            time.sleep(LOOK_EVERY_S)
        return time.monotonic() - began_s


def _has_received(node: Node) -> bool:
    url = f"https://127.0.0.1:{node.port}/metrics"
    with urllib.request.urlopen(url, context=tls_of()) as answer:
        return bool(re.search(rb"(?m)^strew_chunk_bytes_received_total\S* [1-9]", answer.read()))
