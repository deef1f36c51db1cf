"""The table of chunks of a provisional manifest, which grows while the source is read.

A swarm needs the number of its chunks at once, but the content-defined *cuts* of the final manifest
are known only after reading. So a provisional chunk is a group of whole cuts. Chunk `n` begins with
the first cut that begins at `n` times the longest length or later. Each group then has a cut,
whatever the content is, and only the size decides their number.

The reader signs *batches* with the lengths and digests of the cuts. These are the digests of the
final manifest, so no machine hashes a byte again when that comes."""

from array import array
from collections.abc import Iterator, Sequence
from itertools import accumulate
from typing import Annotated

import msgspec

from strew.content.digest import DIGEST_BYTES

KEY_BYTES, SIGNATURE_BYTES = 32, 64

BATCH_CHUNKS_MAX = 16
"""Each run travels with its batches. Higher: they take more of the link; lower: more signatures."""

CUTS_MAX = 64
"""The most cuts of one chunk. The last chunk of a mirror's content may have 25."""


class Cut(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A chunk of a final manifest."""

    length_bytes: Annotated[int, msgspec.Meta(ge=1)]
    digest: Annotated[bytes, msgspec.Meta(min_length=DIGEST_BYTES, max_length=DIGEST_BYTES)]


Cuts = Annotated[tuple[Cut, ...], msgspec.Meta(min_length=1, max_length=CUTS_MAX)]


class Batch(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The cuts of consecutive chunks, of which the one with the index `first` is at an offset. It
    travels as the reader's public key, its signature, and this array in MessagePack."""

    first: Annotated[int, msgspec.Meta(ge=0)]
    offset_bytes: int
    chunks: Annotated[tuple[Cuts, ...], msgspec.Meta(min_length=1, max_length=BATCH_CHUNKS_MAX)]

    @property
    def indexes(self) -> range:
        return range(self.first, self.first + len(self.chunks))

    def offsets(self) -> list[int]:
        """Where each chunk begins, and where the last one ends."""
        lengths = (sum([cut.length_bytes for cut in cuts]) for cuts in self.chunks)
        return list(accumulate(lengths, initial=self.offset_bytes))


_DECODER = msgspec.msgpack.Decoder(Batch)


def batch_in(signed: bytes) -> Batch:
    """Decode a batch without verifying its signature. Raises msgspec.DecodeError."""
    return _DECODER.decode(memoryview(signed)[KEY_BYTES + SIGNATURE_BYTES :])


def estimated_lengths(size_bytes: int, step_bytes: int) -> "array[int]":
    """The lengths of the chunks of which no batch has come."""
    count = max(1, size_bytes // step_bytes) if size_bytes else 0
    lengths = array("I", (step_bytes,)) * count
    if count:
        lengths[-1] = size_bytes - (count - 1) * step_bytes
    return lengths


class GrowingTable:
    """Corrects the `lengths` and `offsets` of a manifest as batches come. They always ascend, and
    are exact for each chunk that `has` a batch. Any thread may read it while one adds to it."""

    def __init__(self, lengths: "array[int]", offsets: "array[int]", step_bytes: int) -> None:
        self._lengths, self._offsets, self._step_bytes = lengths, offsets, step_bytes
        self._signed: dict[int, bytes] = {}
        """By chunk: the first batch that had it."""

    def has(self, run: range) -> bool:
        """Whether the cuts of these chunks are known."""
        return all(map(self._signed.__contains__, run))

    def cuts(self, index: int) -> Sequence[Cut]:
        """The cuts of a chunk; none if they are not known."""
        if (signed := self._signed.get(index)) is None:
            return ()
        batch = batch_in(signed)
        return batch.chunks[index - batch.first]

    def placed_cuts(self, index: int) -> Iterator[tuple[int, Cut]]:
        """The same, each with its offset in the content."""
        cuts, offset_bytes = self.cuts(index), self._offsets[index]
        for cut in cuts:
            yield offset_bytes, cut
            offset_bytes += cut.length_bytes

    def batches_of(self, run: range) -> list[bytes]:
        """The signed batches that a receiver needs for chunks which this table has."""
        return list(dict.fromkeys([self._signed[index] for index in run]))

    def is_known(self, signed: bytes, batch: Batch) -> bool:
        """Whether this very batch was added before."""
        return self._signed.get(batch.first) == signed and self.has(batch.indexes)

    def begins_chunk(self, index: int, offset_bytes: int) -> bool:
        """Whether a chunk may begin at an offset. The one after the last begins at the end."""
        if index in (0, len(self._lengths)):
            return offset_bytes == self._offsets[index]
        return index < len(self._lengths) and offset_bytes // self._step_bytes == index

    def add(self, signed: bytes, batch: Batch) -> bool:
        """Add a batch whose offsets all pass `begins_chunk`. Returns False, and changes nothing, if
        it contradicts an earlier one: two readers have then got different content."""
        first, offsets, known = batch.first, batch.offsets(), self._signed
        for index, offset_bytes in enumerate(offsets, first):
            is_fixed = index in known or index - 1 in known
            if is_fixed and self._offsets[index] != offset_bytes:
                return False
        for index, cuts in enumerate(batch.chunks, first):
            if index in known and self.cuts(index) != cuts:
                return False
        for index, offset_bytes in enumerate(offsets, first):
            self._offsets[index] = offset_bytes
        for index in range(max(0, first - 1), min(first + len(offsets), len(self._lengths))):
            self._lengths[index] = self._offsets[index + 1] - self._offsets[index]
        for index in batch.indexes:
            known.setdefault(index, signed)
        return True
