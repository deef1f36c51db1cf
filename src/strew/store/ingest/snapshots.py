"""Keeps the small files of a source that were written last in memory. Programs are likely to write
them again, and each change of a file that is yet to be sent makes a copy begin again."""

import contextlib
import os
import threading
from collections.abc import Iterable
from typing import Final

from strew import clocks
from strew.store.chunks.placement import Files
from strew.store.ingest.scanning import IDENTITY_WORDS, ScannedInput
from strew.store.system.linux import memfd_create
from strew.store.system.pool import FilePool
from strew.store.system.posix import write_all

FILE_BYTES_MAX, TOTAL_BYTES_MAX = 4 << 20, 64 << 20

RECENT_NS: Final = 3600 * 10**9

QUIET_S: Final = 0.05
"""A file must stay unchanged for this long, or a program may be halfway through writing it."""


def recent_files(source: ScannedInput, count: int) -> list[int]:
    """The files that were written last, the newest first. It waits until they may be quiet."""
    changes_ns, now_ns = source.identities[IDENTITY_WORDS - 1 :: IDENTITY_WORDS], clocks.unix_ns()
    if (age_ns := now_ns - max(changes_ns, default=0)) > RECENT_NS:
        return []
    threading.Event().wait(QUIET_S - max(0, age_ns) / 1e9)  # time.sleep fails under libfaketime
    newest = sorted(range(len(changes_ns)), key=changes_ns.__getitem__)[: -count - 1 : -1]
    recent = [index for index in newest if now_ns - changes_ns[index] <= RECENT_NS]
    files = {index for index in sorted(recent) if source.entries[index].kind == "file"}
    return [index for index in recent if index in files]


def take_snapshots(source: ScannedInput, indexes: Iterable[int]) -> None:
    """Keep those of the files that are small, and still as they were listed."""
    free_bytes, chosen = TOTAL_BYTES_MAX - sum(map(len, source.snapshots.values())), []
    for index in indexes:
        if (size_bytes := source.identity(index)[2]) <= min(FILE_BYTES_MAX, free_bytes):
            chosen.append(index)
            free_bytes -= size_bytes
    for index in sorted(chosen):
        if (entry := source.entries[index]).path not in source.snapshots:
            with contextlib.suppress(OSError):  # its reading reports that
                content, status = read_beginning(source.path_of(entry), entry.size_bytes)
                if source.is_unchanged(index, status) and len(content) == entry.size_bytes:
                    source.snapshots[entry.path] = content


def read_beginning(path: str, size_bytes: int) -> tuple[bytes, os.stat_result]:
    """The first bytes of a file, and its status afterwards. Raises OSError."""
    fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        return os.pread(fd, size_bytes, 0), os.fstat(fd)
    finally:
        os.close(fd)


class SourceFiles(Files):
    """The files of a source, with its snapshots in their place."""

    __slots__ = ("_held_open", "_snapshots")

    def __init__(self, pool: FilePool, source: ScannedInput) -> None:
        super().__init__(pool, source.root, source.is_tree, source.follows_links)
        self._snapshots, self._held_open = source.snapshots, source.held_open

    def stat(self, path: str) -> os.stat_result:
        if path not in self._snapshots:
            return super().stat(path)
        with open(self._open(path, os.O_RDONLY), "rb") as file:
            return os.fstat(file.fileno())

    def _is_in_its_folder(self, path: str) -> bool:
        return path not in self._snapshots and super()._is_in_its_folder(path)

    def _open(self, path: str, flags: int) -> int:
        if path not in self._snapshots:
            self._held_open.add(path)
            return super()._open(path, flags)
        write_all(fd := memfd_create("strew-snapshot"), memoryview(self._snapshots[path]), 0)
        return fd
