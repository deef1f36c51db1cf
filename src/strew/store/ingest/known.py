"""The digests of a source from its last reading, so that the next one reads only what has changed.

A file counts as unchanged if it has the same inode, length, and times of modification and change.
No program can set the last of these."""

import contextlib
import os
from array import array
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import msgspec

from strew import clocks
from strew.content.chunker import ChunkerParams
from strew.content.digest import digest_of
from strew.content.manifest import Manifest
from strew.errors import IntegrityError
from strew.store.ingest.cutting import Chunks
from strew.store.ingest.scanning import IDENTITY_WORDS, ScannedInput
from strew.store.system.posix import write_whole
from strew.store.system.private import make_private_folder

SIZE_BYTES_MIN = 4 << 20
"""The minimum size of a source whose digests are saved. A smaller source is read in milliseconds,
and leaves no file."""

_TICK_NS, _COARSE_TICK_NS = 20_000_000, 2_000_000_000
"""The resolution of file times. A file that is written to twice within this time may keep its
times. The second is for disks that store only whole seconds."""


class _Saved(msgspec.Struct, array_like=True):
    manifest: bytes
    identities: bytes
    read_unix_ns: int


class _Run(NamedTuple):
    """Unchanged files that follow each other in both versions: their range in the old content, and
    how far they have moved."""

    start_bytes: int
    end_bytes: int
    shift_bytes: int


class KnownDigests:
    """Loads and saves the digests of a source in the file at `path`. With `reads_all`, it only
    saves them."""

    def __init__(self, path: Path, *, reads_all: bool = False) -> None:
        self.path = path
        self.is_new = False
        """Whether the file was created just now."""
        self.failure = ""
        """Why the file could not be written, if that has happened."""
        self._reads_all = reads_all
        self._read_unix_ns = 0

    def chunks(self, source: ScannedInput, params: ChunkerParams) -> list[Chunks]:
        """The chunks of a source that need not be read, in order. Its reading begins now."""
        self._read_unix_ns = clocks.unix_ns()
        if self._reads_all or (loaded := self._load()) is None or loaded[1].params != params:
            return []
        saved, old = loaded
        return [
            chunks
            for run in _runs(source, old, array("Q", saved.identities), saved.read_unix_ns)
            if (chunks := _chunks_in(run, old, source.size_bytes)).digests
        ]

    def save(self, source: ScannedInput, manifest: Manifest) -> None:
        """Keep the result of the reading."""
        if manifest.size_bytes < SIZE_BYTES_MIN:
            return
        saved = _Saved(manifest.raw, source.identities.tobytes(), self._read_unix_ns)
        content, is_new = msgspec.msgpack.encode(saved), not os.path.exists(self.path)
        try:
            make_private_folder(self.path.parent)
            write_whole(self.path, digest_of(content) + content, durable=False)
            self.is_new = is_new
        except OSError as error:
            self.failure = error.strerror or str(error)

    def forget(self) -> None:
        """Delete the digests, as some have turned out to be wrong."""
        with contextlib.suppress(OSError):
            self.path.unlink()

    def _load(self) -> tuple[_Saved, Manifest] | None:
        with contextlib.suppress(OSError, msgspec.DecodeError, IntegrityError):
            raw = self.path.read_bytes()
            content = raw[len(digest_of(b"")) :]
            if raw.startswith(digest_of(content)):
                saved = msgspec.msgpack.decode(content, type=_Saved)
                return saved, Manifest.parse(saved.manifest, is_checked=True)
        return None


def _runs(
    source: ScannedInput, old: Manifest, identities: "array[int]", read_unix_ns: int
) -> Iterator[_Run]:
    unchanged: dict[bytes, tuple[int, object]] = {}
    offset_bytes = 0
    for index, entry in enumerate(old.entries):
        if entry.kind == "file":
            identity = identities[index * IDENTITY_WORDS : (index + 1) * IDENTITY_WORDS]
            tick_ns = _TICK_NS if identity[-1] % 1_000_000_000 else _COARSE_TICK_NS
            if identity[-1] + tick_ns < read_unix_ns:
                unchanged[_key(entry.path, identity)] = offset_bytes, entry.extents
            offset_bytes += entry.data_bytes
    run, offset_bytes = None, 0
    for index, entry in enumerate(source.entries):
        if entry.kind != "file" or not entry.data_bytes:
            continue
        identity = source.identities[index * IDENTITY_WORDS : (index + 1) * IDENTITY_WORDS]
        start_bytes, extents = unchanged.get(_key(entry.path, identity), (-1, None))
        if start_bytes >= 0 and extents == entry.extents:
            file = _Run(start_bytes, start_bytes + entry.data_bytes, offset_bytes - start_bytes)
            if run and (run.end_bytes, run.shift_bytes) == (start_bytes, file.shift_bytes):
                file = file._replace(start_bytes=run.start_bytes)
            elif run:
                yield run
            run = file
        offset_bytes += entry.data_bytes
    if run:
        yield run


def _key(path: str, identity: "array[int]") -> bytes:
    return identity.tobytes() + os.fsencode(path)


def _chunks_in(run: _Run, old: Manifest, size_bytes: int) -> Chunks:
    """The old chunks that would be cut again. Where one ends depends on the bytes up to the longest
    length after its start, or up to the end of the content."""
    is_last = (run.end_bytes, run.end_bytes + run.shift_bytes) == (old.size_bytes, size_bytes)
    last_bytes = run.end_bytes if is_last else run.end_bytes - old.params.max_bytes - 1
    inside = [
        index
        for index in old.chunks_of(run.start_bytes, run.end_bytes - run.start_bytes)
        if run.start_bytes <= old.offset(index) <= last_bytes
    ]
    chunks = Chunks(old.offset(inside[0]) + run.shift_bytes if inside else 0)
    for index in inside:
        chunks.add(old.offset(index + 1) + run.shift_bytes, old.digest(index))
    return chunks
