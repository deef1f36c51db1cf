"""A second path for the files of an artifact, made of hard links. It takes no further room, and
keeps the files when the store replaces or deletes the artifact."""

import contextlib
import os
import stat
from collections.abc import Callable

from blake3 import blake3

from strew.content.manifest import Manifest
from strew.store.chunks.copy import LocalCopy
from strew.store.chunks.states import CopyState
from strew.store.system.folders import open_folder, remove, remove_in, walk
from strew.store.system.signatures import is_signed

_IS_KIND = {"file": stat.S_ISREG, "hard": stat.S_ISREG, "dir": stat.S_ISDIR, "link": stat.S_ISLNK}


def link_entries(
    manifest: Manifest, source: str, root: str, link: Callable[[str, str], None] = os.link
) -> None:
    """Link the file `source` as `root`, or all that is in the folder `source` into the folder
    `root`. Folders and symbolic links that are there stay. Raises OSError if an entry cannot be
    made."""
    if not manifest.is_tree:
        link(source, root)
        return
    for entry in manifest.entries:
        path = os.path.join(root, entry.path)
        if entry.kind == "dir":
            with contextlib.suppress(FileExistsError):
                os.mkdir(path)
        elif entry.kind == "link":
            with contextlib.suppress(FileExistsError):
                os.symlink(entry.target, path)
        else:  # the file of which a hard link is another name stands before it
            is_second = entry.kind == "hard"
            link(os.path.join(root, entry.target) if is_second else f"{source}/{entry.path}", path)


def link_verified(copy: LocalCopy, folder: str) -> str:
    """Give a folder links to the content of a published folder, or to a published file, and nothing
    else. Links that are right stay, so the folder may be in use.

    Returns its `fingerprint`. That is empty unless all files are those that were verified: the next
    version may take their place at any time. Raises OSError if a link cannot be made."""
    if copy.state is not CopyState.COMPLETE or copy.placement.loans is not None:
        return ""
    copy.recheck_changed_files()
    manifest, signatures = copy.manifest, copy.signatures
    if signatures is None or not copy.have.complete:
        return ""

    def link(source: str, path: str) -> None:
        try:
            os.link(source, path)
        except FileExistsError:
            if not os.path.samestat(os.lstat(source), os.lstat(path)):
                remove(new := f"{folder}.link")
                os.link(source, new)
                os.rename(new, path)

    root = folder if manifest.is_tree else os.path.join(folder, manifest.root.path)
    _remove_others(manifest, folder)
    try:
        link_entries(manifest, copy.root, root, link)
    except (FileNotFoundError, NotADirectoryError):
        return ""
    found = fingerprint(folder)  # first: it must not cover a change that comes after the check
    for index, entry in enumerate(manifest.entries):
        if entry.kind == "file":
            status = os.lstat(f"{root}/{entry.path}" if manifest.is_tree else root)
            # no chunk covers what was appended
            if not is_signed(signatures, index, status) or status.st_size != entry.size_bytes:
                return ""
    return found


def fingerprint(folder: str) -> str:
    """A digest that changes when anything below a folder is added, removed, replaced or written to.
    Raises OSError if the folder cannot be read."""
    folder_fd = open_folder(folder)
    try:
        return fingerprint_in(folder_fd)
    finally:
        os.close(folder_fd)


def fingerprint_in(folder_fd: int) -> str:
    """The `fingerprint` of an open folder. It does not depend on the order of the listing."""
    digest = 0
    for _, entry, path in walk(folder_fd):
        it = entry.stat(follow_symlinks=False)
        facts = b"%d %d %d %d " % (it.st_ino, it.st_mode, it.st_size, it.st_mtime_ns)
        digest ^= int.from_bytes(blake3(facts + os.fsencode(path)).digest(16))
    return f"{digest:032x}"


def _remove_others(manifest: Manifest, folder: str) -> None:
    """Delete what the manifest does not have below a folder, or has as another kind."""
    folder_fd = open_folder(folder)
    try:
        for parent_fd, found, path in walk(folder_fd):
            try:
                entry = manifest.entries[manifest.find(path) if manifest.is_tree else 0]
                mode = found.stat(follow_symlinks=False).st_mode
                stays = entry.path == path and _IS_KIND[entry.kind](mode)
            except KeyError:
                stays = False
            if stays and entry.kind == "link":
                stays = os.readlink(found.name, dir_fd=parent_fd) == entry.target
            if not stays:
                remove_in(parent_fd, found.name)
    finally:
        os.close(folder_fd)
