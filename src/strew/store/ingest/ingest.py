"""Reading what is to be published: stream, cut, hash. Memory stays flat at any size."""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from strew.content.chunker import ChunkerParams, params_for
from strew.content.listing import Span
from strew.content.manifest import Manifest
from strew.store.ingest.cutting import Cutting, OnCuts
from strew.store.ingest.known import KnownDigests
from strew.store.ingest.scanning import CHANGED, REMOVED, ScannedInput, reason_to_leave_out
from strew.store.system.folders import OPEN_SAFELY, OpenFolders, open_folder
from strew.store.system.posix import changed, disk_error
from strew.store.values import ProgressCallback

Watch = Callable[[ScannedInput, int], OnCuts | None]
"""Gets a source with the number of bytes that are to be read, and may ask for its chunks."""

_PROGRESS_STEP_BYTES = 8 * 1024 * 1024
"""Interval between progress updates."""

_WATCHED_BYTES_MIN = 1024 * 1024
"""The minimum size of a file that is checked for changes while it is read. Shorter files are
compared only once, after all were read."""

_PARALLEL_FILE_BYTES_MIN = 16 * 1024
"""Files that are smaller on average are read by one thread. Several threads would spend their time
handing over the interpreter's lock."""

_LOOK_AHEAD_BYTES = 1024 * 1024
"""The files of this many bytes of content are looked up at once: some hundred small files."""


def read_manifest(
    source: ScannedInput,
    on_progress: ProgressCallback | None,
    known: KnownDigests | None = None,
    opened: dict[int, str] | None = None,
    *,
    watch: Watch | None = None,
) -> Manifest:
    """Read, cut and hash everything that `scan` saw, except the chunks that are `known`.

    Raises InputChangedError if a file changed before, while or after it was read. With `opened`,
    that is for the caller to check; see `SourceStream`. `watch` is called before the reading."""
    params = params_for(source.size_bytes)
    done_bytes = reported_bytes = 0

    def on_bytes(count: int) -> None:
        nonlocal done_bytes, reported_bytes
        done_bytes += count
        if on_progress is not None and done_bytes - reported_bytes >= _PROGRESS_STEP_BYTES:
            reported_bytes = done_bytes
            # where two parts of the content meet, some chunks are read twice
            on_progress(min(done_bytes, source.size_bytes), source.size_bytes)

    is_parallel = source.size_bytes >= _PARALLEL_FILE_BYTES_MIN * len(source.entries)
    open_at = partial(_reading, source, opened)
    taken = known.chunks(source, params) if known is not None else ()
    unread_bytes = source.size_bytes - sum(each.ends[-1] - each.ends[0] for each in taken)
    on_cuts = watch(source, unread_bytes) if watch is not None else None
    chunks = Cutting(
        open_at, source.size_bytes, params, on_bytes, is_parallel=is_parallel, on_cuts=on_cuts
    ).run(taken)
    if opened is None:
        source.check_unchanged()
    if on_progress is not None:
        on_progress(source.size_bytes, source.size_bytes)
    return manifest_of(source, params, chunks.lengths(), chunks.digests)


def manifest_of(
    source: ScannedInput, params: ChunkerParams, lengths: Sequence[int], digests: bytes | bytearray
) -> Manifest:
    """The manifest of what `scan` saw, with these chunks. Raises UsageError if it breaks a rule."""
    if source.format == 2:
        return Manifest.build_2(
            root=source.entry,
            blocks=source.blocks,
            params=params,
            lengths=lengths,
            digests=digests,
            is_checked=True,  # by `scan`
        )
    return Manifest.build(
        name=source.name,
        is_tree=source.is_tree,
        mode=source.entry.mode,
        entries=source.entries,
        params=params,
        lengths=lengths,
        digests=digests,
        is_checked=True,
    )


def provisional_of(source: ScannedInput, reader_key: bytes) -> Manifest:
    """The provisional manifest of what `scan` saw. Raises UsageError if it breaks a rule."""
    blocks, size_bytes = source.blocks if source.format == 2 else None, source.size_bytes
    params = params_for(size_bytes)
    return Manifest.provisional_of(
        source.entry, source.entries, blocks, size_bytes, params, reader_key
    )


@contextmanager
def _reading(
    source: ScannedInput, opened: dict[int, str] | None, offset_bytes: int
) -> Iterator["SourceStream"]:
    """A stream of the content from an offset on. Raises DiskError if a file cannot be read."""
    stream = SourceStream(source, offset_bytes, opened)
    try:
        yield stream
    except OSError as error:
        raise disk_error(error, "read", stream.path) from None
    finally:
        stream.close()


class SourceStream:
    """The data of a source's files from an offset on. Long files are compared with their status
    around reading, so that a change is found early; `ScannedInput.check_unchanged` finds all
    changes.

    It is a ByteStream for `cut`, and the caller must `close` it. Raises InputChangedError if a file
    changed, and OSError if it cannot be read. With `opened` it goes on instead, with any bytes for
    that file. `opened` gets each file that it reads, with the reason if that has failed."""

    def __init__(
        self, source: ScannedInput, offset_bytes: int = 0, opened: dict[int, str] | None = None
    ) -> None:
        self._opened = opened
        self._source = source
        self._spans = _spans_from(source, offset_bytes)
        self._span: Span | None = None
        self._file = (-1, -1)
        """Index of the open entry, and its descriptor."""
        self._is_watched = False
        self._root_fd = -1
        self._folders: OpenFolders | None = None
        self.path = source.root

    def readinto(self, buffer: memoryview) -> int:
        """Fill the buffer; fewer bytes only at the end of the last file."""
        view, done = memoryview(buffer), 0
        while done < len(view):
            if self._span is None:
                self._span = next(self._spans, None)
                if self._span is None:
                    self._close_file()
                    break
            index, offset_bytes, left_bytes = self._span
            count = self._read(index, offset_bytes, view[done : done + left_bytes])
            done += count
            self._span = None
            if count < left_bytes:
                self._span = Span(index, offset_bytes + count, left_bytes - count)
        return done

    def _read(self, index: int, offset_bytes: int, view: memoryview) -> int:
        source = self._source
        if source.snapshots and (kept := source.snapshots.get(source.entries[index].path)):
            view[:] = memoryview(kept)[offset_bytes : offset_bytes + len(view)]
            return len(view)
        try:
            if self._file[0] != index:
                self._close_file()
                self._open_file(index)
            if count := os.preadv(self._file[1], [view], offset_bytes):
                if source.trail is not None:
                    source.trail.add((index, offset_bytes, count), self._descriptor)
                return count
            reason = CHANGED
        except IsADirectoryError:
            reason = CHANGED
        except OSError as error:
            reason = reason_to_leave_out(error, self._source.kept)
            if reason != REMOVED and not (reason and self._opened and self._source.is_tree):
                raise
        if self._opened is None:
            raise changed(self.path, reason)
        self._opened[index] = reason
        return len(view)

    def close(self) -> None:
        """Close what is open."""
        if self._file[1] >= 0:
            os.close(self._file[1])
            self._file = (-1, -1)
        if self._folders is not None:
            self._folders.close()
            os.close(self._root_fd)
            self._folders = None

    @contextmanager
    def _descriptor(self, index: int) -> Iterator[int]:
        fd = os.open(self._source.path_of(self._source.entries[index]), os.O_RDONLY | os.O_NONBLOCK)
        try:
            yield fd
        finally:
            os.close(fd)

    def _open_file(self, index: int) -> None:
        source = self._source
        entry = source.entries[index]
        flags = os.O_RDONLY | OPEN_SAFELY
        self.path = source.path_of(entry)
        if self._opened is not None:
            self._opened.setdefault(index, "")
        if not source.is_tree:
            fd = os.open(source.root, flags)
        elif source.follows_links:
            fd = os.open(self.path, flags & ~os.O_NOFOLLOW)
        else:
            folder, _, name = entry.path.rpartition("/")
            fd = os.open(name, flags, dir_fd=self._folder_fd(folder))
        self._file = (index, fd)
        self._is_watched = entry.size_bytes >= _WATCHED_BYTES_MIN and self._opened is None
        if entry.size_bytes >= _WATCHED_BYTES_MIN:
            if self._is_watched and not source.is_unchanged(index, os.fstat(fd)):
                raise changed(self.path)
            os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_SEQUENTIAL)

    def _close_file(self) -> None:
        index, fd = self._file
        if fd < 0:
            return
        status = os.fstat(fd) if self._is_watched else None
        os.close(fd)
        self._file = (-1, -1)
        if status is not None and not self._source.is_unchanged(index, status):
            raise changed(self.path)

    def _folder_fd(self, folder: str) -> int:
        if self._folders is None:
            self._root_fd = open_folder(self._source.root)
            self._folders = OpenFolders(self._root_fd)
        return self._folders.open(folder)


def _spans_from(source: ScannedInput, offset_bytes: int) -> Iterator[Span]:
    while offset_bytes < source.size_bytes:
        length_bytes = min(_LOOK_AHEAD_BYTES, source.size_bytes - offset_bytes)
        yield from source.listing.spans_of(offset_bytes, length_bytes)
        offset_bytes += length_bytes
