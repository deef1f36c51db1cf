"""The names on which a node may act: those that match its patterns.

A node knows all names of its fleet, and several may name one artifact. What installs, activates or
keeps versions, or runs their hooks, reads names only through this view. So a name that the node
does not follow has no effect there, even if its files are there under another name.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable

from strew.api.formats.current import current_of
from strew.content.digest import ArtifactId
from strew.discovery.announce.patterns import follows, name_of
from strew.protocol.history import SavedHistory
from strew.protocol.name_index import NameIndex, rank
from strew.protocol.publication import Publication, is_withdrawn
from strew.protocol.releases import (
    CURRENT,
    NOWHERE,
    Position,
    active_versions,
    applies,
    is_active_name,
    is_pointer,
    version_in,
)
from strew.protocol.successors import has_successor, unheard_successors
from strew.protocol.tags import Meaning, tag_in


def all_tags(patterns: Iterable[str]) -> tuple[str, ...]:
    """Patterns that match each tag of the NAMEs that these match."""
    return tuple(f"{name_of(pattern)}:*" for pattern in patterns)


class FollowedNames:
    """The part of an index that `patterns` match. The queries are those of NameIndex."""

    def __init__(
        self, index: NameIndex, patterns: tuple[str, ...], position: Position = NOWHERE
    ) -> None:
        self.position = position
        self._index = index
        self.patterns = patterns

    def has(self, reference: str) -> bool:
        """Whether a name is followed, even if it is not known."""
        return follows(self.patterns, reference)

    def has_name(self, name: str) -> bool:
        """Whether any tag of a NAME is followed."""
        return follows(all_tags(self.patterns), f"{name}:{CURRENT}")

    def activates(self, pointer: Publication) -> bool:
        """Whether a pointer may move the link of its NAME: the node follows the pointer, or the
        version of that NAME to which it points. The same files under another NAME do not count."""
        return self.has(pointer.reference) or bool(self.alike(pointer))

    def with_all_tags(self) -> FollowedNames:
        """The view of all tags of the NAMEs of which any is followed."""
        return FollowedNames(self._index, all_tags(self.patterns), self.position)

    @property
    def revision(self) -> int:
        return self._index.revision

    def changed_since(self, revision: int | None) -> list[str] | None:
        """The references of all changes, also of other names. None if all names have to be read."""
        return self._index.changed_since(revision) if revision is not None else None

    def references(self) -> list[str]:
        """The references of all known names, followed or not."""
        return [record.reference for record in self._index.records()]

    def get(self, reference: str) -> Publication | None:
        return self._index.get(reference) if self.has(reference) else None

    def of_artifact(self, artifact: str) -> list[Publication]:
        return self._followed(self._index.of_artifact(artifact))

    def of_file(self, name: str) -> list[Publication]:
        return self._followed(self._index.of_file(name))

    def released(self, records: Collection[Publication]) -> list[Publication]:
        """These records without the pointers of other waves, and without what was published after
        the version that is current on this machine. That is staged, or its own pointer is about to
        come."""
        names = {name_of(record.reference) for record in records}
        last = {name: self._last_released(name) for name in names}
        return [
            record
            for record in records
            if rank(record) <= last[name_of(record.reference)]
            and (not is_active_name(record.reference) or applies(record.reference, *self.position))
        ]

    def _last_released(self, name: str) -> tuple[float, str]:
        """The highest rank of the records of a NAME that may count on this machine."""
        pointers = self.pointers(name)
        if active := active_versions(self._followed(pointers), *self.position):
            return rank(active[name])
        saved = self._index.find(SavedHistory, name)
        is_staged = saved is not None and saved.record.history.staging
        if self.has(f"{name}:{CURRENT}") and (is_staged or not all(map(is_withdrawn, pointers))):
            current = current_of(self._index, f"{name}:*", self.position)
            return rank(current.record) if current is not None else (-math.inf, "")
        return math.inf, ""

    def one_of_each_file(self, name: str) -> Iterable[Publication]:
        """A record for each file name that the versions of a NAME have."""
        return {record.name: record for record in self._index.present(name) if record.name}.values()

    def was_withdrawn(self, artifact: str) -> bool:
        return bool(self._followed(self._index.withdrawals_of(artifact)))

    def was_removed(self, artifact: str) -> bool:
        """Whether a user has withdrawn a followed name of an artifact."""
        return not all(map(has_successor, self._followed(self._index.withdrawals_of(artifact))))

    def alike(self, record: Publication) -> list[Publication]:
        """The followed names with the NAME and the artifact of a record."""
        name = name_of(record.reference)
        return [r for r in self.of_artifact(record.artifact) if name_of(r.reference) == name]

    def pointers(self, name: str | None = None) -> list[Publication]:
        """The pointers of a followed NAME, or of all of them; withdrawn ones included."""
        records = self._index.records() if name is None else self._index.of_name(name)
        return [
            r
            for r in records
            if is_active_name(r.reference) and self.has_name(name_of(r.reference))
        ]

    def meaning(self, record: Publication, replaced: Publication | None = None) -> Meaning:
        """As Tags.meaning. The follower of a series keeps its own tag for the files if the fleet
        activates them under a tag that it does not follow."""
        if not is_pointer(record.reference):  # the other names need not be read
            return Meaning(tag_in(record), is_exact=True)
        name = name_of(record.reference)
        meant = self._index.tags(name).meaning(record, replaced)
        if self.has(record.reference) or self.has(f"{name}:{meant.tag}"):
            return meant
        own = version_in(name, self.alike(record))
        return Meaning(tag_in(own) if own else "", is_in_doubt=meant.is_in_doubt)

    def awaits_successor(self, artifact: ArtifactId) -> bool:
        """Whether a followed name that is not known yet has replaced a withdrawn artifact."""
        return any(map(self.has, unheard_successors(self._index, artifact)))

    def _followed(self, records: Iterable[Publication]) -> list[Publication]:
        return [record for record in records if self.has(record.reference)]
