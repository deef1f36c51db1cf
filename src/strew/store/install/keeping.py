"""An installed version that is pinned or kept moves into the store when the next one replaces it.

Before the swap its hidden name is written to the index and flushed (`IndexRow.kept_name`). From
then on nothing forgets or deletes it until `settle` has found where it is, after the swap, an error
or a kill. It is renamed into the store. If that is on another disk, it is served from beside the
target and copied in the background: a copy before the swap would delay the update, and a full store
would prevent it. A folder that a program or container uses is copied too, because the store deletes
its own files without asking who uses them."""

import contextlib
import os
import stat
from functools import cache

from strew.errors import StrewError
from strew.store.chunks.placement import SIGNATURE_WORDS, Placement
from strew.store.index import collection as retention
from strew.store.index.catalogue import Catalogue
from strew.store.index.database import IndexRow
from strew.store.system.folders import chmod_in, folder_of, remove_in
from strew.store.system.usage import is_used
from strew.store.target import hidden, parts


def settle(catalogue: Catalogue, row: IndexRow, *, may_rename: bool) -> None:
    """Record where a version with a `kept_name` is. `may_rename`: it has no files of a user, which
    must not go into the store. OSError."""
    folder, target_name = os.path.split(row.root)
    inode = hidden.inode_in(row.kept_name)
    beside = os.path.join(folder, row.kept_name)
    held = catalogue.held_root(row.artifact, row.name)
    copy = catalogue.known(row.artifact)
    if copy is None or _inode_at(row.root) == inode:  # the swap did not happen
        catalogue.index.set_kept_name(row.artifact, "")
        return
    with copy.placement.moving():
        if not os.path.lexists(beside):  # the swap ended halfway
            for name in _old_names_in(folder):
                if hidden.is_of(name, target_name) and _inode_at(f"{folder}/{name}") == inode:
                    os.rename(f"{folder}/{name}", beside)
        if may_rename and os.path.lexists(beside) and not (row.is_tree and is_used(beside)):
            with contextlib.suppress(OSError):  # another disk
                rename_into_store(beside, held)
        if os.path.lexists(beside):
            catalogue.move(copy, "installed", beside)
        elif os.path.lexists(held):
            catalogue.move(copy, "held", held)
        else:  # it was edited and moved aside, or a user deleted it
            catalogue.index.set_kept_name(row.artifact, "")


def rename_into_store(beside: str, held: str) -> None:
    """Rename a file or folder, even a read-only one, to its place in the store. OSError."""
    retention.make_held_folder(held)
    with folder_of(beside) as (folder_fd, name), folder_of(held) as (held_fd, held_name):
        status = os.stat(name, dir_fd=folder_fd, follow_symlinks=False)
        mode = stat.S_IMODE(status.st_mode)
        is_locked = stat.S_ISDIR(status.st_mode) and not mode & stat.S_IWUSR
        if is_locked:
            chmod_in(folder_fd, name, mode | stat.S_IWUSR)  # required for moving a folder
        os.rename(name, held_name, src_dir_fd=folder_fd, dst_dir_fd=held_fd)
        if is_locked:
            chmod_in(held_fd, held_name, mode)
        remove_in(folder_fd, hidden.of_inode(hidden.target_in(name), status.st_ino, hidden.MARK))


def find_without_name(catalogue: Catalogue) -> None:
    """Set the `kept_name` of versions whose swap was interrupted in a release that did not record
    it. They are known by the inodes of their files."""
    old_names_in = cache(_old_names_in)  # a folder may have thousands of artifacts
    for row in catalogue.index.all():
        if not row.is_installed or not row.stays or row.is_beside_target or row.kept_name:
            continue
        folder, name = os.path.split(row.root)
        held = catalogue.held_root(row.artifact, row.name)
        with contextlib.suppress(OSError, StrewError):
            paths = [f"{folder}/{old}" for old in old_names_in(folder) if hidden.is_of(old, name)]
            for path in filter(os.path.lexists, (*paths, held)):
                if _is_at(catalogue, row, path) and not _is_at(catalogue, row, row.root):
                    kept_name = hidden.of_inode(name, _inode_at(path), hidden.KEPT)
                    catalogue.index.set_kept_name(row.artifact, kept_name)


def _is_at(catalogue: Catalogue, row: IndexRow, path: str) -> bool:
    copy = catalogue.known(row.artifact)
    if copy is None or copy.signatures is None:
        return False
    try:
        found = Placement(catalogue.pool, path, row.is_tree).signatures(copy.manifest)
    except OSError:
        return False
    return found[1::SIGNATURE_WORDS] == copy.signatures[1::SIGNATURE_WORDS]


def _old_names_in(folder: str) -> list[str]:
    """Hidden names in a folder that may be those of old versions. OSError."""
    try:
        with folder_of(f"{folder}/") as (folder_fd, _):
            return [
                name
                for name in os.listdir(folder_fd)
                if hidden.is_old(name)
                or (hidden.is_part(name) and parts.is_replaced(folder_fd, name))
            ]
    except (FileNotFoundError, NotADirectoryError):
        return []


def _inode_at(path: str) -> int:
    try:
        return os.lstat(path).st_ino
    except (FileNotFoundError, NotADirectoryError):
        return 0
