"""The node's metrics (Prometheus), named as docs/reference/metrics.md lists them.

AgentMetrics counts events; Readings reads the present state when somebody scrapes. Known label
values have a sample from the start: otherwise a rate would miss the first event.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Never, get_args

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, ProcessCollector
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    Metric,
    SummaryMetricFamily,
)
from prometheus_client.registry import Collector

from strew import __version__
from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.driver import Driver
from strew.agent.observe.counts import Counts
from strew.agent.observe.image_pulls import ImagePulls
from strew.agent.observe.sampling import Sampler
from strew.content.digest import ArtifactId
from strew.discovery.gossip.protocol import Message
from strew.errors import StrewError
from strew.lifecycle.messages import Outcome
from strew.net.encryption.datagram_cipher import DatagramFault
from strew.net.ports.datagram import DatagramPort
from strew.net.ports.port import Port
from strew.net.sockets.limits import RateBuckets
from strew.protocol.messages import Ban, Banned
from strew.security.trust.policy import RefusalKind
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from strew.tasks import in_detached_thread, next_beat
from strew.telemetry.protocol import ChunkSource

if TYPE_CHECKING:
    from strew.tracker.service import Tracker

SOURCES = (ChunkSource.ORIGIN, ChunkSource.NEAR, ChunkSource.FAR, ChunkSource.LOCAL)
STORED = ("complete", "partial")
MEMBERS = ("alive", "suspect", "gone")

LAG_EVERY_S = 2.0
"""How often the event loop's lag is measured. Higher: short stalls are missed; lower: an idle node
wakes up more often."""

DISK_MAX_S = 2.0
"""How long a scrape waits for the disks. Prometheus gives up after 10 s by default."""

Refresh = Callable[[], Coroutine[Any, Any, None]]


class AgentMetrics(Counts):
    """The Prometheus metrics of an agent, in a registry of its own. Labels never contain the
    ids or addresses of machines."""

    def __init__(self) -> None:
        registry = self.registry = CollectorRegistry()
        info = Gauge("strew_build_info", "Version of strew", ["version"], registry=registry)
        info.labels(__version__).set(1)
        received_bytes = Counter(
            "strew_chunk_bytes_received",
            "Bytes of verified chunks as they arrived on links, by source",
            ["source"],
            registry=registry,
        )
        self._received = {source: received_bytes.labels(source.name.lower()) for source in SOURCES}
        self._sent_bytes = Counter(
            "strew_chunk_bytes_sent", "Bytes of chunks as they left on links", registry=registry
        )
        self._saved_bytes = Counter(
            "strew_chunk_bytes_saved",
            "Bytes of received chunks that packing kept off the links",
            registry=registry,
        )
        self.source_bytes = Counter(
            "strew_door_source_bytes",
            "Bytes read from sources outside the fleet, see strew.mirrors",
            registry=registry,
        )
        self.image_pulls = ImagePulls(registry)
        self._verify_failures = Counter(
            "strew_chunk_verify_failures",
            "Chunks with a wrong digest, received or on disk",
            registry=registry,
        )
        self._transfers(registry)
        self._bans = Counter(
            "strew_peer_bans", "Temporary bans of peers, by reason", ["reason"], registry=registry
        )
        for ban in Ban:
            self._bans.labels(ban.value)
        self._refused_names = Counter(
            "strew_names_refused",
            "Publications rejected as untrusted, by reason",
            ["reason"],
            registry=registry,
        )
        for kind in get_args(RefusalKind):
            self._refused_names.labels(kind)
        self._hooks_ended = Counter(
            "strew_commands_ended",
            "Hooks that ended after an installation, by result",
            ["result"],
            registry=registry,
        )
        for result in ("done", "failed"):
            self._hooks_ended.labels(result)
        self.hooks_failed = Gauge(
            "strew_commands_failed",
            "Installed names whose last hook failed",
            registry=registry,
        )
        self._gossip_messages = Counter(
            "strew_gossip_messages",
            "Gossip messages received, by type",
            ["type"],
            registry=registry,
        )
        for message in get_args(Message):
            self._gossip_messages.labels(message.__name__.lower())
        lag = Histogram(
            "strew_event_loop_lag_seconds",
            "Delay of the event loop, measured every 2 s",
            registry=registry,
            buckets=(0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5),
        )
        self.lagged = lag.observe
        ProcessCollector(registry=registry)
        self.refreshes: list[Refresh] = []
        """What must be called before each scrape."""

    def watch(self, collector: Collector, *refreshes: Refresh) -> None:
        """Add metrics that are read when somebody scrapes."""
        self.registry.register(collector)
        self.refreshes += refreshes

    def _transfers(self, registry: CollectorRegistry) -> None:
        self._seconds = Histogram(
            "strew_transfer_duration_seconds",
            "Time from the start of a download to its installation",
            registry=registry,
            buckets=(0.1, 0.3, 1, 3, 10, 30, 100, 300, 1000, 3000),
        )
        ended = Counter(
            "strew_transfers_ended", "Finished downloads, by result", ["result"], registry=registry
        )
        self._ended = {result: ended.labels(result) for result in get_args(Outcome)}

    def chunk_received(self, source: ChunkSource, length_bytes: int, saved_bytes: int) -> None:
        self._received[source].inc(length_bytes)
        if saved_bytes:
            self._saved_bytes.inc(saved_bytes)

    def watch_tracker(self, tracker: Tracker) -> None:
        """Add the metrics that only a tracker has."""
        about = "Nodes that left before they had the newest version of a name they follow"
        missing = Gauge("strew_tracker_nodes_missing", about, registry=self.registry)
        missing.set_function(tracker.observer.nodes_missing)
        self.watch(tracker.metrics)

    def chunk_refused(self) -> None:
        super().chunk_refused()
        self._verify_failures.inc()

    def chunk_sent(self, length_bytes: int) -> None:
        self._sent_bytes.inc(length_bytes)

    def gossip_received(self, kind: str) -> None:
        self._gossip_messages.labels(kind).inc()

    def ban_begins(self, banned: Banned) -> None:
        super().ban_begins(banned)
        self._bans.labels(banned.ban.value).inc()

    def name_refused(self, kind: str) -> None:
        self._refused_names.labels(kind).inc()

    def hook_ended(self, result: str) -> None:
        """Count a hook that ended after an installation."""
        self._hooks_ended.labels(result).inc()

    def transfer_ended(self, transfer: Transfer) -> None:
        assert transfer.outcome is not None
        self._ended[transfer.outcome].inc()
        if transfer.outcome == "done" and transfer.ended_s is not None:
            self._seconds.observe(transfer.ended_s - transfer.started_s)
            self._received[ChunkSource.LOCAL].inc(transfer.reused_bytes)


class Readings(Collector):
    """Metrics that are read when somebody scrapes: they cost nothing in between. `refresh` must be
    called before."""

    def __init__(
        self,
        settings: Settings,
        driver: Driver,
        store: DiskStore,
        transfers: Mapping[ArtifactId, Transfer],
        sampler: Sampler,
        buckets: RateBuckets,
        port: Port,
        datagrams: DatagramPort | None,
        not_begun: Callable[[], Iterable[ArtifactId]] = tuple,
    ) -> None:
        """`not_begun` gives the artifacts whose download cannot begin because of the disk."""
        self._not_begun = not_begun
        self._settings = settings
        self._driver = driver
        self._store = store
        self._transfers = transfers
        self._sampler = sampler
        self._buckets = buckets
        self._port = port
        self._datagrams = datagrams
        self._reading: asyncio.Future[None] | None = None
        self._stored_bytes = dict.fromkeys(STORED, 0)
        self._disks: dict[str, os.statvfs_result] = {}

    def apply(self, settings: Settings) -> None:
        """Take over new settings."""
        self._settings = settings

    def collect(self) -> Iterator[Metric]:
        """The present state."""
        yield from self._of_transfers()
        yield from self._of_fleet()
        yield from self._of_store()
        yield from self._of_disks()

    def _of_transfers(self) -> Iterator[Metric]:
        under_way = [
            transfer for transfer in self._transfers.values() if not transfer.finished.done()
        ]
        waiting = len(set(self._not_begun()) - {transfer.artifact for transfer in under_way})
        about = "Active downloads, including paused ones"
        yield GaugeMetricFamily("strew_transfers_active", about, len(under_way) + waiting)
        about = "Downloads paused by a disk error or a full disk"
        paused = sum(transfer.stage == "paused" for transfer in under_way) + waiting
        yield GaugeMetricFamily("strew_transfers_paused", about, paused)
        about = "Downloads that verify or install data that is already on this machine"
        local = sum(transfer.stage in ("reusing", "finishing") for transfer in under_way)
        yield GaugeMetricFamily("strew_transfers_local", about, local)
        about = "Share of the last 10 s spent uploading or waiting for the rate limit"
        busy_ratio = self._sampler.upload_busy_ratio
        yield GaugeMetricFamily("strew_upload_busy_ratio", about, busy_ratio)
        about = "Total time that transfers waited for the rate limit"
        waited_s = self._buckets.up.waited_s + self._buckets.down.waited_s
        yield CounterMetricFamily("strew_rate_limit_wait_seconds", about, waited_s)
        self._sampler.entered.update()
        about = "Bytes of chunks received from other sites, duplicates included"
        yield CounterMetricFamily(
            "strew_site_bytes_received", about, self._sampler.entered.total_bytes
        )

    def _of_fleet(self) -> Iterator[Metric]:
        node = self._driver.node
        yield GaugeMetricFamily("strew_neighbours", "Connected nodes", len(self._port.links))
        gossip = node.gossip if node is not None else None
        known = gossip.snapshot() if gossip is not None else None
        members = GaugeMetricFamily(
            "strew_members",
            "Other nodes known by gossip, by state; departed ones of the last hour",
            labels=["state"],
        )
        counts = (0, 0, 0)
        if known is not None:
            counts = (known.living - known.suspects, known.suspects, known.tombstones)
        for state, count in zip(MEMBERS, counts, strict=True):
            members.add_metric([state], count)
        yield members
        count, total_s = node.lookups if node is not None else (0, 0.0)
        about = "Duration of lookups in the distributed hash table"
        yield SummaryMetricFamily("strew_dht_lookup_seconds", about, count, total_s)
        dropped = CounterMetricFamily(
            "strew_datagrams_dropped",
            "Datagrams dropped, received or to be sent, by reason",
            labels=["reason"],
        )
        for fault in DatagramFault:
            count = self._datagrams.dropped[fault] if self._datagrams is not None else 0
            dropped.add_metric([fault.value], count)
        yield dropped

    def _of_store(self) -> Iterator[Metric]:
        store = GaugeMetricFamily(
            "strew_store_bytes",
            "Total size of complete and partial artifacts in the store",
            labels=["state"],
        )
        for state, size_bytes in self._stored_bytes.items():
            store.add_metric([state], size_bytes)
        yield store

    def _of_disks(self) -> Iterator[Metric]:
        free = GaugeMetricFamily(
            "strew_disk_free_bytes",
            "Free disk space available to this process, by folder",
            labels=["folder"],
        )
        size = GaugeMetricFamily("strew_disk_size_bytes", "Disk size, by folder", labels=["folder"])
        for name, disk in self._disks.items():
            free.add_metric([name], disk.f_bavail * disk.f_frsize)
            size.add_metric([name], disk.f_blocks * disk.f_frsize)
        yield free
        yield size

    async def refresh(self) -> None:
        """Read the disks before a scrape. One that does not answer in time costs no more than a
        thread: the last values are reported."""
        if self._reading is None or self._reading.done():
            self._reading = in_detached_thread(self._read_disks)
        await asyncio.wait({self._reading}, timeout=DISK_MAX_S)

    def _read_disks(self) -> None:
        settings = self._settings
        folders = {"data": settings.data, "into": settings.into if settings.follow else None}
        disks = {}
        for name, folder in folders.items():
            with contextlib.suppress(OSError):  # the disk is not mounted
                if folder is not None:
                    disks[name] = os.statvfs(folder)
        self._disks = disks
        sizes = dict.fromkeys(STORED, 0)
        with contextlib.suppress(StrewError):
            for stored in self._store.artifacts():
                sizes[stored.state] += stored.size_bytes
            sizes["complete"] += self._store.cache.usage().size_bytes
            self._stored_bytes = sizes


async def watch_event_loop(observe: Callable[[float], None]) -> Never:
    """Measure the lag of the event loop, in seconds, until cancelled."""
    while True:
        observe(await next_beat(LAG_EVERY_S))
