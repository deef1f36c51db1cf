"""One run of a lab: a contender on a new bench, with every copy verified at the end."""

from __future__ import annotations

import asyncio
import math
import os
import shutil
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from pathlib import Path

from strew.errors import ConfigurationError, DeniedError, UnavailableError, UsageError
from strew.tasks import stoppable
from strew_experiments.demo.source import SourceFile, temporary_source
from strew_experiments.lab.bystanders import observed
from strew_experiments.lab.config import SITE_MTU_BYTES, LabConfig, goodput, site_goodput
from strew_experiments.lab.contender import Contender, FinishedTransfer
from strew_experiments.lab.disks import disks
from strew_experiments.lab.image import layers_in
from strew_experiments.lab.leftovers import WHAT, sweep
from strew_experiments.lab.network import Bench, open_bench
from strew_experiments.lab.programs.chain import Chain
from strew_experiments.lab.programs.libtorrent_swarm import Libtorrent
from strew_experiments.lab.programs.race import missing_program
from strew_experiments.lab.result import LabResult, Spent, lab_result
from strew_experiments.lab.routers import NAT_TOOL, check_congestion_control
from strew_experiments.lab.sites import Sites
from strew_experiments.lab.strew_contender import Strew
from strew_experiments.lab.strips import LinkSamples, sampled
from strew_experiments.lab.ways import IMAGE, PUBLISHED

TOOLS = ("ip", "bridge", "tc", "mount", "umount", "sh")

START_WITHIN_S = 60.0
START_EACH_S = 3.0
"""Time for the start of all machines, on slow cores."""

PREPARED_BYTES_PER_S = 100e6
"""The slowest rate at which the memory for all copies is warmed."""

UNSHAPED_WITHIN_S = 600.0
"""Timeout of a transfer without rates."""

SLACK = 1.5
"""Timeout of a transfer, as a multiple of the time that a single server would need."""

FORWARDED_COPIES_MAX = 10
"""Machines that forward the file get no more time than a single server needs for this many. A large
fleet that is stuck would otherwise run for hours."""

SITES_SLACK = 8.0
"""A further factor with sites. A contender may leave a far link idle, or yield to other traffic."""


@asynccontextmanager
async def lab_source(config: LabConfig) -> AsyncIterator[SourceFile]:
    """The file to distribute, in this lab's folder. Removes what killed labs have left.

    DeniedError if this is not root, ConfigurationError if a tool is missing; UsageError, DiskError.
    """
    config.check()
    require(TOOLS)
    if config.sites is not None:
        _require_for(config.sites)
    await sweep()
    mark = f"{os.getpid()}-"
    copies = config.nodes * config.way.copies if config.on_disk else 0
    async with temporary_source(WHAT, config.size_bytes, copies, mark=mark) as source:
        yield source


def require(tools: Sequence[str]) -> None:
    """DeniedError if this process is not root, ConfigurationError if a tool is missing."""
    if os.geteuid() != 0:
        raise DeniedError(
            "'strew lab' makes network namespaces, which only root may",
            hint="run 'sudo strew lab'; 'strew demo' needs no root",
        )
    missing = [tool for tool in tools if shutil.which(tool) is None]
    if missing:
        raise ConfigurationError(
            f"not installed: {', '.join(missing)}", hint="'make lab' installs what the lab needs"
        )


def _require_for(sites: Sites) -> None:
    if sites.nat and (lacks := missing_program(NAT_TOOL, "iptables")):
        raise ConfigurationError(f"--nat: {lacks}")
    if sites.congestion_control:
        check_congestion_control(sites.congestion_control)


def takes_part(contender: Contender, config: LabConfig) -> None:
    """ConfigurationError if a contender is not installed, UsageError if it does not support the
    configuration."""
    lacks = contender.missing()
    if lacks is not None:
        raise ConfigurationError(f"{contender.name}: {lacks}")
    if flag := unsupported(contender, config):
        raise UsageError(
            f"contender {contender.name} does not support {flag}", hint="use --contender strew"
        )
    program = config.way.command[0]
    if program != "strew" and (lacks := missing_program(program, program)):
        raise ConfigurationError(f"--way {config.way.name}: {lacks}")


def unsupported(contender: Contender, config: LabConfig) -> str:
    """The flag that a contender does not support; empty if there is none."""
    if config.way != PUBLISHED and not isinstance(contender, Strew):
        return f"--way {config.way.name}"
    if isinstance(contender, Chain) and config.sites is not None and config.sites.nat:
        return "--nat"  # each machine connects to the next one
    return "--kill" if config.kill is not None and not contender.restarts else ""


async def measured(
    contender: Contender,
    number: int,
    config: LabConfig,
    source: SourceFile,
    record: LinkSamples | None = None,
) -> LabResult:
    """Run a contender. `number` is the round. The links are sampled into `record`.

    Leaves no process, no network and no copy. PartialError if a process ended or a transfer failed,
    UnavailableError after a timeout.
    """
    takes_part(contender, config)
    folder = source.path.parent / f"round-{number}"
    folder.mkdir()
    try:
        with disks(config, folder):
            async with open_bench(config, folder) as bench:
                sampling = sampled(bench, record) if record is not None else nullcontext()
                async with sampling, observed(bench) as seen:
                    transfer = await _transfer(contender, bench, source)
                # counted before the copies are verified
                totals = bench.stop_clock()
                spent = Spent(
                    cpu_s=totals.cpu_s,
                    load=totals.load,
                    origin_link_bytes=totals.origin_sent_bytes,
                    origin_link_received_bytes=totals.origin_received_bytes,
                    rss_peak_bytes=bench.rss_peak_bytes(),
                    crossed=bench.crossed(),
                    seen=seen,
                )
                copies = [_parts(path) for path in transfer.outputs.values()]
                verified = await stoppable(partial(source.count_identical, copies))
            return lab_result(contender.name, number, config, transfer, spent, verified)
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def _parts(copy: Path) -> list[Path]:
    if copy.name == IMAGE:
        return layers_in(copy)
    return sorted(copy.iterdir()) if copy.is_dir() else [copy]


async def _transfer(contender: Contender, bench: Bench, source: SourceFile) -> FinishedTransfer:
    forwards = isinstance(contender, Strew | Chain | Libtorrent) and bench.config.way.is_push
    limit_s = _limit_s(bench.config, forwards=forwards)
    try:
        async with asyncio.timeout(limit_s) as scope:
            return await contender.run(bench, source.path, source.size_bytes)
    except TimeoutError:
        if not scope.expired():
            raise
        raise UnavailableError(
            f"{contender.name}: not every machine was done in {limit_s:.0f} s",
            hint="a bug, unless this machine is overloaded: give fewer --nodes or a lower --rate",
        ) from None


def _limit_s(config: LabConfig, *, forwards: bool) -> float:
    """Timeout of a run, with its start."""
    start_s = START_WITHIN_S + START_EACH_S * config.nodes
    start_s += (config.nodes + 1) * config.size_bytes / PREPARED_BYTES_PER_S
    start_s += config.late_s_of(config.nodes)
    if config.kill is not None:
        start_s += config.kill.after_s
    rates = [config.rate_of(number) for number in range(config.nodes + 1)]
    links = [goodput(rate) for rate in rates if rate is not None]
    if config.sites is not None:
        links.append(_far_bytes_per_s(config.sites) / SITES_SLACK)
    slowest = min(links, default=None)
    if slowest is None:
        return start_s + UNSHAPED_WITHIN_S
    copies = min(config.nodes, FORWARDED_COPIES_MAX) if forwards else config.nodes
    hops = copies + (config.way != PUBLISHED)  # the file may go to the origin first
    return start_s + SLACK * hops * config.size_bytes / slowest


def _far_bytes_per_s(sites: Sites) -> float:
    """The rate that one connection between any two sites can expect. With loss it is about
    MSS / (RTT · √loss) (Mathis, Semke, Mahdavi, Ott: The macroscopic behavior of the TCP congestion
    avoidance algorithm, 1997)."""
    rate = site_goodput(min(sites.rates_bytes_per_s))
    if sites.loss and sites.rtt_s:
        return min(rate, SITE_MTU_BYTES / (sites.rtt_s * math.sqrt(sites.loss)))
    return rate
