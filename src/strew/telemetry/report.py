"""The report of a transfer, calculated from its recording: where the time went."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import median
from typing import Final

import msgspec

from strew.telemetry.bound import LATE_S, LinkFrom, least_s, ratio_of
from strew.telemetry.causes import CAUSES, TEXTS, LossCause
from strew.telemetry.protocol import Uplink
from strew.telemetry.recorder import BUSY
from strew.telemetry.recording import Kind, RecordedMachine, Recording

UPLINK_TEXTS: Final[dict[Uplink, str]] = {
    Uplink.UNWANTED: "had no chunks that a connected node needed",
    Uplink.UNANSWERED: "had chunks that others needed, but did not send them",
}


class LostTime(msgspec.Struct, frozen=True):
    """A cause with its seconds, its share of the lost time, and an explanation."""

    cause: str
    seconds: float
    share: float
    text: str


class LastMachine(msgspec.Struct, frozen=True):
    """The machine that finished last. Packing kept `saved_bytes` of its `fetched_bytes` off its
    link."""

    id: str
    host: str
    zone: str
    done_s: float
    port: int = 0
    fetched_bytes: int = 0
    saved_bytes: int = 0


class UplinkShares(msgspec.Struct, frozen=True):
    """Shares of all uplinks' time during the transfer; `idle` by state of Uplink."""

    busy: float = 0.0
    idle: dict[str, float] = {}


class OriginShares(msgspec.Struct, frozen=True):
    """Shares of the origin's uplink time, and content sent as a multiple of the artifact."""

    busy: float = 0.0
    idle: float = 0.0
    sent_ratio: float = 0.0


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """`line_seconds`: minimum time of the last machine, its payload through its link. `causes` add
    up to `lost_seconds`, the rest of `seconds_last`. `mean`: causes for the average machine.
    `measured` of `nodes` machines sent a timeline. `partial`: why the report is incomplete.
    `link_site`: the site whose link limited the last machine, if its own did not."""

    artifact: str
    reference: str
    kind: Kind
    nodes: int
    measured: int
    size_bytes: int
    chunk_count: int
    published_unix_s: float
    seconds_last: float | None
    seconds_median: float | None
    line_seconds: float | None
    bound_seconds: float | None
    link_bytes_per_s: float | None
    link_from: str
    ratio_to_line: float | None
    ratio_to_bound: float | None
    lost_seconds: float | None
    causes: tuple[LostTime, ...]
    last: LastMachine | None
    uplinks: UplinkShares
    origin: OriginShares
    mean: tuple[LostTime, ...]
    failed: int = 0
    partial: str = ""
    link_site: str = ""


def report_of(recording: Recording) -> Report:
    """Calculate the report. It has no times if no machine is done."""
    followers = recording.followers
    measured = [machine for machine in followers if machine.is_measured]
    done_s = [machine.done_s for machine in followers if machine.done_s is not None]
    last = max(measured, key=lambda machine: machine.done_s or 0.0, default=None)
    line_s = last_s = bound_s = lost_s = None
    if last is not None and last.done_s is not None:
        last_s = last.done_s
        line_s = last.fetched_link_bytes / last.link_bytes_per_s
        lost_s = last_s - line_s
        bound_s = recording.bound_s
        if bound_s is None:
            bound_s = _bound_s(last, len(followers), recording)
    # a machine that was away, or joined later, says nothing about how long the others took
    compared_s = None if last is None or last.begun_s > LATE_S else last_s
    return Report(
        artifact=recording.artifact,
        reference=recording.reference,
        kind=recording.kind,
        nodes=len(followers),
        measured=len(measured),
        size_bytes=recording.size_bytes,
        chunk_count=recording.chunk_count,
        published_unix_s=recording.published_unix_s,
        seconds_last=last_s,
        seconds_median=median(done_s) if done_s else None,
        line_seconds=line_s,
        bound_seconds=bound_s,
        link_bytes_per_s=last.link_bytes_per_s if last is not None else None,
        link_from=_link_from(last, recording) if last is not None else "",
        link_site=last.link_site if last is not None else "",
        ratio_to_line=ratio_of(compared_s, line_s),
        ratio_to_bound=ratio_of(compared_s, bound_s),
        lost_seconds=lost_s,
        causes=_lost_times(last.lost_s) if last is not None else (),
        last=_last(last),
        uplinks=_uplinks(recording),
        origin=_origin(recording),
        mean=_lost_times(_mean(measured)) if measured else (),
        failed=sum(machine.failed for machine in followers),
        partial=recording.partial or _unmeasured(len(measured), len(done_s)),
    )


def _link_from(last: RecordedMachine, recording: Recording) -> LinkFrom:
    is_limit = last.link_bytes_per_s == last.rate_down_bytes_per_s
    return last.site_link_from or ("rate" if is_limit else recording.link_from)


def _bound_s(last: RecordedMachine, nodes: int, recording: Recording) -> float:
    """The lower bound, as on boards."""
    ups = [machine.rate_up_bytes_per_s for machine in recording.machines if machine.origin]
    line_s = last.fetched_link_bytes / last.link_bytes_per_s
    once_bytes = max(machine.fetched_link_bytes for machine in recording.followers)
    return least_s(line_s, nodes, recording.chunk_count, once_bytes, ups)


def _lost_times(lost_s: Sequence[float]) -> tuple[LostTime, ...]:
    """All causes with lost time, the largest first."""
    total_s = sum(lost_s)
    found = [
        LostTime(cause, seconds, seconds / total_s if total_s else 0.0, TEXTS[cause])
        for cause, seconds in zip(CAUSES, lost_s, strict=False)
        if seconds
    ]
    return tuple(sorted(found, key=lambda lost: -lost.seconds))


def _mean(machines: Sequence[RecordedMachine]) -> list[float]:
    columns = zip(*(machine.lost_s for machine in machines), strict=True)
    return [sum(column) / len(machines) for column in columns]


def _last(machine: RecordedMachine | None) -> LastMachine | None:
    if machine is None or machine.done_s is None:
        return None
    return LastMachine(
        machine.id,
        machine.host,
        machine.zone,
        machine.done_s,
        machine.port,
        machine.fetched_bytes,
        machine.received_saved_bytes,
    )


def _uplinks(recording: Recording) -> UplinkShares:
    seconds = recording.fleet.up_s()
    total_s = sum(seconds)
    if total_s <= 0.0:
        return UplinkShares()
    idle = {state.name.lower(): seconds[state] / total_s for state in UPLINK_TEXTS}
    return UplinkShares(sum(seconds[state] for state in BUSY) / total_s, idle)


def _origin(recording: Recording) -> OriginShares:
    fleet = recording.fleet
    all_ticks = sum(fleet.origin_ticks)
    busy = sum(fleet.origin_busy_ticks) / all_ticks if all_ticks else 0.0
    sent_bytes = sum(machine.sent_bytes for machine in recording.machines if machine.origin)
    # a patch may have reached all machines before the origin's next message
    sent_bytes = max(sent_bytes, sum(taker.received_origin_bytes for taker in recording.followers))
    sent_ratio = sent_bytes / recording.size_bytes if recording.size_bytes else 0.0
    return OriginShares(min(1.0, busy), max(0.0, 1.0 - busy) if all_ticks else 0.0, sent_ratio)


def _unmeasured(measured: int, done: int) -> str:
    return f"{done - measured} machines reported no times" if measured < done else ""


def largest(report: Report) -> LossCause | None:
    """The main cause for the last machine."""
    return LossCause(report.causes[0].cause) if report.causes else None
