"""A base is an earlier version on this machine, against which patches are made and applied."""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable, Sized
from functools import partial
from typing import TypeVar, cast

from blake3 import blake3

from strew.content.manifest import Manifest
from strew.errors import NotFoundError
from strew.limits.bounded import evicted
from strew.packing.records import BaseRange, Dictionary, dictionary_of

RECENT_BYTES_MAX = 16 << 20
"""What stays in memory of bases, because the patches of neighbouring chunks need the same bytes."""

SHARED_BYTES_MIN = 2 << 20
"""A range of this length is a wide dictionary, which many patches use."""

_Piece = TypeVar("_Piece", bound=Sized)


def key_of(manifest: Manifest) -> int:
    """The number by which records name a base; never 0. It depends on the content alone, so a copy
    under another name or with other permissions has the same key."""
    hashed = blake3()
    for digest in manifest.digests():
        hashed.update(digest)
    return int.from_bytes(hashed.digest(8)) >> 1 | 1


class RecentPieces:
    """The chunks and dictionaries that were last read from any base. It is thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._pieces: dict[Hashable, Sized] = {}
        self._size_bytes = 0

    def get(self, key: Hashable, read: Callable[[], _Piece]) -> _Piece:
        """The piece with this key, from memory or by `read`."""
        with self._lock:
            if key in self._pieces:
                self._pieces[key] = self._pieces.pop(key)
                return cast(_Piece, self._pieces[key])
        piece = read()
        with self._lock:
            self._size_bytes += len(piece) - len(self._pieces.pop(key, b""))
            self._pieces[key] = piece
            for _, old in evicted(self._pieces, lambda: self._size_bytes > RECENT_BYTES_MAX):
                self._size_bytes -= len(old)
        return piece

    def clear(self) -> None:
        """Give the memory back."""
        with self._lock:
            self._pieces.clear()
            self._size_bytes = 0


class Base:
    """Reads the content of a version. `read_chunk` returns a verified chunk, and raises StrewError
    if that is missing or damaged."""

    def __init__(self, manifest: Manifest, read_chunk: Callable[[int], bytes]) -> None:
        self.manifest = manifest
        self.key = key_of(manifest)
        self._read_chunk = read_chunk

    def read(self, offset_bytes: int, length_bytes: int, recent: RecentPieces) -> bytes:
        """A range of the content. Raises StrewError if some of it is missing or damaged."""
        manifest, end_bytes = self.manifest, offset_bytes + length_bytes
        if end_bytes > manifest.size_bytes:
            raise NotFoundError(f"{manifest.name} has fewer than {end_bytes} bytes")
        pieces = []
        for index in manifest.chunks_of(offset_bytes, length_bytes):
            start_bytes = manifest.offset(index)
            chunk = memoryview(recent.get((self.key, index), partial(self._read_chunk, index)))
            pieces.append(chunk[max(0, offset_bytes - start_bytes) : end_bytes - start_bytes])
        return b"".join(pieces)

    def dictionary(self, source: BaseRange, recent: RecentPieces) -> Dictionary:
        """A range as the decoder takes it. Raises as `read` does."""

        def read() -> Dictionary:
            return dictionary_of(self.read(source.offset_bytes, source.length_bytes, recent))

        return recent.get(source, read) if source.length_bytes >= SHARED_BYTES_MIN else read()
