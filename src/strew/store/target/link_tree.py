"""A second path for the files of an artifact, made of hard links. It takes no further room, and
keeps the files when the store replaces or deletes the artifact."""

import os
from collections.abc import Callable

from strew.content.manifest import Manifest
from strew.store.chunks.copy import LocalCopy
from strew.store.chunks.placement import is_signed
from strew.store.chunks.states import CopyState


def link_entries(
    manifest: Manifest, source: str, root: str, link: Callable[[str, str], None] = os.link
) -> None:
    """Link the file `source` as `root`, or all that is in the folder `source` into the empty folder
    `root`. Raises OSError if an entry cannot be made."""
    if not manifest.is_tree:
        link(source, root)
        return
    for entry in manifest.entries:
        path = os.path.join(root, entry.path)
        if entry.kind == "dir":
            os.mkdir(path)
        elif entry.kind == "link":
            os.symlink(entry.target, path)
        else:  # the file of which a hard link is another name stands before it
            is_second = entry.kind == "hard"
            link(os.path.join(root, entry.target) if is_second else f"{source}/{entry.path}", path)


def link_verified(copy: LocalCopy, folder: str) -> bool:
    """Link the content of a published folder, or a published file, into an empty folder. Returns
    False unless all of them are the files that were verified: the next version may take their place
    at any time. Raises OSError if a link cannot be made."""
    if copy.state is not CopyState.COMPLETE or copy.placement.loans is not None:
        return False
    copy.recheck_changed_files()
    manifest, signatures = copy.manifest, copy.signatures
    if signatures is None or not copy.have.complete:
        return False
    root = folder if manifest.is_tree else os.path.join(folder, manifest.root.path)
    try:
        link_entries(manifest, copy.root, root)
    except (FileNotFoundError, NotADirectoryError):
        return False
    return all(
        is_signed(signatures, index, os.lstat(f"{root}/{entry.path}" if manifest.is_tree else root))
        for index, entry in enumerate(manifest.entries)
        if entry.kind == "file"
    )
