"""Lets one copy at a time change a target. Hosts may share a disk, or be the same machine.

The stage and its locked file have the names of a download's `.part` and `.have`. So whatever cleans
up after downloads also deletes those of a killed host, and leaves those of a running one."""

import contextlib
import fcntl
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from strew.client.copy.login.channel import Channel
from strew.errors import DiskError
from strew.store.merge.staging import discard
from strew.store.merge.target_paths import TargetPaths
from strew.store.merge.tree import Tree
from strew.store.system.folders import OPEN_FOLDER, OPEN_SAFELY, OWNER_FOLDER, folder_of, remove
from strew.store.system.posix import is_local_disk
from strew.store.target import hidden
from strew.store.target.locks import is_lock_of
from strew.store.target.shared_lock import SharedTargetLock

_LOOK_EVERY_S: Final = 0.2


def stage_of(place: TargetPaths, suffix: str = "part") -> str:
    """The path of the stage. Each user has one, as nobody can delete another's."""
    folder, name = os.path.split(place.anchor)
    return os.path.join(folder, hidden.of_artifact(name, f"{os.geteuid():x}", suffix))


@contextlib.contextmanager
def locked(place: TargetPaths, channel: Channel) -> Iterator[None]:
    """Wait for the other copies to a target. The stage is missing when the context begins, and when
    it has ended. Raises OSError if no file can be created there."""
    folder, path = os.path.dirname(place.anchor), stage_of(place, "have")
    with contextlib.ExitStack() as stack:
        if not is_local_disk(folder):
            shared = SharedTargetLock(Path(folder, place.name), os.urandom(16).hex())
            stack.callback(shared.end)
            while not shared.begin():
                _pause(channel)
            channel.on_beat = shared.touch
        while (fd := _lock(path)) < 0:
            _pause(channel)
        stack.callback(os.close, fd)
        try:
            remove(stage_of(place))
            yield
        finally:
            if is_lock_of(fd, path):  # otherwise the merge has deleted both
                discard(stage_of(place))


@contextlib.contextmanager
def new_stage(place: TargetPaths, *, is_tree: bool) -> Iterator[Tree]:
    """Create the stage. It stays open, so that nothing else can get its inode. Raises OSError."""
    with folder_of(path := stage_of(place)) as (folder_fd, name):
        if is_tree:
            os.mkdir(name, OWNER_FOLDER, dir_fd=folder_fd)
        flags = OPEN_FOLDER if is_tree else os.O_CREAT | os.O_EXCL
        fd = _own(os.open(name, flags, 0o600, dir_fd=folder_fd), path)
    try:
        yield Tree(path, is_tree=is_tree, inode=os.fstat(fd).st_ino)
    finally:
        os.close(fd)


def _own(fd: int, path: str) -> int:
    """Return a descriptor, unless another user has put that file there. Raises DiskError."""
    with folder_of(path) as (folder_fd, _):
        if hidden.is_own(folder_fd, os.fstat(fd)):
            return fd
    os.close(fd)
    raise DiskError(f"cannot use {path!r}: it belongs to another user", hint="have it removed")


def _pause(channel: Channel) -> None:
    channel.step()
    time.sleep(_LOOK_EVERY_S)


def _lock(path: str) -> int:
    """Lock a file, and return its descriptor; -1 while another process has it."""
    with folder_of(path) as (folder_fd, name):
        fd = _own(
            os.open(name, os.O_RDWR | os.O_CREAT | OPEN_SAFELY, 0o600, dir_fd=folder_fd), path
        )
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if is_lock_of(fd, path):
            return fd
    except BlockingIOError:
        pass
    except OSError:
        return fd  # the file system has no locks
    os.close(fd)
    return -1
