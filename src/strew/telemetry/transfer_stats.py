"""Telemetry of one artifact at one node: what it received and sent, and what limited it.

The caller reports each chunk, and several times per second the state of both links. Memory is
limited. Used by the agent and the simulator."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final

from strew.content.bitfield import Bitfield
from strew.protocol.publication import ArtifactText
from strew.telemetry.cells import SourceMap
from strew.telemetry.protocol import (
    ChunkSource,
    Downlink,
    SwarmTelemetry,
    Timeline,
    Uplink,
    link_share,
)
from strew.telemetry.timeline import (
    AWAITING,
    DOWN,
    DUPLICATE,
    HASH,
    RECEIVED,
    SENT,
    UP,
    WRITE,
    LinkStates,
    fetch_log,
    timeline_of,
)

SAMPLE_EVERY_S: Final = 0.05
"""Initial sampling interval. Lower: takes more processor time; higher: short waits are missed."""

SAMPLE_EVERY_MAX_S, SAMPLE_EVERY_RATIO = 1.0, 1 / 4
"""The interval grows to this share of the time since the transfer began, up to this maximum. Lower:
more processor time; higher: few samples per message."""

OVER_S: Final = 1.0
"""Period for rates. Lower: they fluctuate on slow links; higher: they are delayed."""

ENTERING_OVER_S: Final = 5.0
"""Period for the rate from other sites. After a loss, TCP delivers at once what waited for the
lost packet: over one second, a link of 20 Mbit/s and 60 ms seemed a third faster than it is."""

BEST_OVER_CHUNKS, BEST_OVER_RATIO = 128, 1 / 3
"""The best rate of a link is that of a period in which this many chunks passed, or this share of
the artifact if that is less. A node counts bytes when they enter or leave the kernel's buffers,
which hold a dozen chunks: over one second, a link of 4 Mbit/s seemed to have 20."""

SHORT_S: Final = 0.25
"""Minimum period at the start."""

SAMPLES_MAX: Final = 256
"""Maximum number of samples; one second has about twenty."""


def sample_every_s(elapsed_s: float) -> float:
    """The time until the next sample, `elapsed_s` after a transfer began."""
    return min(max(SAMPLE_EVERY_S, SAMPLE_EVERY_RATIO * elapsed_s), SAMPLE_EVERY_MAX_S)


class Throughput:
    """Measures the rates of receiving and sending. It must be given both totals regularly, with a
    clock that does not jump."""

    def __init__(self, over_s: float = OVER_S) -> None:
        self._over_s = over_s
        self._samples: deque[tuple[float, int, int]] = deque(maxlen=SAMPLES_MAX)
        self.received_bytes_per_s = 0.0
        self.sent_bytes_per_s = 0.0
        self.is_whole = False
        """Whether the rates cover a whole period."""

    def add(self, now: float, received_bytes: int, sent_bytes: int) -> None:
        """Add the current totals, which never decrease."""
        samples = self._samples
        samples.append((now, received_bytes, sent_bytes))
        while len(samples) > 2 and samples[1][0] <= now - self._over_s:
            samples.popleft()
        then_s, received, sent = samples[0]
        seconds = now - then_s
        if seconds >= SHORT_S:
            self.received_bytes_per_s = (received_bytes - received) / seconds
            self.sent_bytes_per_s = (sent_bytes - sent) / seconds
        self.is_whole = seconds >= self._over_s

    def reset(self) -> None:
        """Reset the rates, because samples will pause."""
        self._samples.clear()
        self.received_bytes_per_s = self.sent_bytes_per_s = 0.0
        self.is_whole = False


class BestRate:
    """The highest rate at which a total has grown, over at least OVER_S and a number of bytes.
    Until such a period is over, it is the average since the first byte."""

    def __init__(self) -> None:
        self.bytes_per_s = 0.0
        self._samples: deque[tuple[float, int]] = deque(maxlen=SAMPLES_MAX)
        self._best_bytes_per_s = 0.0

    def add(self, now: float, total_bytes: int, least_bytes: float) -> None:
        """Add the current total, which never decreases."""
        samples = self._samples
        if samples and total_bytes == samples[-1][1]:
            if len(samples) == 1:
                samples[0] = now, total_bytes
            return
        samples.append((now, total_bytes))
        latest_s, most_bytes = now - OVER_S, total_bytes - least_bytes
        while len(samples) > 2 and samples[1][0] <= latest_s and samples[1][1] <= most_bytes:
            samples.popleft()
        then_s, then_bytes = samples[0]
        if now - then_s < SHORT_S:
            return
        rate = (total_bytes - then_bytes) / (now - then_s)
        if then_s <= latest_s and then_bytes <= most_bytes:
            self._best_bytes_per_s = max(self._best_bytes_per_s, rate)
        self.bytes_per_s = self._best_bytes_per_s or rate


class TransferStats:
    """The counters of one artifact at one node, which only increase. `fetches`: false if the node
    had the artifact from the start."""

    def __init__(self, artifact: ArtifactText, now: float, *, fetches: bool) -> None:
        self.artifact = artifact
        self.began_s = now
        self.by_source = [0] * len(ChunkSource)
        """Verified payload by source; LOCAL was already on this machine."""
        self.duplicate_bytes = 0
        self.sent_bytes = 0
        self.received_saved_bytes = 0
        self.sent_saved_bytes = 0
        """The parts of `received_bytes` and `sent_bytes` that packing kept off the links."""
        self.entered_bytes = 0
        """Bytes received from other sites, duplicates included."""
        self.exited_bytes = 0
        """Bytes sent to other sites, after packing."""
        self.bad_chunks = 0
        self.store_s = 0.0
        """Time that the store spent on hashing, comparing and writing."""
        self.write_s = 0.0
        self.failed = False
        self.origin = False
        self.neighbours = 0
        self.nowhere = 0
        self.throughput = Throughput()
        self.size_bytes = 0.0
        self.chunk_bytes = 0.0
        """The size of the artifact, and that of its average chunk."""
        self._best_received = BestRate()
        self._best_sent = BestRate()
        self._entering = Throughput(ENTERING_OVER_S)
        self._fastest_entered_bytes_per_s = 0.0
        self.is_reported = not fetches
        """Whether the end of the download was reported."""
        self.ended_s: float | None = None if fetches else now
        self._sources = SourceMap(0)
        self._converted_bytes = 0
        """Received for a provisional artifact, and not yet found in a chunk of this one."""
        self._log = fetch_log() if fetches else None
        self._timeline: Timeline | None = None
        self._sampled_s = now
        self._before = (0, 0, 0, 0.0, 0.0)
        self._down_s = [0.0] * len(Downlink)
        self._up_s = [0.0] * len(Uplink)
        self._shares_s = 0.0

    # --- events ----------------------------------------------------------------------------------

    def found(self, have: Bitfield, lengths: Sequence[int]) -> None:
        """Set the number of chunks, and those that exist. Chunks that were not received were
        already on this machine."""
        if len(self._sources) != have.size:
            self._sources = SourceMap(have.size)
        main = max(
            ChunkSource.ORIGIN, ChunkSource.NEAR, ChunkSource.FAR, key=self.by_source.__getitem__
        )
        for index in have:
            if self._sources[index] == ChunkSource.MISSING:
                received_bytes = min(self._converted_bytes, lengths[index])
                self._converted_bytes -= received_bytes
                self._sources[index] = main if received_bytes else ChunkSource.LOCAL
                self.by_source[ChunkSource.LOCAL] += lengths[index] - received_bytes

    def continue_as(self, artifact: ArtifactText) -> None:
        """Continue with the final artifact of a provisional one, which has other chunks. What was
        received does not count again as found."""
        self.artifact = artifact
        self._sources = SourceMap(0)
        self._converted_bytes = self.received_bytes

    def received(
        self,
        index: int,
        source: ChunkSource,
        length_bytes: int,
        saved_bytes: int = 0,
        count: int = 1,
    ) -> None:
        """Count `count` chunks from `index` on that were verified and stored. Together they have
        `length_bytes`, and took `saved_bytes` fewer on the link."""
        self.by_source[source] += length_bytes
        self.received_saved_bytes += saved_bytes
        if index + count <= len(self._sources):
            self._sources.fill(index, count, source)

    @property
    def fastest_received_bytes_per_s(self) -> float:
        """The best rate at which the node's links have received."""
        return self._best_received.bytes_per_s

    @property
    def received_bytes(self) -> int:
        """Verified payload from other nodes."""
        by = self.by_source
        return by[ChunkSource.ORIGIN] + by[ChunkSource.NEAR] + by[ChunkSource.FAR]

    @property
    def hash_s(self) -> float:
        """The store's time without writing."""
        return max(0.0, self.store_s - self.write_s)

    def update_fastest(self, now: float, received_bytes: int, sent_bytes: int) -> None:
        """Update the best rates from the totals of all links of the node."""
        least_bytes = min(BEST_OVER_CHUNKS * self.chunk_bytes, BEST_OVER_RATIO * self.size_bytes)
        self._best_received.add(now, received_bytes, least_bytes)
        self._best_sent.add(now, sent_bytes, least_bytes)

    def sample(self, now: float, link_states: LinkStates) -> None:
        """Add a sample: the state since the last one."""
        over_s = now - self._sampled_s
        if over_s <= 0.0:
            return
        before_s, self._sampled_s = self._sampled_s, now
        received_bytes = self.received_bytes
        share = link_share(received_bytes, self.received_saved_bytes)
        counts = (
            received_bytes - self.received_saved_bytes,
            # duplicates are counted by their content, and are packed like other chunks
            max(self._before[1], round(self.duplicate_bytes * share)),
            self.sent_bytes - self.sent_saved_bytes,
            self.hash_s,
            self.write_s,
        )
        before, self._before = self._before, counts
        self.nowhere = link_states.nowhere
        self._down_s[link_states.down] += over_s
        self._up_s[link_states.up] += over_s
        self._shares_s += over_s
        self.throughput.add(now, received_bytes + self.duplicate_bytes, self.sent_bytes)
        if self.entered_bytes:
            self._sample_entering(now)
        if self._log is None or self.ended_s is not None:
            return
        amounts = [(DOWN + link_states.down, over_s), (UP + link_states.up, over_s)]
        if link_states.awaiting and link_states.down is Downlink.RECEIVING:
            amounts.append((AWAITING, over_s))
        for column, is_now, was in zip(
            (RECEIVED, DUPLICATE, SENT, HASH, WRITE), counts, before, strict=True
        ):
            if is_now > was:
                amounts.append((column, is_now - was))
        self._log.add(before_s - self.began_s, now - self.began_s, amounts)

    def _sample_entering(self, now: float) -> None:
        entering = self._entering
        entering.add(now, self.entered_bytes, 0)
        if entering.is_whole:
            self._fastest_entered_bytes_per_s = max(
                self._fastest_entered_bytes_per_s, entering.received_bytes_per_s
            )

    def skip_to(self, now: float) -> None:
        """Skip the time until the next sample, because nothing is in progress."""
        self._sampled_s = now
        self.throughput.reset()
        self._entering.reset()

    def end(self, now: float, link_states: LinkStates, *, failed: bool) -> None:
        """Finish the timeline of a download that is complete or has failed."""
        if self.ended_s is not None or self._log is None:
            return
        self.sample(now, link_states)
        self.ended_s = now
        self.failed = failed
        self._timeline = timeline_of(self._log, now - self.began_s)
        self._log = None

    # --- messages --------------------------------------------------------------------------------

    @property
    def timeline(self) -> Timeline | None:
        """The whole download, or so far; None if nothing was downloaded."""
        if self._log is not None:
            return timeline_of(self._log, self._sampled_s - self.began_s)
        return self._timeline

    def telemetry(
        self, now: float, have: Bitfield, *, timeline: bool, takes: bool = True
    ) -> SwarmTelemetry:
        """The current message, with the timeline if requested and the download is over. If `takes`,
        the shares of time start again after it."""
        down: tuple[float, ...] = ()
        up: tuple[float, ...] = ()
        if self._shares_s > 0.0:
            down = tuple(min(1.0, round(s / self._shares_s, 4)) for s in self._down_s)
            up = tuple(min(1.0, round(s / self._shares_s, 4)) for s in self._up_s)
            if takes:
                self._down_s = [0.0] * len(Downlink)
                self._up_s = [0.0] * len(Uplink)
                self._shares_s = 0.0
        return SwarmTelemetry(
            artifact=self.artifact,
            have=have.to_wire(),
            chunk_count=have.size,
            sources=self._sources.digits(),
            origin=self.origin,
            received_origin_bytes=self.by_source[ChunkSource.ORIGIN],
            received_near_bytes=self.by_source[ChunkSource.NEAR],
            received_far_bytes=self.by_source[ChunkSource.FAR],
            reused_bytes=self.by_source[ChunkSource.LOCAL],
            duplicate_bytes=self.duplicate_bytes,
            sent_bytes=self.sent_bytes,
            received_saved_bytes=self.received_saved_bytes,
            sent_saved_bytes=self.sent_saved_bytes,
            bad_chunks=self.bad_chunks,
            received_bytes_per_s=round(self.throughput.received_bytes_per_s),
            sent_bytes_per_s=round(self.throughput.sent_bytes_per_s),
            fastest_received_bytes_per_s=round(self.fastest_received_bytes_per_s),
            fastest_sent_bytes_per_s=round(self._best_sent.bytes_per_s),
            entered_bytes=self.entered_bytes,
            exited_bytes=self.exited_bytes,
            entered_bytes_per_s=round(self._entering.received_bytes_per_s),
            fastest_entered_bytes_per_s=round(self._fastest_entered_bytes_per_s),
            down=down,
            up=up,
            neighbours=self.neighbours,
            nowhere=self.nowhere,
            hash_s=round(self.hash_s, 4),
            write_s=round(self.write_s, 4),
            elapsed_s=now - self.began_s,
            failed=self.failed,
            timeline=self._timeline if timeline else None,
        )
