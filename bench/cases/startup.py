"""The cost of commands that do little but start, and of a node until it listens and at rest.

With `--against`, other builds are measured in turns with this one."""

import os
import resource
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import median

from bench.harness.figures import MIB, Figure
from bench.harness.processes import Ended, Process, Processes
from bench.harness.scratch import Bench

CASE = "startup"
SAMPLES_PER_ROUND = 3

REST_S = 3.0
"""The time that a node gets to join its fleet, after which it counts as being at rest."""

STREW = ("-m", "strew")
FLEET_KEY = {"STREW_FLEET_KEY": "a" * 64}

Sample = tuple[str, str, float]
"""What was measured, its unit and its value."""


def run(bench: Bench) -> Iterator[Figure]:
    bench.say(CASE)
    builds = (Path(sys.executable), *bench.against)
    samples: dict[tuple[str, str], list[list[float]]] = {}
    with bench.scratch(0) as folder, Processes(folder) as processes:
        processes.environment.pop("PYTHONDONTWRITEBYTECODE", None)
        fleets = [_Fleet(processes, python, folder / str(n)) for n, python in enumerate(builds)]
        for number in range(bench.rounds * SAMPLES_PER_ROUND + 1):
            for of_builds in zip(*(fleet.measure(number) for fleet in fleets), strict=True):
                if number:  # the first run compiles what is imported
                    values = [value for _, _, value in of_builds]
                    samples.setdefault(of_builds[0][:2], []).append(values)
    for (what, unit), rows in samples.items():
        own, *others = zip(*rows, strict=True)
        yield Figure(case=CASE, what=what, unit=unit, samples=own)
        for python, theirs in zip(bench.against, others, strict=True):
            ratios = tuple(mine / other for mine, other in zip(own, theirs, strict=True))
            over = f"  over {python} ({median(theirs):.0f} {unit})"
            yield Figure(case=CASE, what=over, unit="x", samples=ratios)


class _Fleet:
    """A tracker of one build, so that each build is measured with its own defaults."""

    def __init__(self, processes: Processes, python: Path, folder: Path) -> None:
        self._processes, self._python, self._folder = processes, str(python), folder
        self._member = {**FLEET_KEY, "HOME": str(folder)}
        folder.mkdir()
        (folder / "small").write_bytes(bytes(1000))
        (folder / "large").write_bytes(os.urandom(1_000_000))
        serve = self._start("serve", "--listen", "127.0.0.1:0")
        self._at = f"127.0.0.1:{serve.wait_for('listening')['port']}"
        self._start("push", str(folder / "large"), "large:1", "--at", self._at).ended()
        created = self._start(
            "token", "new", "--role", "read", "--scope", "large:*", "--at", self._at
        )
        self._token = created.wait_for("result")["token"]

    def measure(self, number: int) -> Iterator[Sample]:
        """Take one sample of each figure."""
        new, at = self._folder / str(number), ("--at", self._at)
        commands = {
            "python -c pass": ("-c", "pass"),
            "import strew": ("-c", "import strew"),
            "strew --version": (*STREW, "--version"),
            "strew --help": (*STREW, "--help"),
            "strew status": (*STREW, "status", *at),
            "strew push, 1 kB": (*STREW, "push", "small", "small:1", *at),
            "strew get, 1 kB": (*STREW, "get", "small:1", "-o", f"{new}.small", *at),
        }
        for what, words in commands.items():
            yield f"CPU of {what}", "ms", self._run(words, self._member)[0]
        reader = {"STREW_TOKEN": self._token, "HOME": f"{new}.home"}
        cpu_ms, wall_ms = self._run((*STREW, "get", "large:1", "-o", f"{new}.large", *at), reader)
        yield "CPU of strew get with a read token, 1 MB", "ms", cpu_ms
        yield "duration of strew get with a read token, 1 MB", "ms", wall_ms
        yield from self._measure_node(new)

    def _measure_node(self, data: Path) -> list[Sample]:
        node = self._start(
            "node", "--join", self._at, "--listen", "127.0.0.1:0", "--data", str(data)
        )
        node.wait_for("listening")
        listening_s = node.cpu_s()
        time.sleep(REST_S)
        joined_s = node.cpu_s()
        resident_pages = int(Path(f"/proc/{node.pid}/statm").read_text().split()[1])
        self._processes.stop(node)
        return [
            ("CPU of node, until it listens", "ms", 1000 * listening_s),
            (f"CPU of node, until it has listened for {REST_S:.0f} s", "ms", 1000 * joined_s),
            ("memory of node, at rest", "MiB", resident_pages * resource.getpagesize() / MIB),
        ]

    def _start(self, *words: str) -> Process:
        return self._processes.start(self._python, *STREW, *words, "--json", **self._member)

    def _run(self, words: Sequence[str], variables: dict[str, str]) -> tuple[float, float]:
        """Run the interpreter, and return its processor time and its duration in milliseconds.
        Raises Ended if it fails."""
        command, environment = [self._python, *words], self._processes.environment | variables
        before, started_s = resource.getrusage(resource.RUSAGE_CHILDREN), time.monotonic()
        done = subprocess.run(command, cwd=self._folder, env=environment, capture_output=True)
        wall_s, after = time.monotonic() - started_s, resource.getrusage(resource.RUSAGE_CHILDREN)
        if done.returncode:
            raise Ended(f"{' '.join(command)} failed: {done.stderr.decode(errors='replace')}")
        cpu_s = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
        return 1000 * cpu_s, 1000 * wall_s
