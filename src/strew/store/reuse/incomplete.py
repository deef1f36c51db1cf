"""The chunks of incomplete downloads are content of this machine, like those of complete artifacts.

A download that nobody waits for any more is *set aside*: it gives back the space of the chunks that
it lacks, and keeps the others. Each later download reads them, whether it is of the same artifact
or of another. One that has no room beside such a download takes over its files.

The chunks of a provisional download have no digests to be found by. A final artifact finds its
files by path and size, takes them over, and hashes what they have."""

import contextlib
import os
from collections.abc import Iterator
from typing import NamedTuple

from strew.content.bitfield import Bitfield
from strew.content.comparison import chunks_in_place
from strew.content.digest import ArtifactId
from strew.content.listing import Span
from strew.content.manifest import Manifest
from strew.errors import StrewError
from strew.store.chunks.claims import ClaimList
from strew.store.chunks.copy import LocalCopy, ReadableCopy
from strew.store.chunks.loans import Loans
from strew.store.chunks.placement import Files, Placement
from strew.store.chunks.states import CopyState
from strew.store.index import collection
from strew.store.index.catalogue import Catalogue
from strew.store.index.database import IndexRow
from strew.store.system.folders import (
    folder_of,
    inherited,
    kind_at,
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
    manifest, placement = download.manifest, download.placement
    if placement.loans is not None:  # its links would keep the space of other versions
        remove(Loans(download.root).folder)
    for span in _gaps(manifest, _claimed(download.root, manifest)):
        if span.length_bytes >= FREED_BYTES_MIN:
            placement.free(manifest, span)


def _gaps(manifest: Manifest, have: Bitfield) -> Iterator[Span]:
    """The places of the missing chunks, with neighbours joined."""
    first = end = 0
    for index in (*have.missing(), -1):
        if index != end:
            if first < end:
                offset_bytes = manifest.offset(first)
                yield from manifest.spans_of(offset_bytes, manifest.offset(end) - offset_bytes)
            first = index
        end = index + 1


def _claimed(root: str, manifest: Manifest) -> Bitfield:
    """The chunks that a download to `root` says it has written."""
    have = Bitfield(manifest.chunk_count)
    claims = ClaimList.read(parts.claims_path(root, manifest.id))[: manifest.chunk_count]
    have.update(index for index, claim in enumerate(claims) if claim)
    return have


class Donors:
    """Opens the artifacts from which a download copies chunks; must be closed. An incomplete one is
    read by its list of chunks, so that nothing here can disturb its own download."""

    def __init__(self, catalogue: Catalogue, download: LocalCopy) -> None:
        self._catalogue = catalogue
        self._opened: dict[ArtifactId, ReadableCopy] = {}
        for artifact in catalogue.index.unindexed():
            if artifact == download.artifact:
                continue
            with contextlib.suppress(StrewError):  # its chunks are downloaded then
                if not (manifest := catalogue.manifest_files.get(artifact)).is_provisional:
                    catalogue.index.add_chunks(manifest)

    def open(self, artifact: ArtifactId) -> ReadableCopy:
        """Open an artifact for reading, complete or not. Raises NotFoundError if the artifact is
        gone."""
        catalogue = self._catalogue
        if (row := catalogue.row(artifact)).state == "complete":
            return catalogue.places(artifact)[0]
        if artifact not in self._opened:
            manifest = catalogue.manifest_files.get(artifact)
            copy = self._opened[artifact] = ReadableCopy(
                manifest,
                Files(catalogue.pool, parts.part_path(row.root, artifact), row.is_tree),
                root=row.root,
                kind=row.kind,
                state=CopyState.FILLING,
                load_manifest=catalogue.manifest_files.get,
                on_loss=lambda copy: None,
            )
            copy.have = _claimed(row.root, manifest)
        return self._opened[artifact]

    def provisional(self, final: Manifest) -> Iterator[tuple[Placement, list[int]]]:
        """The files of the provisional artifacts that were not taken over, as one that still runs,
        each with the chunks of a final artifact that they may have."""
        for row, _, chunks in provisional_for(self._catalogue, final):
            part = parts.part_path(row.root, row.artifact)
            yield Placement(self._catalogue.pool, part, row.is_tree), chunks

    def close(self) -> None:
        """Close the files of the incomplete artifacts."""
        for copy in self._opened.values():
            copy.close()


def take_over(catalogue: Catalogue, manifest: Manifest, root: str, kind: Kind) -> bool:
    """Make the files of a download that was set aside the `.part` of a new one, which needs most
    of their chunks at the same offsets. Returns False if there is no such download. The caller has
    locked the new artifact. Raises OSError if the files cannot be changed."""
    if catalogue.index.get(manifest.id) is not None or catalogue.is_in_cache(root):
        return False
    for row in reversed(catalogue.index.unfinished()):
        is_alike = row.name == manifest.name or row.size_bytes == manifest.size_bytes
        if not is_alike or row.is_cached or (row.kind, row.is_tree) != (kind, manifest.is_tree):
            continue
        with catalogue.idle(row.artifact) as is_idle:
            if not is_idle or not (kept := _kept_chunks(catalogue, row, manifest)):
                continue
            if _move(catalogue, row, manifest, root, kind, kept):
                return True
    return False


class Overlap(NamedTuple):
    """The `chunks` of a manifest in whose places the provisional download `old` has written."""

    row: IndexRow
    old: Manifest
    chunks: list[int]


def provisional_for(catalogue: Catalogue, manifest: Manifest) -> list[Overlap]:
    """The provisional artifacts with some files of a manifest, the fullest first. Left out are the
    remnants of readings, which wait for their sources, and its own download while that is open."""
    found = []
    for row in catalogue.index.unfinished():
        is_alike = (row.name, row.is_tree) == (manifest.name, manifest.is_tree)
        is_own = row.artifact == manifest.id and manifest.id in catalogue.downloads
        if not is_alike or row.is_cached or is_own:
            continue
        with contextlib.suppress(StrewError):  # it is of no use then
            old = catalogue.manifest_files.get(row.artifact)
            if old.is_provisional and not kind_at(parts.journal_path(row.root, row.artifact)):
                chunks = chunks_in_place(manifest, old, _claimed(row.root, old))
                found += [Overlap(row, old, chunks)] if chunks else []
    return sorted(found, key=lambda one: -len(one.chunks))


def take_over_provisional(
    catalogue: Catalogue, final: Manifest, root: str, kind: Kind, linked_bytes: int
) -> None:
    """Like `take_over`, for a provisional download that was set aside, if most of what it has lies
    in files of the final one. Its files would stand in the way of links to an earlier version, so
    it must also have more than their `linked_bytes`."""
    if catalogue.is_in_cache(root) or catalogue.index.get(final.id) is not None:
        return
    for row, old, kept in provisional_for(catalogue, final):
        with catalogue.idle(row.artifact) as is_idle:
            is_plain = _is_plain(final) and _is_plain(old)
            if not (is_idle and is_plain and parts.is_claimed(row.root, old)):
                continue
            had_bytes = sum(old.lengths[index] for index in _claimed(row.root, old))
            kept_bytes = sum(final.lengths[index] for index in kept)
            is_heir = 2 * kept_bytes >= had_bytes or old.has_files_of(final)
            if (
                is_heir
                and kept_bytes > linked_bytes
                and _move(catalogue, row, final, root, kind, kept)
            ):
                return


def _kept_chunks(catalogue: Catalogue, row: IndexRow, new: Manifest) -> list[int]:
    """The chunks of a new artifact that an incomplete one has in the right place; none if that
    would lose most of what it has."""
    try:
        old = catalogue.manifest_files.get(row.artifact)
    except StrewError:
        return []
    if old.is_provisional or not (_is_plain(old) and _is_plain(new)):
        return []
    if not parts.is_claimed(row.root, old):
        return []
    places = {_place_of(old, index) for index in _claimed(row.root, old)}
    kept = [index for index in range(new.chunk_count) if _place_of(new, index) in places]
    return kept if 2 * len(kept) >= len(places) else []


def _is_plain(manifest: Manifest) -> bool:
    """Whether an artifact's files have nothing that writing all chunks would leave in them: no data
    in the place of a hole, no owner and no attribute."""
    return all(
        entry.extents is None and entry.owner is None and not entry.attributes
        for entry in (manifest.root, *manifest.entries)
    )


def _place_of(manifest: Manifest, index: int) -> tuple[bytes, str, int]:
    """The digest of a chunk, and the file and offset at which it begins."""
    span = manifest.spans(index)[0]
    path = manifest.entries[span.entry_index].path if manifest.is_tree else ""
    return manifest.digest(index), path, span[1]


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
