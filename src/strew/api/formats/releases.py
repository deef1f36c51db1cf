"""Which version of each NAME is active, wave by wave, and on how many machines.

Names say what is to be active (strew.protocol.releases), nodes report what is.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from strew.api.formats.values import NodeReport
from strew.content.reference import Address
from strew.discovery.announce.patterns import follows, name_of
from strew.protocol.publication import (
    ArtifactText,
    PeerText,
    Publication,
    ReferenceText,
    is_withdrawn,
)
from strew.protocol.releases import (
    CURRENT,
    NUMBERS,
    Release,
    active_versions,
    is_active_name,
    number_of,
    version_names,
)
from strew.telemetry.steps import ROWS, Steps

FAILED_MAX: Final = 20
"""Machines of a wave that are named with what went wrong."""


class ReleaseMachine(msgspec.Struct, frozen=True, kw_only=True):
    """A machine whose hook failed after an activation, with its last line."""

    id: PeerText
    address: str
    why: str


class ReleaseWave(msgspec.Struct, frozen=True, kw_only=True):
    """The machines on which one name decides what is active. `reference` is that name, `version`
    the tag of its artifact. Of `machines`, `done`, `running` and `failed` have activated it; the
    last two count those whose hook has not succeeded."""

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


class ReleaseReport(msgspec.Struct, frozen=True, kw_only=True):
    """The active versions of a NAME, by waves: the last one is of all machines that no other wave
    covers. `references` are the names that decide it."""

    name: str
    references: tuple[ReferenceText, ...]
    waves: tuple[ReleaseWave, ...]


_Machines = dict[str, list[tuple[NodeReport, Release | None]]]
"""By pointer, the machines to which it applies, with what they report."""


def releases_of(
    names: Iterable[Publication], nodes: Iterable[NodeReport]
) -> Steps[list[ReleaseReport]]:
    """One report for each NAME of which a version was activated, the last activated one first.
    Machines with the layout `flat` count only for a NAME that no other machines follow."""
    records = {record.reference: record for record in names if not is_withdrawn(record)}
    versions = version_names(records)
    activations = [record for record in records.values() if is_active_name(record.reference)]
    pointers = sorted((record.reference for record in activations), key=_rank)
    machines: _Machines = {pointer: [] for pointer in pointers}
    flat: _Machines = {pointer: [] for pointer in pointers}
    for number, node in enumerate(nodes):
        if number % ROWS == 0:
            yield
        if node.deployment is None:
            continue
        counted = machines if node.deployment.layout == "releases" else flat
        active = active_versions(activations, node.deployment.wave, number_of(node.id))
        reported = {release.name: release for release in node.deployment.releases}
        for name, record in active.items():
            if follows(node.follows, f"{name}:{CURRENT}"):
                counted[record.reference].append((node, reported.get(name)))
    side_by_side = {name_of(pointer) for pointer, found in machines.items() if found}

    def tag(name: str, artifact: str) -> str:
        known = versions.get((name, artifact))
        return known.reference.rpartition(":")[2] if known is not None else ""

    reports: dict[str, list[ReleaseWave]] = {}
    for reference in pointers:
        record, name = records[reference], name_of(reference)
        counted = machines if name in side_by_side else flat
        wave = _wave(record, tag(name, record.artifact), counted[reference])
        reports.setdefault(name, []).append(wave)
    found = [
        ReleaseReport(
            name=name, references=tuple(wave.reference for wave in waves), waves=tuple(waves)
        )
        for name, waves in reports.items()
    ]
    return sorted(found, key=lambda report: -max(wave.published_s for wave in report.waves))


def _wave(
    record: Publication, tag: str, machines: list[tuple[NodeReport, Release | None]]
) -> ReleaseWave:
    counts = {"done": 0, "running": 0, "failed": 0}
    failed: list[ReleaseMachine] = []
    for node, release in machines:
        if release is None or release.artifact != record.artifact:
            continue  # it has not activated this version yet
        counts[release.state] += 1
        if release.state == "failed" and len(failed) < FAILED_MAX:
            address = str(Address(node.host, node.port))
            failed.append(ReleaseMachine(id=node.id, address=address, why=release.line))
    return ReleaseWave(
        reference=record.reference,
        wave=wave_called(record.reference),
        artifact=record.artifact,
        version=tag,
        published_s=record.published_s,
        machines=len(machines),
        failures=tuple(failed),
        **counts,
    )


def wave_called(reference: str) -> str:
    """The wave of a pointer or its tag, as `strew activate --waves` takes it."""
    label = reference.rpartition(":")[2].removeprefix(CURRENT).removeprefix(".")
    return f"{100 * (int(label) + 1) / NUMBERS:g}%" if label.isdecimal() else label or "100%"


def _rank(reference: str) -> tuple[str, int, str]:
    """Labels first, then shares as they grow, and all machines last."""
    label = reference.rpartition(":")[2].removeprefix(CURRENT).removeprefix(".")
    return (
        name_of(reference),
        (int(label) + 1 if label.isdecimal() else 0 if label else NUMBERS + 1),
        label,
    )
