"""Measures `strew push --wait` of a large file on a disk, beside its slowest resource. Needs root.

    python -m bench.networks.large_push --size 5G --rate 5Gbit --memory 1G

The command runs beside the tracker, and one node is behind the link. The file is not in the page
cache at first. Each round also measures the disk and the processor alone, and repeats the push with
a limit on each process's memory, which includes its page cache.
"""

import argparse
import asyncio
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from bench.harness.figures import GIB, MIB, Figure
from bench.harness.fleet import KEY
from bench.harness.scratch import write_noise
from strew.content.chunker import cut, params_for
from strew.content.digest import digest_of
from strew.settings.quantity import parse_rate, parse_size
from strew.store.system.cores import available_cores, own_groups
from strew.store.system.posix import start_writing
from strew_experiments.lab.config import LabConfig
from strew_experiments.lab.memory import all_warmed
from strew_experiments.lab.network import open_bench

PIECE_BYTES = 128 << 10


def _uncache(path: Path) -> None:
    os.sync()
    with path.open("rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def disk_s(source: Path) -> float:
    """The time to read the file once, and to write and flush two copies."""
    _uncache(source)
    began_s, block = time.monotonic(), memoryview(bytearray(8 * MIB))
    with ExitStack() as stack:
        file = stack.enter_context(source.open("rb", 0))
        copies = [stack.enter_context(tempfile.TemporaryFile(dir=source.parent)) for _ in range(2)]
        while count := file.readinto(block):
            for copy in copies:
                copy.write(block[:count])
                start_writing(copy.fileno())
        for copy in copies:
            os.fsync(copy.fileno())
        return time.monotonic() - began_s


def processor_s(source: Path) -> float:
    """The time that all cores need to cut and hash the file, and twice to send it encrypted, hash
    it and write it. Its first GiB stands for the rest."""
    size_bytes, cipher, nonce = source.stat().st_size, AESGCM(bytes(16)), bytes(12)
    began_s, done_bytes = time.process_time(), 0
    with ExitStack() as stack:
        server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        sender = stack.enter_context(socket.create_connection(server.getsockname()))
        receiver = stack.enter_context(server.accept()[0])
        copies = stack.enter_context(tempfile.TemporaryFile(dir=source.parent))
        for _, chunk in cut(stack.enter_context(source.open("rb", 0)), params_for(size_bytes)):
            digest_of(chunk)
            for start in 2 * list(range(0, len(chunk), PIECE_BYTES)):
                sender.sendall(sent := cipher.encrypt(nonce, chunk[start:][:PIECE_BYTES], None))
                piece = cipher.decrypt(nonce, receiver.recv(len(sent), socket.MSG_WAITALL), None)
                digest_of(piece)
                copies.write(piece)
            if (done_bytes := done_bytes + len(chunk)) >= GIB:
                break
        return (time.process_time() - began_s) * size_bytes / done_bytes / available_cores()


@contextmanager
def _memory_limit(limit_bytes: int) -> Iterator[list[str]]:
    """The words that run a command with this much memory; 0 is no limit."""
    own = own_groups("memory")[0]
    if not limit_bytes or not (own / "memory.limit_in_bytes").exists():
        yield ["systemd-run", "-q", "--scope", f"-pMemoryMax={limit_bytes}"] if limit_bytes else []
        return
    group = Path(tempfile.mkdtemp(prefix="strew-bench-", dir=own))
    try:
        (group / "memory.limit_in_bytes").write_text(str(limit_bytes))
        yield ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs")]
    finally:
        group.rmdir()


async def push_s(source: Path, config: LabConfig, folder: Path, limits: list[list[str]]) -> float:
    """The time of the command in a new fleet. `limits` has the first words of three processes."""
    async with open_bench(config, folder) as bench:
        first, second = bench.machines
        at = f"{first.address}:7300"

        async def start(name: str, *words: str) -> asyncio.subprocess.Process:
            host, limit = second if name == "node" else first, limits.pop()
            settings = ("env", f"HOME={host.folder}", f"STREW_FLEET_KEY={KEY.text}")
            enter = ("nsenter", f"--net=/run/netns/{host.namespace}")  # it keeps /sys/fs/cgroup
            command = (*limit, *enter, *settings, sys.executable, "-m", "strew", name, *words)
            return await asyncio.create_subprocess_exec(
                *command,
                "--json",
                cwd=host.folder,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
            )

        running = []
        for words in (
            ("serve", "--listen", at),
            ("node", "--join", at, "--follow", "app:*", "--into", "into"),
        ):
            running.append(process := await start(*words))
            assert process.stdout is not None
            await process.stdout.readline()
        _uncache(source)
        began_s = time.monotonic()
        push = await start("push", str(source), "app:1", "--at", at, "--wait", "--expect", "1")
        printed, _ = await push.communicate()
        seconds = time.monotonic() - began_s
        for process in running:
            process.terminate()
            await process.communicate()
        compare = await asyncio.create_subprocess_exec("cmp", source, second.folder / "into/file")
        if await compare.wait() or push.returncode:
            raise SystemExit(f"the push has failed: {printed[-2000:].decode(errors='replace')}")
        return seconds


def _round(source: Path, options: argparse.Namespace) -> dict[str, float]:
    times = {"link": options.size / options.rate, "disk": disk_s(source)}
    times["processor"] = processor_s(source)
    slowest_s = max(times.values())
    for name, limit_bytes in (("push", 0), ("limited push", options.memory)):
        with ExitStack() as stack:
            limits = [stack.enter_context(_memory_limit(limit_bytes)) for _ in range(3)]
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=source.parent)))
            config = LabConfig(nodes=2, rate_bytes_per_s=int(options.rate), on_disk=True)
            times[name] = asyncio.run(push_s(source, config, folder, limits))
    ratios = times["push"] / slowest_s, times["limited push"] / times["push"]
    return times | {"over the slowest": ratios[0], "limited over push": ratios[1]}


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m bench.networks.large_push", description=__doc__
    )
    parser.add_argument("--size", type=parse_size, default="5G")
    parser.add_argument("--rate", type=parse_rate, default="5Gbit")
    parser.add_argument("--memory", type=parse_size, default="1G")
    parser.add_argument("--folder", default="/var/tmp", help="on the disk (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--json", action="store_true", help="print JSON lines")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="strew-bench-", dir=options.folder) as folder,
        all_warmed(),
    ):
        write_noise(source := Path(folder, "file"), options.size)
        rounds = [_round(source, options) for _ in range(options.rounds)]
    facts = {name: (getattr(options, name),) for name in ("size", "rate", "memory")}
    for name, values in (
        {key: tuple(one[key] for one in rounds) for key in rounds[0]} | facts
    ).items():
        unit = "" if "over" in name or name in facts else "s"
        figure = Figure(case="large push", what=name, unit=unit, samples=values)
        print(
            json.dumps(figure.facts()) if options.json else f"{name}: {median(values):.2f} {unit}"
        )


if __name__ == "__main__":
    main()
