"""The selected files of an artifact as an artifact of their own.

A chunk of the whole artifact that lies within selected files is a chunk of the excerpt, with the
same digest. One that also has bytes of other files is *trimmed*: it must be read and verified
before the digest of what remains is known. So the excerpt's manifest follows from the whole
artifact and the selected paths alone, and has the same id on every machine.
"""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from strew.content.digest import Digest
from strew.content.listing import Entry, pack
from strew.content.manifest import Manifest
from strew.content.selection import Selection, Unmatched


class Excerpt:
    """The files and chunks that a selection takes from the artifact `whole`.

    `sources` has, for each chunk of the excerpt, the index of the chunk that it is taken from."""

    def __init__(self, whole: Manifest, selection: Selection) -> None:
        """Find the selected files and their chunks. This takes seconds for the largest artifacts.
        Raises NotFoundError if nothing is selected."""
        self.whole = whole
        self.sources: list[int] = []
        self._entries: list[Entry] = []
        self._ranges: list[list[tuple[int, int]]] = []
        """For each chunk, the beginnings and ends of its pieces in its source."""
        selection = selection.in_folder(whole.name if whole.is_tree else "")
        for entry, data_index in _selected(whole, selection):
            self._entries.append(entry)
            if entry.kind == "file":
                self._add(whole.file_offset(data_index), entry.data_bytes)
        if not self._entries:
            raise selection.nothing_in(whole.name)

        def show_paths(unmatched: Unmatched) -> Unmatched:
            return unmatched.see((entry.path, entry.kind == "dir") for entry in whole.entries)

        selection.refuse_own_folder(show_paths)
        self.warnings = show_paths(Unmatched(selection)).warnings(whole.name)

    @property
    def is_whole(self) -> bool:
        """Whether nothing is left out."""
        return len(self._entries) == len(self.whole.entries)

    def trimmed(self) -> list[int]:
        """The indexes of the chunks that are shorter than their source."""
        return [
            index
            for index, source in enumerate(self.sources)
            if self._ranges[index] != [(0, self.whole.length(source))]
        ]

    def trim(self, index: int, source: bytes) -> bytes:
        """A chunk of the excerpt, from the bytes of its source."""
        return b"".join(source[first:end] for first, end in self._ranges[index])

    def length(self, index: int) -> int:
        """The length of a chunk of the excerpt in bytes."""
        return sum(end - first for first, end in self._ranges[index])

    def manifest(self, trimmed: Mapping[int, Digest]) -> Manifest:
        """The excerpt's manifest, given the digests of the trimmed chunks."""
        whole = self.whole
        lengths = [self.length(index) for index in range(len(self.sources))]
        digests = b"".join(
            trimmed.get(index) or whole.digest(source) for index, source in enumerate(self.sources)
        )
        if whole.format == 2:
            return Manifest.build_2(
                root=whole.root,
                blocks=pack(self._entries),
                params=whole.params,
                lengths=lengths,
                digests=digests,
            )
        return Manifest.build(
            name=whole.name,
            is_tree=True,
            mode=whole.mode,
            entries=self._entries,
            params=whole.params,
            lengths=lengths,
            digests=digests,
        )

    def _add(self, offset_bytes: int, length_bytes: int) -> None:
        """Append a range of the whole content."""
        for source in self.whole.chunks_of(offset_bytes, length_bytes):
            inside_bytes = offset_bytes - self.whole.offset(source)
            first = max(inside_bytes, 0)
            end = min(inside_bytes + length_bytes, self.whole.length(source))
            if not self.sources or self.sources[-1] != source:
                self.sources.append(source)
                self._ranges.append([])
            ranges = self._ranges[-1]
            if ranges and ranges[-1][1] == first:
                first = ranges.pop()[0]
            ranges.append((first, end))


def _selected(whole: Manifest, selection: Selection) -> Iterator[tuple[Entry, int]]:
    """The entries of the excerpt, each with the index of the entry that has its data. If the file
    of a hard link is left out, the first link takes its place."""
    paths = _selected_paths(whole, selection)
    moved: dict[str, str] = {}
    for index, entry in enumerate(whole.entries):
        if entry.path not in paths:
            continue
        if entry.kind != "hard" or entry.target in paths:
            yield entry, index
        elif entry.target in moved:
            yield replace(entry, target=moved[entry.target]), index
        else:
            moved[entry.target] = entry.path
            data_index = whole.find(entry.target)
            yield replace(whole.entries[data_index], path=entry.path), data_index


def _selected_paths(whole: Manifest, selection: Selection) -> set[str]:
    is_selected = selection.matcher()
    parents = {entry.path.rpartition("/")[0] for entry in whole.entries}
    paths: set[str] = set()
    for entry in whole.entries:
        path = entry.path
        if path not in parents and is_selected(path, entry.kind == "dir"):
            while path and path not in paths:
                paths.add(path)
                path = path.rpartition("/")[0]
    return paths
