"""System calls that `os` lacks, and conversion of OSErrors to DiskErrors."""

import contextlib
import ctypes
import errno
import os
import re
import resource
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from strew.content.sizes import format_size
from strew.errors import DiskError, InputChangedError, NoRoomError, UsageError
from strew.store.system.private import keep_private

if TYPE_CHECKING:
    from strew.content.listing import Entry

libc = ctypes.CDLL(None, use_errno=True)

_NO_ROOM = (errno.ENOSPC, errno.EDQUOT)
NEED_BYTES_MIN = 16 * 1024 * 1024
"""Required free space to report when a call fails without saying how much it needs."""

_UNSUPPORTED = (errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP)
_REFUSED = (*_UNSUPPORTED, errno.EPERM, errno.EACCES, errno.EBADF)
"""Errors of fsync(2) on file systems that cannot flush folders."""

_NO_LINKS = (errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL)
"""Errors of symlink(2) on FAT, exFAT and many network disks."""

_REFUSED_NAMES = (errno.EILSEQ, errno.EINVAL, errno.ENAMETOOLONG)

_KEEP_SIZE, _PUNCH_HOLE = 1, 2
"""Flags of fallocate(2)."""

_TMPFS_MAGIC = 0x01021994
_NO_MODES_MAGICS = (0x4D44, 0x2011BAB0, 0xFF534D42, 0xFE534D42)
"""FAT, exFAT, CIFS, SMB 2 and 3; from linux/magic.h."""

_LOCAL_MAGICS = (
    *(0xEF53, 0x58465342, 0x9123683E, 0x2FC12FC1, 0xF2F52010, 0xCA451A4E, 0x3153464A, 0x52654973),
    *(0x3434, 0x24051905, 0x7366746E, 0x4D44, 0x2011BAB0, 0x794C7630, 0x858458F6, _TMPFS_MAGIC),
)
"""ext2 to ext4, XFS, Btrfs, ZFS, F2FS, bcachefs, JFS, ReiserFS, NILFS, UBIFS, NTFS, FAT, exFAT,
overlayfs, ramfs and tmpfs."""

_STATFS_BYTES_MAX = 256
"""Larger than struct statfs, which has 120 bytes on common platforms."""

_FSYNC_FILES_MAX = 32
"""The most files that are flushed one by one, as each fsync takes milliseconds."""

_UNKNOWN_BYTES = 1 << 60

_OPENED_BYTES = 64 * 1024
"""More than SQLite writes when it opens a file."""

_NO_ROOM_HINT = "free some space or choose another folder"

_HINTS = {
    errno.ENOSPC: _NO_ROOM_HINT,
    errno.EDQUOT: "a quota limits bytes or files; delete some files, or choose another disk",
    errno.EROFS: "the file system is read-only: remount it or choose another folder",
    errno.EACCES: "check owner and permissions of this path and its folder",
    errno.EPERM: "check owner and permissions of this path and its folder",
    errno.EIO: "the device reports errors: see the kernel log",
    errno.EMFILE: "too many open files: raise the limit (ulimit -n)",
    errno.ENFILE: "too many open files in the system: raise fs.file-max",
    errno.EBUSY: "it is a mount point or in use: choose another target",
}


class KeptFreeError(OSError):
    """A write was refused because it would leave less space than the setting `keep-free` asks for.
    `need_bytes` must be free for it to succeed, of which `kept_bytes` are those of the setting."""

    def __init__(self, folder: str, need_bytes: int, kept_bytes: int, free_bytes: int) -> None:
        super().__init__(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self.folder = folder
        self.need_bytes = need_bytes
        self.kept_bytes = kept_bytes
        self.free_bytes = free_bytes


def disk_error(error: OSError, doing: str, path: str | os.PathLike[str]) -> DiskError:
    """Convert a failed system call to one line: action, file, reason and remedy."""
    if isinstance(error, KeptFreeError):
        return NoRoomError(
            f"not enough space for {os.fspath(path)!r}: {format_size(error.need_bytes)} needed, "
            f"including {format_size(error.kept_bytes)} for keep-free, "
            f"{format_size(error.free_bytes)} free",
            hint="free some space, lower --keep-free, or choose another folder",
            need_bytes=error.need_bytes,
            folder=error.folder,
        )
    message, hint = f"cannot {doing} {os.fspath(path)!r}: {reason_of(error)}", hint_for(error)
    if error.errno in _NO_ROOM:
        folder = os.path.dirname(os.fspath(path))
        lacks_bytes = True
        with contextlib.suppress(OSError):  # the folder is gone, or the path is none
            lacks_bytes = free_bytes_at(folder) < NEED_BYTES_MIN
        return NoRoomError(
            message, hint=hint, need_bytes=NEED_BYTES_MIN, folder=folder, lacks_bytes=lacks_bytes
        )
    return DiskError(message, hint=hint)


def reason_of(error: OSError) -> str:
    """The system's words for an error."""
    return os.strerror(error.errno) if error.errno else str(error)


def hint_for(error: OSError) -> str:
    """The remedy for a failed system call; empty if none is known."""
    if error.errno != errno.EFBIG:
        return _HINTS.get(error.errno or 0, "")
    limit_bytes, _ = resource.getrlimit(resource.RLIMIT_FSIZE)
    if limit_bytes != resource.RLIM_INFINITY:
        return f"this process may write files of up to {format_size(limit_bytes)}: raise ulimit -f"
    return "the disk may limit the size of files, as FAT32 does: choose a folder on another disk"


@contextlib.contextmanager
def as_disk_errors(doing: str, path: str | os.PathLike[str]) -> Iterator[None]:
    """Convert OSErrors to DiskErrors."""
    try:
        yield
    except OSError as error:
        raise disk_error(error, doing, path) from None


@contextlib.contextmanager
def as_refusals(entry: "Entry") -> Iterator[None]:
    """Convert OSErrors to UsageErrors if this disk can never have the entry."""
    try:
        yield
    except OSError as error:
        if entry.kind == "link" and error.errno in _NO_LINKS:
            hint = "the disk may have no symbolic links: choose a folder on another disk"
        elif error.errno in _REFUSED_NAMES:
            hint = "the disk may not take this name: choose a folder on another disk"
        elif error.errno == errno.EFBIG:
            hint = hint_for(error)
        else:
            raise
        raise UsageError(f"cannot create {entry.path!r}: {reason_of(error)}", hint=hint) from None


def no_room_error(
    path: str, need_bytes: int, free_bytes: int, cause: OSError | None = None
) -> NoRoomError:
    """The error for a download that cannot fit. `cause` is the error of a call that has failed. The
    free bytes are given as its reason only if they explain it."""
    need, free = format_size(need_bytes), format_size(free_bytes)
    message, hint = f"not enough space for {path!r}: {need} needed, {free} free", _NO_ROOM_HINT
    if cause is not None:
        message = f"cannot write {path!r}: {reason_of(cause)}"
        if cause.errno == errno.EDQUOT:
            hint = f"{need} are needed: {_HINTS[errno.EDQUOT]}"
        elif need_bytes > free_bytes:
            message += f": {need} needed, {free} free"
        else:
            hint = (
                f"free some space; the disk shows {free} for the {need} needed, so it may lack "
                "inodes: check with 'df -i'"
            )
    folder, lacks_bytes = os.path.dirname(path), need_bytes > free_bytes
    return NoRoomError(
        message, hint=hint, need_bytes=need_bytes, folder=folder, lacks_bytes=lacks_bytes
    )


def is_disk_full(error: OSError) -> bool:
    """Whether a system call failed because of space or quota, and not for `keep-free`."""
    return error.errno in _NO_ROOM and not isinstance(error, KeptFreeError)


def free_bytes_at(path: str) -> int:
    """Free space for unprivileged users on the file system of `path`."""
    numbers = os.statvfs(path)
    if numbers.f_blocks == 0:  # some FUSE and network file systems do not say
        return _UNKNOWN_BYTES
    return numbers.f_bavail * numbers.f_frsize


def full_disk_error(database: Path, error: Exception) -> NoRoomError | None:
    """The error for a database if its disk or quota is full, which SQLite may report as an I/O
    error. None if it has another cause."""
    folder = str(database.parent)
    if getattr(error, "sqlite_errorname", "") != "SQLITE_FULL":
        try:
            if free_bytes_at(folder) >= _OPENED_BYTES:
                return None
        except OSError:
            return None
    return NoRoomError(
        f"the disk of the data folder is full: cannot use {str(database)!r}",
        hint="free some space on its disk",
        need_bytes=NEED_BYTES_MIN,
        folder=folder,
    )


def can_send(fd: int) -> bool:
    """Whether sendfile(2) can read from an open file: not on some FUSE file systems."""
    sink = os.open(os.devnull, os.O_WRONLY | os.O_CLOEXEC)
    try:
        os.sendfile(sink, fd, 0, 1)
    except OSError as error:
        return error.errno not in _UNSUPPORTED
    finally:
        os.close(sink)
    return True


def sync_folder(fd: int) -> bool:
    """Flush an open folder; False if the file system does not support that (SMB, some FUSE). Raises
    OSError if the flush fails."""
    try:
        os.fsync(fd)
    except OSError as error:
        if error.errno not in _REFUSED:
            raise
        return False
    return True


def write_whole(path: Path, content: bytes, *, durable: bool = True) -> None:
    """Replace a file in a data folder atomically. With `durable` this includes power losses, and
    takes 8 ms more on a typical disk; otherwise the file can be truncated then. It is readable only
    for the user whose process uses the folder (strew.store.system.private).

    Only for one writer at a time; a partial file left by an earlier one is deleted. Raises OSError
    if the file cannot be written."""
    partial = path.with_name(f"{path.name}.new")
    partial.unlink(missing_ok=True)
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
    with open(os.open(partial, flags, 0o600), "wb") as file:
        try:
            keep_private(file.fileno(), path.parent)
        except PermissionError:
            partial.unlink()
            raise
        file.write(content)
        file.flush()
        if durable:
            os.fsync(file.fileno())
    partial.replace(path)
    if not durable:
        return
    folder_fd = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        sync_folder(folder_fd)
    finally:
        os.close(folder_fd)


def call(number_returned: int) -> None:
    """Check the result of a function of `libc`. Raises OSError if the function has failed."""
    if number_returned != 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))


def preallocate(fd: int, size_bytes: int, *, in_memory: bool = False) -> None:
    """Reserve blocks, so that a full disk is detected early. Does nothing where that is not
    supported, and on tmpfs only with `in_memory`: there it writes zeros, 0.4 s per GiB.

    Uses fallocate(2), because the emulation in posix_fallocate(3) writes every block.
    """
    if not in_memory and is_in_memory(fd):
        return
    try:
        call(libc.fallocate(fd, 0, ctypes.c_int64(0), ctypes.c_int64(size_bytes)))
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise


def deallocate(fd: int, offset_bytes: int, length_bytes: int) -> None:
    """Free the blocks of a range of a file, which then reads as zeros. Raises OSError if the file
    system cannot do that."""
    span = ctypes.c_int64(offset_bytes), ctypes.c_int64(length_bytes)
    call(libc.fallocate(fd, _PUNCH_HOLE | _KEEP_SIZE, *span))


def is_in_memory(fd: int) -> bool:
    """Whether a file is on a tmpfs, according to fstatfs(2)."""
    statfs = ctypes.create_string_buffer(_STATFS_BYTES_MAX)
    return libc.fstatfs(fd, statfs) == 0 and ctypes.c_long.from_buffer(statfs).value == _TMPFS_MAGIC


def is_folder_in_memory(path: str) -> bool:
    """Whether a folder is on a tmpfs. Raises OSError if it cannot be opened."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        return is_in_memory(fd)
    finally:
        os.close(fd)


def keeps_modes(path: str) -> bool:
    """Whether the file system of a path has permissions, according to statfs(2); True if that is
    not known."""
    return magic_of(path) not in _NO_MODES_MAGICS


def is_local_disk(path: str | os.PathLike[str]) -> bool:
    """Whether a path is on a kind of file system that no other machine can have mounted."""
    return magic_of(path) in _LOCAL_MAGICS


def magic_of(path: str | os.PathLike[str]) -> int | None:
    """The kind of a path's file system, according to statfs(2); None if that is not known."""
    statfs = ctypes.create_string_buffer(_STATFS_BYTES_MAX)
    if libc.statfs(os.fsencode(path), statfs) != 0:
        return None
    return ctypes.c_ulong.from_buffer(statfs).value & 0xFFFFFFFF


def syncfs_reports_errors() -> bool:
    """Whether syncfs(2) reports write errors: since Linux 5.8."""
    major, minor = re.findall(r"\d+", os.uname().release)[:2]
    return (int(major), int(minor)) >= (5, 8)


def flushes_at_once(count: int) -> bool:
    """Whether this many files are better flushed by `sync_file_system` than one by one."""
    return count > _FSYNC_FILES_MAX and syncfs_reports_errors()


def sync_file_system(fd: int) -> None:
    """syncfs(2): one flush for all files of a tree, instead of a journal commit per file."""
    call(libc.syncfs(fd))


def start_writing(fd: int) -> None:
    """sync_file_range(2) with SYNC_FILE_RANGE_WRITE: start writing all dirty pages."""
    zero = ctypes.c_int64(0)
    call(libc.sync_file_range(fd, zero, zero, ctypes.c_uint(2)))


def write_all(fd: int, data: memoryview, offset_bytes: int) -> None:
    """pwrite(2) of all the data. Raises OSError if the write fails."""
    written = os.pwrite(fd, data, offset_bytes)
    while written < len(data):  # interrupted by a signal, or the disk is almost full
        written += os.pwrite(fd, data[written:], offset_bytes + written)


def file_system_notes(not_kept: set[str], *, flushes_folders: bool) -> list[str]:
    """The lines that tell a user what a file system cannot do."""
    lines = []
    if "permissions" in not_kept:
        lines.append("the file system stores no permissions: files have those of the mount")
    if others := sorted(not_kept - {"permissions"}):
        lines.append(f"the file system does not keep {' and '.join(others)} of files")
    if not flushes_folders:
        lines.append("the file system cannot flush folders: run 'strew verify' after a power loss")
    return lines


def changed(path: str, how: str = "changed") -> InputChangedError:
    """The error for a file of a source that is no longer as it was when strew looked at it."""
    return InputChangedError(
        f"{path!r} {how} while it was read",
        hint="try again when no program writes to it, or leave it out with --exclude",
    )
