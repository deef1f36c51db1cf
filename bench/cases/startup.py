"""The processor time of commands that do little but start, and of a node until it listens.

With `--against`, other builds are measured in turns with this one."""

import resource
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import median

from bench.harness.figures import Figure
from bench.harness.processes import Ended, Processes
from bench.harness.scratch import Bench

CASE = "startup"
SAMPLES_PER_ROUND = 3

NODE = "node, until it listens"


def run(bench: Bench) -> Iterator[Figure]:
    bench.say(CASE)
    builds = (Path(sys.executable), *bench.against)
    with bench.scratch(0) as folder, Processes(folder) as processes:
        processes.environment["STREW_FLEET_KEY"] = "a" * 64
        processes.environment.pop("PYTHONDONTWRITEBYTECODE", None)
        serve = processes.python("-m", "strew", "serve", "--listen", "127.0.0.1:0", "--json")
        at = f"127.0.0.1:{serve.wait_for('listening')['port']}"
        (folder / "small").write_bytes(bytes(1000))
        samples: dict[tuple[str, Path], list[float]] = {}
        for number in range(bench.rounds * SAMPLES_PER_ROUND + 1):
            for what, words in _commands(at, folder / str(number)).items():
                for place, python in enumerate(builds):
                    command = [str(python), *(word.replace("BUILD", str(place)) for word in words)]
                    measure = _start_s if what == NODE else _whole_s
                    spent_s = measure(processes, command, folder)
                    if number:  # the first run compiles what is imported
                        samples.setdefault((what, python), []).append(1000 * spent_s)
    for (what, python), times_ms in samples.items():
        if python == builds[0]:
            yield Figure(case=CASE, what=f"CPU of {what}", unit="ms", samples=tuple(times_ms))
        else:
            pairs = zip(samples[what, builds[0]], times_ms, strict=True)
            ratios = tuple(own / other for own, other in pairs)
            other = f"  over {python} ({median(times_ms):.0f} ms)"
            yield Figure(case=CASE, what=other, unit="x", samples=ratios)


def _commands(at: str, fresh: Path) -> dict[str, Sequence[str]]:
    """The arguments of the interpreter. BUILD stands for the number of the build."""
    strew, new = ("-m", "strew"), f"{fresh}-BUILD"
    node = ("node", "--join", at, "--listen", "127.0.0.1:0", "--data", f"{new}.data", "--json")
    return {
        "python -c pass": ("-c", "pass"),
        "import strew": ("-c", "import strew"),
        "strew --version": (*strew, "--version"),
        "strew --help": (*strew, "--help"),
        "strew status": (*strew, "status", "--at", at),
        "strew push, 1 kB": (*strew, "push", "small", "small:1", "--at", at),
        "strew get, 1 kB": (*strew, "get", "small:1", "-o", new, "--at", at),
        NODE: (*strew, *node),
    }


def _whole_s(processes: Processes, command: Sequence[str], folder: Path) -> float:
    """The user and system time of a command and its children. Raises Ended if it fails."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    done = subprocess.run(command, cwd=folder, env=processes.environment, capture_output=True)
    if done.returncode:
        raise Ended(f"{' '.join(command)} failed: {done.stderr.decode(errors='replace')}")
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def _start_s(processes: Processes, command: Sequence[str], _folder: Path) -> float:
    """The user and system time of a process until it listens."""
    process = processes.start(*command)
    process.wait_for("listening")
    spent_s = process.cpu_s()
    processes.stop(process)
    return spent_s
