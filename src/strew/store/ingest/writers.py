"""Programs that write to a source in ways that the times of its files do not show.

A write through a mapping changes a file's times only if its page is clean. So a file that may be
mapped is written back before it is read. Pages in memory file systems never become clean."""

import errno
import fcntl
import heapq
import os
import signal
import struct
from collections.abc import Sequence
from io import FileIO
from typing import Final

from strew import clocks
from strew.store.ingest.scanning import IDENTITY_WORDS, ScannedInput
from strew.store.system.posix import (
    flushes_at_once,
    is_local_disk,
    magic_of,
    sync_file_system,
)

PROBED_MAX: Final = 1000
"""The most files that are asked one by one whether a program has them open. For more, it is cheaper
to flush their disk."""

ACTIVE_NS: Final = 60 * 10**9
"""A file that has rested for this long counts as whole, even if a program has it open."""

_NEWEST_MAX: Final = 256
"""Only the paths that have changed last are asked whether they are still being written."""

_IN_MEMORY: Final = (0x01021994, 0x858458F6, 0x958458F6)
"""tmpfs, ramfs and hugetlbfs; from linux/magic.h."""

_OVERLAY: Final = 0x794C7630

_FIEMAP: Final = 0xC020660B, struct.pack("=QQIIII", 0, 1, 1, 0, 0, 0)
"""FS_IOC_FIEMAP for no extent, with FIEMAP_FLAG_SYNC. It reaches the file behind an overlay, also
if that is mounted `volatile` and ignores fsync(2). It fails if the file is in memory."""


def is_open_for_writing(path: str) -> bool | None:
    """Whether any program has a file open for writing, or mapped so. None if the kernel does not
    tell, as for another user's file or on a network disk. It tells by refusing a read lease."""
    if not is_local_disk(path):
        return None
    try:
        with _opened(path) as file:
            # a writer that comes meanwhile would end this process with SIGIO
            fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except OSError as error:
        return True if isinstance(error, BlockingIOError) else None
    return False


def still_written(source: ScannedInput) -> list[str]:
    """The files that were written just now, and are known to be open for writing."""
    changes_ns = source.identities[IDENTITY_WORDS - 1 :: IDENTITY_WORDS]
    if max(changes_ns, default=0) <= (rested_ns := clocks.unix_ns() - ACTIVE_NS):
        return []
    newest = heapq.nlargest(_NEWEST_MAX, range(len(changes_ns)), key=changes_ns.__getitem__)
    active = (source.entries[index] for index in sorted(newest) if changes_ns[index] > rested_ns)
    files = (entry for entry in active if entry.kind == "file")
    return [entry.path for entry in files if is_open_for_writing(source.path_of(entry))]


def make_writes_visible(source: ScannedInput, indexes: Sequence[int]) -> bool:
    """See to it that each later write to these files changes their times. Returns False if that is
    not possible."""
    magics = set(map(magic_of, source.devices.values()))
    if not magics.isdisjoint(_IN_MEMORY):
        return False
    paths = (source.path_of(source.entries[index]) for index in indexes)
    try:
        if len(indexes) > PROBED_MAX:
            _flush_disks(source)
        if _OVERLAY in magics:  # its leases know nothing of mappings
            for path in paths:
                with _opened(path) as file:
                    fcntl.ioctl(file, *_FIEMAP)
        elif len(indexes) <= PROBED_MAX:
            doubtful = [path for path in paths if is_open_for_writing(path) is not False]
            if flushes_at_once(len(doubtful)):
                _flush_disks(source)
            else:
                for path in doubtful:
                    with _opened(path) as file:
                        _flush(file)
    except OSError:
        return False
    return True


def _flush(file: FileIO) -> None:
    try:
        os.fdatasync(file)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.EROFS):  # nobody can write to squashfs
            raise


def _flush_disks(source: ScannedInput) -> None:
    for path in source.devices.values():
        with _opened(path) as file:
            sync_file_system(file.fileno())


def _opened(path: str) -> FileIO:
    return FileIO(path, opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK))
