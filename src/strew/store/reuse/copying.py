"""Fills a download with data from this machine: chunks of other artifacts, complete or not, and the
old content of the target.

All chunks are verified, so outdated or damaged sources do no harm. That is why the kernel does
not copy them: a file that has rotted keeps its signature, and nobody else would hash these chunks.
"""

from array import array
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from itertools import chain, groupby
from pathlib import Path

from strew.content.bitfield import Bitfield
from strew.content.chunker import cut
from strew.content.digest import ArtifactId, digest_of
from strew.content.manifest import Manifest
from strew.errors import CallerError, DiskError
from strew.store.chunks.comparing import runs_of
from strew.store.chunks.copy import LocalCopy, ReadableCopy
from strew.store.chunks.placement import Files
from strew.store.index.database import prefix_of
from strew.store.ingest.ingest import SourceStream, manifest_of
from strew.store.ingest.scanning import IsWanted, scan
from strew.store.reuse.borrowing import Borrower, can_borrow
from strew.store.reuse.lookup import FoundChunk, LocalContent
from strew.store.system.cores import in_order, readers_for

OnChunk = Callable[[int], None]
OnContent = Callable[[Manifest, Path], None]

THREADS_MAX = 4
"""The most threads that copy. Only one at a time can write to a file, which takes about half of the
work."""

SOURCES_TRIED_MAX = 3
"""Damaged copies of a chunk that are read before it is left to the download."""


def reuse(
    copy: LocalCopy,
    content: LocalContent,
    on_chunk: OnChunk,
    on_content: OnContent,
    *,
    borrows: bool,
) -> int:
    """Fill a download from other artifacts and from the old content of its target. Returns the
    number of bytes; see `DiskStore.reuse`."""
    if borrows:  # those who download it verify it, and a new push repairs it
        copy.unsure = Bitfield(copy.unsure.size)
    elif unsure := list(copy.unsure):
        hashed = iter(unsure)
        copy.recheck_all(unsure, lambda length_bytes: on_chunk(next(hashed)))
    filling = LocalFilling(copy, on_chunk)
    if not copy.have.complete:
        filling.from_index(content, Borrower(copy) if borrows and can_borrow(copy) else None)
    if not copy.have.complete and not copy.is_cached:
        for overlap in content.overlaps(provisional=True):
            filling.from_listed(copy.manifest, overlap.files, overlap.chunks)
    if not copy.have.complete:
        for root in content.uncut(copy.root):
            if (old := filling.from_content(root)) is not None:
                on_content(old, Path(root))
    return filling.filled_bytes


class LocalFilling:
    """Finds and copies the missing chunks of one download, which it looks up by digest."""

    def __init__(self, copy: LocalCopy, on_chunk: OnChunk) -> None:
        self._copy = copy
        self._manifest = copy.manifest
        self._table: _DigestTable | None = None
        self._filled: set[int] = set()
        """Prefixes of which no chunk is missing: a disk image may have thousands of equal chunks,
        and so may its source."""
        self._on_chunk = on_chunk
        self.filled_bytes = 0
        self.awaited: Counter[ArtifactId] = Counter()
        """After `from_index`: the bytes that are missing both here and in each incomplete
        artifact."""

    @property
    def _missing(self) -> "_DigestTable":
        """The missing chunks. A machine that has nothing to reuse never builds this table."""
        if self._table is None:
            self._table = _DigestTable(self._manifest, self._copy.have.missing())
        return self._table

    def from_index(self, content: LocalContent, borrower: Borrower | None) -> None:
        """Copy chunks of other artifacts, also of this one at another place."""
        if not content.has_chunks():
            return
        for _ in range(SOURCES_TRIED_MAX):
            sources = self._find_sources(content)
            self._copy_all(sources, borrower)
            if all(wanted in self._copy.have for wanted in sources):
                return

    def _find_sources(self, content: LocalContent) -> dict[int, FoundChunk]:
        """A source for each missing chunk that has one, from the newest artifact."""
        sources: dict[int, FoundChunk] = {}
        found: set[int] = set()
        lacking: dict[ArtifactId, dict[int, int]] = {}
        prefixes = array("q", filter(self._is_wanted, self._missing.different()))
        for prefix, source in content.chunks(prefixes):
            copy, old, chunk = source
            digest, length_bytes = old.digest(chunk), old.lengths[chunk]
            if chunk not in copy.have:
                if copy.is_hidden:
                    lacking.setdefault(copy.artifact, {})[prefix] = length_bytes
                continue
            found.add(prefix)
            for wanted in self._missing.indexes(prefix):
                if wanted not in self._copy.have and self._is_chunk(wanted, digest, length_bytes):
                    sources[wanted] = source
        self.awaited.clear()
        for artifact, lengths in lacking.items():
            self.awaited[artifact] = sum(lengths[prefix] for prefix in lengths.keys() - found)
        return sources

    def _copy_all(self, sources: dict[int, FoundChunk], borrower: Borrower | None) -> None:
        """Copy chunks in the order of the content, so that disks read ahead and write long pieces
        while the copying goes on. One thread hashes while another writes."""
        lengths = self._manifest.lengths
        runs = list(runs_of(self._manifest, sorted(sources)))
        longest_bytes = max((lengths[index] for index in sources), default=0)
        threads = min(readers_for(longest_bytes), THREADS_MAX, len(runs))
        buffers = [memoryview(bytearray(longest_bytes)) for _ in range(threads)]

        def copy_run(run: list[int]) -> list[int]:
            buffer = buffers.pop()
            try:
                return self._copy_run(run, sources, buffer, borrower)
            finally:
                buffers.append(buffer)

        with closing(in_order(copy_run, runs, threads)) as results:
            for index in chain.from_iterable(results):
                self.filled_bytes += lengths[index]
                self._on_chunk(index)

    def _copy_run(
        self,
        run: list[int],
        sources: dict[int, FoundChunk],
        buffer: memoryview,
        borrower: Borrower | None,
    ) -> list[int]:
        """Copy chunks, and return those that were added. A source loses the chunks that are damaged
        there."""
        added = []
        damaged: dict[ReadableCopy, list[int]] = {}
        for index in run:
            source, data = sources[index], buffer[: self._manifest.lengths[index]]
            if index in self._copy.have or source.chunk not in source.copy.have:
                continue
            if borrower is not None and borrower.borrow(index, source.copy, source.chunk, data):
                added.append(index)
            elif not source.copy.read_into(source.chunk, data) or (
                digest_of(data) != self._manifest.digest(index)
            ):
                damaged.setdefault(source.copy, []).append(source.chunk)
            elif self._copy.put_verified(index, data):
                added.append(index)
        for copy, indexes in damaged.items():
            with suppress(DiskError):  # the index is on a full disk
                copy.lose(indexes)
        return added

    def from_listed(self, old: Manifest, placement: Files, indexes: Iterable[int]) -> None:
        """Copy those of the given chunks of a version that are missing, and still in its files."""
        buffer = memoryview(bytearray(max(old.lengths, default=0)))
        try:
            for index in indexes:
                digest, data = old.digest(index), buffer[: old.lengths[index]]
                if not self._is_wanted(prefix_of(digest)):
                    continue
                try:
                    is_whole = placement.read_into(old, index, data)
                except OSError:
                    continue
                if is_whole and digest_of(data) == digest:
                    self._fill(digest, data)
        finally:
            placement.close_files()

    def from_content(self, root: str, is_wanted: IsWanted | None = None) -> Manifest | None:
        """Cut a file or folder with the manifest's parameters, and copy matching chunks. Returns
        its own manifest, if all of it was read. `is_wanted` selects the files of a folder."""
        if self._copy.have.count == self._manifest.chunk_count:
            return None
        try:
            source = scan(Path(root), None, is_wanted=is_wanted)
        except (CallerError, DiskError):
            return None
        stream, lengths, digests = SourceStream(source), array("I"), bytearray()
        try:
            for _, chunk in cut(stream, self._manifest.params):
                digest = digest_of(chunk)
                self._fill(digest, chunk)
                if self._copy.have.complete:
                    return None
                lengths.append(len(chunk))
                digests += digest
            return manifest_of(source, self._manifest.params, lengths, digests)
        except (CallerError, OSError):
            return None  # it changed or cannot be read; the chunks copied so far are verified
        finally:
            stream.close()

    def _is_chunk(self, index: int, digest: bytes, length_bytes: int) -> bool:
        """Whether a chunk has this digest and this length. A manifest may give a chunk's digest
        with another length."""
        manifest = self._manifest
        return manifest.digest(index) == digest and manifest.lengths[index] == length_bytes

    def _is_wanted(self, prefix: int) -> bool:
        if prefix in self._filled:
            return False
        if any(index not in self._copy.have for index in self._missing.indexes(prefix)):
            return True
        self._filled.add(prefix)
        return False

    def _fill(self, digest: bytes, data: memoryview) -> None:
        """Write a chunk to all places where it is missing."""
        prefix = prefix_of(digest)
        if self._is_wanted(prefix):
            for index in self._missing.indexes(prefix):
                if index not in self._copy.have and self._is_chunk(index, digest, len(data)):
                    self._keep(index, data)

    def _keep(self, index: int, data: memoryview) -> None:
        if self._copy.put_verified(index, data):
            self.filled_bytes += len(data)
            self._on_chunk(index)


class _DigestTable:
    """Chunk indexes by 8 bytes of their digest. Takes 12 bytes per chunk, a dict would take 100."""

    def __init__(self, manifest: Manifest, indexes: Iterator[int]) -> None:
        pairs = sorted((prefix_of(manifest.digest(index)), index) for index in indexes)
        self._prefixes = array("q", (prefix for prefix, _ in pairs))
        self._indexes = array("I", (index for _, index in pairs))

    def different(self) -> "array[int]":
        """The distinct prefixes."""
        return array("q", (prefix for prefix, _ in groupby(self._prefixes)))

    def indexes(self, prefix: int) -> Iterator[int]:
        """All indexes whose digest starts with this prefix."""
        position = bisect_left(self._prefixes, prefix)
        while position < len(self._prefixes) and self._prefixes[position] == prefix:
            yield self._indexes[position]
            position += 1
