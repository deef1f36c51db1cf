"""A node that receives two streams and forwards both at the same time.

The peers (bench.cases.peers) are counted separately. The floor is the same work in bare threads,
two for each pair of connections: one receives, hashes and writes, and one sends from the file. Its
file is allocated before the clock starts, which strew cannot do, and it does not encrypt.
"""

import asyncio
import json
import os
import queue
import shutil
import signal
import socket
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import NamedTuple, Self

import aiohttp
from blake3 import blake3

from bench.cases.peers import Frames, runs_of
from bench.harness.figures import GIB, MIB, Figure
from bench.harness.fleet import KEY, Fleet, client_of
from bench.harness.processes import Process, Processes
from bench.harness.scratch import Bench, write_noise
from strew.content.manifest import Manifest
from strew.content.reference import Address
from strew.net.payload.payload_loops import threads_for
from strew.protocol.codec import (
    CHUNK_HEADER_BYTES,
    SLICE_BYTES_MAX,
    ChunkHeader,
    unpack_chunk_header,
)
from strew.protocol.streams import TREES
from strew.store.ingest.ingest import read_manifest
from strew.store.ingest.scanning import scan
from strew.store.system.cores import available_cores

CASE = "relay"
Written = queue.SimpleQueue[ChunkHeader]


class Spent(NamedTuple):
    """The user and system time of a process so far."""

    all_s: float
    main_s: float
    """That of its main thread."""

    @classmethod
    def by(cls, process: Process) -> Self:
        # utime and stime follow the command, which can contain spaces (proc_pid_stat(5))
        stat = Path(f"/proc/{process.pid}/task/{process.pid}/stat").read_text()
        ticks = sum(map(int, stat.rpartition(")")[2].split()[11:13]))
        return cls(process.cpu_s(), ticks / os.sysconf("SC_CLK_TCK"))


class Run:
    """One transfer. The rate is that of one direction, and costs are for each GiB that was
    received or sent."""

    def __init__(
        self, manifest: Manifest, relay: Process, before: Spent, ends: tuple[Process, Process]
    ) -> None:
        results = sources, sinks = [end.wait_for("result") for end in ends]
        seconds = sinks["ended_s"] - sources["began_s"]
        moved_gib = 2 * manifest.size_bytes / GIB
        self.gib_per_s = manifest.size_bytes / GIB / seconds
        self.cpu_s_per_gib = (Spent.by(relay).all_s - before.all_s) / moved_gib
        self.peers_cpu_s_per_gib = sum(result["cpu_s"] for result in results) / moved_gib
        self.peak_bytes = relay.rss_peak_bytes()


def run(bench: Bench) -> Iterator[Figure]:
    ways: dict[str, tuple[str, dict[str, str]] | None] = {
        "bare threads": None,
        "strew, one loop": (sys.executable, {"STREW_PAYLOAD_THREADS": "0"}),
        "strew, payload threads": (
            sys.executable,
            {"STREW_PAYLOAD_THREADS": str(threads_for(None).count or 1)},
        ),
        "strew": (sys.executable, {}),
        **{f"strew with {python}": (str(python), {}) for python in bench.against},
    }
    runs: dict[str, list[Run]] = {way: [] for way in ways}
    with bench.scratch(3 * bench.size_bytes) as folder, Processes(folder) as processes:
        source = folder / "source"
        write_noise(source, bench.size_bytes)
        manifest = read_manifest(scan(source, None), None)
        (folder / "manifest").write_bytes(manifest.raw)
        for number in range(bench.rounds):
            bench.say(f"{CASE}: round {number + 1} of {bench.rounds}")
            for way, node in ways.items():
                if node is None:
                    runs[way].append(_bare(processes, folder, manifest))
                else:
                    runs[way].append(_strew(processes, folder, manifest, *node))
    for way, found in runs.items():
        yield from _figures(way, found, runs["bare threads"] if ways[way] is not None else None)


def _figures(way: str, found: list[Run], floor: list[Run] | None) -> Iterator[Figure]:
    name = f"{available_cores()} cores, {way}"
    yield Figure(
        case=CASE,
        what=f"{name}: in each direction",
        unit="GiB/s",
        samples=tuple(sample.gib_per_s for sample in found),
        floor=median(sample.gib_per_s for sample in floor) if floor else None,
    )
    yield Figure(
        case=CASE,
        what=f"{name}: relay",
        unit="CPU s/GiB",
        samples=tuple(sample.cpu_s_per_gib for sample in found),
        floor=median(sample.cpu_s_per_gib for sample in floor) if floor else None,
    )
    yield Figure(
        case=CASE,
        what=f"{name}: peers",
        unit="CPU s/GiB",
        samples=tuple(sample.peers_cpu_s_per_gib for sample in found),
    )
    yield Figure(
        case=CASE,
        what=f"{name}: peak RSS of the relay",
        unit="MiB",
        samples=tuple(sample.peak_bytes / MIB for sample in found),
        mark=80 if floor else None,
    )


def _ends(processes: Processes, folder: Path, way: str, port: int) -> tuple[Process, Process]:
    """Sources and sinks."""
    rest = (way, str(port), str(folder / "manifest"), str(folder / "source"))
    sinks = processes.python("-m", "bench.cases.peers", "sinks", *rest)
    return processes.python("-m", "bench.cases.peers", "sources", *rest), sinks


def _bare(processes: Processes, folder: Path, manifest: Manifest) -> Run:
    target = folder / "bare"
    relay = processes.python("-m", "bench.cases.relay", str(folder / "manifest"), str(target))
    port = relay.wait_for("listening")["port"]
    before = Spent.by(relay)
    ends = _ends(processes, folder, "bare", port)
    found = Run(manifest, relay, before, ends)
    for process in (*ends, relay):
        processes.stop(process)
    target.unlink()
    return found


def _strew(
    processes: Processes, folder: Path, manifest: Manifest, python: str, settings: dict[str, str]
) -> Run:
    """A node that fetches the artifact, with a tracker in a process of its own."""
    with running_tracker(processes, folder) as tracker:
        relay = start_node(processes, folder, tracker, python, settings)
        port = relay.wait_for("listening")["port"]
        before = Spent.by(relay)
        ends = _ends(processes, folder, "strew", port)
        asyncio.run(fetch(manifest, tracker, port))
        found = Run(manifest, relay, before, ends)
        for process in (*ends, relay):
            processes.stop(process)
    shutil.rmtree(folder / "data")
    return found


@contextmanager
def running_tracker(processes: Processes, folder: Path) -> Iterator[int]:
    """Run the tracker of a new fleet, and yield its port."""
    fleet = Fleet(processes, folder)
    yield fleet.address.port
    processes.stop(fleet.serve)
    shutil.rmtree(folder / "serve")


def start_node(
    processes: Processes, folder: Path, tracker: int, python: str, settings: dict[str, str]
) -> Process:
    """Start a node that joins the tracker at this port."""
    return processes.start(
        *(python, "-m", "strew", "node", "--listen", "127.0.0.1:0"),
        *("--join", f"127.0.0.1:{tracker}", "--data", str(folder / "data")),
        "--json",
        STREW_FLEET_KEY=KEY.text,
        **settings,
    )


async def fetch(manifest: Manifest, tracker: int, port: int) -> None:
    """Upload the manifest to the tracker, and let the node fetch the artifact."""
    async with aiohttp.ClientSession() as session:
        at_tracker = client_of(session, Address("127.0.0.1", tracker))
        await at_tracker.put_manifest(manifest.id, manifest.raw)
        await client_of(session, Address("127.0.0.1", port)).fetch(manifest.id)


# --- the floor -----------------------------------------------------------------------------------


def relay_bare(manifest: Manifest, target: str) -> None:
    """Forward all chunks from TREES connections to as many others."""
    fd = os.open(target, os.O_RDWR | os.O_CREAT)
    os.posix_fallocate(fd, 0, manifest.size_bytes)
    ends: dict[tuple[int, int], socket.socket] = {}
    with socket.create_server(("127.0.0.1", 0), backlog=2 * TREES) as server:
        print(json.dumps({"type": "listening", "port": server.getsockname()[1]}), flush=True)
        while len(ends) < 2 * TREES:
            connection, _ = server.accept()
            is_source, number = connection.recv(2, socket.MSG_WAITALL)
            ends[is_source, number] = connection
    for connection in ends.values():
        connection.sendall(b"!")
    threads = []
    for number in range(TREES):
        count = len(runs_of(manifest, number))
        written: Written = queue.SimpleQueue()
        for work, end in ((receive, ends[1, number]), (send, ends[0, number])):
            threads.append(threading.Thread(target=work, args=(end, fd, manifest, count, written)))
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    signal.pause()


def receive(end: socket.socket, fd: int, manifest: Manifest, count: int, written: Written) -> None:
    """Hash and write each slice. Complete runs are forwarded."""
    buffer = memoryview(bytearray(SLICE_BYTES_MAX))
    while count:
        header = unpack_chunk_header(end.recv(CHUNK_HEADER_BYTES, socket.MSG_WAITALL))
        data, filled = buffer[: header.slice_bytes], 0
        while filled < len(data):
            filled += end.recv_into(data[filled:], 0, socket.MSG_WAITALL)
        blake3(data).digest()
        os.pwrite(fd, data, manifest.offset(header.chunk) + header.offset)
        if header.offset + header.slice_bytes == header.total:
            written.put(header)
            count -= 1


def send(end: socket.socket, fd: int, manifest: Manifest, count: int, written: Written) -> None:
    """Send what `receive` has written."""
    for _ in range(count):
        Frames(end).push(fd, manifest, [written.get().indexes])


if __name__ == "__main__":
    relay_bare(Manifest.parse(Path(sys.argv[1]).read_bytes()), sys.argv[2])
