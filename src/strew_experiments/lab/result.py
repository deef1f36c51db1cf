"""The result of one run, compared with the best possible time over the same links."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal

import msgspec

from strew.telemetry.recording import Recording
from strew.telemetry.report import Report, report_of
from strew_experiments.demo.measure import Counts, Result, result_of
from strew_experiments.lab.bystanders import Observations
from strew_experiments.lab.config import LabConfig, goodput, payload_bytes
from strew_experiments.lab.contender import FinishedTransfer
from strew_experiments.lab.cores import Load
from strew_experiments.lab.network import Crossed
from strew_experiments.lab.site_results import (
    BetweenSites,
    SiteResult,
    between_sites,
    site_bounds_s,
    site_results,
)
from strew_experiments.lab.ways import PUBLISHED
from strew_experiments.sim import bounds
from strew_experiments.sim.result import ClassResult, class_result


class LabResult(Result, frozen=True, kw_only=True):
    """One run of a contender. `rate_bytes_per_s` is the rate of a link, framing included. F/B and
    the bounds use `goodput_bytes_per_s`. `origin_link_ratio` is all traffic that the origin sent,
    framing included, over the size of the file. `seconds_each` has the time of each machine, by
    number, without that of `killed_reader`. All times count from what `clock` names."""

    round: int
    goodput_bytes_per_s: float | None
    origin_link_ratio: float
    origin_link_received_ratio: float
    """All traffic in the other direction of the origin's link, over the size of the file."""
    cores_busy_ratio: float
    cores_full: bool
    """Whether the cores of the lab's machine have limited the run (cores.py)."""
    seconds_each: tuple[float, ...]
    classes: tuple[ClassResult, ...]
    report: Report | None = None
    """Where the time went, if the run was recorded."""
    way: str
    clock: Literal["publication", "command"]
    median_ratio_to_line: float | None
    source_sent_ratio: float | None
    """Payload from the source or the publisher, over the size of the file."""
    source_api_requests: int | None
    seconds_first_byte: float | None
    """Until the last program at a mirror had its first byte; late machines do not count."""
    first_byte_sent_ratio: float | None
    """Share of the file that the source had sent by then."""
    killed_reader: int | None
    sites: tuple[SiteResult, ...] | msgspec.UnsetType = msgspec.UNSET
    between_sites: BetweenSites | msgspec.UnsetType = msgspec.UNSET
    """Both are left out if the lab has no sites."""


class Spent(msgspec.Struct, frozen=True, kw_only=True):
    """The bench's counters. `origin_link_bytes` includes framing."""

    cpu_s: float
    rss_peak_bytes: int
    origin_link_bytes: int
    origin_link_received_bytes: int = 0
    load: Load = msgspec.field(default_factory=Load)
    crossed: Sequence[Crossed] = ()
    """The traffic of each site."""
    seen: Observations = msgspec.field(default_factory=Observations)


def lab_result(
    name: str,
    number: int,
    config: LabConfig,
    transfer: FinishedTransfer,
    spent: Spent,
    verified: int,
) -> LabResult:
    """The result of one run; every machine but a killed reader must be done."""
    seconds = [transfer.done_s[number] for number in _survivors(config, transfer)]
    rate = config.rate_bytes_per_s
    sent_bytes = transfer.origin_sent_bytes
    if sent_bytes is None:
        sent_bytes = payload_bytes(spent.origin_link_bytes, rate)
    counts = Counts(
        seconds=seconds,
        chunks=transfer.chunks,
        origin_sent_bytes=sent_bytes,
        duplicate_bytes=transfer.duplicate_bytes,
        verified=verified,
        cpu_s=spent.cpu_s,
        rss_peak_bytes=spent.rss_peak_bytes,
    )
    plain = msgspec.structs.asdict(
        result_of(name, config.size_bytes, config.line_bytes_per_s, counts)
    )
    bound_s = bound_seconds(config, transfer)
    line_s, source_bytes = plain["line_seconds"], transfer.source_sent_bytes
    first = max(transfer.first_bytes.values(), default=None)
    result = LabResult(
        **plain
        | {
            "rate_bytes_per_s": rate,
            "bound_seconds": bound_s,
            "ratio_to_bound": max(seconds) / bound_s if bound_s else None,
        },
        round=number,
        goodput_bytes_per_s=config.line_bytes_per_s,
        origin_link_ratio=spent.origin_link_bytes / config.size_bytes,
        origin_link_received_ratio=spent.origin_link_received_bytes / config.size_bytes,
        cores_busy_ratio=spent.load.busy_ratio,
        cores_full=spent.load.is_full,
        seconds_each=tuple(seconds),
        classes=tuple(_classes(config, transfer)),
        report=_report(transfer.recording, bound_s),
        way=config.way.name,
        clock="command" if config.way != PUBLISHED or transfer.is_from_command else "publication",
        median_ratio_to_line=plain["seconds_median"] / line_s if line_s else None,
        source_sent_ratio=None if source_bytes is None else source_bytes / config.size_bytes,
        source_api_requests=transfer.source_api_requests,
        seconds_first_byte=first.after_s if first else None,
        first_byte_sent_ratio=first.source_sent_bytes / config.size_bytes if first else None,
        killed_reader=transfer.killed_reader,
    )
    if config.sites is None:
        return result
    return msgspec.structs.replace(
        result,
        sites=site_results(config, transfer, spent.crossed, _machine_bounds_s(config, transfer)),
        between_sites=between_sites(config.sites, transfer, spent.seen),
    )


def _survivors(config: LabConfig, transfer: FinishedTransfer) -> list[int]:
    return [number for number in range(1, config.nodes + 1) if number != transfer.killed_reader]


def _report(recording: Recording | None, bound_s: float | None) -> Report | None:
    """The report of a recording, with the bound of the lab's links."""
    if recording is None:
        return None
    return report_of(msgspec.structs.replace(recording, kind="lab", bound_s=bound_s))


def bound_seconds(config: LabConfig, transfer: FinishedTransfer) -> float | None:
    """The least time until the last machine is done, over the links of machines and of sites. None
    without rates."""
    if config.line_bytes_per_s is None:
        return None
    machines_s, sites_s = _machine_bounds_s(config, transfer), site_bounds_s(config, transfer)
    return max([*machines_s.values(), *sites_s.values()])


def _machine_bounds_s(config: LabConfig, transfer: FinishedTransfer) -> dict[int, float]:
    """For each machine, the bound of all with a link like its own: T* for equal links, the fluid
    bound for unequal ones or an unknown number of chunks. A machine that joined late needs at least
    F/B from then on. Without rates only that moment counts."""
    links, found = _fluid_bounds(config), {}
    for number in range(1, config.nodes + 1):
        bound_s = joined_s = transfer.joined_s.get(number, 0.0)
        if links:
            down = _down(config, number)
            bound_s = links[down]
            if config.slow is None and transfer.chunks:
                bound_s = bounds.equal_links_s(
                    config.size_bytes, transfer.chunks, config.nodes, down
                )
            bound_s = max(bound_s, bounds.joining_s(joined_s, config.size_bytes, down))
        found[number] = bound_s
    return found


def _fluid_bounds(config: LabConfig) -> Mapping[float, float]:
    """For each goodput of a link, the least time until the last machine with such a link is
    done."""
    if config.rate_bytes_per_s is None:
        return {}
    downs = [_down(config, number) for number in range(1, config.nodes + 1)]
    return bounds.class_fluid_s(config.size_bytes, _down(config, 0), downs, downs)


def _down(config: LabConfig, number: int) -> float:
    rate = config.rate_of(number)
    assert rate is not None
    return goodput(rate)


def _classes(config: LabConfig, transfer: FinishedTransfer) -> list[ClassResult]:
    """The results by kind of machine, if there are several kinds."""
    kinds: dict[str, list[int]] = {}
    for number in _survivors(config, transfer):
        words = []
        if config.slow is not None:
            words.append("slow" if number in config.slow_numbers else "fast")
        if config.late is not None:
            words.append("late" if number in config.late_numbers else "early")
        kinds.setdefault(" ".join(words), []).append(number)
    if len(kinds) < 2:
        return []
    own_s = {
        n: transfer.done_s[n] - transfer.joined_s.get(n, 0.0)
        for numbers in kinds.values()
        for n in numbers
    }
    return [_class(kind, config, transfer, own_s, numbers) for kind, numbers in kinds.items()]


def _class(
    kind: str,
    config: LabConfig,
    transfer: FinishedTransfer,
    own_s: Mapping[int, float],
    numbers: Sequence[int],
) -> ClassResult:
    times = [own_s[number] for number in numbers]
    line_s = bound_s = None
    if config.rate_bytes_per_s is not None:
        down = _down(config, numbers[0])
        line_s = bound_s = bounds.line_s(config.size_bytes, down)
        if numbers[0] not in config.late_numbers:
            bound_s = _fluid_bounds(config)[down]
            if config.slow is None and transfer.chunks:
                bound_s = bounds.equal_links_s(
                    config.size_bytes, transfer.chunks, len(numbers), down
                )
    return class_result(kind, times, line_s, bound_s)
