"""The contents that the store has, by their keys (strew.store.cache.cache)."""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from strew.api.mirror_values import HeldContent, SourceRecord
from strew.store.store import CacheEntry, ChunkStore


class StoredContent(NamedTuple):
    """A complete content. `checked` is the `Outside.digest` that this node has verified it with;
    None if it has not verified it."""

    content: HeldContent
    checked: str | None


class _Saved(msgspec.Struct, frozen=True):
    record: SourceRecord
    checked: str | None


class StoredContents:
    """Its methods block, and are to be called in a thread."""

    def __init__(self, store: ChunkStore) -> None:
        self._store = store

    def find(self, key: str) -> StoredContent | None:
        """The content under a key, which counts as used."""
        entry = self._store.cache.look_up(key)
        stored = self._store.find(entry.artifact) if entry is not None else None
        if entry is None or stored is None or stored.state != "complete":
            return None
        return _held_in(entry) if stored.have_chunks == stored.chunk_count else None

    def recent(self, count: int) -> list[HeldContent]:
        """The cached contents that were used last, the latest first."""
        found = map(_held_in, self._store.cache.recent(count))
        return [held.content for held in found if held is not None]

    def remember(self, held: StoredContent) -> None:
        """Save a content under its key. StrewError."""
        saved = msgspec.json.encode(_Saved(held.content.record, held.checked))
        self._store.cache.remember(held.content.key, held.content.final, saved)


def _held_in(entry: CacheEntry) -> StoredContent | None:
    """None for the key of a file, and for a record that this version cannot read."""
    try:
        saved = _decoder.decode(entry.record)
    except msgspec.DecodeError:
        return None
    return StoredContent(HeldContent(entry.key, saved.record, entry.artifact), saved.checked)


_decoder = msgspec.json.Decoder(_Saved)
