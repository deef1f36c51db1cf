"""Records of names, found by name, artifact or file without reading all of them.

Trackers, gossip and followers use this index. `changed_since` lists what is new, so that nobody has
to read all names after one of them has changed.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from itertools import islice
from typing import Final

from strew.content.digest import ArtifactId
from strew.content.reference import RECORD_NAMES, REVOKED_NAME
from strew.protocol.current_tags import current_among
from strew.protocol.envelope import decode, is_name, reference_for
from strew.protocol.publication import Publication, is_withdrawn
from strew.protocol.publication import rank as rank
from strew.protocol.records import R, Signed
from strew.protocol.tags import SavedTags, Tags

JOURNAL_SPARE: Final = 1024
"""The journal has as many changes as there are names, and this many more. Lower: a reader that
comes rarely reads all names again."""

_Entry = tuple[int, str, str, Publication]
"""Position, artifact, reference, and the record. No two entries have the same first three, which
decide the order."""

CLOCK_MAX_S: Final = 10_413_792_000.0
"""The year 2300, beyond the range of Linux clocks: no clock error explains a higher version."""


class NameIndex:
    """One publication of each reference: a name, a withdrawn name, or another record of the fleet.

    `get`, `records`, `withdrawn` and `positioned_since` give any of them, to be stored and relayed.
    `find` and `of_kind` give typed records. All other queries give only names.

    Lists are in order of the records' positions, the lowest first. A position is the version,
    except where `put_at` was called with another number. `lock` is held during each call; it is
    needed if several threads use the index.
    """

    def __init__(self, lock: AbstractContextManager[object] | None = None) -> None:
        self._lock = lock if lock is not None else nullcontext()
        self._entries: dict[str, _Entry] = {}
        self._in_order: list[_Entry] = []
        self._withdrawn: list[_Entry] = []
        self._withdrawn_of: dict[str, list[_Entry]] = {}
        """Withdrawn names, by the artifact that they named last."""
        self._by_artifact: dict[str, list[_Entry]] = {}
        self.unnamings = 0
        """A number that grows whenever an artifact may have lost its last name."""
        self._by_file: dict[str, list[_Entry]] = {}
        self._by_name: dict[str, list[_Entry]] = {}
        self._others: dict[str, list[_Entry]] = {}
        """The records that are no names, by the NAME in their reference."""
        self._last_names: list[_Entry] = []
        """The last name of each artifact."""
        self._journal: list[str] = []
        """The references of the last changes."""
        self._current: tuple[str, int, list[Publication]] = "", 0, []
        """The last result of `current_tags`, after its NAME and its revision."""
        self.revision = 0
        """Number of changes so far."""

    def __len__(self) -> int:
        return len(self._entries)

    # --- changes ---------------------------------------------------------------------------------

    def put(self, record: Publication) -> bool:
        """Store a record if it is the newest of its name; returns whether it is."""
        with self._lock:
            known = self.get(record.reference)
            if known is not None and rank(known) >= rank(record):
                return False
            self.put_at(record, record.version)
            return True

    def put_at(self, record: Publication, position: int) -> None:
        """Store a record at this position, in exchange for any other of its name."""
        with self._lock:
            if record.reference in self._entries:
                self._take_out(record.reference)
            entry = (position, record.artifact, record.reference, record)
            self._entries[record.reference] = entry
            _insert(self._in_order, entry)
            if is_withdrawn(record):
                _insert(self._withdrawn, entry)
                for groups, key in self._groups_of_withdrawn(record):
                    _insert(groups.setdefault(key, []), entry)
            else:
                _insert(self._by_name.setdefault(_name_of(record), []), entry)
                _insert(self._by_file.setdefault(record.name, []), entry)
                named = self._by_artifact.setdefault(record.artifact, [])
                last = named[-1] if named else None
                _insert(named, entry)
                self._set_last_name(last, named[-1])
            self._note(record.reference)

    def load(self, records: Iterable[Publication]) -> None:
        """Fill an empty index with one record of each name; faster than `put_at`. Readers of
        changes have to read everything."""
        with self._lock:
            assert not self._entries
            self._in_order = sorted(
                (record.version, record.artifact, record.reference, record) for record in records
            )
            for entry in self._in_order:
                record = entry[3]
                self._entries[record.reference] = entry
                if is_withdrawn(record):
                    self._withdrawn.append(entry)
                    for groups, key in self._groups_of_withdrawn(record):
                        groups.setdefault(key, []).append(entry)
                else:
                    self._by_name.setdefault(_name_of(record), []).append(entry)
                    self._by_file.setdefault(record.name, []).append(entry)
                    self._by_artifact.setdefault(record.artifact, []).append(entry)
            self._last_names = sorted(named[-1] for named in self._by_artifact.values())
            self._journal.clear()
            self.unnamings += 1
            self.revision += 1

    def remove(self, reference: str) -> None:
        """Forget a name."""
        with self._lock:
            if self._take_out(reference):
                self._note(reference)

    def _take_out(self, reference: str) -> bool:
        entry = self._entries.pop(reference, None)
        if entry is None:
            return False
        record = entry[3]
        _delete(self._in_order, entry)
        if is_withdrawn(record):
            _delete(self._withdrawn, entry)
            for groups, key in self._groups_of_withdrawn(record):
                _delete_from(groups, key, entry)
            return True
        _delete_from(self._by_name, _name_of(record), entry)
        _delete_from(self._by_file, record.name, entry)
        last = self._by_artifact[record.artifact][-1]
        left = _delete_from(self._by_artifact, record.artifact, entry)
        self._set_last_name(last, left[-1] if left else None)
        self.unnamings += not left
        return True

    def _groups_of_withdrawn(
        self, record: Publication
    ) -> tuple[tuple[dict[str, list[_Entry]], str], ...]:
        if is_name(record):
            return (self._by_name, _name_of(record)), (self._withdrawn_of, record.artifact)
        return ((self._others, _name_of(record)),)

    def _set_last_name(self, before: _Entry | None, now: _Entry | None) -> None:
        """The last name of an artifact may have changed."""
        if before is now:
            return
        if before is not None:
            _delete(self._last_names, before)
        if now is not None:
            _insert(self._last_names, now)

    def _note(self, reference: str) -> None:
        self.revision += 1
        self._journal.append(reference)
        kept = len(self._entries) + JOURNAL_SPARE
        if len(self._journal) > 2 * kept:
            del self._journal[:-kept]

    # --- queries ---------------------------------------------------------------------------------

    def get(self, reference: str) -> Publication | None:
        """The publication of a reference, whatever it holds."""
        entry = self._entries.get(reference)
        return entry[3] if entry is not None else None

    def named(self, reference: str) -> Publication | None:
        """The name with this reference, unless it is withdrawn."""
        record = self.get(reference)
        return None if record is None or is_withdrawn(record) else record

    def find(self, kind: type[R], subject: str = "") -> Signed[R] | None:
        """The record of this kind about a token, a peer, a key or a NAME."""
        envelope = self.get(reference_for(kind, subject))
        if envelope is not None and isinstance(record := decode(envelope), kind):
            return Signed(record, envelope)
        return None

    def of_kind(self, kind: type[R], name: str = "") -> list[Signed[R]]:
        """All records of this kind; if it belongs to a NAME, those of that one."""
        with self._lock:
            entries = self._others.get(reference_for(kind, name).rpartition(":")[0], ())
            return [Signed(r, e[3]) for e in entries if isinstance(r := decode(e[3]), kind)]

    def access_records(self) -> list[Publication]:
        """The publications that take access away (strew.protocol.envelope.takes_access)."""
        with self._lock:
            return [entry[3] for name in RECORD_NAMES for entry in self._others.get(name, ())]

    def access_count(self, revoked_since: int = 0) -> int:
        """The number of `access_records`, without records of tokens below this position."""
        with self._lock:
            earlier = bisect_left(self._others.get(REVOKED_NAME, []), revoked_since, key=_position)
            return sum(len(self._others.get(name, ())) for name in RECORD_NAMES) - earlier

    def oldest_revocation(self) -> Publication | None:
        """The record of a token that has the lowest position."""
        with self._lock:
            return next((entry[3] for entry in self._others.get(REVOKED_NAME, ())), None)

    @property
    def present_count(self) -> int:
        """The number of names that are not withdrawn."""
        return len(self._entries) - len(self._withdrawn)

    @property
    def artifact_count(self) -> int:
        """The number of artifacts that have a name."""
        return len(self._by_artifact)

    def records(self, name: str | None = None) -> list[Publication]:
        """All publications, or those of one NAME."""
        with self._lock:
            if name is None:
                return [entry[3] for entry in self._in_order]
            entries = *self._by_name.get(name, ()), *self._others.get(name, ())
            return [entry[3] for entry in sorted(entries)]

    def present(self, name: str | None = None) -> list[Publication]:
        """The names that are not withdrawn: all, or those of one NAME."""
        with self._lock:
            entries = self._in_order if name is None else self._by_name.get(name, ())
            return [entry[3] for entry in entries if not is_withdrawn(entry[3])]

    def withdrawn(self) -> list[Publication]:
        """All publications that give no name."""
        with self._lock:
            return [entry[3] for entry in self._withdrawn]

    def positioned_since(self, position: int, limit: int) -> list[tuple[int, Publication]]:
        """Up to `limit` records with a higher position, each with its own."""
        with self._lock:
            start = bisect_left(self._in_order, position + 1, key=_position)
            return [(entry[0], entry[3]) for entry in self._in_order[start : start + limit]]

    def last_position(self, up_to: int) -> int:
        """The highest position that is not above this one; 0 if there is none."""
        with self._lock:
            end = bisect_right(self._in_order, up_to, key=_position)
            return self._in_order[end - 1][0] if end else 0

    def of_artifact(self, artifact: str) -> list[Publication]:
        """The names of an artifact, without withdrawn ones."""
        with self._lock:
            return [entry[3] for entry in self._by_artifact.get(artifact, ())]

    def has_artifact(self, artifact: str) -> bool:
        """Whether an artifact has a name that is not withdrawn."""
        return artifact in self._by_artifact

    def was_withdrawn(self, artifact: str) -> bool:
        """Whether a withdrawn name named this artifact last."""
        return artifact in self._withdrawn_of

    def withdrawals_of(self, artifact: str) -> list[Publication]:
        """The withdrawn names that named this artifact last."""
        with self._lock:
            return [entry[3] for entry in self._withdrawn_of.get(artifact, ())]

    def of_file(self, name: str) -> list[Publication]:
        """The names of artifacts with this file name, without withdrawn ones."""
        with self._lock:
            return [entry[3] for entry in self._by_file.get(name, ())]

    def newer(self, names: Sequence[Publication], limit: int) -> list[Publication]:
        """The last `limit` names that replace these names of one artifact: later ones of their
        NAMEs, given to other artifacts with the same file name."""
        if not names or not names[0].name:  # container images have none
            return []
        last = max(record.version for record in names)
        own = set(map(_name_of, names))
        with self._lock:
            same = (entry[3] for entry in reversed(self._by_file.get(names[0].name, [])))
            latest = list(islice((record for record in same if _name_of(record) in own), limit))
        return [
            record
            for record in reversed(latest)
            if record.version > last and record.artifact != names[0].artifact
        ]

    def of_name(self, name: str) -> list[Publication]:
        """All tags of a NAME, withdrawn ones included."""
        with self._lock:
            return [entry[3] for entry in self._by_name.get(name, ())]

    def current_tags(self, name: str) -> list[Publication]:
        """Those tags of a NAME that its pointers, its history and its last changes can concern.
        Their number does not grow with the versions."""
        with self._lock:
            if self._current[:2] != (name, self.revision):
                others = (decode(entry[3]) for entry in self._others.get(name, ()))
                self._current = name, self.revision, current_among(self.of_name(name), others)
            return self._current[2]

    def current_records(self, name: str) -> list[Publication]:
        """The `current_tags` of a NAME, and its records that are no names."""
        with self._lock:
            return self.current_tags(name) + [entry[3] for entry in self._others.get(name, ())]

    def tags(self, name: str) -> Tags:
        """Which tags the pointers and activations of a NAME mean."""
        saved = self.find(SavedTags, name)
        return Tags(name, self.current_tags(name), saved.record if saved is not None else None)

    def newest(self, limit: int) -> list[ArtifactId]:
        """The artifacts that got a name last, the newest first."""
        with self._lock:
            return [entry[3].artifact for entry in islice(reversed(self._last_names), limit)]

    def changed_since(self, revision: int) -> list[str] | None:
        """The names that were changed or removed after this revision, each once. None if that is
        too long ago: then read all."""
        with self._lock:
            changes = self.revision - revision
            if changes > len(self._journal):
                return None
            return list(dict.fromkeys(self._journal[len(self._journal) - changes :]))


class JoinedNames(NameIndex):
    """The newest record of each name in several indexes. To be called before queries: `refresh`."""

    def __init__(self, *sources: NameIndex) -> None:
        super().__init__()
        self._read: dict[NameIndex, int] = dict.fromkeys(sources, 0)
        """The revision of each index up to which it was read."""

    def join(self, source: NameIndex) -> None:
        """Add an index, if it is not there yet."""
        self._read.setdefault(source, 0)

    def refresh(self) -> None:
        """Take over what has changed in the other indexes."""
        if not self._entries:
            self._fill()
            return
        for source, revision in self._read.items():
            if source.revision == revision:
                continue
            self._read[source] = source.revision  # first: later changes are read by the next call
            changed = source.changed_since(revision)
            if changed is None:
                changed = [record.reference for record in (*self.records(), *source.records())]
            for reference in changed:
                self._update(reference)

    def _fill(self) -> None:
        """Take over everything: the first time there may be many thousands."""
        newest: dict[str, Publication] = {}
        for source in self._read:
            self._read[source] = source.revision
            for record in source.records():
                known = newest.get(record.reference)
                if known is None or _weight(known) < _weight(record):
                    newest[record.reference] = record
        if newest:
            self.load(newest.values())

    def _update(self, reference: str) -> None:
        newest: Publication | None = None
        for source in self._read:
            record = source.get(reference)
            if newest is None or (record is not None and _weight(record) > _weight(newest)):
                newest = record
        if newest is None:
            self.remove(reference)
        elif newest is not self.get(reference):
            self.put_at(newest, newest.version)


def _weight(record: Publication) -> tuple[int, ArtifactId, int]:
    """The rank of a record. Of two equal ones, that which was countersigned counts."""
    return record.version, record.artifact, len(record.signatures)


def _name_of(record: Publication) -> str:
    return record.reference.rpartition(":")[0]


def _position(entry: _Entry) -> int:
    return entry[0]


def _insert(entries: list[_Entry], entry: _Entry) -> None:
    if not entries or entries[-1] < entry:
        entries.append(entry)
    else:
        insort(entries, entry)


def _delete(entries: list[_Entry], entry: _Entry) -> None:
    del entries[bisect_left(entries, entry)]


def _delete_from(groups: dict[str, list[_Entry]], key: str, entry: _Entry) -> list[_Entry]:
    """Delete an entry from its group; returns what is left."""
    entries = groups[key]
    _delete(entries, entry)
    if not entries:
        del groups[key]
    return entries


def newest_version(names: NameIndex) -> int:
    """The highest version of names that are positioned by it. Versions near the end of the number
    range are ignored, because they would leave no room for later ones."""
    return names.last_position(up_to=int(2 * CLOCK_MAX_S * 1000))
