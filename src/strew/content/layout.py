"""Where the files of a version lie in its content, and what two versions have in common.

Entries are compared in slices, so a large tree with few changes takes few steps."""

from collections.abc import Iterator, Sequence
from itertools import accumulate

from strew.content.listing import BlockListing, Entry, sizes_in
from strew.content.manifest import Manifest


class Layout:
    """The paths and sizes of some entries. `offsets` has the start of each in the content, and the
    end of the last."""

    def __init__(self, entries: Sequence[Entry]) -> None:
        self._paths: list[str] = []
        self._shapes: list[object] = []
        self.sparse: set[int] = set()
        data_sizes: list[int] = []
        parts = entries.sizes() if isinstance(entries, BlockListing) else [sizes_in(entries)]
        for paths, sizes, sparse in parts:
            start = len(self._paths)
            self._paths += paths
            self._shapes += sizes
            data_sizes += sizes
            for index, entry in sparse.items():
                self._shapes[start + index] = entry.size_bytes, entry.extents
                self.sparse.add(start + index)
                data_sizes[start + index] = entry.data_bytes
        self.offsets = list(accumulate(data_sizes, initial=0))

    def runs_in(self, old: "Layout") -> Iterator[tuple[int, int, int]]:
        """The runs of entries that have the same paths, sizes and holes in an old version: the
        first index here and there, and their number."""
        indexes: dict[str, int] = {}
        here, there, count = 0, 0, 1
        while here < len(self._paths):
            paths, known = self._paths[here : here + count], slice(there, there + count)
            has_paths = paths == old._paths[known]
            if has_paths and self._shapes[here : here + count] == old._shapes[known]:
                yield here, there, len(paths)
                here, there, count = here + count, there + count, 2 * count
            elif count > 1:
                count = 1
            elif has_paths:
                here, there = here + 1, there + 1
            else:
                indexes = indexes or {path: index for index, path in enumerate(old._paths)}
                here, there = (
                    (here, indexes[paths[0]]) if paths[0] in indexes else (here + 1, there)
                )


def doubtful_ranges(
    old: Manifest, before: Layout, new: Manifest, after: Layout
) -> dict[int, list[tuple[int, int]] | None]:
    """For each entry of a new version that may differ from the old file at its path: the offsets
    and lengths at which it may, or None for all of it. All other files have the same content."""
    digests = {old.offset(index): old.digest(index) for index in range(old.chunk_count)}
    ranges: dict[int, list[tuple[int, int]]] = {}
    others, done = list[int](), 0
    for here, there, count in after.runs_in(before):
        others += range(done, here)
        start, end, done = after.offsets[here], after.offsets[here + count], here + count
        for chunk in new.chunks_of(start, end - start):
            if digests.get(new.offset(chunk) + before.offsets[there] - start) != new.digest(chunk):
                first, last = max(new.offset(chunk), start), min(new.offset(chunk + 1), end)
                for index, offset, length in new.spans_of(first, last - first):
                    ranges.setdefault(index, []).append((offset, length))
    return {**ranges, **dict.fromkeys((*others, *range(done, len(new.entries))))}
