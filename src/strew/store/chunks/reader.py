"""Reads chunks: from open files for sendfile, and from files that no store lists."""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

from strew.content.manifest import Manifest
from strew.store.chunks.placement import Files
from strew.store.system.linux import memfd_create
from strew.store.system.pool import FilePool, OpenFile
from strew.store.system.posix import disk_error


class FileReader:
    """Keeps the files of one chunk open for sendfile. It must be closed, and is a context manager.

    `spans` has the descriptor, offset and length in bytes of each piece, in order. They are invalid
    after `close`."""

    __slots__ = ("_files", "_memory_fds", "_placement", "spans")

    def __init__(self, placement: Files | None) -> None:
        self.spans: list[tuple[int, int, int]] = []
        self._placement = placement
        self._files: list[OpenFile] = []
        self._memory_fds: list[int] = []

    @classmethod
    def from_bytes(cls, data: bytes | bytearray) -> "FileReader":
        """A reader over an anonymous file in memory."""
        reader = cls(None)
        reader.add_bytes(data)
        return reader

    def add_bytes(self, data: bytes | bytearray) -> None:
        """Append an anonymous file in memory. After a DiskError the reader is closed."""
        try:
            self._memory_fds.append(fd := memfd_create("strew-chunk"))
            os.write(fd, data)
        except OSError as error:
            self.close()
            raise disk_error(error, "copy", "a chunk to memory") from None
        self.spans.append((fd, 0, len(data)))

    def spans_within(self, low: int, high: int) -> Iterator[tuple[int, int, int]]:
        """The parts of `spans` with the bytes `low` up to `high` of the chunk."""
        position = 0
        for fd, offset_bytes, length_bytes in self.spans:
            first, end = max(low, position), min(high, position + length_bytes)
            if first < end:
                yield fd, offset_bytes + first - position, end - first
            position += length_bytes

    def add(self, file: OpenFile, offset_bytes: int, length_bytes: int) -> None:
        """Take over one open file."""
        self._files.append(file)
        self.spans.append((file.fd, offset_bytes, length_bytes))

    def close(self) -> None:
        """Give all descriptors back; more than once is fine."""
        files, self._files = self._files, []
        for file in files:
            assert self._placement is not None
            self._placement.release(file)
        while self._memory_fds:
            os.close(self._memory_fds.pop())

    def __enter__(self) -> "FileReader":
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()


def range_reader(manifest: Manifest, path: Path) -> Callable[[int, int], bytearray]:
    """`Files.read_range` for the file or folder at a path. It leaves no file open."""
    placement = Files(FilePool(0), str(path), manifest.is_tree)

    def read(offset_bytes: int, length_bytes: int) -> bytearray:
        try:
            return placement.read_range(manifest, offset_bytes, length_bytes)
        finally:
            placement.close_files()

    return read
