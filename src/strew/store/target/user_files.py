"""Separates a user's files from strew's in an installed folder: they go on into the next version,
and stay when the folder is deleted.

They are hard-linked into the new folder before it replaces the old one. So they remain the same
files: a program that has one open can continue to write, and they are never missing. If the new
version has something of the same name, the user's file is kept beside it under another name
(`hidden.asides`). Files that cannot be linked are moved right after the swap."""

import contextlib
import errno
import itertools
import os
import stat
from collections.abc import Callable, Container

from strew.content.manifest import Manifest
from strew.store.system.folders import (
    OPEN_SAFELY,
    OWNER_FOLDER,
    chmod_in,
    folder_of,
    give_open_mode,
    join,
    kind_in,
    opened_folder,
    remove_empty,
    unlocked,
    walk,
)
from strew.store.system.linking import have_same_content
from strew.store.target import hidden
from strew.store.target.changes import Changes
from strew.store.target.mark import Mark, mark_at, remove_mark


class UserFiles:
    """Transfers a user's files from an open folder to its open next version.

    `left`: paths that the last pass could not transfer. `asides`: new paths of those that got
    another name."""

    def __init__(self, old_fd: int, new_fd: int) -> None:
        self.left: list[str] = []
        self.asides: dict[str, str] = {}
        self._old_fd = old_fd
        self._new_fd = new_fd
        self._is_moving = False
        self._transferred: set[tuple[str, int]] = set()
        """Old path and inode: a file may have several names."""
        self._folders = {"": ""}
        """New paths by old ones."""
        self._modes: dict[str, int] = {}
        """Modes that folders of the new version get after a pass."""

    def link(self, changes: Changes, *, has_shared: bool) -> None:
        """Link the user's files into the next version, before the swap. `has_shared` says that the
        versions have files in common. Raises OSError if the old folder cannot be read."""
        self._transfer_all(changes, has_shared=has_shared)

    def move(self, changes: Changes) -> None:
        """After the swap, move the user's files that came meanwhile or cannot be linked. It ends
        with `unlink_transferred`. Raises OSError if the old folder cannot be changed."""
        self._is_moving = True
        for _ in range(2):  # a disk may answer at the second try
            try:
                self._transfer_all(changes, has_shared=False)
            except OSError:
                self.left.append(".")
            if not self.left:
                break
        self.unlink_transferred(changes)

    def unlink_transferred(self, changes: Changes) -> None:
        """Remove from the old folder what is in the new one now. Raises OSError if a file cannot be
        deleted."""
        if len(self._folders) == 1 and not self._transferred:
            return
        with unlocked(self._old_fd):
            for folder_fd, entry, path in walk(self._old_fd, unlocks=True):
                with contextlib.suppress(FileNotFoundError):
                    if entry.is_dir(follow_symlinks=False):
                        if path in self._folders and not changes.is_ours(
                            folder_fd, entry.name, path
                        ):
                            remove_empty(folder_fd, entry.name)
                    elif (path, entry.stat(follow_symlinks=False).st_ino) in self._transferred:
                        os.unlink(entry.name, dir_fd=folder_fd)

    def _transfer_all(self, changes: Changes, *, has_shared: bool) -> None:
        self.left = []
        listed, inodes = "/", dict[str, int]()
        try:
            for folder_fd, entry, path in walk(self._old_fd, on_error=self.left.append):
                try:
                    if entry.is_dir(follow_symlinks=False):
                        if not changes.is_ours(folder_fd, entry.name, path):
                            self._new_folder(path)
                        continue
                    if has_shared and (parent := path.rpartition("/")[0]) != listed:
                        listed, inodes = parent, self._new_inodes(parent)
                    is_shared = inodes.get(entry.name) == entry.inode()  # saves a stat(2)
                    if not is_shared and not changes.is_ours(folder_fd, entry.name, path):
                        self._transfer_file(folder_fd, entry.name, path)
                except OSError:
                    self.left.append(path)
        finally:
            self._restore_modes()

    def _transfer_file(self, old_fd: int, name: str, path: str) -> None:
        status = os.stat(name, dir_fd=old_fd, follow_symlinks=False)
        if (path, status.st_ino) in self._transferred:
            return
        folder = self._new_folder(path.rpartition("/")[0])
        with opened_folder(self._new_fd, folder) as new_fd:
            if _are_equal(old_fd, new_fd, name):  # as one that shares a chunk with an edited file
                self._transferred.add((path, status.st_ino))
                return
            names = itertools.chain([name], hidden.asides(name))
            new_name = next(free for free in names if self._put(old_fd, name, new_fd, free, status))
        self._transferred.add((path, status.st_ino))
        if new_name != name:
            self.asides[path] = join(folder, new_name)

    def _put(
        self, old_fd: int, name: str, new_fd: int, new_name: str, status: os.stat_result
    ) -> bool:
        """Link or move a file; False if another file has the new name."""
        with contextlib.suppress(FileNotFoundError):
            return os.path.samestat(os.stat(new_name, dir_fd=new_fd, follow_symlinks=False), status)
        try:
            os.link(name, new_name, src_dir_fd=old_fd, dst_dir_fd=new_fd, follow_symlinks=False)
        except FileExistsError:
            return False
        except OSError:
            if not self._is_moving:
                raise
            with unlocked(old_fd):
                os.rename(name, new_name, src_dir_fd=old_fd, dst_dir_fd=new_fd)
        return True

    def _new_inodes(self, path: str) -> dict[str, int]:
        """By name, the inodes in a folder of the new version; empty if it has no such folder."""
        try:
            with opened_folder(self._new_fd, path) as folder_fd, os.scandir(folder_fd) as entries:
                return {entry.name: entry.inode() for entry in entries}
        except OSError:
            return {}

    def _new_folder(self, path: str) -> str:
        """The folder in the new version that corresponds to an old one, made writable. One that is
        missing is created with the owner and mode of the old one."""
        if path in self._folders:
            self._unlock(self._folders[path])
            return self._folders[path]
        parent, _, name = path.rpartition("/")
        new_parent = self._new_folder(parent)
        with opened_folder(self._new_fd, new_parent) as parent_fd:
            names = itertools.chain([name], hidden.asides(name))
            new_name = next(free for free in names if kind_in(parent_fd, free) in ("", "dir"))
            folder = join(new_parent, new_name)
            if not kind_in(parent_fd, new_name):
                with opened_folder(self._old_fd, path) as old_fd:
                    old = os.fstat(old_fd)
                os.mkdir(new_name, OWNER_FOLDER, dir_fd=parent_fd)
                self._modes[folder] = stat.S_IMODE(old.st_mode)
                if new_name != name:
                    self.asides[path] = folder
                made = os.stat(new_name, dir_fd=parent_fd, follow_symlinks=False)
                if (made.st_uid, made.st_gid) != (owner := (old.st_uid, old.st_gid)):
                    os.chown(new_name, *owner, dir_fd=parent_fd, follow_symlinks=False)
        self._folders[path] = folder
        self._unlock(folder)
        return folder

    def _unlock(self, folder: str) -> None:
        if folder in self._modes:
            return
        status = os.stat(folder or ".", dir_fd=self._new_fd, follow_symlinks=False)
        mode = stat.S_IMODE(status.st_mode)
        if mode & OWNER_FOLDER != OWNER_FOLDER and status.st_uid == os.geteuid():
            self._modes[folder] = mode
            self._set_mode(folder, mode | OWNER_FOLDER)

    def _restore_modes(self) -> None:
        while self._modes:  # a folder comes after those in it
            with contextlib.suppress(OSError):
                self._set_mode(*self._modes.popitem())

    def _set_mode(self, folder: str, mode: int) -> None:
        parent, _, name = folder.rpartition("/")
        with opened_folder(self._new_fd, parent) as parent_fd:
            chmod_in(parent_fd, name or ".", mode)


def _are_equal(old_fd: int, new_fd: int, name: str) -> bool:
    """Whether two folders have a regular file of this name with the same content."""
    if not kind_in(old_fd, name) == kind_in(new_fd, name) == "file":
        return False
    with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
        fds = []
        for folder_fd in (old_fd, new_fd):
            fds.append(os.open(name, os.O_RDONLY | OPEN_SAFELY, dir_fd=folder_fd))
            stack.callback(os.close, fds[-1])
        return have_same_content(*fds)
    return False


def delete_ours(
    folder_fd: int,
    changes: Changes,
    is_over: Callable[[], bool] = lambda: False,
    shared: Container[int] = (),
) -> None:
    """Delete strew's files from an open folder, and its folders that are empty then.

    `shared` has the inodes of files that the next version has too, with all edits; they are
    deleted without a look. Raises OSError if a file cannot be deleted, and InterruptedError if
    `is_over` returns true."""
    if (mode := stat.S_IMODE(os.fstat(folder_fd).st_mode)) & OWNER_FOLDER != OWNER_FOLDER:
        give_open_mode(folder_fd, mode | OWNER_FOLDER)
    for parent_fd, entry, path in walk(folder_fd, unlocks=True):
        if is_over():
            raise InterruptedError
        try:
            if entry.is_dir(follow_symlinks=False):
                if changes.is_ours(parent_fd, entry.name, path):
                    remove_empty(parent_fd, entry.name)
            elif entry.inode() in shared or changes.is_ours(parent_fd, entry.name, path):
                os.unlink(entry.name, dir_fd=parent_fd)
        except FileNotFoundError:
            continue


def delete_installed(folder_fd: int, name: str, changes: Changes) -> tuple[str, ...]:
    """Delete an installed file or folder, except what is a user's. Returns the paths of that.
    Raises OSError if a file cannot be deleted.

    A folder without files of users loses its name first, so that no program and no later start
    finds a part of the version there."""
    inode = os.stat(name, dir_fd=folder_fd, follow_symlinks=False).st_ino
    left = changes.users_paths(folder_fd, name)  # first: chunks span files
    doomed = name
    if changes and not left and kind_in(folder_fd, name) == "dir":
        old = hidden.of_inode(name, inode, hidden.OLD)
        try:
            os.rename(name, old, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
            doomed = old
        except OSError as error:  # a mount point, a lower layer of overlayfs, or a full disk
            if error.errno == errno.EIO:  # the next attempt may succeed
                raise
    if changes:
        delete_ours_at(folder_fd, doomed, changes.by_mark_only())
    if kind_in(folder_fd, doomed):
        if doomed != name:  # a user has added a file just now
            back = hidden.free_aside(folder_fd, name) if kind_in(folder_fd, name) else name
            os.rename(doomed, back, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
        return tuple(path or name for path in left) or (name,)
    remove_mark(folder_fd, name, inode)
    return ()


def delete_ours_at(folder_fd: int, name: str, changes: Changes) -> None:
    """Delete a file if it is strew's, or a folder as far as it is. Raises OSError if a file cannot
    be deleted."""
    if kind_in(folder_fd, name) == "dir":
        with opened_folder(folder_fd, name) as root_fd:
            delete_ours(root_fd, changes)
        remove_empty(folder_fd, name)
    elif changes.is_ours(folder_fd, name, ""):
        os.unlink(name, dir_fd=folder_fd)


def delete_links_in_part(part_fd: int, manifest: Manifest) -> None:
    """Delete what an earlier attempt to swap has linked into a download. Users may have replaced or
    deleted these files since. Raises OSError if a file cannot be deleted."""
    with unlocked(part_fd):
        for parent_fd, entry, path in walk(part_fd, unlocks=True):
            if not _has_path(manifest, path):
                remove = os.rmdir if entry.is_dir(follow_symlinks=False) else os.unlink
                remove(entry.name, dir_fd=parent_fd)


def has_other_version(root: str, manifest: Manifest, former: Manifest | None) -> bool:
    """Whether strew installed something in the folder at `root` that is not in this artifact.
    `former`: what is installed there according to the index. Raises OSError if the folder cannot be
    read."""
    changes = Changes(mark_at(root))
    if not changes or not manifest.is_tree:
        return False
    with folder_of(root) as (folder_fd, name), opened_folder(folder_fd, name) as root_fd:
        return any(
            (former is not None and _has_path(former, path))
            or changes.is_ours(parent_fd, entry.name, path)
            for parent_fd, entry, path in walk(root_fd)
            if not _has_path(manifest, path)
        )


def mark_as_found(root: str) -> None:
    """Record that strew found the artifact at this path and did not install it: the next version
    moves it aside."""
    with contextlib.suppress(OSError), folder_of(root) as (folder_fd, name):
        if Mark.read(folder_fd, name, name) is None:
            Mark().write(folder_fd, name, name)


def _has_path(manifest: Manifest, path: str) -> bool:
    try:
        manifest.find(path)
    except KeyError:
        return False
    return True
