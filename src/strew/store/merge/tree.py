"""Reaches the entries of a version below a target or a stage, without following links."""

from __future__ import annotations

import contextlib
import errno
import os
import stat
from collections.abc import Iterator

from strew.errors import DiskError
from strew.store.system.folders import (
    NOT_THERE,
    OPEN_SAFELY,
    OWNER_FOLDER,
    OpenFolders,
    give_mode,
    open_folder,
    opened_folder,
)
from strew.store.system.posix import disk_error

ROOT = "."
"""The path of a folder itself."""


class Tree:
    """The folder or the single file at `root`. Folders stay open until `close`, after which it can
    be used again. Its methods raise OSError if a folder cannot be opened."""

    def __init__(self, root: str, *, is_tree: bool, inode: int = 0) -> None:
        """With `inode`, nothing else is opened that another user may have given that name."""
        self.inode = inode
        self.root, self.is_tree = root, is_tree
        self._top, self._name = (root, "") if is_tree else os.path.split(root)
        self._folders: OpenFolders | None = None
        self._unlocked: str | None = None
        self._modes: dict[str, int] = {}

    def again(self) -> Tree:
        """The same with open folders of its own."""
        return Tree(self.root, is_tree=self.is_tree, inode=self.inode)

    def folder(self, path: str) -> int:
        """An open folder, good until the next call; '' is the top."""
        if self._folders is None:
            self._folders = OpenFolders(
                with_inode(open_folder(self._top, is_listed=False), self.inode * self.is_tree)
            )
        try:
            return self._folders.open(path)
        except OSError as error:
            self.locate(error, path)
            raise

    def locate(self, error: OSError, path: str) -> None:
        """Give an error the whole path of an entry for `naming_paths`, unless it has one."""
        if self.is_tree and not str(error.filename).startswith(f"{self.root}/"):
            error.filename = f"{self.root}/{path}"

    def parent_of(self, path: str) -> tuple[int, str]:
        """The open folder of an entry, good until the next call, and the name in it."""
        folder, _, name = path.rpartition("/")
        return self.folder(folder), self._name or name

    def writable_parent_of(self, path: str) -> tuple[int, str]:
        """Like `parent_of`, and a read-only folder of this user is writable until `close`."""
        (folder_fd, name), folder = self.parent_of(path), path.rpartition("/")[0]
        if folder != self._unlocked and not self._name:
            self._unlocked, status = folder, os.fstat(folder_fd)
            if status.st_mode & OWNER_FOLDER != OWNER_FOLDER and status.st_uid == os.geteuid():
                self._modes[folder] = stat.S_IMODE(status.st_mode)
                give_mode(folder_fd, ".", self._modes[folder] | OWNER_FOLDER)
        return folder_fd, name

    def status(self, path: str) -> os.stat_result | None:
        """lstat(2) of an entry; None if nothing is there, or a link is on the way."""
        try:
            folder_fd, name = self.parent_of(path)
            return os.stat(name, dir_fd=folder_fd, follow_symlinks=False)
        except OSError as error:
            if error.errno not in NOT_THERE:
                raise
            return None

    def names(self, path: str) -> list[str]:
        """The names in a folder. Raises PermissionError if this user may only search it."""
        with opened_folder(self.folder(path), "") as folder_fd:
            return os.listdir(folder_fd)

    def link_target(self, path: str) -> str:
        """readlink(2) of an entry."""
        folder_fd, name = self.parent_of(path)
        return os.readlink(name, dir_fd=folder_fd)

    def open(self, path: str, flags: int = os.O_RDONLY) -> int:
        """Open a file. One that is created is private. The caller must close the descriptor."""
        folder_fd, name = self.parent_of(path)
        fd = os.open(name, flags | OPEN_SAFELY, 0o600, dir_fd=folder_fd)
        return fd if self.is_tree else with_inode(fd, self.inode)

    @contextlib.contextmanager
    def opened(self, path: str, flags: int = os.O_RDONLY) -> Iterator[int]:
        """`open` as a context."""
        fd = self.open(path, flags)
        try:
            yield fd
        finally:
            os.close(fd)

    def close(self) -> None:
        """Make the folders read-only again that were, and close all."""
        if self._folders is None:
            return
        for folder, mode in self._modes.items():
            with contextlib.suppress(OSError):  # it was removed
                give_mode(self._folders.open(folder), ".", mode)
        os.close(self._folders.open(""))
        self._folders, self._unlocked, self._modes = None, None, {}


@contextlib.contextmanager
def naming_paths(target: str | os.PathLike[str]) -> Iterator[None]:
    """Convert the OSErrors about a path below a target to DiskErrors that name that path."""
    try:
        yield
    except OSError as error:
        if not (path := str(error.filename)).startswith(f"{os.path.realpath(target)}/"):
            raise
        named = disk_error(error, "update", path)
        if error.errno in NOT_THERE:
            named = DiskError(named.message, hint="the target has changed meanwhile: try again")
        raise named from None


def with_inode(fd: int, inode: int) -> int:
    """Return a descriptor if it has this inode, or that is 0. Else close it, and raise OSError."""
    if inode and os.fstat(fd).st_ino != inode:
        os.close(fd)
        raise OSError(errno.ESTALE, os.strerror(errno.ESTALE))
    return fd
