"""The processor cores and the memory that this process may use, and work spread over the cores."""

import os
from collections import deque
from collections.abc import Callable, Generator, Iterable
from concurrent.futures import Future
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple, TypeVar

from strew.store.system.threads import ThreadPool

T = TypeVar("T")
R = TypeVar("R")

BUFFERS_RATIO = 1 / 16
"""The share of the available memory that all threads which read and hash may take. It only limits
them in a small container on a machine with many cores."""

CGROUPS = Path("/sys/fs/cgroup")
OWN_CGROUP = Path("/proc/self/cgroup")


@cache
def available_cores() -> int:
    """Cores by affinity, and by the CPU limit of a container or service."""
    cores = len(os.sched_getaffinity(0))
    files = [[folder / "cpu.max"] for folder in own_groups("")]
    for folder in (*own_groups("cpu,cpuacct"), *own_groups("cpu")):  # cgroup v1
        files.append([folder / "cpu.cfs_quota_us", folder / "cpu.cfs_period_us"])
    return min([cores, *(_limit_of(each, cores) for each in files)])


@cache
def available_memory_bytes() -> int:
    """The memory of this machine, or the limit of a container or service."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    for folder in (*own_groups(""), *own_groups("memory")):
        for name in ("memory.max", "memory.high", "memory.limit_in_bytes"):
            with suppress(OSError, ValueError):  # it has no such limit
                limits.append(int((folder / name).read_text()))
    return min(limits)


def own_groups(controller: str) -> list[Path]:
    """The control group of this process and those above it. cgroup v2 names no controller."""
    try:
        path = OWN_CGROUP.read_text().partition(f":{controller}:/")[2].partition("\n")[0]
    except OSError:
        return []
    group = CGROUPS / controller / path
    return [folder for folder in (group, *group.parents) if folder.is_relative_to(CGROUPS)]


def _limit_of(files: list[Path], cores: int) -> int:
    """The limit in files with a quota and a period, in whole cores; `cores` if there is none."""
    try:
        quota, period = " ".join(file.read_text() for file in files).split()
        return cores if quota in ("max", "-1") else max(1, -(-int(quota) // int(period)))
    except (OSError, ValueError):
        return cores


class Ticks(NamedTuple):
    """The clock ticks of some cores since the machine started."""

    busy: int
    total: int


def read_ticks() -> Ticks:
    """Read the ticks of the cores that this process may use (proc_stat(5))."""
    names = {f"cpu{core}" for core in os.sched_getaffinity(0)}
    idle = total = 0
    for line in Path("/proc/stat").read_text().splitlines():
        name, _, numbers = line.partition(" ")
        if name in names:
            ticks = [int(word) for word in numbers.split()[:8]]  # the rest is part of these
            idle += ticks[3] + ticks[4]
            total += sum(ticks)
    return Ticks(total - idle, total)


def readers_for(buffer_bytes: int) -> int:
    """How many threads may read and hash at once if each needs a buffer of that size."""
    fitting = int(BUFFERS_RATIO * available_memory_bytes()) // max(1, buffer_bytes)
    return max(1, min(available_cores(), fitting))


def in_order(work: Callable[[T], R], items: Iterable[T], threads: int) -> Generator[R]:
    """What `work` returns for each item, in order, from as many threads.

    Items are taken as results are, so that few results wait. Close it to stop early: it then waits
    for the work that has begun.
    """
    if threads < 2:
        yield from map(work, items)
        return
    executor = ThreadPool(threads, "strew-hash")
    pending: deque[Future[R]] = deque()
    try:
        for task in items:
            pending.append(executor.submit(work, task))
            if len(pending) > threads:
                yield pending.popleft().result()
        while pending:
            yield pending.popleft().result()
    finally:
        executor.shutdown(cancel_futures=True)
