"""Reads parts of an artifact without downloading it: from the disk if the file is on this machine,
else chunk by chunk over HTTP, from the machine's node or from others. Each chunk is compared with
its digest.

Manifests and chunks are remembered for all threads, and a forked process can use them. Connections
belong to the event loop, and all files share them."""

import asyncio
import os
import threading
from collections import OrderedDict
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import Never

from strew import clocks
from strew.api.client.client import Clients, NodeClient
from strew.client.access import Access
from strew.client.chunks.rate_limits import RateLimits
from strew.client.chunks.reader import HOLDERS_FOR_S, IN_FLIGHT_BYTES_MAX, ChunkReader, Holders
from strew.client.connection import Found
from strew.client.local_nodes import OnDisk, place_at
from strew.client.machine.data_folders import is_local
from strew.client.read.tree import Tree
from strew.client.versions.finding import find_manifest, find_version
from strew.client.versions.records import downloaded_file
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Address, Reference
from strew.errors import UsageError
from strew.limits.bounded import BoundedMap
from strew.settings.settings import Settings
from strew.tasks import Tasks, in_thread

FAR_AHEAD_RATIO = 16
"""Beyond a read, as much is requested as was read in order before it, or as the caller wants next.
While a long path is not full, it is this multiple of that. Lower: a file takes more round trips to
get going; higher: more is fetched in vain before a seek."""

CACHE_BYTES = 64 << 20
"""Recent chunks of this process: small files and small reads share them."""

HELD_BYTES_MAX = 512 << 20
"""What open files keep between their reads: the chunk at their position, and those requested ahead.
Beyond it, the files that were read longest ago give theirs up."""

ARTIFACTS_MAX = 8
"""Manifests that this process remembers."""


@dataclass(slots=True)
class _Known:
    """What this process remembers of an artifact."""

    tree: Tree
    holders: Holders = field(default_factory=Holders)


class _Memory:
    """Manifests, holders and chunks that were used last."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.artifacts: BoundedMap[tuple[str, ArtifactId], _Known] = BoundedMap(ARTIFACTS_MAX)
        self.chunks: OrderedDict[bytes, bytes] = OrderedDict()
        self._size_bytes = 0

    def keep(self, digest: bytes, chunk: bytes) -> None:
        with self.lock:
            self._size_bytes += len(chunk) - len(self.chunks.pop(digest, b""))
            self.chunks[digest] = chunk
            while self._size_bytes > CACHE_BYTES and len(self.chunks) > 1:
                self._size_bytes -= len(self.chunks.popitem(last=False)[1])

    def unlock(self) -> None:
        """Replace the lock after a fork, because the thread that may have taken it is gone."""
        self.lock = threading.Lock()


_memory = _Memory()
os.register_at_fork(after_in_child=_memory.unlock)


class _Pool:
    """What the readings of one event loop share: connections, limits, tasks, and HELD_BYTES_MAX."""

    def __init__(self, owner: Clients) -> None:
        self.tasks = Tasks()
        self._owner = owner
        self._clients: BoundedMap[tuple[object, ...], tuple[Clients, float]] = BoundedMap(16)
        self._limits: BoundedMap[tuple[object, ...], RateLimits] = BoundedMap(16)
        self._held: OrderedDict[FileReading, int] = OrderedDict()
        self._held_bytes = 0
        owner.open()
        self.tasks.start(self._keep())

    async def _keep(self) -> Never:
        """Keep the session open until cancelled. The loop refers to this task, so the session is
        not collected while Python exits."""
        while True:
            await asyncio.sleep(HOLDERS_FOR_S)

    def clients(self, access: Access) -> Clients:
        """Clients for a fleet. They are made anew now and then, as certificates get renewed."""
        settings = access.settings
        files = settings.tls_ca, settings.tls_cert, settings.tls_key
        kind = access.fleet, settings.at, settings.token, settings.data, *files
        known = self._clients.get(kind)
        if known is None or clocks.monotonic_s() > known[1]:
            known = access.unopened_clients(anew=True), clocks.monotonic_s() + HOLDERS_FOR_S
            known[0].session = self._owner.session
            self._clients[kind] = known
        return known[0]

    def limits(self, settings: Settings) -> RateLimits:
        """The rate limits for these settings. Files with the same limits share them."""
        rates = settings.rate_down_bytes_per_s, settings.site_rate_bytes_per_s
        limits = self._limits[rates] = self._limits.get(rates) or RateLimits(settings)
        return limits

    def hold(self, reading: "FileReading", size_bytes: int) -> None:
        """Set how much a file keeps until its next read."""
        self._held_bytes += size_bytes - self._held.pop(reading, 0)
        if size_bytes:
            self._held[reading] = size_bytes
        while size_bytes and self._held_bytes > HELD_BYTES_MAX:
            next(iter(self._held)).forget()


_pools: dict[asyncio.AbstractEventLoop, _Pool] = {}
"""The pool of each event loop. A process has one. After a fork it also keeps that of its parent,
which it must not close."""


def _pool_for(located: "Located") -> _Pool:
    loop = asyncio.get_running_loop()
    if loop not in _pools:
        _pools[loop] = _Pool(located.access.unopened_clients())
    return _pools[loop]


@dataclass(frozen=True, slots=True)
class Located:
    """An artifact whose name is trusted, and how to reach its fleet."""

    access: Access
    found: Found
    known: _Known

    @property
    def tree(self) -> Tree:
        return self.known.tree

    @property
    def manifest(self) -> Manifest:
        return self.known.tree.manifest

    def client(self, address: Address) -> NodeClient:
        """A client of one of the holders."""
        return self.access.client_at(_pool_for(self).clients(self.access), address)

    def reader(self) -> ChunkReader:
        """A reader with a window of its own."""
        access, limits = self.access, _pool_for(self).limits(self.access.settings)
        return ChunkReader(
            access, self.found, self.manifest, self.client, limits, self.known.holders
        )


async def locate(settings: Settings, reference: Reference, found: Found | None = None) -> Located:
    """Resolve a reference as a download does, unless it was `found` earlier, and get its manifest.
    Raises StrewError."""
    access = Access.of(settings, reference)
    found = found or await find_version(access, reference)
    await access.certify()
    cache_key = access.fleet, found.artifact
    known = _memory.artifacts.get(cache_key)
    if known is None:
        manifest = await find_manifest(access, found)
        if manifest.is_provisional:
            raise UsageError(f"{found.shown} is still being read from its source", hint="wait")
        known = _Known(Tree(manifest))
    with _memory.lock:
        _memory.artifacts[cache_key] = known
    return Located(access, found, known)


async def find_on_disk(located: Located, entry_index: int) -> OnDisk | None:
    """Where a regular file is on this machine, unchanged since it was verified."""
    manifest, access = located.manifest, located.access
    downloaded = partial(downloaded_file, access.settings.data, manifest, entry_index)
    if (found := await in_thread(downloaded)) is None and access.is_peer:
        nodes = access.own_nodes() or dict.fromkeys(
            filter(is_local, await located.reader().holders())
        )
        path = manifest.entries[entry_index].path
        found = await place_at(map(located.client, nodes), manifest.id, path)
    return found or await in_thread(partial(downloaded, may_read=True))


class FileReading:
    """The chunks of one regular file. Only `remembered` may be called outside the event loop."""

    def __init__(self, located: Located, entry_index: int) -> None:
        self._located = located
        self._manifest = located.manifest
        self._entry_index = entry_index
        self._requests: dict[int, asyncio.Task[bytes]] = {}
        self._run_bytes = 0
        """How much was read in order, up to `_end_bytes`."""
        self._end_bytes = 0

    @cached_property
    def _reader(self) -> ChunkReader:
        return self._located.reader()

    def forget(self) -> None:
        """Cancel the requests, and drop their chunks. A later read makes new ones."""
        _pool_for(self._located).hold(self, 0)
        while self._requests:
            self._requests.popitem()[1].cancel()

    def remembered(self, first: int, end: int) -> bytes | None:
        """A range of the file, if all its chunks are in memory."""
        chunks = {
            index: chunk
            for index in self._indexes(first, end)
            if (chunk := _memory.chunks.get(self._manifest.digest(index))) is not None
        }
        with suppress(KeyError):
            return self._assemble(first, end, chunks)
        return None

    async def read(self, first: int, end: int, next_bytes: int = 0) -> bytes:
        """A range of the file, after which the caller will read `next_bytes`. Raises
        IntegrityError, UnavailableError, DeniedError or GoneError."""
        self._run_bytes = self._run_bytes if first == self._end_bytes else 0
        size_bytes = self._manifest.entries[self._entry_index].size_bytes
        far_bytes = min(FAR_AHEAD_RATIO * self._run_bytes, 2 * self._reader.window.path_bytes)
        ahead_bytes = min(max(self._run_bytes, far_bytes, next_bytes), IN_FLIGHT_BYTES_MAX)
        ahead = min(end + ahead_bytes, size_bytes)
        self._run_bytes, self._end_bytes = self._run_bytes + end - first, end
        pool = _pool_for(self._located)
        pool.hold(self, 0)
        earlier, self._requests = self._requests, {}
        for index in self._indexes(first, ahead):
            request = earlier.pop(index, None)
            if request is None or _has_failed(request):
                request = pool.tasks.submit(self._chunk(index))
            self._requests[index] = request
        for request in earlier.values():
            request.cancel()
        needed = {index: self._requests[index] for index in self._indexes(first, end)}
        try:
            chunks = {index: await asyncio.shield(request) for index, request in needed.items()}
            for index in needed.keys() - self._indexes(end - 1, end).keys():
                self._requests.pop(index, None)
        finally:
            pool.hold(self, sum(map(self._manifest.length, self._requests)))
        return self._assemble(first, end, chunks)

    def _indexes(self, first: int, end: int) -> dict[int, None]:
        return dict.fromkeys(
            index
            for offset, length in self._manifest.pieces_of(self._entry_index, first, end)
            if offset is not None
            for index in self._manifest.chunks_of(offset, length)
        )

    def _assemble(self, first: int, end: int, chunks: dict[int, bytes]) -> bytes:
        parts: list[bytes | memoryview] = []
        for offset, length in self._manifest.pieces_of(self._entry_index, first, end):
            if offset is None:
                parts.append(bytes(length))
                continue
            for index in self._manifest.chunks_of(offset, length):
                low = offset - self._manifest.offset(index)
                parts.append(memoryview(chunks[index])[max(low, 0) : low + length])
        return b"".join(parts)

    async def _chunk(self, index: int) -> bytes:
        digest = self._manifest.digest(index)
        chunks = [known] if (known := _memory.chunks.get(digest)) is not None else []

        def accept(chunk: bytes) -> None:
            self._reader.require_digest(index, chunk)
            chunks.append(chunk)

        if not chunks:
            await self._reader.read(index, accept)
        _memory.keep(digest, chunks[0])
        return chunks[0]


def _has_failed(request: asyncio.Task[bytes]) -> bool:
    return request.done() and (request.cancelled() or request.exception() is not None)
