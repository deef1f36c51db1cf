"""The content of an artifact by offset, for programs that read it while it arrives."""

import os
import threading

from strew.content.digest import ArtifactId, digest_of
from strew.errors import InputChangedError, NotFoundError, UsageError
from strew.limits.bounded import BoundedMap
from strew.store.chunks.copy import LocalCopy, ReadableCopy, lost_chunk
from strew.store.chunks.states import CopyState
from strew.store.index.catalogue import Catalogue
from strew.store.reuse.conversion import Converted
from strew.store.system.posix import as_disk_errors

CONVERTED_MAX = 4096
"""Provisional artifacts that are remembered after their conversion. Lower: a slow program fails if
this many others were converted while it read."""


class Ranges:
    """Reads ranges of artifacts, and follows a provisional artifact to its final one. It is
    thread-safe."""

    def __init__(self, catalogue: Catalogue) -> None:
        self._catalogue = catalogue
        self._lock = threading.Lock()
        self._converted: BoundedMap[ArtifactId, Converted] = BoundedMap(CONVERTED_MAX)

    def redirect(self, provisional: ArtifactId, converted: Converted | None) -> None:
        """Read a provisional artifact from its final one; with None, from itself again."""
        with self._lock:
            if converted is None:
                self._converted.pop(provisional, None)
            else:
                self._converted[provisional] = converted

    def read(
        self, artifact: ArtifactId, offset_bytes: int, length_bytes: int, continues: bool
    ) -> bytes:
        """A range of the content, up to the first missing chunk; see `DiskStore.read_range`."""
        converted = self._converted.get(artifact)
        if converted is None:
            try:
                data = self._read(artifact, offset_bytes, length_bytes, continues)
                if (converted := self._converted.get(artifact)) is None:
                    return data  # otherwise the download may have written to it meanwhile
            except NotFoundError:
                if (converted := self._converted.get(artifact)) is None:
                    raise
        return self._read(converted.final, offset_bytes, length_bytes, continues)

    def confirm(self, provisional: ArtifactId) -> None:
        """Check that what was read from a provisional artifact is in its final one; see
        `DiskStore.confirm`."""
        converted = self._converted.get(provisional)
        if converted is None:
            raise NotFoundError(f"no final artifact of {provisional} is known")
        if not any(copy.have.complete for copy in self._catalogue.places(converted.final)):
            raise UsageError(f"{converted.final} is not complete", hint="download it first")
        for offset_bytes, length_bytes, digest in converted.unconfirmed:
            if digest_of(self._read(converted.final, offset_bytes, length_bytes)) != digest:
                name = self._catalogue.manifest_files.get(converted.final).name
                raise InputChangedError(f"{name!r} changed while it was read", hint="try again")
        self.redirect(provisional, Converted(converted.final, []))

    def _read(
        self, artifact: ArtifactId, offset_bytes: int, length_bytes: int, continues: bool = False
    ) -> bytes:
        places = self._catalogue.places(artifact)
        manifest, end_bytes = places[0].manifest, offset_bytes + length_bytes
        # No peer reports a bad disk here, and a container runtime that got wrong bytes from its
        # mirror fails each time. So each reader hashes a chunk when it first reads from it.
        is_checked = places[-1].is_cached and places[-1].state is CopyState.COMPLETE
        pieces: list[bytes] = []
        for index in manifest.chunks_of(offset_bytes, length_bytes):
            if not any(index in copy.have for copy in places):
                if not pieces and places[-1].state is CopyState.COMPLETE:
                    raise lost_chunk(artifact, index)  # nothing is going to bring it
                break
            start_bytes = manifest.offset(index)
            low = max(offset_bytes - start_bytes, 0)
            high = min(end_bytes - start_bytes, manifest.lengths[index])
            is_hashed = not (low and continues) and (is_checked or _is_touched(places[-1], index))
            if is_hashed and not places[-1].recheck(index):
                raise lost_chunk(artifact, index)
            with (
                self._catalogue.read(artifact, index, ReadableCopy.reader) as reader,
                as_disk_errors("read", places[-1].root),
            ):
                for fd, file_offset_bytes, count in reader.spans_within(low, high):
                    pieces.append(os.pread(fd, count, file_offset_bytes))
                    if len(pieces[-1]) != count:
                        self._catalogue.place_of_chunk(artifact, index).recheck(index)
                        raise lost_chunk(artifact, index)
        return b"".join(pieces)


def _is_touched(copy: ReadableCopy, index: int) -> bool:
    """Whether another program may have written to a chunk of a download."""
    if not isinstance(copy, LocalCopy) or index not in copy.have:
        return False
    with as_disk_errors("read", copy.root):
        return copy.placement.is_touched(copy.manifest, index)
