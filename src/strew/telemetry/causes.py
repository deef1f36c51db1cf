"""Explains a machine's download time: each second beyond the minimum is assigned to a cause.

From the publication to the installed file a machine takes T seconds. Its payload through a link of
rate B takes F/B; the rest is lost time. It is assigned by what the machine was doing, one time step
(bin) after the other. From the time in which chunks arrived, F/B is subtracted where they were
completed, and what does not fit there, before. What remains, and all other time, goes to the causes
below, so they always add up to the lost time.

While none of the missing chunks can be requested from peers, the first copies are due. That is
caused by the origin as far as it sends less than the machine's link can take; beyond that, peers
forward their chunks too slowly. Whether others could have sent more depends on the fleet's uplinks
at the same time: if they were idle, the schedule was at fault; if they were busy, nothing was
available."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from typing import Final, NamedTuple, Protocol

from strew.telemetry.protocol import TICKS_PER_S, Downlink, Timeline

ASKED_LONG_S: Final = 0.5
"""Time without data after a request, above which the sender is considered slow rather than the
round trip long. Lower: slow control messages count as slow senders; higher: the reverse."""

ASKED_RATIO: Final = 0.9
"""Minimum share of a bin for counting it as waiting for requested chunks."""


class LossCause(StrEnum):
    """Causes, in the order of display."""

    START = "start"
    FIRST_COPIES = "first-copies"
    UPLINKS_IDLE = "uplinks-idle"
    UPLINKS_BUSY = "uplinks-busy"
    SLOW_SENDERS = "slow-senders"
    DUPLICATES = "duplicates"
    CONTROL = "control"
    DISK = "disk"
    HASH = "hash"
    FINISHING = "finishing"


TEXTS: Final[dict[LossCause, str]] = {
    LossCause.START: "before the first chunk: announce, manifest, connections",
    LossCause.FIRST_COPIES: "only an origin had the missing chunks, and it was busy",
    LossCause.UPLINKS_IDLE: "other nodes had the missing chunks and free slots, but offered none",
    LossCause.UPLINKS_BUSY: "the nodes with the missing chunks were sending to others",
    LossCause.SLOW_SENDERS: "chunks arrived below the link's rate, or requests timed out",
    LossCause.DUPLICATES: "chunks were received twice",
    LossCause.CONTROL: "round trips of chunk requests",
    LossCause.DISK: "waited for the disk, or paused by a disk error",
    LossCause.HASH: "waited for hashing",
    LossCause.FINISHING: "installing the complete files",
}

CAUSES: Final = tuple(LossCause)


class UplinkActivity(Protocol):
    """The activity of all machines' uplinks, by time since the publication."""

    def idle(self, begin_s: float, end_s: float) -> float:
        """Share of time in which the uplinks sent nothing, 0 to 1."""

    def used(self, begin_s: float, end_s: float) -> float:
        """Share of the uplinks' capacity that was used, 0 to 1."""

    def ungiven(self, begin_s: float, end_s: float, link_bytes_per_s: float) -> float:
        """How far the origin sent less than a link can take, 0 to 1; 0 after it has sent
        everything."""


class _Bin(NamedTuple):
    """A bin of a timeline, in seconds; `states` by Downlink."""

    begin_s: float
    end_s: float
    states: list[float]
    awaiting_s: float
    received_bytes: int
    duplicate_bytes: int
    hash_s: float
    write_s: float


def losses_of(
    timeline: Timeline, done_s: float, link_bytes_per_s: float, uplinks: UplinkActivity
) -> tuple[float, ...]:
    """Seconds per cause, in the order of LossCause. Their sum is `done_s` minus payload divided by
    the link's rate.

    `done_s` counts from the publication. Time before the timeline begins is START.
    """
    begun_s = max(0.0, done_s - timeline.elapsed_s)
    bins = _bins(timeline, begun_s)
    for interval in bins:
        _count_unseen_writes(interval)
    lost = dict.fromkeys(CAUSES, 0.0)
    covered_s = sum(sum(interval.states) for interval in bins)
    lost[LossCause.START] += max(0.0, done_s - covered_s)
    short_s = max(0.0, covered_s - done_s)  # it started before the publication
    short_s += _take_payload(bins, link_bytes_per_s)
    waits = _long_waits(bins)
    began = False
    for interval, waits_long in zip(bins, waits, strict=True):
        # before the first chunk, the link could not be filled
        first = (
            uplinks.ungiven(interval.begin_s, interval.end_s, link_bytes_per_s) if began else 1.0
        )
        began |= interval.received_bytes > 0
        _receiving(interval, lost, link_bytes_per_s, uplinks, first)
        _waiting(interval, lost, uplinks, first, waits_long=waits_long)
        lost[LossCause.START] += interval.states[Downlink.STARTING]
        lost[LossCause.FINISHING] += interval.states[Downlink.FINISHING]
        _stored(interval, lost, interval.states[Downlink.STORING])
    _take_back(lost, short_s)
    return tuple(lost.values())


def _bins(timeline: Timeline, begun_s: float) -> list[_Bin]:
    """The bins of a timeline that begins `begun_s` after the publication."""
    rows = [*timeline.down_ticks, *([()] * (len(Downlink) - len(timeline.down_ticks)))]
    count = max(map(len, (*rows, timeline.received_bytes, timeline.duplicate_bytes)), default=0)

    def value_at(row: Sequence[int], place: int) -> int:
        return row[place] if place < len(row) else 0

    return [
        _Bin(
            begun_s + place * timeline.width_s,
            begun_s + (place + 1) * timeline.width_s,
            [value_at(row, place) / TICKS_PER_S for row in rows],
            value_at(timeline.awaiting_ticks, place) / TICKS_PER_S,
            value_at(timeline.received_bytes, place),
            value_at(timeline.duplicate_bytes, place),
            value_at(timeline.hash_ticks, place) / TICKS_PER_S,
            value_at(timeline.write_ticks, place) / TICKS_PER_S,
        )
        for place in range(count)
    ]


def _count_unseen_writes(interval: _Bin) -> None:
    """Count the time of writes that no sample saw as receiving time. A chunk is being received
    until it is stored. No sample is taken while the event loop waits for a write, so that time may
    have gone to the state between two chunks."""
    states = interval.states
    seen_s = states[Downlink.RECEIVING] + states[Downlink.STORING]
    unseen_s = interval.hash_s + interval.write_s - seen_s
    for state in (Downlink.NOWHERE, Downlink.UNOFFERED, Downlink.ASKED):
        moved_s = max(0.0, min(states[state], unseen_s))
        states[state] -= moved_s
        states[Downlink.RECEIVING] += moved_s
        unseen_s -= moved_s


def _take_payload(bins: list[_Bin], link_bytes_per_s: float) -> float:
    """Subtract the payload's time at the link's rate from the time in which chunks arrived: where
    they were completed, or before, or after. Returns what could not be subtracted."""
    owed_s = 0.0
    for interval in reversed(bins):
        owed_s = _take(interval, owed_s + interval.received_bytes / link_bytes_per_s)
    for interval in bins:
        owed_s = _take(interval, owed_s)
    return owed_s


def _take(interval: _Bin, wanted_s: float) -> float:
    """Subtract seconds from a bin's receiving time. Returns the rest."""
    taken_s = min(wanted_s, interval.states[Downlink.RECEIVING])
    interval.states[Downlink.RECEIVING] -= taken_s
    return wanted_s - taken_s


def _receiving(
    interval: _Bin,
    lost: dict[LossCause, float],
    link_bytes_per_s: float,
    uplinks: UplinkActivity,
    first: float,
) -> None:
    """Assign time in which chunks arrived below the link's rate."""
    left_s = interval.states[Downlink.RECEIVING]
    again_s = interval.duplicate_bytes / link_bytes_per_s
    twice_s = min(left_s, again_s)
    lost[LossCause.DUPLICATES] += twice_s
    left_s -= twice_s
    for state in (Downlink.ASKED, Downlink.UNOFFERED, Downlink.NOWHERE):
        # discarded data does not count as arriving
        more_s = min(interval.states[state], again_s - twice_s)
        interval.states[state] -= more_s
        lost[LossCause.DUPLICATES] += more_s
        twice_s += more_s
    width_s = interval.end_s - interval.begin_s
    behind_s = left_s * min(1.0, (interval.hash_s + interval.write_s) / width_s)
    _stored(interval, lost, behind_s)
    left_s -= behind_s
    first_s = min(left_s, first * interval.awaiting_s)
    lost[LossCause.FIRST_COPIES] += first_s
    left_s -= first_s
    busy_s = left_s * uplinks.used(interval.begin_s, interval.end_s)
    lost[LossCause.UPLINKS_BUSY] += busy_s
    lost[LossCause.SLOW_SENDERS] += left_s - busy_s


def _waiting(
    interval: _Bin,
    lost: dict[LossCause, float],
    uplinks: UplinkActivity,
    first: float,
    *,
    waits_long: bool,
) -> None:
    """Assign time in which nothing arrived."""
    requested_s, unoffered_s = interval.states[Downlink.ASKED], interval.states[Downlink.UNOFFERED]
    nowhere_s = interval.states[Downlink.NOWHERE]
    lost[LossCause.FIRST_COPIES] += nowhere_s * first
    unoffered_s += nowhere_s * (1.0 - first)
    if waits_long:
        lost[LossCause.SLOW_SENDERS] += requested_s
        requested_s = 0.0
    if requested_s + unoffered_s <= 0.0:
        return
    idle = uplinks.idle(interval.begin_s, interval.end_s)
    lost[LossCause.UPLINKS_BUSY] += (requested_s + unoffered_s) * (1.0 - idle)
    lost[LossCause.UPLINKS_IDLE] += unoffered_s * idle
    lost[LossCause.CONTROL] += requested_s * idle


def _long_waits(bins: list[_Bin]) -> list[bool]:
    """For each bin, whether it belongs to a long wait for requested chunks."""
    found = [False] * len(bins)
    first = 0
    for place in range(len(bins) + 1):
        if place < len(bins) and _only_requested(bins[place]):
            continue
        if place > first and bins[place - 1].end_s - bins[first].begin_s >= ASKED_LONG_S:
            found[first:place] = [True] * (place - first)
        first = place + 1
    return found


def _only_requested(interval: _Bin) -> bool:
    return interval.states[Downlink.ASKED] >= ASKED_RATIO * (interval.end_s - interval.begin_s)


def _stored(interval: _Bin, lost: dict[LossCause, float], seconds: float) -> None:
    """Assign time lost to the store, divided between hashing and writing."""
    work_s = interval.hash_s + interval.write_s
    hash_s = seconds * interval.hash_s / work_s if work_s > 0.0 else 0.0
    lost[LossCause.HASH] += hash_s
    lost[LossCause.DISK] += seconds - hash_s


def _take_back(lost: dict[LossCause, float], seconds: float) -> None:
    """Reduce all causes if more payload arrived than fits into the receiving time, because samples
    missed some."""
    total_s = sum(lost.values())
    if seconds <= 0.0 or total_s <= 0.0:
        return
    ratio = max(0.0, 1.0 - seconds / total_s)
    for cause in lost:
        lost[cause] *= ratio
