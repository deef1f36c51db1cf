"""Finds what this machine has of an artifact: first by file, and then by chunk.

That may be held, installed, mounted, half downloaded or half read. Nothing here changes a file, and
the callers verify what they take."""

import contextlib
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import cache
from itertools import islice
from typing import NamedTuple

from msgspec.structs import replace

from strew.content.bitfield import Bitfield
from strew.content.comparison import chunks_in_place
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import StrewError
from strew.store.chunks.claims import ClaimList
from strew.store.chunks.copy import LocalCopy, ReadableCopy
from strew.store.chunks.placement import Files
from strew.store.chunks.states import CopyState
from strew.store.index.catalogue import Catalogue
from strew.store.index.database import IndexRow, prefix_of
from strew.store.system.folders import kind_at
from strew.store.target import parts
from strew.store.values import Kind

SAMPLED_CHUNKS, ALIKE_MAX = 128, 4
"""The chunks by which similar folders are found, and the number of folders that are looked at."""


class FoundChunk(NamedTuple):
    """A chunk of another artifact. The reference keeps its manifest in memory."""

    copy: ReadableCopy
    manifest: Manifest
    chunk: int


class Overlap(NamedTuple):
    """The `chunks` of a manifest in whose places the incomplete download `old` has written. A
    remnant is what a reading has left, and waits for its source."""

    row: IndexRow
    old: Manifest
    files: Files
    chunks: list[int]
    is_remnant: bool


class LocalContent:
    """Looks up the content of one manifest in a store. After `chunks` it must be closed."""

    def __init__(self, catalogue: Catalogue, manifest: Manifest) -> None:
        self._catalogue, self._index, self._manifest = catalogue, catalogue.index, manifest
        self._opened: dict[ArtifactId, tuple[ReadableCopy, Manifest] | None] = {}

    def folders(self, root: str, kind: Kind) -> Iterator[LocalCopy]:
        """The intact folders whose files a copy at a place may share. At a target that is the
        version which it replaces. In the store they are those with most of its chunks, and then
        the newest with its name."""
        manifest, index = self._manifest, self._index
        if kind == "held":
            sample = range(0, manifest.chunk_count, manifest.chunk_count // SAMPLED_CHUNKS + 1)
            found = index.find([prefix_of(manifest.digest(chunk)) for chunk in sample])
            counts = Counter(artifact for _, artifact in dict.fromkeys(it[:2] for it in found))
            ranked = [artifact for artifact, _ in counts.most_common()]
            ranked += [row.artifact for row in index.named(manifest.name)[::-1]]
        else:
            rows = index.rooted_at(root)[::-1]
            ranked = [row.artifact for row in rows if row.name == manifest.name and not row.stays]
        copies = (self._intact_folder(artifact, kind) for artifact in dict.fromkeys(ranked))
        return islice(filter(None, copies), ALIKE_MAX)

    def installed_folders(self) -> Iterator[LocalCopy]:
        """The newest intact folders with the manifest's name that are installed."""
        rows = self._index.named(self._manifest.name)[::-1]
        copies = (self._intact_folder(row.artifact, "installed") for row in rows)
        return islice(filter(None, copies), ALIKE_MAX)

    def files(self) -> Iterator[tuple[int, LocalCopy, int]]:
        """The large files that a folder in the store probably has too, under any path: the index
        of each, that folder, and the index there. They are found by a chunk in their middle."""
        manifest, wanted = self._manifest, dict[int, list[int]]()
        for index, entry in enumerate(manifest.entries):
            if entry.kind == "file" and entry.data_bytes > 2 * manifest.params.max_bytes:
                chunks = manifest.chunks_of_file(index)
                middle = manifest.digest(chunks[len(chunks) // 2])
                wanted.setdefault(prefix_of(middle), []).append(index)
        intact_folder = cache(self._intact_folder)
        for prefix, artifact, chunk in self._index.find(list(wanted)):
            if wanted[prefix] and (other := intact_folder(artifact, "held")) is not None:
                known = other.manifest.spans(chunk)[0].entry_index
                entry = manifest.entries[wanted[prefix][0]]
                if replace(other.manifest.entries[known], path=entry.path) == entry:
                    yield wanted[prefix].pop(0), other, known

    def _intact_folder(self, artifact: ArtifactId, kind: Kind) -> LocalCopy | None:
        row = self._index.get(artifact)
        if row is None or artifact == self._manifest.id or row.is_cached or not row.is_tree:
            return None
        copy = self._catalogue.copy_at(row) if row.kind == kind else None
        is_whole = copy and copy.state is CopyState.COMPLETE and copy.have.complete
        return copy if copy and is_whole and not copy.unsure else None

    def overlaps(self, *, provisional: bool) -> list[Overlap]:
        """The incomplete artifacts that have written in the places of some chunks, the newest
        first. The chunks of `provisional` ones have no digests, so their files are found by path
        and size. The manifest's own download counts only while it is closed."""
        catalogue, new, found = self._catalogue, self._manifest, []
        for row in reversed(self._index.unfinished()):
            is_alike = row.name == new.name or (
                row.size_bytes == new.size_bytes and not provisional
            )
            is_own = row.artifact == new.id and new.id in catalogue.downloads
            if not is_alike or row.is_tree != new.is_tree or row.is_cached or is_own:
                continue
            with contextlib.suppress(StrewError):  # it is of no use then
                old = catalogue.manifest_files.get(row.artifact)
                if old.is_provisional == provisional and (chunks := _in_place(new, old, row.root)):
                    is_remnant = bool(kind_at(parts.journal_path(row.root, row.artifact)))
                    found.append(Overlap(row, old, self._files_of(row), chunks, is_remnant))
        return found

    def has_chunks(self) -> bool:
        """Index the chunks of other downloads, and return whether `chunks` can find any."""
        index_downloads(self._catalogue, but=self._manifest.id)
        return self._index.has_chunks()

    def chunks(self, prefixes: Sequence[int]) -> Iterator[tuple[int, FoundChunk]]:
        """For each prefix of a digest, the newest artifact that has such a chunk. Before it come
        those that lack their chunk."""
        found: set[int] = set()
        for prefix, artifact, chunk in self._index.find(prefixes):
            if prefix not in found and (known := self._open(artifact)) is not None:
                if chunk in known[0].have:
                    found.add(prefix)
                yield prefix, FoundChunk(*known, chunk)

    def uncut(self, root: str) -> Iterator[str]:
        """Paths whose content cannot be found by digest: the target `root` if it is unknown, and
        the last version if it was cut with other parameters."""
        rows = [row for row in self._index.rooted_at(root) if row.state == "complete"]
        if not rows and kind_at(root) in ("file", "dir"):
            yield root
        rows += [r for r in self._index.named(self._manifest.name)[::-1] if r.state == "complete"]
        last = self._open(rows[0].artifact) if rows else None
        if last and last[1].params != self._manifest.params and kind_at(rows[0].root) != "other":
            yield rows[0].root

    def _open(self, artifact: ArtifactId) -> tuple[ReadableCopy, Manifest] | None:
        if artifact not in self._opened:
            self._opened[artifact] = None
            with contextlib.suppress(StrewError):  # it is gone
                copy = self._copy_of(self._catalogue.row(artifact))
                self._opened[artifact] = copy, copy.manifest
        return self._opened[artifact]

    def _copy_of(self, row: IndexRow) -> ReadableCopy:
        """An incomplete artifact is read by its list of chunks, apart from its own download."""
        if row.state == "complete":
            return self._catalogue.places(row.artifact)[0]
        manifests = self._catalogue.manifest_files
        copy = ReadableCopy(
            manifests.get(row.artifact),
            self._files_of(row),
            root=row.root,
            kind=row.kind,
            state=CopyState.FILLING,
            load_manifest=manifests.get,
            on_loss=lambda copy: None,
        )
        copy.have = claimed(row.root, copy.manifest)
        return copy

    def _files_of(self, row: IndexRow) -> Files:
        return Files(self._catalogue.pool, parts.part_path(row.root, row.artifact), row.is_tree)

    def close(self) -> None:
        """Close the files of the incomplete artifacts."""
        for copy, _ in filter(None, self._opened.values()):
            if copy.is_hidden:
                copy.files.close_files()


def index_downloads(catalogue: Catalogue, but: ArtifactId | None = None) -> None:
    """Let the index find the chunks of incomplete artifacts too."""
    for artifact in set(catalogue.index.unindexed()) - {but}:
        with contextlib.suppress(StrewError):  # its chunks are downloaded then
            if not (manifest := catalogue.manifest_files.get(artifact)).is_provisional:
                catalogue.index.add_chunks(manifest)


def claimed(root: str, manifest: Manifest) -> Bitfield:
    """The chunks that a download to `root` says it has written."""
    have = Bitfield(manifest.chunk_count)
    claims = ClaimList.read(parts.claims_path(root, manifest.id))[: manifest.chunk_count]
    have.update(index for index, claim in enumerate(claims) if claim)
    return have


def _in_place(new: Manifest, old: Manifest, root: str) -> list[int]:
    if old.is_provisional:
        return chunks_in_place(new, old, claimed(root, old))
    places = {_place_of(old, index) for index in claimed(root, old)}
    return [index for index in range(new.chunk_count) if _place_of(new, index) in places]


def _place_of(manifest: Manifest, index: int) -> tuple[bytes, str, int]:
    """The digest of a chunk, and the file and offset at which it begins."""
    span = manifest.spans(index)[0]
    path = manifest.entries[span.entry_index].path if manifest.is_tree else ""
    return manifest.digest(index), path, span[1]
