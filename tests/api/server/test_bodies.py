"""Bodies of requests: what they may cost together, and that nobody unpacks one."""

from __future__ import annotations

import asyncio
import gzip
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import aiohttp
import pytest
from aiohttp import web
from prometheus_client import CollectorRegistry

from strew.api.server import gate
from strew.api.server.bodies import SMALL_BYTES, MemoryBudget, body_of
from strew.api.server.gate import Gate
from strew.api.server.request_metrics import RequestMetrics
from strew.content.reference import Address
from strew.protocol_number import HEADER, OWN
from tests.tracker.served import listening, session_of, tracker_keyring

LARGE_BYTES = 16 * SMALL_BYTES
LIMIT_BYTES = 2 * LARGE_BYTES


async def test_whoever_comes_first_has_the_room_first() -> None:
    budget = MemoryBudget(10)
    await budget.take(6)
    order: list[int] = []

    async def take(size_bytes: int) -> None:
        await budget.take(size_bytes)
        order.append(size_bytes)

    large, small, gone = (asyncio.ensure_future(take(size)) for size in (8, 3, 9))
    await asyncio.sleep(0)
    assert order == [], "a small one does not overtake a large one for ever"
    gone.cancel()
    budget.give_back(6)
    await asyncio.gather(large, gone, return_exceptions=True)
    assert order == [8]
    budget.give_back(8)
    await small
    budget.give_back(3)
    await budget.take(10)  # nothing was lost by who was cancelled


async def test_who_is_cancelled_in_its_turn_gives_the_room_back() -> None:
    budget = MemoryBudget(10)
    await budget.take(10)
    waiting = asyncio.ensure_future(budget.take(10))
    await asyncio.sleep(0)
    budget.give_back(10)
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await waiting
    async with asyncio.timeout(90.0):
        await budget.take(10)


class Uploads:
    """A route that takes bodies, and says how many it has at once."""

    def __init__(self) -> None:
        self.inside = 0
        self.most = 0
        self.go_on = asyncio.Event()

    async def take(self, request: web.Request) -> web.Response:
        body = await body_of(request, LIMIT_BYTES)
        self.inside += 1
        self.most = max(self.most, self.inside)
        await self.go_on.wait()
        self.inside -= 1
        return web.Response(text=str(len(body)))


@asynccontextmanager
async def uploading() -> AsyncIterator[tuple[Uploads, Address, aiohttp.ClientSession]]:
    uploads = Uploads()
    the_gate = Gate(tracker_keyring(), RequestMetrics(CollectorRegistry()))
    app = web.Application(middlewares=[the_gate.strangers])
    app.add_routes(the_gate.routes({"take": uploads.take}))
    async with AsyncExitStack() as stack:
        address = await stack.enter_async_context(listening(app))
        session = await stack.enter_async_context(session_of())
        session.headers[HEADER] = OWN.text
        yield uploads, address, session


async def test_large_bodies_take_turns_and_small_ones_wait_for_none(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(gate, "BODIES_BYTES_MAX", 2 * LARGE_BYTES)
    async with uploading() as (uploads, address, session):

        async def put(size_bytes: int) -> str:
            async with session.put(
                f"https://{address}/api/v1/uploads/x", data=b"x" * size_bytes
            ) as answer:
                return await answer.text()

        large = [asyncio.ensure_future(put(LARGE_BYTES)) for _ in range(6)]
        async with asyncio.timeout(90.0):
            while uploads.inside < 2:
                await asyncio.sleep(0.01)
            small = asyncio.ensure_future(put(10))
            while uploads.inside < 3:
                await asyncio.sleep(0.01)
            uploads.go_on.set()
            assert await asyncio.gather(small, *large) == ["10", *[str(LARGE_BYTES)] * 6]
        assert uploads.most == 3


@pytest.mark.guard("invariant 11")
@pytest.mark.virtual
async def test_who_finds_no_room_in_time_is_told_to_come_back(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(gate, "BODIES_BYTES_MAX", LARGE_BYTES - 1)
    async with uploading() as (_, address, session):
        url = f"https://{address}/api/v1/uploads/x"
        async with session.put(url, data=b"x" * LARGE_BYTES) as answer:
            assert answer.status == 503 and "Retry-After" in answer.headers


async def test_a_compressed_body_is_refused_unread() -> None:
    packed, headers = gzip.compress(b"{}"), {"Content-Encoding": "gzip"}
    async with uploading() as (_, address, session):
        url = f"https://{address}/api/v1/uploads/x"
        async with session.put(url, data=packed, headers=headers) as answer:
            assert answer.status == 415 and answer.headers["Accept-Encoding"] == "identity"
