"""What two versions of a tree have in common, according to their manifests."""

from array import array
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from itertools import count
from operator import mul

from strew.content.bitfield import Bitfield
from strew.content.listing import BlockListing, Entry, PlacedBlock, order_of
from strew.content.manifest import Manifest

_Files = Iterator[tuple[int, int, Entry]]
"""Index, offset of the data in the content, and entry of each file."""


class Comparison:
    """The files and chunks that a new version has in common with an old one. `files`: for each
    entry of the new version the index in the old one, plus 1, of the file with the same path and
    all else that is kept of it; 0 if there is none. It is negative if the content may differ.
    `chunks`: those of the new version whose bytes are in the same places of these files."""

    def __init__(self, old: Manifest, new: Manifest) -> None:
        self.files = array("i", bytes(4 * len(new.entries)))
        content = _Content(old, new)
        old_files, new_files = self._without_equal_blocks(old, new, content)
        known = next(old_files, None)
        for index, offset, entry in new_files:
            if known is not None and known[2].path != entry.path:
                key = order_of(entry.path)
                while known is not None and order_of(known[2].path) < key:
                    known = next(old_files, None)
            if known is not None and known[2] == entry:
                is_same = content.compare(known[1], offset, entry.data_bytes)
                self.files[index] = known[0] + 1 if is_same else -known[0] - 1
                known = next(old_files, None)
            else:
                content.add(offset, entry.data_bytes)
        new_bits = Bitfield(new.chunk_count)
        new_bits.update(index for index, is_new in enumerate(content.is_new) if is_new)
        self.chunks = Bitfield(new.chunk_count, new_bits.bits ^ Bitfield.full(new.chunk_count).bits)

    def _without_equal_blocks(
        self, old: Manifest, new: Manifest, content: "_Content"
    ) -> tuple[_Files, _Files]:
        """Take the blocks at once in which nothing has changed. Returns the other files of both."""
        if not (isinstance(old.entries, BlockListing) and isinstance(new.entries, BlockListing)):
            return _files(old), _files(new)
        before, others = {placed.block: placed for placed in old.entries.placed_blocks()}, []
        for placed in new.entries.placed_blocks():
            block, first, offset = placed
            known = before.get(block)
            if known and content.is_equal(known.offset_bytes, offset, block.data_bytes):
                indexes = map(mul, count(known.first_index + 1), placed.are_files())
                self.files[first : first + block.count] = array("i", indexes)
                del before[block]
            else:
                others.append(placed)
        return _files_in(before.values()), _files_in(others)


def chunks_in_place(new: Manifest, old: Manifest, have: Bitfield) -> list[int]:
    """The chunks of a new version in whose places the chunks `have` of an old one lie. Files
    correspond by path and shape, so the caller must verify their bytes."""
    is_missing = bytearray(new.chunk_count)
    known = {entry.path: (offset, entry) for _, offset, entry in _files_of(old.entries)}
    lacking = set(have.missing())
    for _, start, entry in _files_of(new.entries):
        old_start, same = known.get(entry.path, (0, None))
        gaps = [(0, entry.data_bytes)]
        if same is not None and (same.size_bytes, same.extents) == (
            entry.size_bytes,
            entry.extents,
        ):
            gaps = [
                (max(0, old.offset(chunk) - old_start), old.offset(chunk + 1) - old_start)
                for chunk in lacking.intersection(old.chunks_of(old_start, entry.data_bytes))
            ]
        for first, end in gaps:
            for index in new.chunks_of(start + first, min(end, entry.data_bytes) - first):
                is_missing[index] = 1
    return [index for index, missing in enumerate(is_missing) if not missing]


def _files(manifest: Manifest) -> _Files:
    """The files in the order of format 2."""
    if manifest.format == 2:
        return _files_of(manifest.entries)
    return iter(sorted(_files_of(manifest.entries), key=lambda file: order_of(file[2].path)))


def _files_in(blocks: Iterable[PlacedBlock]) -> _Files:
    for placed in blocks:
        yield from _files_of(placed.entries(), placed.first_index, placed.offset_bytes)


def _files_of(entries: Iterable[Entry], first_index: int = 0, offset: int = 0) -> _Files:
    for index, entry in enumerate(entries, first_index):
        if entry.kind == "file":
            yield index, offset, entry
            offset += entry.size_bytes if entry.extents is None else entry.data_bytes


class _Content:
    """Compares files by the chunks that they lie in."""

    def __init__(self, old: Manifest, new: Manifest) -> None:
        self._old = old
        self._new = new
        self._starts_old = array("Q", map(old.offset, range(old.chunk_count)))
        self._starts_new = array("Q", map(new.offset, range(new.chunk_count)))
        self._equal = (0, 0, 0)
        """The last chunk that is equal in both: its start and end in the new content, and how far
        it has moved. Consecutive small files lie in the same chunk."""
        self.is_new = bytearray(new.chunk_count)
        """1 for each chunk with bytes that are not known to be in the old file."""

    def add(self, offset: int, length_bytes: int) -> None:
        """Mark a range as one that the old version does not have."""
        for index in self._new.chunks_of(offset, length_bytes):
            self.is_new[index] = 1

    def is_equal(self, old_offset: int, new_offset: int, length_bytes: int) -> bool:
        """Like `compare`, but it marks no chunk as new."""
        chunks = self._new.chunks_of(new_offset, length_bytes)
        old_chunks = self._old.chunks_of(old_offset, length_bytes)
        return len(chunks) == len(old_chunks) and all(
            self._starts_new[index] - new_offset == self._starts_old[old_index] - old_offset
            and self._are_equal(old_index, index)
            for old_index, index in zip(old_chunks, chunks, strict=True)
        )

    def compare(self, old_offset: int, new_offset: int, length_bytes: int) -> bool:
        """Whether two ranges are equal for sure: they begin at the same place of equal chunks."""
        start, end, shift = self._equal
        is_inside = start <= new_offset <= end - length_bytes and new_offset - old_offset == shift
        if is_inside or not length_bytes:
            return True
        old_index = bisect_right(self._starts_old, old_offset) - 1
        new_index = bisect_right(self._starts_new, new_offset) - 1
        inside_bytes = new_offset - self._starts_new[new_index]
        if old_offset - self._starts_old[old_index] != inside_bytes:
            self.add(new_offset, length_bytes)
            return False
        is_same = True
        left_bytes = length_bytes + inside_bytes
        while left_bytes > 0:
            if not self._are_equal(old_index, new_index):
                is_same = False
                if old_index >= self._old.chunk_count or (
                    self._old.lengths[old_index] != self._new.lengths[new_index]
                ):
                    self.add(self._starts_new[new_index], left_bytes)
                    return False
                self.is_new[new_index] = 1
            left_bytes -= self._new.lengths[new_index]
            old_index += 1
            new_index += 1
        return is_same

    def _are_equal(self, old_index: int, new_index: int) -> bool:
        old, new = self._old, self._new
        if old_index >= old.chunk_count or old.digest(old_index) != new.digest(new_index):
            return False
        start = self._starts_new[new_index]
        self._equal = start, start + new.lengths[new_index], start - self._starts_old[old_index]
        return True
