"""Which version of a NAME is active on a machine, as published names define it, and what nodes
report.

    app:1.3             a version: nodes with `--layout releases` keep it beside others
    app:current         the version that is active on all machines
    app:current.canary  the same for machines with the label `wave=canary`
    app:current.0999    the same for machines whose number is 999 or below
    app:previous        the version that `strew rollback` activates, by strew.protocol.history

Of the records that apply to a machine the newest counts. So a machine that was away activates what
is current when it is back, and of two activations at the same time all machines end with the same.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Annotated, Final, Literal, NamedTuple

import msgspec
from blake3 import blake3

from strew.content.digest import ArtifactId
from strew.protocol.labels import LABELS_MAX, LabelText
from strew.protocol.messages import Event, PeerId
from strew.protocol.publication import (
    ArtifactText,
    Count,
    Publication,
    ReasonText,
    ReferenceText,
    is_withdrawn,
    rank,
)
from strew.regexes import regex

CURRENT = "current"
PREVIOUS = "previous"

NUMBERS = 10_000
"""Machines are numbered from 0 to one below this, so that any share of them can be one wave.
Several may have the same number."""

RELEASES_MAX = 256
"""Maximum number of releases that a node reports; it reports the newest ones, and failures."""

REPLACED_MAX = 16
"""Maximum number of late results that a node reports (Deployment.replaced), and of failures."""

STAGED_MAX = 64
"""Answers to staged pushes in one report."""

VOLUMES_MAX = 256
"""Maximum number of versions whose pods a node reports. A kubelet runs 110 pods by default."""

WAVE_LABEL = "wave"
"""The label that defines a machine's wave."""

_POINTER = regex(rf"(?:{CURRENT}(?:\.([a-z0-9_-]+))?|{PREVIOUS})", re.ASCII)

ReleaseState = Literal["running", "done", "failed"]
"""State of the hook that runs after an activation; `done` if there is none."""

ITS_HOOK = "its hook "
"""How a node's reason begins if it has the files, and its hook runs or has failed."""

HOOK_RUNS = f"{ITS_HOOK}runs"
AWAITS_NAME = "it has the files, and waits for their name"

ON_DISK = (HOOK_RUNS, AWAITS_NAME)
"""The reasons why a machine that has all chunks on its disk still reports `fetching`."""


class Position(NamedTuple):
    """What decides the waves that a machine is in: its label `wave`, and its number."""

    wave: str
    number: int


NOWHERE: Final = Position("", NUMBERS)
"""The position of a machine that is in no wave but the one of all machines."""


class Running(msgspec.Struct, frozen=True):
    """The version that stays active on a node that has refused another. `tag` may be empty."""

    artifact: ArtifactText
    tag: Annotated[str, msgspec.Meta(max_length=128)]


class Release(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """The active version of a NAME on a node. `version` is that of the record that activated it,
    `line` the last line of its hook's output. A version that `is_refused` could not be put into its
    place, so it has failed without becoming active; `runs` is the version that is active instead,
    if any is. `owner` is the NAME that its place belongs to, if that is another one with the same
    files."""

    name: Annotated[str, msgspec.Meta(max_length=128)]
    tag: Annotated[str, msgspec.Meta(max_length=128)]
    artifact: ArtifactText
    version: Count
    state: ReleaseState = "done"
    line: ReasonText = ""
    is_refused: bool = False
    owner: Annotated[str, msgspec.Meta(max_length=128)] = ""
    runs: Running | None = None


class Deleted(msgspec.Struct, frozen=True, kw_only=True):
    """The node's settings `keep` and `keep_for` have deleted versions of a NAME. Those that it
    lacks are not missing if their newest record has at most the version `up_to`."""

    name: Annotated[str, msgspec.Meta(max_length=128)]
    up_to: Count


class Pods(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """How many pods have mounted a version as a volume, and how many wait for it.

    `reference` is the name that they asked for, whose tag may have moved since. It is None if they
    gave an id or no valid name. `artifact` is None if the node has not found what they ask for."""

    reference: ReferenceText | None = None
    artifact: ArtifactText | None = None
    mounted: Count
    waiting: Count


class Deployment(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """How a node installs versions, and which are active there.

    `replaced` are the last versions whose hook ended only after another version had taken their
    place. The history of their NAME takes the result from there.

    `failures` are the last versions whose hook has failed and has not succeeded since, active or
    not. They are kept apart from `replaced`, where a few of them would outvote the machines on
    which the version has succeeded.

    `staged` are the answers to recent pushes that were not activated, each with the `version` of
    the pushed record. One has failed if the node had the files, and they were deleted or edited.

    `volumes` are the versions that the pods of its machine use."""

    layout: Annotated[str, msgspec.Meta(max_length=32)] = "flat"
    labels: Annotated[tuple[LabelText, ...], msgspec.Meta(max_length=LABELS_MAX)] = ()
    releases: Annotated[tuple[Release, ...], msgspec.Meta(max_length=RELEASES_MAX)] = ()
    deleted: Annotated[tuple[Deleted, ...], msgspec.Meta(max_length=RELEASES_MAX)] = ()
    replaced: Annotated[tuple[Release, ...], msgspec.Meta(max_length=REPLACED_MAX)] = ()
    failures: Annotated[tuple[Release, ...], msgspec.Meta(max_length=REPLACED_MAX)] = ()
    volumes: Annotated[tuple[Pods, ...], msgspec.Meta(max_length=VOLUMES_MAX)] = ()
    staged: Annotated[tuple[Release, ...], msgspec.Meta(max_length=STAGED_MAX)] = ()

    @property
    def wave(self) -> str:
        """The machine's wave; empty if it has no such label."""
        values = (label.partition("=") for label in self.labels)
        return next((value for key, _, value in values if key == WAVE_LABEL), "")

    def failure_of(self, name: str, artifact: str) -> Release | None:
        """How the hook of a version of NAME has failed; None if that is not among `failures`."""
        return next((r for r in self.failures if (r.name, r.artifact) == (name, artifact)), None)

    def has_deleted(self, reference: str, version: int) -> bool:
        """Whether the node's settings do not keep what a record of this version names."""
        name = reference.rpartition(":")[0]
        return any(known.name == name and version <= known.up_to for known in self.deleted)


class DeploymentChanged(Event, frozen=True, gc=False):
    """Report a new deployment to trackers; at once if it is `urgent`, else with the next report."""

    deployment: Deployment
    urgent: bool = False


def artifacts_of(volumes: Iterable[Pods]) -> set[ArtifactId]:
    """The artifacts that these pods have mounted or wait for."""
    return {pods.artifact for pods in volumes if pods.artifact is not None}


def urgency_of(pods: Pods) -> tuple[bool, str, str]:
    """Sort key: the versions with waiting pods first, then by name."""
    return not pods.waiting, pods.reference or "", pods.artifact or ""


def is_about_hook(reason: str) -> bool:
    """Whether a node's reason says that it has the files, and its hook runs or has failed."""
    return reason.startswith(ITS_HOOK)


def number_of(peer: PeerId) -> int:
    """A fixed, evenly distributed number for a machine, below NUMBERS."""
    return int.from_bytes(blake3(peer.encode()).digest(8)) % NUMBERS


def is_pointer(reference: str) -> bool:
    """Whether a name defines an active version, and is not a version itself."""
    return _POINTER.fullmatch(reference.rpartition(":")[2]) is not None


def is_previous(reference: str) -> bool:
    """Whether this name says where `strew rollback` leads."""
    return reference.endswith(f":{PREVIOUS}")


def is_active_name(reference: str) -> bool:
    """Whether this name makes a version active on some machines."""
    return is_pointer(reference) and not is_previous(reference)


def applies(reference: str, wave: str, number: int) -> bool:
    """Whether a name defines the active version on a machine with this wave and number."""
    found = _POINTER.fullmatch(reference.rpartition(":")[2])
    if found is None or found[0] == PREVIOUS:
        return False
    return applies_to(found[1], wave, number)


def applies_to(group: str | None, wave: str, number: int) -> bool:
    """Whether a machine is in a group: a wave, a highest number, or None for all machines."""
    return group is None or (number <= int(group) if group.isdecimal() else group == wave)


def active_versions(
    records: Iterable[Publication], wave: str, number: int
) -> dict[str, Publication]:
    """For each NAME, the record that defines the active version on a machine."""
    active: dict[str, Publication] = {}
    for record in records:
        if is_withdrawn(record) or not applies(record.reference, wave, number):
            continue
        name = record.reference.rpartition(":")[0]
        known = active.get(name)
        if known is None or rank(known) < rank(record):
            active[name] = record
    return active


def version_in(name: str, names: Iterable[Publication]) -> Publication | None:
    """The record with which an artifact became a version of this NAME. `names` are the artifact's,
    lowest version first."""
    start = f"{name}:"
    return next(
        (
            record
            for record in names
            if record.reference.startswith(start) and not is_pointer(record.reference)
        ),
        None,
    )
