"""Finds out which files of an artifact are at a target already, and reads as little as it can.

A manifest has digests of chunks, which may span files. A chunk is known to be there if the mark
says that strew left the same chunk in the same files, and these have their lengths and times. Other
chunks are hashed. A file stays undecided if it shares a chunk with one that is missing or differs.
It is compared when that chunk arrives."""

import os
import stat
from collections.abc import Callable, Iterator

from blake3 import blake3

from strew.content.bitfield import Bitfield
from strew.content.digest import digest_of
from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.store.chunks.comparing import compare
from strew.store.chunks.placement import Placement
from strew.store.merge.installed import recorded_in
from strew.store.merge.rules import MergeRules
from strew.store.merge.survey import DIFFERS, SAME, UNDECIDED, Survey, has_holes
from strew.store.merge.target_paths import TargetPaths
from strew.store.system.pool import FilePool
from strew.store.system.signatures import signature

_BATCH_BYTES = 64 << 20
"""Chunks are hashed in batches of this size. A file that differs in one is left out of the next."""


class ChunkSurvey(Survey):
    """The comparison of one target with an artifact. Its methods raise OSError if the disk fails.

    `former` is the manifest in the target's mark, and `chunks` are there for sure."""

    def __init__(
        self, place: TargetPaths, rules: MergeRules, manifest: Manifest, pool: FilePool
    ) -> None:
        super().__init__(place, rules, is_tree=manifest.is_tree)
        self.manifest = manifest
        self.placement = Placement(pool, place.anchor, manifest.is_tree)
        self.placement_before = Placement(pool, place.anchor, manifest.is_tree)
        """The files of the target, by the entries of `former`."""
        self.chunks = Bitfield(manifest.chunk_count)
        is_same = self.mark.record.artifact == manifest.id
        recorded = recorded_in(self.mark) if manifest.is_tree and not is_same else None
        self.installed = self.former = manifest if is_same else recorded

    def run(self, step: Callable[[], None] = lambda: None) -> None:
        """Compare all files. `step` is called regularly; what it raises ends the work."""
        self.compare(self.manifest, step)
        if not any(self.contents):
            return
        try:
            self._hash(self._unknown_chunks(self._look()), step)
            self.conclude()
        finally:
            self.placement.close_files()
            self.files.close()

    def refresh(self) -> list[int]:
        """List the target again after a download. Returns the files that may have had the right
        content, and were changed meanwhile."""
        contents, before = self.contents, self.signatures
        self.mark = self.place.read_mark()
        self.compare(self.manifest)
        self.contents, after = contents, self.signatures
        indexes = range(len(contents)) if before != after else ()
        changed = [
            i for i in indexes if contents[i] and signature(before, i) != signature(after, i)
        ]
        for index in changed:
            contents[index] = DIFFERS
        return changed

    def is_earlier_content(self, path: str, status: os.stat_result) -> bool:
        """Whether a file or folder at the target belongs to the earlier version: the mark or the
        artifact has its path. The files that users have added do not."""
        if stat.S_ISDIR(status.st_mode):
            is_known = self.mark.knows_folder(path)
        elif stat.S_ISREG(status.st_mode):
            is_known = self.mark.knows_file(path, status)
        else:
            return False
        return is_known or self.index_of(path) is not None

    def is_unlisted_content(self, path: str, status: os.stat_result) -> bool:
        """Whether a file of the earlier version may have missing chunks that the former manifest
        does not list: the file was edited, or was cut with other parameters."""
        if (index := self.index_of(path)) is not None and self.contents[index]:
            return False
        is_cut_alike = self.former is not None and self.former.params == self.manifest.params
        is_listed = is_cut_alike and self.mark.knows_file(path, status)
        return not is_listed and self.is_earlier_content(path, status)

    def index_of(self, path: str) -> int | None:
        """The index of the artifact's entry with a path, if it has one."""
        try:
            return self.manifest.find(path)
        except KeyError:
            return None

    def undecided_chunks(self) -> list[int]:
        """The chunks with which all files could be decided."""
        undecided = (i for i, content in enumerate(self.contents) if content == UNDECIDED)
        wanted = {chunk for index in undecided for chunk in self.manifest.chunks_of_file(index)}
        return sorted(chunk for chunk in wanted if chunk not in self.chunks)

    def compare_with(self, chunk: int, data: bytes) -> None:
        """Compare the undecided files with a verified chunk. `conclude` must follow."""
        position = 0
        for index, offset_bytes, length_bytes in self.manifest.spans(chunk):
            if self.contents[index] == UNDECIDED:
                with self.placement.opened(self.manifest, index) as fd:
                    found = os.pread(fd, length_bytes, offset_bytes)
                if found != data[position : position + length_bytes]:
                    self.contents[index] = DIFFERS
            position += length_bytes

    def chunks_to_continue(self, index: int, size_bytes: int) -> list[int] | None:
        """Compare a shorter file at the target with the beginning of its entry. Returns None if it
        differs, and else the chunks that reach beyond it, for `begins_like`."""
        manifest, entry, left = self.manifest, self.manifest.entries[index], []
        with self.files.opened(entry.path) as fd:
            for chunk in manifest.chunks_of_file(index):
                spans = manifest.spans(chunk)
                _, offset_bytes, length_bytes = next(s for s in spans if s.entry_index == index)
                if offset_bytes >= size_bytes:
                    break
                if len(spans) > 1 or offset_bytes + length_bytes > size_bytes:
                    left.append(chunk)
                elif digest_of(os.pread(fd, length_bytes, offset_bytes)) != manifest.digest(chunk):
                    return None
        return left if has_holes(self.files, entry) else None

    def begins_like(self, index: int, chunk: int, data: bytes) -> bool:
        """Whether a file at the target fits a verified chunk, as far as the file goes."""
        position = 0
        with self.placement.opened(self.manifest, index) as fd:
            for each, offset_bytes, length_bytes in self.manifest.spans(chunk):
                found = os.pread(fd, length_bytes, offset_bytes) if each == index else b""
                if found != data[position : position + len(found)]:
                    return False
                position += length_bytes
        return True

    def conclude(self, compared: frozenset[int] = frozenset()) -> None:
        """Decide the files whose chunks are all there, or were `compared`."""
        for index, content in enumerate(self.contents):
            if content == UNDECIDED and all(
                chunk in self.chunks or chunk in compared
                for chunk in self.manifest.chunks_of_file(index)
            ):
                self.contents[index] = SAME

    def _look(self) -> bytearray:
        """Return 1 for each file that is as strew left it for the former manifest."""
        is_known = bytearray(len(self.contents)) if self.rules.reads_all else self.is_known.copy()
        for index, entry in enumerate(self.manifest.entries):
            is_known[index] = is_known[index] and self._is_as_before(entry)
            if self.contents[index] and not is_known[index] and not has_holes(self.files, entry):
                self.contents[index] = DIFFERS
        return is_known

    def _is_as_before(self, entry: Entry) -> bool:
        """Whether the former manifest has a file with the same length and holes."""
        former, path = self.former, self.path_in_mark(entry)
        if former is None:
            return False
        try:
            old = entry if former is self.manifest else former.entries[former.find(path)]
        except KeyError:
            return False
        return (old.kind, old.size_bytes, old.extents) == ("file", entry.size_bytes, entry.extents)

    def _unknown_chunks(self, is_known: bytearray) -> Iterator[int]:
        """Add the chunks that are known to be there, and yield those that are worth hashing."""
        manifest, former = self.manifest, self.former
        before: set[bytes] = set()
        if former is not None and former is not manifest and any(is_known):
            before = {_position(former, chunk) for chunk in range(former.chunk_count)}
        for chunk in range(manifest.chunk_count):
            files = [span.entry_index for span in manifest.spans(chunk)]
            if not all(self.contents[index] for index in files):
                continue
            if all(is_known[index] for index in files) and (
                former is manifest or _position(manifest, chunk) in before
            ):
                self.chunks.add(chunk)
            else:
                yield chunk

    def _hash(self, chunks: Iterator[int], step: Callable[[], None]) -> None:
        while batch := self._batch_of(chunks):
            for chunk, is_there in compare(self.placement, self.manifest, batch):
                step()
                if is_there:
                    self.chunks.add(chunk)
                elif len(files := {span.entry_index for span in self.manifest.spans(chunk)}) == 1:
                    self.contents[files.pop()] = DIFFERS

    def _batch_of(self, chunks: Iterator[int]) -> list[int]:
        batch, size_bytes = [], 0
        for chunk in chunks:
            batch.append(chunk)
            size_bytes += self.manifest.lengths[chunk]
            if size_bytes >= _BATCH_BYTES:
                break
        return batch


def _position(manifest: Manifest, chunk: int) -> bytes:
    """A hash of a chunk's digest, and of the parts of files in which it lies."""
    spans = [(manifest.entries[index].path, *rest) for index, *rest in manifest.spans(chunk)]
    return blake3(manifest.digest(chunk) + ascii(spans).encode()).digest(16)
