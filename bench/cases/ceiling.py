"""The rate that a push could reach with enough cores, calculated from processor time.

A real push goes to four nodes, and each process has eight payload threads. No process can be faster
than its busiest thread, or than the time for which it holds the interpreter's lock. py-spy samples
that lock. All processes have a real-time priority, so that no thread is interrupted while it holds
the lock, which would count too. Both need root.
"""

import filecmp
import os
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from bench.harness.figures import GIB, MIB, Figure
from bench.harness.fleet import Fleet
from bench.harness.processes import Process, Processes
from bench.harness.scratch import Bench, write_noise

CASE = "ceiling"

NODES, THREADS, SAMPLES_PER_S = 4, 8, 100

PROFILER = Path(sys.executable).with_name("py-spy")

COMMAND, TRACKER, NODE = ("the command", "the tracker", "the busiest node")
THREAD, LOCK, RATE = "busiest thread", "under the lock", "calculated rate"


def run(bench: Bench) -> Iterator[Figure]:
    if os.geteuid() or not PROFILER.exists():
        bench.say(f"{CASE}: left out, as it needs root and the tools of 'make lab'")
        return
    rounds = []
    with bench.scratch((NODES + 2) * bench.size_bytes) as folder:
        write_noise(folder / "small", 3 * MIB)
        write_noise(folder / "large", bench.size_bytes)
        for number in range(bench.rounds):
            bench.say(f"{CASE}: round {number + 1} of {bench.rounds}")
            with _uninterrupted():
                rounds.append(_push(folder, number))
    per_gib = GIB / bench.size_bytes
    for what in rounds[0]:
        samples = tuple(per_gib * found[what] for found in rounds)
        yield Figure(case=CASE, what=what, unit="CPU s/GiB", samples=samples)
    rates = tuple(8e-9 * bench.size_bytes / max(found.values()) for found in rounds)
    yield Figure(case=CASE, what=RATE, unit="Gbit/s", samples=rates)


@contextmanager
def _uninterrupted() -> Iterator[None]:
    """Let this thread, and the processes that it starts, keep a core until they wait."""
    os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    try:
        yield
    finally:
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))


def _push(folder: Path, number: int) -> dict[str, float]:
    """The seconds of one push, by figure. What the command takes for a small file is left out."""
    (own := folder / f"round-{number}").mkdir()
    with Processes(own) as processes:
        processes.environment["STREW_PAYLOAD_THREADS"] = str(THREADS)
        fleet = Fleet(processes, own)
        nodes = [fleet.node("app") for _ in range(NODES)]
        start_s = _command_threads_s(fleet, folder / "small")[0]
        lasting = [fleet.serve, *(node.process for node in nodes)]
        samplers = [_Lock(processes, process, own) for process in lasting]
        before = [_threads_s(process) for process in lasting]
        main_s, *others_s = _command_threads_s(fleet, folder / "large")
        threads_s = [
            max(seconds - earlier.get(thread, 0.0) for thread, seconds in _threads_s(each).items())
            for each, earlier in zip(lasting, before, strict=True)
        ]
        locks_s = [sampler.seconds() for sampler in samplers]
        for node in nodes:
            assert filecmp.cmp(folder / "large", node.into / "large", shallow=False)
        fleet.stop(nodes)
    for path in (own / "serve").rglob("*"):
        if path.is_file():
            path.unlink()
    return {
        f"{COMMAND}: {THREAD}": max(main_s - start_s, *others_s),
        f"{TRACKER}: {THREAD}": threads_s[0],
        f"{TRACKER}: {LOCK}": locks_s[0],
        f"{NODE}: {THREAD}": max(threads_s[1:]),
        f"{NODE}: {LOCK}": max(locks_s[1:]),
    }


def _command_threads_s(fleet: Fleet, source: Path) -> list[float]:
    """Push a file to all nodes. Returns the time of each thread of the command, the main one
    first."""
    words = (str(source), f"app:{source.name}", "--at", str(fleet.address))
    push = fleet.strew("push", *words, "--wait", "--expect", str(NODES))
    seen: dict[int, float] = {}
    while not os.waitid(os.P_PID, push.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT):
        seen |= _threads_s(push)
        time.sleep(0.02)
    push.ended()
    return [seen.pop(push.pid), *seen.values()]


def _threads_s(process: Process) -> dict[int, float]:
    """The processor time of each thread so far."""
    found = {}
    for task in Path(f"/proc/{process.pid}/task").iterdir():
        with suppress(OSError):  # it has just ended
            found[int(task.name)] = 1e-9 * int((task / "schedstat").read_text().split()[0])
    return found


class _Lock:
    """Samples whether a process holds the interpreter's lock."""

    def __init__(self, processes: Processes, process: Process, folder: Path) -> None:
        self._stacks = folder / f"stacks-{process.pid}"
        self._sampler = processes.start(
            *("chrt", "--fifo", "2"),
            *(str(PROFILER), "record", "--gil", "--nonblocking"),
            *("--rate", str(SAMPLES_PER_S), "--format", "raw", "--output", str(self._stacks)),
            *("--pid", str(process.pid)),
        )

    def seconds(self) -> float:
        """Stop, and return for how long the lock was held."""
        os.kill(self._sampler.pid, signal.SIGINT)
        self._sampler.ended()
        lines = self._stacks.read_text().splitlines()
        return sum(int(line.rpartition(" ")[2]) for line in lines) / SAMPLES_PER_S
