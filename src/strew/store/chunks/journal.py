"""The digests of the ranges that a provisional `.part` has, in a small file beside it.

A provisional manifest has no digests, so a later reading could not tell otherwise which bytes have
reached the disk. Neither file is flushed: a range counts only if its bytes have its digest.

Format: one record for each range, in the order of writing. It has the offset in the content
(8 bytes, little-endian), the length (4 bytes) and the digest."""

import contextlib
import os
import struct
import threading
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from strew.content.chunker import CHUNK_BYTES_MAX
from strew.content.digest import DIGEST_BYTES
from strew.store.system.folders import OPEN_SAFELY
from strew.store.system.posix import write_whole

_RECORD = struct.Struct(f"<QI{DIGEST_BYTES}s")


class WrittenRange(NamedTuple):
    """A range of the content that was written, with the digest of its bytes."""

    offset_bytes: int
    length_bytes: int
    digest: bytes

    @property
    def end_bytes(self) -> int:
        return self.offset_bytes + self.length_bytes


class WrittenRanges:
    """The ranges of a journal in the order of their offsets. None lies within another one."""

    def __init__(self, ranges: Iterable[WrittenRange] = ()) -> None:
        self.all: list[WrittenRange] = []
        for found in sorted(ranges, key=lambda each: (each.offset_bytes, -each.length_bytes)):
            if not self.all or found.end_bytes > self.all[-1].end_bytes:
                self.all.append(found)

    @classmethod
    def load(cls, path: str, size_bytes: int) -> "WrittenRanges":
        """Read the journal of a content of this size, if there is one. Records that a power loss
        has damaged are left out, or fit no bytes. Raises OSError if it cannot be read."""
        try:
            with open(path, "rb") as file:
                raw = file.read()
        except FileNotFoundError:
            return cls()
        records = _RECORD.iter_unpack(raw[: len(raw) - len(raw) % _RECORD.size])
        return cls(
            found
            for found in map(WrittenRange._make, records)
            if 0 < found.length_bytes <= CHUNK_BYTES_MAX and found.end_bytes <= size_bytes
        )

    def save(self, path: str) -> None:
        """Replace a journal that is not open. Raises OSError if it cannot be written."""
        write_whole(Path(path), b"".join(_RECORD.pack(*each) for each in self.all), durable=False)

    def places_of(self, offset_bytes: int, end_bytes: int) -> range:
        """The numbers of the records that `save` writes for the ranges that begin between these
        offsets."""
        first, end = (
            bisect_left(self.all, limit, key=lambda each: each.offset_bytes)
            for limit in (offset_bytes, end_bytes)
        )
        return range(first, end)

    def covering(self, offset_bytes: int, end_bytes: int) -> Iterator[WrittenRange]:
        """The ranges that have the bytes from an offset on, up to `end_bytes` or the first gap."""
        first = bisect_right(self.all, offset_bytes, key=lambda each: each.offset_bytes) - 1
        for index in range(max(first, 0), len(self.all)):
            found = self.all[index]
            if (
                offset_bytes >= end_bytes
                or not found.offset_bytes <= offset_bytes < found.end_bytes
            ):
                return
            yield found
            offset_bytes = found.end_bytes


class Journal:
    """Adds ranges to a journal. It is thread-safe."""

    def __init__(self, path: str) -> None:
        """Open or create the file. Raises OSError if that fails."""
        self._fd = os.open(path, os.O_WRONLY | os.O_CREAT | OPEN_SAFELY, 0o600)
        self._count = os.fstat(self._fd).st_size // _RECORD.size
        self._lock = threading.Lock()

    def add(self, offset_bytes: int, length_bytes: int, digest: bytes) -> None:
        """Add a range after its bytes were written. If the disk is full, the next reading takes the
        range from its source again."""
        record = _RECORD.pack(offset_bytes, length_bytes, digest)
        with self._lock, contextlib.suppress(OSError):
            if self._fd >= 0:
                written_bytes = os.pwrite(self._fd, record, self._count * _RECORD.size)
                self._count += written_bytes // _RECORD.size

    def erase(self, places: range) -> None:
        """Make the records with these numbers empty. Raises OSError if they cannot be written."""
        with self._lock:
            if self._fd >= 0:
                os.pwrite(self._fd, bytes(len(places) * _RECORD.size), places.start * _RECORD.size)

    def close(self) -> None:
        """Close the file, which stays. Later calls do nothing."""
        with self._lock:
            if self._fd >= 0:
                os.close(self._fd)
                self._fd = -1
