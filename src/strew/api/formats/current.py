"""The current version of a NAME, for a follower that is no node: a program, a command or a pod.

It is the version that a node with the follower's pattern would activate (strew.api.formats.rows).
Where no pointer applies, the history says what is active. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from strew.api.formats.rows import NameRecords
from strew.content.name_patterns import matches
from strew.discovery.announce.patterns import follows, name_of
from strew.protocol.current_history import history_of
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication
from strew.protocol.releases import CURRENT, NOWHERE, Position, is_active_name, is_pointer


class Current(NamedTuple):
    """A version, and the `record` that makes it the current one. `reference` is that of the record
    only if it is no pointer, or if the version's tag is unknown."""

    reference: str
    record: Publication


def current_of(names: NameIndex, pattern: str, position: Position = NOWHERE) -> Current | None:
    """The current version of those that match the pattern of one NAME; None if there is none.
    `NAME:current` stands for every tag, but only once a pointer applies."""
    name = name_of(pattern)
    records, is_plain = NameRecords(name, names.current_records(name)), not is_current(pattern)
    patterns = (pattern if is_plain else f"{name}:*",)
    if (pointer := records.pointer_for(patterns, position)) is not None:
        return Current(f"{name}:{records.tag_for(patterns, pointer) or CURRENT}", pointer)
    if not is_plain:
        return None
    history = history_of(names, name)
    versions = (
        record
        for record in reversed(names.present(name))
        if record.name and not is_pointer(record.reference) and matches(pattern, record.reference)
    )
    if not (records.pointers or history.staging):
        return next((Current(record.reference, record) for record in versions), None)
    # the fleet has gone on to another series, or nothing was activated on all machines yet
    by_reference = {record.reference: record for record in versions}
    for entry in reversed(history.activations):
        record = by_reference.get(f"{name}:{entry.tag}")
        if record and entry.is_of(record.artifact) and not (entry.partial or entry.rolled_back):
            return Current(record.reference, record)
    return None


def is_current(reference: str) -> bool:
    """Whether a reference is `NAME:current`."""
    return reference.endswith(f":{CURRENT}")


def has_waves(names: NameIndex, name: str) -> bool:
    """Whether the current version of a NAME may depend on the machine."""
    return any(
        is_active_name(r.reference) and not is_current(r.reference) for r in names.present(name)
    )


def takes_part(patterns: Iterable[str], names: NameIndex, name: str) -> bool:
    """Whether a node with these patterns takes part in the rollouts of a NAME. The machine of any
    other node is in no wave, because no rollout would check it."""
    return any(follows(patterns, record.reference) for record in names.current_tags(name))


def patterns_by_name(names: NameIndex, pattern: str) -> list[str]:
    """A pattern for each NAME that a pattern may match, with the same tag."""
    name, _, tag = pattern.partition(":")
    if set(name).isdisjoint("*?["):
        return [f"{name}:{tag or '*'}"]
    known = dict.fromkeys(
        name_of(r.reference) for r in names.present() if matches(name, r.reference)
    )
    return [f"{each}:{tag or '*'}" for each in known]


def deciding_records(names: NameIndex, pattern: str, *, has_all_tags: bool) -> list[Publication]:
    """The records that `current_of` needs for the pattern of one NAME. Their number does not grow
    with the versions. A caller that may not read all tags cannot decide by itself, so it only gets
    the version that is current outside of waves."""
    current = current_of(names, pattern)
    if has_all_tags:
        records = names.current_records(name_of(pattern))
        return [*records, current.record] if current and current.record not in records else records
    if current is None:
        return []
    return [
        current.record,
        *(
            r
            for r in names.of_artifact(current.record.artifact)
            if r.reference == current.reference
        ),
    ]
