"""Temporary folders that killed commands left, in TMPDIR or in a data folder.

A command locks a file in its folder until it ends. An unlocked folder can be deleted. On a shared
file system, locks may be missing or local to each machine, so the file also names the machine."""

import contextlib
import fcntl
import os
import socket
import stat
from pathlib import Path
from typing import Final

from strew import clocks
from strew.store.system.folders import remove_resolved
from strew.store.system.posix import is_local_disk

PREFIX: Final = "strew-push-"
_RANDOM_CHARS: Final = 8
"""What `tempfile` adds to the prefix. Other folders may be a user's."""

PATTERN: Final = PREFIX + "[a-z0-9_]" * _RANDOM_CHARS
"""The names of temporary folders, for `glob` and `fnmatch`."""

LOCK: Final = "lock"

UNLOCKED_KEPT_S: Final = 600.0
"""Minimum age of a folder without a lock file before it is deleted, as a command may just have
created it."""


UNKNOWN_KEPT_S: Final = 7 * 86400.0
"""Minimum age of a folder before it is deleted, if its lock cannot be tested from this machine."""


def lock_folder(folder: Path) -> int:
    """Keep a new folder until the returned descriptor is closed. Raises OSError if its lock file
    cannot be made. That file gets its name last, so that nobody finds it unlocked."""
    new = folder / f"{LOCK}.new"
    lock = os.open(new, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    with contextlib.suppress(OSError):  # a file system without locks
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if not is_local_disk(folder):
            os.pwrite(lock, socket.gethostname().encode(), 0)
    try:
        os.rename(new, folder / LOCK)
    except OSError:
        os.close(lock)
        raise
    return lock


def delete_left(beside: Path) -> None:
    """Delete unlocked folders; ignore those that cannot be accessed."""
    for folder in left_in(beside):
        with contextlib.suppress(OSError):
            remove_resolved(folder)


def left_in(beside: Path) -> list[Path]:
    """The unlocked folders of this user."""
    left = []
    for folder in beside.glob(PATTERN):
        with contextlib.suppress(OSError):
            known = folder.lstat()
            if stat.S_ISDIR(known.st_mode) and known.st_uid == os.getuid() and _is_left(folder):
                left.append(folder)
    return left


def _is_left(folder: Path) -> bool:
    try:
        lock = os.open(folder / LOCK, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW)
    except FileNotFoundError:
        # This machine's clock may be ahead of that of a shared file system.
        now_s = min(clocks.unix_s(), folder.parent.stat().st_mtime)
        return now_s - folder.stat().st_mtime > UNLOCKED_KEPT_S
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if is_local_disk(folder) or os.read(lock, 256) == socket.gethostname().encode():
            return True
    except BlockingIOError:
        return False
    except OSError:
        pass  # a file system without locks
    finally:
        os.close(lock)
    return clocks.unix_s() - folder.stat().st_mtime > UNKNOWN_KEPT_S
