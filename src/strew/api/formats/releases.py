"""Which version of each NAME is active, wave by wave, and on how many machines.

These reports count the rows of strew.api.formats.rows.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final, Literal

import msgspec

from strew.api.formats.rows import (
    ROWS_MAX,
    AlikeRows,
    NameRecords,
    ReleaseRow,
    alike_rows_of,
    most_urgent,
    records_by_name,
)
from strew.api.formats.values import NodeReport
from strew.discovery.announce.patterns import name_of
from strew.protocol.history_changes import Action, Author, NameChange, changes_of
from strew.protocol.name_index import rank
from strew.protocol.publication import ArtifactText, PeerText, Publication, ReferenceText
from strew.protocol.releases import CURRENT, NUMBERS, is_active_name
from strew.telemetry.steps import ROWS, Steps

FLAT: Final = "flat"
"""The wave of machines with the layout `flat` that install a version which is not activated."""

FAILED_MAX: Final = 20
"""Machines of a wave, or of a NAME, that are named with what went wrong."""


class ReleaseMachine(msgspec.Struct, frozen=True, kw_only=True):
    """A machine whose hook failed after an activation, with its last line."""

    id: PeerText
    address: str
    why: str


class ReleaseWave(msgspec.Struct, frozen=True, kw_only=True):
    """The machines on which one name decides what is active. `reference` is that name, `version`
    the tag of its artifact. Of `machines`, `done`, `running` and `failed` have activated it; the
    last two count those whose hook has not succeeded. `away` of the machines count with what they
    reported last."""

    reference: ReferenceText
    wave: str
    artifact: ArtifactText
    version: str
    published_s: float
    machines: int
    done: int
    running: int
    failed: int
    failures: tuple[ReleaseMachine, ...] = ()
    away: int = 0


class ReleaseReport(msgspec.Struct, frozen=True, kw_only=True):
    """The active versions of a NAME, by waves: the last one is of all machines that no other wave
    covers. `references` are the names that decide it.

    `is_stopped`: a machine has failed, or a version is on some waves only and none of their
    machines is at work on it, as also during a pause. `changed` is the action of the last
    activation or rollback, or without any of the last push. `troubles` are the first of
    `trouble_count` rows of machines that have failed, are stuck or are away."""

    name: str
    references: tuple[ReferenceText, ...]
    waves: tuple[ReleaseWave, ...]
    is_stopped: bool = False
    changed: Action | Literal[""] = ""
    changed_s: float = 0.0
    changed_by: Author = Author()
    troubles: tuple[ReleaseRow, ...] = ()
    trouble_count: int = 0

    @property
    def is_activated(self) -> bool:
        """Whether a version of the NAME was activated, and not only pushed."""
        return any(map(is_active_name, self.references))


def releases_of(
    names: Sequence[Publication], nodes: Iterable[NodeReport], *, with_pushed: bool = False
) -> Steps[list[ReleaseReport]]:
    """One report for each NAME of which a version was activated, the last activated one first;
    `with_pushed` adds the other NAMEs that have rows. `names` include withdrawn ones, which say who
    made a change, and `nodes` the machines that are away."""
    known = yield from records_by_name(names)
    listed = [records for records in known.values() if with_pushed or records.pointers]
    rows = yield from alike_rows_of(listed, nodes)
    tags: dict[str, list[Publication]] = {}
    for number, record in enumerate(names):
        if number % ROWS == 0:
            yield
        tags.setdefault(name_of(record.reference), []).append(record)
    reports, room = [], ROWS_MAX
    for records in sorted(listed, key=_changed_s, reverse=True):
        groups = rows.get(records.name, [])
        if groups or records.pointers:
            troubled = (group for group in groups if group.row.is_trouble)
            troubles = yield from most_urgent(troubled, FAILED_MAX if room > 0 else 1)
            room -= len(troubles.rows)
            waves = waves_of(records, groups)
            change = _last_change(records, tags[records.name])
            report = ReleaseReport(
                name=records.name,
                references=tuple(wave.reference for wave in waves),
                waves=waves,
                is_stopped=is_stopped(records, groups),
                changed=change.action if change else "",
                changed_s=change.at_s if change else _changed_s(records),
                changed_by=change.by if change else Author(),
                troubles=tuple(troubles.rows),
                trouble_count=troubles.total,
            )
            reports.append(report)
        yield
    return reports


def waves_of(records: NameRecords, groups: Iterable[AlikeRows]) -> tuple[ReleaseWave, ...]:
    """Count the rows of a NAME by the name that decides them. A machine with the layout `flat` that
    installs an activated version under its own tag counts for the pointer to that version."""
    pointers = sorted(records.pointers, key=lambda record: _rank(record.reference))
    counted: dict[str, list[AlikeRows]] = {record.reference: [] for record in pointers}
    by_build = {records.build_of(record): record.reference for record in pointers}
    for group in groups:
        reference = group.row.reference
        if reference not in counted:
            reference = by_build.get((group.row.wanted, group.row.wanted_tag), reference)
        counted.setdefault(reference, []).append(group)
    others = [
        record
        for record in records.records
        if record.reference in counted and not is_active_name(record.reference)
    ]
    return tuple(
        _wave(record, records.tag_of(record), counted[record.reference])
        for record in (*others, *pointers)
    )


def is_stopped(records: NameRecords, groups: Sequence[AlikeRows]) -> bool:
    """Whether the rollout of a NAME has stopped; see ReleaseReport."""
    if any(row.state == "failed" for row, _ in groups):
        return True
    current = next((r for r in records.pointers if r.reference.endswith(f":{CURRENT}")), None)
    waves = {
        record.reference
        for record in records.pointers
        if current is None
        or (rank(record) > rank(current) and records.build_of(record) != records.build_of(current))
    }
    return bool(waves) and not any(
        row.reference in waves and row.state != "done" and not row.is_trouble for row, _ in groups
    )


def _wave(record: Publication, tag: str, groups: Sequence[AlikeRows]) -> ReleaseWave:
    counts: Counter[str] = Counter()
    for row, machines in groups:
        counts[row.state] += len(machines)
    failed = (row for group in groups if group.row.state == "failed" for row in group.rows())
    return ReleaseWave(
        reference=record.reference,
        wave=wave_called(record.reference) if is_active_name(record.reference) else FLAT,
        artifact=record.artifact,
        version=tag,
        published_s=record.published_s,
        machines=counts.total(),
        done=counts["done"],
        running=counts["running"],
        failed=counts["failed"],
        failures=tuple(
            ReleaseMachine(id=row.id, address=row.address, why=row.reason)
            for row in islice(failed, FAILED_MAX)
        ),
        away=sum(len(machines) for row, machines in groups if row.is_away),
    )


def _changed_s(records: NameRecords) -> float:
    return max(record.published_s for record in records.pointers or records.records)


def _last_change(records: NameRecords, tags: Iterable[Publication]) -> NameChange | None:
    actions = ("activated", "rolled back") if records.pointers else ("published",)
    return next((c for c in reversed(changes_of(tags)) if c.action in actions), None)


def wave_called(reference: str) -> str:
    """The wave of a pointer or its tag, as `strew activate --waves` takes it."""
    label = reference.rpartition(":")[2].removeprefix(CURRENT).removeprefix(".")
    return f"{100 * (int(label) + 1) / NUMBERS:g}%" if label.isdecimal() else label or "100%"


def _rank(reference: str) -> tuple[str, int, str]:
    """Sort key of waves: labels first, then shares as they grow, and all machines last."""
    label = reference.rpartition(":")[2].removeprefix(CURRENT).removeprefix(".")
    return (
        name_of(reference),
        (int(label) + 1 if label.isdecimal() else 0 if label else NUMBERS + 1),
        label,
    )
