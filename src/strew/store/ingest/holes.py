"""Finds the holes of sparse files."""

import errno
import os
from itertools import pairwise

from strew.content.listing import EXTENTS_MAX
from strew.store.system.linux import SEEK_DATA, SEEK_HOLE

HOLE_BYTES_MIN = 64 * 1024
"""The minimum length of a hole in a manifest. Shorter holes are sent as zeros, because one more
piece of data costs more than the hole saves."""


def may_have_holes(status: os.stat_result) -> bool:
    """Whether a file takes less space than its length."""
    return status.st_blocks * 512 + HOLE_BYTES_MIN <= status.st_size


def extents_in(real: str, status: os.stat_result) -> tuple[tuple[int, int], ...] | None:
    """Where the data of a file with holes lies; None if it has none that count."""
    size_bytes = status.st_size
    fd = os.open(real, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    try:
        found: list[tuple[int, int]] = []
        end = 0
        while end < size_bytes:
            try:
                start = os.lseek(fd, end, SEEK_DATA)
            except OSError as error:
                if error.errno == errno.ENXIO:  # nothing but a hole up to the end
                    break
                return None  # the file system does not say
            end = min(os.lseek(fd, start, SEEK_HOLE), size_bytes)
            if found and start - sum(found[-1]) < HOLE_BYTES_MIN:
                start = found.pop()[0]
            found.append((start, end - start))
            if len(found) == 2 * EXTENTS_MAX:
                found = _with_largest_holes(found)
    finally:
        os.close(fd)
    found = _with_largest_holes(found)
    if size_bytes - sum(length for _, length in found) < HOLE_BYTES_MIN:
        return None
    return tuple(found)


def _with_largest_holes(pieces: list[tuple[int, int]]) -> list[tuple[int, int]]:
    """Merge the nearest pieces of data until there are as many as a manifest may have."""
    surplus = len(pieces) - EXTENTS_MAX
    if surplus <= 0:
        return pieces
    holes = [start - sum(last) for last, (start, _) in pairwise(pieces)]
    filled = set(sorted(range(len(holes)), key=holes.__getitem__)[:surplus])
    merged = pieces[:1]
    for number, (start, length) in enumerate(pieces[1:]):
        if number in filled:
            start = merged.pop()[0]
            length = sum(pieces[number + 1]) - start
        merged.append((start, length))
    return merged
