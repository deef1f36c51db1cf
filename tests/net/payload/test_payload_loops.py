"""Data connections on threads of their own: where they live, and how they end."""

from __future__ import annotations

import asyncio
import random
import threading
from collections import Counter
from functools import partial
from pathlib import Path

import pytest

from strew.net.links.peer import PeerLink
from strew.net.payload import payload_loops
from strew.net.payload.payload_loops import (
    BUSY_BYTES_PER_S,
    LOAD_OVER_S,
    Calls,
    Load,
    PayloadLoops,
    Threads,
    threads_for,
)
from strew.net.payload.receiving import SliceBuffer
from strew.net.sockets.limits import RateBuckets
from strew.protocol.codec import ChunkHeader
from strew.protocol.messages import Request
from tests.net import ends
from tests.net.ends import (
    HIGH,
    LOW,
    SWARM,
    Station,
    StoredChunk,
    header,
    loop_turns,
    no_descriptor_left,
    two_linked,
    until,
)
from tests.security.certificates.issued import Issuer


@pytest.fixture(params=["plain", "tls"])
def tls(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Issuer | None:
    monkeypatch.setattr(ends, "PAYLOAD_LOOPS", 2)
    return Issuer(tmp_path) if request.param == "tls" else None


def payload_threads() -> list[threading.Thread]:
    return [thread for thread in threading.enumerate() if thread.name == "strew-payload"]


@pytest.mark.parametrize(
    ("wanted", "cores", "threads"),
    [
        (None, 4, Threads(4, on_demand=True)),
        (None, 64, Threads(8, on_demand=True)),
        (None, 1, Threads(0)),
        (5, 1, Threads(5)),
        (0, 8, Threads(0)),
    ],
)
def test_the_number_of_threads(
    monkeypatch: pytest.MonkeyPatch, wanted: int | None, cores: int, threads: Threads
) -> None:
    monkeypatch.setattr(payload_loops, "available_cores", lambda: cores)
    assert threads_for(wanted) == threads


async def test_no_thread_starts_while_there_is_a_rate_limit() -> None:
    buckets = RateBuckets.limited(1e6, None, lambda: 0.0)
    loops = PayloadLoops(Threads(2), buckets)
    assert not loops.wants_thread(1)
    buckets.up.set_rate(None)
    assert loops.wants_thread(1)


@pytest.mark.parametrize(
    ("core_ratio", "bytes_per_s", "idle_cores", "is_high"),
    [
        pytest.param(0.95, 8 * BUSY_BYTES_PER_S, 1, True, id="the loop is the limit"),
        pytest.param(0.95, 8 * BUSY_BYTES_PER_S, 0.1, False, id="no other core has time"),
        pytest.param(0.3, 2 * BUSY_BYTES_PER_S, 1, False, id="the link, or a crowded machine"),
        pytest.param(1.0, BUSY_BYTES_PER_S / 10, 1, False, id="busy with other things"),
    ],
)
def test_the_load_is_high_if_payload_takes_most_of_a_core(
    core_ratio: float, bytes_per_s: float, idle_cores: float, is_high: bool
) -> None:
    now = cpu_s = 0.0
    load = Load(lambda: now, lambda: cpu_s, lambda: idle_cores * now)
    now += 3600  # idle time does not count against what follows
    assert not load.is_high(1)
    answers = []
    for _ in range(6):
        step_s = 0.4 * LOAD_OVER_S
        now, cpu_s = now + step_s, cpu_s + core_ratio * step_s
        answers.append(load.is_high(int(bytes_per_s * step_s)))
    assert answers == [False] * 5 + [is_high]


@pytest.mark.parametrize(
    ("cores", "connections", "is_spare"), [(2, 1, False), (3, 1, True), (4, 2, False), (8, 3, True)]
)
async def test_a_connection_gets_a_second_thread_only_if_a_core_is_left(
    cores: int, connections: int, is_spare: bool
) -> None:
    loops = PayloadLoops(Threads(cores), RateBuckets.limited(None, None, lambda: 0.0))
    chosen = [loops.choose(receives=True) for _ in range(connections)]
    answers = {loop.has_spare_core for loop in chosen}
    await loops.close()
    assert answers == {is_spare}


async def test_calls_are_made_in_order_also_after_one_that_fails() -> None:
    made: list[int] = []
    failed: list[object] = []
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda loop, context: failed.append(context["exception"]))
    calls = Calls(loop)

    def fail() -> None:
        raise KeyError

    async def put() -> None:
        for number in range(100):
            calls.put(made.append, number)
            if number == 50:
                calls.put(fail)

    await asyncio.to_thread(asyncio.run, put())
    await until(lambda: len(made) == 100)
    assert made == list(range(100)) and len(failed) == 1


async def test_a_loop_does_its_other_work_while_calls_keep_coming() -> None:
    made: list[int] = []
    made_before_other_work: list[int] = []
    loop = asyncio.get_running_loop()
    calls = Calls(loop)

    def call(number: int) -> None:
        made.append(number)
        if number == 10:
            loop.call_soon(lambda: made_before_other_work.append(len(made)))
        if number < 99:
            calls.put(call, number + 1)

    calls.put(call, 0)
    await until(lambda: len(made) == 100 and bool(made_before_other_work))
    assert made == list(range(100)) and made_before_other_work == [11]


async def test_a_call_may_catch_up_with_the_calls_behind_it() -> None:
    made: list[int] = []
    calls = Calls(asyncio.get_running_loop())
    calls.put(calls.run_waiting)
    for number in range(3):
        calls.put(made.append, number)
    calls.run_waiting()
    assert made == [0, 1, 2]


def send(station: Station, index: int, size: int = 1000) -> bytes:
    """Send a chunk on a station's only link; returns its data."""
    data = random.Random(index).randbytes(size)
    station.link.send_chunk(header(index, size), lambda: StoredChunk(data))
    return data


async def test_links_are_shared_out_by_what_they_do(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ends, "PAYLOAD_LOOPS", 2)
    middle = await Station(LOW).listen()
    monkeypatch.setattr(ends, "PAYLOAD_LOOPS", 0)
    others = [await Station(ends.PeerId(f"{n:032x}")).listen() for n in range(4)]
    for other in others:
        await other.dial(middle)
    await until(lambda: len(middle.port.links) == 4)
    assert not payload_threads()
    links = [link for _, link in sorted(middle.port.links.items())]
    for index, (other, link) in enumerate(zip(others, links, strict=True)):
        if index % 2:
            link.send_chunk(header(index, 1), lambda: StoredChunk(b"x"))
        else:
            send(other, index)
        chunks = (other if index % 2 else middle).owner.chunks
        await until(partial(chunks.__contains__, index))
    loops = [link.data_loop for link in links]
    assert loops[0] is not loops[2] and loops[1] is not loops[3] and len(set(loops)) == 2
    for other in others:
        await other.port.close()
    await until(lambda: not middle.port.links)
    assert [loop.connections for loop in set(loops)] == [0, 0]  # type: ignore[attr-defined]
    await middle.port.close()


@pytest.mark.parametrize("high_from", [1, 2, 5, 8])
async def test_connections_move_under_load_and_lose_no_byte(
    tls: Issuer | None, monkeypatch: pytest.MonkeyPatch, high_from: int
) -> None:
    """Each end moves when it meets its nth chunk, whatever it is sending then."""
    counts: Counter[Load] = Counter()

    def is_high(load: Load, chunk_bytes: int) -> bool:
        counts[load] += 1
        return counts[load] > high_from

    monkeypatch.setattr(Load, "is_high", is_high)
    monkeypatch.setattr(ends, "Threads", partial(Threads, on_demand=True))
    low, high = await two_linked(tls)
    first = send(low, 100)
    await until(lambda: high.owner.chunks)
    assert not payload_threads()
    sizes = [5 << 20, 1, 70_000, 2 << 20, 30]
    up = {index: send(low, index, size) for index, size in enumerate(sizes)} | {100: first}
    down = {index: send(high, index, size) for index, size in enumerate(sizes, 10)}
    await until(lambda: len(low.owner.sent) == len(up) and len(high.owner.sent) == len(down))
    await until(lambda: len(high.owner.chunks) == len(up) and len(low.owner.chunks) == len(down))
    assert high.owner.chunks == up and low.owner.chunks == down
    assert low.owner.sent == [(index, True) for index in (100, *range(5))]
    assert not (low.link.data_loop.is_main or high.link.data_loop.is_main)
    await low.port.close()
    await high.port.close()


async def test_a_chunk_that_is_passed_back_at_once_moves_the_connection_between_two(
    tls: Issuer | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The next header has been read with the slice when the move begins."""
    monkeypatch.setattr(ends, "PAYLOAD_LOOPS", 0)
    low, high = await two_linked(tls)
    on_slice = high.owner.on_slice

    def pass_back(link: PeerLink, head: ChunkHeader, buffer: SliceBuffer) -> None:
        on_slice(link, head, buffer)
        if head.chunk == 0:
            high.port._loops._count = 1
            send(high, 9)

    monkeypatch.setattr(high.owner, "on_slice", pass_back)
    chunks = {index: send(low, index) for index in range(3)}
    await until(lambda: len(high.owner.chunks) == 3 and low.owner.chunks)
    assert high.owner.chunks == chunks and not high.link.data_loop.is_main
    await low.port.close()
    await high.port.close()


async def test_without_a_thread_the_connection_stays_on_the_main_loop(
    tls: Issuer | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    def choose(loops: PayloadLoops, *, receives: bool) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(PayloadLoops, "choose", choose)
    async with no_descriptor_left():
        low, high = await two_linked(tls)
        chunks = {index: send(low, index, 100_000) for index in range(3)}
        await until(lambda: len(high.owner.chunks) == 3)
        assert high.owner.chunks == chunks and high.link.data_loop.is_main
        await low.port.close()
        await high.port.close()


async def test_what_happened_on_a_thread_is_known_before_the_next_message(
    tls: Issuer | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else a request would find the connection full of chunks that have left."""
    low, high = await two_linked(tls)
    send(low, 0)
    await until(lambda: low.owner.sent and not low.link.data_loop.is_main)
    with monkeypatch.context() as patch:
        patch.setattr(low.port._loops._calls, "_woken", True)  # the wake-up is late
        send(low, 1)
        send(low, 2)
        await until(lambda: 2 in high.owner.chunks)
        assert len(low.owner.sent) == 1
        high.link.send(Request(SWARM, 3))
        await until(lambda: low.owner.messages)
        assert (1, True) in low.owner.sent
    await low.port.close()
    await high.port.close()


async def test_closing_in_the_middle_of_a_chunk_tells_nothing_more(tls: Issuer | None) -> None:
    low, high = await two_linked(tls)
    high.owner.kept = []  # nothing is written: the rest of the chunk cannot come
    for index in range(8):
        low.link.send_chunk(header(index, 8 << 20), lambda: StoredChunk(bytes(8 << 20)))
    await until(lambda: high.owner.kept)
    await high.port.close()
    seen = len(high.owner.begun), len(high.owner.kept)
    await until(lambda: low.owner.lost)
    sent = len(low.owner.sent)
    await low.port.close()
    await loop_turns()
    assert (len(high.owner.begun), len(high.owner.kept)) == seen
    assert len(low.owner.sent) == sent and high.owner.lost == []
    assert [name for name, _ in low.owner.lost] == [HIGH]
    assert not payload_threads()


@pytest.mark.parametrize("turns", range(4))
async def test_links_that_end_at_once_leave_no_descriptor_and_no_thread(
    tls: Issuer | None, turns: int
) -> None:
    async with no_descriptor_left():
        low, high = await two_linked(tls)
        low.link.send_chunk(header(1, 1 << 20), lambda: StoredChunk(bytes(1 << 20)))
        for _ in range(turns):
            await asyncio.sleep(0)
        low.link.close()  # its connection is still moving to its thread
        await until(lambda: high.owner.lost)
        await low.dial(high)
        await until(lambda: high.port.links)
        low.link.send_chunk(header(2, 1 << 20), lambda: StoredChunk(bytes(1 << 20)))
        await until(lambda: 2 in high.owner.chunks)
        await low.port.close()
        await high.port.close()
    assert not payload_threads()
