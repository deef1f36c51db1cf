"""How much of a large folder a command has read when its first chunk leaves: for a push, for an
update of every file, and for `strew cp`.

All runs on this machine, so the first chunk has left when loopback has carried `FIRST_BYTES`."""

import os
import random
import re
import shutil
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.harness.figures import GIB, MIB, Figure
from bench.harness.fleet import PUSH_WITHIN_S, Fleet
from bench.harness.processes import Process, Processes
from bench.harness.scratch import Bench, write_noise

CASE = "one_pass"
FILES, SIZE_BYTES = 4, 4 * GIB
FIRST_BYTES, LOOK_EVERY_S = MIB, 0.002

CHANGED_BYTES, CHANGED_EVERY_BYTES = 8 * MIB, 64 * MIB
"""The update rewrites the end of each stretch of this length."""

RSH = '#!/bin/sh\nshift; cd "$(dirname "$0")"; PATH="$PWD:$PATH" exec "$@"\n'


def run(bench: Bench) -> Iterator[Figure]:
    builds = [sys.executable, *map(str, bench.against)]
    shares = defaultdict[tuple[str, str], list[float]](list)
    seconds = shares.copy()
    with bench.scratch(4 * SIZE_BYTES) as folder:
        (source := folder / "model").mkdir()
        for number in range(FILES):
            write_noise(source / f"part-{number}", SIZE_BYTES // FILES, seed=number)
        for number in range(bench.rounds * len(builds)):
            bench.say(f"{CASE}: round {number + 1} of {bench.rounds * len(builds)}")
            python = builds[number % len(builds)]
            with TemporaryDirectory(dir=folder) as place:
                for way, share, taken_s in _measure(source, Path(place), python, number):
                    shares[python, way].append(100 * share)
                    seconds[python, way].append(taken_s)
    for (python, way), samples in shares.items():
        what = way if python == sys.executable else f"{way} with {python}"
        read, taken = tuple(samples), tuple(seconds[python, way])
        yield Figure(case=CASE, what=f"{what}: read at first", unit="%", samples=read, mark=5)
        yield Figure(case=CASE, what=f"{what}: whole command", unit="s", samples=taken)


def _measure(
    source: Path, place: Path, python: str, seed: int
) -> Iterator[tuple[str, float, float]]:
    with Processes(place) as processes:
        fleet = Fleet(processes, place, python=python)
        node = fleet.node("large")
        fleet.push(Path(__file__), "small")  # so that the tracker has loaded all that it needs
        for tag, way in enumerate(("push", "update")):
            if tag:
                _change(source, random.Random(seed))
            words = ("push", str(source), f"large:{tag}", "--at", str(fleet.address), "--wait")
            yield way, *_watch(fleet.strew(*words))
        fleet.stop([node])
        processes.stop(fleet.serve)
        shutil.rmtree(place / "serve")
        _change(source, random.Random(-seed - 1))  # else its digests would be known
        for name, text in (("rsh", RSH), ("strew", f'#!/bin/sh\nexec {python} -m strew "$@"\n')):
            (place / name).write_text(text)
            (place / name).chmod(0o755)
        yield "cp", *_watch(fleet.strew("cp", str(source), "a:copy", "--rsh", str(place / "rsh")))


def _change(source: Path, rng: random.Random) -> None:
    for path in source.iterdir():
        with path.open("r+b") as file:
            for end in range(CHANGED_EVERY_BYTES, path.stat().st_size, CHANGED_EVERY_BYTES):
                os.pwrite(file.fileno(), rng.randbytes(CHANGED_BYTES), end - CHANGED_BYTES)
    os.sync()


def _watch(command: Process) -> tuple[float, float]:
    """The share that a command has read when its first chunk leaves, and the time until it ends."""
    began_s, before_bytes = time.monotonic(), _loopback_bytes()
    while _loopback_bytes() - before_bytes < FIRST_BYTES:
        if time.monotonic() - began_s > PUSH_WITHIN_S / 10:
            break
        time.sleep(LOOK_EVERY_S)
    read = re.findall(r"rchar: (\d+)", Path(f"/proc/{command.pid}/io").read_text())
    command.ended(PUSH_WITHIN_S)
    return int(read[0]) / SIZE_BYTES, time.monotonic() - began_s


def _loopback_bytes() -> int:
    return int(Path("/sys/class/net/lo/statistics/tx_bytes").read_text())
