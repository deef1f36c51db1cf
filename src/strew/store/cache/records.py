"""Keeps the records of packed chunks for a while, so that they can be sent with sendfile.

They are appended to files without names. The kernel frees such a file when it is closed, so nothing
remains after the process, however it ends. When there are too many files, the oldest is closed.
"""

from __future__ import annotations

import os
import tempfile
import threading
import weakref
from collections import deque
from collections.abc import Hashable
from typing import NamedTuple

from strew import clocks
from strew.store.system.linux import memfd_create
from strew.store.system.posix import free_bytes_at, write_all
from strew.store.system.room import Room


class _Limits(NamedTuple):
    """How many files there may be, and from which size on a file is full."""

    files: int
    file_bytes: int


ON_DISK = _Limits(16, 64 << 20)
"""The limits for files of records on disk. Most records are needed within seconds. Lower: more are
made again for machines that are late."""

IN_MEMORY = _Limits(2, 8 << 20)
"""The limits for files of records in memory, which are used if the disk has no room."""

FILE_RECORDS_MAX = 4096
"""The most records in one file. This bounds the memory of the index, because a patch may have only
a few bytes."""


class _File:
    """A file of records. It is closed when the last reference to it goes."""

    def __init__(self, fd: int, limits: _Limits) -> None:
        self.fd = fd
        self.limits = limits
        self.size_bytes = 0
        self.places: dict[Hashable, tuple[int, int]] = {}
        """The offset and length of each record."""
        self.written_s = clocks.monotonic_s()
        weakref.finalize(self, os.close, fd)

    @property
    def is_full(self) -> bool:
        return self.size_bytes >= self.limits.file_bytes or len(self.places) >= FILE_RECORDS_MAX


class KeptRecord:
    """A record that stays readable while this object lives. It is a ReadableChunk."""

    def __init__(self, file: _File, offset_bytes: int, length_bytes: int) -> None:
        self._file = file
        self.length_bytes = length_bytes
        self.spans = [(file.fd, offset_bytes, length_bytes)]

    def close(self) -> None:
        """Do nothing: the record is released when this object is dropped."""


class RecordFiles:
    """The records of one store, by any key. It is thread-safe, and only `add` waits for the
    disk."""

    def __init__(self, folder: str, room: Room) -> None:
        self._folder = folder
        self._room = room
        self._adding = threading.Lock()
        self._lock = threading.Lock()
        self._files: deque[_File] = deque()

    @property
    def is_empty(self) -> bool:
        """Whether the records take no space."""
        return not self._files

    def add(self, key: Hashable, record: bytes | bytearray | memoryview) -> None:
        """Keep a record, if it can be written."""
        with self._adding:
            try:
                file = self._open_file()
                write_all(file.fd, memoryview(record), file.size_bytes)
            except OSError:
                self.clear()  # the next file is in memory, if the disk is full
                return
            with self._lock:
                file.places[key] = (file.size_bytes, len(record))
            file.size_bytes += len(record)
            file.written_s = clocks.monotonic_s()

    def find(self, key: Hashable) -> KeptRecord | None:
        """The newest record with this key."""
        with self._lock:
            for file in reversed(self._files):
                if key in file.places:
                    return KeptRecord(file, *file.places[key])
        return None

    def clear(self, older_than_s: float = 0.0) -> None:
        """Close the files that were not written to for `older_than_s`."""
        before_s = clocks.monotonic_s() - older_than_s
        with self._lock:
            files = self._files  # closed after the lock is released
            self._files = deque(file for file in files if file.written_s > before_s)

    def _open_file(self) -> _File:
        """The file for the next record. Raises OSError if none can be made."""
        with self._lock:
            if self._files and not self._files[-1].is_full:
                return self._files[-1]
        if self._has_room():
            with tempfile.TemporaryFile(dir=self._folder) as unnamed:
                file = _File(os.dup(unnamed.fileno()), ON_DISK)
        else:
            file = _File(memfd_create("strew-records"), IN_MEMORY)
        with self._lock:
            files = self._files
            self._files = deque([*files, file][-file.limits.files :])
        return file

    def _has_room(self) -> bool:
        """Whether the disk has room for another file. Records leave as much of the disk free as the
        cache does."""
        need_bytes = 2 * ON_DISK.file_bytes
        kept_bytes = self._room.keep_free_bytes(self._folder, cached=True)
        is_free = free_bytes_at(self._folder) >= need_bytes + kept_bytes
        return is_free and self._room.has(self._folder, need_bytes)
