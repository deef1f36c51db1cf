"""Text of a transfer report: where the time went, in 80 columns."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final

from strew.cli.terminal.text import blocks
from strew.cli.views.transfer import LINK_SOURCES, duration
from strew.client.output.text import counted, travelled
from strew.settings.quantity import format_duration, format_rate_both, format_size
from strew.telemetry.causes import CAUSES
from strew.telemetry.report import UPLINK_TEXTS, LostTime, Report

BAR_COLUMNS: Final = 30
LEAST_SHARE: Final = 0.005
"""Causes with a smaller share of the lost time are left out."""


def report_lines(report: Report) -> list[str]:
    """The whole report."""
    lines = [_head(report)]
    if report.seconds_last is None or report.line_seconds is None or report.last is None:
        lines.append("no machine has reported its download time")
        return _with_caveats(lines, report)
    port = f":{report.last.port}" if report.last.port else ""
    where = report.last.host + port + (f" in {report.last.zone}" if report.last.zone else "")
    median = format_duration(report.seconds_median or 0.0)
    lines.append(f"last    {_seconds(report.seconds_last)}   {where}; the median machine {median}")
    rate = format_rate_both(round(report.link_bytes_per_s or 0.0))
    known = LINK_SOURCES.get(report.link_from, "")
    link = f"the link of the site {report.link_site}," if report.link_site else "its link of"
    lines.append(f"line    {_seconds(report.line_seconds)}   through {link} {rate}{known}")
    if report.last.saved_bytes:
        received = travelled(report.last.fetched_bytes, report.last.saved_bytes)
        lines.append(f"{'':19}for {received}")
    if report.bound_seconds and report.ratio_to_bound:
        ratio = f"the last machine took {report.ratio_to_bound:.3f} of it"
        lines.append(f"bound   {_seconds(report.bound_seconds)}   {ratio}")
    lines.append(
        f"lost    {_seconds(report.lost_seconds or 0.0)}   last less line, to these causes:"
    )
    lines.append("")
    lines += _bars(report.causes)
    lines.append("")
    lines += _links(report)
    if report.measured > 1:
        mean = ", ".join(
            f"{cause.cause} {max(0.0, cause.seconds):.2f} s" for cause in _shown(report.mean)[:4]
        )
        lines.append(f"the average machine lost: {mean}")
    return _with_caveats(lines, report)


def _head(report: Report) -> str:
    when = ""
    if report.kind != "sim":
        then = time.localtime(report.published_unix_s)
        when = time.strftime(", published %Y-%m-%d %H:%M:%S", then)
    what = f"{format_size(report.size_bytes)} in {counted(report.chunk_count, 'chunk')}"
    named = f"{report.reference}: " if report.reference else ""
    return f"{named}{what} to {counted(report.nodes, 'machine')}{when}"


def _bars(causes: Sequence[LostTime]) -> list[str]:
    shown = _shown(causes)
    widest = max((cause.share for cause in shown), default=1.0)
    rows = []
    for cause in shown:
        bar = blocks(cause.share / widest, BAR_COLUMNS)
        numbers = f"{_seconds(cause.seconds)} {100 * cause.share:5.1f} %"
        rows.append(f"  {cause.cause:<13} {numbers}  {bar}".rstrip())
        rows.append(f"    {cause.text}")
    return rows


def _shown(causes: Sequence[LostTime]) -> list[LostTime]:
    return [cause for cause in causes if cause.share >= LEAST_SHARE]


def _links(report: Report) -> list[str]:
    uplinks = report.uplinks
    rows = [f"uplinks of all machines: busy {_percent(uplinks.busy)} of the time;"]
    for state, text in UPLINK_TEXTS.items():
        share = uplinks.idle.get(state.name.lower(), 0.0)
        rows.append(f"  idle {_percent(share)}: {text}")
    sent = f"sent {report.origin.sent_ratio:.2f} times the size"
    if report.last is not None and report.last.saved_bytes:
        sent += " before packing"
    rows.append(f"origin: busy {_percent(report.origin.busy)} of the time, {sent}")
    return rows


def _with_caveats(lines: list[str], report: Report) -> list[str]:
    if report.failed:
        lines.append(f"{counted(report.failed, 'machine')} failed")
    if report.partial:
        lines.append(f"incomplete: {report.partial}")
    return lines


def comparison(recorded: Report, simulated: Report) -> list[tuple[str, ...]]:
    """A table of a recorded transfer beside its simulation."""
    rows: list[tuple[str, ...]] = [("", "recorded", "simulated")]
    for name in ("seconds_last", "seconds_median", "line_seconds", "bound_seconds", "lost_seconds"):
        found = (getattr(recorded, name), getattr(simulated, name))
        rows.append((name.replace("_", " "), *(_seconds_or_dash(seconds) for seconds in found)))
    for cause in CAUSES:
        pair = [
            sum(lost.seconds for lost in report.causes if lost.cause == cause)
            for report in (recorded, simulated)
        ]
        if any(pair):
            rows.append((f"  {cause}", *(f"{seconds:.3f} s" for seconds in pair)))
    return rows


def _seconds_or_dash(seconds: float | None) -> str:
    return "-" if seconds is None else f"{seconds:.3f} s"


def _seconds(seconds: float) -> str:
    return f"{duration(seconds):>8}"


def _percent(share: float) -> str:
    return f"{100 * share:.0f} %"
