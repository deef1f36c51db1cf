"""Finds contents in the store by their keys (strew.store.cache.cache), and holds them."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from typing import NamedTuple, TypeVar

import msgspec

from strew.api.formats.mirror_values import CompleteContent, SourceRecord
from strew.mirrors.host import ContentHold, Host
from strew.store.values import CacheEntry, StoredArtifact
from strew.tasks import in_thread

FILE_NAME = "content"
"""The name of every file of a mirror, so that equal bytes at two addresses are stored once."""

_T = TypeVar("_T")


async def look_up(
    host: Host, key: str, accept: Callable[[CacheEntry, StoredArtifact], _T | None]
) -> tuple[ContentHold, _T] | None:
    """Hold the artifact that a key names, and then check that it is complete in the store.

    `accept` is called in a thread, and returns what the caller needs, or None to refuse the
    artifact. The caller releases the hold. Raises DiskError if the index cannot be read."""
    entry = await in_thread(host.store.cache.look_up, key)
    if entry is None:
        return None

    def check() -> _T | None:
        stored = host.store.find(entry.artifact)
        return accept(entry, stored) if stored is not None and stored.state == "complete" else None

    with ExitStack() as unless_found:
        hold = unless_found.enter_context(await host.hold(entry.artifact))
        found = await in_thread(check)
        if found is None:
            return None
        unless_found.pop_all()
        return hold, found


def is_undamaged(stored: StoredArtifact) -> bool:
    """Whether a complete artifact has lost no chunk."""
    return stored.have_chunks == stored.chunk_count


class StoredContent(NamedTuple):
    """A content that stays in the store until `hold` is released. `checked` is the
    `Original.digest` that this node has verified it with; None if it has not verified it."""

    hold: ContentHold
    content: CompleteContent
    checked: str | None


class _Saved(msgspec.Struct, frozen=True):
    record: SourceRecord
    checked: str | None


class StoredContents:
    """The keys of contents. All methods raise DiskError if the index cannot be used."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._cache = host.store.cache

    async def find(self, key: str) -> StoredContent | None:
        """The content under a key, which counts as used. The caller releases its hold."""
        found = await look_up(
            self._host,
            key,
            lambda entry, stored: _saved_in(entry) if is_undamaged(stored) else None,
        )
        if found is None:
            return None
        hold, saved = found
        return StoredContent(hold, CompleteContent(key, saved.record, hold.artifact), saved.checked)

    async def recent(self, count: int) -> list[CompleteContent]:
        """The cached contents that were used last, the latest first."""

        def read() -> list[CompleteContent]:
            return [
                CompleteContent(entry.key, saved.record, entry.artifact)
                for entry in self._cache.recent(count)
                if (saved := _saved_in(entry)) is not None
            ]

        return await in_thread(read)

    async def remember(self, content: CompleteContent, checked: str | None) -> None:
        """Save a content under its key. Raises NotFoundError if the store lacks its artifact."""
        saved = msgspec.json.encode(_Saved(content.record, checked))
        await in_thread(self._cache.remember, content.key, content.final, saved)

    async def forget(self, key: str) -> None:
        """Delete a key. Its artifact stays."""
        await in_thread(self._cache.forget, key)


def _saved_in(entry: CacheEntry) -> _Saved | None:
    """Decode the record of a cache entry. None for the key of a file, and for a record that this
    version cannot read."""
    try:
        return _decoder.decode(entry.record)
    except msgspec.DecodeError:
        return None


_decoder = msgspec.json.Decoder(_Saved)
