"""Lets one copy at a time change a target. Hosts may share a disk, or be the same machine.

The stage and its locked file have the names of a download's `.part` and `.have`. So whatever cleans
up after downloads also deletes those of an interrupted copy, and leaves those of a running one."""

import contextlib
import fcntl
import os
import stat
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from strew.client.copy.login.channel import Channel, NodeWanted
from strew.errors import DiskError
from strew.store.merge.staging import discard, is_reusable
from strew.store.merge.target_paths import TargetPaths
from strew.store.merge.tree import Tree
from strew.store.system.folders import (
    OPEN_FOLDER,
    OPEN_SAFELY,
    OWNER_FOLDER,
    folder_of,
    give_open_mode,
    inherited,
    kind_in,
    opened_folder,
    remove,
    remove_in,
)
from strew.store.system.posix import is_local_disk
from strew.store.target import hidden
from strew.store.target.locks import is_lock_of
from strew.store.target.shared_lock import SharedTargetLock

_LOOK_EVERY_S: Final = 0.2

_INTERRUPTIONS: Final = (EOFError, BrokenPipeError, SystemExit, FileNotFoundError)
"""The sender has gone, a signal has come, or a folder of the target was removed. After another
error, a stage may fill the disk, or have bytes that have not reached it."""


def stage_of(place: TargetPaths, suffix: str = "part") -> str:
    """The path of the stage. Each user has one, as nobody can delete another's."""
    folder, name = os.path.split(place.anchor)
    return os.path.join(folder, hidden.of_artifact(name, f"{os.geteuid():x}", suffix))


@contextlib.contextmanager
def locked(place: TargetPaths, channel: Channel) -> Iterator[None]:
    """Wait for the other copies to a target. The stage is deleted if the context ends without an
    error. Raises OSError if no file can be created there."""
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
            yield
            if is_lock_of(fd, path):  # otherwise the merge has deleted both
                discard(stage_of(place))
        finally:
            if is_lock_of(fd, path) and not os.path.lexists(stage_of(place)):
                remove(path)


@contextlib.contextmanager
def opened_stage(place: TargetPaths, channel: Channel, *, is_tree: bool) -> Iterator[Tree]:
    """Create the stage, or open that of an interrupted copy. It stays open, so that nothing else
    can get its inode. If this copy is interrupted too, it is left for the next. Raises OSError."""
    with folder_of(path := stage_of(place)) as (folder_fd, name):
        if not (resumes := _can_resume(folder_fd, name, is_tree=is_tree)):
            remove_in(folder_fd, name)
            if is_tree:
                os.mkdir(name, OWNER_FOLDER, dir_fd=folder_fd)
        flags = OPEN_FOLDER if is_tree else OPEN_SAFELY if resumes else os.O_CREAT | os.O_EXCL
        fd = _own(os.open(name, flags, 0o600, dir_fd=folder_fd), path)
    try:
        status = os.fstat(fd)
        if resumes:  # it may have got its final permissions
            give_open_mode(fd, OWNER_FOLDER | status.st_mode & stat.S_ISGID if is_tree else 0o600)
        yield Tree(path, is_tree=is_tree, inode=status.st_ino)
    except BaseException as error:
        is_useful = resumes or (channel.fetched_bytes and not isinstance(error, NodeWanted))
        if not (is_useful and isinstance(error, (*_INTERRUPTIONS, NodeWanted))):
            remove(path)
        raise
    finally:
        os.close(fd)


def _can_resume(folder_fd: int, name: str, *, is_tree: bool) -> bool:
    """Whether this user has left a stage that gives its files what a new one would."""
    if kind_in(folder_fd, name) != ("dir" if is_tree else "file"):
        return False
    status = os.lstat(name, dir_fd=folder_fd)
    if not (is_reusable(status) and hidden.is_own(folder_fd, status)):
        return False
    if not is_tree:
        return True
    with opened_folder(folder_fd, name) as fd:
        return inherited(fd) == inherited(folder_fd)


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
