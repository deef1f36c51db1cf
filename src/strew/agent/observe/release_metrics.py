"""The metrics that name versions. Unlike all others they have samples for each NAME, so their
number is limited, and a caller gets only those of the names that it may read."""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from strew import clocks
from strew.agent.driver import Driver
from strew.api.formats.releases import ReleaseWave, is_stopped, waves_of
from strew.api.formats.rows import AlikeRows, NameRecords, alike_rows_of, records_by_name
from strew.api.formats.values import NodeReport
from strew.api.formats.volumes import pods_of
from strew.api.handlers.fleet import may_read_all_tags
from strew.api.server.gate import limit_of_caller
from strew.api.server.loop_turns import LongWorkQueue
from strew.content.digest import ArtifactId
from strew.protocol.publication import Publication
from strew.protocol.releases import VOLUMES_MAX, Pods, Release, is_pointer, version_in
from strew.telemetry.steps import Steps

NAMES_MAX: Final = 256
"""NAMEs with samples in one scrape. A tracker has about seven samples for each."""

STATES: Final = ("done", "running", "failed", "pending", "away")

COUNTED_WITHIN_S: Final = 3.0
"""How long a scrape waits for a new count before it gets the last one. Prometheus gives up after
10 s by default."""

COUNTING_SHARE: Final = 0.1
"""Largest share of the time for counting, however often the tracker is scraped. Lower: the
metrics of a large fleet are older."""

CHEAP_S: Final = 0.1
"""A count that takes less than this is made for each scrape."""


class ActiveVersions(Collector):
    """The versions that are in place on this machine; `releases` gives one for each place, and
    `names_of` the names of an artifact."""

    def __init__(
        self,
        releases: Callable[[], Iterable[Release]],
        names_of: Callable[[ArtifactId], Iterable[Publication]],
    ) -> None:
        self._releases = releases
        self._names_of = names_of

    def collect(self) -> Iterator[Metric]:
        """The newest version of each NAME, for the NAMEs that changed last."""
        active = GaugeMetricFamily(
            "strew_active_version_info",
            "The version of each name that is active on this machine",
            labels=["name", "version", "artifact"],
        )
        newest = {release.name: release for release in sorted(self._releases(), key=_version)}
        for release in heapq.nlargest(NAMES_MAX, newest.values(), key=_version):
            if may_read_all_tags(release.name):
                active.add_metric([release.name, self._tag_of(release), release.artifact], 1)
        yield active

    def _tag_of(self, release: Release) -> str:
        """The tag to report for a release. A pointer is no version. What was installed by one has
        its oldest tag, or none."""
        if not is_pointer(f"{release.name}:{release.tag}"):
            return release.tag
        version = version_in(release.name, self._names_of(release.artifact))
        return version.reference.rpartition(":")[2] if version is not None else ""


class MountedVersions(Collector):
    """The pods of this machine; `counts` gives them by version, the most urgent first."""

    def __init__(self, counts: Callable[[], Sequence[Pods]]) -> None:
        self._counts = counts

    def collect(self) -> Iterator[Metric]:
        """The present numbers."""
        about = "Pods of this machine that have mounted a version or wait for it"
        yield _pods_metric("strew_volume_pods", about, self._counts())


def _pods_metric(metric: str, about: str, counts: Sequence[Pods]) -> Metric:
    """Two samples for each of the first VOLUMES_MAX versions, if the caller may read it."""
    family = GaugeMetricFamily(metric, about, labels=["name", "version", "artifact", "state"])
    limit = limit_of_caller()
    for pods in counts[:VOLUMES_MAX]:
        name, _, tag = (pods.reference or "").rpartition(":")
        artifact = pods.artifact or ""
        if may_read_all_tags(name) if name else limit is None or limit.has_artifact(artifact):
            family.add_metric([name, tag, artifact, "mounted"], pods.mounted)
            family.add_metric([name, tag, artifact, "waiting"], pods.waiting)
    return family


class NameCounts(NamedTuple):
    """The rows of a NAME in numbers. Each machine is in one of the STATES of `machines`."""

    name: str
    waves: tuple[ReleaseWave, ...]
    machines: dict[str, int]
    is_stopped: bool


def counts_of(names: Iterable[Publication], nodes: Iterable[NodeReport]) -> Steps[list[NameCounts]]:
    """The counts of NAMES_MAX NAMEs: stopped ones first, then activated ones, then the newest."""
    known = yield from records_by_name(names)
    rows = yield from alike_rows_of(known.values(), nodes)
    ranked: list[tuple[bool, bool, int, str]] = []
    for name, records in known.items():
        if name in rows or records.pointers:
            has_stopped = is_stopped(records, rows.get(name, ()))
            ranked.append((has_stopped, bool(records.pointers), records.records[0].version, name))
            yield
    counts = []
    for has_stopped, _, _, name in heapq.nlargest(NAMES_MAX, ranked):
        counts.append(_counted(known[name], rows.get(name, ()), has_stopped=has_stopped))
        yield
    return counts


def _counted(records: NameRecords, groups: Sequence[AlikeRows], *, has_stopped: bool) -> NameCounts:
    machines = dict.fromkeys(STATES, 0)
    for row, alike in groups:
        machines["away" if row.is_away else row.state] += len(alike)
    return NameCounts(records.name, waves_of(records, groups), machines, has_stopped)


class FleetReleases(Collector):
    """The rows of a tracker in numbers. They are counted only for a scrape, which calls `refresh`
    first, and in turns with everything else on the loop."""

    def __init__(
        self,
        driver: Driver,
        names: Callable[[], list[Publication]],
        machines: Callable[[], Awaitable[list[NodeReport]]],
    ) -> None:
        self._driver = driver
        self._names = names
        self._machines = machines
        self._counts: list[NameCounts] = []
        self._pods: list[Pods] = []
        self._counting: asyncio.Task[None] | None = None
        self._due_s = 0.0

    async def refresh(self) -> None:
        """Count again, unless that has just been done and took long."""
        if self._counting is None or (
            self._counting.done() and clocks.monotonic_s() >= self._due_s
        ):
            self._counting = self._driver.spawn(self._count())
        await asyncio.wait({self._counting}, timeout=COUNTED_WITHIN_S)

    async def _count(self) -> None:
        machines = await self._machines()
        began_s = clocks.monotonic_s()
        self._counts = await LongWorkQueue().take(counts_of(self._names(), machines))
        self._pods = [version.total for version in pods_of(machines)]
        spent_s = clocks.monotonic_s() - began_s
        self._due_s = began_s + spent_s / COUNTING_SHARE if spent_s > CHEAP_S else 0.0

    def collect(self) -> Iterator[Metric]:
        """The last count."""
        info = GaugeMetricFamily(
            "strew_release_info",
            "The version of each name that is wanted on each wave",
            labels=["name", "wave", "version", "artifact"],
        )
        machines = GaugeMetricFamily(
            "strew_release_machines",
            "Machines on which a version of a name is wanted, by state",
            labels=["name", "state"],
        )
        stopped = GaugeMetricFamily(
            "strew_rollout_stopped",
            "Whether a rollout has failed on a machine, or stays on some waves only",
            labels=["name"],
        )
        for counts in (counts for counts in self._counts if may_read_all_tags(counts.name)):
            # a wave may have the label `flat`, and Prometheus refuses a sample that comes twice
            for labels in dict.fromkeys((w.wave, w.version, w.artifact) for w in counts.waves):
                info.add_metric([counts.name, *labels], 1)
            for state, count in counts.machines.items():
                machines.add_metric([counts.name, state], count)
            stopped.add_metric([counts.name], counts.is_stopped)
        yield from (info, machines, stopped)
        about = "Pods of all machines that have mounted a version or wait for it"
        yield _pods_metric("strew_tracker_volume_pods", about, self._pods)


def _version(release: Release) -> int:
    return release.version
