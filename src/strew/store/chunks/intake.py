"""Takes content in order from the reader of its source, into a provisional artifact. Each byte is
cut and hashed once, for both the provisional manifest and the final one."""

from array import array
from collections import deque
from collections.abc import Callable, Iterator

from strew.content.chunker import ChunkerParams, first_cut, params_for
from strew.content.digest import digest_of
from strew.content.growing import Cut
from strew.content.manifest import Manifest
from strew.store.chunks.batches import Batching, ReaderKey, changed_while_read
from strew.store.chunks.provisional import ProvisionalCopy

Data = bytes | bytearray | memoryview

_BUFFERED_CHUNKS = 3
"""Size of the buffer, in longest chunks. When it is full, up to one is moved to its start."""


class _Splitter:
    """Divides content that comes in pieces into the chunks of its final manifest."""

    def __init__(self, size_bytes: int, params: ChunkerParams) -> None:
        self.left_bytes = size_bytes
        self._longest_bytes = params.max_bytes
        self._first_length = first_cut(params)
        self._buffer = memoryview(bytearray(min(size_bytes, _BUFFERED_CHUNKS * params.max_bytes)))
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
    """Writes the content of a provisional artifact in one pass, from its first byte. `cut` and
    `store` may run in two threads at once. It is of no use after an error. A reader that takes over
    begins a new writer, and gives it what is here already from `DiskStore.read_range`. A chunk that
    `is_in_place` is not written again."""

    def __init__(
        self,
        copy: ProvisionalCopy,
        key: ReaderKey,
        earlier: Manifest | None,
        is_in_place: Callable[[int], bool] | None = None,
    ) -> None:
        self._copy = copy
        self._is_in_place = is_in_place
        self._manifest = manifest = copy.manifest
        self._splitter = _Splitter(manifest.size_bytes, params_for(manifest.size_bytes))
        self._batching = Batching(manifest, key)
        self._open = bytearray()
        """The cuts of the provisional chunk that is not complete yet."""
        self._complete: deque[tuple[tuple[Cut, ...], bytearray]] = deque()
        """The provisional chunks that `store` has not taken yet."""
        self._lengths = array("I")
        self._digests = bytearray()
        self._earlier = frozenset(earlier.digests() if earlier is not None else ())

    @property
    def offset_bytes(self) -> int:
        """How much of the content `cut` has got."""
        return self._manifest.size_bytes - self._splitter.left_bytes

    def write(self, data: Data) -> list[int]:
        """`cut` and `store` in one thread."""
        self.cut(data)
        return self.store()

    def cut(self, data: Data) -> None:
        """Find the chunks in the bytes that follow, of any length. Raises InputChangedError if the
        content is too long."""
        manifest = self._manifest
        if len(data) > self._splitter.left_bytes:
            raise changed_while_read(manifest, f"it has more than {manifest.size_bytes} bytes")
        for chunk in self._splitter.chunks(data):
            cut = Cut(len(chunk), digest_of(chunk))
            self._lengths.append(cut.length_bytes)
            self._digests += cut.digest
            self._open += chunk
            if cuts := self._batching.add(cut):
                self._complete.append((cuts, self._open))
                self._open = bytearray()

    def store(self) -> list[int]:
        """Write the provisional chunks that `cut` has completed. Returns those that are to be sent,
        in order: all but those that the earlier artifact has wholly.

        Raises InputChangedError if the content differs from what another reader got, and DiskError
        if it cannot be written."""
        taken = [self._complete.popleft() for _ in range(len(self._complete))]
        indexes, ready = self._batching.sign([cuts for cuts, _ in taken]), []
        for index, (cuts, data) in zip(indexes, taken, strict=True):
            if self._is_in_place is not None and self._is_in_place(index):
                self._copy.put_in_place(index)
            else:
                self._copy.put_verified(index, memoryview(data))
            if not self._earlier.issuperset(cut.digest for cut in cuts):
                ready.append(index)
        return ready

    def finish(self) -> Manifest:
        """The final manifest. Raises InputChangedError if bytes are missing, and UsageError if the
        manifest is too large."""
        manifest = self._manifest
        if self.offset_bytes != manifest.size_bytes:
            how = f"it ended after {self.offset_bytes} of {manifest.size_bytes} bytes"
            raise changed_while_read(manifest, how)
        return manifest.final(self._lengths, self._digests)
