"""One run of a demo: a strategy on a new fleet, with every copy verified at the end."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from strew.api.formats.values import NodeSnapshot
from strew.errors import UnavailableError, UsageError
from strew.settings.quantity import GIB, MIB
from strew.tasks import Step, stoppable, together
from strew_experiments.demo.fleet import DemoFleet, first_of, open_fleet
from strew_experiments.demo.measure import (
    Counts,
    Result,
    counter_sum,
    cpu_s,
    result_of,
    rss_peak_bytes,
)
from strew_experiments.demo.source import (
    SourceFile,
    check_limits,
    cut,
    temporary_source,
)
from strew_experiments.demo.strategies import (
    DemoTransfer,
    Strategy,
    distribute,
    parts_of,
    servers_of,
)
from strew_experiments.sim.baselines.servers import SERVERS_DEFAULT

SIZE_MAX_BYTES = 64 * GIB
"""Largest file of a demo."""

LOOK_EVERY_S = 0.5
LOOK_EACH_S = 0.04
"""Polling interval, and what each node adds to it. A request costs a node some milliseconds of CPU
time."""

STALLED_S = 60.0
"""Timeout without progress, longer than any timeout of a node."""

RATE_MAX_BYTES_PER_S = 100 * MIB
"""Default rate of a link, if the cores can serve all links."""

CORE_CARRIES_BYTES_PER_S = 100 * MIB
"""Sum of all links that one core can serve (measured: 7 CPU seconds for each GiB delivered). Above
it the demo measures the CPU and not the strategy."""


def default_rate(nodes: int, cores: int) -> int:
    """A rate in bytes/s at which the links are the bottleneck."""
    return min(RATE_MAX_BYTES_PER_S, CORE_CARRIES_BYTES_PER_S * cores // max(1, nodes))


class DemoConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Configuration of a demo."""

    nodes: int = 8
    size_bytes: int = 256 * MIB
    rate_bytes_per_s: int | None = 100 * MIB
    servers: int = SERVERS_DEFAULT
    trackerless: bool = False

    def check(self) -> None:
        """UsageError if the configuration is not possible."""
        check_limits(self.nodes, self.size_bytes, SIZE_MAX_BYTES)
        if self.servers < 1:
            raise UsageError(f"{self.servers} servers: must be at least 1")


@dataclass(frozen=True, slots=True)
class NodeProgress:
    """Progress of a node. `origin_ratio`: share of its payload that came from the origin."""

    name: str
    done_bytes: int
    total_bytes: int
    neighbours: int
    origin_ratio: float | None


Watcher = Callable[[NodeProgress], None]

Opened = Callable[[DemoFleet], None]
"""Called when the fleet is ready, before the transfer."""

Stay = Callable[[DemoFleet, Result], Coroutine[Any, Any, None]]
"""Awaited after the transfer, before the fleet is ended."""


@asynccontextmanager
async def demo_source(config: DemoConfig) -> AsyncIterator[SourceFile]:
    """The file, in a temporary folder that is deleted at the end. UsageError, DiskError,
    OSError."""
    config.check()
    async with temporary_source("demo", config.size_bytes, config.nodes) as source:
        yield source


async def measured(
    strategy: Strategy,
    config: DemoConfig,
    source: SourceFile,
    on_progress: Watcher,
    on_open: Opened = lambda _fleet: None,
    stay: Stay | None = None,
) -> Result:
    """Distribute the source with one strategy, await `stay`, and leave no process and no file.

    PartialError if a process ended or a transfer failed, UnavailableError if there is no progress.
    """
    folder = source.path.parent / strategy
    folder.mkdir()
    try:
        staged = await stoppable(lambda step: _staged(strategy, config, source, folder, step))
        opened = open_fleet(
            folder, config.nodes, config.rate_bytes_per_s, staged, trackerless=config.trackerless
        )
        async with opened as fleet:
            on_open(fleet)
            counts = await _transfer(strategy, config, source, fleet, on_progress)
            result = result_of(strategy, source.size_bytes, config.rate_bytes_per_s, counts)
            if stay is not None:
                await first_of(fleet.until_one_ends(), stay(fleet, result))
        return result
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def _staged(
    strategy: Strategy, config: DemoConfig, source: SourceFile, folder: Path, step: Step
) -> Sequence[Path]:
    """The files that the origin has at the start."""
    parts = parts_of(strategy, config.nodes, config.servers)
    return cut(source, folder, parts, step) if parts > 1 else [source.path] * parts


async def _transfer(
    strategy: Strategy,
    config: DemoConfig,
    source: SourceFile,
    fleet: DemoFleet,
    on_progress: Watcher,
) -> Counts:
    """Run the transfer; returns its counters."""
    spent_s = 0.0

    def begun() -> None:
        nonlocal spent_s
        spent_s = -cpu_s(fleet.pids)

    servers = servers_of(strategy, config.nodes, config.servers)
    transfer = DemoTransfer(fleet, source.path, servers, begun)
    await first_of(
        fleet.until_one_ends(), distribute(strategy, transfer), _watch(transfer, on_progress)
    )
    spent_s += cpu_s(fleet.pids)
    reports = await _poll(transfer, on_progress)
    origin = await fleet.origin.client.node()
    return Counts(
        seconds=[transfer.done_s[node.name] for node in fleet.nodes],
        chunks=sum(part.chunks for part in transfer.parts),
        origin_sent_bytes=counter_sum("sent_bytes", transfer.artifacts, [origin]),
        duplicate_bytes=counter_sum("duplicate_bytes", transfer.artifacts, reports),
        verified=await stoppable(partial(source.count_identical, transfer.copies())),
        cpu_s=spent_s,
        rss_peak_bytes=max(rss_peak_bytes(node.child.pid) for node in fleet.nodes),
    )


async def _watch(transfer: DemoTransfer, on_progress: Watcher) -> None:
    """Report progress until there is none for too long; raises UnavailableError then."""
    loop = asyncio.get_running_loop()
    had_bytes, since_s = -1, loop.time()
    while True:
        await asyncio.sleep(LOOK_EVERY_S + LOOK_EACH_S * len(transfer.fleet.nodes))
        try:
            reports = await _poll(transfer, on_progress)
        except UnavailableError:
            continue  # the node is busy, or has ended, which `until_one_ends` reports
        have_bytes = counter_sum("received_bytes", transfer.artifacts, reports)
        if have_bytes != had_bytes:
            had_bytes, since_s = have_bytes, loop.time()
        elif loop.time() - since_s > STALLED_S:
            raise UnavailableError(
                f"no progress for {STALLED_S:.0f} s: {_waiting(transfer, reports)}",
                hint="a bug, unless this machine is overloaded: use fewer --nodes",
            )


def _waiting(transfer: DemoTransfer, reports: Sequence[NodeSnapshot]) -> str:
    """The number of nodes that are not done, and the progress of the first one."""
    late = [
        (node.name, report)
        for node, report in zip(transfer.fleet.nodes, reports, strict=True)
        if node.name not in transfer.done_s
    ]
    if not late:
        return "every node has some parts"
    name, report = late[0]
    chunks = sum(part.chunks for part in transfer.parts)
    have = counter_sum("have_chunks", transfer.artifacts, [report])
    return f"{len(late)} nodes wait, {name} has {have} of {chunks} chunks"


async def _poll(transfer: DemoTransfer, on_progress: Watcher) -> list[NodeSnapshot]:
    """Ask all nodes for their counters, and report their progress."""
    nodes = transfer.fleet.nodes
    reports = await together(node.client.node() for node in nodes)
    total_bytes = sum(part.size_bytes for part in transfer.parts)
    for node, report in zip(nodes, reports, strict=True):
        done_bytes = neighbours = 0
        for part in transfer.parts:
            swarm = report.swarms.get(part.artifact)
            if swarm is not None and part.chunks:
                done_bytes += part.size_bytes * swarm["have_chunks"] // part.chunks
                neighbours = max(neighbours, len(swarm["neighbours"]))
        received_bytes = counter_sum("received_bytes", transfer.artifacts, [report])
        from_origin_bytes = counter_sum("received_origin_bytes", transfer.artifacts, [report])
        ratio = from_origin_bytes / received_bytes if received_bytes else None
        if total_bytes:
            on_progress(NodeProgress(node.name, done_bytes, total_bytes, neighbours, ratio))
    return reports
