"""A file of an artifact as a Python file."""

import asyncio
import contextlib
import errno
import io
import operator
import os
import sys
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self, Unpack

from strew.api.formats.places import signature_of
from strew.client.access import Access
from strew.client.deadlines import Deadline
from strew.client.fleet.waiting import retrying
from strew.client.local_nodes import OnDisk
from strew.client.read.reading import FileReading, Located, find_on_disk, locate
from strew.client.remote_sources import Import
from strew.client.versions.finding import outage_of
from strew.content.digest import ArtifactId
from strew.content.reference import LINK_PREFIX
from strew.errors import UsageError
from strew.library.addresses import Meaning, first_found, is_model, meanings_of
from strew.library.calls import Operation, Reporter
from strew.library.loop import process_loop, waiting_for_loop
from strew.library.options import Options, StrPath, settings_of
from strew.settings.settings import Settings
from strew.tasks import in_thread

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

BUFFER_BYTES = 128 << 10

PIECE_BYTES = 8 << 20
"""Requested at once for a larger read that does not come from the disk."""

DESCRIPTORS_MAX = 128
"""This many files on the disk stay open, and can be read there even after they were replaced. Any
further one is opened for each read, so a program can have more files than descriptors."""

_READING = os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW

_descriptors: set[int] = set()


class FolderError(UsageError, IsADirectoryError):
    """A path that is to be read is a folder."""


class RawFile(io.RawIOBase):
    """Reads from the disk for as long as the file there is unchanged, else by chunks."""

    mode = "rb"

    def __init__(self, located: Located, entry_index: int, on_disk: OnDisk | None) -> None:
        entry = located.manifest.entries[entry_index]
        self.located, self.path, self.size = located, entry.path, entry.size_bytes
        self.name = f"{LINK_PREFIX}{located.found.reference or located.found.artifact}/{self.path}"
        self._entry_index = entry_index
        self._position = 0
        self._reading: tuple[int, FileReading] | None = None
        """The reading by chunks, with the id of the process whose loop it uses."""
        self._fd, self.on_disk = -1, on_disk
        if on_disk is not None and len(_descriptors) < DESCRIPTORS_MAX:
            with contextlib.suppress(OSError):
                self._fd = os.open(on_disk.path, _READING)
                _descriptors.add(self._fd)

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        self._require_open()
        starts = {os.SEEK_SET: 0, os.SEEK_CUR: self._position, os.SEEK_END: self.size}
        if whence not in starts:
            raise ValueError(f"invalid whence: {whence}")
        position = starts[whence] + operator.index(offset)
        if position < 0:
            raise OSError(errno.EINVAL, "negative seek position")
        self._position = position
        return position

    def readinto(self, buffer: "WriteableBuffer", /) -> int:
        view = memoryview(buffer).cast("B")
        view = view[: self.left(len(view))]
        count = self.from_disk(view) if view else 0
        if view and not count:
            with waiting_for_loop():
                request = self.request(len(view))
                try:
                    data = request.result()
                finally:
                    request.cancel()  # after a KeyboardInterrupt
            count = len(data)
            view[:count] = data
        self._position += count
        return count

    def readall(self) -> bytes:
        first, size_bytes = self._position, self.left(-1)
        whole = io.BytesIO()  # gives its buffer away without a copy
        if size_bytes:
            whole.seek(size_bytes - 1)
            whole.write(b"\0")
            with whole.getbuffer() as view:
                try:
                    while self.left(-1):
                        self.readinto(view[self._position - first :])
                except BaseException:
                    self._position = first
                    raise
        return whole.getvalue()

    def left(self, size_bytes: int) -> int:
        """How many bytes a read of this size gives; a negative size is all."""
        self._require_open()
        left_bytes = max(0, self.size - self._position)
        return left_bytes if size_bytes < 0 else min(size_bytes, left_bytes)

    def from_disk(self, view: memoryview) -> int:
        """Read at the position, which stays; 0 if the file is not there, or has changed."""
        if (on_disk := self.on_disk) is not None:
            with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
                if (fd := self._fd) < 0:
                    fd = os.open(on_disk.path, _READING)
                    stack.callback(os.close, fd)
                count = os.preadv(fd, [view], self._position)
                if count and signature_of(os.fstat(fd)) == on_disk.signature:
                    return count
            self.on_disk = None
        return 0

    def request(self, size_bytes: int) -> Future[bytes]:
        """Request up to this many bytes at the position, by chunks. The position stays."""
        first, end = self._position, self._position + min(size_bytes, PIECE_BYTES)
        if self._reading is None or self._reading[0] != os.getpid():
            reading = FileReading(self.located, self._entry_index)
            if (data := reading.remembered(first, end)) is not None:
                known: Future[bytes] = Future()
                known.set_result(data)
                return known
            self._reading = os.getpid(), reading
        loop = process_loop()
        read = self._reading[1].read(first, end, size_bytes - (end - first))
        return asyncio.run_coroutine_threadsafe(read, loop)

    def _require_open(self) -> None:
        if self.closed:
            raise ValueError("I/O operation on closed file")

    def close(self) -> None:
        fd, self._fd, self.on_disk = self._fd, -1, None
        reading, self._reading = self._reading, None
        super().close()
        if fd >= 0:
            _descriptors.discard(fd)
            os.close(fd)
        if reading is not None and reading[0] == os.getpid() and not sys.is_finalizing():
            process_loop().call_soon_threadsafe(reading[1].forget)


class File(io.BufferedReader):
    """A file of an artifact, for reading. It can be used after a fork, and pickled; the pickle has
    the settings, with a token or fleet key if one was given."""

    def __init__(self, raw: RawFile) -> None:
        super().__init__(raw, max(1, min(BUFFER_BYTES, raw.size)))
        self._file = raw
        self.size: int = raw.size
        self.artifact: str = raw.located.found.artifact

    @property
    def path(self) -> Path | None:
        """Where the verified file is on this machine, for libraries that take only paths. None if
        it is read over the network: `strew.get` puts it on the disk."""
        on_disk = self._file.on_disk
        return Path(on_disk.path) if on_disk is not None else None

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        settings = self._file.located.access.settings
        return _reopened, (settings, self.artifact, self._file.path, self.tell())


def _reopened(settings: Settings, artifact: str, path: str, position: int) -> File:
    file = _opening(settings, artifact, path).run()
    file.seek(position)
    return file


class AsyncFile:
    """Like `File`, for an event loop, which it does not block."""

    def __init__(self, file: File) -> None:
        self._file = file
        self._raw = file._file
        self._lock = asyncio.Lock()
        self.size: int = file.size
        self.artifact: str = file.artifact

    async def read(self, size: int | None = -1, /) -> bytes:
        """Up to `size` bytes; all that follow if it is negative. If it is cancelled, the position
        stays."""
        async with self._lock:
            raw, pieces = self._raw, []
            first, left_bytes = raw.tell(), raw.left(-1 if size is None else size)
            try:
                while left_bytes:
                    pieces.append(await self._piece(left_bytes))
                    raw.seek(len(pieces[-1]), os.SEEK_CUR)
                    left_bytes -= len(pieces[-1])
            except BaseException:
                raw.seek(first)
                raise
            return b"".join(pieces)

    async def _piece(self, size_bytes: int) -> bytes | memoryview:
        if self._raw.on_disk is not None:
            view = memoryview(bytearray(min(size_bytes, PIECE_BYTES)))
            if count := await in_thread(self._raw.from_disk, view):
                return view[:count]
        return await asyncio.wrap_future(self._raw.request(size_bytes))

    async def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        async with self._lock:
            return self._raw.seek(offset, whence)

    async def tell(self) -> int:
        return self._raw.tell()

    async def close(self) -> None:
        await in_thread(self._file.close)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.close()


async def file_in(located: Located, path: str) -> File:
    """Open a file of an artifact. Raises NoEntryError or FolderError if there is none."""
    manifest, index = located.manifest, located.tree.find(path)
    if index is None and not manifest.is_tree:
        index = 0
    if index is None or manifest.entries[index].kind != "file":
        raise FolderError(
            f"{located.found.shown}/{path} is a folder", hint="give the path of a file in it"
        )
    return File(RawFile(located, index, await find_on_disk(located, index)))


def _opening(
    settings: Settings, ref: str, path: str, timeout_s: float | None = None
) -> Operation[File]:
    meanings = [] if is_model(ref) else meanings_of(ref)

    async def work(out: Reporter, limit: Deadline) -> File:
        tried = meanings or [Meaning(await _read_model(settings, ref, out, limit))]
        located, inside = await first_found(tried, partial(locate, settings), settings, limit)
        return await file_in(located, "/".join(filter(None, (inside, path))))

    return Operation(work, None, timeout_s)


async def _read_model(settings: Settings, ref: str, out: Reporter, limit: Deadline) -> ArtifactId:
    """Have the fleet read a model from the hub, if it has not yet."""

    async def read() -> ArtifactId:
        access = Access.of(settings)
        await access.require_peer("for a model at the hub")
        async with access.tracker() as origin:
            return await Import(origin, ref).finish(out)

    return await retrying(read, outage_of(settings.at, limit))


def open(
    ref: str, path: StrPath = "", *, timeout: float | None = None, **options: Unpack[Options]
) -> Operation[File]:
    """Open one file of a version for reading, without downloading it.

    It is read from the disk if it is on this machine. Otherwise only the chunks that are read are
    fetched and verified: from the machine's node, as they arrive there, or from other nodes.

    Args:
        ref: NAME:TAG, an id, a strew:// link or an hf:// model. "/PATH" may follow it.
        path: The file's path in the published folder. Leave it out if the version is a single file,
            or if `ref` has the path.
        timeout: Seconds until opening raises DeadlineExceededError. It does not limit reads.
        **options: Settings; see `strew.Options`. `rate_down` and the setting `site-rate` limit what
            is fetched. A read `token` is enough.

    Returns:
        A `File`, which is binary, buffered and seekable.

    Raises:
        NotFoundError: The version is not published, or has no such file.
        IsADirectoryError: The path is a folder. The error is a UsageError too.

    Example:
        >>> with strew.open("model:1", "weights.bin", rate_down="100Mbit") as file:
        ...     position = file.seek(-4, 2)
        ...     file.read()
        b'6789'
    """
    return _opening(settings_of(options), ref, os.fspath(path), timeout)
