"""A base is an earlier version on this machine, against which patches are made and applied."""

from __future__ import annotations

import threading
from collections.abc import Callable

from blake3 import blake3

from strew.content.manifest import Manifest
from strew.errors import NotFoundError
from strew.limits.bounded import evicted

RECENT_BYTES_MAX = 8 << 20
"""The chunks of bases that stay in memory, because neighbouring patches need the same ones."""


def key_of(manifest: Manifest) -> int:
    """The number by which records name a base; never 0. It depends on the content alone, so a copy
    under another name or with other permissions has the same key."""
    hashed = blake3()
    for digest in manifest.digests():
        hashed.update(digest)
    return int.from_bytes(hashed.digest(8)) >> 1 | 1


class RecentChunks:
    """The chunks that were last read from any base. It is thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._chunks: dict[tuple[int, int], bytes] = {}
        self._size_bytes = 0

    def get(self, base: int, index: int, read: Callable[[int], bytes]) -> bytes:
        """A chunk of the base with this key, from memory or by `read`."""
        with self._lock:
            data = self._chunks.pop((base, index), None)
            self._size_bytes -= len(data or b"")
        if data is None:
            data = read(index)
        with self._lock:
            self._size_bytes += len(data) - len(self._chunks.pop((base, index), b""))
            self._chunks[base, index] = data
            for _, old in evicted(self._chunks, lambda: self._size_bytes > RECENT_BYTES_MAX):
                self._size_bytes -= len(old)
        return data

    def clear(self) -> None:
        """Give the memory back."""
        with self._lock:
            self._chunks.clear()
            self._size_bytes = 0


class Base:
    """Reads the content of a version. `read_chunk` returns a verified chunk, and raises StrewError
    if that is missing or damaged."""

    def __init__(self, manifest: Manifest, read_chunk: Callable[[int], bytes]) -> None:
        self.manifest = manifest
        self.key = key_of(manifest)
        self._read_chunk = read_chunk

    def read(self, offset_bytes: int, length_bytes: int, recent: RecentChunks) -> bytes:
        """A range of the content. Raises StrewError if some of it is missing or damaged."""
        manifest, end_bytes = self.manifest, offset_bytes + length_bytes
        if end_bytes > manifest.size_bytes:
            raise NotFoundError(f"{manifest.name} has fewer than {end_bytes} bytes")
        pieces = []
        for index in manifest.chunks_of(offset_bytes, length_bytes):
            start_bytes = manifest.offset(index)
            chunk = memoryview(recent.get(self.key, index, self._read_chunk))
            pieces.append(chunk[max(0, offset_bytes - start_bytes) : end_bytes - start_bytes])
        return b"".join(pieces)
