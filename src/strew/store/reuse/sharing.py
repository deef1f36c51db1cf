"""Folders in the store share their equal files, whatever their names and their order.

A download links files of the folder that is most like it (strew.store.target.hard_links). Two that
arrive at the same time cannot do that, so they share their files afterwards."""

import contextlib
import os
from collections import Counter
from collections.abc import Iterator

from strew.content.comparison import Comparison
from strew.content.manifest import Manifest
from strew.errors import NotFoundError
from strew.store.chunks.copy import LocalCopy
from strew.store.chunks.states import CopyState
from strew.store.index.catalogue import Catalogue
from strew.store.index.database import IndexRow, prefix_of
from strew.store.system.signatures import sign
from strew.store.target.hard_links import equal_inner_chunks, replace_by_link

SAMPLED_CHUNKS = 128
"""The chunks by which similar folders are found. Lower: one with a small common part is missed;
higher: each version in the store costs more rows of the index."""

ALIKE_MAX = 4
"""The similar folders that are looked at."""


def intact_copy(catalogue: Catalogue, row: IndexRow) -> LocalCopy | None:
    """The copy of a row, if it has all its chunks for sure."""
    copy = catalogue.copy_at(row)
    if copy is None or copy.state is not CopyState.COMPLETE:
        return None
    return copy if copy.have.complete and not copy.unsure else None


def alike_copies(catalogue: Catalogue, manifest: Manifest) -> Iterator[LocalCopy]:
    """The intact folders in the store that have the most chunks of a manifest, and then the newest
    with its name."""
    index = catalogue.index
    sample = range(0, manifest.chunk_count, manifest.chunk_count // SAMPLED_CHUNKS + 1)
    found = index.find([prefix_of(manifest.digest(chunk)) for chunk in sample])
    counts = Counter(artifact for _, artifact in dict.fromkeys(it[:2] for it in found))
    ranked = [artifact for artifact, _ in counts.most_common()]
    ranked += [row.artifact for row in index.named(manifest.name)[::-1]]
    left = ALIKE_MAX
    for row in map(index.get, dict.fromkeys(ranked)):
        if row is None or row.artifact == manifest.id or row.is_cached:
            continue
        if row.is_tree and (row.kind, row.state) == ("held", "complete"):
            if (copy := intact_copy(catalogue, row)) is not None:
                yield copy
            if not (left := left - 1):
                return


def share_equal_files(catalogue: Catalogue, copy: LocalCopy) -> None:
    """Replace the files of a complete folder in the store by links to equal files of others. The
    caller has locked the artifact. Raises DiskError if the index cannot be written."""
    manifest = copy.manifest
    if copy.kind != "held" or not manifest.is_tree:
        return
    shared = 0
    for other in alike_copies(catalogue, manifest):
        old = other.manifest
        for index, known in enumerate(Comparison(old, manifest).files):
            # the other may be deleted meanwhile, and a folder may be read-only
            with contextlib.suppress(OSError, NotFoundError):
                shared += known != 0 and _share(catalogue, copy, index, other, abs(known) - 1)
    if shared and copy.have.complete:
        catalogue.index.save_marks(copy.artifact, copy.signatures_to_save(), b"")


def _share(catalogue: Catalogue, copy: LocalCopy, index: int, other: LocalCopy, known: int) -> bool:
    """Replace a file that has no other name by that of another copy, if the two are equal."""
    entry, own = copy.manifest.entries[index], copy.intact_file(index)
    if own is None or own.st_nlink > 1 or not entry.data_bytes or entry.owner or entry.attributes:
        return False
    theirs = other.intact_file(known)
    if theirs is None or (theirs.st_mode, theirs.st_size) != (own.st_mode, own.st_size):
        return False
    if not _are_equal(copy, index, other, known):
        return False
    if other.recheck_all(other.manifest.chunks_of_file(known)):  # damaged without a new time
        return False
    with (
        catalogue.placing,  # the other may be about to take this file
        other.files.folder_of(entry.path) as (from_fd, name),
        copy.files.folder_of(entry.path) as (to_fd, _),
    ):
        now = other.intact_file(known)
        if now is None or not os.path.samestat(now, theirs) or copy.signatures is None:
            return False
        replace_by_link(from_fd, name, to_fd, theirs)
        with copy.lock:
            sign(copy.signatures, index, theirs)
    copy.files.close_files()
    return True


def _are_equal(copy: LocalCopy, index: int, other: LocalCopy, known: int) -> bool:
    """Compare two files of one length by their chunks, and the rest by its bytes."""
    new, old = copy.manifest, other.manifest
    if (inner := equal_inner_chunks(other, known, new, index)) is None:
        return False
    start, old_start = new.file_offset(index), old.file_offset(known)
    end = start + new.entries[index].data_bytes
    head_end, tail = (new.offset(inner.start), new.offset(inner.stop)) if inner else (end, end)
    return all(
        copy.files.read_range(new, first, last - first)
        == other.files.read_range(old, old_start + first - start, last - first)
        for first, last in ((start, head_end), (tail, end))
        if first < last
    )
