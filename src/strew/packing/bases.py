"""A base is an earlier version on this machine, against which patches are made and applied."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Generic, TypeVar

from blake3 import blake3

from strew.content.manifest import Manifest
from strew.errors import IntegrityError, NotFoundError, StrewError
from strew.limits.bounded import BoundedMap
from strew.packing.alignment import Alignment
from strew.packing.records import BASE_BYTES_MAX, BaseRange, Data, Dictionary, dictionary_of

RECENT_RANGES_MAX = 2
"""Chunks travel about in order, so two wide dictionaries are in use at a time. Higher: each further
one takes at least 2.5 MiB of memory; lower: they are read and indexed again and again."""

WIDE_OVER_CHUNK = 4
"""A range that is this many times longer than a chunk is kept, because other patches need it
too."""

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
    wrong bytes gives a chunk with a wrong digest. `lost` has 1 for each chunk that is known to be
    missing or changed."""

    def __init__(
        self, manifest: Manifest, read_range: Callable[[int, int], Data], lost: bytes = b""
    ) -> None:
        self.manifest = manifest
        self._lost = lost
        self.key = key_of(manifest)
        self._read_range = read_range

    def fit_for(self, new: Manifest) -> Callable[[int], bool]:
        """A test of whether the predecessor of a chunk of another version is here, so that a patch
        should fit. If any chunk is lost, making it takes time for each chunk of both versions."""
        if 1 not in self._lost:
            return lambda _index: True
        old, alignment = self.manifest, Alignment(new, self.manifest)

        def fits(index: int) -> bool:
            length_bytes = min(new.length(index), old.size_bytes)
            start = min(max(0, alignment.estimate(index).scaled), old.size_bytes - length_bytes)
            return not any(self._lost[each] for each in old.chunks_of(start, length_bytes))

        return fits

    def around(self, offset: int, length_bytes: int, margin_bytes: int = 0) -> BaseRange:
        """A range with margins, moved so that it lies within the base."""
        size_bytes = self.manifest.size_bytes
        whole_bytes = min(length_bytes + 2 * margin_bytes, size_bytes, BASE_BYTES_MAX)
        start = min(max(0, offset - margin_bytes), size_bytes - whole_bytes)
        return BaseRange(self.key, start, whole_bytes)

    def read(self, source: BaseRange) -> Data:
        """The bytes of a range. Raises StrewError if some are missing."""
        end_bytes = source.offset_bytes + source.length_bytes
        if end_bytes > self.manifest.size_bytes:
            raise NotFoundError(f"{self.manifest.name} has fewer than {end_bytes} bytes")
        return self._read_range(source.offset_bytes, source.length_bytes)

    def dictionary(self, source: BaseRange, recent: RecentRanges[Dictionary]) -> Dictionary:
        """A range in the form that decodes a patch. Raises IntegrityError if bytes are missing."""
        try:
            if source.length_bytes > WIDE_OVER_CHUNK * self.manifest.params.max_bytes:
                return recent.get(source, lambda: dictionary_of(self.read(source)))
            return dictionary_of(self.read(source))
        except StrewError as error:
            raise IntegrityError(error.message) from None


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
