"""The part of a NAME's history that says who published, activated, rolled back or removed what.

It is kept in *pages* (strew.protocol.records). Only the process that takes a request knows who sent
it, so that process writes and signs them. It fills the newest page, and then replaces the oldest.

A change that no page has is taken from the record that it left, with the key that signed that.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from strew.content.digest import ARTIFACT_ID_PREFIX
from strew.protocol.envelope import (
    TEXT_CHARS_MAX,
    decode,
    is_name,
    reference_for,
    tags_among,
    text_of,
)
from strew.protocol.history import History
from strew.protocol.name_index import NameIndex, rank
from strew.protocol.publication import Publication, is_withdrawn
from strew.protocol.records import ID_DIGITS, Page
from strew.protocol.records import Action as Action
from strew.protocol.records import Author as Author
from strew.protocol.records import NameChange as NameChange
from strew.protocol.releases import CURRENT, is_active_name, is_pointer, is_previous
from strew.protocol.tags import tag_in

PAGES: Final = 8
"""The number of pages of changes for each NAME. A page holds three changes with short tags. Higher:
a longer history; but gossip keeps a limited number of records, and each page counts."""

SHOWN_MAX: Final = 32
"""Changes in an answer, the last ones."""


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
    if is_active_name(record.reference) and not is_withdrawn(record):
        return with_version(_change_of(record), names.tags(name).meaning(record).tag, names, name)
    return _change_of(record)


def with_version(change: NameChange, tag: str, names: NameIndex, name: str) -> NameChange:
    """Add the tag that was activated or left, if the files of the change have another one too."""
    alike = (r for r in names.current_tags(name) if _short(r.artifact) == change.artifact)
    is_needed = any(not is_pointer(r.reference) and tag_in(r) != tag for r in alike)
    return replace(change, version=tag) if is_needed else change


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


def page_with(change: NameChange, name: str, names: NameIndex) -> Page | None:
    """The page that takes a change. None if saved names give the tags of all pages to
    artifacts. A page with changes that cannot be read is not continued."""
    if pages := names.of_kind(Page, name):
        last, envelope = max(pages, key=lambda page: rank(page.envelope))
        longer = replace(last, changes=(*last.changes, change))
        if text_of(last) == envelope.name and len(text_of(longer)) <= TEXT_CHARS_MAX:
            return longer
    versions: dict[int, int] = {}
    for number in range(PAGES):
        reference = f"{reference_for(Page, name)}{number}"
        if names.named(reference) is None:
            versions[number] = known.version if (known := names.get(reference)) else -1
    return Page(name, min(versions, key=versions.__getitem__), (change,)) if versions else None


# --- reading -------------------------------------------------------------------------------------


def changes_of(records: Iterable[Publication]) -> list[NameChange]:
    """The last changes of a NAME, the oldest first, from all its publications."""
    ordered = sorted(records, key=rank)
    pages = (page for page in map(decode, ordered) if isinstance(page, Page))
    written = [change for page in pages for change in page.changes]
    known = {replace(change, version="", by=Author()) for change in written}
    named = list(filter(is_name, ordered))
    tags = tags_among(ordered[0].reference.rpartition(":")[0] if ordered else "", ordered)
    others = [
        replace(
            change,
            version=tags.meaning(record).tag,
            by=Author(key=record.signatures[0].key if record.signatures else ""),
        )
        for record in named
        if not is_pointer(record.reference)
        or (is_active_name(record.reference) and not is_withdrawn(record))
        if (change := _change_of(record)) not in known
    ]
    changes = sorted([*written, *others], key=lambda change: change.at_s)
    return list(_with_versions(changes, named))[-SHOWN_MAX:]


def former_tag(changes: Sequence[NameChange], artifact: str) -> str:
    """The tag with which an artifact was published last; empty if these changes do not tell."""
    own = (c for c in reversed(changes) if c.artifact == _short(artifact))
    return next((change.tag for change in own if change.action == "published"), "")


def author_text(by: Author) -> str:
    """Who has made a change, for people."""
    if not by.source:
        return f"signing key {by.key}" if by.key else "unknown"
    if not by.token:
        return f"{by.token_name or 'fleet key'} from {by.source}"
    token = f"{by.token_name} (token {by.token})" if by.token_name else f"token {by.token}"
    return f"{token} from {by.source}"


def has_made(change: NameChange, record: Publication) -> bool:
    """Whether this change has given or withdrawn that name."""
    return replace(change, version="", by=Author()) == _change_of(record)


def _change_of(record: Publication) -> NameChange:
    given: Action = "activated" if is_pointer(record.reference) else "published"
    return NameChange(
        action="removed" if is_withdrawn(record) else given,
        at_s=int(record.published_s),
        artifact=_short(record.artifact),
        tag=record.reference.rpartition(":")[2],
    )


def _with_versions(changes: list[NameChange], named: list[Publication]) -> Iterator[NameChange]:
    """Where a change has no version, add the tag with which its artifact was published last."""
    tags = {
        _short(record.artifact): record.reference.rpartition(":")[2]
        for record in reversed(named)
        if not is_pointer(record.reference)
    }
    for change in changes:
        if change.action == "published":
            tags[change.artifact] = change.tag
        is_own = change.action in ("published", "removed")
        version = change.version or tags.get(change.artifact, "")
        yield replace(change, version=change.tag if is_own else version)


def _short(artifact: str) -> str:
    return artifact[: len(ARTIFACT_ID_PREFIX) + ID_DIGITS]
