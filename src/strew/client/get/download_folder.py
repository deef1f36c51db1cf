"""The folder in which a command keeps the store of a download, one command at a time.

It depends on the target only, so that the next attempt finds it and can resume."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Final, Never

from strew import clocks
from strew.client.machine.state_folder import short_digest, state_folder
from strew.client.machine.temp_folder import temporary_folder
from strew.client.output.listener import Listener
from strew.content.digest import ArtifactId
from strew.errors import DiskError, StrewError
from strew.settings.settings import Settings
from strew.store.system.folders import remove_resolved
from strew.store.system.identity import boot_id
from strew.store.system.posix import is_local_disk
from strew.store.system.private import make_private_folder
from strew.store.system.room import KeepFree
from strew.store.target import shared_lock
from strew.store.target.hidden import cut
from strew.store.target.shared_lock import SharedTargetLock
from strew.tasks import Tasks, in_thread

_NAME_CHARS_MAX, _NAME_BYTES_MAX = 40, 120
"""Length of the target's name in the name of its folder; a digest makes that unique."""

LOOK_EVERY_S: Final = 0.1
"""How often a command looks whether the one before it has ended."""

SHARED_LOOK_EVERY_S: Final = 0.5
"""Like LOOK_EVERY_S, if the earlier command runs on another machine. All commands that wait then
ask one file server."""


def store_folder_for(settings: Settings, target: Path | None, artifact: ArtifactId) -> Path | None:
    """The folder for the store of a download; None if there is no state folder. It depends only on
    the target, and on the folder above that: containers with one data folder can have different
    disks at the same path."""
    state = state_folder(settings.data)
    if state is None or (target is None and state != settings.data):  # it may have little space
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
    folder: Path | None,
    data: Path | None = None,
    need_bytes: int = 0,
    *,
    keep_free: KeepFree = None,
) -> Iterator[Path]:
    """The store of one download: in `folder`, or else in a temporary one with this much space.

    It is removed after success. After a failure it stays for the next attempt: it records
    what was written beside the target, or contains it if there is no target. That of attempts that
    nobody resumed is deleted.
    """
    from strew.store.inspection import is_in_use

    if folder is None or is_in_use(folder):  # `strew get --stay` serves from it
        with temporary_folder(data, need_bytes, keep_free) as temporary:
            yield temporary / "store"
        return
    try:
        make_private_folder(folder)
    except OSError as error:
        raise DiskError(
            f"cannot make {str(folder)!r}: {error.strerror}",
            hint="set STREW_DATA to a writable folder",
        ) from None
    yield folder
    with contextlib.suppress(OSError):
        remove_resolved(folder)
    _clear(folder.parent)


def _clear(parent: Path) -> None:
    """Delete the stores of downloads that nobody resumed, with what they left beside the target."""
    from strew.store.disk import DiskStore
    from strew.store.target.deletion import ABANDONED_S

    for folder in parent.iterdir():
        with contextlib.suppress(OSError, StrewError):
            if folder.suffix == ".lock":
                left = TargetLock(folder)
                if left.begin():
                    left.end()
            elif clocks.unix_s() - _used_unix_s(folder) > ABANDONED_S:
                store = DiskStore(folder)
                try:
                    for stored in store.artifacts():
                        store.drop(stored.artifact)
                finally:
                    store.close()
                remove_resolved(folder)


def _used_unix_s(folder: Path) -> float:
    """When a process last opened a store."""
    return max(path.stat().st_mtime for path in (folder, *folder.glob("index.sqlite*")))


class TargetLock:
    """The right to download to a target. `shared` is that among machines, if they share it."""

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._fd = -1
        self.is_ours = path is None
        self.shared: SharedTargetLock | None = None

    def begin(self) -> bool:
        """Try to take the lock. Returns False while another process has it. Raises OSError."""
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
async def target_lock(
    folder: Path | None, target: Path | None, out: Listener
) -> AsyncIterator[TargetLock]:
    """Wait until no other command downloads to the same target. Without a target, go on without the
    lock."""
    lock = TargetLock(folder.with_name(f"{folder.name}.lock") if folder is not None else None)
    is_reported = False
    try:
        while not lock.begin() and target is not None:
            if not is_reported:
                out.note("another strew downloads to the same path: waiting for it")
                is_reported = True
            await asyncio.sleep(LOOK_EVERY_S)
    except OSError as error:
        raise DiskError(
            f"cannot lock {str(folder)!r}: {error.strerror}",
            hint="set STREW_DATA to a writable folder",
        ) from None
    try:
        async with Tasks() as tasks:
            if target is not None and target.name and not is_local_disk(target.parent):
                lock.shared = SharedTargetLock(target, _holder_of(folder))
                if not lock.shared.begin():
                    out.note("another machine downloads to the same path: waiting for it")
                    while not lock.shared.begin():
                        await asyncio.sleep(SHARED_LOOK_EVERY_S)
                tasks.start(_keep(lock.shared))
            yield lock
    finally:
        lock.end()


async def _keep(lock: SharedTargetLock) -> Never:
    while True:
        await asyncio.sleep(shared_lock.TOUCH_EVERY_S)
        await in_thread(lock.touch)


def _holder_of(folder: Path | None) -> str:
    """A text that is the same only for processes that take the same lock."""
    with contextlib.suppress(OSError):
        if folder is not None and is_local_disk(folder.parent):
            above = folder.parent.stat()
            return f"{socket.gethostname()} {boot_id()} {above.st_dev} {above.st_ino} {folder}"
    return f"{socket.gethostname()} {os.urandom(16).hex()}"
