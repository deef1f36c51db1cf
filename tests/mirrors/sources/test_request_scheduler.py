"""The number of requests at a source follows what pays, and what the source allows."""

import asyncio
import random
import statistics
import time
from dataclasses import dataclass, field

import pytest
from aiohttp import hdrs

from strew.errors import UnavailableError
from strew.mirrors.sources.reading.description import Description, Expected
from strew.mirrors.sources.reading.remote import Remote, RemoteFile
from strew.mirrors.sources.reading.retries import SourceRefused
from strew.mirrors.sources.reading.source import RANGE_BYTES_MAX, Source, SourceAnswer

pytestmark = pytest.mark.virtual

PIECE = memoryview(bytes(256 << 10))
LARGE, SMALL = [1000_000_000], [100_000] * 2000
MIXED = random.Random(1).choices([0, 500, 100_000, 3_000_000, 20_000_000], k=120)


@dataclass
class Server:
    each_rate: float = 2e6
    link_rate: float = 1e12
    allowed: int = 1000
    status: int = 503
    has_ranges: bool = True
    running: int = 0
    refusals: int = 0
    sent_bytes: int = 0
    waited_bytes: int = 0
    """The most that was sent and not yet used."""
    free_s: float = 0.0
    seen: list[int] = field(default_factory=list)

    async def read(self, sizes: list[int], used_rate: float = 0.0) -> float:
        """The seconds that a folder with files of these sizes takes."""
        files = []
        for number, size in enumerate(sizes):
            known = Description.from_answer(size, {hdrs.ETAG: f'"{"1" * 32}"'})
            source = Source(File(self, known), int, known=known)
            files.append(RemoteFile(f"{number:05}", Expected(size), source))
        began_s, used_bytes = time.monotonic(), 0
        async for piece in Remote.folder("", "all", files).read():
            used_bytes += len(piece)
            self.waited_bytes = max(self.waited_bytes, self.sent_bytes - used_bytes)
            if used_rate:
                await asyncio.sleep(len(piece) / used_rate)
        assert used_bytes == sum(sizes) == self.sent_bytes
        return time.monotonic() - began_s


@dataclass
class File:
    server: Server
    known: Description
    name = "the server"

    async def get(self, first, end):
        server, size = self.server, self.known.size_bytes
        first, end = (first, min(end or size, size)) if server.has_ranges else (0, size)
        await asyncio.sleep(random.uniform(0.04, 0.06))
        if server.running >= server.allowed:
            server.refusals += 1
            raise SourceRefused(server.status, "")
        body = self.body(end - first)
        span = (first, end) if server.has_ranges else None
        return SourceAnswer(self.known, span, body, body.aclose)

    async def body(self, left):
        server = self.server
        server.running += 1
        server.seen.append(server.running)
        try:
            while piece := PIECE[:left]:
                now_s, left = time.monotonic(), left - len(piece)
                server.free_s = max(server.free_s, now_s) + len(piece) / server.link_rate
                await asyncio.sleep(max(server.free_s - now_s, len(piece) / server.each_rate))
                server.sent_bytes += len(piece)
                yield piece
        finally:
            server.running -= 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sizes", "best_s"), [(LARGE, 7.9), (SMALL, 3.2), (MIXED, sum(MIXED) / 1e8)]
)
async def test_a_source_that_limits_each_connection_gets_64(sizes, best_s):
    server = Server()
    assert await server.read(sizes) < 1.3 * best_s
    assert 40 < max(server.seen) <= 64


@pytest.mark.parametrize(("link_rate", "at_most"), [(3e6, 3), (25e6, 24)])
async def test_a_link_is_filled_with_no_more_requests_than_it_needs(link_rate, at_most):
    server = Server(link_rate=link_rate)
    assert await server.read([300_000_000]) < 1.1 * 300e6 / link_rate
    assert statistics.median(server.seen) <= at_most and max(server.seen) <= 3 * at_most


@pytest.mark.parametrize("allowed", [1, 2, 10])
@pytest.mark.parametrize("sizes", [[200_000_000], SMALL[:600]], ids=["large", "small"])
async def test_a_source_that_objects_gets_fewer(allowed, sizes):
    server = Server(allowed=allowed)
    assert await server.read(sizes) < 2 * (sum(sizes) / 2e6 + 30) / allowed
    assert server.refusals < 0.1 * len(server.seen)


@pytest.mark.parametrize("allowed", [2, 8])
async def test_a_limit_may_also_answer_403(allowed):
    assert await Server(allowed=allowed, status=403).read([100_000_000]) < 100 / allowed


async def test_a_permission_that_ends_is_not_taken_for_a_limit_for_long():
    server, began_s = Server(status=403), time.monotonic()
    asyncio.get_running_loop().call_later(2, setattr, server, "allowed", 0)
    with pytest.raises(SourceRefused):
        await server.read(LARGE)
    assert time.monotonic() - began_s < 15


async def test_a_source_that_refuses_all_is_given_up_in_time():
    began_s = time.monotonic()
    with pytest.raises(UnavailableError):
        await Server(allowed=0).read(SMALL)
    assert time.monotonic() - began_s < 45


@pytest.mark.slow
async def test_a_slow_disk_does_not_fill_the_memory_of_64_requests():
    server = Server(each_rate=85e6)
    await server.read([2200_000_000], used_rate=50e6)
    assert server.waited_bytes < 42 * RANGE_BYTES_MAX


async def test_long_files_without_ranges_do_not_take_the_turns_of_those_before_them():
    assert await Server(has_ranges=False).read(MIXED[:40]) < sum(MIXED[:40]) / 2e6
