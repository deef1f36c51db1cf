"""The folder for files that a merge replaces or removes, and may not delete.

    .before-strew/first/NAME/PATH    the first file that was at this path of the target NAME
    .before-strew/last/NAME/PATH     the latest one, if there were more

It is hidden, so that no `*` finds it, and only its owner can enter it. A third file at the same
path replaces the second, so a file that changes before each copy does not pile up."""

import errno
import os
import stat

from strew.content.paths import ASIDE_FOLDER
from strew.errors import DiskError
from strew.store.merge.place import Place
from strew.store.system.folders import (
    OWNER_FOLDER,
    OpenFolders,
    kind_in,
    open_below,
    open_folder,
)
from strew.store.system.linking import copy_file
from strew.store.system.posix import keeps_modes
from strew.store.target.hidden import free_aside

_FIRST, _LAST = "first", "last"


class Aside:
    """Keeps the files of one target. The folder is created with the first of them. It must be
    closed, and its methods raise OSError if a file cannot be kept."""

    def __init__(self, place: Place) -> None:
        self._place = place
        self._fd = -1
        self._folder = ""
        self._shelves: dict[str, OpenFolders] = {}
        self._used: set[str] = set()
        self.has_dropped = False
        """Whether a file has replaced one that was kept earlier."""

    @property
    def shown(self) -> str:
        """The path below which the user finds what was kept."""
        if len(self._used) != 1:
            return self._folder
        return f"{self._folder}/{min(self._used)}/{self._place.name}"

    def keep(self, folder_fd: int, name: str, path: str) -> None:
        """Keep what has this name in an open folder. `path` is that within the target; '' for the
        target itself. The name may go on to exist, for the caller to replace or remove."""
        *steps, last = filter(None, f"{self._place.name}/{path}".split("/"))
        is_folder = kind_in(folder_fd, name) == "dir"
        to_fd = self._free_place(_FIRST, steps, last, is_folder=is_folder)
        if to_fd is None:
            to_fd = self._free_place(_LAST, steps, last, is_folder=is_folder)
        assert to_fd is not None
        try:
            os.link(name, last, src_dir_fd=folder_fd, dst_dir_fd=to_fd, follow_symlinks=False)
        except OSError:  # a folder, another user's file, or a disk without hard links
            _move(folder_fd, name, to_fd, last)

    def close(self) -> None:
        """Close the folders."""
        for folders in self._shelves.values():
            folders.close()
        self._shelves.clear()
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def _free_place(
        self, shelf: str, steps: list[str], name: str, *, is_folder: bool
    ) -> int | None:
        """The open folder in which a name is free. Only the last shelf makes room for it."""
        if shelf not in self._shelves:
            self._shelves[shelf] = OpenFolders(self._open())
        folders, steps = self._shelves[shelf], [shelf, *steps]
        try:
            folder_fd = folders.open("/".join(steps))
        except (FileNotFoundError, NotADirectoryError):
            folder_fd = self._fd
            for depth, step in enumerate(steps, 1):
                kind = kind_in(folder_fd, step)
                if kind not in ("", "dir") and not self._make_room(
                    shelf, folder_fd, step, is_folder=True
                ):
                    return None
                if kind != "dir":
                    os.mkdir(step, OWNER_FOLDER, dir_fd=folder_fd)
                folder_fd = folders.open("/".join(steps[:depth]))
        if kind_in(folder_fd, name) and not self._make_room(
            shelf, folder_fd, name, is_folder=is_folder
        ):
            return None
        self._used.add(shelf)
        return folder_fd

    def _make_room(self, shelf: str, folder_fd: int, name: str, *, is_folder: bool) -> bool:
        """Only a file gives way to a file. Anything else has other paths, and gets another name."""
        if shelf == _FIRST:
            return False
        if is_folder or kind_in(folder_fd, name) == "dir":
            os.rename(name, free_aside(folder_fd, name), src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
        else:
            os.unlink(name, dir_fd=folder_fd)
            self.has_dropped = True
        return True

    def _open(self) -> int:
        """Users who share the parent folder get one each. Raises DiskError if none is private."""
        if self._fd >= 0:
            return self._fd
        parent = self._place.aside_parent
        parent_fd = open_folder(parent)
        try:
            for name in (ASIDE_FOLDER, f"{ASIDE_FOLDER}-{os.geteuid()}"):
                self._folder = f"{parent}/{name}"
                try:
                    os.mkdir(name, OWNER_FOLDER, dir_fd=parent_fd)
                except FileExistsError:
                    if not _is_own_folder(parent_fd, name, has_owners=keeps_modes(parent)):
                        continue
                self._fd = open_below(parent_fd, name)
                return self._fd
        finally:
            os.close(parent_fd)
        raise DiskError(
            f"cannot keep files in {self._folder!r}: it is not a folder of this user",
            hint="move it away",
        )


def _is_own_folder(parent_fd: int, name: str, *, has_owners: bool) -> bool:
    status = os.stat(name, dir_fd=parent_fd, follow_symlinks=False)
    return stat.S_ISDIR(status.st_mode) and (status.st_uid == os.geteuid() or not has_owners)


def _move(from_fd: int, name: str, to_fd: int, new_name: str) -> None:
    """Rename something. A file or a link on another disk is copied, and stays."""
    try:
        os.rename(name, new_name, src_dir_fd=from_fd, dst_dir_fd=to_fd)
    except OSError as error:
        mode = os.stat(name, dir_fd=from_fd, follow_symlinks=False).st_mode
        if error.errno != errno.EXDEV or not (stat.S_ISREG(mode) or stat.S_ISLNK(mode)):
            raise
        if stat.S_ISREG(mode):
            copy_file(from_fd, name, to_fd, new_name)
        else:
            os.symlink(os.readlink(name, dir_fd=from_fd), new_name, dir_fd=to_fd)
