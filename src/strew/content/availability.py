"""Counts how many machines have each chunk, for whole sets of chunks at once.

Messages that announce chunks arrive some thirty times as often as chunks, and one counter for each
chunk would cost more than all other decisions. The counts are therefore stored in *bit slices*: bit
i of plane k is bit k of chunk i's count. Adding a set of chunks is a ripple of carries over a few
large integers (O'Neil and Quass, Improved Query Performance with Variant Indexes, SIGMOD 1997,
sections 2.2 and 4).
"""

from __future__ import annotations


class Availability:
    """Holders of each chunk. Sets of chunks are integers in which bit i is chunk i."""

    __slots__ = ("_planes",)

    def __init__(self) -> None:
        self._planes: list[int] = []

    def add(self, bits: int) -> None:
        """Count one holder more for each of these chunks."""
        planes = self._planes
        for level, plane in enumerate(planes):
            planes[level] = plane ^ bits
            bits &= plane
            if not bits:
                return
        if bits:
            planes.append(bits)

    def remove(self, bits: int) -> None:
        """Count one holder fewer for each of these chunks; each must have one."""
        planes = self._planes
        for level, plane in enumerate(planes):
            planes[level] = plane ^ bits
            bits ^= bits & plane
            if not bits:
                return
        assert not bits

    def __getitem__(self, index: int) -> int:
        """The number of holders of chunk `index`."""
        count = 0
        for level, plane in enumerate(self._planes):
            count |= (plane >> index & 1) << level
        return count

    def held_by(self, number: int, among: int) -> int:
        """The chunks of `among` that have exactly this number of holders."""
        if number >> len(self._planes):
            return 0
        for level, plane in enumerate(self._planes):
            within = among & plane
            among = within if number >> level & 1 else among ^ within
        return among

    def rarest(self, among: int) -> int:
        """The chunks of `among` with the fewest holders."""
        for level in range(len(self._planes) - 1, -1, -1):
            within = among & self._planes[level]
            if within != among:
                among ^= within
        return among
