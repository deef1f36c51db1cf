"""Files of artifacts over HTTP: Range, strong ETag, for curl, aria2 and browsers.

The gate checks the caller's credential, or the `token` in the query that `strew show --url` prints.
A part that is not here yet is answered with 503 and Retry-After. The Python API also asks
for whole chunks, and for the place of a file on the disk: see CHUNK and PLACE in
strew.api.formats.values. What is being read is held, so that the next push does not cut a download.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Iterator,
    Sequence,
)
from itertools import zip_longest
from typing import NamedTuple
from urllib.parse import quote

import msgspec
from aiohttp import hdrs, web

from strew.api.formats import places
from strew.api.formats.problem import HttpRefusal
from strew.api.formats.values import (
    BASE,
    CHUNK,
    FURTHER,
    FURTHER_MAX,
    LENGTHS,
    PACK,
    PLACE,
)
from strew.api.server.gate import Handler, may_also_read
from strew.api.server.responses import condition_status
from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId, parse_artifact_id
from strew.content.manifest import Manifest
from strew.errors import NotFoundError, StrewError, UnavailableError, UsageError
from strew.net.encryption.scratch import PIECE_BYTES
from strew.net.encryption.secured import SecuredTransport
from strew.net.sockets.limits import ByteRate
from strew.protocol.addresses import is_same_machine
from strew.regexes import regex
from strew.store.cache.records import KeptRecord
from strew.store.disk import DiskStore
from strew.store.system.identity import Identity, stamp_of
from strew.store.system.posix import as_disk_errors
from strew.tasks import in_thread

SEND_BYTES_MAX = 1 << 20
"""The most bytes for one call of sendfile, so that a rate limit is kept."""

PART_WITHIN_S = 60.0
"""Timeout for sending up to 1 MiB (17 kB/s). Slower clients are disconnected and can resume: they
occupy a connection and keep the file open. Lower: clients on slow links have to resume often."""

RETRY_AFTER_S = 2

ARRIVAL_S = 10.0
"""How long a program on this machine waits for a chunk, before it is told to ask elsewhere."""

FAR_CHUNKS, FAR_ARRIVAL_S = 16, 1.0
"""`FAR_ARRIVAL_S` replaces `ARRIVAL_S` for a chunk before which more than `FAR_CHUNKS` are missing.
Pull requests it at once, but push keeps to the order of the file."""

_BINARY = {"Content-Type": "application/octet-stream", "Cache-Control": "no-store"}

Records = Callable[
    [Manifest, Sequence[int], int, ArtifactId | None], Awaitable[list[KeptRecord | None]]
]
"""Packs chunks for a reader with a rate and a base (strew.agent.packs.answers)."""


class FileHandlers:
    """GET and HEAD of /files/{id}/{path}."""

    def __init__(
        self,
        store: DiskStore,
        uplink: ByteRate,
        arrival: Callable[[ArtifactId, int], Awaitable[None]],
        reading: Callable[[ArtifactId, str, float], contextlib.AbstractContextManager[None]],
        records: Records,
    ) -> None:
        """`arrival` waits for the byte at an offset of a running download. `reading` holds an
        artifact for a response to an address, and is told which share of it that has."""
        self._records = records
        self._reading = reading
        self._arrival = arrival
        self._store = store
        self._uplink = uplink

    def handlers(self) -> dict[str, Handler]:
        """The handlers, by their `op` in strew.security.access.routes."""
        return {"files": self.get}

    async def get(self, request: web.Request) -> web.StreamResponse:
        """Serve a whole file or the one range that was asked for (RFC 9110, section 14)."""
        artifact = parse_artifact_id(request.match_info["id"])
        manifest = await in_thread(self._store.manifest, artifact)  # it may have 64 MiB
        path = request.match_info["path"]
        if CHUNK in request.query and not path:
            return await self._chunk(request, manifest)
        if PLACE in request.query and request.method == hdrs.METH_HEAD:
            if not path and (source := await in_thread(self._source, manifest)):
                return web.Response(headers=_BINARY | {places.SOURCE_HEADER: source})
            if _is_local(request):
                place = await in_thread(self._place, manifest, path)
                return web.Response(headers=_BINARY | {places.HEADER: place})
        number = _entry_of(manifest, path)
        size_bytes = manifest.entries[number].size_bytes
        etag = f"{artifact[7:39]}-{number}"
        response = web.StreamResponse(
            headers={
                hdrs.ACCEPT_RANGES: "bytes",
                hdrs.CACHE_CONTROL: "private",  # the token may be in the address
                hdrs.ETAG: f'"{etag}"',
                hdrs.CONTENT_TYPE: "application/octet-stream",
                "X-Content-Type-Options": "nosniff",
            }
        )
        status = condition_status(request, etag)
        if status is not None:
            response.set_status(status)
            await response.prepare(request)
            return response
        is_same = request.headers.get(hdrs.IF_RANGE, f'"{etag}"') == f'"{etag}"'
        first, end = answer_range(request, response, size_bytes, has_ranges=is_same)
        pieces = list(manifest.pieces_of(number, first, end))
        if not self._here(artifact, manifest, pieces):
            raise _not_here()
        await self._respond(request, response, manifest, pieces)
        return response

    async def _respond(
        self,
        request: web.Request,
        response: web.StreamResponse,
        manifest: Manifest,
        pieces: list[tuple[int | None, int]],
        records: Sequence[KeptRecord | None] = (),
    ) -> None:
        """Send the headers, and these pieces of the artifact's stream while it is held. A piece
        that has a record is sent as that."""
        if request.method == hdrs.METH_HEAD:
            await response.prepare(request)
            return
        data_bytes = sum(length for offset, length in pieces if offset is not None)
        share = data_bytes / manifest.size_bytes if manifest.size_bytes else 1.0
        with self._reading(manifest.id, str(request.remote), share):
            await response.prepare(request)
            for (offset, length), record in zip_longest(pieces, records):
                if record is not None:
                    await self._send_spans(request, response, record.spans)
                elif offset is None:
                    await self._send_zeros(request, response, length)
                else:
                    await self._send(request, response, manifest, offset, length)

    async def _chunk(self, request: web.Request, manifest: Manifest) -> web.StreamResponse:
        index, artifact = _index_in(request.query[CHUNK], manifest), manifest.id
        further = [_index_in(text, manifest) for text in request.query.getall(FURTHER, [])]
        if index not in (have := self._store.bitfield(artifact)):
            if not _is_local(request):
                raise _not_here()
            try:
                async with asyncio.timeout(arrival_s(have, index)):
                    await self._arrival(artifact, manifest.offset(index))
            except (TimeoutError, StrewError):
                raise _not_here() from None
        self._store.reader(artifact, index).close()  # a damaged chunk is refused before the headers
        response, indexes = web.StreamResponse(headers=_BINARY), [index]
        with contextlib.suppress(NotFoundError):
            for other in further[:FURTHER_MAX]:
                self._store.reader(artifact, other).close()
                indexes.append(other)
        lengths = [manifest.length(each) for each in indexes]
        pieces: list[tuple[int | None, int]] = [
            (manifest.offset(each), manifest.length(each)) for each in indexes
        ]
        records = await self._packed(request, manifest, indexes)
        if any(records):
            lengths = [r.length_bytes if r else n for r, n in zip(records, lengths, strict=True)]
            response.headers[LENGTHS] = ",".join(map(str, lengths))
        response.content_length = sum(lengths)
        await self._respond(request, response, manifest, pieces, records)
        return response

    async def _packed(
        self, request: web.Request, manifest: Manifest, indexes: list[int]
    ) -> list[KeptRecord | None]:
        """The records of chunks, if the request takes any. A base that the caller may not read
        is ignored. Raises UsageError if the rate is not a number."""
        query = request.query
        if (rate := query.get(PACK)) is None:
            return []
        if not _is_number(rate):
            raise UsageError(
                f"{PACK}={rate[:20]!a} is not a rate", hint="give whole bytes per second, or 0"
            )
        base = parse_artifact_id(query[BASE]) if BASE in query else None
        if base is not None and not may_also_read(request, base):
            base = None
        return await self._records(manifest, indexes, _position(rate), base)

    def _source(self, manifest: Manifest) -> str:
        """The value of places.SOURCE_HEADER; empty unless this process shares a user's files."""
        stored = self._store.find(manifest.id)
        if stored and stored.kind == "external" and stored.path:
            with as_disk_errors("read", stored.path), contextlib.suppress(FileNotFoundError):
                identity = Identity.of(stored.path).with_hashed_path()
                stamp = stamp_of(stored.path, manifest.entries)
                return msgspec.json.encode((identity, stamp)).decode()
        return ""

    def _place(self, manifest: Manifest, path: str) -> str:
        """The value of places.HEADER. Raises NotFoundError."""
        stored, status = self._store.find(manifest.id), None
        if stored and stored.state == "complete" and stored.path and not stored.replaced:
            place = stored.path / path if manifest.is_tree else stored.path
            if path:
                status = self._store.intact_file(manifest.id, _entry_of(manifest, path))
            elif stored.kind == "installed":
                with contextlib.suppress(OSError):
                    status = place.lstat()
            if status is not None:
                signature = places.signature_text(places.signature_of(status))
                return f"{quote(os.fsencode(place))} {signature}"
        raise NotFoundError(f"{path or manifest.name!r} is not on this disk as it was published")

    def _here(
        self, artifact: ArtifactId, manifest: Manifest, pieces: list[tuple[int | None, int]]
    ) -> bool:
        have = self._store.bitfield(artifact)
        return all(
            index in have
            for offset, length in pieces
            if offset is not None
            for index in manifest.chunks_of(offset, length)
        )

    async def _send_zeros(
        self, request: web.Request, response: web.StreamResponse, length: int
    ) -> None:
        """Send a hole of a sparse file."""
        while length > 0:
            await _wait_for_rate_limit(self._uplink)
            part = min(length, PIECE_BYTES)
            async with _unless_stalled(request):
                await response.write(bytes(part))
            self._uplink.take(part)
            length -= part

    async def _send(
        self,
        request: web.Request,
        response: web.StreamResponse,
        manifest: Manifest,
        offset: int,
        length: int,
    ) -> None:
        """Send bytes of the artifact's stream from the store's files."""
        for index in manifest.chunks_of(offset, length):
            begin = manifest.offset(index)
            low = max(offset - begin, 0)
            high = min(offset + length - begin, manifest.length(index))
            with self._store.reader(manifest.id, index) as reader:
                await self._send_spans(request, response, _cut(reader.spans, low, high))

    async def _send_spans(
        self,
        request: web.Request,
        response: web.StreamResponse,
        spans: Iterable[tuple[int, int, int]],
    ) -> None:
        """Send parts of open files within the rate limit."""
        transport, bucket = request.transport, self._uplink
        if transport is None:
            raise ConnectionResetError("the client has gone")
        for fd, offset, count in spans:
            done = 0
            while done < count:
                await _wait_for_rate_limit(bucket)
                part = min(count - done, bucket.quantum_bytes if bucket.limited else SEND_BYTES_MAX)
                async with _unless_stalled(request):
                    sent = await _send_part(transport, response, fd, offset + done, part)
                if sent == 0:
                    raise ConnectionResetError("the file became shorter")
                bucket.take(sent)
                done += sent


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdigit()


def _index_in(text: str, manifest: Manifest) -> int:
    index = _position(text) if _is_number(text) else POSITION_MAX
    if index >= manifest.chunk_count or manifest.is_provisional:
        raise NotFoundError(f"this artifact has no chunk {text[:20]!a}")
    return index


def arrival_s(have: Bitfield, index: int) -> float:
    """How long to wait for a chunk that is missing."""
    missing_before = index - (have.bits & (1 << index) - 1).bit_count()
    return FAR_ARRIVAL_S if missing_before > FAR_CHUNKS else ARRIVAL_S


def _not_here() -> HttpRefusal:
    return HttpRefusal(
        503,
        UnavailableError.code,
        "this part of the file is not here yet",
        "wait as Retry-After says",
        {hdrs.RETRY_AFTER: str(RETRY_AFTER_S)},
    )


def _is_local(request: web.Request) -> bool:
    reached = request.get_extra_info("sockname")
    return reached is not None and is_same_machine(str(request.remote), reached[0])


@contextlib.asynccontextmanager
async def _unless_stalled(request: web.Request) -> AsyncIterator[None]:
    """Disconnect a client that does not take a part in time, and raise ConnectionResetError."""
    try:
        async with asyncio.timeout(PART_WITHIN_S):
            yield
    except TimeoutError:
        if request.transport is not None:
            request.transport.abort()
        raise ConnectionResetError("the client stopped reading") from None


async def _send_part(
    transport: asyncio.Transport, response: web.StreamResponse, fd: int, offset: int, count: int
) -> int:
    """Send some bytes of a file with sendfile, or through this process if they must be
    encrypted. Raises ConnectionResetError if the client has gone."""
    if transport.is_closing():  # sendfile would raise RuntimeError
        raise ConnectionResetError("the client has gone")
    if isinstance(transport, SecuredTransport):
        data = os.pread(fd, min(count, PIECE_BYTES), offset)
        await response.write(data)
        return len(data)
    with os.fdopen(os.dup(fd), "rb", buffering=0) as file:
        return await asyncio.get_running_loop().sendfile(transport, file, offset, count)


async def _wait_for_rate_limit(bucket: ByteRate) -> None:
    """Wait until the rate limit allows another piece."""
    while True:
        wait_s = bucket.wait_s()
        if wait_s <= 0:
            return
        await asyncio.sleep(wait_s)


def _cut(spans: list[tuple[int, int, int]], low: int, high: int) -> Iterator[tuple[int, int, int]]:
    """The parts of `spans` that contain bytes low..high of the chunk."""
    position = 0
    for fd, offset, length in spans:
        first, end = max(low, position), min(high, position + length)
        if first < end:
            yield fd, offset + first - position, end - first
        position += length


def _entry_of(manifest: Manifest, path: str) -> int:
    """The number of the regular file of this path."""
    with contextlib.suppress(KeyError):
        number = manifest.find(path)
        if manifest.entries[number].kind == "hard":
            number = manifest.find(manifest.entries[number].target)
        if manifest.entries[number].kind == "file":
            return number
    raise NotFoundError(f"{path!r} is not a file of this artifact", hint="see `strew show`")


_ONE_RANGE = regex(r"bytes=[ \t]*([0-9]*)-([0-9]*)[ \t]*", re.ASCII | re.IGNORECASE)

DIGITS_MAX = 18
"""The most digits of a position, which is more than any file needs. Python refuses to parse numbers
of more than 4300 digits."""

POSITION_MAX = 10**DIGITS_MAX
"""The value of longer numbers: beyond the end of any file."""


class ByteRange(NamedTuple):
    """Bytes `first` up to but without `end` of a file."""

    first: int
    end: int

    @property
    def empty(self) -> bool:
        """Whether the file has no byte that was asked for: to be answered by 416."""
        return self.first >= self.end


def answer_range(
    request: web.Request, response: web.StreamResponse, size_bytes: int, *, has_ranges: bool
) -> ByteRange:
    """The part of a file to send, for which this sets the status and the length of `response`. It
    is the whole file unless the answer `has_ranges`, which is False if If-Range does not match."""
    part = None
    if request.method == hdrs.METH_GET and has_ranges:  # only GET defines ranges
        part = part_asked_for(request.headers.get(hdrs.RANGE, ""), size_bytes)
    if part is None:
        part = ByteRange(0, size_bytes)
    elif part.empty:
        response.set_status(416)
        response.headers[hdrs.CONTENT_RANGE] = f"bytes */{size_bytes}"
        part = ByteRange(0, 0)
    else:
        response.set_status(206)
        response.headers[hdrs.CONTENT_RANGE] = f"bytes {part.first}-{part.end - 1}/{size_bytes}"
    response.content_length = part.end - part.first
    return part


def part_asked_for(header: str, size_bytes: int) -> ByteRange | None:
    """The part of a file of `size_bytes` that a Range header asks for; None if it is to be ignored.

    A part that is not empty lies within the file.
    """
    found = _ONE_RANGE.fullmatch(header)
    if found is None or not (found[1] or found[2]):
        return None
    if not found[1]:
        return ByteRange(max(size_bytes - _position(found[2]), 0), size_bytes)
    first = _position(found[1])
    if not found[2]:
        return ByteRange(first, size_bytes)
    last = _position(found[2])
    return ByteRange(first, min(last + 1, size_bytes)) if first <= last else None


def _position(text: str) -> int:
    digits = text.lstrip("0")
    return int(digits or "0") if len(digits) <= DIGITS_MAX else POSITION_MAX
