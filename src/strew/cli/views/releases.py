"""What runs where and what is stuck, for `strew status`.

RELEASE  WAVE    ACTIVE  ON      FAILED  AWAY  CHANGED
app      canary  1.3     0 of 1  1       -     activated 2026-03-02 09:14:07 UTC by ci (…)
app      100%    1.2     3 of 3  -       -

MACHINE               NAME  STATE   RUNS  WANTED  WHY
web1 (10.0.0.1:7301)  app   failed  1.3   1.3     its hook exited with code 1: no such unit
"""

from collections.abc import Iterable, Sequence

from strew.api.formats.releases import FAILED_MAX, ReleaseReport
from strew.api.formats.rows import ReleaseRow, urgency
from strew.cli.terminal.tables import table
from strew.cli.views.history import change_text
from strew.client.output.text import counted, first_few, one_line, short_id
from strew.protocol.history_changes import NameChange
from strew.protocol.releases import Release
from strew.settings.quantity import format_duration

NAMED_MAX = 10
"""Stopped rollouts that are named below the table."""

OTHERS_NAMED_MAX = 3
"""Further NAMEs in the row of a machine that is away."""


def release_lines(releases: Iterable[ReleaseReport]) -> list[str]:
    """The releases, failures first, and the machines that need attention, each table with an empty
    line below it. A NAME that was only pushed is listed if a machine has failed or is stuck."""
    shown = sorted(
        (release for release in releases if release.is_activated or _is_stuck(release)),
        key=_urgency,
    )
    if not shown:
        return []
    lines = [*_waves(shown), ""]
    stopped = [release for release in shown if release.is_stopped and not _has_failed(release)]
    if stopped:
        names = first_few([release.name for release in stopped], NAMED_MAX)
        remedy = "'strew activate' continues a rollout, and 'strew rollback' undoes it"
        lines += [f"on some waves only, and not advancing: {one_line(names)}; {remedy}", ""]
    if any(release.troubles for release in shown):
        lines += [*_machines(shown), ""]
    return lines


def _is_stuck(release: ReleaseReport) -> bool:
    """Whether a machine has failed or is stuck with a release. Machines that are only away, or do
    not report, would bring up every NAME of a fleet."""
    return any(
        row.state == "failed" or (row.layout and not row.is_away) for row in release.troubles
    )


def _has_failed(release: ReleaseReport) -> bool:
    return any(wave.failed for wave in release.waves)


def _urgency(release: ReleaseReport) -> tuple[bool, bool, bool]:
    return not _has_failed(release), not release.is_stopped, not release.troubles


def _waves(releases: Iterable[ReleaseReport]) -> list[str]:
    rows = [
        (
            release.name,
            wave.wave,
            _version(wave.version, wave.artifact),
            f"{wave.done} of {wave.machines}",
            str(wave.failed or "-"),
            str(wave.away or "-"),
            _change(release) if place == 0 else "",
        )
        for release in releases
        for place, wave in enumerate(release.waves)
    ]
    return table(
        [("RELEASE", "WAVE", "ACTIVE", "ON", "FAILED", "AWAY"), *(row[:-1] for row in rows)],
        cuts=("RELEASE", "ACTIVE", "WAVE"),
        notes=[row[-1] for row in rows],
        notes_title="CHANGED",
    )


def _change(release: ReleaseReport) -> str:
    """The last change of a release, with its time and author; empty if none is known."""
    if not release.changed:
        return ""
    at_s, by = int(release.changed_s), release.changed_by
    change = NameChange(action=release.changed, at_s=at_s, artifact="", by=by)
    return f"{release.changed} {change_text(change)}"


def _folded(rows: Sequence[ReleaseRow]) -> list[tuple[ReleaseRow, list[ReleaseRow]]]:
    """The rows to show, each with the others that it stands for. A machine that is away gets only
    its most urgent row, but no failure is hidden."""
    away: dict[str, list[ReleaseRow]] = {}
    for row in sorted((row for row in rows if row.is_away), key=urgency):
        away.setdefault(row.id, []).append(row)
    shown = []
    for row in rows:
        if row.is_away and row is away[row.id][0]:
            shown.append((row, [other for other in away[row.id][1:] if other.state != "failed"]))
        elif not row.is_away or row.state == "failed":
            shown.append((row, []))
    return shown


def _machines(releases: Sequence[ReleaseReport]) -> list[str]:
    troubles = _folded([row for release in releases for row in release.troubles])
    rows = [
        (
            _label(row),
            row.name,
            "away" if row.is_away else "stuck" if row.state == "pending" else row.state,
            _version(row.active_tag, row.active),
            _version(row.wanted_tag, row.wanted),
        )
        for row, _ in troubles
    ]
    lines = table(
        [("MACHINE", "NAME", "STATE", "RUNS", "WANTED"), *rows],
        cuts=("MACHINE", "NAME", "RUNS", "WANTED"),
        notes=[_why(row, others) for row, others in troubles],
    )
    return lines + [
        f"and {counted(more, 'more machine')} of {release.name}"
        for release in releases
        if (more := release.trouble_count - len(release.troubles)) > 0
    ]


def _why(row: ReleaseRow, others: Sequence[ReleaseRow]) -> str:
    silence = f"silent for {format_duration(max(0.0, row.heard_s))}" if row.is_away else ""
    parts = [silence, row.reason]
    for words, is_done in (("also behind on", False), ("up to date on", True)):
        if names := [other.name for other in others if (other.state == "done") == is_done]:
            parts.append(f"{words} {first_few(names, OTHERS_NAMED_MAX)}")
    return "; ".join(filter(None, parts))


def earlier_failure_lines(failures: Sequence[tuple[ReleaseRow, Release]]) -> list[str]:
    """Where and why the hook of a version has failed before another version was wanted there."""
    if not failures:
        return []
    lines = [f"its hook had failed on {counted(len(failures), 'machine')} before it was replaced:"]
    lines += [
        f"  {_label(row)}: {one_line(failure.line)}" for row, failure in failures[:FAILED_MAX]
    ]
    if len(failures) > FAILED_MAX:
        lines.append(f"  and {len(failures) - FAILED_MAX} more; --json lists all")
    return ["", *lines]


def _label(row: ReleaseRow) -> str:
    return one_line(f"{row.host_name} ({row.address})" if row.host_name else row.address)


def _version(tag: str, artifact: str) -> str:
    return tag or (short_id(artifact) if artifact else "-")
