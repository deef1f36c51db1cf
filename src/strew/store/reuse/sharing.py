"""Folders in the store share their equal files, whatever their names and their order.

A download links the files that other folders have (strew.store.target.hard_links). Two that
arrive at the same time cannot do that, nor can an installed version that moves into the store. So
these share their files afterwards.

A folder that pods mount also shares files with the installed versions of its name, which pods get
as links too. No other folder in the store does, because users can edit installed files."""

import contextlib
import os
import stat
from itertools import chain
from operator import attrgetter

from strew.content.comparison import Comparison
from strew.content.digest import ArtifactId
from strew.content.manifest import MODE_MASK
from strew.errors import NotFoundError
from strew.store.chunks.copy import LocalCopy
from strew.store.chunks.states import CopyState
from strew.store.index.catalogue import Catalogue
from strew.store.reuse.lookup import LocalContent
from strew.store.system.folders import unlocked
from strew.store.system.signatures import sign
from strew.store.target.hard_links import equal_inner_chunks, has_equal_ends, replace_by_link

_LIKENESS = attrgetter("st_dev", "st_mode", "st_size", "st_uid", "st_gid")


def share_later(catalogue: Catalogue, artifact: ArtifactId) -> None:
    """Call `share_equal_files` in the background, if the artifact is still here then."""

    def share() -> None:
        with catalogue.lock_for(artifact):
            if (copy := catalogue.known(artifact)) is not None:
                share_equal_files(catalogue, copy)

    catalogue.deletion.later(share)


def share_equal_files(catalogue: Catalogue, copy: LocalCopy, *, is_mounted: bool = False) -> None:
    """Replace the files of a complete folder in the store by links to equal files of others. The
    caller has locked the artifact. Raises DiskError if the index cannot be written."""
    manifest = copy.manifest
    if copy.kind != "held" or not manifest.is_tree:
        return
    content, shared = LocalContent(catalogue, manifest), 0
    others = content.folders(copy.root, "held")
    if is_mounted and not catalogue.row(copy.artifact).pinned:  # it may be the only copy
        others = chain(others, content.installed_folders())
    namesakes = (
        (index, other, abs(known) - 1)
        for other in others
        for index, known in enumerate(Comparison(other.manifest, manifest).files)
        if known
    )
    for found in chain(namesakes, content.files()):
        if catalogue.deletion.is_over():
            break
        # the other may be deleted meanwhile, and a folder may be read-only
        with contextlib.suppress(OSError, NotFoundError):
            shared += _share(catalogue, copy, *found)
    if shared and copy.have.complete:
        catalogue.index.save_marks(copy.artifact, copy.signatures_to_save(), b"")


def unlink_edited_files(catalogue: Catalogue, copy: LocalCopy) -> None:
    """Before its repair, let a folder in the store give up the shared files that somebody has
    changed, if they may be those of an installed version: a user's edit must stay there. Raises
    OSError."""
    if copy.kind != "held" or not copy.manifest.is_tree or copy.state is not CopyState.COMPLETE:
        return
    if all(row.kind != "installed" for row in catalogue.index.named(copy.manifest.name)):
        return
    for index, entry in enumerate(copy.manifest.entries):
        if entry.kind != "file":
            continue
        with (
            contextlib.suppress(FileNotFoundError, NotADirectoryError),
            copy.files.folder_of(entry.path) as (folder_fd, name),
        ):
            status = os.stat(name, dir_fd=folder_fd, follow_symlinks=False)
            is_damaged = copy.lacks(index) or status.st_size != entry.size_bytes
            has_other_mode = bool((status.st_mode ^ entry.mode) & MODE_MASK)
            is_shared = stat.S_ISREG(status.st_mode) and status.st_nlink > 1
            if is_shared and (has_other_mode or (is_damaged and copy.was_written(index))):
                with unlocked(folder_fd):
                    os.unlink(name, dir_fd=folder_fd)
    copy.recheck_changed_files()


def _share(catalogue: Catalogue, copy: LocalCopy, index: int, other: LocalCopy, known: int) -> bool:
    """Replace a file that has no other name by that of another copy, if the two are equal."""
    entry, own = copy.manifest.entries[index], copy.intact_file(index)
    if own is None or own.st_nlink > 1 or not entry.data_bytes or entry.owner or entry.attributes:
        return False
    theirs = other.intact_file(known)
    if theirs is None or _LIKENESS(theirs) != _LIKENESS(own):
        return False
    inner = equal_inner_chunks(other, known, copy.manifest, index)
    if inner is None or not has_equal_ends(
        other, known, copy.files, copy.manifest, index, range(copy.have.size)
    ):
        return False
    if other.recheck_all(other.manifest.chunks_of_file(known)):  # damaged without a new time
        return False
    with (
        catalogue.placing,  # the other may be about to take this file
        other.files.folder_of(other.manifest.entries[known].path) as (from_fd, old_name),
        copy.files.folder_of(entry.path) as (to_fd, name),
    ):
        now = other.intact_file(known)
        if now is None or not os.path.samestat(now, theirs) or copy.signatures is None:
            return False
        replace_by_link(from_fd, old_name, to_fd, name)
        with copy.lock:
            sign(copy.signatures, index, theirs)
    copy.files.close_files()
    return True
