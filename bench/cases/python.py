"""The Python API against the command, against `open`, and against an empty program.

Each figure is measured by this module as a program, which has the environment of the fleet."""

import json
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import median
from typing import BinaryIO

import strew
from bench.harness.figures import Figure
from bench.harness.fleet import KEY, Fleet
from bench.harness.processes import Processes
from bench.harness.scratch import Bench, write_noise

CASE = "python"
BLOCK_BYTES = 8 << 20
SAMPLES = 9


def run(bench: Bench) -> Iterator[Figure]:
    bench.say(CASE)
    with bench.scratch(4 * bench.size_bytes) as folder, Processes(folder) as processes:
        write_noise(folder / "w.bin", bench.size_bytes)
        fleet = Fleet(processes, folder)
        node = fleet.node("model")
        fleet.push(folder / "w.bin", "model", "--expect", "1")
        (folder / "w.bin").unlink()
        found = processes.python(
            *("-m", "bench.cases.python", str(node.into / "w.bin"), str(bench.rounds)),
            STREW_AT=str(fleet.address),
            STREW_FLEET_KEY=KEY.text,
        ).wait_for("result")
    for what, unit, mark in (
        ("get", "x the command", 1.0),
        ("fsspec", "x open()", 1.2),
        ("import", "ms more", 50.0),
    ):
        ours, others = found[what]
        compared = [
            1000 * (one - other) if what == "import" else one / other
            for one, other in zip(ours, others, strict=True)
        ]
        note = f"{what} takes {median(ours):.3f} s, against {median(others):.3f} s"
        yield Figure(case=CASE, what=what, unit=unit, samples=tuple(compared), mark=mark, note=note)


def _in_turns(count: int, *works: Callable[[], object]) -> list[list[float]]:
    """The seconds of each work in each round, after one that is not counted."""
    times: list[list[float]] = [[] for _ in works]
    for _ in range(count + 1):
        for work, seconds in zip(works, times, strict=True):
            started_s = time.perf_counter()
            work()
            seconds.append(time.perf_counter() - started_s)
            Path("copy").unlink(missing_ok=True)
    return [seconds[1:] for seconds in times]


def _python(*words: str) -> Callable[[], object]:
    return lambda: subprocess.run([sys.executable, *words], check=True, capture_output=True)


def _measure(installed: str, rounds: int) -> dict[str, list[list[float]]]:
    import fsspec

    def read(opened: BinaryIO) -> None:
        with opened as file:
            while file.read(BLOCK_BYTES):
                pass

    return {
        "import": _in_turns(SAMPLES, _python("-c", "import strew"), _python("-c", "pass")),
        "fsspec": _in_turns(
            SAMPLES,
            lambda: read(fsspec.open("strew://model:1/w.bin")),
            lambda: read(open(installed, "rb")),
        ),
        "get": _in_turns(
            rounds,
            lambda: strew.get("model:1", "copy"),
            _python("-m", "strew", "get", "model:1", "-o", "copy"),
        ),
    }


if __name__ == "__main__":
    print(json.dumps({"type": "result", **_measure(sys.argv[1], int(sys.argv[2]))}))
