"""The cost of publishing and storing, with files in the page cache.

    python bench/cases/ingest.py [--size 1G] [--folder DIR] [--json]

Each step runs in a process of its own, for its peak RSS:

* ingest: read, cut, hash and index a file;
* put: verify all its chunks and write them into a preallocated `.part` of another store. An earlier
  run warms the pages, because the first use of memory would distort the time;
* resume: hash all chunks that the `.part` is recorded to have;
* finish: set modes, fsync and rename.

`floor` is the same with bare Python: BLAKE3 and pwrite of the same chunks.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from strew.content.digest import digest_of
from strew.content.manifest import Manifest
from strew.store.disk import DiskStore
from strew_experiments.demo.measure import rss_peak_bytes

GIB = 1 << 30
BLOCK_BYTES = 4 << 20
UNITS = {"K": 1 << 10, "M": 1 << 20, "G": GIB}

Figures = dict[str, float | int | str]


def measured(name: str, size_bytes: int, work: Callable[[], object]) -> Figures:
    """Run `work` once; returns the rate in GB/s (10^9), CPU time per GiB and peak RSS."""
    wall_s, cpu_s = time.perf_counter(), time.process_time()
    work()
    wall_s, cpu_s = time.perf_counter() - wall_s, time.process_time() - cpu_s
    return {
        "figure": name,
        "size_bytes": size_bytes,
        "seconds": round(wall_s, 4),
        "gb_per_s": round(size_bytes / wall_s / 1e9, 3),
        "cpu_s_per_gib": round(cpu_s * GIB / max(size_bytes, 1), 3),
        "rss_peak_bytes": rss_peak_bytes(os.getpid()),
    }


def chunks_of(
    source: Path, manifest: Manifest
) -> Callable[[Callable[[int, memoryview], object]], None]:
    """A loop over the chunks, which are read into one buffer to keep its own cost low."""

    def for_each_chunk(take: Callable[[int, memoryview], object]) -> None:
        buffer = memoryview(bytearray(manifest.params.max_bytes))
        with source.open("rb", buffering=0) as file:
            for index in range(manifest.chunk_count):
                chunk = buffer[: manifest.length(index)]
                file.readinto(chunk)
                take(index, chunk)

    return for_each_chunk


def ingest(folder: Path) -> list[Figures]:
    store = DiskStore(folder / "publisher")
    source = folder / "source"
    return [measured("ingest", source.stat().st_size, lambda: store.ingest(source))]


def put(folder: Path) -> list[Figures]:
    source = folder / "source"
    publisher = DiskStore(folder / "publisher")
    (stored,) = publisher.artifacts()
    manifest = publisher.manifest(stored.artifact)
    store = DiskStore(folder / "node")
    for_each_chunk = chunks_of(source, manifest)
    floor_fd = os.open(folder / "floor", os.O_RDWR | os.O_CREAT)

    def bare(index: int, chunk: memoryview) -> None:
        digest_of(chunk)
        os.pwrite(floor_fd, chunk, manifest.offset(index))

    for_each_chunk(bare)  # warms the pages
    os.ftruncate(floor_fd, 0)
    os.posix_fallocate(floor_fd, 0, manifest.size_bytes)
    size_bytes = manifest.size_bytes
    results = [measured("floor: BLAKE3 and pwrite", size_bytes, lambda: for_each_chunk(bare))]
    os.close(floor_fd)
    (folder / "floor").unlink()
    results.append(measured("begin", size_bytes, lambda: store.begin(manifest, folder / "target")))
    results.append(
        measured(
            "put",
            size_bytes,
            lambda: for_each_chunk(lambda i, chunk: store.put(manifest.id, i, chunk)),
        )
    )
    store.close()
    return results


def finish(folder: Path) -> list[Figures]:
    publisher = DiskStore(folder / "publisher")
    (stored,) = publisher.artifacts()
    manifest = publisher.manifest(stored.artifact)
    store = DiskStore(folder / "node")
    size_bytes = manifest.size_bytes
    return [
        measured("resume", size_bytes, lambda: store.begin(manifest, folder / "target")),
        measured("finish", size_bytes, lambda: store.finish(manifest.id)),
        measured("verify", size_bytes, lambda: store.verify(manifest.id)),
    ]


STEPS = {"ingest": ingest, "put": put, "finish": finish}


def write_noise(path: Path, size_bytes: int) -> None:
    with path.open("wb") as file:
        for start in range(0, size_bytes, BLOCK_BYTES):
            file.write(os.urandom(min(BLOCK_BYTES, size_bytes - start)))


def in_own_process(step: str, folder: Path) -> list[Figures]:
    child = subprocess.run(
        [sys.executable, __file__, "--step", step, "--folder", str(folder)],
        check=True,
        stdout=subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
    )
    figures: list[Figures] = json.loads(child.stdout)
    return figures


def parse_size(text: str) -> int:
    return int(text[:-1]) * UNITS[text[-1]] if text[-1] in UNITS else int(text)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--size", type=parse_size, default=GIB)
    parser.add_argument("--folder", type=Path, help="where to work (default: a temporary folder)")
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--step", choices=STEPS, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.step:
        print(json.dumps(STEPS[options.step](options.folder)))
        return
    with tempfile.TemporaryDirectory(dir=options.folder) as name:
        folder = Path(name)
        write_noise(folder / "source", options.size)
        os.sync()  # otherwise these writes would slow down the measurements
        figures = [figure for step in STEPS for figure in in_own_process(step, folder)]
    for figure in figures:
        if options.json:
            print(json.dumps(figure))
        else:
            print(
                f"{figure['figure']:<26} {figure['seconds']:>9} s  {figure['gb_per_s']:>7} GB/s"
                f"  {figure['cpu_s_per_gib']:>6} CPU s/GiB"
                f"  {int(figure['rss_peak_bytes']) >> 20:>4} MiB peak"
            )


if __name__ == "__main__":
    main()
