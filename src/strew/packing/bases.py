"""A base is an earlier version on this machine, against which patches are made and applied."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Generic, TypeVar

from blake3 import blake3

from strew.content.manifest import Manifest
from strew.errors import NotFoundError
from strew.limits.bounded import BoundedMap
from strew.packing.records import BaseRange, Data

RECENT_RANGES_MAX = 2
"""Chunks travel about in order, so two wide dictionaries are in use at a time. Higher: each further
one takes at least 2.5 MiB of memory; lower: they are read and indexed again and again."""

_Made = TypeVar("_Made")


def key_of(manifest: Manifest) -> int:
    """The number by which records name a base; never 0. It depends on the content alone, so a copy
    under another name or with other permissions has the same key."""
    hashed = blake3()
    for digest in manifest.digests():
        hashed.update(digest)
    return int.from_bytes(hashed.digest(8)) >> 1 | 1


class Base:
    """A version whose content can be read, by offset and length. `read_range` raises StrewError if
    some of the range is missing. It need not verify anything: a patch that is made or applied with
    wrong bytes gives a chunk with a wrong digest."""

    def __init__(self, manifest: Manifest, read_range: Callable[[int, int], Data]) -> None:
        self.manifest = manifest
        self.key = key_of(manifest)
        self._read_range = read_range

    def read(self, source: BaseRange) -> Data:
        """The bytes of a range. Raises StrewError if some are missing."""
        end_bytes = source.offset_bytes + source.length_bytes
        if end_bytes > self.manifest.size_bytes:
            raise NotFoundError(f"{self.manifest.name} has fewer than {end_bytes} bytes")
        return self._read_range(source.offset_bytes, source.length_bytes)


class RecentRanges(Generic[_Made]):
    """Keeps what was made of the last ranges of any base. It is thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._made: BoundedMap[BaseRange, _Made] = BoundedMap(RECENT_RANGES_MAX)

    def get(self, source: BaseRange, make: Callable[[], _Made]) -> _Made:
        """What was made of a range, or else the result of `make`."""
        with self._lock:
            made = self._made[source] = self._made.get(source) or make()
            return made

    def clear(self) -> None:
        """Give the memory back, without waiting for a thread."""
        self._made = BoundedMap(RECENT_RANGES_MAX)
