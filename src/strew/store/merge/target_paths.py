"""Where the files of a target are, and where strew puts its hidden files for them.

Hidden files lie beside the target, as those of a node do. They lie inside a folder if a file cannot
move into it from beside it: the folder is a mount point, its parent is not writable, or it gives
new files another group or ACL. The store then knows the folder as `ROOT/.`, beside which is its
inside."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from strew.errors import UsageError
from strew.store.system import mounts
from strew.store.system.folders import (
    folder_of,
    inherited,
    inode_at,
    kind_at,
    opened_folder,
)
from strew.store.target.mark import Mark, followed, mark_at, remove_mark


class TargetPaths(NamedTuple):
    """The paths of a target. `root` is its path without links, and `anchor` is that or `ROOT/.`.
    Files that are kept aside go into `aside_parent`."""

    root: str
    anchor: str
    aside_parent: str

    @classmethod
    def of(cls, target: Path, *, is_tree: bool) -> TargetPaths:
        """Find the place of a target. Raises UsageError if the target has no name, or is another
        user's link to a folder. Raises OSError if it cannot be examined."""
        if target.name in ("", ".."):
            raise UsageError(f"not a file or folder name: {str(target)!r}", hint="name one")
        root = os.path.join(os.path.realpath(target.parent), target.name)
        if is_tree and os.path.islink(root) and os.path.isdir(root):
            if os.lstat(root).st_uid not in (0, os.geteuid()):
                raise UsageError(
                    f"{root!r} is another user's link to {os.path.realpath(root)!r}",
                    hint="if you mean that folder, name it",
                )
            root = os.path.realpath(root)
        if is_tree:  # a file replaces a link, as in rsync: what that leads to is another file
            root = followed(root, is_tree=True)
        parent = os.path.dirname(root)
        if not is_tree or kind_at(root) != "dir" or not os.access(root, os.W_OK | os.X_OK):
            return cls(root, root, parent)
        if not os.access(parent, os.R_OK | os.W_OK | os.X_OK) or _is_mount_point(root):
            return cls(root, f"{root}/.", root)
        with folder_of(root) as (parent_fd, name), opened_folder(parent_fd, name) as root_fd:
            is_alike = inherited(parent_fd) == inherited(root_fd)
        return cls(root, root if is_alike else f"{root}/.", parent)

    @property
    def name(self) -> str:
        """The name of the target."""
        return os.path.basename(self.root)

    @property
    def is_inside(self) -> bool:
        """Whether the hidden files are inside the target."""
        return self.anchor != self.root

    @property
    def anchors(self) -> tuple[str, ...]:
        """The anchor, and the other one, which an earlier copy may have had."""
        if self.is_inside:
            return self.anchor, self.root
        return (self.root, f"{self.root}/.") if kind_at(self.root) == "dir" else (self.root,)

    def read_mark(self) -> Mark:
        """The mark of the target; an empty one if it has none. Raises OSError if the disk fails."""
        return next(filter(None, map(mark_at, self.anchors)), Mark())

    def occupant(self, mark: Mark | None = None) -> str:
        """A text that changes when a node or a command changes the target."""
        mark = self.read_mark() if mark is None else mark
        return f"{inode_at(self.root)} {mark.record.artifact} {mark.record.changed_ns}"

    def write_mark(self, mark: Mark) -> None:
        """Give the target this mark, and no other. Raises OSError if it cannot be written."""
        with folder_of(self.anchor) as (folder_fd, name):
            if kind_at(self.root) == "dir":
                mark.write(folder_fd, name, name)
            else:  # no manifest could tell later that it is unedited
                mark.write_checked(folder_fd, name, name)
        for other in self.anchors[1:]:
            with contextlib.suppress(OSError), folder_of(other) as (folder_fd, name):
                remove_mark(folder_fd, name, os.lstat(other).st_ino)


def _is_mount_point(path: str) -> bool:
    """`ismount` finds subvolumes too, but no bind mount within one file system."""
    return os.path.ismount(path) or any(mount.point == path for mount in mounts.mounts())


@contextlib.contextmanager
def without_new_folders(path: Path, *, always: bool = False) -> Iterator[None]:
    """After a failure, or `always`, remove the empty folders that were made for a path."""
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


@contextlib.contextmanager
def as_path_errors(argument: str, path: Path) -> Iterator[None]:
    """Convert OSErrors to UsageErrors about the argument that names a path."""
    try:
        yield
    except OSError as error:
        raise UsageError(
            f"{argument} {str(path)[:80]!r}: {error.strerror}", hint="choose another path"
        ) from None


def require_replaceable(target: Path, missing_flag: str) -> None:
    """Raises UsageError for a device or a pipe, as replacing it would break other programs. If
    replacing a file needs a flag that was not given, a file is refused too."""
    if not os.path.lexists(target) or target.is_dir():
        return
    if not (target.is_file() or target.is_symlink()):
        raise UsageError(
            f"{str(target)!r} is neither a file nor a folder",
            hint="to write into it: strew get REF -o - > PATH",
        )
    if missing_flag:
        raise UsageError(f"{str(target)!r} is not a folder", hint=f"{missing_flag} replaces it")
