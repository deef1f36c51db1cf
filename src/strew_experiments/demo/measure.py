"""The result of a demo, with CPU time and memory of its processes."""

import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import median

import msgspec

from strew.api.formats.values import NodeSnapshot
from strew.content.digest import ArtifactId
from strew.errors import ConfigurationError
from strew.telemetry.bound import equal_links_s

GIB = 1 << 30

_CPU_FIELDS = slice(11, 15)
"""Positions of utime, stime, cutime and cstime after the command in /proc/PID/stat
(proc_pid_stat(5))."""


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """One strategy's result, as `--json` shows it. Seconds count from the publication.
    `line_seconds` is F/B, the time that a single machine needs. `bound_seconds` is the least time
    of any schedule. Both are None without a rate; `duplicate_ratio` is None if it is unknown."""

    strategy: str
    nodes: int
    size_bytes: int
    chunks: int
    rate_bytes_per_s: int | None
    seconds_last: float
    seconds_median: float
    seconds_first: float
    line_seconds: float | None
    bound_seconds: float | None
    ratio_to_line: float | None
    ratio_to_bound: float | None
    origin_sent_ratio: float
    duplicate_ratio: float | None
    verified: int
    cpu_s_per_gib: float
    rss_peak_bytes: int


@dataclass(frozen=True, slots=True)
class Counts:
    """The counters of a transfer; `seconds` are the times of all nodes."""

    seconds: Sequence[float]
    chunks: int
    origin_sent_bytes: int
    duplicate_bytes: int | None
    verified: int
    cpu_s: float
    rss_peak_bytes: int


def result_of(
    strategy: str, size_bytes: int, rate_bytes_per_s: float | None, counts: Counts
) -> Result:
    """The result of one strategy, with its bounds."""
    nodes = len(counts.seconds)
    last_s = max(counts.seconds)
    line_s = size_bytes / rate_bytes_per_s if rate_bytes_per_s else None
    bound_s = equal_links_s(line_s, nodes, counts.chunks) if line_s else None
    delivered_bytes = nodes * size_bytes
    duplicates = counts.duplicate_bytes
    return Result(
        strategy=strategy,
        nodes=nodes,
        size_bytes=size_bytes,
        chunks=counts.chunks,
        rate_bytes_per_s=None if rate_bytes_per_s is None else round(rate_bytes_per_s),
        seconds_last=last_s,
        seconds_median=median(counts.seconds),
        seconds_first=min(counts.seconds),
        line_seconds=line_s,
        bound_seconds=bound_s,
        ratio_to_line=last_s / line_s if line_s else None,
        ratio_to_bound=last_s / bound_s if bound_s else None,
        origin_sent_ratio=counts.origin_sent_bytes / size_bytes,
        duplicate_ratio=None if duplicates is None else duplicates / delivered_bytes,
        verified=counts.verified,
        cpu_s_per_gib=counts.cpu_s * GIB / delivered_bytes,
        rss_peak_bytes=counts.rss_peak_bytes,
    )


def counter_sum(
    counter: str, artifacts: Sequence[ArtifactId], nodes: Iterable[NodeSnapshot]
) -> int:
    """The sum of one counter of a swarm over these artifacts and nodes."""
    swarms = (node.swarms.get(artifact, {}) for node in nodes for artifact in artifacts)
    return sum(int(swarm.get(counter, 0)) for swarm in swarms)


def cpu_s(pids: Iterable[int]) -> float:
    """User and system time of these processes and their ended children. ConfigurationError if one
    is gone."""
    ticks = 0
    for pid in pids:
        # the command is in parentheses and can contain spaces and parentheses
        fields = _proc(pid, "stat").rpartition(")")[2].split()
        ticks += sum(map(int, fields[_CPU_FIELDS]))
    return ticks / os.sysconf("SC_CLK_TCK")


def rss_peak_bytes(pid: int) -> int:
    """Peak resident memory of a process (VmHWM), 0 for a zombie. ConfigurationError if it is
    gone."""
    for line in _proc(pid, "status").splitlines():
        if line.startswith("VmHWM:"):
            return int(line.split()[1]) * 1024
    return 0


def _proc(pid: int, name: str) -> str:
    try:
        return Path("/proc", str(pid), name).read_text()
    except OSError as error:
        raise ConfigurationError(
            f"cannot measure process {pid}: {error.strerror}", hint="this needs Linux's /proc"
        ) from None
