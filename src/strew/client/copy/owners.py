"""Gives the files of a copy the owners, set-uid bits and attributes that they have in the source.

It follows the merge, which knows only permissions and times. So it also reaches the files that were
at the target already. Below the target no link is followed.
"""

import os
import pwd
import stat
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

from strew.client.output.text import counted, first_few
from strew.content.listing import Entry, Owner
from strew.content.manifest import Manifest
from strew.errors import DeniedError, DiskError
from strew.store.merge.target_paths import TargetPaths
from strew.store.system import owners
from strew.store.system.folders import OpenFolders, folder_of, give_mode, opened_folder
from strew.store.system.posix import as_disk_errors
from strew.tasks import Step

_KINDS = {"file": stat.S_IFREG, "dir": stat.S_IFDIR, "link": stat.S_IFLNK}


def require_root() -> None:
    """Raises DeniedError unless this process may give files to other users."""
    if user_id := os.geteuid():
        user = f"user {user_id}"
        with suppress(KeyError):
            user = pwd.getpwuid(user_id).pw_name
        raise DeniedError(
            f"--keep-owners needs root, and strew runs as {user} there",
            hint="log in as root, or give --sudo",
        )


def give_owners(root: str, manifest: Manifest, step: Step) -> None:
    """Give the files below `root` the owners and modes of the manifest. Raises DiskError if a file
    cannot be changed, or its file system keeps no owners."""
    refused = []
    with as_disk_errors("set the owners of", root):
        for folder_fd, name, entry in _differing(root, manifest, step):
            # A change of the owner clears set-uid bits. Without it they would give root's rights.
            if not (
                owners.give(folder_fd, name, entry)
                and (entry.kind == "link" or give_mode(folder_fd, name, entry.mode))
            ):
                refused.append(repr(entry.path))
    if refused:
        raise DiskError(
            f"the files are in {root!r}, but its file system refuses the owners or attributes of "
            f"{first_few(refused, 3)}",
            hint="perhaps it has none, or is NFS with root_squash; leave --keep-owners out",
        )


def planned_owners(root: str, manifest: Manifest, step: Step) -> tuple[str, ...]:
    """The notes of a dry run about the files that are at the target. Raises DiskError."""
    with as_disk_errors("read", root):
        count = sum(1 for _ in _differing(root, manifest, step))
    note = f"--keep-owners would change the owners or attributes of {counted(count, 'path')}"
    return (note,) if count else ()


def _differing(root: str, manifest: Manifest, step: Step) -> Iterator[tuple[int, str, Entry]]:
    """Each entry that is at the target with other rights, with its open folder and its name. What
    is inside a folder comes first, so that no other user owns a new folder meanwhile."""
    if not os.path.lexists(root):
        return
    with folder_of(root) as (parent_fd, root_name):
        if manifest.is_tree and _is_there(parent_fd, root_name, manifest.root):
            with (
                opened_folder(parent_fd, root_name) as root_fd,
                closing(OpenFolders(root_fd)) as folders,
            ):
                for entry in reversed(manifest.entries):
                    step()
                    parent, _, name = entry.path.rpartition("/")
                    try:
                        folder_fd = folders.open(parent)
                    except (FileNotFoundError, NotADirectoryError):
                        continue
                    own = _with_rights(entry, manifest)
                    if _differs(folder_fd, name, own):
                        yield folder_fd, name, own
        if _is_the_copy(root, manifest) and _differs(parent_fd, root_name, manifest.root):
            yield parent_fd, root_name, manifest.root


def _with_rights(entry: Entry, manifest: Manifest) -> Entry:
    """The entry that has the rights of a file. The first name of a file has the rights of all its
    names."""
    return manifest.entries[manifest.find(entry.target)] if entry.kind == "hard" else entry


def _is_the_copy(root: str, manifest: Manifest) -> bool:
    """Whether `root` is the copy itself. False for a folder that only gets the files, such as /etc.
    It keeps its permissions too."""
    if not manifest.is_tree or os.path.basename(root) == manifest.root.path:
        return True
    return TargetPaths.of(Path(root), is_tree=True).read_mark().has_root()


def _is_there(folder_fd: int, name: str, entry: Entry) -> os.stat_result | None:
    """The status of what has a name, if that is of the entry's kind."""
    try:
        status = os.stat(name, dir_fd=folder_fd, follow_symlinks=False)
    except FileNotFoundError:
        return None
    return status if stat.S_IFMT(status.st_mode) == _KINDS[entry.kind] else None


def _differs(folder_fd: int, name: str, entry: Entry) -> bool:
    if entry.owner is None or (status := _is_there(folder_fd, name, entry)) is None:
        return False
    if not _is_owner(owners.owner_of(status), entry.owner):
        return True
    if entry.kind == "link":
        return False
    found = owners.attributes_of(f"/proc/self/fd/{folder_fd}/{name}") or {}
    has_attributes = (entry.attributes or {}).items() <= found.items()
    return stat.S_IMODE(status.st_mode) != entry.mode or not has_attributes


def _is_owner(found: Owner, wanted: Owner) -> bool:
    """Whether two owners have the same user and group. As in rsync, names count where both machines
    have them, and numbers elsewhere."""

    def is_same(name: str, other: str, number: int, other_number: int) -> bool:
        return name == other if name and other else number == other_number

    return is_same(found.user, wanted.user, found.user_id, wanted.user_id) and is_same(
        found.group, wanted.group, found.group_id, wanted.group_id
    )
