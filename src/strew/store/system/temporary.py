"""Temporary folders that killed commands left, in TMPDIR or in a data folder.

A command locks a file in its folder until it ends. An unlocked folder can be deleted."""

import contextlib
import fcntl
import os
import shutil
import stat
import time
from pathlib import Path
from typing import Final

PREFIX: Final = "strew-push-"
_RANDOM_CHARS: Final = 8
"""What `tempfile` adds to the prefix. Other folders may be a user's."""

LOCK: Final = "lock"

UNLOCKED_KEPT_S: Final = 600.0
"""Minimum age of a folder without a lock file before it is deleted, as a command may just have
created it."""


def delete_left(beside: Path) -> None:
    """Delete unlocked folders; ignore those that cannot be accessed."""
    for folder in beside.glob(PREFIX + "[a-z0-9_]" * _RANDOM_CHARS):
        with contextlib.suppress(OSError):
            known = folder.lstat()
            if stat.S_ISDIR(known.st_mode) and known.st_uid == os.getuid() and _is_left(folder):
                shutil.rmtree(folder, ignore_errors=True)


def _is_left(folder: Path) -> bool:
    try:
        lock = os.open(folder / LOCK, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW)
    except FileNotFoundError:
        return time.time() - folder.stat().st_mtime > UNLOCKED_KEPT_S
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    finally:
        os.close(lock)
    return True
