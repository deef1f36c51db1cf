"""Finds files of sources in the store: inside imported artifacts, and among a mirror's contents."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from functools import partial

from strew.content.digest import ArtifactId
from strew.errors import StrewError
from strew.mirrors.engine.stored import is_undamaged, look_up
from strew.mirrors.host import Host
from strew.mirrors.sources.reading.remote import Remote
from strew.mirrors.sources.reading.stored_first import StoredFile
from strew.store.disk import DiskStore
from strew.store.values import CacheEntry, StoredArtifact

_OFFSET_BYTES = 8
"""The length of the record of a file's key, which is the file's offset in the artifact."""


async def find_file(host: Host, keys: Sequence[str], size_bytes: int) -> StoredFile | None:
    """Hold a file of this size that the store has under one of these keys. None also if the store
    cannot be read."""
    with contextlib.suppress(StrewError):
        for key in keys:
            found = await look_up(host, key, partial(_offset_of, size_bytes))
            if found is not None:
                hold, offset = found
                return StoredFile(hold.read, offset, hold.release)
    return None


def _offset_of(size_bytes: int, entry: CacheEntry, stored: StoredArtifact) -> int | None:
    if not is_undamaged(stored):
        return None
    if stored.is_tree:
        return int.from_bytes(entry.record) if len(entry.record) == _OFFSET_BYTES else None
    return 0 if stored.size_bytes == size_bytes else None


def remember_files(store: DiskStore, artifact: ArtifactId, remote: Remote) -> None:
    """Save the keys of the files in an artifact that has the verified content of `remote`. It
    blocks, and raises DiskError if the index cannot be written."""

    def records() -> Iterator[tuple[str, bytes]]:
        offset = 0
        for file in remote.files:
            if file.key and file.expected.size_bytes:
                yield file.key, offset.to_bytes(_OFFSET_BYTES)
            offset += file.expected.size_bytes or 0

    store.cache.remember_all(artifact, records())
