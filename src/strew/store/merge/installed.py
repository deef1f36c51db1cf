"""Compares the files at a target with the version that was installed there. That tells an edit
from a chmod or a new hard link, which also change the ctime."""

import contextlib

from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.errors import IntegrityError
from strew.store.chunks.comparing import compare
from strew.store.chunks.placement import Placement
from strew.store.merge.tree import Tree
from strew.store.system.pool import FilePool
from strew.store.target.mark import Mark


class InstalledContent:
    """The files that a mark lists. Each chunk is read at most once."""

    def __init__(self, files: Tree, mark: Mark, manifest: Manifest | None) -> None:
        """Without `manifest`, that in the mark is used."""
        self._files, self._mark, self._manifest = files, mark, manifest or recorded_in(mark)
        self._is_intact: dict[int, bool | None] = {}
        """The chunks that were looked at; None for those that cannot be hashed."""

    def has(self, path: str) -> bool | None:
        """Whether a file has its installed content; None if its chunks do not tell. Raises OSError
        if the disk fails."""
        manifest, files = self._manifest, self._files
        if manifest is None or manifest.is_tree != files.is_tree:
            return None
        try:
            index = manifest.find(path) if manifest.is_tree else 0
        except KeyError:
            return None
        if (entry := manifest.entries[index]).kind != "file":
            return None
        chunks = manifest.chunks_of_file(index)
        unseen = [chunk for chunk in chunks if chunk not in self._is_intact]
        self._is_intact.update(dict.fromkeys(unseen))
        wanted = [chunk for chunk in unseen if self._fits_mark(manifest, chunk)]
        with contextlib.closing(FilePool()) as pool:
            placement = Placement(pool, files.root, files.is_tree)
            for chunk, is_good in compare(placement, manifest, wanted):
                self._is_intact[chunk] = bool(is_good)
        found = {self._is_intact[chunk] for chunk in chunks}
        if False in found:
            return False
        return None if None in found or entry.data_bytes < entry.size_bytes else True

    def entry(self, path: str) -> Entry | None:
        """What was installed at a path; None if that is not known."""
        if (manifest := self._manifest) is None or manifest.is_tree != self._files.is_tree:
            return None
        try:
            return manifest.entries[manifest.find(path)] if path else manifest.root
        except KeyError:
            return None

    def _fits_mark(self, manifest: Manifest, chunk: int) -> bool:
        """Whether all files of a chunk fit the mark. If one does not, a wrong digest of the chunk
        says nothing about the other files."""
        for span in manifest.spans(chunk):
            path = manifest.entries[span.entry_index].path if manifest.is_tree else ""
            if (found := self._files.status(path)) is None or not (
                self._mark.resembles(path, found.st_size, found.st_mtime_ns)
                or self._mark.knows_file(path, found)
            ):
                return False
        return True


def recorded_in(mark: Mark) -> Manifest | None:
    """The manifest in a folder's mark, if it has one that is intact."""
    if mark.record.manifest:
        with contextlib.suppress(IntegrityError):
            former = Manifest.parse(mark.record.manifest)
            return former if former.id == mark.record.artifact and former.is_tree else None
    return None
