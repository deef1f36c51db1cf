"""The folder for files that a merge replaces or removes, and may not delete.

    .before-strew/NUMBER/NAME/PATH    what was at this path of the target NAME

It is hidden, so that no `*` finds it, and only its owner can enter it. Each merge that keeps
something creates a *shelf* with the next number, so none overwrites what another has kept."""

import contextlib
import errno
import itertools
import os
import stat

from strew.content.paths import ASIDE_FOLDER
from strew.errors import DiskError
from strew.store.merge.target_paths import TargetPaths
from strew.store.system.folders import (
    OWNER_FOLDER,
    OpenFolders,
    kind_in,
    open_below,
    open_folder,
    opened_folder,
    rename_between,
    walk,
)
from strew.store.system.linking import copy_file
from strew.store.system.posix import keeps_modes


class Tally:
    """Adds up the sizes of files. One with several names counts once."""

    def __init__(self) -> None:
        self.size_bytes = 0
        self._seen: set[tuple[int, int]] = set()

    def add(self, folder_fd: int, name: str) -> None:
        """Count a file, or all that can be read of a folder. Raises OSError if it is missing."""
        status = os.stat(name, dir_fd=folder_fd, follow_symlinks=False)
        if stat.S_ISDIR(status.st_mode):
            # the sum is only shown, and a folder is kept whether or not it can be read
            with contextlib.suppress(OSError), opened_folder(folder_fd, name) as below_fd:
                for _, entry, _ in walk(below_fd, on_error=lambda _: None):
                    self._count(entry.stat(follow_symlinks=False))
        self._count(status)

    def _count(self, status: os.stat_result) -> None:
        identity = status.st_dev, status.st_ino
        if stat.S_ISREG(status.st_mode) and identity not in self._seen:
            self.size_bytes += status.st_size
            if status.st_nlink > 1:
                self._seen.add(identity)


class Aside:
    """Keeps the files of one merge. The folder is created with the first of them. It must be
    closed, and its methods raise OSError if a file cannot be kept."""

    def __init__(self, place: TargetPaths) -> None:
        self._place = place
        self._fd = -1
        self._folders: OpenFolders | None = None
        self._shelves: list[str] = []
        self.folder = f"{place.aside_parent}/{ASIDE_FOLDER}"
        self.paths: list[str] = []
        """The paths of all that was kept. The target itself is listed by its name."""
        self.tally = Tally()

    @property
    def shelves(self) -> list[str]:
        """The folders that have what this merge has kept, and nothing else."""
        return [f"{self.folder}/{shelf}" for shelf in self._shelves]

    def keep(self, folder_fd: int, name: str, path: str) -> None:
        """Keep what has this name in an open folder. `path` is that within the target; '' for the
        target itself. The name may go on to exist, for the caller to replace or remove."""
        *steps, last = filter(None, f"{self._place.name}/{path}".split("/"))
        self.tally.add(folder_fd, name)
        to_fd = self._free_place(steps, last)
        try:
            os.link(name, last, src_dir_fd=folder_fd, dst_dir_fd=to_fd, follow_symlinks=False)
        except FileExistsError:
            raise
        except OSError:  # a folder, another user's file, or a disk without hard links
            _move(folder_fd, name, to_fd, last)
        self.paths.append(path or self._place.name)

    def close(self) -> None:
        """Close the folders."""
        if self._folders is not None:
            self._folders.close()
            self._folders = None
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def _free_place(self, steps: list[str], name: str) -> int:
        """The open folder in which a name is free. It takes a second shelf if a folder is kept
        after some of its files."""
        for shelf in self._shelves:
            with contextlib.suppress(NotADirectoryError):
                if not kind_in(folder_fd := self._made([shelf, *steps]), name):
                    return folder_fd
        self._shelves.append(shelf := _new_shelf(self._open()))
        return self._made([shelf, *steps])

    def _made(self, steps: list[str]) -> int:
        """Open a folder, and create what is missing of its path."""
        if self._folders is None:
            self._folders = OpenFolders(self._open())
        try:
            return self._folders.open("/".join(steps))
        except FileNotFoundError:
            parent_fd = self._made(steps[:-1])
        os.mkdir(steps[-1], OWNER_FOLDER, dir_fd=parent_fd)
        return self._folders.open("/".join(steps))

    def _open(self) -> int:
        """Open or create the folder for the files that are kept aside. Users who share the parent
        folder get one each. Raises DiskError if none is private."""
        if self._fd >= 0:
            return self._fd
        parent = self._place.aside_parent
        parent_fd = open_folder(parent, is_listed=False)
        try:
            for name in (ASIDE_FOLDER, f"{ASIDE_FOLDER}-{os.geteuid()}"):
                self.folder = f"{parent}/{name}"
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
            f"cannot keep files in {self.folder!r}: it is not a folder of this user",
            hint="move it away",
        )


def _new_shelf(aside_fd: int) -> str:
    """Create the folder with the next number. Other merges may do the same at this moment."""
    numbers = (int(name) for name in os.listdir(aside_fd) if name.isdecimal())
    names = map(str, itertools.count(max(numbers, default=0) + 1))
    while True:
        with contextlib.suppress(FileExistsError):
            os.mkdir(name := next(names), OWNER_FOLDER, dir_fd=aside_fd)
            return name


def _is_own_folder(parent_fd: int, name: str, *, has_owners: bool) -> bool:
    status = os.stat(name, dir_fd=parent_fd, follow_symlinks=False)
    return stat.S_ISDIR(status.st_mode) and (status.st_uid == os.geteuid() or not has_owners)


def _move(from_fd: int, name: str, to_fd: int, new_name: str) -> None:
    """Rename something. A file or a link on another disk is copied, and stays."""
    try:
        rename_between(from_fd, name, to_fd, new_name)
    except OSError as error:
        mode = os.stat(name, dir_fd=from_fd, follow_symlinks=False).st_mode
        if error.errno != errno.EXDEV or not (stat.S_ISREG(mode) or stat.S_ISLNK(mode)):
            raise
        if stat.S_ISREG(mode):
            copy_file(from_fd, name, to_fd, new_name)
        else:
            os.symlink(os.readlink(name, dir_fd=from_fd), new_name, dir_fd=to_fd)
