"""An ordinary download takes over the files of a provisional artifact.

A chunk of the final manifest counts if its bytes are there and have its digest; seals say nothing
about it. The `.part` is renamed if that is possible, otherwise these chunks are copied. The entry
of the download is in the index before, and that of the provisional artifact is deleted last: after
a kill every `.part` has an entry."""

import contextlib
from collections.abc import Callable, Iterator
from itertools import filterfalse
from typing import NamedTuple

from strew.content.comparison import chunks_in_place
from strew.content.digest import ArtifactId, Digest
from strew.content.manifest import Manifest
from strew.store.chunks.comparing import compare
from strew.store.chunks.copy import LocalCopy
from strew.store.chunks.provisional import ProvisionalCopy
from strew.store.chunks.states import CopyState
from strew.store.index import collection
from strew.store.index.catalogue import Catalogue
from strew.store.reuse.copying import LocalFilling
from strew.store.target import parts
from strew.store.target.hard_links import FileLinker
from strew.store.values import Kind


class Converted(NamedTuple):
    """What is remembered of a provisional artifact for those who were reading it. `unconfirmed`:
    offset, length and digest of its chunks that were not compared with the final manifest."""

    final: ArtifactId
    unconfirmed: list[tuple[int, int, Digest]]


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
        self._verified = self._verify() if self._fits else []

    def _verify(self) -> list[int]:
        """The chunks of the final manifest that are in the provisional files."""
        provisional, final = self._provisional, self._final
        written = chunks_in_place(final, provisional.manifest, provisional.have)
        if provisional.final == final.id:
            return written
        return [index for index, good in compare(provisional.placement, final, written) if good]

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
        """Copy chunks into a download that has other files. Raises DiskError if a chunk cannot be
        written."""
        filling = LocalFilling(copy, lambda index: None)
        filling.from_listed(self._final, self._provisional.placement, self._verified)

    def result(self) -> Converted:
        """What readers of the provisional artifact need after the conversion."""
        manifest, verified = self._provisional.manifest, set(self._verified)
        chunks = (
            (manifest.offset(index), manifest.lengths[index], digest)
            for index, digest in self._provisional.digests.copy().items()
        )
        unconfirmed = [
            (offset, length, digest)
            for offset, length, digest in chunks
            if not (self._fits and verified.issuperset(self._final.chunks_of(offset, length)))
        ]
        return Converted(self._final.id, unconfirmed)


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
