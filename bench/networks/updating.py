"""Measures the processor time of `strew cp` over that of `rsync -a`, in turns. Needs root.

    python -m bench.networks.updating --cases unchanged,changed --flags='-a --pack never'

A control group counts all processes of the sender and of one host, including ssh and sshd. The host
has strew in ~/.local/bin, except in the case `bare`. The first copy is measured once.
"""

import argparse
import asyncio
import filecmp
import json
import random
import shlex
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from statistics import median

from bench.harness.figures import MIB, Figure
from strew_experiments.lab import namespaces
from strew_experiments.lab.config import LabConfig
from strew_experiments.lab.network import Bench, open_bench
from strew_experiments.lab.processes import MEMBERS
from strew_experiments.lab.programs.copies import start_sshd

CASES = {
    "first": "{files:,.0f} files, first copy",
    "unchanged": "{files:,.0f} files, unchanged",
    "changed": "{files:,.0f} files, one changed",
    "small": "8 MiB, unchanged",
    "bare": "8 MiB, unchanged, host without strew",
}

_MANY_FILES = ("first", "unchanged", "changed")
"""These cases share a source and a host."""

FILE_BYTES = 2000
FILES_PER_FOLDER = 100
STREW = Path(sys.executable).with_name("strew")

Turn = dict[str, float]
"""The seconds of one run of each program, by names such as `rsync CPU` and `strew wall`."""


def _write(top: Path, count: int, size_bytes: int, *, is_flat: bool) -> list[Path]:
    rng = random.Random(0)
    paths = [top / (f"f{n}" if is_flat else f"d{n // FILES_PER_FOLDER}/f{n}") for n in range(count)]
    for path in paths:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(rng.randbytes(size_bytes))
    return paths


async def _timed(bench: Bench, *words: str) -> tuple[float, float]:
    """Run a command on the sender, and return its processor time and its wall time."""
    sender, host = bench.machines
    bench.mark()
    began_s = time.monotonic()
    process = await bench.spawn(
        sender, words, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
    )
    printed, _ = await process.communicate()
    wall_s = time.monotonic() - began_s
    if process.returncode:
        raise SystemExit(f"{shlex.join(words)} failed: {printed[-2000:].decode(errors='replace')}")
    places = [sender.namespace, host.namespace]
    async with asyncio.timeout(60):  # a login may outlast the command; only sshd stays
        while sum(map(len, namespaces.processes_in(places).values())) > 1:
            await asyncio.sleep(0.01)
    return bench.cpu_s(), wall_s


def _report(case: str, files: int, turns: Sequence[Turn], *, as_json: bool) -> None:
    samples = {name: tuple(turn[name] for turn in turns) for name in turns[0]}
    medians = {name: median(values) for name, values in samples.items()}
    ratio = medians["strew CPU"] / medians["rsync CPU"]
    if not as_json:
        times = ", ".join(f"{name} {seconds:.3f} s" for name, seconds in medians.items())
        print(f"{CASES[case].format(files=files)}: {ratio:.2f} times the CPU; {times}", flush=True)
        return
    for name, values in {**samples, "ratio": (ratio,), "files": (files,)}.items():
        unit = "s" if name in samples else ""
        figure = Figure(case="updating", what=f"{case}: {name}", unit=unit, samples=values)
        print(json.dumps(figure.facts()), flush=True)


async def measure(options: argparse.Namespace, cases: Sequence[str], folder: Path) -> None:
    """Measure cases that share a source. The origin is not used, as it has a higher priority."""
    async with open_bench(LabConfig(nodes=2, rate_bytes_per_s=None), folder) as bench:
        sender, host = bench.machines
        if not any(word.endswith(MEMBERS) for word in bench.wrapping(host)):
            raise SystemExit("it needs a control group to count the processes that have ended")
        before = await start_sshd(bench, [host], Path(sys.prefix) if "bare" in cases else None)
        if "bare" not in cases:
            (host.folder / ".local/bin").mkdir(parents=True)
            (host.folder / ".local/bin/strew").symlink_to(STREW)
        count, size_bytes = (options.files, FILE_BYTES) if cases[0] in _MANY_FILES else (1, 8 * MIB)
        files = _write(sender.folder / "m", count, size_bytes, is_flat=options.flat or count == 1)
        programs = {"strew": (str(STREW), "cp", *options.flags), "rsync": ("rsync", "-a")}
        rng = random.Random(1)

        async def turn(case: str) -> Turn:
            file, seconds = rng.choice(files), Turn()
            if case == "changed":  # rsync overlooks an edit that keeps the size and the second
                file.write_bytes(rng.randbytes(file.stat().st_size + 1))
            for name, words in programs.items():
                times = await _timed(bench, *before, *words, "m", f"{host.address}:by-{name}/")
                seconds[f"{name} CPU"], seconds[f"{name} wall"] = times
                copy = host.folder / f"by-{name}" / file.relative_to(sender.folder)
                if not filecmp.cmp(file, copy, False):
                    raise SystemExit(f"{copy} differs from the source")
            return seconds

        first = [await turn("first")]
        for case in cases:
            turns = first if case == "first" else [await turn(case) for _ in range(options.rounds)]
            for name in programs:
                await _timed(bench, "diff", "-rq", "m", str(host.folder / f"by-{name}/m"))
            _report(case, count, turns, as_json=options.json)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.networks.updating", description=__doc__)
    parser.add_argument("--cases", default=",".join(CASES), help="default: %(default)s")
    parser.add_argument("--files", type=int, default=50_000)
    parser.add_argument("--flat", action="store_true", help="put all files into one folder")
    parser.add_argument("--flags", type=shlex.split, default="-a", help="of strew cp (default: -a)")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--json", action="store_true", help="print JSON lines")
    options = parser.parse_args()
    chosen = options.cases.split(",")
    if set(chosen) - CASES.keys() or min(options.files, options.rounds) < 1:
        parser.error(f"it needs a file, a round, and cases out of {', '.join(CASES)}")
    if sys.prefix == sys.base_prefix:
        parser.error("it needs strew in a virtual environment that it can hide")
    for group in (_MANY_FILES, ("small",), ("bare",)):
        if cases := [case for case in group if case in chosen]:
            with tempfile.TemporaryDirectory(prefix="strew-bench-") as folder:
                asyncio.run(measure(options, cases, Path(folder)))


if __name__ == "__main__":
    main()
