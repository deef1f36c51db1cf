"""Notices when another program writes to the files of a download, without reading them again.

strew's next write would hide the time of a foreign one. So a file's status is compared before each
write with that after the last one. Each write also sets the modification time back a little:
before Linux 6.13, all writes within some milliseconds give a file the same times.

Only a write that overlaps one of strew's own to the same file can go unnoticed. On a disk that
machines may share, a status is both slow and outdated, so every file counts as touched there."""

from __future__ import annotations

import contextlib
import errno
import os
import threading
from array import array
from collections.abc import Callable, Iterator, Sequence
from itertools import compress, count
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from strew.errors import DiskError
from strew.store.system.folders import NOT_THERE
from strew.store.system.linux import SEEK_DATA
from strew.store.system.posix import is_local_disk, write_all
from strew.store.system.signatures import WORD, signature, signature_of

if TYPE_CHECKING:
    from strew.content.listing import Entry

_LOCKS: Final = 16
"""This many files can be written at once."""

_BLOCK_BYTES: Final = 1 << 20

_STAMP = attrgetter("st_ino", "st_size", "st_mtime_ns", "st_ctime_ns")

StatusOf = Callable[[str], "os.stat_result | None"]
"""Gives the status of an entry by its path. If it is gone, it gives None or raises OSError."""


class OwnWrites:
    """The files of one download in `folder`, by the indexes of their entries. It is thread-safe,
    and its methods raise OSError if a call fails."""

    def __init__(self, folder: str, entries: Sequence[Entry]) -> None:
        self._entries = entries
        self._is_local = is_local_disk(folder)
        self._stamps = array("q", bytes(8 * len(entries)))
        """A hash of each file's status after strew's last change; 0 before the first. Of a finished
        file it is that of its signature."""
        self._times_ns = array("Q", bytes(8 * len(entries)))
        self._locks = [threading.Lock() for _ in range(_LOCKS)]
        self.touched: set[int] = set()
        """The files whose content must be read again. The caller removes those that it reads."""

    def lock_for(self, index: int) -> threading.Lock:
        """The lock that keeps other threads from writing to a file."""
        return self._locks[index % _LOCKS]

    def note(self, index: int, status: os.stat_result) -> None:
        """Take the status of a file that has only what strew has written, or is about to verify."""
        self._stamps[index] = hash(_STAMP(status)) | 1
        self._times_ns[index] = status.st_mtime_ns & WORD
        if not self._is_local:
            self.touched.add(index)

    def _compare(self, index: int, status: os.stat_result) -> None:
        stamp = self._stamps[index]
        if stamp not in (0, hash(_STAMP(status)) | 1) and stamp != hash(signature_of(status)) | 1:
            self.touched.add(index)

    def _compare_at(self, index: int, entry: Entry, status_of: StatusOf) -> int:
        """Compare a file by its path, and return its length."""
        try:
            status = status_of(entry.path)
        except PermissionError:  # its folder has got a mode that shuts out the owner
            return entry.size_bytes
        except OSError as error:
            if error.errno not in NOT_THERE:
                raise
            status = None
        if status is None:
            self.touched.add(index)
            return 0
        self._compare(index, status)
        return status.st_size

    def compare_open(self, index: int, fd: int) -> None:
        """Compare a file before a change that the caller makes itself, and `note`s afterwards."""
        if self._stamps[index] and index not in self.touched:
            self._compare(index, os.fstat(fd))

    def write(self, index: int, fd: int, data: memoryview, offset_bytes: int) -> None:
        """Write to a file, and notice whether another program has since the last time."""
        if not self._is_local or index in self.touched:
            write_all(fd, data, offset_bytes)
            self.touched.add(index)
            return
        with self.lock_for(index):
            self._compare(index, before := os.fstat(fd))
            write_all(fd, data, offset_bytes)
            time_ns = (before.st_ctime_ns - 2) | 1
            with contextlib.suppress(OSError):  # the comparison below fails then
                os.utime(fd, ns=(before.st_atime_ns, time_ns))
            self.note(index, after := os.fstat(fd))
            if after.st_mtime_ns != time_ns or after.st_size < before.st_size:
                self.touched.add(index)  # also on a disk whose times are too coarse

    def is_touched(self, index: int, status_of: StatusOf) -> bool:
        """Whether a file may have changed since strew has written it."""
        if self._stamps[index] and index not in self.touched:
            with self.lock_for(index):
                self._compare_at(index, self._entries[index], status_of)
        return index in self.touched

    def compare_all(self, status_of: StatusOf) -> None:
        """Compare all files when nothing more is to be written."""
        for index, entry in self._written():
            if self._compare_at(index, entry, status_of) != entry.size_bytes:
                self.touched.add(index)

    def compare_finished(self, signatures: array[int]) -> None:
        """Compare and take the signatures that the files have with their published modes and
        times."""
        for index, entry in self._written():
            found = tuple(signature(signatures, index))
            expected_ns = self._times_ns[index] if entry.time_ns is None else entry.time_ns & WORD
            if self._is_local and found[0] != expected_ns:
                self.touched.add(index)
            self._stamps[index] = hash(found) | 1

    def _written(self) -> Iterator[tuple[int, Entry]]:
        if 2 * self._stamps.count(0) < len(self._stamps):  # entries are unpacked faster in a row
            return compress(enumerate(self._entries), self._stamps)
        return ((index, self._entries[index]) for index in compress(count(), self._stamps))


def touched_error(root: str, path: str) -> DiskError:
    """The error for a download to `root` of which another program has damaged a file."""
    return DiskError(
        f"another program has changed {path!r} in the unfinished download of {root!r}",
        hint="if a command has failed with this, repeat it",
    )


def restore_shape(entry: Entry, open_file: Callable[[str, int], int]) -> bool:
    """Give a file its length again, and empty it if it has data in its holes. No digest covers
    these. Returns whether that was needed. Raises OSError."""
    with open(open_file(entry.path, os.O_RDONLY), "rb", buffering=0) as file:
        is_clean = has_empty_holes(file.fileno(), entry)
        if is_clean and os.fstat(file.fileno()).st_size == entry.size_bytes:
            return False
    with open(open_file(entry.path, os.O_RDWR), "r+b", buffering=0) as file:
        if not is_clean:
            file.truncate(0)
        file.truncate(entry.size_bytes)
    return True


def has_empty_holes(fd: int, entry: Entry) -> bool:
    """Whether a file has only zeros where its entry has holes. Raises OSError."""
    if entry.extents is None:
        return True
    start_bytes = 0
    for offset, length in (*entry.extents, (entry.size_bytes, 0)):
        if start_bytes < offset and not _is_zero(fd, start_bytes, offset):
            return False
        start_bytes = offset + length
    return True


def _is_zero(fd: int, start_bytes: int, end_bytes: int) -> bool:
    """Whether a part of a file has only zeros. Its holes are not read."""
    while True:
        try:
            start_bytes = os.lseek(fd, start_bytes, SEEK_DATA)
        except OSError as error:
            if error.errno == errno.ENXIO:  # only a hole follows
                return True
        if start_bytes >= end_bytes:
            return True
        block = os.pread(fd, min(_BLOCK_BYTES, end_bytes - start_bytes), start_bytes)
        if not block or block.count(0) != len(block):
            return False
        start_bytes += len(block)
