"""The stage of a merge: a private folder with the entries that are added or replaced, at the paths
that they get. For a single file it is that file."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Collection, Iterator
from functools import partial
from typing import TYPE_CHECKING

from strew.store.merge.change_set import ROOT_INDEX, ChangeSet
from strew.store.merge.metadata import FORMATS, Refused
from strew.store.merge.survey import extents_of, has_holes
from strew.store.merge.tree import ROOT, Tree
from strew.store.system.folders import (
    OWNER_FOLDER,
    flush_folder,
    join,
    opened_folder,
    remove,
    remove_in,
)
from strew.store.system.linking import copy_range, have_same_content, link_or_copy
from strew.store.system.posix import as_refusals, flushes_at_once, sync_file_system
from strew.store.system.room import Room, allocated_bytes
from strew.store.system.signatures import sign
from strew.store.target.hidden import probe_name

if TYPE_CHECKING:
    from strew.content.listing import Entry


def is_reusable(status: os.stat_result) -> bool:
    """Whether a staged file or folder can be written again. Another name of a file may be at the
    target."""
    if stat.S_ISDIR(status.st_mode):
        return status.st_mode & (OWNER_FOLDER | stat.S_ISVTX) == OWNER_FOLDER
    return stat.S_ISREG(status.st_mode) and status.st_mode & 0o600 == 0o600 and status.st_nlink == 1


def prune(stage: Tree, change_set: ChangeSet) -> dict[int, int]:
    """Delete what an interrupted merge has staged, and this one cannot use. Returns the space that
    each remaining file has already, by its index. Their content is not verified."""
    entries, held = change_set.survey.version.entries, {}
    for index, status in (
        _remaining(stage, change_set) if stage.is_tree else [(0, stage.status(""))]
    ):
        if status and status.st_size:
            entry = entries[index]
            size_bytes = min(status.st_size, entry.size_bytes) if has_holes(stage, entry) else 0
            with stage.opened(entry.path, os.O_WRONLY) as fd:
                os.ftruncate(fd, size_bytes)
                held[index] = min(allocated_bytes(os.fstat(fd)), entry.data_bytes)
    return held


def _remaining(stage: Tree, change_set: ChangeSet) -> Iterator[tuple[int, os.stat_result | None]]:
    """Yield the files of a stage that a change set can use, and delete all that it cannot."""
    if not os.listdir(stage.folder("")):
        return
    entries, top, folders = change_set.survey.version.entries, os.fstat(stage.folder("")), [""]
    wanted = {entries[i].path: i for i in change_set.staged if entries[i].kind in ("file", "dir")}
    while folders:
        for name in os.listdir(stage.folder(folder := folders.pop())):
            path, status = join(folder, name), os.lstat(name, dir_fd=stage.folder(folder))
            is_folder = stat.S_ISDIR(status.st_mode)
            if (
                path not in wanted
                or stat.S_IFMT(status.st_mode) != FORMATS[entries[wanted[path]].kind]
                or not is_reusable(status)
                or (status.st_uid, status.st_gid) != (top.st_uid, top.st_gid)
                or (is_folder and (status.st_mode ^ top.st_mode) & stat.S_ISGID)
            ):
                remove_in(stage.folder(folder), name)
            elif is_folder:
                folders.append(path)
            else:
                yield wanted[path], status


def make_folders(stage: Tree, change_set: ChangeSet) -> None:
    """Create the folders that a stage needs. Raises UsageError if the disk refuses a name."""
    for index in change_set.staged:
        if (entry := change_set.survey.version.entries[index]).kind == "dir":
            folder_fd, name = stage.writable_parent_of(entry.path)
            with as_refusals(entry), contextlib.suppress(FileExistsError):
                os.mkdir(name, OWNER_FOLDER, dir_fd=folder_fd)


def link_unchanged(stage: Tree, change_set: ChangeSet) -> set[int]:
    """Find the staged files that the target has under one of their later names, and stage a link to
    that instead, so that it is not replaced. Returns their indexes."""
    survey, version, linked = change_set.survey, change_set.survey.version, set[int]()
    for index in change_set.new:
        if change_set.actions[index] == "add" or (hard := version.entries[index]).kind != "hard":
            continue
        first, status = version.find(hard.target), survey.files.status(hard.path)
        if first in linked or not change_set.is_new(first):
            continue
        if status is None or not stat.S_ISREG(status.st_mode):
            continue
        (old_fd, old), mode = survey.files.parent_of(hard.path), change_set.modes.get(first)
        if not survey.metadata.is_set(old_fd, old, version.entries[first], status, mode):
            continue
        with contextlib.suppress(OSError):  # it is replaced then
            with survey.files.opened(hard.path) as one, stage.opened(hard.target) as other:
                is_same = have_same_content(one, other)
            if is_same:
                (folder_fd, name), new = stage.writable_parent_of(hard.target), probe_name()
                os.link(old, new, src_dir_fd=old_fd, dst_dir_fd=folder_fd, follow_symlinks=False)
                os.rename(new, name, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
                remove_in(folder_fd, new)
                linked.add(first)
    return linked


def complete(stage: Tree, change_set: ChangeSet, room: Room) -> dict[int, Refused]:
    """Give a stage whose files are verified its links, permissions, times and owners, sign its
    files in the survey, and flush it. Returns what could not be set, by the index of the entry.
    Raises UsageError if the disk cannot have an entry, and OSError."""
    survey, version = change_set.survey, change_set.survey.version
    make_folders(stage, change_set)
    kinds: dict[str, list[int]] = {kind: [] for kind in FORMATS}
    for index in change_set.new:
        entry = version.entries[index]
        if entry.kind == "hard" and not change_set.is_new(version.find(entry.target)):
            continue  # its file is at the target
        kinds[entry.kind].append(index)
        if entry.kind in ("link", "hard"):
            folder_fd, name = stage.writable_parent_of(entry.path)
            remove_in(folder_fd, name)
            with as_refusals(entry):
                create(entry, stage.again(), folder_fd, name, room)
    refused: dict[int, Refused] = {}

    def settle(index: int, path: str) -> str:
        entry, (folder_fd, name) = change_set.entry(index), stage.parent_of(path)
        mode, inode = change_set.modes.get(index), 0 if stage.is_tree else stage.inode
        status = os.lstat(name, dir_fd=folder_fd)
        if not survey.metadata.is_set(folder_fd, name, entry, status, mode):
            refused[index] = survey.metadata.set(folder_fd, name, entry, mode, inode)
            status = os.lstat(name, dir_fd=folder_fd)
        if entry.kind == "file":
            sign(survey.signatures, index, status)
            survey.changed_ns = max(survey.changed_ns, status.st_ctime_ns)
        return path

    for index in kinds["link"]:  # first, as sshfs gives the time of a link to what that leads to
        settle(index, version.entries[index].path)
    files = [settle(index, version.entries[index].path) for index in kinds["file"]]
    for index in kinds["hard"]:
        first = version.find((entry := version.entries[index]).target)
        folder_fd, name = stage.parent_of(entry.path)  # on a disk without hard links it is a copy
        survey.metadata.set(folder_fd, name, version.entries[first], change_set.modes.get(first))
        sign(survey.signatures, index, os.lstat(name, dir_fd=folder_fd))
    stage.close()
    folders = [settle(index, version.entries[index].path) for index in reversed(kinds["dir"])]
    if change_set.is_missing:  # what is inside comes first
        folders.append(settle(ROOT_INDEX, ROOT))
    flush(stage, files, folders)
    return refused


def create(entry: Entry, source: Tree, folder_fd: int, name: str, room: Room) -> int:
    """Make a link, another name of a file of `source`, or a copy of the entry's file there. It
    closes `source`. Returns the inode of a copy, and else 0."""
    with contextlib.closing(source):
        admit = partial(room.taking, f"/proc/self/fd/{folder_fd}")
        if entry.kind == "link":
            os.symlink(entry.target, name, dir_fd=folder_fd)
        elif entry.kind == "hard":
            first_fd, first = source.parent_of(entry.target)
            size_bytes = os.lstat(first, dir_fd=first_fd).st_size
            link_or_copy(first_fd, first, folder_fd, name, partial(admit, size_bytes))
        else:
            with admit(entry.data_bytes), source.opened(entry.path) as source_fd:
                fd = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=folder_fd)
                try:
                    os.ftruncate(fd, entry.size_bytes)
                    for offset_bytes, length_bytes in extents_of(entry):
                        copy_range(source_fd, fd, offset_bytes, length_bytes)
                    os.fsync(fd)
                    return os.fstat(fd).st_ino
                finally:
                    os.close(fd)
    return 0


def flush(tree: Tree, files: Collection[str], folders: Collection[str]) -> bool:
    """Bring files and folders to the disk. Returns False if the file system cannot flush folders.
    After an OSError, do not retry."""
    if not flushes_at_once(len(files) + len(folders)):
        with contextlib.suppress(PermissionError):  # a mode shuts out the owner
            for path in files:
                with tree.opened(path) as fd:
                    os.fsync(fd)
            return all(flush_folder(tree.folder(path)) for path in folders)
    try:
        with opened_folder(tree.folder(""), "") as fd:
            sync_file_system(fd)
    except PermissionError:  # syncfs(2) needs a folder that can be read
        os.sync()
    return True


def discard(stage: str) -> None:
    """Delete a stage, and the file beside it that its process locks."""
    remove(stage)
    remove(f"{stage.removesuffix('.part')}.have")
