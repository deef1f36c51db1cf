"""The lock that a repair, an installation or a merge has on the file or folder at a target."""

import contextlib
import fcntl
import os
import time
from collections.abc import Iterator

from strew import clocks
from strew.errors import DiskError, InUseError
from strew.store.system.folders import OPEN_SAFELY, folder_of

WAIT_S = 30.0
"""How long an installation waits until another process has repaired the files it replaces."""

_POLL_S = 0.05


def lock(root: str) -> int:
    """Lock the file or folder at `root` until the returned descriptor is closed. Returns -1 if the
    file system has no locks. Raises InUseError if another process repairs it."""
    while True:
        try:
            with folder_of(root) as (folder_fd, name):
                fd = os.open(name, os.O_RDONLY | OPEN_SAFELY, dir_fd=folder_fd)
        except OSError:
            return -1
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(fd)
            raise InUseError(
                f"another strew process is repairing {root!r}", hint="wait until it has finished"
            ) from None
        except OSError:
            os.close(fd)
            return -1
        if is_lock_of(fd, root):
            return fd
        os.close(fd)  # it was replaced in the meantime


@contextlib.contextmanager
def excluded(root: str, wait_s: float) -> Iterator[None]:
    """Wait until no other process repairs the file or folder at `root`, and let none begin until
    the context ends. Raises InUseError if a repair still runs after `wait_s`."""
    end_s = clocks.monotonic_s() + wait_s
    while True:
        try:
            fd = lock(root)
            break
        except DiskError:
            if clocks.monotonic_s() >= end_s:
                raise
        time.sleep(_POLL_S)
    try:
        yield
    finally:
        if fd >= 0:
            os.close(fd)


def is_lock_of(fd: int, root: str) -> bool:
    """Whether a descriptor of `lock` is still that of what is at `root`."""
    try:
        return os.path.samestat(os.fstat(fd), os.lstat(root))
    except OSError:
        return False
