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
from functools import cached_property
from typing import Never

from strew import clocks
from strew.api.client import Clients, NodeClient
from strew.client.connection import Found, connected, trackers_of, unopened_clients
from strew.client.datafolders import is_local
from strew.client.download import NO_PEER_S
from strew.client.downloads import downloaded_file
from strew.client.finding import find_manifest, find_version
from strew.client.fleetkey import fleet_key
from strew.client.holders import (
    HOLDERS_MAX,
    closest_holders,
)
from strew.client.request_window import RequestWindow
from strew.client.this_machine import OnDisk, nodes_here, place_at
from strew.client.tree import Tree
from strew.content.digest import ArtifactId, digest_of
from strew.content.manifest import Manifest
from strew.content.reference import Address, Reference
from strew.errors import (
    DeniedError,
    IntegrityError,
    NotFoundError,
    StrewError,
    UnavailableError,
    UsageError,
)
from strew.fleet import FleetKey
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.settings.settings import Settings
from strew.tasks import Tasks, in_thread

AHEAD_BYTES_MAX = 32 << 20
"""Requested beyond a read: as much as was read in order before it, or as the caller wants next."""

FAR_AHEAD_RATIO = 16
"""While a long path is not full, this multiple of what was read in order is requested instead.
Lower: a file takes more round trips to get going; higher: more is fetched in vain before a seek."""

CACHE_BYTES = 64 << 20
"""Recent chunks of this process: small files and small reads share them."""

HELD_BYTES_MAX = 512 << 20
"""What open files keep between their reads: the chunk at their position, and those requested ahead.
Beyond it, the files that were read longest ago give theirs up."""

ARTIFACTS_MAX = 8
"""Manifests that this process remembers."""

HOLDERS_FOR_S = 30.0
"""The time until the tracker is asked again for machines to read from."""

RETRY_S = 1.0
"""Until a machine that lacks the artifact is asked again, and between rounds in which all fail."""

GONE_AFTER_S = 3.0
"""For so long all machines must answer that they lack an artifact until it counts as removed. A
tracker that has just started does not know all artifacts yet."""

AVOIDED_PER_WAIT = 3
"""A node of this machine that lacks a chunk is avoided so many times as long as it made the reader
wait. Higher: more crosses the network twice."""

_log = Logger(__name__)


class GoneError(NotFoundError):
    """A version was removed while a program read it. It is no OSError, which libraries would take
    for a missing file."""


@dataclass(slots=True)
class _Known:
    """An artifact. Times are monotonic."""

    tree: Tree
    holders: list[Address] = field(default_factory=list)
    round_trips_s: dict[Address, float] = field(default_factory=dict)
    listed_until_s: float = 0.0
    avoided_until_s: BoundedMap[Address, float] = field(
        default_factory=lambda: BoundedMap(4 * HOLDERS_MAX)
    )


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
        """After a fork: the thread that may have taken the lock is gone."""
        self.lock = threading.Lock()


_memory = _Memory()
os.register_at_fork(after_in_child=_memory.unlock)


class _Pool:
    """What the readings of one event loop share: connections, tasks, and HELD_BYTES_MAX."""

    def __init__(self, owner: Clients) -> None:
        self.tasks = Tasks()
        self._owner = owner
        self._clients: BoundedMap[tuple[object, ...], tuple[Clients, float]] = BoundedMap(16)
        self._held: OrderedDict[FileReading, int] = OrderedDict()
        self._held_bytes = 0
        owner.open()
        self.tasks.start(self._keep())

    async def _keep(self) -> Never:
        """The loop refers to this task, so the session is not collected while Python exits."""
        while True:
            await asyncio.sleep(HOLDERS_FOR_S)

    def clients(self, settings: Settings, key: FleetKey) -> Clients:
        """Clients for a fleet. They are made anew now and then, as certificates get renewed."""
        files = settings.tls_ca, settings.tls_cert, settings.tls_key
        kind = key.fingerprint(), settings.profile, settings.signed_requests, *files
        known = self._clients.get(kind)
        if known is None or clocks.monotonic_s() > known[1]:
            known = unopened_clients(settings, key), clocks.monotonic_s() + HOLDERS_FOR_S
            known[0].session = self._owner.session
            self._clients[kind] = known
        return known[0]

    def hold(self, reading: "FileReading", size_bytes: int) -> None:
        """Set how much a file keeps until its next read."""
        self._held_bytes += size_bytes - self._held.pop(reading, 0)
        if size_bytes:
            self._held[reading] = size_bytes
        while size_bytes and self._held_bytes > HELD_BYTES_MAX:
            next(iter(self._held)).forget()


_pools: dict[asyncio.AbstractEventLoop, _Pool] = {}
"""A process has one. After a fork it also keeps that of its parent, which it must not close."""


def _pool_for(located: "Located") -> _Pool:
    loop = asyncio.get_running_loop()
    if loop not in _pools:
        _pools[loop] = _Pool(unopened_clients(located.settings, located.key))
    return _pools[loop]


@dataclass(frozen=True, slots=True)
class Located:
    """An artifact whose name is trusted, and how to reach its fleet."""

    settings: Settings
    key: FleetKey
    reference: Reference
    found: Found
    known: _Known

    @property
    def tree(self) -> Tree:
        return self.known.tree

    @property
    def manifest(self) -> Manifest:
        return self.known.tree.manifest

    async def holders(self) -> list[Address]:
        """Machines to read from: the closest first (strew.client.holders). Without an answer of
        the tracker, the earlier ones."""
        known, trackers = self.known, trackers_of(self.settings, self.reference)
        if clocks.monotonic_s() >= known.listed_until_s:
            known.listed_until_s = clocks.monotonic_s() + HOLDERS_FOR_S
            with suppress(StrewError):
                known.holders = await self._list_holders()
        return [*known.holders, *trackers]

    async def _list_holders(self) -> list[Address]:
        async with connected(self.settings, self.reference) as tracker:
            report = await tracker.swarm(self.found.artifact)
        holders, self.known.round_trips_s = await closest_holders(
            report.nodes, tracker.address.host, self.settings.zone
        )
        return holders

    async def is_gone(self) -> bool:
        """Whether the tracker says that the artifact has no name, and that no machine has it."""
        try:
            async with connected(self.settings, self.reference) as tracker:
                report = await tracker.artifact(self.found.artifact)
        except StrewError as error:
            return isinstance(error, NotFoundError)
        return not report.held and not report.references

    def client(self, address: Address) -> NodeClient:
        """A client of one of the holders."""
        clients = _pool_for(self).clients(self.settings, self.key)
        return clients.at(address, named=address in trackers_of(self.settings, self.reference))


async def locate(settings: Settings, reference: Reference, found: Found | None = None) -> Located:
    """Resolve a reference as a download does, unless it was `found` earlier, and get its manifest.
    Raises StrewError."""
    key = fleet_key(settings, *trackers_of(settings, reference))
    found = found or await find_version(settings, key, reference)
    place = key.fingerprint(), found.artifact
    known = _memory.artifacts.get(place)
    if known is None:
        manifest = await find_manifest(settings, key, reference, found.artifact)
        if manifest.is_provisional:
            raise UsageError(f"{found.shown} is still being read from its source", hint="wait")
        known = _Known(Tree(manifest))
    with _memory.lock:
        _memory.artifacts[place] = known
    return Located(settings, key, reference, found, known)


async def find_on_disk(located: Located, entry_index: int) -> OnDisk | None:
    """Where a regular file is on this machine, unchanged since it was verified."""
    manifest, key = located.manifest, located.key
    downloaded = await in_thread(downloaded_file, located.settings.data, manifest, entry_index)
    if downloaded is not None:
        return downloaded
    nodes = nodes_here(key) or dict.fromkeys(filter(is_local, await located.holders()))
    path = manifest.entries[entry_index].path
    return await place_at(map(located.client, nodes), key, manifest.id, path)


class FileReading:
    """The chunks of one regular file. Only `remembered` may be called outside the event loop."""

    def __init__(self, located: Located, entry_index: int) -> None:
        self._located = located
        self._manifest = located.manifest
        self._entry_index = entry_index
        self._requests: dict[int, asyncio.Task[bytes]] = {}
        chunk_bytes = self._manifest.size_bytes / max(1, self._manifest.chunk_count)
        self._window = RequestWindow(chunk_bytes, AHEAD_BYTES_MAX)
        self._source: Address | None = None
        """The machine that was asked last."""
        self._listing = asyncio.Lock()
        self._run_bytes = 0
        """How much was read in order, up to `_end_bytes`."""
        self._end_bytes = 0

    @cached_property
    def _nodes(self) -> list[Address]:
        return nodes_here(self._located.key)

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
        far_bytes = min(FAR_AHEAD_RATIO * self._run_bytes, 2 * self._window.path_bytes)
        ahead_bytes = min(max(self._run_bytes, far_bytes, next_bytes), AHEAD_BYTES_MAX)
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
        chunk = _memory.chunks.get(digest)
        if chunk is None:
            async with self._window.turn():
                chunk = await self._from_anywhere(index)
        _memory.keep(digest, chunk)
        return chunk

    async def _from_anywhere(self, index: int) -> bytes:
        """Other machines are only listed if the nodes of this one cannot give it."""
        located, began_s = self._located, clocks.monotonic_s()
        while True:
            errors: dict[Address, StrewError] = {}
            if (chunk := await self._from_one(self._nodes, index, errors)) is not None:
                return chunk
            async with self._listing:
                holders = await located.holders()
            for avoids in (True, False):
                chunk = await self._from_one([*holders, *self._nodes], index, errors, avoids=avoids)
                if chunk is not None:
                    return chunk
            for error in errors.values():
                is_refused = isinstance(error, DeniedError) and all(
                    isinstance(other, DeniedError) for other in errors.values()
                )
                if is_refused or isinstance(error, IntegrityError):
                    raise error
            waited_s = clocks.monotonic_s() - began_s
            if waited_s > GONE_AFTER_S and await located.is_gone():
                raise gone(located.found)
            if waited_s > NO_PEER_S:
                raise UnavailableError(
                    f"{located.found.shown}: no node sent a part of it for {NO_PEER_S:.0f} s",
                    hint="'strew status' shows which nodes have it; try again later",
                )
            await asyncio.sleep(RETRY_S)
            located.known.listed_until_s = 0.0

    async def _from_one(
        self,
        addresses: list[Address],
        index: int,
        errors: dict[Address, StrewError],
        *,
        avoids: bool = True,
    ) -> bytes | None:
        """A chunk from the first that sends it; if it `avoids`, from none that failed lately."""
        avoided = self._located.known.avoided_until_s
        for address in addresses:
            if address in errors or (avoids and clocks.monotonic_s() < avoided.get(address, 0.0)):
                continue
            if address != self._source:
                self._source = address
                self._window.set_round_trip(self._located.known.round_trips_s.get(address, 0.0))
            began_s = clocks.monotonic_s()
            try:
                chunk = await self._request(address, index)
            except StrewError as error:
                _log.info("chunk not received", node=str(address), chunk=index, reason=str(error))
                errors[address] = error
                now_s, for_s = clocks.monotonic_s(), HOLDERS_FOR_S
                if isinstance(error, NotFoundError | UnavailableError) and address in self._nodes:
                    for_s = min(for_s, max(RETRY_S, AVOIDED_PER_WAIT * (now_s - began_s)))
                with _memory.lock:
                    avoided[address] = now_s + for_s
            else:
                self._window.on_chunk(len(chunk), began_s, clocks.monotonic_s())
                return chunk
        return None

    async def _request(self, address: Address, index: int) -> bytes:
        manifest, node = self._manifest, self._located.client(address)
        token = self._located.key.read_token(manifest.id)
        try:
            chunk = await node.chunk(manifest, index, token)
        except NotFoundError:  # earlier releases only serve files
            chunk = b"".join([await node.span(manifest, s, token) for s in manifest.spans(index)])
        if digest_of(chunk) != manifest.digest(index):
            raise IntegrityError(
                f"{self._located.found.shown}: chunk {index} from {address} does not match its "
                "digest, and no other node sent it",
                hint="run 'strew verify --repair' there",
            )
        return chunk


def gone(found: Found) -> GoneError:
    """The error for a version that a program has begun to read."""
    return GoneError(
        f"{found.shown}: this version is gone",
        hint="push it again, or let --keep and --keep-for keep more versions",
    )


def _has_failed(request: asyncio.Task[bytes]) -> bool:
    return request.done() and (request.cancelled() or request.exception() is not None)
