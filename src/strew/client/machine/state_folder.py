"""Where commands keep their locks and databases.

These need a writable disk of this machine with working locks. The data folder is in the home
folder, which on clusters is often shared between machines, read-only, or without `flock`. Commands
then use a private folder among the machine's temporary files instead."""

import fcntl
import hashlib
import os
import stat
import tempfile
from contextlib import suppress
from pathlib import Path

from strew.store.system.posix import is_local_disk

TEMPORARY_FOLDERS = ("/var/tmp", "/tmp", "/dev/shm")
"""The folders that are tried in this order if the folder of `tempfile` is of no use either."""


def state_folder(data: Path | None) -> Path | None:
    """The data folder if it is suitable, or else a folder of this machine that stands for it. None
    if there is neither."""
    if data is None or _is_suitable(nearest_folder(data)):
        return data
    places = list(TEMPORARY_FOLDERS)
    with suppress(FileNotFoundError):  # no folder can be written to
        places.insert(0, tempfile.gettempdir())
    for place in map(Path, places):
        own = place / f"strew-{os.geteuid()}"
        if _is_suitable(place) and _make_private(own):
            return own / short_digest(str(data.absolute()))
    return data if os.access(nearest_folder(data), os.W_OK) else None


def nearest_folder(folder: Path) -> Path:
    """A folder, or the nearest above it that exists."""
    return next((path for path in (folder, *folder.parents) if os.path.isdir(path)), folder)


def short_digest(text: str) -> str:
    """A file name that stands for a text."""
    return hashlib.sha256(text.encode("utf-8", "surrogateescape")).hexdigest()[:16]


def _is_suitable(folder: Path) -> bool:
    if not os.access(folder, os.W_OK | os.X_OK) or not is_local_disk(folder):
        return False
    try:
        fd = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    finally:
        os.close(fd)
    return True


def _make_private(folder: Path) -> bool:
    """Make a folder where all users can write. False if another user has taken its name."""
    try:
        folder.mkdir(mode=0o700, exist_ok=True)
        found = folder.lstat()
    except OSError:
        return False
    return stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid() and not found.st_mode & 0o77
