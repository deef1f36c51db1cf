"""The minimum cost of transferring a file in Python: two processes without framework and protocol.

One sends with sendfile. The other receives into a buffer, hashes each slice with BLAKE3 and writes
it into a preallocated file. At the end it flushes and renames the file.
"""

import json
import os
import socket
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from blake3 import blake3

from bench.harness.figures import GB, GIB, Figure
from bench.harness.processes import Processes
from bench.harness.scratch import Bench, write_noise
from strew.protocol.codec import SLICE_BYTES_MAX

SLICES_BYTES = (64 << 10, 256 << 10, SLICE_BYTES_MAX)
SLICE_BYTES = SLICE_BYTES_MAX
"""The slices in which chunks of a 1 GiB artifact are sent."""

SEND_BYTES = 256 << 10


@dataclass(frozen=True, slots=True)
class Bare:
    """One transfer. `written`: all bytes are verified and written to the kernel. `placed`: they are
    on disk, and the file is renamed. CPU time is that of both processes."""

    size_bytes: int
    written_s: float
    placed_s: float
    written_cpu_s: float
    placed_cpu_s: float

    @property
    def gb_per_s(self) -> float:
        return self.size_bytes / self.written_s / GB

    @property
    def cpu_s_per_gib(self) -> float:
        return self.placed_cpu_s * GIB / self.size_bytes

    @property
    def written_cpu_s_per_gib(self) -> float:
        return self.written_cpu_s * GIB / self.size_bytes


def transfer(processes: Processes, source: Path, slice_bytes: int = SLICE_BYTES) -> Bare:
    """Move a file between two fresh processes; the copy is deleted."""
    target = source.with_name("bare")
    size_bytes = source.stat().st_size
    sender = processes.python("-m", "bench.cases.floor", "send", str(source))
    port = sender.wait_for("listening")["port"]
    receiver = processes.python(
        *("-m", "bench.cases.floor", "receive"),
        *(str(port), str(size_bytes), str(target), str(slice_bytes)),
    )
    received = receiver.wait_for("result")
    sent_cpu_s = sender.wait_for("result")["cpu_s"]
    for process in (sender, receiver):
        processes.stop(process)
    target.unlink()
    return Bare(
        size_bytes=size_bytes,
        written_s=received["written_s"],
        placed_s=received["placed_s"],
        written_cpu_s=received["written_cpu_s"] + sent_cpu_s,
        placed_cpu_s=received["placed_cpu_s"] + sent_cpu_s,
    )


def figures(case: str, what: str, runs: list[Bare]) -> Iterator[Figure]:
    """The figures with which one_to_one is compared."""
    yield Figure(
        case=case,
        what=f"{what}, to written",
        unit="GB/s",
        samples=tuple(run.gb_per_s for run in runs),
    )
    yield Figure(
        case=case,
        what=f"{what}, to written, both ends",
        unit="CPU s/GiB",
        samples=tuple(run.written_cpu_s_per_gib for run in runs),
    )
    yield Figure(
        case=case,
        what=f"{what}, with fsync, both ends",
        unit="CPU s/GiB",
        samples=tuple(run.cpu_s_per_gib for run in runs),
    )


def run(bench: Bench) -> Iterator[Figure]:
    with (
        bench.scratch(2 * bench.size_bytes) as folder,
        Processes(folder) as processes,
    ):
        source = folder / "source"
        write_noise(source, bench.size_bytes)
        runs: dict[int, list[Bare]] = {size: [] for size in SLICES_BYTES}
        for number in range(bench.rounds):
            bench.say(f"floor: round {number + 1} of {bench.rounds}")
            for slice_bytes in SLICES_BYTES:
                runs[slice_bytes].append(transfer(processes, source, slice_bytes))
        for slice_bytes in SLICES_BYTES:
            yield from figures("floor", f"chunks of {slice_bytes >> 10} KiB", runs[slice_bytes])


# --- the two processes ---------------------------------------------------------------------------


def say(**facts: object) -> None:
    """One JSON line."""
    print(json.dumps({"type": "result", **facts}), flush=True)


def send(path: str) -> None:
    """Send the whole file to the first client."""
    with socket.create_server(("127.0.0.1", 0)) as server, open(path, "rb") as file:
        print(json.dumps({"type": "listening", "port": server.getsockname()[1]}), flush=True)
        connection, _ = server.accept()
        started_cpu_s = time.process_time()
        offset = 0
        with connection:
            while sent := os.sendfile(connection.fileno(), file.fileno(), offset, SEND_BYTES):
                offset += sent
        say(cpu_s=time.process_time() - started_cpu_s)


def receive(port: str, size: str, target: str, slice_size: str) -> None:
    """Receive `size` bytes."""
    size_bytes, slice_bytes = int(size), int(slice_size)
    buffer = memoryview(bytearray(slice_bytes))
    started_s, started_cpu_s = time.perf_counter(), time.process_time()
    part = os.open(target + ".part", os.O_RDWR | os.O_CREAT | os.O_TRUNC)
    os.posix_fallocate(part, 0, size_bytes)
    with socket.create_connection(("127.0.0.1", int(port))) as connection:
        for offset in range(0, size_bytes, slice_bytes):
            chunk = buffer[: min(slice_bytes, size_bytes - offset)]
            filled = 0
            while filled < len(chunk):
                filled += connection.recv_into(chunk[filled:])
            blake3(chunk).digest()
            os.pwrite(part, chunk, offset)
    written_s, written_cpu_s = time.perf_counter(), time.process_time()
    os.fsync(part)
    os.close(part)
    os.rename(target + ".part", target)
    say(
        written_s=written_s - started_s,
        placed_s=time.perf_counter() - started_s,
        written_cpu_s=written_cpu_s - started_cpu_s,
        placed_cpu_s=time.process_time() - started_cpu_s,
    )


if __name__ == "__main__":
    if sys.argv[1] == "send":
        send(*sys.argv[2:])
    else:
        receive(*sys.argv[2:])
