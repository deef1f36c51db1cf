"""Lanes on threads of their own: where they live, and how they end."""

from __future__ import annotations

import asyncio
import random
import threading
from pathlib import Path

import pytest

from strew.net.payload import payload_loops
from strew.net.payload.payload_loops import (
    LOAD_OVER_S,
    Calls,
    Load,
    PayloadLoops,
    Threads,
    threads_for,
)
from strew.net.sockets.limits import RateBuckets
from strew.protocol.messages import Request
from tests.net import ends
from tests.net.ends import (
    HIGH,
    SWARM,
    Station,
    StoredChunk,
    add_lanes,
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
    assert not (loops.has_threads or loops.lanes_min)
    buckets.up.set_rate(None)
    assert loops.has_threads and loops.lanes_min == 1


@pytest.mark.parametrize(
    ("core_ratio", "idle_cores", "is_high"),
    [
        pytest.param(0.95, 1, True, id="the loop is the limit"),
        pytest.param(0.95, 0.1, False, id="no other core has time"),
        pytest.param(0.3, 1, False, id="the link, or a crowded machine"),
    ],
)
def test_the_load_is_high_if_the_loop_takes_most_of_a_core(
    core_ratio: float, idle_cores: float, is_high: bool
) -> None:
    now = cpu_s = 0.0
    load = Load(lambda: now, lambda: cpu_s, lambda: idle_cores * now)
    now += 3600  # idle time does not count against what follows
    assert not load.is_high()
    answers = []
    for _ in range(7):
        step_s = 0.4 * LOAD_OVER_S
        now, cpu_s = now + step_s, cpu_s + core_ratio * step_s
        answers.append(load.is_high())
    assert answers == [False] * 5 + [is_high] * 2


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


async def test_lanes_are_shared_out_by_what_they_do(tls: Issuer | None) -> None:
    low, high = await two_linked(tls)
    assert not payload_threads()
    await add_lanes(low, high, 2)
    await add_lanes(high, low, 2)
    sending, receiving = (
        {lane.data_loop for lane in lanes}
        for lanes in (low.link.lanes.sending, low.link.lanes.receiving)
    )
    assert sending == receiving and len(sending) == 2
    await high.port.close()
    await until(lambda: not low.port.links)
    assert [loop.connections for loop in sending] == [0, 0]
    await low.port.close()


async def test_what_happened_on_a_thread_is_known_before_the_next_message(
    tls: Issuer | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else a request would find the connection full of chunks that have left."""
    low, high = await two_linked(tls)
    await add_lanes(low, high, 1)
    send(low, 0)
    await until(lambda: low.owner.sent)
    with monkeypatch.context() as patch:
        patch.setattr(low.port._loops.main.calls, "_woken", True)  # the wake-up is late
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
    await add_lanes(low, high, 1)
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


@pytest.mark.parametrize("turns", range(8))
async def test_links_that_end_at_once_leave_no_descriptor_and_no_thread(
    tls: Issuer | None, turns: int
) -> None:
    async with no_descriptor_left():
        low, high = await two_linked(tls)
        low.port.lane_policy.ask(low.link, 8, are_fast=True)
        low.link.send_chunk(header(1, 1 << 20), lambda: StoredChunk(bytes(1 << 20)))
        for _ in range(3 * turns):
            await asyncio.sleep(0)
        low.link.close()  # its lanes are still being opened
        await until(lambda: high.owner.lost)
        await low.dial(high)
        await until(lambda: high.port.links)
        low.link.send_chunk(header(2, 1 << 20), lambda: StoredChunk(bytes(1 << 20)))
        await until(lambda: 2 in high.owner.chunks)
        await low.port.close()
        await high.port.close()
    assert not payload_threads()
