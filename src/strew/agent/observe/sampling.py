"""Samples the transfers of this node for the dashboard and for reports.

While an artifact is downloaded, or a peer lacks some of one, the state of each swarm is recorded in
its TransferStats, at first twenty times a second. An idle node samples nothing: `wake` starts it.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from strew import clocks
from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.driver import Driver
from strew.agent.links.traffic import EnteredBytes, LinkBytes
from strew.agent.observe.event_log import EventLog
from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.errors import StrewError
from strew.logs import Logger
from strew.net.ports.port import Port
from strew.net.sockets.limits import RateBuckets
from strew.node import Node
from strew.node.participation import Participation
from strew.protocol.messages import PeerId, swarm_key_of
from strew.store.disk import DiskStore
from strew.tasks import until_beat_s
from strew.telemetry.protocol import (
    BANS_MAX,
    SWARMS_MAX,
    BanTelemetry,
    ChunkSource,
    Downlink,
    SwarmTelemetry,
    Telemetry,
    Uplink,
)
from strew.telemetry.timeline import LinkStates
from strew.telemetry.transfer_stats import (
    SAMPLE_EVERY_MAX_S,
    SAMPLE_EVERY_S,
    TransferStats,
    sample_every_s,
)

TRANSFER_STATS_MAX: Final = 64
"""Artifacts whose statistics are kept, some 30 kB each; the oldest that has ended is dropped."""

SURVEY_EVERY_S: Final = 0.25
"""How often all shared artifacts are searched for those that a peer lacks. An origin may share a
thousand artifacts with forty peers each; searching these for each sample would take a tenth of a
core."""

CALM_S: Final = 2.0
"""Sampling goes on for this time after the last transfer, so that rates fall to 0."""

BUSY_OVER_S: Final = 10.0
"""Window of `upload_busy_ratio`."""

RETRY_S: Final = 1.0
"""Pause after a sample that failed. Lower: more lines in the log while the cause lasts."""

_log = Logger(__name__)


class PendingTelemetry(NamedTuple):
    """Telemetry that is about to be sent. `last_line` and `ended` are what the receiver knows once
    it has arrived."""

    telemetry: Telemetry
    last_line: int
    ended: tuple[TransferStats, ...]


class Sampler:
    """Records what the transfers of an agent do over time. `transfers` is a live view of the
    running ones. This class is not thread-safe."""

    def __init__(
        self,
        peer: PeerId,
        driver: Driver,
        port: Port,
        buckets: RateBuckets,
        store: DiskStore,
        transfers: Mapping[ArtifactId, Transfer],
    ) -> None:
        self._peer = peer
        self._driver = driver
        self._port = port
        self._buckets = buckets
        self._store = store
        self._transfers = transfers
        self._loop = asyncio.get_running_loop()
        self.all_stats: dict[ArtifactId, TransferStats] = {}
        self.events = EventLog(driver.now)
        self.links = LinkBytes(port.links)
        self.entered = EnteredBytes(self._add_entered)
        self.under_way = False
        """Whether anything is downloaded here, or lacked by a peer, as of the last sample."""
        self.on_change: Callable[[], None] = lambda: None
        """Called when a first transfer begins and when one ends."""
        self._totals = (0, 0)
        """The bytes that all links had received and sent at the last sample."""
        self._began_s = 0.0
        """When the last transfer began."""
        self._timer: asyncio.TimerHandle | None = None
        self._active_s = 0.0
        self._written_s: dict[ArtifactId, float] = {}
        self._busy: deque[tuple[float, float]] = deque()
        self._busy_s = 0.0
        self._waited_s = 0.0
        self._shared: list[int] = []
        """Swarm keys found by the last survey."""
        self._survey_due_s = 0.0
        self._stopped = False

    # --- timer -----------------------------------------------------------------------------------

    def wake(self) -> None:
        """Start sampling, until all transfers have ended."""
        if self._timer is not None or self._stopped:
            return
        now = self._active_s = self._began_s = self._driver.now()
        self._survey_due_s = now
        self._waited_s = self._buckets.up.waited_s
        for stats in self.all_stats.values():
            stats.skip_to(now)
        self._timer = self._loop.call_later(SAMPLE_EVERY_S, self._on_timer)

    def _sample_often(self) -> None:
        """Sample often again, because a transfer begins that may be short."""
        self._began_s = self._driver.now()
        if self._timer is not None and not self._stopped:
            due_s = min(self._timer.when(), self._loop.time() + SAMPLE_EVERY_S)
            self._timer.cancel()
            self._timer = self._loop.call_at(due_s, self._on_timer)

    def stop(self) -> None:
        """End sampling for good."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()

    def _on_timer(self) -> None:
        try:
            self._sample()
        except Exception:
            _log.exception("sampling failed, trying again")
            self._timer = self._loop.call_later(RETRY_S, self._on_timer)

    def _sample(self) -> None:
        now = self._driver.now()
        was, self.under_way = self.under_way, self._sample_all(now)
        if self.under_way:
            self._active_s = now
            if not was:
                self.on_change()
        if now - self._active_s < CALM_S:
            every_s = sample_every_s(now - self._began_s)
            wait_s = until_beat_s(every_s) if every_s == SAMPLE_EVERY_MAX_S else every_s
            self._timer = self._loop.call_later(wait_s, self._on_timer)
            return
        self._timer = None
        self._busy.clear()
        for stats in self.all_stats.values():
            stats.skip_to(now)

    # --- samples ---------------------------------------------------------------------------------

    def _sample_all(self, now: float) -> bool:
        node = self._driver.node
        if node is None:
            return False
        self._totals = self.links.totals(now)
        self.entered.update()
        limited = self._buckets.up.waited_s > self._waited_s
        self._waited_s = self._buckets.up.waited_s
        sends = under_way = False
        for transfer in self._transfers.values():
            if _is_sampled(transfer):
                under_way = True
                sends |= self._sample_one(self.stats_of(transfer.artifact), transfer, now, limited)
        if now >= self._survey_due_s:
            self._survey(node, now)
        for key in self._shared:
            part = node.participations.get(key)
            stats = self.all_stats.get(part.artifact) if part is not None else None
            if part is None or (stats is not None and stats.ended_s is None):
                continue  # closed, or sampled above
            lacking = part.is_lacked
            under_way |= lacking
            if lacking or stats is not None:
                stats = stats or self.stats_of(part.artifact, fetches=False)
                sends |= self._sample_one(stats, None, now, limited)
        self._count_busy(now, sends)
        return under_way

    def _survey(self, node: Node, now: float) -> None:
        self._survey_due_s = now + SURVEY_EVERY_S
        self._shared = [
            key
            for key, part in node.participations.items()
            if not part.settled and part.listed
            if part.artifact in self.all_stats or part.is_lacked
        ]

    def _sample_one(
        self, stats: TransferStats, transfer: Transfer | None, now: float, limited: bool
    ) -> bool:
        """Sample one artifact. Returns whether it is being sent."""
        part = self._part(ArtifactId(stats.artifact))
        if part is not None:
            duplicate_bytes = part.swarm.traffic()["duplicate_bytes"]
            stats.duplicate_bytes = max(stats.duplicate_bytes, duplicate_bytes)
            stats.neighbours = len(part.swarm.neighbours)
            stats.origin = part.origin
            stats.chunk_bytes = part.swarm.average_bytes
            stats.size_bytes = stats.chunk_bytes * part.chunk_count
        self._count_writes(stats)
        link_states = self._link_states(part, transfer, now, limited)
        stats.sample(now, link_states)
        stats.update_fastest(now, *self._totals)
        return link_states.up in (Uplink.SENDING, Uplink.LIMITED)

    def _link_states(
        self, part: Participation | None, transfer: Transfer | None, now: float, limited: bool
    ) -> LinkStates:
        """The swarm's state, corrected by those of the transfer, the disk and the rate limit."""
        link_states = LinkStates(Downlink.STARTING, Uplink.UNWANTED)
        if part is not None:
            link_states = part.swarm.link_states(now)
        down, up = link_states.down, link_states.up
        stage = transfer.stage if transfer is not None else ""
        if stage == "finishing":
            down = Downlink.FINISHING
        elif stage in ("reusing", "paused") or self._port.buffers_wanted:
            down = Downlink.STORING
        if limited and up is Uplink.SENDING:
            up = Uplink.LIMITED
        return link_states._replace(down=down, up=up)

    def _count_writes(self, stats: TransferStats) -> None:
        """Add the time that writing took since the last sample."""
        artifact = ArtifactId(stats.artifact)
        if stats.ended_s is not None:
            return
        try:
            written_s = self._store.write_seconds(artifact)
        except StrewError:
            return  # not begun in the store
        before_s = self._written_s.get(artifact, 0.0)
        self._written_s[artifact] = written_s
        stats.write_s += written_s - before_s if written_s >= before_s else written_s

    def _count_busy(self, now: float, sends: bool) -> None:
        busy = self._busy
        if busy and sends:
            self._busy_s += now - busy[-1][0]
        busy.append((now, self._busy_s))
        while busy[0][0] < now - BUSY_OVER_S:
            busy.popleft()

    @property
    def upload_busy_ratio(self) -> float:
        """Share of the last BUSY_OVER_S in which the uplink sent, or waited for its rate limit."""
        if not self._busy:
            return 0.0
        (then_s, before_s), (now, total_s) = self._busy[0], self._busy[-1]
        return (total_s - before_s) / (now - then_s) if now > then_s else 0.0

    def _part(self, artifact: ArtifactId) -> Participation | None:
        return self._driver.participation(swarm_key_of(artifact))

    # --- events ----------------------------------------------------------------------------------

    def stats_of(self, artifact: ArtifactId, *, fetches: bool = True) -> TransferStats:
        """The statistics of an artifact; starts them if necessary."""
        stats = self.all_stats.get(artifact)
        if stats is None:
            stats = TransferStats(artifact, self._driver.now(), fetches=fetches)
            self.all_stats[artifact] = stats
            self._sample_often()
            over = [a for a, other in self.all_stats.items() if other.ended_s is not None]
            for old in over[: max(0, len(self.all_stats) - TRANSFER_STATS_MAX)]:
                self.forget(old)
        return stats

    def forget(self, artifact: ArtifactId) -> None:
        """Drop what was recorded of an artifact."""
        self.all_stats.pop(artifact, None)
        self._written_s.pop(artifact, None)

    def on_begin(self, transfer: Transfer) -> None:
        """Start new statistics for a transfer that begins."""
        if not transfer.demand.listed:
            return
        self.forget(transfer.artifact)
        self.stats_of(transfer.artifact)
        self.events.note(f"{_name(transfer)}: fetch begins")
        self.wake()

    def on_conversion(self, provisional: ArtifactId, final: ArtifactId) -> None:
        """Count what was recorded of a provisional artifact for its final artifact."""
        if provisional in self.all_stats and final in self.all_stats:
            self.all_stats[final] = self.all_stats.pop(provisional)
            self.all_stats[final].continue_as(final)

    def on_found(self, transfer: Transfer, have: Bitfield, lengths: Sequence[int]) -> None:
        """Record the chunks that a transfer has before it asks peers."""
        if transfer.demand.listed:
            self.stats_of(transfer.artifact).found(have, lengths)

    def on_stage(self, transfer: Transfer) -> None:
        """Write the new stage of a transfer to the event log."""
        if not transfer.demand.listed:
            return
        reason = f": {transfer.reason}" if transfer.stage == "paused" else ""
        self.events.note(f"{_name(transfer)}: {transfer.stage}{reason}")

    def on_end(self, transfer: Transfer) -> None:
        """Record that a transfer is done or has failed."""
        stats = self.all_stats.get(transfer.artifact)
        if stats is None or not transfer.demand.listed:
            return
        failed = transfer.stage == "failed"
        self._count_writes(stats)
        self.entered.update()
        now = self._driver.now()
        part = self._part(transfer.artifact)
        stats.end(now, self._link_states(part, transfer, now, limited=False), failed=failed)
        reason = f": {transfer.reason}" if failed else ""
        self.events.note(f"{_name(transfer)}: {transfer.stage}{reason}")
        self.wake()
        self.on_change()

    def chunk_received(
        self,
        artifact: ArtifactId,
        index: int,
        source: ChunkSource,
        length_bytes: int,
        saved_bytes: int = 0,
        count: int = 1,
    ) -> None:
        """Count `count` missing chunks from `index` on that are now verified and stored. Together
        they have `length_bytes`, of which packing saved `saved_bytes`."""
        stats = self.all_stats.get(artifact)
        if stats is not None:
            stats.received(index, source, length_bytes, saved_bytes, count)

    def _add_entered(self, artifact: ArtifactId, length_bytes: int) -> None:
        stats = self.all_stats.get(artifact)
        if stats is not None:
            stats.entered_bytes += length_bytes

    def crossed_bytes(self, artifact: ArtifactId) -> tuple[int, int]:
        """What came from other sites, duplicates included, and what went to them."""
        stats = self.all_stats.get(artifact)
        return (stats.entered_bytes, stats.exited_bytes) if stats is not None else (0, 0)

    def bytes_by_source(self, artifact: ArtifactId) -> dict[str, int]:
        """Payload received so far, by source."""
        stats = self.all_stats.get(artifact)
        return {
            source.name.lower(): stats.by_source[source] if stats is not None else 0
            for source in (ChunkSource.ORIGIN, ChunkSource.NEAR, ChunkSource.FAR)
        }

    def add_work_time(self, artifact: ArtifactId, seconds: float) -> None:
        """Add time that the store took to verify and write."""
        stats = self.all_stats.get(artifact)
        if stats is not None:
            stats.store_s += seconds

    def bad_chunk(self, artifact: ArtifactId) -> None:
        """Count a chunk whose digest did not match."""
        stats = self.all_stats.get(artifact)
        if stats is not None:
            stats.bad_chunks += 1

    def chunk_sent(self, artifact: ArtifactId, length_bytes: int, saved_bytes: int = 0) -> None:
        """Count sent payload, of any number of chunks. Packing saved `saved_bytes` of it."""
        if artifact not in self.all_stats:
            self._survey_due_s = 0.0
        stats = self.stats_of(artifact, fetches=False)
        stats.sent_bytes += length_bytes
        stats.sent_saved_bytes += saved_bytes
        if self._timer is None:
            self.wake()

    # --- reports ---------------------------------------------------------------------------------

    @property
    def has_news(self) -> bool:
        """Whether a transfer has ended that was not reported yet."""
        return any(
            not stats.is_reported and stats.ended_s is not None for stats in self.all_stats.values()
        )

    @property
    def download_bytes_per_s(self) -> float | None:
        """The best rate of the downloads that run or are not reported yet. None if there is no
        such download, or this node is its origin."""
        own = (
            stats for stats in self.all_stats.values() if not (stats.is_reported or stats.origin)
        )
        return max((stats.fastest_received_bytes_per_s for stats in own), default=None)

    def telemetry(self, after_line: int) -> PendingTelemetry:
        """The state of all transfers, with the event log's lines after a number."""
        node, now = self._driver.node, self._driver.now()
        assert node is not None
        swarms, ended = [], []
        for stats in sorted(self.all_stats.values(), key=_urgency)[:SWARMS_MAX]:
            is_news = stats.ended_s is not None and not stats.is_reported
            have = self.have(ArtifactId(stats.artifact))
            if is_news:
                ended.append(stats)
            if have is not None:
                swarms.append(stats.telemetry(now, have, timeline=is_news))
        bans = node.book.bans(now)
        telemetry = Telemetry(
            node=self._peer,
            at_s=clocks.unix_s(),
            rate_down_bytes_per_s=self._buckets.down.rate_bytes_per_s or 0.0,
            rate_up_bytes_per_s=self._buckets.up.rate_bytes_per_s or 0.0,
            swarms=tuple(swarms),
            links=self.links.recent(),
            bans=tuple(BanTelemetry(b["id"], b["reason"], b["left_s"]) for b in bans[-BANS_MAX:]),
            events=self.events.after(after_line),
        )
        return PendingTelemetry(telemetry, self.events.last_number, tuple(ended))

    def timeline(self, artifact: ArtifactId) -> SwarmTelemetry | None:
        """All that was recorded of one artifact; None if nothing was."""
        stats, have = self.all_stats.get(artifact), self.have(artifact)
        if stats is None or have is None:
            return None
        return stats.telemetry(self._driver.now(), have, timeline=True, takes=False)

    def have(self, artifact: ArtifactId) -> Bitfield | None:
        """The chunks that are here; None if the store does not know the artifact."""
        part = self._part(artifact)
        if part is not None:
            return part.swarm.have
        try:
            return self._store.bitfield(artifact)
        except StrewError:
            return None


def _urgency(stats: TransferStats) -> tuple[bool, bool, float]:
    """Sort key: ended and not reported, then running, then the last that ended."""
    over = stats.ended_s is not None
    return (over and stats.is_reported, not over, -(stats.ended_s or stats.began_s))


def _is_sampled(transfer: Transfer) -> bool:
    """Whether an artifact is sampled. Cached artifacts are not, because they are so many that they
    would push out all others."""
    return transfer.is_running and transfer.demand.listed


def _name(transfer: Transfer) -> str:
    return transfer.reference or transfer.artifact
