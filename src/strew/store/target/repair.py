"""Repairs a complete artifact in place, and keeps a copy of what users edited there.

A repair locks the file or folder, because a file that is half repaired would look edited to other
processes. For the same reason it keeps the times of files until it ends."""

import contextlib
import errno
import os
import stat
from collections.abc import Iterator
from functools import partial

from strew.content.listing import Entry
from strew.errors import DiskError
from strew.store.chunks.copy import LocalCopy
from strew.store.chunks.states import CopyEvent, CopyState
from strew.store.system.folders import (
    OPEN_SAFELY,
    exchange,
    folder_of,
    give_open_mode,
    give_time,
    is_kept,
    unlocked,
)
from strew.store.system.linking import copy_file
from strew.store.system.posix import as_disk_errors
from strew.store.system.signatures import SIGNATURE_WORDS, doubt
from strew.store.target import hidden, shape
from strew.store.target.changes import Changes, Ownership
from strew.store.target.locks import excluded, is_lock_of, lock
from strew.store.target.mark import mark_at

_TIME_NS_MAX = (1 << 63) - 1
"""The largest positive time in a signature. Larger values are times before 1970."""


def begin(copy: LocalCopy) -> None:
    """Make a complete copy writable, for chunks that are downloaded again. Raises DiskError if
    there is no room, or a file cannot be written."""
    copy.placement.close_files()
    if copy.repair_lock < 0:  # a repair that goes on keeps its lock
        copy.repair_lock = lock(copy.root)
    placement = copy.placement
    # first: each attempt that is refused later would leave one more copy of the edited files
    with as_disk_errors("repair", copy.root), placement.admitting(copy.manifest, copy.lacks):
        pass
    if copy.state is not CopyState.REPAIRING:  # otherwise these are changes by the repair itself
        try:
            _keep_edited(copy)
        except DiskError:
            placement.release_space()
            raise
    created: dict[str, int] = {}

    def create_deleted(index: int, entry: Entry, folder_fd: int) -> bool:
        assert copy.signatures is not None
        time_ns = copy.signatures[index * SIGNATURE_WORDS]
        if copy.kind != "held" and time_ns <= _TIME_NS_MAX:
            inode = _create_again(folder_fd, entry, time_ns)
            if inode:
                created[entry.path] = inode
        return False

    with as_disk_errors("repair", copy.root):
        copy.notes += shape.make_writable(
            placement, copy.manifest, create_deleted, keeps_stricter=True
        )
        if placement.promise is not None:
            placement.promise.left_bytes = placement.unallocated_bytes(copy.manifest, copy.lacks)
    _amend_mark(copy, created)
    copy.advance(CopyEvent.REPAIR_BEGUN)


def touch_rewritten(copy: LocalCopy) -> None:
    """Give repaired files a new time, and let them count as changed: users may have edited them
    meanwhile. Raises OSError if a file cannot be opened."""
    for index in copy.rewritten:
        if copy.signatures is not None:
            doubt(copy.signatures, index)
        file = copy.placement.acquire(copy.manifest, index)
        try:
            is_kept(partial(os.utime, file.fd))
        finally:
            copy.placement.release(file)


def require_unedited(copy: LocalCopy) -> None:
    """Hash the files that changed during a repair. Raises DiskError if users edited them: a copy of
    those files is kept, and their chunks are missing."""
    if copy.recheck_changed_files():
        _keep_edited(copy)
        raise DiskError(
            f"files of {copy.root!r} were edited during their repair", hint="it is tried again"
        )


def edited_files(copy: LocalCopy) -> tuple[str, ...]:
    """The paths of the installed files that users have edited; see `DiskStore.edited`."""
    if copy.kind == "held" or _is_locked(copy.root):
        return ()
    return tuple(
        entry.path
        for entry, verdict in _verdicts(copy)
        if entry.kind == "file" and verdict is Ownership.USERS
    )


def damaged_files(copy: LocalCopy) -> tuple[str, ...]:
    """The paths of the files and links that are missing or differ; see `DiskStore.damaged`."""
    verdicts = _verdicts(copy, is_for_report=True)
    intact = {entry.path for entry, verdict in verdicts if verdict is Ownership.OURS}
    entries = copy.manifest.entries
    return tuple(each.path for each in entries if each.kind != "dir" and each.path not in intact)


def _verdicts(copy: LocalCopy, *, is_for_report: bool = False) -> Iterator[tuple[Entry, Ownership]]:
    """The verdict on what is at the path of each file and link of the artifact, if anything is."""
    changes, manifest = Changes.from_copy(copy), copy.manifest
    changes.is_for_report = is_for_report
    for index, entry in enumerate(manifest.entries):
        if entry.kind == "dir":
            continue
        try:
            status = copy.placement.stat(entry.path)
            is_link = stat.S_ISLNK(status.st_mode)
            link_target = copy.placement.link_target(entry.path) if is_link else ""
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
                yield entry, Ownership.UNREADABLE
            continue
        path = entry.path if manifest.is_tree else ""
        if entry.kind == "link" and link_target == entry.target:
            yield entry, Ownership.OURS
        elif copy.state is CopyState.REPAIRING and entry.kind == "file" and copy.lacks(index):
            verdict = changes.judge_content(path, status)  # the repair has kept or set its time
            yield entry, Ownership.USERS if verdict is Ownership.CUT_OFF else verdict
        else:
            yield entry, changes.judge(path, status, link_target)


def _keep_edited(copy: LocalCopy) -> None:
    """Keep files and links that users edited, before a repair overwrites them. What has another
    type than was published is moved aside by `shape.make_writable`. Raises DiskError if a copy
    cannot be written."""
    if copy.kind == "held":
        return
    edited = [
        entry
        for entry, verdict in _verdicts(copy)
        if verdict in (Ownership.USERS, Ownership.UNREADABLE) and not _is_second_name(copy, entry)
    ]
    placement = copy.placement
    with as_disk_errors("keep copies of the edits in", copy.root):
        size_bytes = sum(placement.stat(entry.path).st_size for entry in edited)
        with placement.room.taking(placement.folder, size_bytes):
            _copy_aside(copy, edited)
    copy.placement.close_files()
    copy.lose_missing_files(entry.path for entry in edited if entry.kind == "file")
    if copy.repair_lock >= 0 and not is_lock_of(copy.repair_lock, copy.root):
        os.close(copy.repair_lock)  # the locked file was moved aside
        copy.repair_lock = -1
        copy.repair_lock = lock(copy.root)


def _copy_aside(copy: LocalCopy, edited: list[Entry]) -> None:
    for entry in edited:
        with (
            as_disk_errors("keep a copy of", f"{copy.root}/{entry.path}"),
            copy.placement.folder_of(entry.path) as (folder_fd, name),
            # the folder around a single file is the user's
            unlocked(folder_fd) if copy.manifest.is_tree else contextlib.nullcontext(),
        ):
            if entry.kind == "link":
                if aside := _keep_link(folder_fd, name):
                    copy.note(
                        f"the link {entry.path!r} was changed here: {aside!r} leads there now"
                    )
            elif aside := _keep_file(folder_fd, name):
                copy.note(
                    f"{entry.path!r} was edited here: the edited file was moved to {aside!r} next "
                    "to it"
                )


def _is_second_name(copy: LocalCopy, entry: Entry) -> bool:
    try:
        return entry.kind == "hard" and copy.placement.is_same_file(entry.path, entry.target)
    except OSError:
        return False


def _keep_link(folder_fd: int, name: str) -> str:
    """Copy a link to a free name, and return that; empty for other types."""
    if not stat.S_ISLNK(os.stat(name, dir_fd=folder_fd, follow_symlinks=False).st_mode):
        return ""
    aside = hidden.free_aside(folder_fd, name)
    os.symlink(os.readlink(name, dir_fd=folder_fd), aside, dir_fd=folder_fd)
    return aside


def _keep_file(folder_fd: int, name: str) -> str:
    """Copy a regular file to a free name, and return that; empty for other types.

    If the file has other names, the copy is repaired instead: what a user linked here stays as it
    is. A file that the disk cannot read is moved."""
    status = os.stat(name, dir_fd=folder_fd, follow_symlinks=False)
    if not stat.S_ISREG(status.st_mode):
        return ""
    aside = hidden.free_aside(folder_fd, name)
    try:
        copy_file(folder_fd, name, folder_fd, aside)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        os.rename(name, aside, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
        return aside
    if status.st_nlink > 1:
        exchange(folder_fd, aside, name)
    # a repair keeps the time, but a user may move the copy back, which has the same
    is_kept(lambda: os.utime(name, dir_fd=folder_fd, follow_symlinks=False))
    return aside


def _create_again(folder_fd: int, entry: Entry, time_ns: int) -> int:
    """Create a file that a user deleted, with the time that it had. Returns its inode; 0 if there
    is one."""
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | OPEN_SAFELY
    try:
        fd = os.open(entry.path.rpartition("/")[2], flags, 0o600, dir_fd=folder_fd)
    except FileExistsError:
        return 0
    try:
        give_open_mode(fd, entry.mode & 0o777 | 0o600)  # a stricter one would pass for the user's
        give_time(fd, time_ns)
        return os.fstat(fd).st_ino
    finally:
        os.close(fd)


def _amend_mark(copy: LocalCopy, created: dict[str, int]) -> None:
    """Let the mark ignore ctimes until the repair ends, and add the files that were created again,
    given with their inodes. Otherwise its files would count as edited after an interruption."""
    if copy.is_cached or not (mark := mark_at(copy.root)):
        return
    mark.record = mark.record._replace(changed_ns=str(_TIME_NS_MAX))
    with contextlib.suppress(OSError), folder_of(copy.root) as (folder_fd, name):
        for path, inode in created.items():
            status = copy.placement.stat(path)
            if status.st_ino == inode:
                mark.accept(path, status)
        mark.write(folder_fd, name, name)


def is_under_repair(root: str) -> bool:
    """Whether a repair of the copy at a path has begun, and has not ended."""
    mark = mark_at(root)
    return mark is not None and mark.record.changed_ns == str(_TIME_NS_MAX)


def _is_locked(root: str) -> bool:
    try:
        with excluded(root, 0.0):
            return False
    except DiskError:
        return True
