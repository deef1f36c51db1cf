"""Which tag a pointer or an activation means.

A version is a tag, but pointers and the saved history have only artifacts. So each NAME has one
more record, with *marks*: one for each activation, one for each pointer, and one for the pointer
that a command is about to publish.

Most pointers are *evident*, and need no mark beforehand: they name the newest version, whose files
have no other tag. Before any other pointer, a command saves its mark. A node that gets such a
pointer first can therefore tell that a record is missing. A pointer that was saved without marks
means the tag under which the files were active last, or else the oldest one.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property
from typing import Annotated, Final, Literal, NamedTuple

import msgspec
from blake3 import blake3

from strew.content.digest import ARTIFACT_ID_PREFIX
from strew.protocol.publication import Count, Publication, is_withdrawn, rank
from strew.protocol.releases import CURRENT, is_active_name, is_pointer

MARKS_MAX: Final = 18
"""As many marks as fit into the 255 characters of a file name."""

POINTERS_MAX: Final = 7
"""The pointers with a mark: `current` and the newest waves. The other marks are for ten activations
and the next pointer."""

KEY_BYTES, TAG_BITS = 3, 28

MarkKind = Literal["activation", "pointer", "next"]

_Key = Annotated[int, msgspec.Meta(ge=0, lt=1 << 8 * KEY_BYTES)]


class Mark(msgspec.Struct, frozen=True, kw_only=True):
    """Gives the tag of an activation or a pointer. `files` is the beginning of its artifact's id,
    `moment` a digest of its time, and `tag` a digest of the tag, which the version's own record has
    in full. Unless it `is_exact`, the tag was inferred from the files. For `aborted` see
    Activation."""

    kind: MarkKind
    files: _Key
    moment: _Key = 0
    tag: Annotated[int, msgspec.Meta(ge=0, lt=1 << TAG_BITS)]
    is_exact: bool = True
    aborted: bool = False


class SavedTags(msgspec.Struct, frozen=True):
    """The record with the marks of a NAME. The mark `next` is for pointers with a version above
    `after`."""

    name: str
    marks: Annotated[tuple[Mark, ...], msgspec.Meta(max_length=MARKS_MAX)] = ()
    after: Count = 0

    def with_next(self, artifact: str, tag: str, after: int) -> SavedTags:
        """The record which says that the next pointer to an artifact means this tag."""
        new = Mark(kind="next", files=files_key(artifact), tag=tag_key(tag))
        return SavedTags(self.name, (*(m for m in self.marks if m.kind != "next"), new), after)


class Meaning(NamedTuple):
    """The tag that a record means; empty if none is known. It `is_exact` if a command has named it.
    If it `is_in_doubt`, a record that names another one may be on its way."""

    tag: str
    is_exact: bool = False
    is_in_doubt: bool = False


class Tags:
    """Finds tags, from the names of one NAME, withdrawn ones included, and its `saved` marks."""

    def __init__(self, name: str, names: Iterable[Publication], saved: SavedTags | None) -> None:
        self._names = sorted(names, key=rank)
        self._saved = saved or SavedTags(name)
        self._newest: Publication | None = None
        self._by_artifact: dict[str, list[str]] = {}
        """The present tags of each artifact, the oldest first."""
        for record in self._names:
            if not (is_withdrawn(record) or is_pointer(record.reference)):
                self._by_artifact.setdefault(record.artifact, []).append(tag_in(record))
                self._newest = record

    def of_artifact(self, artifact: str) -> list[str]:
        """The tags that name an artifact now, the oldest first."""
        return self._by_artifact.get(artifact, [])

    def meaning(self, record: Publication, replaced: Publication | None = None) -> Meaning:
        """The tag of the version that a name refers to. A node gives the pointer to the same files
        that this one has `replaced`, because the mark of that pointer says nothing of this one."""
        if not is_pointer(record.reference):
            return Meaning(tag_in(record), is_exact=True)
        artifact = record.artifact
        if not is_active_name(record.reference):
            return Meaning(self._inferred(artifact))
        mark = self.mark("pointer", artifact, _moment_of(record))
        if mark is None and (replaced.version if replaced else 0) <= self._saved.after:
            mark = self.mark("next", artifact) if record.version > self._saved.after else None
        if mark is not None and (tag := self.tag_of(mark, artifact)):
            return Meaning(tag, mark.is_exact)
        evident = self.evident()
        is_repeated = replaced is not None and replaced.reference == record.reference
        is_evident = evident is not None and evident.artifact == artifact and not is_repeated
        expects_marks = bool(self._saved.marks) or len(self.of_artifact(artifact)) > 1
        tag = self._inferred(artifact)  # a node that has just started may know only the pointer
        return Meaning(tag, is_in_doubt=not tag or (expects_marks and not is_evident))

    def evident(self) -> Publication | None:
        """The version that a pointer can mean without a mark."""
        newest = self._newest
        if newest is None or len(self.of_artifact(newest.artifact)) > 1:
            return None
        own = tag_key(tag_in(newest))
        return newest if all(mark.tag == own for mark in self._marks_of(newest.artifact)) else None

    def mark(self, kind: MarkKind, artifact: str, moment: int = 0) -> Mark | None:
        """The mark of an activation or a pointer, if it has one."""
        found = (m for m in self._marks_of(artifact) if (m.kind, m.moment) == (kind, moment))
        return next(found, None)

    def tag_of(self, mark: Mark, artifact: str) -> str:
        """The tag in a mark of this artifact; empty if no record of that tag is known."""
        own = (tag for tag in self.of_artifact(artifact) if tag_key(tag) == mark.tag)
        return next(own, "") or self._by_key.get(mark.tag, "")

    def pointers(self) -> list[Publication]:
        """The pointers that activate a version: the waves, the oldest first, and then `current`."""
        found = (r for r in self._names if is_active_name(r.reference) and not is_withdrawn(r))
        return sorted(found, key=lambda record: tag_in(record) == CURRENT)

    def to_keep(self) -> SavedTags:
        """The marks with which the pointers keep their meaning, whatever is pushed later."""
        saved, pointers = self._saved, self.pointers()
        marks = [
            Mark(
                kind="pointer",
                files=files_key(record.artifact),
                moment=_moment_of(record),
                tag=tag_key(meant.tag),
                is_exact=meant.is_exact,
            )
            for record in pointers[-POINTERS_MAX:]
            if (meant := self.meaning(record)).tag
        ]
        if any(record.version > saved.after for record in pointers):
            return SavedTags(saved.name, tuple(marks))
        unused = [mark for mark in saved.marks if mark.kind == "next"]
        return SavedTags(saved.name, (*marks, *unused[:1]), saved.after)

    def _inferred(self, artifact: str) -> str:
        present = self.of_artifact(artifact)
        marks = (mark for mark in reversed(self._marks_of(artifact)) if mark.kind == "activation")
        earlier = [self.tag_of(mark, artifact) for mark in marks]
        if known := [tag for tag in earlier if tag in present] or present or earlier:
            return known[0]
        # an evident pointer has no mark, and its version may have been removed since
        alike = (record for record in reversed(self._names) if record.artifact == artifact)
        return next((tag_in(record) for record in alike if not is_pointer(record.reference)), "")

    def _marks_of(self, artifact: str) -> list[Mark]:
        return [mark for mark in self._saved.marks if mark.files == files_key(artifact)]

    @cached_property
    def _by_key(self) -> dict[int, str]:
        return {tag_key(tag): tag for tag in map(tag_in, self._names)}


def tag_in(record: Publication) -> str:
    """The tag in the reference of a record."""
    return record.reference.rpartition(":")[2]


def files_key(artifact: str) -> int:
    """Mark.files for an artifact."""
    return int(artifact.removeprefix(ARTIFACT_ID_PREFIX)[: 2 * KEY_BYTES], 16)


def tag_key(tag: str) -> int:
    """Mark.tag for a tag."""
    return int.from_bytes(blake3(tag.encode()).digest(4)) >> (32 - TAG_BITS)


def moment_key(time: int, which: str | int) -> int:
    """Mark.moment for a time. `which` tells apart what has the same time and the same files."""
    return int.from_bytes(blake3(f"{time} {which}".encode()).digest(KEY_BYTES))


def _moment_of(pointer: Publication) -> int:
    """A renewal of the signatures changes the version of a pointer, but not its time."""
    return moment_key(round(pointer.published_s * 1000), tag_in(pointer))
