"""The folder in which a command keeps the store of a download, one command at a time.

It depends on the target only, so that the next attempt finds it and can resume."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import shutil
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Final

from strew import clocks
from strew.client.get.shared_turn import SharedTurn
from strew.client.machine.state_folder import short_digest, state_folder
from strew.client.machine.temp_folder import temporary_folder
from strew.client.output.listener import Listener
from strew.content.digest import ArtifactId
from strew.errors import DiskError, StrewError
from strew.settings.settings import Settings
from strew.store.system.posix import is_local_disk
from strew.store.system.private import make_private_folder
from strew.store.system.room import KeepFree
from strew.store.target.hidden import cut
from strew.tasks import Tasks

_NAME_CHARS_MAX, _NAME_BYTES_MAX = 40, 120
"""Length of the target's name in the name of its folder; a digest makes that unique."""

LOOK_EVERY_S: Final = 0.1
"""How often a command looks whether the one before it has ended."""

SHARED_LOOK_EVERY_S: Final = 0.5
"""Like LOOK_EVERY_S, if the earlier command runs on another machine. All commands that wait then
ask one file server."""


def place_for(settings: Settings, target: Path | None, artifact: ArtifactId) -> Path | None:
    """The folder for the store of a download; None if there is no state folder. It depends only on
    the target, and on the folder above that: containers with one data folder can have different
    disks at the same path."""
    state = state_folder(settings.data)
    if state is None or (target is None and state != settings.data):  # it may have little room
        return None
    name, where = "held", str(artifact)
    if target is not None:
        name, where = target.name, str(target.absolute())
        with contextlib.suppress(OSError):  # the download reports it
            above = target.parent.stat()
            where += f"\0{above.st_dev}\0{above.st_ino}"
    return state / "fetch" / f"{cut(name[:_NAME_CHARS_MAX], _NAME_BYTES_MAX)}-{short_digest(where)}"


@contextmanager
def download_folder(
    place: Path | None,
    data: Path | None = None,
    need_bytes: int = 0,
    *,
    keep_free: KeepFree = None,
) -> Iterator[Path]:
    """The store of one download: at its place, or else a temporary one with this much room.

    It is removed after success. After a failure it stays for the next attempt: it records
    what was written beside the target, or contains it if there is no target. That of attempts that
    nobody resumed is deleted.
    """
    from strew.store.inspection import is_in_use

    if place is None or is_in_use(place):  # `strew get --stay` serves from it
        with temporary_folder(data, need_bytes, keep_free) as folder:
            yield folder / "store"
        return
    try:
        make_private_folder(place)
    except OSError as error:
        raise DiskError(
            f"cannot make {str(place)!r}: {error.strerror}",
            hint="set STREW_DATA to a writable folder",
        ) from None
    yield place
    shutil.rmtree(place, ignore_errors=True)
    _clear(place.parent)


@contextmanager
def without_new_folders(path: Path, *, always: bool = False) -> Iterator[None]:
    """After a failure, or `always`, remove the empty folders that were made on the way to a
    path."""
    path = path.absolute()
    missing = [folder for folder in (path, *path.parents) if not os.path.lexists(folder)]
    try:
        yield
        if not always:
            missing = []
    finally:
        for folder in missing:
            with contextlib.suppress(OSError):
                folder.rmdir()


def _clear(folder: Path) -> None:
    """Delete the stores of downloads that nobody resumed, with what they left beside the target."""
    from strew.store.disk import DiskStore
    from strew.store.target.deletion import ABANDONED_S

    for place in folder.iterdir():
        with contextlib.suppress(OSError, StrewError):
            if place.suffix == ".lock":
                left = Turn(place)
                if left.begin():
                    left.end()
            elif clocks.unix_s() - _used_unix_s(place) > ABANDONED_S:
                store = DiskStore(place)
                try:
                    for stored in store.artifacts():
                        store.drop(stored.artifact)
                finally:
                    store.close()
                shutil.rmtree(place, ignore_errors=True)


def _used_unix_s(place: Path) -> float:
    """When a process last opened a store."""
    return max(path.stat().st_mtime for path in (place, *place.glob("index.sqlite*")))


class Turn:
    """The right to download to a target. `shared` is that among machines, if they share it."""

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._fd = -1
        self.is_ours = path is None
        self.shared: SharedTurn | None = None

    def begin(self) -> bool:
        """Try to take the turn. Returns False while another process has it. Raises OSError."""
        self.is_ours = self._path is None or self._lock(self._path)
        return self.is_ours

    def _lock(self, path: Path) -> bool:
        make_private_folder(path.parent)
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if os.path.samestat(os.fstat(self._fd), os.stat(path)):
                return True
        except (BlockingIOError, FileNotFoundError):  # the last one has deleted it
            pass
        except OSError:
            return True  # a file system without locks
        os.close(self._fd)
        self._fd = -1
        return False

    def end(self) -> None:
        """Let the next process begin; later calls are ignored."""
        if self.shared is not None:
            self.shared.end()
        if self._path is not None and self._fd >= 0:
            self._path.unlink(missing_ok=True)
            os.close(self._fd)
            self._fd = -1


@asynccontextmanager
async def turn_at(place: Path | None, target: Path | None, out: Listener) -> AsyncIterator[Turn]:
    """Wait until no other command downloads to the same target. Without a target, go on without the
    turn."""
    turn = Turn(place.with_name(f"{place.name}.lock") if place is not None else None)
    is_reported = False
    try:
        while not turn.begin() and target is not None:
            if not is_reported:
                out.note("another strew downloads to the same path: waiting for it")
                is_reported = True
            await asyncio.sleep(LOOK_EVERY_S)
    except OSError as error:
        raise DiskError(
            f"cannot lock {str(place)!r}: {error.strerror}",
            hint="set STREW_DATA to a writable folder",
        ) from None
    try:
        async with Tasks() as tasks:
            if target is not None and target.name and not is_local_disk(target.parent):
                turn.shared = SharedTurn(target, _holder_of(place))
                if not turn.shared.begin():
                    out.note("another machine downloads to the same path: waiting for it")
                    while not turn.shared.begin():
                        await asyncio.sleep(SHARED_LOOK_EVERY_S)
                tasks.start(turn.shared.keep())
            yield turn
    finally:
        turn.end()


def boot_id() -> str:
    """A text that only this machine has, until it restarts. Raises OSError without /proc."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


def _holder_of(place: Path | None) -> str:
    """A text that is the same only for processes that take the same lock."""
    with contextlib.suppress(OSError):
        if place is not None and is_local_disk(place.parent):
            folder = place.parent.stat()
            return f"{socket.gethostname()} {boot_id()} {folder.st_dev} {folder.st_ino} {place}"
    return f"{socket.gethostname()} {os.urandom(16).hex()}"
