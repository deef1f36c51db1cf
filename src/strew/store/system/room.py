"""Keeps the space of the setting `keep-free` free on each disk that a store writes to.

A download is admitted as a whole. What it cannot allocate at once is *promised* to it, and counts
as taken for all later writers of this process: that is everything on tmpfs and on file systems
without fallocate(2), and elsewhere small and sparse files. Other processes know nothing of
promises, so each write into unallocated space looks at the disk again.

The index, manifests and other state are written without a look. A process must be able to record
what it deletes, and to answer, when other programs have taken the space."""

import contextlib
import os
import threading
import weakref
from collections.abc import Callable, Iterator
from typing import Final, Union

from strew.content.sizes import DiskShare
from strew.store.system.posix import KeptFreeError, free_bytes_at

KeepFree = Union[int, DiskShare, None]
"""The setting: bytes, or a share of each disk; None if it is not set."""

STATE_BYTES: Final = 256 * 1024
"""Space for the state that is written along with a download. Lower: a download that only just fits
may pause at its last chunk; higher: it is refused although it would fit."""

_CACHE_SHARE: Final = DiskShare(5)
_CACHE_BYTES_MAX: Final = 5 << 30
"""What the cache leaves free of a disk if the setting is not given: that share, at most this."""

_STAT_BLOCK_BYTES: Final = 512
"""The unit of st_blocks; see stat(2)."""


class Promise:
    """The bytes that an admitted writer will still take of a disk."""

    def __init__(self, device: int, left_bytes: int) -> None:
        self.device = device
        self.left_bytes = left_bytes


class Room:
    """Admits writes to disks. It is thread-safe, and does nothing if the setting is not given.

    All methods raise OSError if the disk cannot be asked. A refusal is a KeptFreeError, so that
    callers clean up as they do after a full disk."""

    def __init__(self, keep_free: KeepFree = None) -> None:
        self._keep_free = keep_free
        self.is_limited = keep_free is not None
        self._admitting = threading.Lock()
        """Locked from the look at a disk until the space is allocated or promised."""
        self._lock = threading.Lock()
        self._promises: weakref.WeakSet[Promise] = weakref.WeakSet()

    def keep_free_bytes(self, folder: str, *, cached: bool = False) -> int:
        """The bytes that must stay free on the disk of a folder, after a release or after
        something that is `cached` was written."""
        if isinstance(self._keep_free, int):
            return self._keep_free
        if self._keep_free is None and not cached:
            return 0
        disk = os.statvfs(folder)
        disk_bytes = disk.f_blocks * disk.f_frsize
        if self._keep_free is None:
            return min(_CACHE_SHARE.bytes_of(disk_bytes), _CACHE_BYTES_MAX)
        return self._keep_free.bytes_of(disk_bytes)

    def has(self, folder: str, size_bytes: int) -> bool:
        """Whether this many bytes could be written now. This never waits for an admission."""
        return not self.is_limited or size_bytes <= self._usable_bytes(folder)

    @contextlib.contextmanager
    def taking(self, folder: str, size_bytes: int) -> Iterator[None]:
        """Admit this many bytes, which the caller writes inside the context."""
        if not self.is_limited or not size_bytes:
            yield
            return
        with self._admitting:
            self._require(folder, size_bytes)
            promise = self.promise(folder, size_bytes)
        try:
            yield
        finally:
            promise.left_bytes = 0

    @contextlib.contextmanager
    def admitting(
        self, folder: str, size_bytes: int, unallocated_bytes: Callable[[], int]
    ) -> Iterator[Promise]:
        """Admit files that need this many bytes, which the caller creates inside the context. What
        is unallocated after that is promised."""
        with self._admitting:
            promise = self.promise(folder, 0)
            if not size_bytes:
                yield promise
                return
            self._require(folder, size_bytes + STATE_BYTES)
            before_bytes = self._usable_bytes(folder)
            yield promise
            left_bytes, after_bytes = unallocated_bytes(), self._usable_bytes(folder)
            if left_bytes > after_bytes:  # it needs more, or another process began meanwhile
                size_bytes = max(size_bytes, before_bytes - after_bytes + left_bytes)
                raise self._refusal(folder, size_bytes + STATE_BYTES, self._promised_bytes(folder))
            promise.left_bytes = left_bytes

    def promise(self, folder: str, size_bytes: int) -> Promise:
        """Count this many bytes as taken, without asking whether the disk has them."""
        promise = Promise(os.stat(folder).st_dev, size_bytes)
        with self._lock:
            self._promises.add(promise)
        return promise

    @contextlib.contextmanager
    def writing(self, folder: str, size_bytes: int, promise: Promise | None) -> Iterator[None]:
        """Check a write of an admitted download into unallocated space, and count it."""
        if free_bytes_at(folder) - size_bytes < self.keep_free_bytes(folder):
            raise self._refusal(folder, max(size_bytes, promise.left_bytes if promise else 0), 0)
        yield
        if promise is not None:
            with self._lock:
                promise.left_bytes = max(0, promise.left_bytes - size_bytes)

    def _require(self, folder: str, size_bytes: int) -> None:
        if not self.has(folder, size_bytes):
            raise self._refusal(folder, size_bytes, self._promised_bytes(folder))

    def _usable_bytes(self, folder: str) -> int:
        # the promises first: a write between the two looks then counts twice instead of not at all
        promised_bytes = self._promised_bytes(folder)
        return free_bytes_at(folder) - promised_bytes - self.keep_free_bytes(folder)

    def _promised_bytes(self, folder: str) -> int:
        device = os.stat(folder).st_dev
        with self._lock:
            return sum(promise.left_bytes for promise in self._promises if promise.device == device)

    def _refusal(self, folder: str, size_bytes: int, promised_bytes: int) -> KeptFreeError:
        kept_bytes = self.keep_free_bytes(folder)
        # the next attempt writes state before it asks again
        need_bytes = size_bytes + promised_bytes + kept_bytes + STATE_BYTES
        return KeptFreeError(folder, need_bytes, kept_bytes, free_bytes_at(folder))


UNLIMITED: Final = Room()
"""Admits every write."""


def allocated_bytes(status: os.stat_result) -> int:
    """The space that a file takes on its disk."""
    return status.st_blocks * _STAT_BLOCK_BYTES


def block_bytes_at(folder: str) -> int:
    """The unit in which the disk of a folder gives space to files. Network file systems report the
    size of their requests instead, so the result is limited to 128 KiB, the largest usual cluster
    of exFAT. Raises OSError if the disk cannot be asked."""
    return min(max(os.statvfs(folder).f_frsize, 1), 128 * 1024)
