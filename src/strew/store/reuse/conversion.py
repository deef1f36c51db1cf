"""An ordinary download takes over the files of a provisional artifact.

A chunk of the final manifest counts if its place was written, and was verified by the same digest,
so nothing is hashed again. The `.part` is renamed if that is possible, otherwise these chunks are
copied. The entry of the download is in the index before, and that of the provisional artifact is
deleted last: after a kill every `.part` has an entry."""

import contextlib
from collections.abc import Callable, Iterator
from itertools import filterfalse
from typing import NamedTuple

from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import IntegrityError, NotFoundError
from strew.store.chunks.copy import LocalCopy
from strew.store.chunks.provisional import ProvisionalCopy
from strew.store.chunks.states import CopyState
from strew.store.index import collection
from strew.store.index.catalogue import Catalogue
from strew.store.target import parts
from strew.store.target.hard_links import FileLinker
from strew.store.values import Kind


class Converted(NamedTuple):
    """What is remembered of a provisional artifact for those who were reading it. `unconfirmed`:
    offset, length and digest of its cuts that the final manifest does not have there."""

    final: ArtifactId
    unconfirmed: list[tuple[int, int, bytes]]


class Conversion:
    """Gives the chunks of a provisional artifact to the download of its final one. The caller has
    locked both artifacts. The provisional one can be read meanwhile."""

    def __init__(self, catalogue: Catalogue, provisional: ProvisionalCopy, final: Manifest) -> None:
        self._catalogue = catalogue
        self._provisional = provisional
        self._final = final
        self.is_moved = False
        """Whether the provisional artifact has lost its `.part`."""
        provisional.freeze()
        self._fits = provisional.manifest.has_files_of(final)
        self._verified: list[int] = []
        """The chunks of the final manifest that are in the provisional files."""
        self._unconfirmed: list[tuple[int, int, bytes]] = []
        self._compare_digests()

    def _compare_digests(self) -> None:
        provisional, final = self._provisional, self._final
        table, have = provisional.manifest.growing, provisional.have.copy()
        assert table is not None
        for chunk in range(have.size):
            for offset_bytes, cut in table.placed_cuts(chunk):
                at = final.chunks_of(offset_bytes, 1)
                if not at or final.offset(at[0]) != offset_bytes or final.cuts(at[0]) != (cut,):
                    self._unconfirmed.append((offset_bytes, cut.length_bytes, cut.digest))
                elif self._fits and chunk in have:
                    self._verified.append(at[0])

    def move(self, root: str, kind: Kind, linker: FileLinker | None) -> LocalCopy | None:
        """Make the provisional `.part` that of a download to `root`; None if it cannot be. Raises
        OSError if the moved `.part` cannot be opened."""
        catalogue, provisional, final = self._catalogue, self._provisional, self._final
        if not self._fits or provisional.state is not CopyState.FILLING:
            return None
        if catalogue.index.get(final.id) is not None:  # it has a place, or a `.part`
            return None
        catalogue.save_download(final, kind, root)
        if kind == "held":
            collection.make_own_folder(root)
        placement, files = provisional.placement, range(len(final.entries))
        assert placement.writes is not None
        # before the rename, which gives a file a new time
        touched = [index for index in files if placement.writes.is_touched(index, placement.stat)]
        if not parts.move_part(provisional, root, final.id):
            return None
        self.is_moved = True
        if linker is not None:
            linker.compare_ends(provisional.placement, set(self._verified))
        part = parts.take_over(catalogue.pool, provisional, final, root, linker)
        copy = catalogue.open_download(final, part, root, kind, linker, self._verified)
        assert copy.placement.writes is not None
        copy.placement.writes.touched.update(filterfalse(copy.placement.is_shared, touched))
        return copy

    def release_space(self) -> None:
        """Give up the space for the provisional artifact's missing chunks, which never come."""
        self._provisional.placement.release_space()

    def copy_into(self, copy: LocalCopy) -> None:
        """Copy chunks into a download that has other files, also those that have moved because a
        file has grown meanwhile. Raises DiskError if a chunk cannot be written."""
        provisional, table = self._provisional, self._provisional.manifest.growing
        assert table is not None
        missing: dict[bytes, int] = {self._final.digest(i): i for i in copy.have.missing()}
        for chunk in provisional.have.copy():
            for offset_bytes, cut in table.placed_cuts(chunk):
                if (index := missing.pop(cut.digest, None)) is not None:
                    with contextlib.suppress(NotFoundError, IntegrityError):  # it is downloaded
                        files, manifest = provisional.placement, provisional.manifest
                        copy.put(index, files.read_range(manifest, offset_bytes, cut.length_bytes))

    def result(self) -> Converted:
        """What readers of the provisional artifact need after the conversion."""
        return Converted(self._final.id, self._unconfirmed)


@contextlib.contextmanager
def converting(
    catalogue: Catalogue,
    provisional: ArtifactId | None,
    final: Manifest,
    on_converted: Callable[[ArtifactId, Converted], None],
) -> Iterator[Conversion | None]:
    """The conversion of a provisional artifact, if that is here. At the end it is deleted; after an
    error only if it has lost its files. The caller has locked the final one."""
    if provisional is None or provisional == final.id:
        yield None
        return
    with catalogue.lock_for(provisional):
        copy = catalogue.downloads.get(provisional)
        if not isinstance(copy, ProvisionalCopy):
            yield None
            return
        conversion, is_done = Conversion(catalogue, copy, final), False
        try:
            yield conversion
            is_done = True
        finally:
            if is_done or conversion.is_moved:
                on_converted(provisional, conversion.result())
                catalogue.forget(catalogue.row(provisional))
