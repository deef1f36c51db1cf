"""Second names of files, and copies where the disk refuses them.

FAT, exFAT and many network disks have no hard links; others limit their number (EMLINK), or the two
folders are on different mounts (EXDEV)."""

import errno
import os
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext

from strew.store.system.folders import OPEN_SAFELY, give_open_mode, give_time
from strew.store.system.linux import copy_file_range

_BLOCK_BYTES = 1 << 20

_LENGTH_MAX = 1 << 30
"""The most bytes copied by one call of copy_file_range(2)."""

_TO_ITS_END = 1 << 62
"""A length that stands for the rest of a file, including what is added meanwhile."""

_NO_COPY = (errno.EXDEV, errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP, errno.EPERM)
"""Errors of copy_file_range(2) where the kernel or the file system does not support it."""


def link_or_copy(
    from_fd: int | None,
    name: str,
    to_fd: int | None,
    new_name: str,
    admit_copy: Callable[[], AbstractContextManager[None]] = nullcontext,
) -> bool:
    """Give a file another name; if the disk refuses that, for whatever reason, copy it with its
    mode and times inside `admit_copy`. Returns whether it is a link. Names are relative to the open
    folders, or paths. Raises FileExistsError if the name is taken, and OSError if the copy
    fails."""
    try:
        os.link(name, new_name, src_dir_fd=from_fd, dst_dir_fd=to_fd, follow_symlinks=False)
        return True
    except FileExistsError:
        raise
    except OSError:
        with admit_copy():
            copy_file(from_fd, name, to_fd, new_name)
        return False


def copy_file(from_fd: int | None, name: str, to_fd: int | None, new_name: str) -> None:
    """Copy a file with its mode and time to a new name, and flush it. Raises OSError if the copy
    fails."""
    source = os.open(name, os.O_RDONLY | OPEN_SAFELY, dir_fd=from_fd)
    try:
        status = os.fstat(source)
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | OPEN_SAFELY
        sink = os.open(new_name, flags, 0o600, dir_fd=to_fd)
        try:
            copy_range(source, sink, 0, _TO_ITS_END)
            give_open_mode(sink, status.st_mode & 0o777)
            give_time(sink, status.st_mtime_ns)
            os.fsync(sink)
        except OSError:
            os.unlink(new_name, dir_fd=to_fd)
            raise
        finally:
            os.close(sink)
    finally:
        os.close(source)


def copy_range(source_fd: int, sink_fd: int, offset_bytes: int, length_bytes: int) -> None:
    """Copy a part of a file to the same place in another; less if the file is shorter. Raises
    OSError if the copy fails."""
    end_bytes = offset_bytes + length_bytes
    try:
        while offset_bytes < end_bytes:
            length_bytes = min(_LENGTH_MAX, end_bytes - offset_bytes)
            count = copy_file_range(source_fd, sink_fd, length_bytes, offset_bytes, offset_bytes)
            if count == 0:
                break  # its end, or a file system that cannot say how much there is
            offset_bytes += count
    except OSError as error:
        if error.errno not in _NO_COPY:
            raise
    while offset_bytes < end_bytes:
        block = os.pread(source_fd, min(_BLOCK_BYTES, end_bytes - offset_bytes), offset_bytes)
        if not block:
            return
        written = 0
        while written < len(block):
            written += os.pwrite(sink_fd, block[written:], offset_bytes + written)
        offset_bytes += len(block)


def have_same_content(one_fd: int, other_fd: int) -> bool:
    """Compare two open files. Raises OSError if one cannot be read."""
    if os.fstat(one_fd).st_size != os.fstat(other_fd).st_size:
        return False
    offset_bytes = 0
    while block := os.pread(one_fd, _BLOCK_BYTES, offset_bytes):
        if os.pread(other_fd, len(block), offset_bytes) != block:
            return False
        offset_bytes += len(block)
    return True
