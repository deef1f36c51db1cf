"""The part of a NAME's history that says who published, activated, rolled back or removed what.

Released versions read `NAME:strew.history` (strew.protocol.history) to its last character, so the
history continues in *pages*: the withdrawn names `NAME:strew.history.0` to `.7`. Only the process
that takes a request knows who sent it, so that process writes and signs them. It fills the newest
page, and then replaces the oldest.

A change that no page has is taken from the record that it left, with the key that signed that.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from strew.content.digest import ARTIFACT_ID_PREFIX
from strew.protocol.history import HISTORY, History, is_history
from strew.protocol.name_index import NameIndex, rank
from strew.protocol.publication import Publication, is_withdrawn
from strew.protocol.releases import CURRENT, is_active_name, is_pointer, is_previous

PAGES: Final = 8
"""A page holds three changes with short tags. Higher: a longer history; but gossip keeps a limited
number of records, and each page counts."""

SHOWN_MAX: Final = 32
"""Changes in an answer, the last ones."""

_PAGE_CHARS: Final = 255
"""The length of a file name, whose field holds the page."""

_ID_DIGITS: Final = 12
"""Of an artifact's id, as many as commands show. Nothing is decided by them."""

_FORMAT: Final = "c1"

Action = Literal["published", "activated", "rolled back", "removed"]

_ACTIONS: Final[dict[str, Action]] = {
    "p": "published",
    "a": "activated",
    "b": "rolled back",
    "r": "removed",
}
_LETTERS: Final = {action: letter for letter, action in _ACTIONS.items()}

_ENTRY: Final = re.compile(
    rf"([pabr]),([0-9]{{1,11}}),([0-9a-f]{{{_ID_DIGITS}}}),([\w.-]{{0,128}}),"
    r"([0-9a-f]{16}|),([\w.@-]{0,32}),([\w.:%-]{0,45})",
    re.ASCII,
)
"""Action, unix seconds, artifact, tag, token, its name, and source. The longest one fits a page."""


class Author(msgspec.Struct, frozen=True, kw_only=True):
    """Who made a change. A request came from the address `source`, with a `token` (its id) or else
    with the fleet key. A `token_name` without a token is `tracker`: it also showed the certificate
    of a locked tracker. Without a source, only the id of the signing `key` is known."""

    token: str = ""
    token_name: str = ""
    source: str = ""
    key: str = ""


class NameChange(msgspec.Struct, frozen=True, kw_only=True):
    """At `at_s`, in unix time, the name with this `tag` was changed. An activation has the tag of
    its pointer, and a rollback none. `artifact` is the beginning of an id, for a rollback that of
    the version that was left. `version` is the tag that the artifact had, if that is known."""

    action: Action
    at_s: int
    artifact: str
    tag: str = ""
    version: str = ""
    by: Author = Author()

    def is_of(self, record: Publication) -> bool:
        """Whether this change has made that record."""
        return replace(self, version="", by=Author()) == _change_of(record)


# --- writing -------------------------------------------------------------------------------------


def change_by(record: Publication, names: NameIndex) -> NameChange | None:
    """What a new record has changed. None if it only keeps the books of a rollout: `previous`, or
    the end of a wave whose version is active on all machines now."""
    if is_previous(record.reference):
        return None
    name, _, tag = record.reference.rpartition(":")
    if is_withdrawn(record) and is_pointer(record.reference) and tag != CURRENT:
        current = names.get(f"{name}:{CURRENT}")
        if current is not None and current.artifact == record.artifact:
            return None
    return _change_of(record)


def rollback_in(new: History, old: History | None, now_s: float) -> NameChange | None:
    """The rollback that a history records and its predecessor does not."""
    left = new.left
    if left is None or not left.rolled_back:
        return None
    for entry in old.activations if old is not None else ():
        is_same = (entry.artifact, entry.activated_s) == (left.artifact, left.activated_s)
        if is_same and entry.rolled_back:
            return None
    return NameChange(action="rolled back", at_s=int(now_s), artifact=_short(left.artifact))


def page_with(change: NameChange, name: str, names: NameIndex) -> tuple[str, str] | None:
    """The reference and the new text of the page that takes a change. None if released versions
    have given all those tags to artifacts."""
    by, digits = change.by, change.artifact.removeprefix(ARTIFACT_ID_PREFIX)
    fields = (_LETTERS[change.action], str(change.at_s), digits, change.tag)
    entry = ",".join((*fields, by.token, by.token_name, by.source[:45]))
    records = {page: names.get(page) for page in (f"{name}:{HISTORY}.{n}" for n in range(PAGES))}
    written = sorted((r for r in records.values() if r is not None and is_withdrawn(r)), key=rank)
    if written and _read(written[-1]) and len(written[-1].name) + 1 + len(entry) <= _PAGE_CHARS:
        return written[-1].reference, f"{written[-1].name} {entry}"
    free = [page for page, record in records.items() if record is None]
    pages = free + [record.reference for record in written]
    return (pages[0], f"{_FORMAT} {entry}") if pages else None


# --- reading -------------------------------------------------------------------------------------


def changes_of(records: Iterable[Publication]) -> list[NameChange]:
    """The last changes of a NAME, the oldest first, from the records of all its tags."""
    ordered = sorted(records, key=rank)
    written = [
        change for record in ordered if is_history(record.reference) for change in _read(record)
    ]
    known = {replace(change, by=Author()) for change in written}
    named = [record for record in ordered if not is_history(record.reference)]
    others = [
        replace(change, by=Author(key=record.signatures[0].key if record.signatures else ""))
        for record in named
        if not is_pointer(record.reference)
        or (is_active_name(record.reference) and not is_withdrawn(record))
        if (change := _change_of(record)) not in known
    ]
    changes = sorted([*written, *others], key=lambda change: change.at_s)
    return list(_with_versions(changes, named))[-SHOWN_MAX:]


def _read(page: Publication) -> list[NameChange]:
    """The changes on a page; none if it has another format."""
    start, *texts = page.name.split(" ")
    entries = map(_ENTRY.fullmatch, texts) if start == _FORMAT and is_withdrawn(page) else ()
    return [
        NameChange(
            action=_ACTIONS[found[1]],
            at_s=int(found[2]),
            artifact=ARTIFACT_ID_PREFIX + found[3],
            tag=found[4],
            by=Author(token=found[5], token_name=found[6], source=found[7]),
        )
        for found in entries
        if found is not None
    ]


def _change_of(record: Publication) -> NameChange:
    given: Action = "activated" if is_pointer(record.reference) else "published"
    return NameChange(
        action="removed" if is_withdrawn(record) else given,
        at_s=int(record.published_s),
        artifact=_short(record.artifact),
        tag=record.reference.rpartition(":")[2],
    )


def _with_versions(changes: list[NameChange], named: list[Publication]) -> Iterator[NameChange]:
    """Add the tag with which each artifact was published last before the change, or else has."""
    tags = {
        _short(record.artifact): record.reference.rpartition(":")[2]
        for record in reversed(named)
        if not is_pointer(record.reference)
    }
    for change in changes:
        if change.action == "published":
            tags[change.artifact] = change.tag
        is_own = change.action in ("published", "removed")
        yield replace(change, version=change.tag if is_own else tags.get(change.artifact, ""))


def _short(artifact: str) -> str:
    return artifact[: len(ARTIFACT_ID_PREFIX) + _ID_DIGITS]
