"""The order in which swarms send on one link."""

from __future__ import annotations

import asyncio
import random
import socket
from collections import Counter

import pytest

from strew.net.payload.passing import PassingChunk
from strew.net.payload.send_queue import (
    BACKGROUND_WEIGHT,
    HEAD_START_BYTES,
    SLICE_BYTES_MIN,
    SLICE_S,
    Outgoing,
    Piece,
    SendQueue,
    Slicing,
)
from strew.net.payload.sending import ChunkSender, ConnectionRates
from strew.net.sockets.limits import ByteRate, RateBuckets
from strew.protocol.codec import INTERLEAVED_MAX, TYPE_CHUNK, ChunkHeader
from strew.protocol.messages import Role
from tests.net.ends import StoredChunk, header, two_linked, until

MIB = 1 << 20


def head(swarm: int, index: int, total: int) -> ChunkHeader:
    return header(index, total)._replace(swarm=swarm)


def put(queue: SendQueue, swarm: int, count: int, total: int) -> None:
    for index in range(count):
        queue.put(Outgoing(head(swarm, index, total), [Piece(total, lambda: StoredChunk(b""))]))


def take(queue: SendQueue) -> ChunkHeader:
    outgoing = queue.first()
    queue.charge(outgoing.header.swarm, outgoing.header.total)
    queue.remove(outgoing)
    return outgoing.header


def test_a_small_artifact_passes_a_large_one_in_one_go() -> None:
    queue = SendQueue()
    put(queue, 1, 1000, MIB)
    assert [take(queue).chunk for _ in range(20)] == list(range(20))
    put(queue, 2, 16, 64 << 10)
    assert [take(queue).swarm for _ in range(17)] == [2] * 16 + [1]


@pytest.mark.parametrize(("background", "ratio"), [((), 1.0), ((1,), BACKGROUND_WEIGHT)])
def test_large_artifacts_share_by_bytes(background: tuple[int, ...], ratio: float) -> None:
    queue, sent = SendQueue(background), Counter[int]()
    put(queue, 1, 1000, MIB)
    put(queue, 2, 5000, MIB // 4)
    for _ in range(3000):
        taken = take(queue)
        sent[taken.swarm] += taken.total
    assert sent[1] / sent[2] == pytest.approx(ratio, rel=0.1)


def test_endless_small_artifacts_do_not_starve_a_large_one() -> None:
    queue = SendQueue()
    put(queue, 1, 1000, MIB)
    large = 0
    for swarm in range(2, 200):
        put(queue, swarm, 1, HEAD_START_BYTES // 4)
        large += take(queue).swarm == 1
    assert large > 10


def test_only_a_chunk_that_has_not_begun_is_cancelled() -> None:
    queue = SendQueue()
    put(queue, 1, 3, 10)
    stored = queue.first()
    stored.open_next()
    assert [queue.cancel(1, index) is not None for index in (0, 1, 1, 9)] == [0, 1, 0, 0]
    assert [take(queue).chunk, take(queue).chunk] == [0, 2] and not queue
    stored.close()


def test_only_chunks_that_take_long_are_cut() -> None:
    slicing = Slicing()
    assert slicing.slice_bytes(head(1, 0, 4 * MIB)) is None
    slicing.measure(0, 0.0)
    slicing.pause()
    slicing.measure(0, 50.0)
    slicing.measure(MIB, 50.5)
    assert slicing.slice_bytes(head(1, 0, 64 << 10)) is None
    assert slicing.slice_bytes(head(1, 0, MIB)) == int(2 * MIB * SLICE_S)
    assert slicing.slice_bytes(head(1, 0, MIB)._replace(further=3)) is None
    slicing.measure(MIB + 100, 60.0)
    assert slicing.slice_bytes(head(1, 0, MIB)) == SLICE_BYTES_MIN
    assert slicing.slice_bytes(head(1, 0, MIB)._replace(further=3)) == SLICE_BYTES_MIN


async def test_a_foreground_chunk_does_not_wait_for_the_rate_of_a_background_one() -> None:
    low, high = await two_linked()
    large, small = random.Random(1).randbytes(MIB), random.Random(2).randbytes(100_000)
    low.link.set_distant()
    low.link.set_background({1})
    low.link.set_rates(ConnectionRates(background=1.0))
    low.link.send_chunk(head(1, 1, len(large)), lambda: StoredChunk(large))
    await until(lambda: high.owner.begun)
    low.link.send_chunk(head(2, 2, len(small)), lambda: StoredChunk(small))
    await until(lambda: 2 in high.owner.chunks)
    assert 1 not in high.owner.chunks
    low.link.set_rates(ConnectionRates())
    await until(lambda: len(low.owner.sent) == len(high.owner.chunks) == 2)
    assert high.owner.chunks == {1: large, 2: small}
    await low.port.close()
    await high.port.close()


async def test_many_swarms_stay_within_what_the_receiver_allows() -> None:
    low, high = await two_linked()
    low.link.set_distant()
    low.link.set_rates(ConnectionRates(1.0))
    chunks = {n: random.Random(n).randbytes(200_000) for n in range(3 * INTERLEAVED_MAX)}
    high.owner.unwanted = {3}
    for index, data in chunks.items():
        low.link.send_chunk(head(index + 1, index, len(data)), lambda d=data: StoredChunk(d))
    low.link.set_rates(ConnectionRates())
    del chunks[3]
    await until(lambda: len(high.owner.chunks) == len(chunks) or high.owner.lost)
    assert high.owner.chunks == chunks
    await low.port.close()
    await high.port.close()


async def test_a_cancelled_chunk_that_has_not_arrived_holds_up_no_other() -> None:
    loop = asyncio.get_running_loop()
    buckets = RateBuckets(ByteRate(None, loop.time), ByteRate(None, loop.time))
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as sock,
    ):
        sender = ChunkSender(loop, sock, buckets, lambda *sent: None, lambda reason: None)
        for index in range(2):
            header = ChunkHeader(TYPE_CHUNK, 1, index, 0, 9, Role.STREAMED, 0)
            chunk = PassingChunk(header)
            if index:
                chunk.append(bytes(9))
                chunk.end(is_verified=True)
            sender.put(Outgoing(header, [Piece(9, lambda chunk=chunk: chunk)], 1, chunk))
        sender.cancel(1, 0)
        sender.close()
    assert sender.payload_bytes == 9


@pytest.mark.parametrize("role", [Role.SERVED, Role.STREAMED])
def test_a_distant_link_leaves_the_slices_of_a_stream_as_they_are(role) -> None:
    header = ChunkHeader(TYPE_CHUNK, 1, 0, 0, 100_000, role, 0)
    assert (Slicing(is_distant=True).slice_bytes(header) is None) == (role == Role.STREAMED)
