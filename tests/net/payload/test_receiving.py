"""The reading end: slices from a byte stream, pauses when memory or rate run out."""

from __future__ import annotations

import asyncio

import pytest
from hypothesis import given
from hypothesis import strategies as st

from strew.net.payload.receiving import (
    BUFFERS_MAX,
    KEPT_MAX,
    BufferPool,
)
from strew.net.sockets.limits import MEASURE_S, QUANTUM_S
from strew.protocol.codec import (
    SLICE_BYTES_MAX,
    SLOW_RUN_S,
    TYPE_BREAK,
    TYPE_CHUNK,
    ChunkHeader,
    pack_chunk_header,
)
from tests.net.ends import until
from tests.net.payload.receivers import Reader, slice_of


def break_of(chunk: int, total: int) -> bytes:
    return pack_chunk_header(ChunkHeader(TYPE_BREAK, 7, chunk, 0, total, 0, 0))


@given(st.lists(st.integers(1, 3000), min_size=1, max_size=8), st.integers(1, 4000))
def test_slices_are_found_however_the_stream_is_cut(sizes: list[int], piece_bytes: int) -> None:
    async def course() -> None:
        reader = Reader()
        data = [bytes([n % 256]) * size for n, size in enumerate(sizes)]
        stream = b"".join(slice_of(n, one) for n, one in enumerate(data))
        reader.comes(stream, piece_bytes)
        assert reader.sink.slices == [(n, 0, one) for n, one in enumerate(data)]

    asyncio.run(course())


async def test_a_chunk_of_several_slices_begins_once() -> None:
    reader = Reader()
    big = bytes(range(256)) * (SLICE_BYTES_MAX // 256)
    total = SLICE_BYTES_MAX + 100
    reader.comes(slice_of(1, big, 0, total) + slice_of(1, b"e" * 100, SLICE_BYTES_MAX, total))
    assert reader.sink.begun == [1]
    assert [(n, o, len(d)) for n, o, d in reader.sink.slices] == [
        (1, 0, SLICE_BYTES_MAX),
        (1, SLICE_BYTES_MAX, 100),
    ]
    assert reader.sink.slices[0][2] == big


async def test_an_unwanted_chunk_is_read_off_and_costs_no_buffer() -> None:
    reader = Reader(buffers=0)
    reader.sink.unwanted = {1}
    reader.comes(slice_of(1, bytes(300_000)))
    assert reader.sink.slices == [] and not reader.transport.paused
    assert reader.waiting == b""


async def test_without_a_buffer_reading_pauses_and_goes_on_when_one_is_free() -> None:
    reader = Reader(buffers=2, keep=True)
    reader.comes(slice_of(1, b"a" * 1000) + slice_of(2, b"b" * 1000) + slice_of(3, b"c" * 1000))
    assert len(reader.sink.slices) == 2
    assert reader.transport.paused and reader.waiting
    assert reader.sink.kept is not None
    reader.sink.kept.pop().release()
    assert not reader.transport.paused
    reader.comes(b"")
    assert [n for n, _, _ in reader.sink.slices] == [1, 2, 3]


async def test_bytes_read_with_the_handshake_wait_for_a_buffer_too() -> None:
    reader = Reader(buffers=1)
    taken = reader.pool.take()
    assert taken is not None
    data = bytes(range(100))
    stream = slice_of(1, data) + slice_of(2, data)
    reader.receiver.feed(stream[:180])
    assert reader.transport.paused and not reader.sink.slices
    taken.release()
    reader.comes(stream[180:])
    assert reader.sink.slices == [(1, 0, data), (2, 0, data)]


async def test_of_several_that_wait_the_first_gets_the_buffer() -> None:
    pool = BufferPool(1)
    taken = pool.take()
    woken: list[str] = []
    pool.when_free(lambda: woken.append("first"))
    pool.when_free(lambda: woken.append("second"))
    assert taken is not None and pool.take() is None
    taken.release()
    assert woken == ["first"]


async def test_a_connection_that_ends_while_it_waits_wakes_nobody() -> None:
    reader = Reader(buffers=1, keep=True)
    reader.comes(slice_of(1, b"a" * 10) + slice_of(2, b"b" * 10))
    assert reader.transport.paused
    reader.receiver.connection_lost(None)
    assert reader.sink.lost == ["peer closed the data connection"]
    assert reader.sink.kept is not None
    reader.sink.kept.pop().release()
    assert reader.pool.take() is not None, "the buffer is there for others"


async def test_a_half_filled_buffer_goes_back_when_the_connection_ends() -> None:
    reader = Reader(buffers=1)
    reader.comes(slice_of(1, b"a" * 1000)[:500])
    assert reader.pool.take() is None
    reader.receiver.connection_lost(ConnectionResetError("reset"))
    assert reader.pool.take() is not None
    assert "reset" in reader.sink.lost[0]


@pytest.mark.guard("invariant 11")
async def test_buffers_are_bounded_and_few_are_kept() -> None:
    pool = BufferPool()
    taken = [pool.take() for _ in range(BUFFERS_MAX)]
    assert pool.take() is None
    for buffer in taken:
        assert buffer is not None
        buffer.release()
    assert len(pool._free) == KEPT_MAX
    again = [pool.take() for _ in range(BUFFERS_MAX + 1)]
    assert again.count(None) == 1


async def test_a_broken_off_chunk_is_told_and_the_next_one_read() -> None:
    reader = Reader()
    total = SLICE_BYTES_MAX + 100
    stream = slice_of(1, bytes(SLICE_BYTES_MAX), 0, total) + break_of(1, total)
    reader.comes(stream + slice_of(2, b"next"))
    assert reader.sink.broken == [1]
    assert reader.sink.slices[-1] == (2, 0, b"next")


async def test_a_lie_in_a_header_ends_the_connection() -> None:
    reader = Reader()
    reader.comes(b"\xff" * 32)
    assert reader.transport.aborted
    assert len(reader.sink.lost) == 1
    reader.receiver.connection_lost(None)
    assert len(reader.sink.lost) == 1, "told once"


async def test_what_comes_counts_also_where_there_is_no_limit() -> None:
    """Windows are fitted by it."""
    reader = Reader()
    reader.comes(slice_of(1, bytes(100_000)), 8000)
    reader.clock += MEASURE_S
    assert reader.bucket.pace_bytes_per_s == 100_000 / MEASURE_S


async def test_the_rate_holds_by_its_own_counters() -> None:
    """Bytes read never exceed what the clock allows, and reading pauses instead of dropping."""
    rate = 10e6
    reader = Reader(rate=rate)
    count = 2
    size = count * SLICE_BYTES_MAX
    stream = b"".join(slice_of(n, bytes(SLICE_BYTES_MAX), 0) for n in range(count))
    reader.comes(stream)
    pauses = 0
    while reader.waiting:
        assert reader.transport.paused
        read = len(stream) - len(reader.waiting)
        allowed = rate * (reader.clock - 100.0) + 2 * reader.bucket.quantum_bytes + 32 * 8
        assert read <= allowed
        reader.clock += QUANTUM_S  # the wait is over; the timer only has to notice
        await until(lambda: not reader.transport.paused)
        reader.comes(b"")
        pauses += 1
    assert pauses >= 0.8 * size / rate / QUANTUM_S / 2
    assert len(reader.sink.slices) == count


async def test_bytes_that_were_read_with_the_handshake_come_first() -> None:
    reader = Reader()
    stream = slice_of(1, b"a" * 100) + slice_of(2, b"b" * 100)
    reader.receiver.feed(stream[:150])
    reader.comes(stream[150:])
    assert [n for n, _, _ in reader.sink.slices] == [1, 2]


@pytest.mark.parametrize(("further", "parts"), [(3, 5), (0, 1)], ids=["run", "chunk"])
async def test_a_limit_that_makes_a_run_slow_divides_its_slice(further: int, parts: int) -> None:
    """The limit fell after the run was sent. A single chunk counts only as a whole anyway."""
    reader, data = Reader(), bytes(range(256)) * 1200
    head = ChunkHeader(TYPE_CHUNK, 7, 0, 0, len(data), 0, len(data))._replace(further=further)
    reader.comes(pack_chunk_header(head) + data[:1000])
    reader.bucket.set_rate(60_000 / SLOW_RUN_S)
    reader.comes(data[1000:] + slice_of(9, b"next"))
    while reader.waiting:
        reader.clock += 1.0
        reader.receiver.resume()
        reader.comes(b"")
    *slices, last = reader.sink.slices
    assert (len(slices), last) == (parts, (9, 0, b"next"))
    assert all(data[offset:].startswith(part) for _, offset, part in slices)
    assert b"".join(part for *_, part in slices) == data
    assert reader.pool.in_use == 0
