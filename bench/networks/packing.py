"""Pushes versions of real content over shaped links, and counts the bytes on each link. Needs root.

    python -m bench.networks.packing v1/env v2/env --rate 50Mbit --rsync

Each path is pushed in turn under one NAME, to machines that have the one before. The time counts
from the start of `strew push --wait` to its end, packing included. F is the size of the content.
"""

import argparse
import asyncio
import json
import random
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from bench.harness.figures import MIB, Figure, table
from bench.harness.scratch import change
from strew.security.fleet_key import FleetKey
from strew.settings.quantity import parse_rate
from strew.store.ingest.scanning import scan
from strew_experiments.lab.config import LabConfig
from strew_experiments.lab.network import Bench, Host, open_bench
from strew_experiments.lab.ways import PUBLISHED, WAYS

KEY = FleetKey(bytes(range(32)))
PORT, RSYNC_PORT = 7300, 8873
SETTLE_S = 3.0
"""Time for the nodes to connect to each other, and to end the work of the last push."""


class Pushes:
    """A fleet on a bench. The publisher is the origin's machine, or the bench's outside one."""

    def __init__(self, bench: Bench, program: Sequence[str]) -> None:
        self._bench = bench
        self._program = program
        self._at = f"{bench.origin.address}:{PORT}"

    async def _strew(self, host: Host, *words: str) -> asyncio.subprocess.Process:
        environment = (f"STREW_FLEET_KEY={KEY.text}", f"STREW_DATA={host.folder / words[0]}")
        command = ("env", *environment, *self._program, *words, "--json")
        if words[0] == "push":
            return await self._bench.spawn(host, command, stdout=asyncio.subprocess.PIPE)
        with (host.folder / "log").open("wb") as log:
            process = await self._bench.spawn(host, command, stdout=log, stderr=log)
        while b'"listening"' not in (host.folder / "log").read_bytes():
            if process.returncode is not None:
                raise SystemExit((host.folder / "log").read_text())
            await asyncio.sleep(0.1)
        return process

    async def serve(self) -> None:
        """Start `serve`."""
        await self._strew(self._bench.origin, "serve", "--listen", self._at)

    async def start(self) -> None:
        """Start `serve` and the nodes."""
        await self.serve()
        for host in self._bench.machines:
            await self._strew(
                *(host, "node", "--listen", f"{host.address}:{PORT}", "--join", self._at),
                *("--follow", "app:*", "--into", str(host.folder / "into")),
            )

    async def push(self, path: Path, tag: int, flags: Sequence[str]) -> float:
        """Returns the time until all machines have it."""
        bench = self._bench
        await asyncio.sleep(SETTLE_S)
        bench.count_traffic()
        bench.mark()
        began_s = time.monotonic()
        push = await self._strew(
            *(bench.outside or bench.origin, "push", str(path), f"app:{tag}", "--at", self._at),
            *("--expect", str(len(bench.machines)), *flags),
        )
        output, _ = await push.communicate()
        seconds = time.monotonic() - began_s
        if push.returncode:
            raise SystemExit(f"the push failed: {json.loads(output.splitlines()[-1])}")
        return seconds

    async def check(self, path: Path) -> None:
        """Exit unless all machines have a true copy."""
        for host in self._bench.machines:
            copy = host.folder / "into" / path.name
            await _run(self._bench, host, "diff", "-rq", str(path), str(copy))


async def _run(bench: Bench, host: Host, *command: str) -> None:
    if await (await bench.spawn(host, command)).wait():
        raise SystemExit(f"{shlex.join(command)} failed")


async def _start_rsync(bench: Bench) -> str:
    """Start a daemon on the first machine, and return its address."""
    host = bench.machines[0]
    (host.folder / "rsync").mkdir()
    module = f"[to]\npath={host.folder}/rsync\nread only=no\nuse chroot=no\nuid=0\ngid=0\n"
    (host.folder / "rsyncd.conf").write_text(module)
    daemon = ("rsync", "--daemon", "--no-detach", "--config=rsyncd.conf", f"--port={RSYNC_PORT}")
    await bench.spawn(host, daemon)
    return f"rsync://{host.address}:{RSYNC_PORT}/to/"


def _figures(bench: Bench, what: str, size_bytes: int, seconds: float) -> Iterator[Figure]:
    """Yield the figures of the transfer that has just ended."""
    hosts = [*bench.hosts, *filter(None, [bench.outside])]
    most_bytes = max(max(bench.sent_bytes(host), bench.received_bytes(host)) for host in hosts)
    rows = [
        ("content", "MB", size_bytes / 1e6),
        ("busiest link", "MB", most_bytes / 1e6),
        ("time", "s", seconds),
        ("processors", "CPU s", bench.cpu_s()),
        ("peak memory", "MiB", bench.rss_peak_bytes() / MIB),
    ]
    if rate := bench.goodput_bytes_per_s:
        rows.append(("time over F/B", "times", seconds * rate / size_bytes))
    if bench.outside:
        rows.append(("publisher's link", "MB", bench.sent_bytes(bench.outside) / 1e6))
    for name, unit, value in rows:
        yield Figure(case="packing", what=f"{what}: {name}", unit=unit, samples=(value,))


def _changed_copy(path: Path, folder: Path) -> Path:
    """Copy a file or folder into `folder`, and overwrite a part of the copy's largest file."""
    subprocess.run(["cp", "-a", path, folder], check=True)
    files = (file for file in folder.rglob("*") if file.is_file() and not file.is_symlink())
    change(max(files, key=lambda file: file.stat().st_size), random.Random(0))
    return folder / path.name


async def measure(options: argparse.Namespace, program: str, folder: Path) -> list[Figure]:
    """Push all versions to one fleet of one build."""
    figures: list[Figure] = []
    config = LabConfig(
        nodes=options.nodes,
        size_bytes=3 * sum(scan(path, None).size_bytes for path in options.version),
        rate_bytes_per_s=parse_rate(options.rate),
        way=WAYS["push-outside"] if options.outside else PUBLISHED,
    )
    async with open_bench(config, folder) as bench:
        pushes = Pushes(bench, [sys.executable, "-m", "strew"] if program == "this" else [program])
        await pushes.start()
        target = await _start_rsync(bench) if options.rsync else ""
        for tag, path in enumerate(options.version, 1):
            size_bytes = scan(path, None).size_bytes or 1
            seconds = await pushes.push(path, tag, shlex.split(options.push_flags))
            figures += _figures(bench, f"{program}, version {tag}", size_bytes, seconds)
            await pushes.check(path)
            if target:
                bench.count_traffic()
                bench.mark()
                began_s = time.monotonic()
                await _run(bench, bench.origin, "rsync", "-azI", "--delete", str(path), target)
                seconds = time.monotonic() - began_s
                figures += _figures(bench, f"rsync, version {tag}", size_bytes, seconds)
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.networks.packing", description=__doc__)
    parser.add_argument("version", nargs="+", type=lambda text: Path(text).absolute())
    parser.add_argument("--nodes", type=int, default=4)
    parser.add_argument("--rate", default="50Mbit", help="of each link, or 'unlimited'")
    parser.add_argument("--outside", action="store_true", help="publish from another machine")
    parser.add_argument("--rsync", action="store_true", help="also run rsync -z to one machine")
    parser.add_argument("--push-flags", default="")
    parser.add_argument(
        "--build", default="this", help="strew programs to run in turns, with commas"
    )
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--change", action="store_true", help="add a version with 1 MB changed")
    parser.add_argument("--json", action="store_true", help="print JSON lines")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="strew-bench-") as changed:
        if options.change:
            options.version.append(_changed_copy(options.version[-1], Path(changed)))
        for program in options.rounds * options.build.split(","):
            with tempfile.TemporaryDirectory(prefix="strew-bench-") as folder:
                figures = asyncio.run(measure(options, program, Path(folder)))
            objects = (json.dumps(figure.facts()) for figure in figures)
            print(*(objects if options.json else table(figures)), sep="\n", flush=True)


if __name__ == "__main__":
    main()
