"""Finds files of sources in the store: inside imported artifacts, and among a mirror's contents."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence

from strew.agent.process import Process
from strew.content.digest import ArtifactId
from strew.errors import StrewError
from strew.mirrors.sources.held import ReadHeld
from strew.mirrors.sources.remote import Remote
from strew.store.store import ChunkStore

_OFFSET_BYTES = 8
"""The record of a file's key is its offset in the artifact."""


class StoredFiles:
    """`find` is a strew.mirrors.sources.held.FindHeld."""

    def __init__(self, process: Process) -> None:
        self._process = process

    async def find(self, keys: Sequence[str], size_bytes: int) -> ReadHeld | None:
        try:
            found = await asyncio.to_thread(self._place, keys, size_bytes)
        except StrewError:
            return None
        if found is None:
            return None
        artifact, offset = found
        return lambda first, end: self._process.streams.read(artifact, offset + first, offset + end)

    def _place(self, keys: Sequence[str], size_bytes: int) -> tuple[ArtifactId, int] | None:
        store = self._process.store
        for entry in filter(None, map(store.cache.look_up, keys)):
            stored = store.find(entry.artifact)
            if stored is None or stored.state != "complete":
                continue
            if not stored.is_tree and stored.size_bytes == size_bytes:
                return entry.artifact, 0
            if stored.is_tree and len(entry.record) == _OFFSET_BYTES:
                return entry.artifact, int.from_bytes(entry.record)
        return None


def remember_files(store: ChunkStore, artifact: ArtifactId, remote: Remote) -> None:
    """An artifact has the verified content of `remote`. To be called in a thread. DiskError."""

    def records() -> Iterator[tuple[str, bytes]]:
        offset = 0
        for file in remote.files:
            if file.key and file.expected.size_bytes:
                yield file.key, offset.to_bytes(_OFFSET_BYTES)
            offset += file.expected.size_bytes or 0

    store.cache.remember_all(artifact, records())
