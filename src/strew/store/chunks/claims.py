"""The list of chunks that a download has written, in a small file beside the `.part`.

The byte of a chunk is written after its data, so a killed process loses at most the chunks in
progress. Before a download resumes, the listed chunks are hashed, because after a power loss the
list may contain too many.

Format: 8 bytes inode of the `.part` (little-endian), then one byte per chunk, 1 if written. The
inode distinguishes the `.part` from an old version that an interrupted swap left under that name.

The file is locked while it is open. A second process that downloads the same artifact to the same
path gets BlockingIOError; otherwise both would write to the same `.part`."""

import contextlib
import errno
import fcntl
import os
import stat
import threading

from strew.store.system.folders import OPEN_SAFELY

_HEADER_BYTES = 8
_NOT_OURS = (errno.ENOENT, errno.ELOOP, errno.EISDIR, errno.EACCES, errno.ENXIO)
"""Errors when opening a file that does not exist, or was not created by strew."""

_ONE = b"\x01"
_ZERO = b"\x00"


class ClaimList:
    """The open list of the chunks that one download has written. It is thread-safe, and its methods
    raise OSError if the file cannot be read or written."""

    __slots__ = ("_fd", "_lock")

    def __init__(self, fd: int) -> None:
        self._fd = fd
        # prevents writing to a descriptor that `close` has released
        self._lock = threading.Lock()

    @classmethod
    def create(cls, folder_fd: int, name: str, part_inode: int, chunk_count: int) -> "ClaimList":
        """Create an empty list, replacing anything of that name."""
        with contextlib.suppress(FileNotFoundError):
            os.unlink(name, dir_fd=folder_fd)
        flags = os.O_RDWR | os.O_CREAT | os.O_EXCL | OPEN_SAFELY
        fd = os.open(name, flags, 0o600, dir_fd=folder_fd)
        try:
            _lock(fd)
            os.pwrite(fd, part_inode.to_bytes(_HEADER_BYTES, "little"), 0)
            os.ftruncate(fd, _HEADER_BYTES + chunk_count)
        except OSError:
            os.close(fd)
            raise
        return cls(fd)

    @classmethod
    def load(
        cls, folder_fd: int, name: str, part_inode: int, chunk_count: int, owner: int | None = None
    ) -> "tuple[ClaimList, bytes] | None":
        """Open a list and read it (a byte per chunk). None if it belongs to another `.part`, or to
        a user other than `owner` (default: this one)."""
        try:
            fd = os.open(name, os.O_RDWR | OPEN_SAFELY, dir_fd=folder_fd)
        except OSError as error:
            if error.errno not in _NOT_OURS:
                raise
            return None
        try:
            status = os.fstat(fd)
            _lock(fd)
            content = b""
            if stat.S_ISREG(status.st_mode) and status.st_nlink == 1:
                content = os.pread(fd, _HEADER_BYTES + chunk_count + 1, 0)
        except OSError:
            os.close(fd)
            raise
        if (
            len(content) != _HEADER_BYTES + chunk_count
            or int.from_bytes(content[:_HEADER_BYTES], "little") != part_inode
            or status.st_uid != (os.geteuid() if owner is None else owner)
        ):
            os.close(fd)
            return None
        return cls(fd), content[_HEADER_BYTES:]

    def claim(self, index: int, count: int = 1) -> None:
        """Add consecutive chunks after their data was written."""
        self._write(index, _ONE * count)

    def withdraw(self, index: int) -> None:
        """Remove a chunk."""
        self._write(index, _ZERO)

    def close(self) -> None:
        """Close the file, which stays for resuming. Later calls are ignored."""
        with self._lock:
            if self._fd >= 0:
                os.close(self._fd)
                self._fd = -1

    def _write(self, index: int, value: bytes) -> None:
        with self._lock:
            if self._fd >= 0:
                os.pwrite(self._fd, value, _HEADER_BYTES + index)

    @staticmethod
    def inode(folder_fd: int, name: str) -> int:
        """The inode of the `.part` that a list belongs to; 0 if there is no list."""
        try:
            fd = os.open(name, os.O_RDONLY | OPEN_SAFELY, dir_fd=folder_fd)
        except OSError as error:
            if error.errno not in _NOT_OURS:
                raise
            return 0
        try:
            return int.from_bytes(os.pread(fd, _HEADER_BYTES, 0), "little")
        finally:
            os.close(fd)

    @staticmethod
    def is_locked(folder_fd: int, name: str) -> bool:
        """Whether a process has the file open for writing."""
        try:  # NFS locks only files that are open for writing
            fd = os.open(name, os.O_RDWR | OPEN_SAFELY, dir_fd=folder_fd)
        except OSError as error:
            if error.errno not in _NOT_OURS and error.errno not in (errno.EROFS, errno.EPERM):
                raise
            return False
        try:
            _lock(fd)
        except BlockingIOError:
            return True
        finally:
            os.close(fd)
        return False

    @staticmethod
    def count(path: str) -> int:
        """Number of chunks in a list; 0 if there is none."""
        return ClaimList.read(path).count(_ONE)

    @staticmethod
    def read(path: str) -> bytes:
        """The byte of each chunk in a list, which may be open; empty if there is no list."""
        try:
            with open(path, "rb") as file:
                return file.read()[_HEADER_BYTES:]
        except OSError:
            return b""


def _lock(fd: int) -> None:
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise
    except OSError:
        pass  # a file system without locks
