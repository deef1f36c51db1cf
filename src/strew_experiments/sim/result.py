"""The result of a simulated transfer, compared with the best possible one."""

from __future__ import annotations

import math
from collections.abc import Sequence
from statistics import median

import msgspec


class ClassResult(msgspec.Struct, frozen=True, kw_only=True):
    """Machines of one kind, such as `fast`, `slow` or `late`. Times count from each machine's own
    start. `line_seconds` is F over its own downlink; None without rates, as the bound."""

    kind: str
    nodes: int
    seconds_last: float
    seconds_median: float
    line_seconds: float | None
    bound_seconds: float | None
    ratio_to_line: float | None
    ratio_to_bound: float | None


class ZoneResult(msgspec.Struct, frozen=True, kw_only=True):
    """A site, a rack or a zone between them. `level` is 0 for a site. The ratios are the bytes that
    entered and left it over the size: copies of the file."""

    zone: str
    level: int
    entered_ratio: float
    left_ratio: float


class SiteResult(msgspec.Struct, frozen=True, kw_only=True):
    """The machines of a site that finished. Times count from the start of its first machine. The
    rate is that of its link, None if it is unlimited."""

    zone: str
    nodes: int
    rate_bytes_per_s: int | None
    seconds_last: float
    bound_seconds: float
    ratio_to_bound: float


class ProcessorResult(msgspec.Struct, frozen=True, kw_only=True):
    """What processors were charged for each chunk and each GiB that they received or sent, and the
    most that a machine spent in all: on its main thread, and on its payload cores together."""

    chunk_seconds: float
    gib_seconds: float
    cores: int
    main_seconds_max: float
    payload_seconds_max: float


class SimResult(msgspec.Struct, frozen=True, kw_only=True):
    """One run, as `--json` shows it. Seconds are virtual and count from the publication, except
    `wall_seconds`, the real time that the simulation took.

    `wanted` counts the machines that could finish (not those that died before, nor broken ones),
    `verified` those that did. `line_seconds` is F/B of a machine with the full rate.
    `crossed_ratio` is the payload between racks over the size; None with one rack. `control_ratio`
    is control bytes over payload, datagrams since the start included; None for other strategies.
    `classes` is empty if all machines are equal. `sites` and `zones` are empty without sites.
    `processor` is None if processors cost nothing; the bounds are always those of the links.
    """

    strategy: str
    scenario: str
    seed: int
    nodes: int
    size_bytes: int
    chunks: int
    rate_bytes_per_s: int
    latency_seconds: float
    origin_ratio: float
    racks: int
    trackerless: bool
    gossip: bool
    seconds_last: float
    seconds_median: float
    seconds_first: float
    seconds_p99: float
    seconds_p999: float
    line_seconds: float
    bound_seconds: float
    ratio_to_line: float
    ratio_to_bound: float
    origin_sent_ratio: float
    duplicate_ratio: float
    crossed_ratio: float | None = None
    control_ratio: float | None = None
    wanted: int
    verified: int
    classes: tuple[ClassResult, ...] = ()
    sites: tuple[SiteResult, ...] = ()
    zones: tuple[ZoneResult, ...] = ()
    processor: ProcessorResult | None = None
    wall_seconds: float
    trace_digest: str


def percentile(rising: Sequence[float], percent: float) -> float:
    """The smallest value that `percent` of the values do not exceed; there must be a value."""
    assert rising and 0 < percent <= 100
    return rising[max(0, math.ceil(len(rising) * percent / 100 - 1e-9) - 1)]


def class_result(
    kind: str, seconds: Sequence[float], line_s: float | None, bound_s: float | None
) -> ClassResult:
    """The result of one kind of machine; there must be at least one."""
    last_s = max(seconds)
    return ClassResult(
        kind=kind,
        nodes=len(seconds),
        seconds_last=last_s,
        seconds_median=median(seconds),
        line_seconds=line_s,
        bound_seconds=bound_s,
        ratio_to_line=last_s / line_s if line_s else None,
        ratio_to_bound=last_s / bound_s if bound_s else None,
    )
