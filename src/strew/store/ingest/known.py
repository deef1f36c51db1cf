"""The digests of a source from its last reading, so that the next one reads only what has changed.

A file counts as unchanged if it has the same inode, length, and times of modification and change.
No program can set the last of these. Where a write through a mapping could leave them as they are
(`writers`), the next reading trusts no file."""

import contextlib
import os
from array import array
from collections.abc import Callable, Iterable, Iterator
from functools import cache, partial
from itertools import compress, count
from pathlib import Path
from typing import NamedTuple

import msgspec

from strew import clocks
from strew.content.chunker import ChunkerParams
from strew.content.digest import digest_of
from strew.content.layout import Layout
from strew.content.manifest import Manifest
from strew.errors import IntegrityError
from strew.store.ingest.cutting import Chunks
from strew.store.ingest.scanning import IDENTITY_WORDS, ScannedInput
from strew.store.ingest.writers import make_writes_visible
from strew.store.system.posix import write_whole
from strew.store.system.private import make_private_folder

SIZE_BYTES_MIN, ENTRIES_MIN = 4 << 20, 1000
"""The minimum size of a source whose digests are saved. A smaller source is read in milliseconds,
and leaves no file."""

_TICK_NS, _COARSE_TICK_NS = 20_000_000, 2_000_000_000
"""The resolution of file times. A file that is written to twice within this time may keep its
times. The second is for disks that store only whole seconds."""


class _Saved(msgspec.Struct, array_like=True):
    manifest: bytes
    identities: bytes
    read_unix_ns: int
    shows_writes: bool


class _Run(NamedTuple):
    """Unchanged files that follow each other in both versions: their range in the old content, and
    how far they have moved."""

    start_bytes: int
    end_bytes: int
    shift_bytes: int


class KnownDigests:
    """Loads and saves the digests of a source in the file at `path`, if there is one. With
    `reads_all`, it only saves them."""

    def __init__(self, path: Path | None, *, reads_all: bool = False) -> None:
        self.path = path
        self.is_new = False
        """Whether the file was created just now."""
        self.failure = ""
        """Why the file could not be written, if that has happened."""
        self._last = None if reads_all else self._load()
        self.earlier = (self._last[1], self._last[2]()) if self._last else None
        """The manifest that was in the file, with its layout."""
        self._read_unix_ns = 0
        self._shows_writes = True

    def chunks(self, source: ScannedInput, params: ChunkerParams) -> list[Chunks]:
        """The chunks of a source that need not be read, in order. Its reading begins now."""
        self._read_unix_ns = clocks.unix_ns()
        found, is_read = [], bytearray([1]) * len(source.entries)
        if self._last is not None and self._last[1].params == params:
            saved, old, layout_of = self._last
            found = [
                chunks
                for run in _runs(source, layout_of(), saved, is_read)
                if (chunks := _chunks_in(run, old, source.size_bytes)).digests
            ]
        offsets = source.layout.offsets if self._is_saved(source.size_bytes, len(is_read)) else None
        self._shows_writes = (
            self._shows_writes
            and offsets is not None
            and make_writes_visible(
                source, [i for i in compress(count(), is_read) if offsets[i] < offsets[i + 1]]
            )
        )
        return found

    def _is_saved(self, size_bytes: int, entries: int) -> bool:
        return self.path is not None and (size_bytes >= SIZE_BYTES_MIN or entries >= ENTRIES_MIN)

    def remember(self, source: ScannedInput, manifest: Manifest) -> None:
        """Take the result of a reading."""
        identities = source.identities.tobytes()
        saved = _Saved(manifest.raw, identities, self._read_unix_ns, self._shows_writes)
        self._last = saved, manifest, lambda: source.layout

    def doubt(self, indexes: Iterable[int]) -> None:
        """Have these entries of the last result read again, although they look unchanged."""
        assert self._last is not None
        identities = array("Q", self._last[0].identities)
        for index in indexes:
            identities[index * IDENTITY_WORDS] ^= 1
        self._last[0].identities = identities.tobytes()

    def save(self) -> None:
        """Write the last result to the file."""
        assert self._last is not None
        saved, manifest, _ = self._last
        if self.path is None or not self._is_saved(manifest.size_bytes, len(manifest.entries)):
            return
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
            if self.path is not None:
                self.path.unlink()

    def _load(self) -> tuple[_Saved, Manifest, Callable[[], Layout]] | None:
        with contextlib.suppress(OSError, msgspec.DecodeError, IntegrityError):
            raw = self.path.read_bytes() if self.path is not None else b""
            content = memoryview(raw)[len(digest_of(b"")) :]
            if raw.startswith(digest_of(content)):
                saved = msgspec.msgpack.decode(content, type=_Saved)
                saved.read_unix_ns *= saved.shows_writes  # no file was settled then
                manifest = Manifest.parse(saved.manifest, is_checked=True)
                return saved, manifest, cache(partial(Layout, manifest.entries))
        return None


def _runs(
    source: ScannedInput, before: Layout, saved: _Saved, is_read: bytearray
) -> Iterator[_Run]:
    """The unchanged files. Their bytes in `is_read` are cleared."""
    after, identities = source.layout, array("Q", saved.identities)
    run, waiting = _Run(0, 0, 0), list(after.runs_in(before))[::-1]
    while waiting:
        here, there, length = waiting.pop()
        start, end = before.offsets[there], before.offsets[there + length]
        known = identities[there * IDENTITY_WORDS : (there + length) * IDENTITY_WORDS]
        if start == end:
            continue
        if known == source.identity(here, length) and _is_settled(known, saved.read_unix_ns):
            is_read[here : here + length] = bytes(length)
            if (start, shift := after.offsets[here] - start) != (run.end_bytes, run.shift_bytes):
                yield run
                run = _Run(start, end, shift)
            run = run._replace(end_bytes=end)
        elif half := length // 2:
            waiting += (here + half, there + half, length - half), (here, there, half)
    yield run


def _is_settled(identities: "array[int]", read_unix_ns: int) -> bool:
    """Whether a write after the reading must have given these files other times."""
    changed_ns = max(identities[IDENTITY_WORDS - 1 :: IDENTITY_WORDS])
    return changed_ns + (_TICK_NS if changed_ns % 1_000_000_000 else _COARSE_TICK_NS) < read_unix_ns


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
