"""The `.part` of a provisional artifact, whose chunks are verified by their seals.

Seals are kept in memory only, so no later process resumes such a download. If it has a journal, the
next reading of its source takes its files (strew.store.reuse.remnants). It is never installed and
its chunks never enter the index: an ordinary download takes it over."""

import threading
from collections.abc import Callable, Iterable, Iterator

from strew.content.digest import ArtifactId, Digest, digest_of
from strew.content.manifest import SEAL_BYTES, Manifest
from strew.errors import NotFoundError
from strew.store.chunks.comparing import compare
from strew.store.chunks.copy import LocalCopy, ReadableCopy, wrong_bytes
from strew.store.chunks.journal import Journal
from strew.store.chunks.placement import Placement
from strew.store.chunks.reader import FileReader
from strew.store.chunks.seals import UnknownReaderError, signer_of
from strew.store.chunks.states import CopyState
from strew.store.values import Kind


class ProvisionalCopy(LocalCopy):
    """Takes and sends chunks with their seals; `read` gives the data alone."""

    def __init__(
        self,
        manifest: Manifest,
        placement: Placement,
        *,
        root: str,
        kind: Kind,
        state: CopyState,
        load_manifest: Callable[[ArtifactId], Manifest],
        on_loss: Callable[[ReadableCopy], None],
    ) -> None:
        super().__init__(
            manifest,
            placement,
            root=root,
            kind=kind,
            state=state,
            load_manifest=load_manifest,
            on_loss=on_loss,
        )
        self.readers = {manifest.reader_key}
        """The keys whose seals are accepted."""
        self.digests: dict[int, Digest] = {}
        """The digests of the chunks that are here, or were."""
        self.final: ArtifactId | None = None
        """The id that this machine found when it cut and hashed all the content itself."""
        self.journal: Journal | None = None
        self._seals: dict[int, bytes] = {}
        self._putting = threading.Lock()
        """Locked while a chunk is added. Two readers may have sealed different data for a chunk,
        which must not be mixed."""
        self._writing = threading.Lock()
        self._is_frozen = False

    def put(self, index: int, data: bytes | bytearray | memoryview) -> bool:
        """Verify the seal that follows the data, and write the chunk; False if it is here
        already."""
        if not self._is_wanted(index, len(data)):
            return False
        content, seal = memoryview(data)[:-SEAL_BYTES], bytes(data[-SEAL_BYTES:])
        digest = digest_of(content)
        self._require_valid(index, digest, seal)
        return self.put_sealed(index, content, digest, seal)

    def put_sealed(
        self, index: int, data: memoryview, digest: Digest, seal: bytes, is_in_place: bool = False
    ) -> bool:
        """Write a chunk whose seal the caller has just made or verified. One that `is_in_place` has
        just been read from there."""
        manifest = self.manifest

        def write() -> None:
            if not is_in_place:
                self.write(manifest, manifest.offset(index), data)
            self._remember(index, digest, seal)

        with self._putting:
            return self._fill(index, write)

    def accept(self, index: int, digest: Digest, seal: bytes) -> None:
        """Check and remember the seal of a chunk. Raises IntegrityError if it is not valid, and
        UnknownReaderError if its key was not accepted."""
        self._require_valid(index, digest, seal)
        self._remember(index, digest, seal)

    def _remember(self, index: int, digest: Digest, seal: bytes) -> None:
        self.digests[index], self._seals[index] = digest, seal
        self._add_to_journal(index, digest)

    def record_in(self, journal: Journal) -> None:
        """Add all chunks to a journal: those that are here, and those that come."""
        self.journal = journal
        for index, digest in self.digests.copy().items():
            self._add_to_journal(index, digest)

    def _add_to_journal(self, index: int, digest: Digest) -> None:
        journal, manifest = self.journal, self.manifest
        if journal is not None:
            journal.add(manifest.offset(index), manifest.lengths[index], digest)

    def _require_valid(self, index: int, digest: Digest, seal: bytes) -> None:
        key = signer_of(seal, self.artifact, index, digest)
        if key is None:
            raise wrong_bytes(self.artifact, index)
        if key not in self.readers:
            raise UnknownReaderError(
                f"chunk {index} of {self.artifact} was sealed by an unknown reader"
            )

    def write(self, manifest: Manifest, offset_bytes: int, data: memoryview) -> None:
        """Write bytes at their place. Raises NotFoundError if the copy is frozen."""
        with self._writing:
            if self._is_frozen:
                raise NotFoundError(f"{self.artifact} was replaced by its final artifact")
            super().write(manifest, offset_bytes, data)

    def freeze(self) -> None:
        """Take no more chunks: when this returns, no byte can reach the files any more."""
        with self._writing:
            self._is_frozen = True

    def reader(self, index: int) -> FileReader:
        """Open a chunk for sending, followed by its seal."""
        reader = super().reader(index)
        reader.add_bytes(self._seals[index])
        return reader

    def check(
        self, manifest: Manifest, indexes: Iterable[int]
    ) -> Iterator[tuple[int, bool | None]]:
        """Compare chunks on disk with the digests that were sealed."""
        return compare(self.placement, manifest, indexes, self.digests.get)

    def close(self) -> None:
        """Close the copy's files."""
        super().close()
        if self.journal is not None:
            self.journal.close()
