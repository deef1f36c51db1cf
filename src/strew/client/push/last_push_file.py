"""The file in which a publisher keeps the content of its last push.

    the first version   length of the manifest (8 bytes), manifest, content
    each later one      its new chunks, manifest, offset of each chunk in the file (8 bytes each),
                        number of chunks and length of the manifest (8 bytes each), `_END`

So a small update reads and writes little. Nothing is flushed or verified, because damage costs only
some patches."""

import contextlib
import os
from array import array
from collections.abc import Callable, Iterator
from typing import BinaryIO, Final

from strew.content.manifest import MANIFEST_BYTES_MAX, Manifest
from strew.errors import IntegrityError, NotFoundError

GROWTH_MAX: Final = 1.25
"""A file that would be larger than its content by this factor is written anew."""

_WORD_BYTES: Final = 8
_END: Final = b"\x00strew\x00u"

ReadChunk = Callable[[int], bytes]


class PushedCopy:
    """The last version in an open file. Raises IntegrityError if the file is no copy, and OSError
    if it cannot be read."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self.status = os.fstat(file.fileno())
        self.manifest, self._offsets = self._last_update() or self._first_version()

    def read(self, offset_bytes: int, length_bytes: int) -> bytes:
        """A range of the content. Raises NotFoundError if the file is damaged."""
        manifest, pieces = self.manifest, []
        with contextlib.suppress(OSError, OverflowError):
            for index in manifest.chunks_of(offset_bytes, length_bytes):
                start_bytes = max(offset_bytes, manifest.offset(index))
                end_bytes = min(offset_bytes + length_bytes, manifest.offset(index + 1))
                inside_bytes = start_bytes - manifest.offset(index)
                pieces.append(
                    self._at(self._offsets[index] + inside_bytes, end_bytes - start_bytes)
                )
        if len(data := b"".join(pieces)) != length_bytes:
            raise NotFoundError(f"the copy of the last push, {self._file.name!r}, is damaged")
        return data

    def update(self, new: Manifest, read_chunk: ReadChunk) -> Iterator[bytes] | None:
        """Give the pieces to append for another version; None if the file would grow too much."""
        offset_by_digest = dict(zip(self.manifest.digests(), self._offsets, strict=True))
        end_bytes, added = self.status.st_size, []
        for index, digest in enumerate(new.digests()):
            if digest not in offset_by_digest:
                offset_by_digest[digest] = end_bytes
                end_bytes += new.lengths[index]
                added.append(index)
        if end_bytes + len(new.raw) > GROWTH_MAX * (new.size_bytes + len(new.raw)):
            return None

        def pieces() -> Iterator[bytes]:
            yield from map(read_chunk, added)
            offsets = array("Q", map(offset_by_digest.__getitem__, new.digests()))
            yield new.raw + offsets.tobytes() + _word(len(offsets)) + _word(len(new.raw)) + _END

        return pieces()

    def _first_version(self) -> tuple[Manifest, "array[int]"]:
        length_bytes = min(int.from_bytes(self._at(0, _WORD_BYTES)), MANIFEST_BYTES_MAX)
        manifest = Manifest.parse(self._at(_WORD_BYTES, length_bytes))
        starts = map(manifest.offset, range(manifest.chunk_count))
        return manifest, array("Q", (_WORD_BYTES + length_bytes + start for start in starts))

    def _last_update(self) -> tuple[Manifest, "array[int]"] | None:
        end_bytes = self.status.st_size - 3 * _WORD_BYTES
        if end_bytes < 0 or not (words := self._at(end_bytes, 3 * _WORD_BYTES)).endswith(_END):
            return None
        count, length_bytes = int.from_bytes(words[:8]), int.from_bytes(words[8:16])
        start_bytes = end_bytes - _WORD_BYTES * count - length_bytes
        with contextlib.suppress(IntegrityError):
            if start_bytes >= 0 and length_bytes <= MANIFEST_BYTES_MAX:
                manifest = Manifest.parse(self._at(start_bytes, length_bytes))
                if manifest.chunk_count == count:
                    offsets = self._at(start_bytes + length_bytes, _WORD_BYTES * count)
                    return manifest, array("Q", offsets)
        return None

    def _at(self, offset_bytes: int, length_bytes: int) -> bytes:
        return os.pread(self._file.fileno(), length_bytes, offset_bytes)


def whole(manifest: Manifest, read_chunk: ReadChunk) -> Iterator[bytes]:
    """The pieces of a file that has only this version."""
    yield _word(len(manifest.raw)) + manifest.raw
    yield from map(read_chunk, range(manifest.chunk_count))


def _word(number: int) -> bytes:
    return number.to_bytes(_WORD_BYTES)
