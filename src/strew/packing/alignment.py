"""Estimates where in a base the predecessor of a chunk lies.

An *anchor* is a pair of offsets that correspond: the start or end of a file that both versions have
under one path, or of a chunk that both have. A chunk lies between two anchors, and its predecessor
is taken to lie between their counterparts. Only manifests are read.

Each file that changes its position in the order of names costs about a third of a chunk.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Iterable
from itertools import islice
from typing import NamedTuple

from strew.content.manifest import Manifest

FILES_TRIED_MAX = 8
"""The entries that are looked up in the base: of a chunk, and on each side of it."""


class OffsetPair(NamedTuple):
    """An offset in the new content, and its counterpart in the base."""

    new: int
    old: int


class Estimate(NamedTuple):
    """Where a chunk would begin in the base: if nothing moved since the anchor before it, if
    nothing moves until the anchor after it, and if the content between them grew evenly. These may
    lie outside the base."""

    from_start: int
    from_end: int
    scaled: int


class Alignment:
    """Relates the chunks of a new version to a base."""

    def __init__(self, new: Manifest, old: Manifest) -> None:
        self._new, self._old = new, old
        self._new_indexes, self._old_indexes = array("I"), array("I")
        """The chunks that occur once in the base, and in the new version too."""
        if new.is_provisional:
            return
        places: dict[bytes, int] = {}
        for index, digest in enumerate(old.digests()):
            places[digest] = -1 if digest in places else index
        for index, digest in enumerate(new.digests()):
            if places.get(digest, -1) >= 0:
                self._new_indexes.append(index)
                self._old_indexes.append(places[digest])

    def estimate(self, index: int) -> Estimate:
        """Where the predecessor of a chunk begins."""
        before, after = self._equal_chunks_around(index)
        if self._new.is_tree and self._old.is_tree:
            start, end = self._files_around(index)
            before, after = max(before, start or before), min(after, end or after)
        offset = self._new.offset(index)
        growth = (after.old - before.old) / max(1, after.new - before.new)
        return Estimate(
            before.old + offset - before.new,
            after.old + offset - after.new,
            before.old + int((offset - before.new) * growth),
        )

    def _equal_chunks_around(self, index: int) -> tuple[OffsetPair, OffsetPair]:
        new, old, news, olds = self._new, self._old, self._new_indexes, self._old_indexes
        before, after = OffsetPair(0, 0), OffsetPair(new.size_bytes, old.size_bytes)
        at = bisect_left(news, index)
        if at > 0:
            before = OffsetPair(new.offset(news[at - 1] + 1), old.offset(olds[at - 1] + 1))
        if at < len(news):
            after = OffsetPair(new.offset(news[at]), old.offset(olds[at]))
        return before, after

    def _files_around(self, index: int) -> tuple[OffsetPair | None, OffsetPair | None]:
        """The start and end of the file with most of a chunk, among those that the base has. If its
        files have new names, the end of a file before them and the start of one after them."""
        spans = self._new.spans(index)
        longest = sorted(spans, key=lambda span: -span[2])
        if (own := self._first_in_base(span.entry_index for span in longest)) is not None:
            return own
        before = self._first_in_base(range(spans[0].entry_index - 1, -1, -1))
        after = self._first_in_base(range(spans[-1].entry_index + 1, len(self._new.entries)))
        return before[1] if before else None, after[0] if after else None

    def _first_in_base(self, entry_indexes: Iterable[int]) -> tuple[OffsetPair, OffsetPair] | None:
        """The start and end of the first of these files that has data in both versions."""
        new, old = self._new, self._old
        for new_index in islice(entry_indexes, FILES_TRIED_MAX):
            entry = new.entries[new_index]
            try:
                old_index = old.find(entry.path)
            except KeyError:
                continue
            earlier = old.entries[old_index]
            if entry.kind == earlier.kind == "file" and entry.data_bytes and earlier.data_bytes:
                start = OffsetPair(new.file_offset(new_index), old.file_offset(old_index))
                return start, OffsetPair(
                    start.new + entry.data_bytes, start.old + earlier.data_bytes
                )
        return None
