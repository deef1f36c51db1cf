"""Selects the few tags of a NAME from which its history follows. It may have thousands."""

from collections.abc import Iterable
from functools import lru_cache
from itertools import filterfalse, islice
from operator import attrgetter
from typing import Final

from strew.content.digest import ARTIFACT_ID_PREFIX
from strew.protocol.history import SavedHistory
from strew.protocol.publication import Publication, is_withdrawn
from strew.protocol.records import Page
from strew.protocol.releases import is_pointer
from strew.protocol.tags import KEY_BYTES, SavedTags, tag_key

RECENT: Final = 40
"""More versions than a history has activations, and than its list has changes."""

_FILES: Final = slice(len(ARTIFACT_ID_PREFIX), len(ARTIFACT_ID_PREFIX) + 2 * KEY_BYTES)
"""The digits of an id that all records have."""

_POINTER: Final = -1


def current_among(tags: list[Publication], others: Iterable[object]) -> list[Publication]:
    """The pointers, the last versions, the tags that the `others` records of the NAME mention, and
    all tags with the files of any of these. The order stays."""
    if len(tags) <= RECENT:
        return tags
    files, marked = set[str](), {_POINTER}
    for other in others:
        if isinstance(other, SavedTags):
            files.update(mark.files.to_bytes(KEY_BYTES).hex() for mark in other.marks)
            marked.update(mark.tag for mark in other.marks)
        elif isinstance(other, SavedHistory):
            files.update(entry.artifact[_FILES] for entry in other.history.activations)
        elif isinstance(other, Page):
            files.update(change.artifact[_FILES] for change in other.changes)
    chosen = [tag for tag in tags if _key_of(tag.reference) in marked]
    count = RECENT + len(chosen)
    by_version = sorted(tags, key=attrgetter("version"))
    chosen += islice(filterfalse(is_withdrawn, reversed(by_version)), count)
    chosen += sorted(by_version, key=attrgetter("published_s"))[-count:]  # renewals keep the time
    files.update(tag.artifact[_FILES] for tag in chosen)
    return [tag for tag in tags if tag.artifact[_FILES] in files]


@lru_cache(16_384)
def _key_of(reference: str) -> int:
    return _POINTER if is_pointer(reference) else tag_key(reference.rpartition(":")[2])
