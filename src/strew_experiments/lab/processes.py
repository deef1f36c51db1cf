"""CPU time and peak memory of a lab's processes.

A control group counts every process that was ever in it: in cpu.stat (version 2), or in
cpuacct.usage (version 1; Linux, Documentation/admin-guide/cgroup-v2.rst and
cgroup-v1/cpuacct.rst). Without control groups /proc is sampled. Then the CPU time that a process
uses after its last sample is not counted.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Iterable, Sequence
from pathlib import Path

from strew.errors import ConfigurationError
from strew.store.system.cores import Ticks, read_ticks
from strew.tasks import Tasks
from strew_experiments.demo.measure import cpu_s, rss_peak_bytes
from strew_experiments.lab import namespaces
from strew_experiments.lab.cores import Load, load_of

LOOK_EVERY_S = 1.0
"""Sampling interval."""

PLACES_PER_LOOK = 10
"""A sample of the processes reads a file for each. With a control group it only serves to find the
memory of those that end early, so it waits one more interval for this many namespaces."""

EMPTY_WITHIN_S = 2.0
"""Timeout for the removal of a group, which is only possible once its last process is gone."""

LOOK_EVERY_EMPTY_S = 0.01

MEMBERS = "cgroup.procs"
"""A process joins a group by writing its id to this file."""


class Account:
    """Counts from `open` to `close`, and CPU time from `mark`. `places` are namespaces."""

    def __init__(self, name: str, places: Sequence[str]) -> None:
        self._name = name
        self._places = list(places)
        self._folder: Path | None = None
        self._marked_s = 0.0
        self._spent_s: dict[int, float] = {}
        self._peak_bytes: dict[str, int] = {}
        self._ticks: list[Ticks] = []
        self._tasks = Tasks()

    @property
    def group(self) -> Path | None:
        """The file to which a process writes its id to be counted; None without groups."""
        return None if self._folder is None else self._folder / MEMBERS

    def open(self) -> None:
        """Make the group, if the machine allows it."""
        for root in group_roots():
            folder = root / self._name
            try:
                folder.mkdir(exist_ok=True)
                _group_cpu_s(folder)
            except (OSError, ValueError):
                continue
            self._folder = folder
            return

    def watch(self) -> None:
        """Begin to sample the processes."""
        self._tasks.start(self._watch())

    async def unwatch(self) -> None:
        """Stop sampling the processes."""
        await self._tasks.aclose()

    async def _watch(self) -> None:
        every = 1 if self._folder is None else 1 + len(self._places) // PLACES_PER_LOOK
        for look in itertools.count(1):
            await asyncio.sleep(LOOK_EVERY_S)
            self._ticks.append(read_ticks())
            if look % every == 0:
                self._sample()

    def mark(self) -> None:
        """Count from here."""
        self._marked_s = self._total_s()
        self._ticks = [read_ticks()]

    def load(self) -> Load:
        """Return the load of the whole machine since the mark."""
        return load_of([*self._ticks, read_ticks()])

    def cpu_s(self) -> float:
        """User and system time of all processes, ended ones included."""
        return self._total_s() - self._marked_s

    def _total_s(self) -> float:
        if self._folder is not None:
            return _group_cpu_s(self._folder)
        self._sample()
        return sum(self._spent_s.values())

    def rss_peak_bytes(self, places: Iterable[str]) -> int:
        """Peak memory of the largest process in these namespaces."""
        self._sample()
        return max((self._peak_bytes.get(place, 0) for place in places), default=0)

    def _sample(self) -> None:
        for place, pids in namespaces.processes_in(self._places).items():
            for pid in pids:
                try:
                    peak_bytes = rss_peak_bytes(pid)
                    if self._folder is None:
                        self._spent_s[pid] = cpu_s([pid])
                except ConfigurationError:
                    continue  # it has ended
                self._peak_bytes[place] = max(self._peak_bytes.get(place, 0), peak_bytes)

    async def close(self) -> None:
        """Remove the group; its processes must have been ended."""
        if self._folder is not None:
            await remove_group(self._folder)


def group_roots() -> list[Path]:
    """The mount points of control groups that count CPU time, version 2 first."""
    second: list[Path] = []
    first: list[Path] = []
    try:
        mounts = Path("/proc/self/mounts").read_text().splitlines()
    except OSError:
        return []
    for line in mounts:
        _, place, kind, options, *_ = line.split()
        if kind == "cgroup2":
            second.append(Path(place))
        elif kind == "cgroup" and "cpuacct" in options.split(","):
            first.append(Path(place))
    return second + first


async def remove_group(folder: Path) -> None:
    """Remove a control group when it is empty; after a timeout the next lab removes it."""
    loop = asyncio.get_running_loop()
    end_s = loop.time() + EMPTY_WITHIN_S
    while not _is_removed(folder) and loop.time() < end_s:
        await asyncio.sleep(LOOK_EVERY_EMPTY_S)


def _is_removed(folder: Path) -> bool:
    try:
        folder.rmdir()
    except FileNotFoundError:
        return True
    except OSError:
        return False
    return True


def _group_cpu_s(folder: Path) -> float:
    try:
        words = (folder / "cpu.stat").read_text().split()
        return int(words[words.index("usage_usec") + 1]) / 1e6
    except FileNotFoundError:
        return int((folder / "cpuacct.usage").read_text()) / 1e9
