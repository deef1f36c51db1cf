"""Space in a data folder that lets a process start, and a tracker remove versions, while its disk
is full.

SQLite cannot even read without some space for its own files. So a running process keeps a file of
RESERVE_BYTES, which the next start deletes if other programs have filled the disk. The process then
answers, shares what it has, and says what is missing. A tracker also gives up a part of the file to
record a removal, which is how its owner makes room, to record a rollback or an activation, and to
revoke a token. It keeps the rest, as the program that has filled the disk may take that room too.
"""

import contextlib
import os
from pathlib import Path
from typing import Final

from blake3 import blake3

from strew.logs import Logger
from strew.store.system.posix import free_bytes_at

FILE: Final = "reserve"

RESERVE_BYTES: Final = 4 << 20
"""The size of the reserve file. Databases of 10,000 names and artifacts open with a quarter of it.
Lower: a process that is restarted several times on a full disk does not start; higher: disk
space."""

PART_BYTES: Final = RESERVE_BYTES // 4
"""What a running process gives up for one change."""

SPARE_RATIO: Final = 8
"""The reserve file is made only if this many times its size is free."""

_log = Logger(__name__)


def use(folder: Path, need_bytes: int = RESERVE_BYTES) -> None:
    """Give up this much of the file, unless it is free. Raises OSError if the disk cannot be
    asked."""
    free_bytes, path = free_bytes_at(str(folder)), folder / FILE
    if free_bytes >= need_bytes:
        return
    with contextlib.suppress(FileNotFoundError):
        if (left_bytes := path.stat().st_size - need_bytes) > 0:
            os.truncate(path, left_bytes)
        else:
            path.unlink()
        _log.error(
            "the disk of the data folder is full, using what was reserved",
            folder=str(folder),
            missing_bytes=SPARE_RATIO * RESERVE_BYTES - free_bytes,
        )


def make(folder: Path) -> None:
    """Make the file if it is not whole and there is room."""
    path = folder / FILE
    try:
        is_whole = path.exists() and path.stat().st_size == RESERVE_BYTES
        if not is_whole and free_bytes_at(str(folder)) >= SPARE_RATIO * RESERVE_BYTES:
            # random: some file systems compress, and store no zeros
            path.write_bytes(_random_bytes(RESERVE_BYTES))
    except OSError:  # that the disk fails is said by whoever writes something of use
        with contextlib.suppress(OSError):
            path.unlink()


def _random_bytes(count: int) -> bytes:
    """Expand a random key, which is several times as quick as the kernel's generator."""
    return blake3(os.urandom(32)).digest(count)
