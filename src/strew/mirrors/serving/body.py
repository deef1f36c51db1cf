"""Writes the body of one response while its content is still arriving.

Clients give up after some seconds without a byte. So a little is always withheld, and sent in
small pieces while nothing comes. If nothing comes at the start, the first bytes are relayed from
the source for that, and compared with the content later.

The last bytes of a file leave when all of it is verified. If it has a digest, so do the last bytes
of each range: a client may put a file together from ranges. Only a small range, such as the header
of a file, is relayed whole instead.

If the cache has no space or fails, the body goes on from the source.

A container runtime verifies what it gets. Unless it downloads the layer from its start, each range
that the fleet cannot serve at once is relayed, whatever its size and place.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import aclosing

from aiohttp import hdrs, web
from blake3 import blake3

from strew.api.formats.mirror_values import SourceRecord
from strew.api.handlers.files import ByteRange
from strew.errors import InputChangedError, IntegrityError, StrewError
from strew.mirrors.engine.content import Content, Verdict
from strew.mirrors.engine.originals import description_of
from strew.mirrors.serving.relaying import NOT_CACHED, log_not_cached, read_part
from strew.mirrors.serving.resumes import Sent
from strew.mirrors.sources.http.web import Location
from strew.mirrors.sources.reading.retries import ONCE
from strew.tasks import Tasks

WITHHELD_BYTES = 64 << 10
"""The bytes that a response holds back. Lower: shorter pauses of the source are bridged; higher:
small clients wait longer for them."""

KEEP_ALIVE_S, KEEP_ALIVE_PARTS = 1.0, 1024
"""After each such time without data, one of this many parts of what is withheld is sent, at least a
byte: that lasts for about an hour. huggingface_hub gives up after 10 s."""

FIRST_BYTES = 8 << 10
"""The bytes that are relayed for a response that has nothing to send yet."""

RANGE_AFTER_S, FIRST_AFTER_S = 0.3, 5.0
"""How long the fleet has before anything is relayed: for a range, and for the start of a file.
Lower: more nodes make a request of their own; higher: clients time out."""

SMALL_RANGE_BYTES_MAX = 256 << 10
"""A range up to this size is relayed whole. The size is below the segments of parallel downloaders,
which would have the source send a file twice."""

RELAYED_BYTES_MAX = 4 << 20
"""The most bytes that are relayed in small ranges of one content. Later ranges wait for the
fleet."""

RELAYED_WITHIN_S = 6.0
"""The timeout for relaying. What the source has not sent by then comes from the fleet."""


class Body:
    """Sends the `part` of a content, whose end is -1 if the size is unknown. `record` is what the
    headers said. It keeps `sent` up to date."""

    def __init__(
        self,
        request: web.Request,
        response: web.StreamResponse,
        content: Content,
        location: Location,
        record: SourceRecord,
        part: ByteRange,
        sent: Sent,
    ) -> None:
        self._request, self._response, self._sent = request, response, sent
        self._content, self._location = content, location
        self._record, self._size_bytes = record, record.size_bytes
        self._has_digest = bool(location.expected.digest or description_of(record).sha256)
        self._first, self._end = part.first, None if part.end < 0 else part.end
        self._offset = part.first
        """The offset of the first byte that is withheld."""
        self._withheld = b""
        self._taken = None if content.is_stored or location.is_for_runtimes else blake3()
        """Hashes what is sent or withheld, as long as the cache may fail."""
        self._relayed = b""
        """What came from the source, and was not compared with the content yet."""

    async def send(self) -> None:
        """Write the whole body. Raises StrewError if the content is wrong or cannot be had, and
        OSError if the client is gone."""
        try:
            await self._send_while(self._fill(), self._content.raise_if_failed)
        except (IntegrityError, InputChangedError):
            raise
        except StrewError as error:
            if self._end is not None and self._location.is_for_runtimes:
                self._withheld = b""
                await self._add_from_registry(self._end)  # podman does not resume a download
            elif isinstance(error, NOT_CACHED) and self._taken is not None:
                log_not_cached(self._location, error)
                taken, self._taken = self._taken.digest(), None
                await self._send_while(self._fill_from_source(taken), lambda: None)
            else:
                raise
        await self._write(len(self._withheld))

    @property
    def _next(self) -> int:
        """The offset of the first byte that is neither sent nor withheld."""
        return self._offset + len(self._withheld)

    async def _send_while(
        self, fill: Coroutine[None, None, None], check: Callable[[], None]
    ) -> None:
        async with Tasks() as tasks:
            filling = tasks.submit(fill)
            await self._keep_alive(filling, check)
            filling.result()

    async def _keep_alive(self, filling: asyncio.Task[None], check: Callable[[], None]) -> None:
        """Send a little of what is withheld while nothing else is sent, until `filling` ends."""
        offset = self._offset
        while not (await asyncio.wait({filling}, timeout=KEEP_ALIVE_S / 2))[0]:
            check()
            transport = self._request.transport
            if transport is None or transport.is_closing():
                raise ConnectionResetError("the client has disconnected")
            before, offset = offset, self._offset
            if offset == before and not transport.get_write_buffer_size():
                count = len(self._withheld) // KEEP_ALIVE_PARTS or 1
                await self._write(min(len(self._withheld) - 1, count))

    async def _fill(self) -> None:
        """Send all but what is withheld, and return when that may follow."""
        content, is_last = self._content, self._end in (None, self._size_bytes)
        if self._end is not None and await self._relay_range(self._end):
            return
        first = self._next - len(self._relayed)
        async with aclosing(content.read(first, self._end)) as pieces:
            piece = await self._first_piece(anext(pieces, b""))
            while piece:
                await self._add(self._compared(piece))
                piece = await anext(pieces, b"")
        if self._relayed:
            raise self._mismatch()
        if is_last or self._has_digest:
            await content.verified()
            if self._size_bytes not in (None, (await content.described()).size_bytes):
                raise InputChangedError("the content has another size than was announced")

    async def _fill_from_source(self, taken: bytes) -> None:
        """Like `_fill`, without the cache. The bytes so far, whose digest is `taken`, may have come
        from peers and were not verified. So they are read again, and compared."""
        record, left_bytes, repeated = self._content.record, self._next - self._first, blake3()
        source = self._location.source(description_of(record) if record is not None else None)
        part = ByteRange(self._first, -1 if self._end is None else self._end)
        reading = read_part(source, self._location, description_of(self._record), part)
        try:
            async with aclosing(source), aclosing(reading) as pieces:
                async for piece in pieces:
                    count = min(left_bytes, len(piece))
                    repeated.update(piece[:count])
                    left_bytes -= count
                    if count and not left_bytes and repeated.digest() != taken:
                        raise self._mismatch()
                    await self._add(piece[count:])
        except IntegrityError:
            self._sent.verdict = Verdict(is_wrong=True)
            raise
        finally:
            if left_bytes:  # a relayed range must not complete bytes that nobody has compared
                self._sent.verdict = Verdict(is_wrong=True)
        if left_bytes or self._end not in (None, self._next):
            raise self._mismatch()

    async def _relay_range(self, end: int) -> bool:
        """Relay a range that the fleet cannot serve in time, if that is allowed. Returns whether
        the source has given all of it."""
        content, is_last = self._content, end == self._size_bytes
        is_whole = is_last and not self._first
        if is_whole or content.is_verified:
            return False
        if self._location.is_for_runtimes:
            if not self._sent.is_download and await self._is_late(self._first if is_last else None):
                await self._relay_until_verified(end)
        elif (
            self._is_small(end)
            and not (is_last and self._has_digest)
            and await self._is_late(None if is_last or self._has_digest else end - 1)
        ):
            content.relayed_bytes += end - self._first
            await self._relay(end)
        return self._next == end

    def _is_small(self, end: int) -> bool:
        """Whether the client has named the end of a small range, and has not had too many."""
        is_open = self._request.headers.get(hdrs.RANGE, "-").rstrip().endswith("-")
        left_bytes = RELAYED_BYTES_MAX - self._content.relayed_bytes
        return not is_open and end - self._first <= min(SMALL_RANGE_BYTES_MAX, left_bytes)

    async def _is_late(self, offset: int | None) -> bool:
        """Whether the byte at this offset is not here in time; for None, the verified content."""
        try:
            async with asyncio.timeout(RANGE_AFTER_S):
                if offset is None:
                    await self._content.verified()
                else:
                    async with aclosing(self._content.read(offset, offset + 1)) as pieces:
                        await anext(pieces, None)
        except TimeoutError:
            return True
        return False

    async def _relay_until_verified(self, end: int) -> None:
        """Pass on the registry's bytes until it fails or has sent all, or the fleet has them."""
        async with Tasks() as tasks:
            racing = {
                tasks.submit(self._add_from_registry(end)),
                tasks.submit(self._content.verified()),
            }
            for ended in (await asyncio.wait(racing, return_when=asyncio.FIRST_COMPLETED))[0]:
                with contextlib.suppress(StrewError):  # `_fill` goes on with the content
                    ended.result()

    async def _add_from_registry(self, end: int) -> None:
        async with (
            aclosing(self._location.source()) as source,
            aclosing(source.read_range(self._next, end, ONCE)) as pieces,
        ):
            async for piece in pieces:
                await self._add(piece)

    async def _first_piece(self, coming: Awaitable[bytes]) -> bytes:
        """Wait for the first piece, and relay the first bytes if that takes long."""
        if self._relayed or self._content.is_stored or self._location.is_for_runtimes:
            return await coming

        async def relay_later() -> None:
            await asyncio.sleep(RANGE_AFTER_S if self._first else FIRST_AFTER_S)
            end = self._first + FIRST_BYTES
            with contextlib.suppress(OSError):  # `_keep_alive` notices that the client is gone
                await self._relay(end if self._end is None else min(end, self._end))

        async with Tasks() as tasks:
            tasks.start(relay_later())
            return await coming

    async def _relay(self, end: int) -> None:
        """Pass on bytes from the source itself, as many as it gives in time."""
        record = self._content.record
        source = self._location.source(description_of(record) if record is not None else None)
        with contextlib.suppress(StrewError, TimeoutError):
            async with (
                asyncio.timeout(RELAYED_WITHIN_S),
                aclosing(source),
                aclosing(source.read_range(self._first, end, ONCE)) as pieces,
            ):
                async for piece in pieces:
                    self._relayed += piece
                    await self._add(piece)

    def _compared(self, piece: bytes) -> bytes:
        """What a piece has beyond the relayed bytes. Raises IntegrityError if it differs from
        them."""
        count = min(len(self._relayed), len(piece))
        if self._relayed[:count] != piece[:count]:
            raise self._mismatch()
        self._relayed = self._relayed[count:]
        return piece[count:]

    def _mismatch(self) -> IntegrityError:
        self._sent.verdict = Verdict(is_wrong=True)
        return IntegrityError("the source sent other bytes than the fleet has")

    async def _add(self, piece: bytes) -> None:
        if self._taken is not None:
            self._taken.update(piece)
        self._withheld += piece
        await self._write(len(self._withheld) - WITHHELD_BYTES)

    async def _write(self, count: int) -> None:
        if count > 0:
            piece, self._withheld = memoryview(self._withheld)[:count], self._withheld[count:]
            self._offset += count
            self._sent.end_bytes = max(self._sent.end_bytes, self._offset)
            await self._response.write(piece)
