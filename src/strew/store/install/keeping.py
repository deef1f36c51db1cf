"""An installed version that is pinned or kept moves into the store when the next one replaces it.

Before the swap its hidden name is written to the index and flushed (`IndexRow.kept_name`). From
then on nothing forgets or deletes it until `settle` has found where it is, after the swap, an error
or a kill. It is renamed into the store. If that is on another disk, it is served from beside the
target and copied in the background: a copy before the swap would delay the update, and a full store
would prevent it. A folder that a program or container uses is copied too, because the store deletes
its own files without asking who uses them."""

import contextlib
import os

from strew.store.index import collection
from strew.store.index.catalogue import Catalogue
from strew.store.index.database import IndexRow
from strew.store.system.folders import (
    folder_of,
    inode_at,
    kind_at,
    rename_between,
)
from strew.store.system.usage import is_used
from strew.store.target import hidden, parts
from strew.store.target.mark import remove_mark


def settle(catalogue: Catalogue, row: IndexRow, *, may_rename: bool) -> None:
    """Record where a version with a `kept_name` is. `may_rename`: it has no files of a user, which
    must not go into the store. Raises OSError if it cannot be found or moved."""
    folder, target_name = os.path.split(row.root)
    inode = hidden.inode_in(row.kept_name)
    beside = os.path.join(folder, row.kept_name)
    own = catalogue.own_root(row.artifact, row.name)
    copy = catalogue.known(row.artifact)
    if copy is None or inode_at(row.root) == inode:  # the swap did not happen
        catalogue.index.set_kept_name(row.artifact, "")
        return
    with copy.placement.moving():
        if not kind_at(beside):  # the swap ended halfway
            for name in parts.old_names_in(folder):
                if hidden.is_of(name, target_name) and inode_at(f"{folder}/{name}") == inode:
                    os.rename(f"{folder}/{name}", beside)
        if may_rename and kind_at(beside) and not (row.is_tree and is_used(beside)):
            with contextlib.suppress(OSError):  # another disk
                rename_into_store(beside, own)
        if kind_at(beside):
            catalogue.move(copy, "installed", beside)
        elif kind_at(own):
            catalogue.move(copy, "held", own)
        else:  # it was edited and moved aside, or a user deleted it
            catalogue.index.set_kept_name(row.artifact, "")


def rename_into_store(beside: str, own: str) -> None:
    """Rename a file or folder, even a read-only one, to its place in the store. Raises OSError if
    the store is on another disk, or the rename fails."""
    collection.make_own_folder(own)
    with folder_of(beside) as (folder_fd, name), folder_of(own) as (own_fd, own_name):
        status = os.stat(name, dir_fd=folder_fd, follow_symlinks=False)
        rename_between(folder_fd, name, own_fd, own_name)
        remove_mark(folder_fd, hidden.target_in(name), status.st_ino)
