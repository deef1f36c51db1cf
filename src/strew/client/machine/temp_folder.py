"""The temporary folder of a command, and standard input in it.

It is in TMPDIR or in the data folder, whichever has room: in containers /tmp is often small, or
cannot be written to."""

import contextlib
import os
import select
import stat
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, Final

from strew.client.machine.state_folder import nearest_folder
from strew.content.sizes import format_size
from strew.errors import DiskError
from strew.store.system.posix import KeptFreeError, disk_error, free_bytes_at
from strew.store.system.private import make_private_folder
from strew.store.system.room import KeepFree, Room
from strew.store.system.temporary import PREFIX, delete_left, lock_folder
from strew.tasks import Step

_STORE_BYTES: Final = 4 << 20
"""Room for the manifest and an index."""

BLOCK_BYTES: Final = 1 << 20
LOOK_EVERY_S: Final = 0.2
"""How quickly a push that waits for standard input reacts to a cancellation."""


@contextmanager
def temporary_folder(
    data: Path | None = None, need_bytes: int | None = 0, keep_free: KeepFree = None
) -> Iterator[Path]:
    """A temporary folder with room for this many bytes (None: as many as there are). First deletes
    those that killed commands left. `data`: the data folder. Raises DiskError."""
    try:
        places = temporary_places(data)
        for place in places:
            delete_left(place)
        roomy = _roomy(places, need_bytes, Room(keep_free))
        if data is not None and roomy == data:
            make_private_folder(data)
        made = tempfile.TemporaryDirectory(prefix=PREFIX, dir=roomy, ignore_cleanup_errors=True)
        lock = lock_folder(Path(made.name))
    except OSError as error:
        rule = error.strerror or "no writable folder found"
        raise DiskError(
            f"cannot make a temporary folder: {rule}",
            hint="set TMPDIR to a writable folder",
        ) from None
    try:
        with made as folder:
            yield Path(folder)
    finally:
        os.close(lock)


def temporary_places(data: Path | None) -> list[Path]:
    """The folders in which commands with this data folder make their temporary ones."""
    places = []
    with contextlib.suppress(FileNotFoundError):  # no folder can be written to
        places += [place for place in [Path(tempfile.gettempdir())] if place.is_dir()]
    if data is not None and os.access(nearest_folder(data), os.W_OK | os.X_OK):
        places.append(data)
    return places


def _roomy(places: list[Path], need_bytes: int | None, room: Room) -> Path | None:
    """The first place with enough room, or the one with most."""
    folders = {place: str(nearest_folder(place)) for place in places}
    free = {place: free_bytes_at(at) - room.keep_free_bytes(at) for place, at in folders.items()}
    if need_bytes is not None:
        need_bytes += _STORE_BYTES
        for place, free_bytes in free.items():
            if free_bytes >= need_bytes:
                return place
    return max(free, key=lambda place: free[place], default=None)


def size_of_input(stream: BinaryIO) -> int | None:
    """How much a stream still has; None for a pipe."""
    status = os.fstat(stream.fileno())
    if not stat.S_ISREG(status.st_mode):
        return None
    return max(0, status.st_size - os.lseek(stream.fileno(), 0, os.SEEK_CUR))


def spool(stream: BinaryIO, path: Path, step: Step, keep_free: KeepFree = None) -> int:
    """Copy a stream to a new file. Returns its size. Raises NoRoomError if it would leave less
    than `keep_free`, and DiskError if the disk is full."""
    size_bytes = 0
    source, room = stream.fileno(), Room(keep_free)
    try:
        path.parent.mkdir(exist_ok=True)
        with path.open("wb") as file:
            while True:
                step()
                if not select.select([source], [], [], LOOK_EVERY_S)[0]:
                    continue
                block = os.read(source, BLOCK_BYTES)
                if not block:
                    return size_bytes
                with room.taking(str(path.parent), len(block)):
                    file.write(block)
                    file.flush()
                size_bytes += len(block)
    except KeptFreeError as error:
        raise disk_error(error, "write standard input to", path) from None
    except OSError as error:
        raise DiskError(
            f"standard input does not fit into {str(path.parent.parent)!r}: {error.strerror} after "
            f"{format_size(size_bytes)}",
            hint="set TMPDIR to a folder with enough free space",
        ) from None
