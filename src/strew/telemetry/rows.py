"""A machine's row on a board: its reported state, and the values that subscribers have."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Literal

import msgspec

from strew.protocol.messages import PeerId
from strew.protocol.publication import HoldingState
from strew.telemetry.bound import LATE_S
from strew.telemetry.cells import NOTHING, cells_of, columns_of
from strew.telemetry.protocol import ChunkSource, Downlink, SwarmTelemetry, Uplink
from strew.telemetry.stragglers import FINE, Diagnosis, Probe
from strew.telemetry.traffic import NO_TRAFFIC, Traffic, highest, with_telemetry
from strew.telemetry.view import Cause, MachineRow, MachineState

SHARES_MEMORY: Final = 0.5
"""Weight of the newest message in the shares of states. Higher: causes flicker; lower: they are
shown late."""

COME_BACK_S: Final = 20.0
"""How long to wait for the restart of a machine that left during its download, before it counts as
missing. Higher: `push --wait` waits longer for dead machines; lower: restarts count as failures."""

LEFT_COUNTED_S: Final = 3600.0
"""How long a machine that followed the name is counted after it left."""

STALE_AFTER_S: Final = 5.0
"""Age of the last message after which its rates are dropped; at least three times the interval of
messages."""

SILENCE_STEP_S: Final = 2.0
"""Minimum increase of a silence before it is sent again."""


CountedState = HoldingState | Literal["waiting"]
"""The state for counting a machine. `failed` includes machines that left and did not return."""


class MachineAnnounce(msgspec.Struct, frozen=True, kw_only=True):
    """A machine's state for one artifact, from an announce or by gossip. `done_unix_s`: None if it
    is not done, or finished before it was observed. `reason` explains a paused or failed download,
    or is a message about a complete one. `reported_unix_s`: time of the report, None for now."""

    id: PeerId
    host: str
    port: int
    zone: str
    state: MachineState
    is_origin: bool
    follows: bool
    have_chunks: int
    traffic: Traffic = NO_TRAFFIC
    received_bytes_per_s: float = 0.0
    sent_bytes_per_s: float = 0.0
    done_unix_s: float | None = None
    reason: str = ""
    reported_unix_s: float | None = None
    name: str = ""
    replaced_by: tuple[str, ...] = ()
    """Patterns of names whose later versions of the same file replace this one there."""


class Row(msgspec.Struct, eq=False):
    """The reported state of one machine on a board. Times are unix seconds. Only the board changes
    it."""

    number: int
    id: PeerId
    chunk_count: int
    zone: str
    zone_index: int
    state: MachineState
    host: str = ""
    port: int = 0
    name: str = ""
    site: str = ""
    replaced_by: tuple[str, ...] = ()
    is_origin: bool = False
    follows: bool = False
    bits: int = 0
    counted: int = 0
    """The part of `bits` that the board's count of copies includes."""
    have_chunks: int = 0
    traffic: Traffic = NO_TRAFFIC
    entered_before: int = 0
    exited_before: int = 0
    """What the machine exchanged with other sites before a restart set its counters back."""
    reused_bytes: int = 0
    received_bytes_per_s: float = 0.0
    sent_bytes_per_s: float = 0.0
    done_unix_s: float | None = None
    reason: str = ""
    is_waited_for: bool = False
    """Whether the board counts the machine as under way."""
    by_gossip: MachineAnnounce | None = None
    """The machine's last state, if that came by gossip, which has no byte counts."""
    telemetry: SwarmTelemetry | None = None
    telemetry_s: float = 0.0
    reported_s: float = 0.0
    doubted_s: float = -1.0
    """When the machine's event stream ended."""
    left_s: float | None = None
    left_as: MachineState = "gone"
    """The machine's last state before it left."""
    received_s: float = 0.0
    """When the machine last received something."""
    is_confirmed: bool = False
    """Whether the machine has reported since the publication that it is complete. Earlier reports
    may refer to an earlier time at which it had the same artifact."""
    has_fetched_image: bool = False
    """Whether the machine was seen to finish a container image, of which machines report no
    traffic. Its time stays over a restart."""
    has_own_time: bool = False
    """Whether `done_unix_s` is from the machine itself, which is more precise than the time of the
    report."""
    is_time_listed: bool = False
    """Whether the board's list of completion times has this machine's."""
    down: tuple[float, ...] = ()
    """Shares of recent time by Downlink; empty before the first message."""
    up: tuple[float, ...] = ()
    probe: Probe = ""
    rates: tuple[float, float] = (0, 0)
    """Configured limits, down and up; 0 for none."""
    verdict: Diagnosis = FINE
    suspected: tuple[Cause, float] = ("", 0.0)
    """The last cause found, and since when."""
    shown: dict[str, Any] = msgspec.field(default_factory=dict)
    shown_cells: str = ""
    _cells: str = ""
    _cells_of: tuple[int, str] = (0, "")

    def __post_init__(self) -> None:
        self._cells = self.shown_cells = NOTHING * columns_of(self.chunk_count)

    @property
    def is_live(self) -> bool:
        return self.state != "gone"

    @property
    def is_under_way(self) -> bool:
        """Whether the machine still has to download the artifact."""
        return self.state in ("fetching", "paused", "waiting") and not self.is_source_only

    @property
    def is_source_only(self) -> bool:
        """Whether the machine only gives the artifact to others: an origin that does not follow
        it."""
        return self.is_origin and not self.follows

    @property
    def entered_bytes(self) -> int:
        """What the machine has received from other sites, also in earlier runs."""
        return self.entered_before + self.traffic.entered_bytes

    @property
    def is_entering(self) -> bool:
        """Whether the machine is receiving from other sites."""
        rate = self.telemetry.entered_bytes_per_s if self.telemetry is not None else 0.0
        return bool(self.site and rate) and self.is_under_way and not self.probe

    def counted_state(
        self, now: float, superseded: Callable[[Row], bool] = lambda _: False
    ) -> CountedState | None:
        """The state for counting; None if the machine does not count. One that followed the name
        and left counts with the chunks it had, unless a newer version has replaced this one."""
        if self.is_source_only:
            return None
        if self.state != "gone":
            return self.state
        if not self.follows or self.left_s is None or now - self.left_s > LEFT_COUNTED_S:
            return None
        if self.left_as == "seeding":  # all chunks are not enough: its hook may not have ended
            return "seeding"
        if superseded(self):
            return None
        return "waiting" if now - self.left_s < COME_BACK_S else "failed"

    @property
    def part(self) -> float:
        """Share of the chunks that the machine has. It has all of an empty artifact once it has
        begun."""
        if self.chunk_count:
            return self.have_chunks / self.chunk_count
        return float((self.state if self.is_live else self.left_as) != "waiting")

    def add_announce(self, announce: MachineAnnounce, now: float) -> None:
        """Process an announce. Counters from recent telemetry are newer."""
        if self.state == "gone":  # it came back: only now it can receive something
            self.received_s = now
        self.host, self.port = announce.host, announce.port
        self.name = announce.name or self.name
        self.replaced_by = announce.replaced_by
        is_recent = self.telemetry is not None and now - self.telemetry_s <= STALE_AFTER_S
        # it was complete, even if a newer version has replaced it
        keeps = is_recent or (self.state == "seeding" and self.is_confirmed)
        if self.state == "gone" or not (announce.state == "waiting" and keeps):
            self.state, self.reason = announce.state, announce.reason
        self.is_origin, self.follows = announce.is_origin, announce.follows
        self.reported_s = max(self.reported_s, now)
        self.left_s = None
        if not (self.has_own_time or self.has_fetched_image):
            self.done_unix_s = announce.done_unix_s
        if not is_recent:
            self.received_bytes_per_s = announce.received_bytes_per_s
            self.sent_bytes_per_s = announce.sent_bytes_per_s
            self.have_chunks = announce.have_chunks
        self.have_chunks = max(self.have_chunks, announce.have_chunks)
        if announce.state == "seeding":
            self.have_chunks = self.chunk_count
            self.received_bytes_per_s = 0.0
        if announce.traffic.received_bytes > self.traffic.received_bytes:
            self.received_s = now
        self.traffic = highest(self.traffic, announce.traffic)

    def add_telemetry(self, telemetry: SwarmTelemetry, now: float, published_s: float) -> None:
        """Process telemetry, after the board has set `bits`. It shows that the download has
        started, possibly before the next announce."""
        if self.state == "waiting" and not telemetry.origin:
            self.state = "fetching"
        if self.telemetry is None or telemetry.received_bytes_per_s:
            self.received_s = now
        before, self.telemetry = self.telemetry, telemetry
        has_restarted = before is not None and telemetry.elapsed_s < before.elapsed_s
        if before is not None and has_restarted and telemetry.entered_bytes < before.entered_bytes:
            self.entered_before += before.entered_bytes
        if before is not None and has_restarted and telemetry.exited_bytes < before.exited_bytes:
            self.exited_before += before.exited_bytes
        self.telemetry_s = self.reported_s = now
        if telemetry.timeline is not None and not telemetry.failed and not telemetry.origin:
            ended_s = now - max(0.0, telemetry.elapsed_s - telemetry.timeline.elapsed_s)
            if ended_s >= published_s:  # otherwise downloaded before, under another name
                self.done_unix_s, self.has_own_time = ended_s, True
        self.have_chunks = self.bits.bit_count()
        self.traffic = with_telemetry(self.traffic, telemetry)
        self.reused_bytes = telemetry.reused_bytes
        has_all = self.have_chunks == self.chunk_count
        self.received_bytes_per_s = 0.0 if has_all else telemetry.received_bytes_per_s
        self.sent_bytes_per_s = telemetry.sent_bytes_per_s
        self.down = _blend(self.down, telemetry.down, len(Downlink))
        self.up = _blend(self.up, telemetry.up, len(Uplink))
        self.probe = ""

    def leave(self, now: float) -> None:
        """Record that the machine left, or its lease ended."""
        self.state, self.left_as, self.left_s = "gone", self.state, now
        self.received_bytes_per_s = self.sent_bytes_per_s = 0.0

    def drop_old_rates(self, now: float, wait_s: float) -> None:
        """Drop old rates; `wait_s` is the allowed silence."""
        if now - max(self.reported_s, self.telemetry_s) > max(STALE_AFTER_S, wait_s):
            self.received_bytes_per_s = self.sent_bytes_per_s = 0.0

    def cells(self) -> str:
        """The machine's row in the chunk map."""
        telemetry = self.telemetry
        sources = telemetry.sources if telemetry is not None and not self.is_origin else ""
        if (self.bits, sources) != self._cells_of:
            self._cells_of = (self.bits, sources)
            otherwise = ChunkSource.LOCAL if self.is_origin else ChunkSource.FAR
            self._cells = cells_of(self.bits, self.chunk_count, sources, otherwise=otherwise)
        return self._cells

    def silent_s(self, now: float) -> float:
        """Time since the last report."""
        return max(0.0, now - self.reported_s)

    def shown_now(self, now: float, published_s: float) -> MachineRow:
        """The row for display."""
        telemetry, traffic = self.telemetry, self.traffic
        return MachineRow(
            id=self.id,
            host=self.host,
            port=self.port,
            zone_index=self.zone_index,
            state=self.state,
            is_origin=self.is_origin,
            follows=self.follows,
            have_chunks=self.have_chunks,
            received_bytes_per_s=rounded(self.received_bytes_per_s),
            sent_bytes_per_s=rounded(self.sent_bytes_per_s),
            done_s=self.done_s(published_s),
            silent_s=round(self.silent_s(now), 1),
            cause=self.verdict.cause,
            why=self.verdict.why,
            remedy=self.verdict.remedy,
            received_bytes=traffic.received_bytes,
            received_origin_bytes=traffic.received_origin_bytes,
            reused_bytes=self.reused_bytes,
            sent_bytes=traffic.sent_bytes,
            duplicate_bytes=traffic.duplicate_bytes,
            neighbours=telemetry.neighbours if telemetry is not None else 0,
            cells=self.cells(),
            name=self.name,
            site=self.site,
            entered_bytes=self.entered_bytes,
            received_saved_bytes=traffic.received_saved_bytes,
            sent_saved_bytes=traffic.sent_saved_bytes,
            exited_bytes=self.exited_before + traffic.exited_bytes,
        )

    def done_s(self, published_s: float) -> float | None:
        """Completion time since the publication. None also for a machine that had all of it, and
        only verified it again when it was restarted."""
        if self.done_unix_s is None or self._had_it_before(published_s):
            return None
        return round(max(0.0, self.done_unix_s - published_s), 3)

    def _had_it_before(self, published_s: float) -> bool:
        has_fetched = self.traffic.received_bytes or self.has_fetched_image
        if has_fetched or self.done_unix_s is None or self.by_gossip is not None:
            return False
        telemetry = self.telemetry
        began_s = self.telemetry_s - telemetry.elapsed_s if telemetry else self.done_unix_s
        return began_s - published_s > LATE_S

    def urgent_changes(self, now: float, published_s: float) -> dict[str, Any]:
        """Changed urgent fields; see `changes`."""
        fresh = self.facts(now, published_s)
        changed = {name: fresh[name] for name in _URGENT if self.shown.get(name) != fresh[name]}
        self.shown = self.shown | changed
        return changed

    def changes(self, now: float, published_s: float) -> dict[str, Any]:
        """Changed fields, which then count as sent."""
        fresh = self.facts(now, published_s)
        shown = self.shown
        changed = {name: value for name, value in fresh.items() if shown.get(name) != value}
        if set(changed) == {"silent_s"}:
            grown_s = fresh["silent_s"] - shown["silent_s"]
            if not fresh["cause"] or 0 <= grown_s < SILENCE_STEP_S:
                return {}
        self.shown = fresh
        return changed

    def facts(self, now: float, published_s: float) -> dict[str, Any]:
        """All fields that can change."""
        row = self.shown_now(now, published_s)
        return {name: getattr(row, name) for name in _CHANGING}

    def mark_sent(self, now: float, published_s: float) -> None:
        """Mark everything as sent."""
        self.shown = self.facts(now, published_s)
        self.shown_cells = self.cells()


_CHANGING = tuple(name for name in MachineRow.__struct_fields__ if name not in ("id", "cells"))


_URGENT = ("state", "have_chunks", "done_s", "cause", "why", "remedy")
assert set(_URGENT) <= set(_CHANGING)


def rounded(rate: float) -> float:
    """Round a rate to three digits, so that small changes are not sent."""
    return float(f"{rate:.3g}")


def _blend(before: tuple[float, ...], shares: tuple[float, ...], size: int) -> tuple[float, ...]:
    """Mix new shares into the average; empty messages change nothing."""
    if not any(shares):
        return before
    shares = (*shares, *([0.0] * (size - len(shares))))
    if not before:
        return shares
    weight = SHARES_MEMORY
    return tuple(weight * new + (1 - weight) * old for old, new in zip(before, shares, strict=True))
