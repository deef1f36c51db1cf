"""The sending end over real sockets, plain and encrypted: what leaves is what was stored, and
never too deep."""

from __future__ import annotations

import asyncio
import errno
import os
import random
import socket
from collections.abc import AsyncIterator
from functools import cache

import pytest

from strew.errors import NotFoundError
from strew.net.encryption.slice_cipher import TAG_BYTES, SliceDecryptor, SliceEncryptor
from strew.net.payload.secured_sending import SecuredChunkSender
from strew.net.payload.send_queue import Outgoing, Piece
from strew.net.payload.sending import UNREADABLE_PAUSE_S, ChunkSender
from strew.net.sockets.limits import RateBuckets
from strew.protocol.codec import (
    CHUNK_HEADER_BYTES,
    SLICE_BYTES_MAX,
    TYPE_BREAK,
    ChunkHeader,
    unpack_chunk_header,
)
from tests.net.ends import StoredChunk, header, loop_turns, socket_pair, until


def chunk(index: int, size: int, decryptor) -> Outgoing:
    return Outgoing(header(index, size), [Piece(size, decryptor)])


class Line:
    """A sender, and the socket at which its bytes come out."""

    def __init__(self, secret: bytes | None, rate: float | None = None) -> None:
        loop = asyncio.get_running_loop()
        self.near, self.far = socket_pair()
        self.far.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
        self.reports: list[tuple[int, bool]] = []
        self.lost: list[str] = []
        self.buckets = RateBuckets.limited(rate, None, loop.time)
        self.out = b""
        self._decryptor = SliceDecryptor(secret) if secret else None
        given = loop, self.near, self.buckets, self.report, self.lost.append
        self.sender = (
            SecuredChunkSender(*given, SliceEncryptor(secret)) if secret else ChunkSender(*given)
        )

    def report(self, header: ChunkHeader, done: bool) -> None:
        self.reports.append((header.chunk, done))

    def put(self, index: int, stored: StoredChunk, total: int | None = None) -> None:
        size = sum(length for _, _, length in stored.spans) if total is None else total
        self.sender.put(chunk(index, size, lambda: stored))

    async def slices(self, count: int) -> list[tuple[ChunkHeader, bytes]]:
        """The next frames that come out, their lengths checked by the codec."""
        return [await self._slice() for _ in range(count)]

    async def _slice(self) -> tuple[ChunkHeader, bytes]:
        decryptor = self._decryptor
        if decryptor is None:
            head = unpack_chunk_header(await self._exactly(CHUNK_HEADER_BYTES))
            return head, await self._exactly(head.slice_bytes)
        encrypted = await self._exactly(CHUNK_HEADER_BYTES + TAG_BYTES)
        head = unpack_chunk_header(decryptor.decrypt_header(encrypted))
        if not head.slice_bytes:
            return head, b""
        encrypted = await self._exactly(head.slice_bytes + TAG_BYTES)
        plain = memoryview(bytearray(len(encrypted)))
        decryptor.begin_slice(head.slice_bytes)
        decryptor.decrypt_rest(memoryview(encrypted), plain)
        return head, bytes(plain[: head.slice_bytes])

    async def _exactly(self, count: int) -> bytes:
        loop = asyncio.get_running_loop()
        async with asyncio.timeout(60.0):
            while len(self.out) < count:
                piece = await loop.sock_recv(self.far, 1 << 20)
                assert piece, "the connection ended"
                self.out += piece
        data, self.out = self.out[:count], self.out[count:]
        return data

    def close(self) -> None:
        self.sender.close()
        self.near.close()
        self.far.close()


@pytest.fixture(params=[None, b"secret"], ids=["plain", "encrypted"])
def secret(request: pytest.FixtureRequest) -> bytes | None:
    """Everything here holds with and without encryption."""
    return request.param


@pytest.fixture
async def line(secret: bytes | None) -> AsyncIterator[Line]:
    one = Line(secret)
    yield one
    one.close()


@cache
def noise(size: int) -> bytes:
    return random.Random(size).randbytes(size)


@pytest.mark.parametrize("size", [1, 1000, 128 << 10, (128 << 10) + 1, SLICE_BYTES_MAX])
async def test_a_chunk_of_one_slice_arrives_intact(line: Line, size: int) -> None:
    stored = StoredChunk(noise(size))
    line.put(4, stored)
    [(head, data)] = await line.slices(1)
    assert (head.chunk, head.offset, head.total) == (4, 0, size)
    assert data == noise(size)
    await until(lambda: line.reports == [(4, True)])
    assert stored.closed == 1
    assert line.sender.payload_bytes == size


async def test_a_large_chunk_arrives_in_slices(line: Line) -> None:
    size = 3 * SLICE_BYTES_MAX + 5
    line.put(1, StoredChunk(noise(size)))
    found = await line.slices(4)
    assert [head.offset for head, _ in found] == [n * SLICE_BYTES_MAX for n in range(4)]
    assert b"".join(data for _, data in found) == noise(size)


async def test_a_chunk_that_spans_files_arrives_as_one(line: Line) -> None:
    line.put(1, StoredChunk(noise(400_000), cuts=(1, 2, 200_000, 399_999)))
    [(head, data)] = await line.slices(1)
    assert head.total == 400_000 and data == noise(400_000)


async def test_chunks_leave_in_the_order_they_were_queued(line: Line) -> None:
    for index in range(20):
        line.put(index, StoredChunk(noise(5000 + index)))
    found = await line.slices(20)
    assert [head.chunk for head, _ in found] == list(range(20))
    assert all(data == noise(5000 + n) for n, (_, data) in enumerate(found))
    await until(lambda: len(line.reports) == 20)


async def test_a_chunk_has_not_left_while_the_socket_is_full(line: Line) -> None:
    """Nobody reads: what the kernel holds is bounded, and no chunk after it is begun."""
    opened = []
    for index in range(40):
        stored = StoredChunk(noise(64 << 10))
        line.sender.put(chunk(index, 64 << 10, lambda s=stored, i=index: opened.append(i) or s))
    await loop_turns()
    assert len(line.reports) < 12, "shallow: not all 40 of them are in the kernel"
    assert len(opened) <= len(line.reports) + 1
    await line.slices(40)
    await until(lambda: len(line.reports) == 40)


async def test_the_kernel_has_a_whole_chunk_before_it_has_left() -> None:
    """No piece of it waits for a turn of this process; the next decision waits for the wire."""
    near, far = socket_pair(segment_bytes=8000)
    far.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 << 10)
    loop = asyncio.get_running_loop()
    left: list[bool] = []
    buckets = RateBuckets.limited(None, None, loop.time)
    sender = ChunkSender(loop, near, buckets, lambda _, done: left.append(done), pytest.fail)
    with near, far:
        size = 128 << 10
        sender.put(chunk(0, size, lambda: StoredChunk(noise(size))))
        assert sender.payload_bytes == size
        assert left == [], "most of it has no room at the far end"
        received_bytes = 0
        while received_bytes < CHUNK_HEADER_BYTES + size:
            received_bytes += len(await loop.sock_recv(far, 1 << 20))
        await until(lambda: left == [True])
        sender.close()


async def test_a_waiting_chunk_can_be_cancelled_and_a_running_one_not(line: Line) -> None:
    for index in range(3):
        line.put(index, StoredChunk(noise(5 * SLICE_BYTES_MAX)))
    assert line.sender.cancel(header(1, 0).swarm, 1)
    assert not line.sender.cancel(header(0, 0).swarm, 0), "it has begun"
    assert not line.sender.cancel(999, 2), "another swarm's"
    found = await line.slices(10)
    assert {head.chunk for head, _ in found} == {0, 2}
    await until(lambda: len(line.reports) == 3)
    assert sorted(line.reports) == [(0, True), (1, False), (2, True)]


@pytest.mark.parametrize(
    ("error", "pause_s"),
    [(NotFoundError("it is lost"), 0.0), (OSError(errno.EMFILE, "no"), UNREADABLE_PAUSE_S)],
)
async def test_a_chunk_that_cannot_be_read_is_reported_and_the_next_one_sent(
    line: Line, error: Exception, pause_s: float
) -> None:
    """The swarm sends a chunk that it still has again at once."""

    def failing() -> StoredChunk:
        raise error

    now = asyncio.get_running_loop().time
    began_s = now()
    line.sender.put(chunk(1, 100, failing))
    line.put(2, StoredChunk(b"next"))
    [(head, data)] = await line.slices(1)
    assert (head.chunk, data) == (2, b"next")
    await until(lambda: sorted(line.reports) == [(1, False), (2, True)])
    assert now() - began_s >= pause_s


@pytest.mark.parametrize("left", [0, 1000, 130 << 10, SLICE_BYTES_MAX, SLICE_BYTES_MAX + 7])
async def test_a_file_that_shrinks_breaks_the_chunk_off_and_not_the_connection(
    line: Line, left: int
) -> None:
    """The header promised a slice: it is filled. If more slices would follow, a BREAK ends it."""
    size = 2 * SLICE_BYTES_MAX
    stored = StoredChunk(noise(size), before=b"")
    os.truncate(stored.file.fileno(), left)
    line.put(1, stored)
    line.put(2, StoredChunk(b"next"))
    promised = 2 if left >= SLICE_BYTES_MAX else 1
    found = await line.slices(3)
    assert b"".join(data for _, data in found[:promised])[:left] == noise(size)[:left]
    assert found[-2][0].chunk == 1
    assert (found[-2][0].kind == TYPE_BREAK) == (promised == 1)
    assert (found[-1][0].chunk, found[-1][1]) == (2, b"next")
    await until(lambda: sorted(line.reports) == [(1, False), (2, True)])
    assert stored.closed == 1 and line.lost == []


async def test_a_read_error_breaks_the_chunk_off_and_not_the_connection(
    line: Line, monkeypatch: pytest.MonkeyPatch
) -> None:
    damaged, intact = StoredChunk(noise(1000)), StoredChunk(b"next")
    damaged_fd = damaged.file.fileno()
    sendfile, preadv = os.sendfile, os.preadv

    def check(fd: int) -> None:
        if fd == damaged_fd:
            raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(
        os, "sendfile", lambda out, fd, *more: check(fd) or sendfile(out, fd, *more)
    )
    monkeypatch.setattr(os, "preadv", lambda fd, *more: check(fd) or preadv(fd, *more))
    line.put(1, damaged)
    line.put(2, intact)
    found = await line.slices(2)
    assert (found[1][0].chunk, found[1][1]) == (2, b"next")
    await until(lambda: sorted(line.reports) == [(1, False), (2, True)])
    assert line.lost == []


async def test_a_peer_that_is_gone_is_told_once(secret: bytes | None) -> None:
    line = Line(secret)
    line.far.close()
    for index in range(4):
        line.put(index, StoredChunk(noise(1 << 20)))
    await until(lambda: line.lost)
    line.put(4, StoredChunk(noise(10)))  # the main loop does not know yet
    line.sender.wake()
    await loop_turns()
    line.close()
    assert len(line.lost) == 1 and "sending failed" in line.lost[0]


async def test_after_close_nothing_is_reported_and_files_are_shut(secret: bytes | None) -> None:
    line = Line(secret)
    running, waiting = StoredChunk(noise(4 << 20)), StoredChunk(noise(10))
    line.put(1, running)
    line.put(2, waiting)
    line.sender.close()
    line.sender.close()
    await loop_turns()
    assert line.reports == [] and running.closed == 1 and waiting.closed == 0
    line.close()


async def test_the_rate_holds_by_the_buckets_own_counters(secret: bytes | None) -> None:
    """Bytes sent never exceed what the time waited allows: two quanta in advance at most."""
    rate = 4e6  # a busy machine must still be quicker
    line = Line(secret, rate)
    started_s = asyncio.get_running_loop().time()
    for index in range(30):
        line.put(index, StoredChunk(noise(100_000)))
    found = await line.slices(30)
    assert all(data == noise(100_000) for _, data in found)
    took_s = asyncio.get_running_loop().time() - started_s
    assert line.sender.payload_bytes == 3_000_000
    assert rate * took_s + 2 * line.buckets.up.quantum_bytes + (128 << 10) >= 3_000_000
    assert line.buckets.up.waited_s > 0
    line.close()


def run_of(*pieces: StoredChunk | None) -> Outgoing:
    """Pieces of 1000 bytes; None cannot be opened."""

    def opened(piece: StoredChunk | None) -> StoredChunk:
        if piece is None:
            raise FileNotFoundError("somebody deleted it")
        return piece

    head = header(1, 1000 * len(pieces))._replace(further=len(pieces) - 1)
    return Outgoing(head, [Piece(1000, lambda piece=piece: opened(piece)) for piece in pieces])


async def test_a_run_leaves_piece_by_piece_and_is_reported_once(line: Line) -> None:
    pieces = [StoredChunk(letter * 1000) for letter in (b"a", b"b")]
    line.sender.put(run_of(*pieces))
    found = [(head.indexes, head.offset, data) for head, data in await line.slices(2)]
    assert found == [(range(1, 3), 0, b"a" * 1000), (range(1, 3), 1000, b"b" * 1000)]
    await until(lambda: line.reports == [(1, True)])
    assert [piece.closed for piece in pieces] == [1, 1]


async def test_a_run_ends_without_wrong_bytes_before_a_chunk_that_is_lost(line: Line) -> None:
    first = StoredChunk(b"a" * 1000)
    line.sender.put(run_of(first, None))
    line.put(7, StoredChunk(b"next"))
    found = [(head.kind == TYPE_BREAK, data) for head, data in await line.slices(3)]
    assert found == [(False, b"a" * 1000), (True, b""), (False, b"next")]
    await until(lambda: sorted(line.reports) == [(1, False), (7, True)])
    assert first.closed == 1
