"""Timeouts and size limits of HTTP connections. Sockets are real unless a test only waits."""

from __future__ import annotations

import asyncio
import socket
import tracemalloc
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import aiohttp
import pytest
from aiohttp import web as http

from strew.net.ports import web
from strew.net.ports.clients import ClientConnections
from strew.net.ports.web import HEAD_BYTES_MAX, WebConnection
from tests.net.ends import LOW, Station, loop_turns, rest_of, until, without_handshake_timeout

ANSWER = b"x" * (8 << 20)
"""More than the kernel takes by itself."""


class Served:
    """A port with a small application behind it, as an agent has one."""

    def __init__(self, station: Station, has_request: asyncio.Event) -> None:
        self.station = station
        self.has_request = has_request

    @property
    def port(self) -> int:
        return self.station.port.port

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        return await asyncio.open_connection("127.0.0.1", self.port)


@http.middleware
async def attended(request: http.Request, handler: http.RequestHandler) -> http.StreamResponse:
    transport = request.transport
    assert transport is not None
    connection = transport.get_protocol()
    assert isinstance(connection, WebConnection)
    connection.begun()
    try:
        return await handler(request)  # type: ignore[operator, no-any-return]
    finally:
        connection.answered()


@asynccontextmanager
async def served() -> AsyncIterator[Served]:
    has_request = asyncio.Event()

    async def echo(request: http.Request) -> http.Response:
        has_request.set()
        return http.Response(text=f"{len(await request.read())}")

    async def large(request: http.Request) -> http.Response:
        return http.Response(body=ANSWER)

    app = http.Application(middlewares=[attended], client_max_size=1 << 24)
    app.router.add_route("*", "/", echo)
    app.router.add_get("/large", large)
    runner = http.AppRunner(
        app, keepalive_timeout=web.IDLE_S, max_line_size=65536, max_field_size=65536
    )
    await runner.setup()
    assert runner.server is not None
    station = await Station(LOW).listen(runner.server)
    try:
        yield Served(station, has_request)
    finally:
        await station.port.close()
        await runner.cleanup()


@pytest.fixture(autouse=True)
def short_linger(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(web, "LINGER_S", 0.2)
    without_handshake_timeout(monkeypatch)


def head(size_bytes: int) -> bytes:
    """A request whose head has so many bytes, its end included."""
    start, end = b"GET / HTTP/1.1\r\nHost: localhost\r\nX: ", b"\r\n\r\n"
    return start + b"x" * (size_bytes - len(start) - len(end)) + end


@pytest.mark.guard("invariant 11")
@pytest.mark.virtual
async def test_a_head_that_is_not_whole_in_time_is_refused() -> None:
    async with served() as server:
        reader, writer = await server.connect()

        async def drip() -> None:
            for byte in head(400):
                writer.write(bytes([byte]))
                await asyncio.sleep(web.HEAD_WITHIN_S / 10)

        dripping = asyncio.ensure_future(drip())
        answer = await rest_of(reader)
        dripping.cancel()
        assert answer.startswith(b"HTTP/1.1 408 ") and b"application/problem+json" in answer
        writer.close()


@pytest.mark.virtual
async def test_a_second_head_has_the_same_time() -> None:
    async with served() as server:
        reader, writer = await server.connect()
        writer.write(head(100))
        await reader.readuntil(b"\r\n\r\n0")
        await asyncio.sleep(1.5 * web.HEAD_WITHIN_S)  # idle is no part of a head
        writer.write(head(100)[:50])
        assert (await rest_of(reader)).startswith(b"HTTP/1.1 408 ")
        writer.close()


@pytest.mark.virtual
async def test_a_slow_body_is_no_slow_head() -> None:
    async with served() as server:
        reader, writer = await server.connect()
        writer.write(b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4\r\n\r\n")
        for _ in range(4):
            await asyncio.sleep(0.6 * web.HEAD_WITHIN_S)
            writer.write(b"x")
        async with asyncio.timeout(60.0):
            assert await reader.readuntil(b"\r\n\r\n4")
        writer.close()


@pytest.mark.parametrize("over", [False, True])
async def test_the_size_of_a_head_is_bounded(over: bool) -> None:
    async with served() as server:
        reader, writer = await server.connect()
        writer.write(head(HEAD_BYTES_MAX + (5 if over else 4)))
        if over:
            assert (await rest_of(reader)).startswith(b"HTTP/1.1 431 ")
        else:
            assert await reader.readuntil(b"\r\n\r\n0")
        writer.close()


async def test_a_head_without_end_is_stopped_at_the_limit() -> None:
    async with served() as server:
        _, writer = await server.connect()
        writer.write(b"GET / HTTP/1.1\r\nHost: localhost\r\n")
        async with asyncio.timeout(60.0):
            with pytest.raises(ConnectionError):
                while True:
                    writer.write(b"X-Endless: %s\r\n" % (b"x" * 500))
                    await writer.drain()
                    await loop_turns()
        writer.close()


@pytest.mark.parametrize("cut", [1, 2, 3])
async def test_an_end_that_comes_in_pieces_is_seen(cut: int) -> None:
    async with served() as server:
        reader, writer = await server.connect()
        message = b"\r\n" + head(200)
        for piece in (message[: -4 + cut], message[-4 + cut :], message):
            writer.write(piece)
            await writer.drain()
            await loop_turns()
        async with asyncio.timeout(60.0):
            for _ in range(2):
                await reader.readuntil(b"\r\n\r\n0")
        writer.close()


async def test_bodies_are_not_counted_as_heads() -> None:
    async with served() as server, aiohttp.ClientSession() as session:
        for size_bytes in (0, 1, 100_000, 3_000_000):
            async with session.post(
                f"http://127.0.0.1:{server.port}/", data=b"x" * size_bytes
            ) as answer:
                assert await answer.text() == str(size_bytes)


@pytest.mark.virtual
async def test_an_idle_connection_ends() -> None:
    async with served() as server:
        reader, writer = await server.connect()
        writer.write(head(100))
        await reader.readuntil(b"\r\n\r\n0")
        await asyncio.sleep(web.IDLE_S - 1.0)
        assert not reader.at_eof()
        assert await rest_of(reader) == b""
        writer.close()


async def test_a_connection_can_be_replaced_only_after_its_response() -> None:
    async with served() as server:
        server.station.port.clients = ClientConnections(1)
        reader, writer = await server.connect()
        writer.write(b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n")
        await until(server.has_request.is_set)
        refused, refused_writer = await server.connect()
        assert await rest_of(refused) == b""
        writer.write(b"x")
        await reader.readuntil(b"\r\n\r\n1")
        next_reader, next_writer = await server.connect()
        next_writer.write(head(100))
        await next_reader.readuntil(b"\r\n\r\n0")
        assert await rest_of(reader) == b""
        for end in (writer, refused_writer, next_writer):
            end.close()


async def test_an_answer_that_nobody_reads_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(web, "UNREAD_WITHIN_S", 0.1)
    async with served() as server:
        _, writer = await server.connect()
        writer.write(b"GET /large HTTP/1.1\r\nHost: localhost\r\n\r\n")
        await writer.drain()
        writer.transport.pause_reading()  # type: ignore[attr-defined]
        await until(lambda: len(server.station.port.clients) == 1)
        await until(lambda: len(server.station.port.clients) == 0)
        writer.close()


async def test_half_read_answers_give_their_memory_back(monkeypatch: pytest.MonkeyPatch) -> None:
    """Ten readers take one byte of 8 MiB each, and keep their connections."""
    monkeypatch.setattr(web, "UNREAD_WITHIN_S", 0.05)
    loop = asyncio.get_running_loop()
    async with served() as server, AsyncExitStack() as stack:
        tracemalloc.start()
        stack.callback(tracemalloc.stop)
        for _ in range(10):
            sock = stack.enter_context(socket.socket())
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            sock.setblocking(False)
            await loop.sock_connect(sock, ("127.0.0.1", server.port))
            await loop.sock_sendall(sock, b"GET /large HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert await loop.sock_recv(sock, 1) == b"H"
        await until(lambda: len(server.station.port.clients) == 0)
        await until(lambda: tracemalloc.get_traced_memory()[0] < len(ANSWER) // 2)


@pytest.mark.slow
async def test_a_slow_reader_is_served_to_the_end(monkeypatch: pytest.MonkeyPatch) -> None:
    """For longer than an answer that nobody reads would be kept."""
    monkeypatch.setattr(web, "UNREAD_WITHIN_S", 0.5)
    async with served() as server:
        reader, writer = await server.connect()
        writer.write(b"GET /large HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        received_bytes = 0
        while piece := await reader.read(256 << 10):
            received_bytes += len(piece)
            await asyncio.sleep(0.04)
        assert received_bytes > len(ANSWER)
        writer.close()
