"""Keeps an artifact that is too large for the page cache from emptying that cache.

Its pages would push out the files of other programs, and then each other before anybody reads them
again. So only the last ones stay, which the next machines are about to get."""

import contextlib
import os
import threading
from collections import OrderedDict, deque
from collections.abc import Callable
from typing import Final

from strew.store.system.cores import available_memory_bytes

BLOCK_BYTES: Final = 8 << 20
"""Pages are dropped in blocks of this size. Files that are smaller keep theirs."""

LARGE_SHARE, KEPT_SHARE = 1 / 2, 1 / 8
"""An artifact that is larger than the first share of the memory keeps the second share."""

_DIRTY_SHARE: Final = 1 / 4
"""Pages cannot be dropped before they are on the disk, so that is tried again after this share of
the memory. The kernel lets a fifth of it be dirty."""

_PROBES: Final = 8

Opened = Callable[[int], contextlib.AbstractContextManager[int]]
"""Gives the descriptor of the file with an index in the artifact."""


def trail_for(size_bytes: int) -> "Trail | None":
    """The trail of an artifact; None if it may stay in the page cache."""
    if size_bytes <= BLOCK_BYTES or size_bytes <= LARGE_SHARE * available_memory_bytes():
        return None
    return Trail(available_memory_bytes())


class Trail:
    """The blocks of an artifact's files that were read or written last. It is thread-safe."""

    def __init__(self, memory_bytes: int) -> None:
        self._memory_blocks = memory_bytes // BLOCK_BYTES
        self._recent: OrderedDict[tuple[int, int], bool] = OrderedDict()
        """By file and offset: whether a block was written."""
        self._dirty: deque[tuple[int, int]] = deque()
        self._was_cached: dict[int, bool] = {}
        """By file: whether it was in the cache before. Then it stays, as others may use it."""
        self._lock = threading.Lock()

    def add(self, span: tuple[int, int, int], opened: Opened, *, writes: bool = False) -> None:
        """Note that a file is read or written at an offset, for a length, and drop old pages."""
        file, offset_bytes, length_bytes = span
        blocks = range(offset_bytes // BLOCK_BYTES, (offset_bytes + length_bytes) // BLOCK_BYTES)
        if not blocks:
            return
        with contextlib.suppress(OSError):  # reading and writing report the disk's errors
            if file not in self._was_cached:
                with opened(file) as fd:
                    self._was_cached[file] = not writes and _is_cached(fd)
            for block in () if self._was_cached[file] else blocks:
                for old_file, old_bytes in self._expired((file, block * BLOCK_BYTES), writes):
                    with opened(old_file) as fd:
                        os.posix_fadvise(fd, old_bytes, BLOCK_BYTES, os.POSIX_FADV_DONTNEED)

    def _expired(self, block: tuple[int, int], writes: bool) -> list[tuple[int, int]]:
        with self._lock:
            self._recent[block] = self._recent.pop(block, False) or writes
            if len(self._recent) <= KEPT_SHARE * self._memory_blocks:
                return []
            oldest, was_written = self._recent.popitem(last=False)
            if was_written:
                self._dirty.append(oldest)
            is_due = len(self._dirty) > _DIRTY_SHARE * self._memory_blocks
            return [oldest, self._dirty.popleft()] if is_due else [oldest]


def _is_cached(fd: int) -> bool:
    """Whether a file can be read at several places without waiting for its disk."""
    if not hasattr(os, "RWF_NOWAIT"):  # this Python was built with old headers
        return False
    size_bytes = os.fstat(fd).st_size
    try:
        for probe in range(_PROBES, 0, -1):
            offset_bytes = size_bytes * probe // (_PROBES + 1)
            if not os.preadv(fd, [bytearray(1)], offset_bytes, os.RWF_NOWAIT):
                return False  # Linux 5.9 and 5.10 may give no byte in place of EAGAIN
    except OSError:  # also if the kernel cannot tell
        return False
    return True
