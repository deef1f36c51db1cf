"""Warm memory for the files of a measurement.

A virtual machine returns free blocks of 2 MiB to its host within seconds (free page reporting).
Using them again takes up to 3 s per GiB, which a fast transfer would measure instead of its links.
So memory is touched before, and all but one page in each MiB is freed again. That memory is too
fragmented to be returned, and the kernel gives it out before any larger block.
"""

import mmap
from contextlib import suppress
from pathlib import Path

from strew.tasks import Step, unstopped

SPACING_BYTES = 1 << 20
"""Half of such a block, because neighbouring pages are not exactly neighbours in physical
memory."""

USABLE_RATIO = 0.6
"""Share of the available memory that files may fill. The rest is for processes and sockets."""

ALL_RATIO = 0.95
"""Share of the available memory that can be touched at once without ending a process."""

_MEMORY = Path("/proc/meminfo")


def usable_bytes() -> int:
    """The memory that files may fill now."""
    for line in _MEMORY.read_text().splitlines():
        if line.startswith("MemAvailable:"):
            return int(USABLE_RATIO * int(line.split()[1]) * 1024)
    return 0


def warmed(size_bytes: int, step: Step = unstopped) -> mmap.mmap:
    """Warm this much free memory, at most `usable_bytes`, until the result is closed."""
    return _warmed(min(size_bytes, usable_bytes()), step)


def all_warmed() -> mmap.mmap:
    """Warm nearly all free memory. A file on a disk needs that: a write of 1 MiB takes a block of
    that size for the page cache, which is a cold one as long as any is left."""
    return _warmed(int(usable_bytes() * ALL_RATIO / USABLE_RATIO), unstopped)


def _warmed(size_bytes: int, step: Step) -> mmap.mmap:
    starts = range(0, max(1, size_bytes), SPACING_BYTES)
    memory = mmap.mmap(-1, len(starts) * SPACING_BYTES, mmap.MAP_PRIVATE)
    with suppress(OSError):  # the kernel has no huge pages
        memory.madvise(mmap.MADV_NOHUGEPAGE)
    one_for_each_page = b"\x01" * (SPACING_BYTES // mmap.PAGESIZE)
    for start in starts:
        step()
        memory[start : start + SPACING_BYTES : mmap.PAGESIZE] = one_for_each_page
    for start in starts:
        memory.madvise(mmap.MADV_DONTNEED, start + mmap.PAGESIZE, SPACING_BYTES - mmap.PAGESIZE)
    return memory
