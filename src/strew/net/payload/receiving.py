"""Receives chunks on a data connection: payload is read directly into pooled buffers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Protocol

from strew.errors import ProtocolError, UnavailableError
from strew.net.encryption.scratch import scratch, slice_memory
from strew.net.encryption.slice_cipher import TAG_BYTES, SliceDecryptor
from strew.net.payload.progress import StallCheck
from strew.net.payload.window import Window
from strew.net.sockets.limits import ByteRate
from strew.protocol.codec import (
    CHUNK_HEADER_BYTES,
    INTERLEAVED_MAX,
    SLICE_BYTES_MAX,
    SLOW_RUN_S,
    TYPE_BATCHES,
    TYPE_BREAK,
    TYPE_CHUNK,
    ChunkHeader,
    unpack_chunk_header,
)
from strew.protocol.messages import PeerFault, Role

BUFFERS_MAX = 40
"""Slices in memory at once, at most 60 MiB: one for each of 24 neighbours, and some being written.
A connection without a buffer is not read, so that TCP stops the peer, at most for
`STANDS_STILL_S`."""

KEPT_MAX = 16
"""Buffers kept while nothing arrives, at most 24 MiB. Smaller pools keep proportionally fewer."""


class SliceBuffer:
    """A buffer of the pool. Whoever gets one must `release` it."""

    __slots__ = ("_pool", "view")

    def __init__(self, pool: BufferPool) -> None:
        self.view = slice_memory(pool.slice_bytes_max)
        self._pool = pool

    def release(self) -> None:
        self._pool.put_back(self)

    def exchange(self) -> memoryview:
        """Take other memory to decrypt into, and return the old one. The thread encrypts into that
        next, while it is still in the processor's cache."""
        self.view, scratch.encrypted = scratch.encrypted, self.view
        return scratch.encrypted


class BufferPool:
    """At most `limit` slice buffers. Connections that find none free wait in turn.

    Small chunks use little memory, as only the written pages of a buffer exist.
    """

    def __init__(
        self,
        limit: int = BUFFERS_MAX,
        rate_bytes_per_s: float | None = None,
        slice_bytes_max: int = SLICE_BYTES_MAX,
    ) -> None:
        """`rate_bytes_per_s` is the download limit of the connections that use the pool."""
        self.progress = StallCheck(None if rate_bytes_per_s is None else rate_bytes_per_s / limit)
        self.limit = limit
        self.slice_bytes_max = slice_bytes_max
        self._kept_max = -(-KEPT_MAX * limit // BUFFERS_MAX)
        self._free: list[SliceBuffer] = []
        self._made = 0
        self._waiting: list[Callable[[], None]] = []

    @property
    def wanted(self) -> bool:
        """Whether a connection waits for a buffer."""
        return bool(self._waiting)

    @property
    def in_use(self) -> int:
        """Number of slices being received or written."""
        return self._made - len(self._free)

    def take(self) -> SliceBuffer | None:
        """A buffer, or None if all are in use."""
        if self._free:
            return self._free.pop()
        if self._made < self.limit:
            self._made += 1
            return SliceBuffer(self)
        self.progress.on_shortage()
        return None

    def put_back(self, buffer: SliceBuffer) -> None:
        if len(self._free) >= self._kept_max and not self._waiting:
            self._made -= 1
            return
        self._free.append(buffer)
        if self._waiting:
            self._waiting.pop(0)()

    def free_unused(self) -> None:
        """Give the memory of all unused buffers back."""
        self._made -= len(self._free)
        self._free.clear()

    def when_free(self, call: Callable[[], None]) -> None:
        """Call `call` when a buffer is released; it must `take` it, and may find it gone."""
        self._waiting.append(call)

    def forget(self, call: Callable[[], None]) -> None:
        if call in self._waiting:
            self._waiting.remove(call)


class ChunkSink(Protocol):
    """Receives the chunks of a data connection."""

    def chunk_begins(self, header: ChunkHeader) -> bool:
        """Called with the first slice's header. Returns whether to keep the chunk. A ProtocolError
        closes the connection."""

    def on_slice(self, header: ChunkHeader, buffer: SliceBuffer) -> None:
        """A complete slice is in the buffer, which now belongs to the sink. It may also be a frame
        of batches, for which no chunk has begun."""

    def chunk_broken(self, header: ChunkHeader) -> None:
        """The sender ended a chunk before all of it was sent."""

    def data_lost(self, reason: str, fault: PeerFault) -> None:
        """The connection was lost, or closed for a protocol error. Called once."""


class ChunkReceiver(asyncio.BufferedProtocol):
    """The reading side of a data connection."""

    def __init__(
        self,
        pool: BufferPool,
        bucket: ByteRate,
        sink: ChunkSink,
        window: Window | None = None,
        decryptor: SliceDecryptor | None = None,
    ) -> None:
        self._decryptor = decryptor
        self._tag_bytes = TAG_BYTES if decryptor is not None else 0
        """What follows each header and each slice."""
        self._head_bytes = CHUNK_HEADER_BYTES + self._tag_bytes
        self._window = window
        self._loop = asyncio.get_running_loop()
        self._pool = pool
        self._bucket = bucket
        self._sink = sink
        self._transport: asyncio.Transport | None = None
        self._head = bytearray(self._head_bytes)
        self._head_view = memoryview(self._head)
        self._discarded: memoryview | None = None
        """Receives the payload of unwanted chunks."""
        self._header: ChunkHeader | None = None
        """The slice being received."""
        self._unfinished: dict[int, tuple[ChunkHeader, bool]] = {}
        """By swarm: the last slice of a chunk that has more slices, and whether it is wanted."""
        self._wanted = False
        self._buffer: SliceBuffer | None = None
        self._filled = 0
        self._paused = False
        self._timer: asyncio.TimerHandle | None = None
        self._ended = False
        self._early = b""
        """Data received with the handshake, while reading is paused."""
        self.received_bytes = 0
        self.held_back_until_s = 0.0
        """Until this time the sender is slow on purpose (strew.net.links.pacing)."""
        self.is_finished = False
        """Whether the peer has closed the connection in good order, between two chunks."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._loop = asyncio.get_running_loop()
        self._transport = transport
        self._pool.progress.watch(self)

    @property
    def is_between_chunks(self) -> bool:
        return self._header is None and not self._unfinished

    @property
    def is_under_way(self) -> bool:
        """Whether a chunk is incomplete, this node is ready to read it, and no pace holds it
        back."""
        is_held_back = self._loop.time() < self.held_back_until_s
        # the next slice of a stream may not have reached its sender either
        is_begun = any(header.role != Role.STREAMED for header, _ in self._unfinished.values())
        return (is_begun or self._header is not None) and not (self._paused or is_held_back)

    @property
    def arrived_bytes(self) -> int:
        """Bytes received, and those that wait in the kernel."""
        return self.received_bytes + (self._window.unread_bytes if self._window else 0)

    def close_as_too_slow(self) -> None:
        """Close the connection of a peer that uses a buffer and sends almost nothing."""
        self._end("peer sends chunks too slowly", PeerFault.TOO_SLOW)

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_finished = exc is None and self.is_between_chunks and not self._filled
        self._end(f"data connection: {exc}" if exc else "peer closed the data connection")

    def feed(self, data: bytes) -> None:
        """Process data that was received with the handshake."""
        while data and not (self._paused or self._ended):
            target = self.get_buffer(len(data))
            count = min(len(target), len(data))
            target[:count] = data[:count]
            data = data[count:]
            self.buffer_updated(count)
        self._early = data

    # --- hot path: called two or three times per slice -------------------------------------------

    def get_buffer(self, sizehint: int) -> memoryview:
        header = self._header
        if header is None:
            return self._head_view[self._filled :]
        if self._buffer is not None:
            end = header.slice_bytes + self._tag_bytes + self._head_bytes
            if self._bucket.limited:
                end = min(end, self._filled + self._bucket.quantum_bytes)
            return self._buffer.view[self._filled : end]
        if self._discarded is None:
            self._discarded = memoryview(bytearray(64 << 10))
        return self._discarded[: header.slice_bytes + self._tag_bytes - self._filled]

    def buffer_updated(self, nbytes: int) -> None:
        self._filled += nbytes
        self.received_bytes += nbytes
        header = self._header
        if header is None:
            if self._filled == self._head_bytes:
                self._filled = 0
                self._header_complete()
                self._expect_rest()
            return
        self._bucket.take(nbytes)
        if self._filled >= header.slice_bytes + self._tag_bytes:
            self._slice_complete(header)
        elif header.further and self._filled < header.slice_bytes:
            self._split_if_slow(header)
        self._expect_rest()
        if self._bucket.limited:
            wait_s = self._bucket.wait_s()
            if wait_s > 0:
                self.pause()
                self._timer = self._loop.call_later(wait_s, self.resume)

    def _expect_rest(self) -> None:
        if self._window is not None and not self._ended:
            header = self._header
            end = header.slice_bytes + self._tag_bytes if header is not None else 0
            self._window.expect(end - self._filled)

    def _slice_complete(self, header: ChunkHeader) -> None:
        """Give a complete slice to the sink, if it is wanted. The buffer may also contain the next
        header, or the beginning of it."""
        end = header.slice_bytes + self._tag_bytes
        beyond = self._filled - end
        self._header = None
        self._filled = beyond
        buffer, self._buffer = self._buffer, None
        if buffer is not None:
            if beyond:
                self._head[:beyond] = buffer.view[end : end + beyond]
            if self._decryptor is not None:
                encrypted = buffer.exchange()
                try:
                    self._decryptor.decrypt_rest(encrypted[:end], buffer.view)
                except UnavailableError as error:
                    buffer.release()
                    self._end(error.message)
                    return
            self._sink.on_slice(header, buffer)
        if beyond == self._head_bytes and not self._ended:
            self._filled = 0
            self._header_complete()

    def _split_if_slow(self, header: ChunkHeader) -> None:
        """Give the sink what has come of a slice of a run, if the download limit makes that slow.
        Megabytes of runs may have been in the kernel's buffers when the limit fell. The tag of an
        encrypted slice is still to come, but no chunk is stored without its digest."""
        rate, buffer, filled = self._bucket.rate_bytes_per_s, self._buffer, self._filled
        if rate is None or buffer is None or filled < rate * SLOW_RUN_S:
            return
        next_buffer = self._pool.take()
        if next_buffer is not None:
            offset, rest_bytes = header.offset + filled, header.slice_bytes - filled
            self._header = header._replace(offset=offset, slice_bytes=rest_bytes)
            self._buffer, self._filled = next_buffer, 0
            if self._decryptor is not None:
                encrypted = buffer.exchange()
                self._decryptor.decrypt_part(encrypted[:filled], buffer.view)
            self._sink.on_slice(header._replace(slice_bytes=filled), buffer)

    def _read_header(self) -> ChunkHeader:
        """Parse the received header, after decrypting it if it is encrypted. Raises ProtocolError
        and UnavailableError."""
        if self._decryptor is None:
            return unpack_chunk_header(self._head)
        header = unpack_chunk_header(self._decryptor.decrypt_header(bytes(self._head)))
        if header.slice_bytes:
            self._decryptor.begin_slice(header.slice_bytes)
        return header

    def _header_complete(self) -> None:
        try:
            header = self._read_header()
            if header.slice_bytes > self._pool.slice_bytes_max:
                raise ProtocolError(f"slice of {header.slice_bytes} bytes: too large for its lane")
            before, self._wanted = self._unfinished.pop(header.swarm, (None, False))
            has_more = _check_order(before, header)
            if len(self._unfinished) >= INTERLEAVED_MAX:
                raise ProtocolError(f"more than {INTERLEAVED_MAX} chunks were started at once")
            if header.kind == TYPE_CHUNK and header.offset == 0:
                self._wanted = self._sink.chunk_begins(header)
            elif header.kind == TYPE_BATCHES:
                self._wanted = True
            if has_more:
                self._unfinished[header.swarm] = header, self._wanted
        except ProtocolError as error:
            self._end(error.message, PeerFault.BREACH)
            return
        except UnavailableError as error:
            self._end(error.message)
            return
        if header.kind == TYPE_BREAK:
            self._sink.chunk_broken(header)
            return
        if self._ended:
            return
        self._header = header
        if self._wanted:
            self._buffer = self._pool.take()
            if self._buffer is None:
                self.pause()
                self._pool.when_free(self._buffer_free)

    # --- pauses ----------------------------------------------------------------------------------

    def _buffer_free(self) -> None:
        self._buffer = self._pool.take()
        if self._buffer is None:
            self._pool.when_free(self._buffer_free)
        else:
            self.resume()

    def pause(self) -> None:
        """Stop reading."""
        if not self._paused and self._transport is not None:
            self._paused = True
            self._transport.pause_reading()

    def resume(self) -> None:
        """Read again, unless a buffer is missing."""
        self._timer = None
        if self._paused and self._transport is not None and not self._ended:
            if self._header is not None and self._wanted and self._buffer is None:
                return  # still no buffer
            self._paused = False
            self._transport.resume_reading()
            self.feed(self._early)

    def stop(self) -> None:
        """Close the connection without telling the sink."""
        self._ended = True
        self._pool.progress.forget(self)
        self._drop_buffer()
        if self._timer is not None:
            self._timer.cancel()
        if self._transport is not None:
            self._transport.abort()

    def _drop_buffer(self) -> None:
        self._pool.forget(self._buffer_free)
        if self._buffer is not None:
            self._buffer.release()
            self._buffer = None

    def _end(self, reason: str, fault: PeerFault = PeerFault.NONE) -> None:
        if self._ended:
            return
        self.stop()
        self._sink.data_lost(reason, fault)


def _check_order(before: ChunkHeader | None, header: ChunkHeader) -> bool:
    """Check that a slice continues the unfinished chunk `before` of its swarm, or begins a chunk
    if there is none. Returns whether more slices must follow. Raises ProtocolError."""
    if before is None:
        if header.kind == TYPE_BREAK or header.offset:
            raise ProtocolError(
                f"slice at offset {header.offset} of chunk {header.chunk}, which was not started"
            )
    else:
        same = (before.chunk, before.total)
        end = before.offset + before.slice_bytes
        if (header.chunk, header.total) != same or header.kind == TYPE_BATCHES:
            raise ProtocolError(
                f"chunk {header.chunk} started before chunk {before.chunk} was complete"
            )
        if header.kind == TYPE_BREAK:
            return False
        if header.offset != end:
            raise ProtocolError(
                f"slice at offset {header.offset} of chunk {header.chunk}, expected {end}"
            )
    return header.offset + header.slice_bytes < header.total
