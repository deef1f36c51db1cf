"""The chunks of incomplete downloads are content of this machine, like those of complete artifacts.

A download that nobody waits for any more is *set aside*: it gives back the space of the chunks that
it lacks, and keeps the others. Each later download reads them, whether it is of the same artifact
or of another. One that has no room beside such a download takes over its files."""

import contextlib
import os
from collections.abc import Iterable

from strew.content.manifest import Manifest
from strew.store.chunks.claims import ClaimList
from strew.store.chunks.copy import LocalCopy
from strew.store.chunks.loans import Loans
from strew.store.index import collection
from strew.store.index.catalogue import Catalogue
from strew.store.index.database import IndexRow
from strew.store.reuse.lookup import LocalContent, claimed
from strew.store.system.folders import (
    folder_of,
    inherited,
    opened_folder,
    remove,
    remove_in,
    rename_between,
    unlocked,
    walk,
)
from strew.store.target import parts
from strew.store.values import Kind

FREED_BYTES_MIN = 64 * 1024
"""The minimum length of a gap whose space is freed. Shorter gaps between written chunks keep their
space, because each costs a system call."""


def set_aside(catalogue: Catalogue, row: IndexRow) -> bool:
    """Close the download of an incomplete artifact, and free the space of its missing chunks.
    Returns False if it has no chunk to keep. The caller has locked the artifact."""
    if row.artifact in catalogue.copies or collection.vanished(row):
        return False
    if (download := catalogue.downloads.pop(row.artifact, None)) is not None:
        download.stop()
        with contextlib.closing(download), contextlib.suppress(OSError):  # the space stays taken
            parts.require_same_part(download)
            _free_missing(download)
    return parts.claimed_count(row.root, row.artifact) > 0


def _free_missing(download: LocalCopy) -> None:
    manifest = download.manifest
    if download.placement.loans is not None:  # its links would keep the space of other versions
        remove(Loans(download.root).folder)
    written = claimed(download.root, manifest)
    free_between(download, ((manifest.offset(i), manifest.offset(i + 1)) for i in written))


def free_between(download: LocalCopy, written: Iterable[tuple[int, int]]) -> None:
    """Free all space of a download but that of these ranges, which are in order."""
    manifest, first = download.manifest, 0
    for start, end in (*written, (manifest.size_bytes, 0)):
        for span in manifest.spans_of(first, start - first) if start > first else ():
            if span.length_bytes >= FREED_BYTES_MIN:
                download.placement.free(manifest, span)
        first = end


def take_over(
    catalogue: Catalogue, new: Manifest, root: str, kind: Kind, linked_bytes: int | None = None
) -> bool:
    """Make the files of a download that was set aside the `.part` of a new one, which needs most
    of their chunks in the same places. Returns False if there is no such download. The caller has
    locked the new artifact. Raises OSError if the files cannot be changed.

    With `linked_bytes` only a provisional download is taken. Its files would stand in the way of
    links to an earlier version, so it must have more bytes than these."""
    if catalogue.index.get(new.id) is not None or catalogue.is_in_cache(root) or new.is_provisional:
        return False
    found = LocalContent(catalogue, new).overlaps(provisional=linked_bytes is not None)
    found.sort(key=lambda one: (-len(one.chunks), one.row.root != root))
    for row, old, _, kept, is_remnant in found:
        with catalogue.idle(row.artifact) as is_idle:
            may_move = is_idle and not is_remnant and (old.is_provisional or row.kind == kind)
            if not (may_move and _is_plain(new) and _is_plain(old)):
                continue
            had_bytes = sum(old.lengths[index] for index in claimed(row.root, old))
            kept_bytes = sum(new.lengths[index] for index in kept)
            is_heir = 2 * kept_bytes >= had_bytes or (old.is_provisional and old.has_files_of(new))
            pays = is_heir and kept_bytes > (linked_bytes or 0) and parts.is_claimed(row.root, old)
            if pays and _move(catalogue, row, new, root, kind, kept):
                return True
    return False


def _is_plain(manifest: Manifest) -> bool:
    """Whether an artifact's files have nothing that writing all chunks would leave in them: no data
    in the place of a hole, no owner and no attribute."""
    return all(
        entry.extents is None and entry.owner is None and not entry.attributes
        for entry in (manifest.root, *manifest.entries)
    )


def _move(
    catalogue: Catalogue, old: IndexRow, new: Manifest, root: str, kind: Kind, kept: list[int]
) -> bool:
    """Give the `.part` of an artifact to a new one, which will hash the `kept` chunks. Returns
    False if it is on another disk, or would be created with other rights. The list of chunks is
    written last, because a folder without one is begun anew."""
    if kind == "held":
        collection.make_own_folder(root)
    with (
        folder_of(parts.part_path(old.root, old.artifact)) as (from_fd, old_name),
        folder_of(parts.part_path(root, new.id)) as (to_fd, name),
    ):
        is_same_disk = os.fstat(from_fd).st_dev == os.fstat(to_fd).st_dev
        if not is_same_disk or inherited(from_fd) != inherited(to_fd):
            return False
        catalogue.save_download(new, kind, root)
        rename_between(from_fd, old_name, to_fd, name)
        if new.is_tree:
            with opened_folder(to_fd, name) as root_fd, unlocked(root_fd):
                _remove_others(root_fd, new)
        inode = os.stat(name, dir_fd=to_fd, follow_symlinks=False).st_ino
        claims = ClaimList.create(to_fd, parts.claims_name(root, new.id), inode, new.chunk_count)
        with contextlib.closing(claims):
            for index in kept:
                claims.claim(index)
    catalogue.forget(old)
    return True


def _remove_others(root_fd: int, manifest: Manifest) -> None:
    """Delete all in a `.part` but the files and folders of a manifest."""
    kinds = {entry.path: entry.kind for entry in manifest.entries}
    for folder_fd, entry, path in walk(root_fd, unlocks=True):
        is_folder, is_file = (is_a(follow_symlinks=False) for is_a in (entry.is_dir, entry.is_file))
        if not (is_folder or is_file) or kinds.get(path) != ("dir" if is_folder else "file"):
            remove_in(folder_fd, entry.name)
