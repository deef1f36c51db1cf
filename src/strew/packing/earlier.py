"""What a sender knows of where the chunks of a new version come from in a base."""

from __future__ import annotations

from array import array
from collections import Counter

from strew.content.manifest import Manifest
from strew.packing.alignment import Alignment
from strew.packing.bases import Base
from strew.packing.landmarks import Landmarks

FAILURES_PER_SKIP, SKIPS_MAX = 6, 31
"""Whenever no search has helped this many chunks in a row, one more chunk is skipped between two
searches. Lower: content that has moved is noticed later; higher: new content packs more slowly."""

GRADES = 8
"""The number of grades of patches. Failures are counted separately for patches of different
lengths. Weights in which every value has changed have long patches that no search improves, but
need one as soon as they shift."""


class Earlier:
    """A base, and how a new version relates to it. Threads share it without a lock, as a lost
    update costs only a guess."""

    def __init__(self, manifest: Manifest, base: Base, alignment: Alignment) -> None:
        self.base = base
        self.alignment = alignment
        self.landmarks = Landmarks(base)
        self._manifest = manifest
        self._is_positioned = bytearray(manifest.chunk_count)
        self._has_moved = bytearray(manifest.chunk_count)
        self._shifts = array("q", (0,)) * manifest.chunk_count
        self._failures = Counter[int]()
        self._skips = Counter[int]()
        """By grade, the chunks that are left until the next search."""

    @classmethod
    def of(cls, manifest: Manifest, base: Base) -> Earlier:
        """Relate a new version to a base. This takes time for each chunk of both versions, but
        reads none."""
        return cls(manifest, base, Alignment(manifest, base.manifest))

    def note_position(self, index: int, offset: int, *, has_moved: bool) -> None:
        """Note where a chunk's predecessor begins. It `has_moved` unless the alignment said so."""
        self._shifts[index] = offset - self._manifest.offset(index)
        self._has_moved[index], self._is_positioned[index] = has_moved, True

    def by_neighbours(self, index: int) -> list[int]:
        """Where a chunk's predecessor begins if it has moved with the nearest positioned chunks."""
        nearest = self._is_positioned.rfind(1, 0, index), self._is_positioned.find(1, index)
        moved = (each for each in nearest if each >= 0 and self._has_moved[each])
        return [self._manifest.offset(index) + self._shifts[each] for each in moved]

    def takes_search(self, share: float) -> bool:
        """Whether to search for a chunk whose patch has this share of its length. The chunk counts
        as a failure until `search_helped`."""
        grade = int(share * GRADES)
        self._failures[grade] += 1
        if self._skips[grade] > 0:
            self._skips[grade] -= 1
            return False
        self._skips[grade] = min(self._failures[grade] // FAILURES_PER_SKIP, SKIPS_MAX)
        return True

    def search_helped(self, share: float) -> None:
        """Note that a search has shortened a patch that had this share of its chunk's length."""
        self._failures[int(share * GRADES)] = self._skips[int(share * GRADES)] = 0
