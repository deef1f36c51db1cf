"""Takes content in order from the reader of its source, into a provisional artifact.

The same bytes are divided twice while they are in memory: into the provisional chunks of one
length, which are sealed and written, and into the content-defined chunks of the final manifest."""

from array import array

from strew.content.chunker import first_cut, params_for
from strew.content.digest import digest_of
from strew.content.manifest import Manifest
from strew.errors import InputChangedError
from strew.store.chunks.provisional import ProvisionalCopy
from strew.store.chunks.seals import Sealer

_BUFFERED_CHUNKS = 3
"""Size of the buffer, in longest chunks. When it is full, up to one is moved to its start."""


class ProvisionalWriter:
    """Writes the content of a provisional artifact in one pass, from its first byte. It is not
    thread-safe, and of no use after an error. A reader that takes over begins a new writer, and
    gives it what is here already from `DiskStore.read_range`."""

    def __init__(self, copy: ProvisionalCopy, sealer: Sealer, earlier: Manifest | None) -> None:
        self._copy = copy
        self._manifest = manifest = copy.manifest
        self._sealer = sealer
        self._params = params_for(manifest.size_bytes)
        self._first_cut = first_cut(self._params)
        longest_bytes = max(self._params.max_bytes, manifest.params.average_bytes)
        buffer_bytes = min(manifest.size_bytes, _BUFFERED_CHUNKS * longest_bytes)
        self._buffer = memoryview(bytearray(buffer_bytes))
        self._buffer_offset_bytes = 0
        """Where in the content the buffer starts."""
        self.offset_bytes = 0
        """Where in the content the next `write` starts."""
        self._stored = 0
        """Number of provisional chunks that are written."""
        self._reported = 0
        """The number of written chunks that `write` has returned or left out."""
        self._cut_bytes = 0
        self._lengths = array("I")
        self._digests = bytearray()
        self._earlier = frozenset(earlier.digests()) if earlier is not None else None
        self._changed: set[int] = set()
        """Unreported provisional chunks with bytes that the earlier artifact lacks."""
        copy.readers.add(sealer.key)

    def write(self, data: bytes | bytearray | memoryview) -> list[int]:
        """Add the bytes that follow, of any length. Returns the provisional chunks that can be sent
        now, in order: each once, except those that lie wholly in chunks of the earlier artifact.

        Raises InputChangedError if the content is too long or differs from a chunk that is here
        already, and DiskError if it cannot be written."""
        rest = memoryview(data)
        if self.offset_bytes + len(rest) > self._manifest.size_bytes:
            raise self._changed_error(f"it has more than {self._manifest.size_bytes} bytes")
        while rest:
            if self.offset_bytes - self._buffer_offset_bytes == len(self._buffer):
                self._make_room()
            start = self.offset_bytes - self._buffer_offset_bytes
            count = min(len(rest), len(self._buffer) - start)
            self._buffer[start : start + count] = rest[:count]
            rest = rest[count:]
            self.offset_bytes += count
            self._store_chunks()
            self._cut_chunks()
        return self._newly_ready()

    def finish(self) -> Manifest:
        """The final manifest. A download that takes the provisional artifact over with it hashes
        nothing again. Raises InputChangedError if bytes are missing, and UsageError if the manifest
        is too large."""
        size_bytes = self._manifest.size_bytes
        if self.offset_bytes != size_bytes:
            raise self._changed_error(f"it ended after {self.offset_bytes} of {size_bytes} bytes")
        final = self._manifest.final(self._lengths, self._digests)
        self._copy.final = final.id
        return final

    def _view(self, offset_bytes: int, end_bytes: int) -> memoryview:
        start_bytes = self._buffer_offset_bytes
        return self._buffer[offset_bytes - start_bytes : end_bytes - start_bytes]

    def _make_room(self) -> None:
        needed_from = min(self._cut_bytes, self._manifest.offset(self._stored))
        needed = self._view(needed_from, self.offset_bytes)
        self._buffer[: len(needed)] = needed
        self._buffer_offset_bytes = needed_from

    def _store_chunks(self) -> None:
        manifest, copy = self._manifest, self._copy
        while (index := self._stored) < manifest.chunk_count:
            if manifest.offset(index + 1) > self.offset_bytes:
                return
            data = self._view(manifest.offset(index), manifest.offset(index + 1))
            digest = digest_of(data)
            if index not in copy.have:
                copy.put_sealed(index, data, digest, self._sealer.seal(manifest.id, index, digest))
            if copy.digests[index] != digest:
                raise self._changed_error(f"chunk {index} is not what another reader got")
            self._stored += 1

    def _cut_chunks(self) -> None:
        """Where a chunk ends is certain once the longest one would be here, or all content is."""
        manifest = self._manifest
        least_bytes = 1 if self.offset_bytes == manifest.size_bytes else self._params.max_bytes
        while self.offset_bytes - self._cut_bytes >= least_bytes:
            ahead = self._view(self._cut_bytes, self.offset_bytes)
            length_bytes = self._first_cut(ahead)
            digest = digest_of(ahead[:length_bytes])
            self._lengths.append(length_bytes)
            self._digests += digest
            if self._earlier is not None and digest not in self._earlier:
                self._changed.update(manifest.chunks_of(self._cut_bytes, length_bytes))
            self._cut_bytes += length_bytes

    def _newly_ready(self) -> list[int]:
        ready = []
        while (index := self._reported) < self._stored:
            if self._earlier is None or index in self._changed:
                ready.append(index)
            elif self._manifest.offset(index + 1) > self._cut_bytes:
                break  # it may still turn out to be changed
            self._changed.discard(index)
            self._reported += 1
        return ready

    def _changed_error(self, how: str) -> InputChangedError:
        return InputChangedError(
            f"{self._manifest.name!r} changed while it was read: {how}", hint="try again"
        )
