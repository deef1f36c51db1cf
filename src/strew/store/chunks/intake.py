"""Takes content in order from the reader of its source, into a provisional artifact.

The same bytes are divided twice while they are in memory: into the provisional chunks of one
length, which are sealed and written, and into the content-defined chunks of the final manifest."""

from array import array
from collections.abc import Callable, Iterator

from strew.content.chunker import first_cut, params_for
from strew.content.digest import digest_of
from strew.content.manifest import Manifest
from strew.errors import InputChangedError
from strew.store.chunks.provisional import ProvisionalCopy
from strew.store.chunks.seals import Sealer

Data = bytes | bytearray | memoryview

_BUFFERED_CHUNKS = 3
"""Size of the buffer, in longest chunks. When it is full, up to one is moved to its start."""


class _Splitter:
    """Divides content that comes in pieces into chunks. `first_length` finds the first chunk in
    `longest_bytes` or more, or in the rest of the content."""

    def __init__(
        self, size_bytes: int, longest_bytes: int, first_length: Callable[[memoryview], int]
    ) -> None:
        self.left_bytes = size_bytes
        self._longest_bytes = longest_bytes
        self._first_length = first_length
        self._buffer = memoryview(bytearray(min(size_bytes, _BUFFERED_CHUNKS * longest_bytes)))
        self._start = self._end = 0

    def chunks(self, data: Data) -> Iterator[memoryview]:
        """The chunks that the next bytes complete. Each is valid until the next is asked for."""
        rest, buffer = memoryview(data), self._buffer
        assert len(rest) <= self.left_bytes
        while rest:
            if self._end == len(buffer):
                buffer[: self._end - self._start] = buffer[self._start :]
                self._start, self._end = 0, self._end - self._start
            count = min(len(rest), len(buffer) - self._end)
            buffer[self._end : self._end + count] = rest[:count]
            rest = rest[count:]
            self._end += count
            self.left_bytes -= count
            while self._end - self._start >= (self._longest_bytes if self.left_bytes else 1):
                ahead = buffer[self._start : self._end]
                chunk = ahead[: self._first_length(ahead)]
                self._start += len(chunk)
                yield chunk


class ProvisionalWriter:
    """Writes the content of a provisional artifact in one pass, from its first byte. All bytes go
    through `cut` and then through `store`, which may run in two threads at once. It is of no use
    after an error. A reader that takes over begins a new writer, and gives it what is here already
    from `DiskStore.read_range`. A chunk that `is_in_place` is not written again."""

    def __init__(
        self,
        copy: ProvisionalCopy,
        sealer: Sealer,
        earlier: Manifest | None,
        is_in_place: Callable[[int], bool] | None = None,
    ) -> None:
        self._copy = copy
        self._is_in_place = is_in_place
        self._manifest = manifest = copy.manifest
        self._sealer = sealer
        params, chunk_bytes = params_for(manifest.size_bytes), manifest.params.average_bytes
        self._final = _Splitter(manifest.size_bytes, params.max_bytes, first_cut(params))
        self._provisional = _Splitter(manifest.size_bytes, chunk_bytes, lambda _: chunk_bytes)
        self._stored = 0
        """Number of provisional chunks that are written."""
        self._reported = 0
        """The number of written chunks that `store` has returned or left out."""
        self._cut_bytes = 0
        self._lengths = array("I")
        self._digests = bytearray()
        self._earlier = frozenset(earlier.digests()) if earlier is not None else None
        self._changed: set[int] = set()
        """Unreported provisional chunks with bytes that the earlier artifact lacks."""
        copy.readers.add(sealer.key)

    @property
    def offset_bytes(self) -> int:
        """How much of the content `store` has got."""
        return self._manifest.size_bytes - self._provisional.left_bytes

    def write(self, data: Data) -> list[int]:
        """`cut` and `store` in one thread."""
        self.cut(data)
        return self.store(data)

    def cut(self, data: Data) -> None:
        """Find the final chunks in the bytes that follow, of any length. Raises InputChangedError
        if the content is too long."""
        if len(data) > self._final.left_bytes:
            raise self._changed_error(f"it has more than {self._manifest.size_bytes} bytes")
        for chunk in self._final.chunks(data):
            digest = digest_of(chunk)
            self._lengths.append(len(chunk))
            self._digests += digest
            if self._earlier is not None and digest not in self._earlier:
                self._changed.update(self._manifest.chunks_of(self._cut_bytes, len(chunk)))
            self._cut_bytes += len(chunk)

    def store(self, data: Data) -> list[int]:
        """Write the bytes that follow. Returns the provisional chunks that can be sent now, in
        order: each once, except those that lie wholly in chunks of the earlier artifact.

        Raises InputChangedError if the content differs from a chunk that is here already, and
        DiskError if it cannot be written."""
        copy, artifact = self._copy, self._manifest.id
        for chunk in self._provisional.chunks(data):
            index, digest = self._stored, digest_of(chunk)
            if index not in copy.have:
                seal = self._sealer.seal(artifact, index, digest)
                is_in_place = self._is_in_place is not None and self._is_in_place(index)
                copy.put_sealed(index, chunk, digest, seal, is_in_place)
            if copy.digests[index] != digest:
                raise self._changed_error(f"chunk {index} is not what another reader got")
            self._stored += 1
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

    def _newly_ready(self) -> list[int]:
        ready, cut_bytes = [], self._cut_bytes  # `_changed` is complete up to there
        while (index := self._reported) < self._stored:
            if self._earlier is None or index in self._changed:
                ready.append(index)
            elif self._manifest.offset(index + 1) > cut_bytes:
                break  # it may still turn out to be changed
            self._changed.discard(index)
            self._reported += 1
        return ready

    def _changed_error(self, how: str) -> InputChangedError:
        return InputChangedError(
            f"{self._manifest.name!r} changed while it was read: {how}", hint="try again"
        )
