"""What runs where: one row for each machine and NAME.

Names say what is wanted on a machine, by the rules with which its node installs
(strew.agent.install), and the node reports what is active. Commands that wait, `strew status`, the
dashboard and the metrics are views of these rows. This module does no I/O.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Hashable, Iterable, Iterator
from fnmatch import fnmatchcase
from functools import cached_property
from itertools import chain, islice, takewhile
from statistics import median_low
from typing import Final, Literal, NamedTuple

import msgspec

from strew.api.formats.values import NodeReport
from strew.content.reference import Address
from strew.discovery.announce.patterns import follows, name_of
from strew.protocol.envelope import tags_among
from strew.protocol.name_index import rank
from strew.protocol.prefetches import DELETED
from strew.protocol.publication import PeerText, Publication, ReferenceText, is_withdrawn
from strew.protocol.releases import (
    CURRENT,
    RELEASES_MAX,
    Deployment,
    Position,
    Release,
    ReleaseState,
    Running,
    applies,
    is_about_hook,
    is_active_name,
    is_pointer,
    is_previous,
    number_of,
)
from strew.protocol.tags import Tags, tag_in
from strew.telemetry.steps import ROWS, Steps

RowState = Literal["done", "running", "failed", "pending"]

NOT_REPORTED: Final = "it does not report which version is active"
"""The reason of a machine that is known only by gossip, and has never answered."""

ROWS_MAX: Final = 5000
"""Rows in one answer: about 3 MB."""

_UNKNOWN: Final = Deployment(layout="")


class ReleaseRow(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A NAME on a machine. `wave` is the machine's label, and `reference` the name that decides
    what is `wanted` there. Artifacts and tags are empty if there are none, or they are unknown.

    `hook` is that of the `active` version, or empty after a refusal. `state` is the same if the
    wanted version is active, and `pending` until then, or until a hook that has failed begins
    again. A machine that is away has the row of its last report, `heard_s` seconds ago."""

    name: str
    id: PeerText
    address: str
    host_name: str
    wave: str
    layout: str
    reference: ReferenceText
    wanted: str
    wanted_tag: str
    active: str
    active_tag: str
    hook: ReleaseState | Literal[""]
    state: RowState
    reason: str
    heard_s: float
    is_away: bool
    wanted_number: int = 0
    active_number: int = 0
    """The `version` of the record that decides, and of the one that the machine has acted on."""
    earlier_failures: tuple[Release, ...] = ()
    """Other versions than the wanted one whose hook has failed on this machine."""

    @property
    def is_trouble(self) -> bool:
        """Whether the machine has failed, is away, or is held up for a known reason."""
        return self.is_away or (self.state != "done" and bool(self.reason))


class ReleaseRows(msgspec.Struct, frozen=True, kw_only=True):
    """GET /api/v1/releases?rows=1: the first `rows` of `total`, by `urgency`."""

    rows: list[ReleaseRow]
    total: int


class AlikeRows(NamedTuple):
    """The rows of a NAME on `machines` that report the same; `row` is that of the first. Most
    machines of a fleet do, so counts need far fewer steps than there are rows."""

    row: ReleaseRow
    machines: list[NodeReport]

    def rows(self) -> Iterator[ReleaseRow]:
        """The row of each machine."""
        for node in self.machines:
            yield msgspec.structs.replace(
                self.row,
                id=node.id,
                address=str(Address(node.host, node.port)),
                host_name=_host_name(node),
                heard_s=node.heard_s,
            )


def urgency(row: ReleaseRow) -> tuple[int, str, str, str]:
    """Sort key: failures first, then machines that are stuck or away, and last those that are
    done."""
    return _rank_of(row), row.name, row.host_name, row.address


def _rank_of(row: ReleaseRow) -> int:
    if row.state == "failed":
        return 0
    if row.state == "done":
        return 2 if row.is_away else 4 if row.earlier_failures else 5
    return 1 if row.is_trouble else 3


class NameRecords:
    """The records of one NAME, which give its row on each machine."""

    def __init__(self, name: str, records: Iterable[Publication]) -> None:
        """`records` may include other NAMEs. The withdrawn ones say which tags pointers mean."""
        self.name = name
        self._all = [record for record in records if name_of(record.reference) == name]
        own = (record for record in self._all if not is_withdrawn(record))
        self.records = sorted((r for r in own if r.name), key=rank, reverse=True)
        """The records of this NAME, the newest first. Container images have no file name, and are
        not installed."""
        self.pointers = [r for r in self.records if is_active_name(r.reference)]
        self._meant: dict[str, str] = {}
        """The tag that each pointer means, by its reference."""
        self._flat: dict[tuple[str, ...], Publication | None] = {}
        self._followed: dict[tuple[str, ...], list[Publication]] = {}
        """What is wanted with the layout `flat` if no pointer applies, and the pointers that count,
        by patterns."""

    @cached_property
    def _tags(self) -> Tags:
        return tags_among(self.name, self._all)

    def tag_of(self, record: Publication) -> str:
        """The tag of the version that a record names; empty if it is not known."""
        if not is_pointer(record.reference):
            return tag_in(record)
        if record.reference not in self._meant:
            self._meant[record.reference] = self._tags.meaning(record).tag
        return self._meant[record.reference]

    def build_of(self, record: Publication) -> tuple[str, str]:
        """The artifact and the tag that a record names."""
        return record.artifact, self.tag_of(record)

    def wanted_on(self, node: NodeReport) -> Publication | None:
        """The record that decides what is active on a machine; None if none does."""
        return self._wanted(_Machine(node))

    def row_of(self, node: NodeReport) -> ReleaseRow | None:
        """The row of a machine; None if no version of this NAME is to be active there."""
        return self._row(_Machine(node))

    def _wanted(self, machine: _Machine) -> Publication | None:
        patterns = machine.node.follows
        if machine.deployment.layout == "releases":
            return self.pointer_for(patterns, machine.position)
        for pointer in self.pointers:
            if applies(pointer.reference, *machine.position) and follows(
                patterns, pointer.reference
            ):
                return pointer
        if patterns not in self._flat:
            others = (record for record in self.records if not is_active_name(record.reference))
            self._flat[patterns] = _last_followed(others, patterns)
        return self._flat[patterns]

    def pointer_for(self, patterns: tuple[str, ...], position: Position) -> Publication | None:
        """The pointer that decides what is active for a follower with these patterns."""
        if patterns not in self._followed:
            self._followed[patterns] = self._followed_pointers(patterns)
        found = (r for r in self._followed[patterns] if applies(r.reference, *position))
        return next(found, None)

    def _followed_pointers(self, patterns: tuple[str, ...]) -> list[Publication]:
        """The pointers that count for a machine with these patterns. They are those that it
        follows, and those that point to a version that it follows."""
        found = [record for record in self.pointers if follows(patterns, record.reference)]
        if len(found) == len(self.pointers):
            return found
        fetched = {r.artifact for r in self.records if follows(patterns, r.reference)}
        return [record for record in self.pointers if record.artifact in fetched]

    def _row(self, machine: _Machine) -> ReleaseRow | None:
        record = self._wanted(machine)
        if record is None:
            return None
        node, release = machine.node, machine.release_for(self.name, record)
        if release is None and machine.leaves_out(record):
            return None
        state, reason = machine.state_of(record, release)
        wanted_tag = self.tag_for(node.follows, record)
        active = release if release is not None and not release.is_refused else None
        active_tag = self._active_tag(active, record, wanted_tag)
        if state != "pending" and active_tag and wanted_tag not in ("", active_tag):
            state, reason = "pending", ""
        artifact = active.artifact if active is not None else ""
        if release is not None and release.runs is not None:
            artifact, active_tag = release.runs.artifact, self._tag_by(release.runs)
        return ReleaseRow(
            name=self.name,
            id=node.id,
            address=machine.address,
            host_name=_host_name(node),
            wave=machine.position.wave,
            layout=machine.deployment.layout,
            reference=record.reference,
            wanted=record.artifact,
            wanted_tag=wanted_tag,
            active=artifact,
            active_tag=active_tag,
            hook=active.state if active is not None else "",
            state=state,
            reason=reason,
            heard_s=node.heard_s,
            is_away=node.away_s > 0.0,
            wanted_number=record.version,
            active_number=release.version if release is not None else 0,
            earlier_failures=tuple(
                failure
                for failure in machine.deployment.failures
                if failure.name == self.name and failure.artifact != record.artifact
            ),
        )

    def tag_for(self, patterns: tuple[str, ...], record: Publication) -> str:
        """The tag that a record means to a follower. That of a series may have its own."""
        tag = self.tag_of(record)
        if follows(patterns, record.reference):
            return tag
        alike = tag, *self._tags.of_artifact(record.artifact)
        return next((own for own in alike if follows(patterns, f"{self.name}:{own}")), tag)

    def _active_tag(self, release: Release | None, wanted: Publication, wanted_tag: str) -> str:
        """The tag of the active version. A machine that has acted on the wanted record has its tag,
        even if it has yet to learn which tag that record means."""
        if release is None:
            return ""
        has_tag = not is_pointer(f"{self.name}:{release.tag}")
        is_behind = has_tag and release.version < wanted.version
        if release.artifact == wanted.artifact and wanted_tag and not is_behind:
            return wanted_tag
        return self._tag_by(release)

    def _tag_by(self, reported: Release | Running) -> str:
        """The tag that a machine reports, or else one that its files have."""
        if reported.tag and not is_pointer(f"{self.name}:{reported.tag}"):
            return reported.tag
        return next(iter(self._tags.of_artifact(reported.artifact)), "")


class _Machine:
    """The report of a machine, prepared for the rows of many NAMEs."""

    def __init__(self, node: NodeReport) -> None:
        self.node = node
        self.deployment = deployment = node.deployment or _UNKNOWN
        self.address = str(Address(node.host, node.port))
        self.position = Position(deployment.wave, number_of(node.id))
        self.by_name: dict[str, list[Release]] = {}
        for release in deployment.releases:
            self.by_name.setdefault(release.name, []).append(release)
        self._by_artifact = {r.artifact: r for r in deployment.releases if not r.is_refused}
        is_full = len(deployment.releases) >= RELEASES_MAX
        self.reports_from = median_low(r.version for r in deployment.releases) if is_full else 0
        """The record version from which on the node's report is complete. A node with more NAMEs
        than it can report leaves out none that is newer than this."""

    def release_for(self, name: str, wanted: Publication) -> Release | None:
        """What the machine reports as active. With the layout `flat`, it has a version for each
        file name, and reports equal files under their last NAME only."""
        own = self.by_name.get(name, ())
        for release in reversed(own):
            if release.artifact == wanted.artifact:
                return release
        other = self._by_artifact.get(wanted.artifact)
        if other and other.version > wanted.version and self.deployment.layout != "releases":
            done = Release(name=name, tag=CURRENT, artifact=other.artifact, version=0)
            failure = self.deployment.failure_of(name, other.artifact)
            return msgspec.structs.replace(failure or done, version=other.version)
        return max(own, key=lambda release: release.version, default=None)

    def leaves_out(self, record: Publication) -> bool:
        """Whether a version is too old for the machine to report it, or to keep it."""
        return record.version < self.reports_from or (
            not is_pointer(record.reference)
            and self.deployment.has_deleted(record.reference, record.version)
        )

    def state_of(self, wanted: Publication, release: Release | None) -> tuple[RowState, str]:
        """The state of a row, and its reason."""
        if release is None or release.artifact != wanted.artifact:
            return "pending", self._obstacle(wanted)
        if release.state != "failed":
            return release.state, ""
        if release.version < wanted.version and not self.node.away_s:
            return "pending", ""  # it has not heard of the new record yet
        return "failed", release.line or "its hook failed"

    def _obstacle(self, wanted: Publication) -> str:
        """Why a version is not there."""
        node = self.node
        reason = node.trouble if node.is_refused else node.troubles.get(wanted.artifact, "")
        if is_about_hook(reason):
            return ""  # the hook of another version or NAME
        return reason or ("" if node.deployment is not None else NOT_REPORTED)


def troubles_of(downloads: Iterable[tuple[str, str, str]]) -> dict[str, str]:
    """NodeReport.troubles, from the artifact, the state and the reason of each download."""
    return {
        artifact: reason or state
        for artifact, state, reason in downloads
        if state in ("failed", "paused") and reason != DELETED
    }


def records_by_name(names: Iterable[Publication]) -> Steps[dict[str, NameRecords]]:
    """The records of each NAME of which something can be installed."""
    by_name: dict[str, list[Publication]] = {}
    withdrawn: dict[str, list[Publication]] = {}
    for number, record in enumerate(sorted(names, key=rank)):
        if number % ROWS == 0:
            yield
        if is_withdrawn(record):
            withdrawn.setdefault(name_of(record.reference), []).append(record)
        elif record.name:
            by_name.setdefault(name_of(record.reference), []).append(record)
    found: dict[str, NameRecords] = {}
    for number, (name, records) in enumerate(by_name.items()):
        if number % ROWS == 0:
            yield
        found[name] = NameRecords(name, records + withdrawn.get(name, []))
    return found


def alike_rows_of(
    names: Iterable[NameRecords], nodes: Iterable[NodeReport]
) -> Steps[dict[str, list[AlikeRows]]]:
    """All rows of these NAMEs on these machines, by NAME."""
    followed = _FollowedNames(names)
    yield
    groups: dict[Hashable, list[NodeReport]] = {}
    for node in nodes:
        groups.setdefault(followed.likeness(node), []).append(node)
        yield
    found: dict[str, list[AlikeRows]] = {}
    for machines in groups.values():
        machine = _Machine(machines[0])
        for number, records in enumerate(followed.on(machine)):
            if number % ROWS == 0:
                yield
            if (row := records._row(machine)) is not None:
                found.setdefault(row.name, []).append(AlikeRows(row, machines))
    return found


def most_urgent(groups: Iterable[AlikeRows], limit: int) -> Steps[ReleaseRows]:
    """The first `limit` of these rows by `urgency`."""
    by_rank: dict[int, list[AlikeRows]] = {}
    total = 0
    for number, group in enumerate(groups, 1):
        if number % ROWS == 0:
            yield
        by_rank.setdefault(_rank_of(group.row), []).append(group)
        total += len(group.machines)
    rows = (row for place in sorted(by_rank) for group in by_rank[place] for row in group.rows())
    first: list[ReleaseRow] = []
    for row in islice(rows, limit):
        first.append(row)
        if len(first) % ROWS == 0:
            yield
    return ReleaseRows(rows=sorted(first, key=urgency), total=total)


def rows_of(names: Iterable[NameRecords], nodes: Iterable[NodeReport]) -> Steps[list[ReleaseRow]]:
    """All rows of these NAMEs on these machines, one by one."""
    rows: list[ReleaseRow] = []
    for group in chain.from_iterable((yield from alike_rows_of(names, nodes)).values()):
        rows += group.rows()
        yield
    return rows


class _FollowedNames:
    """Finds the NAMEs that may have a row on a machine, without trying all of them."""

    def __init__(self, names: Iterable[NameRecords]) -> None:
        ordered = sorted((records for records in names if records.records), key=_newest)
        self._by_name = {records.name: records for records in reversed(ordered)}
        self._matching: dict[str, list[NameRecords]] = {}
        """The records of the NAMEs that match each wildcard pattern, the newest first."""
        groups = (r.reference.rpartition(".")[2] for known in ordered for r in known.pointers)
        self._shares = sorted({int(group) for group in groups if group.isdecimal()})
        """The highest machine number of each wave that is a share."""

    def likeness(self, node: NodeReport) -> Hashable:
        """A key that is equal for machines with equal rows. What a hook printed counts only if it
        failed."""
        deployment = node.deployment or _UNKNOWN
        releases = [
            r if r.state == "failed" else (r.name, r.tag, r.artifact, r.version, r.state)
            for r in (*deployment.releases, *deployment.failures)
        ]
        return (
            (node.follows, node.away_s > 0.0, node.trouble, *node.troubles.items()),
            (deployment.layout, deployment.wave, deployment.deleted, len(deployment.releases)),
            bisect_left(self._shares, number_of(node.id)),
            *releases,
        )

    def on(self, machine: _Machine) -> Iterable[NameRecords]:
        """The NAMEs that a machine reports, and those that it follows and would report."""
        patterns = list(map(name_of, machine.node.follows))
        found = {n: self._by_name[n] for n in (*machine.by_name, *patterns) if n in self._by_name}
        for pattern in patterns:
            if not set(pattern).isdisjoint("*?["):
                recent = takewhile(
                    lambda records: _newest(records) >= machine.reports_from, self._match(pattern)
                )
                found.update((records.name, records) for records in recent)
        return found.values()

    def _match(self, pattern: str) -> list[NameRecords]:
        if pattern not in self._matching:
            names = self._by_name.items()
            self._matching[pattern] = [known for name, known in names if fnmatchcase(name, pattern)]
        return self._matching[pattern]


def _newest(records: NameRecords) -> int:
    return records.records[0].version


def _host_name(node: NodeReport) -> str:
    return node.machine.name if node.machine is not None else ""


def _last_followed(records: Iterable[Publication], patterns: tuple[str, ...]) -> Publication | None:
    """The first of these records that is followed; `previous` only if there is no other."""
    previous = None
    for record in records:
        if follows(patterns, record.reference):
            if not is_previous(record.reference):
                return record
            previous = previous or record
    return previous
