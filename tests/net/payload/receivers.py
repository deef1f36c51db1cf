"""A receiver of payload, to which a test hands the stream in pieces."""

from __future__ import annotations

import asyncio
from typing import Any

from strew.net.payload.receiving import BufferPool, ChunkReceiver, SliceBuffer
from strew.net.sockets.limits import ByteRate
from strew.protocol.codec import TYPE_CHUNK, ChunkHeader, pack_chunk_header
from strew.protocol.messages import PeerFault


class Pipe(asyncio.Transport):
    """What of a transport a receiver uses: it can be paused."""

    def __init__(self) -> None:
        super().__init__()
        self.paused = False
        self.aborted = False

    def pause_reading(self) -> None:
        assert not self.paused
        self.paused = True

    def resume_reading(self) -> None:
        assert self.paused
        self.paused = False

    def abort(self) -> None:
        self.aborted = True


class Sink:
    def __init__(self, keep: bool = False) -> None:
        self.begun: list[int] = []
        self.slices: list[tuple[int, int, bytes]] = []
        self.broken: list[int] = []
        self.lost: list[str] = []
        self.unwanted: set[int] = set()
        self.kept: list[SliceBuffer] | None = [] if keep else None

    def chunk_begins(self, header: ChunkHeader) -> bool:
        self.begun.append(header.chunk)
        return header.chunk not in self.unwanted

    def on_slice(self, header: ChunkHeader, buffer: SliceBuffer) -> None:
        data = bytes(buffer.view[: header.slice_bytes])
        self.slices.append((header.chunk, header.offset, data))
        if self.kept is None:
            buffer.release()
        else:
            self.kept.append(buffer)

    def chunk_broken(self, header: ChunkHeader) -> None:
        self.broken.append(header.chunk)

    def data_lost(self, reason: str, fault: PeerFault) -> None:
        self.lost.append(reason)


class Reader:
    """A receiver and the stream that a kernel would hand it, in pieces of any size."""

    def __init__(
        self, *, buffers: int = 4, rate: float | None = None, keep: bool = False, decryptor=None
    ) -> None:
        self.sink = Sink(keep)
        self.pool = BufferPool(buffers)
        self.clock = 100.0
        self.bucket = ByteRate(rate, lambda: self.clock)
        self.receiver = ChunkReceiver(self.pool, self.bucket, self.sink, None, decryptor)
        self.transport = Pipe()
        self.receiver.connection_made(self.transport)
        self.waiting = b""

    def comes(self, data: bytes, piece_bytes: int = 1 << 20) -> None:
        """Read until the stream is used up or the receiver paused."""
        self.waiting += data
        while self.waiting and not self.transport.paused and not self.transport.aborted:
            target: Any = self.receiver.get_buffer(-1)
            assert len(target) > 0, "asyncio would fail here"
            count = min(len(target), len(self.waiting), piece_bytes)
            target[:count] = self.waiting[:count]
            self.waiting = self.waiting[count:]
            self.receiver.buffer_updated(count)


def slice_of(chunk: int, data: bytes, offset: int = 0, total: int | None = None) -> bytes:
    total = len(data) if total is None else total
    head = ChunkHeader(TYPE_CHUNK, 7, chunk, offset, total, 0, len(data))
    return pack_chunk_header(head) + data
