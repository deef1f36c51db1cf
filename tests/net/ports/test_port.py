"""One port for the peer protocol and HTTP: dialling, pairing of connections, and refusals."""

from __future__ import annotations

import asyncio
import errno
import os
import select
import socket

import aiohttp
import pytest
from aiohttp import web

from strew.errors import DeniedError, ProtocolError, UnavailableError
from strew.net.links import handshaking
from strew.net.links.handshake import Handshake
from strew.net.payload.lane import Lane
from strew.net.ports import port as port_module
from strew.net.ports.clients import ClientConnections
from strew.net.ports.port import Identity
from strew.net.ports.web import WebConnection
from strew.protocol.codec import PREFACE, Hello
from strew.protocol.messages import Offer
from strew.protocol.streams import Backlog
from strew.protocol_number import OWN, PROTOCOL, MismatchError
from strew.security.certificates.keyring import Keyring
from tests.net.ends import (
    HIGH,
    LOW,
    OTHER_KEY,
    SWARM,
    Station,
    StoredChunk,
    closed_port,
    connect,
    header,
    no_descriptor_left,
    rest_of,
    two_linked,
    until,
    without_handshake_timeout,
)
from tests.support.keyrings import keyring_of


async def close(*stations: Station) -> None:
    for station in stations:
        await station.port.close()
    await asyncio.sleep(0)


async def exchange_messages(low: Station, high: Station) -> None:
    """A message goes each way over the one link both sides keep."""
    low.link.send(Offer(SWARM))
    high.link.send(Offer(SWARM))
    await until(lambda: low.owner.messages and high.owner.messages)


# --- links ----------------------------------------------------------------------------------------


async def test_a_dial_ends_in_a_link_on_both_sides() -> None:
    low, high = await two_linked()
    assert low.link.peer == HIGH and low.link.dialled
    assert high.link.peer == LOW and not high.link.dialled
    assert (high.link.host, high.link.port, high.link.zone) == (
        "127.0.0.1",
        low.port.port,
        "rack",
    )
    await exchange_messages(low, high)
    await close(low, high)


async def test_a_backlog_allows_a_trial_of_the_window() -> None:
    low, high = await two_linked()
    low.link.send(Backlog(SWARM))
    await exchange_messages(low, high)
    assert high.link.lanes.first.window.stream.has_backlog
    assert not low.link.lanes.first.window.stream.has_backlog
    await close(low, high)


async def test_both_dial_at_once_and_keep_one_link() -> None:
    for _ in range(5):
        low, high = await Station(LOW).listen(), await Station(HIGH).listen()
        await asyncio.gather(low.dial(high), high.dial(low))
        await until(lambda: low.is_settled and high.is_settled)  # noqa: B023
        assert low.link.dialled and not high.link.dialled, "the lower id's is kept"
        await exchange_messages(low, high)
        assert len(low.owner.up) == len(high.owner.up) == 1, "no other was used first"
        assert not low.owner.lost and not high.owner.lost
        await close(low, high)


async def test_a_dial_that_follows_the_answer_to_the_other_side_takes_that_link(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It would replace a link that is in use, and a plan would take the child for gone."""
    low, high = await Station(LOW).listen(), await Station(HIGH).listen()
    own_dial, answers, dials = low.port._own_dial, [], []

    def dial_after_both_answers(host: str, theirs: Hello):
        answers.append(theirs)
        if len(answers) == 2:
            dials.append(asyncio.ensure_future(low.dial(high)))
        return own_dial(host, theirs)

    monkeypatch.setattr(low.port, "_own_dial", dial_after_both_answers)
    await high.dial(low)
    assert await dials[0] is low.link and not low.link.dialled
    await exchange_messages(low, high)
    assert not low.owner.lost and not high.owner.lost
    await close(low, high)


async def test_a_node_whose_own_dial_gets_no_answer_accepts_the_other_dial(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Both dial, and nothing comes back to the one whose link would be kept."""
    monkeypatch.setattr(handshaking, "CROSSING_S", 0.05)
    low, high = await Station(LOW).listen(), await Station(HIGH).listen()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        high.port.port = silent.getsockname()[1]
        lost = asyncio.ensure_future(low.dial(high))
        await until(lambda: select.select([silent], [], [], 0)[0])
        assert (await high.dial(low)).peer == LOW
        await until(lambda: low.port.links)
        lost.cancel()
    assert high.link.dialled and not high.owner.lost
    await exchange_messages(low, high)
    await close(low, high)


async def test_a_second_dial_replaces_the_link_and_tells_its_end() -> None:
    low, high = await two_linked()
    first = low.link
    await low.dial(high)
    await until(lambda: len(high.owner.up) == 2)
    assert low.link is not first and first.closed
    assert [reason for _, reason in low.owner.lost] == ["replaced by a newer link"]
    await exchange_messages(low, high)
    await close(low, high)


async def test_a_dial_long_after_the_other_sides_replaces_its_link() -> None:
    """The dialling node has lost the link already, and the other's end may look alive for long."""
    low, high = await two_linked()
    first = high.link
    high.port.links.clear()
    low.link.since_s -= port_module.DIAL_S
    await high.dial(low)
    assert high.link is not first and not high.link.closed
    await exchange_messages(low, high)
    await close(low, high)


async def test_links_from_an_address_that_this_machine_lost_are_ended(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    low, high = await two_linked()
    low.port.lose_dead_addresses()
    assert low.port.links, "it has it still"
    assert low.link.sockets is not None
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as elsewhere:
        monkeypatch.setattr(elsewhere.__class__, "getsockname", lambda self: ("192.0.2.1", 1))
        low.port.lose_dead_addresses()
    assert not low.port.links and low.owner.lost == [(HIGH, "the address of this machine changed")]
    monkeypatch.undo()
    await close(low, high)


async def test_a_node_that_died_and_came_back_replaces_its_old_link() -> None:
    """Its old connections still look alive; the epoch tells the two runs apart."""
    high = await Station(HIGH).listen()
    before = await Station(LOW, identity=Identity(LOW, epoch="aa")).listen()
    await before.dial(high)
    await until(lambda: high.port.links)
    after = await Station(LOW, identity=Identity(LOW, epoch="bb")).listen()
    await high.dial(after)
    await until(lambda: after.port.links)
    assert high.link.epoch == "bb" and high.link.dialled
    assert len(high.owner.lost) == 1
    await exchange_messages(after, high)
    await close(before, after, high)


async def test_three_nodes_have_three_links() -> None:
    stations = [await Station(name).listen() for name in (LOW, HIGH, "5" * 32)]  # type: ignore[arg-type]
    for i, one in enumerate(stations):
        for other in stations[:i]:
            await one.dial(other)
    await until(lambda: all(len(s.port.links) == 2 for s in stations))
    await close(*stations)


# --- refusals -------------------------------------------------------------------------------------


async def test_a_node_of_another_fleet_is_refused_on_both_sides() -> None:
    low, high = await Station(LOW).listen(), await Station(HIGH, key=OTHER_KEY).listen()
    for one, other in ((low, high), (high, low)):
        with pytest.raises(DeniedError, match="certificate was rejected"):
            await one.dial(other)
    await until(lambda: low.is_settled and high.is_settled)
    assert not low.owner.up and not high.owner.up
    await close(low, high)


@pytest.mark.guard("A machine cannot pass as another")
@pytest.mark.parametrize("shows", ["nothing", "another id"])
async def test_a_link_needs_a_certificate_for_the_id_in_its_hello(shows: str) -> None:
    high, keyring = await Station(HIGH).listen(), keyring_of("5" * 32)
    if shows == "nothing":  # as the holder of a read token
        authority, keyring = keyring.files.ca.decode(), Keyring()
        keyring.trust(authority)
    refused: list[str] = []
    high.port.on_failed_handshake = lambda host, error: refused.append(host)
    reader, writer = await connect(high, keyring)
    writer.write(Handshake(Hello(PROTOCOL, LOW, "aa", "bb", "control", 0, "", bytes(32))).start())
    assert await rest_of(reader) == b"" and refused == ["127.0.0.1"]
    writer.close()
    await close(high)


async def test_a_node_without_a_certificate_dials_nobody() -> None:
    low, high = await Station(LOW, keyring=Keyring()).listen(), await Station(HIGH).listen()
    with pytest.raises(UnavailableError, match="without a certificate"):
        await low.dial(high)
    await close(low, high)


async def test_a_dialler_of_another_protocol_is_told_that_of_the_listener(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("strew.net.ports.port.PROTOCOL", PROTOCOL + 1)
    low, high = await Station(LOW).listen(), await Station(HIGH).listen()
    with pytest.raises(MismatchError) as raised:
        await low.dial(high)
    assert raised.value.other == OWN and not (low.port.links or high.port.links)
    await close(low, high)


async def test_ones_own_address_is_no_peer() -> None:
    low = await Station(LOW).listen()
    with pytest.raises((ProtocolError, UnavailableError)):
        await low.dial(low)
    assert not low.port.links
    await close(low)


async def test_a_closed_port_is_unavailable() -> None:
    low = await Station(LOW).listen()
    with closed_port() as port, pytest.raises(UnavailableError, match=rf"127\.0\.0\.1:{port}"):
        await low.port.dial("127.0.0.1", port)
    await close(low)


async def test_a_failed_dial_ends_its_other_connection_too(monkeypatch: pytest.MonkeyPatch) -> None:
    ended: list[bool] = []

    async def connected(host: str, port: int, socket_for: object) -> socket.socket:
        if socket_for is port_module.small_socket:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        try:
            await asyncio.Event().wait()  # the network loses the SYN
            raise AssertionError
        finally:
            ended.append(True)

    monkeypatch.setattr(port_module, "connected", connected)
    low = await Station(LOW).listen()
    with pytest.raises(UnavailableError, match="refused"):
        await low.port.dial("127.0.0.1", 1)
    await until(lambda: ended)
    await close(low)


@pytest.mark.parametrize("cancelled", [True, False])
async def test_connections_that_wait_for_an_answer_end_with_their_dial(
    cancelled: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    without_handshake_timeout(monkeypatch)
    ends: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []
    server = await asyncio.start_server(lambda *end: ends.append(end), "127.0.0.1", 0)
    low = await Station(LOW).listen()
    dial = asyncio.create_task(low.port.dial("127.0.0.1", server.sockets[0].getsockname()[1]))
    await until(lambda: len(ends) == 2)
    if cancelled:
        dial.cancel()
    else:
        ends.pop()[1].close()
    with pytest.raises(asyncio.CancelledError if cancelled else UnavailableError):
        await dial
    async with asyncio.timeout(60.0):
        for reader, writer in ends:
            await reader.read()
            writer.close()
    server.close()
    await close(low)


async def test_a_dial_fails_at_once_with_the_reason_of_any_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def connected(*_: object) -> socket.socket:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(port_module, "connected", connected)
    low = await Station(LOW).listen()
    asyncio.get_running_loop().set_exception_handler(lambda *_: None)
    with pytest.raises(UnavailableError, match="new thread"):
        await low.port.dial("localhost", 1)
    await close(low)


@pytest.mark.parametrize(
    ("host", "port"),
    [("127.0.0.1", 99_999), ("127.0.0.1", -1), ("\x00", 80), ("a" * 300, 80), ("\udcff", 80)],
)
async def test_an_address_that_cannot_be_is_unavailable(host: str, port: int) -> None:
    """A peer may name it in a plan: it must not break the dialling of others."""
    low = await Station(LOW).listen()
    with pytest.raises(UnavailableError):
        await low.port.dial(host, port)
    await close(low)


async def test_a_server_of_something_else_is_no_peer() -> None:
    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        await writer.drain()

    server = await asyncio.start_server(talk, "127.0.0.1", 0)
    low = await Station(LOW).listen()
    with pytest.raises(DeniedError, match="does not use TLS"):
        await low.port.dial("127.0.0.1", server.sockets[0].getsockname()[1])
    server.close()
    await close(low)


async def test_a_silent_server_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    without_handshake_timeout(monkeypatch)
    monkeypatch.setattr(port_module, "DIAL_S", 0.1)
    low = await Station(LOW).listen()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        async with no_descriptor_left():
            with pytest.raises(UnavailableError, match="did not answer"):
                await low.port.dial(*silent.getsockname())
    await close(low)


@pytest.mark.parametrize("data", [b"", PREFACE[:1], PREFACE, PREFACE + b"\x00\x00"])
async def test_half_a_handshake_then_silence_is_disconnected(
    data: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(port_module, "HANDSHAKE_S", 0.1)
    monkeypatch.setattr(handshaking, "HANDSHAKE_S", 0.1)
    low = await Station(LOW).listen()
    reader, writer = await connect(low)
    writer.write(data)
    assert await rest_of(reader) == b""
    writer.close()
    await close(low)


async def test_four_gib_frames_from_a_stranger_are_refused_at_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    without_handshake_timeout(monkeypatch)
    low = await Station(LOW).listen()
    reader, writer = await connect(low)
    writer.write(PREFACE + b"\xff\xff\xff\xff\x01" + bytes(1000))
    assert await rest_of(reader) == b""
    writer.close()
    await close(low)


async def test_a_connection_whose_second_one_does_not_come_is_closed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    without_handshake_timeout(monkeypatch)
    high = await Station(HIGH).listen()
    failures: list[str] = []
    high.port.on_failed_handshake = lambda host, error: failures.append(error.message)
    handshake = Handshake(Hello(PROTOCOL, LOW, "aa", "bb", "control", 0, "", bytes(32)))
    reader, writer = await connect(high)
    writer.write(handshake.start())
    while not handshake.done:
        data = await reader.read(4096)
        assert data, "the connection ended"
        monkeypatch.setattr(port_module, "HANDSHAKE_S", 0.01)  # only the last wait is short
        writer.write(handshake.feed(data))
    assert await rest_of(reader) == b""
    assert not failures and not high.owner.up
    writer.close()
    await close(high)


async def test_a_link_that_cannot_be_set_up_does_not_prevent_the_next_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fail(*_: object) -> None:
        raise RuntimeError("a bug")

    low, high = await Station(LOW).listen(), await Station(HIGH).listen()
    errors: list[object] = []
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda _, context: errors.append(context["exception"]))
    with monkeypatch.context() as patch:
        patch.setattr(Lane, "__init__", fail)
        with pytest.raises(UnavailableError, match="a bug"):
            await low.dial(high)
    assert errors and not low.port.links
    await low.dial(high)
    assert not low.owner.lost, "the first link was never up"
    await close(low, high)


async def test_accepted_connections_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    without_handshake_timeout(monkeypatch)
    requests: list[bytes] = []

    class NeverAnswers(asyncio.Protocol):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            self.connection = transport.get_protocol()

        def data_received(self, data: bytes) -> None:
            assert isinstance(self.connection, WebConnection)
            self.connection.begun()
            requests.append(data)

    low = Station(LOW)
    await low.port.listen("127.0.0.1", 0, NeverAnswers, clients=ClientConnections(2))
    kept = [await asyncio.open_connection("127.0.0.1", low.port.port) for _ in range(2)]
    for _, busy in kept:
        busy.write(b"GET / HTTP/1.1\r\n\r\n")
    await until(lambda: len(requests) == 2)
    reader, writer = await asyncio.open_connection("127.0.0.1", low.port.port)
    assert await rest_of(reader) == b""
    kept[0][1].close()
    writer.close()
    await until(lambda: len(low.port.clients) < 2)
    _, again = await asyncio.open_connection("127.0.0.1", low.port.port)
    await until(lambda: len(low.port.clients) == 2)
    again.close()
    kept[1][1].close()
    await close(low)


async def test_a_link_does_not_count_as_a_client_connection() -> None:
    low, high = Station(LOW), await Station(HIGH).listen()
    await low.port.listen("127.0.0.1", 0, asyncio.Protocol, clients=ClientConnections(2))
    await high.dial(low)
    await until(lambda: low.port.links)
    assert len(low.port.clients) == 0
    await high.port.close()
    await close(low)


# --- HTTP -----------------------------------------------------------------------------------------


async def test_http_and_the_peer_protocol_share_a_port() -> None:
    async def hello(request: web.Request) -> web.Response:
        return web.Response(text=await request.text() or "hello")

    app = web.Application()
    app.router.add_route("*", "/", hello)
    runner = web.AppRunner(app)
    await runner.setup()
    assert runner.server is not None
    low = await Station(LOW).listen()
    high = await Station(HIGH).listen(runner.server)
    await low.dial(high)
    address = f"http://127.0.0.1:{high.port.port}/"
    async with aiohttp.ClientSession() as session:
        async with session.get(address) as answer:
            assert await answer.text() == "hello"
        async with session.post(address, data="x" * 100_000) as answer:
            assert len(await answer.text()) == 100_000
    await exchange_messages(low, high)
    await close(low, high)
    await runner.cleanup()


async def test_http_that_comes_byte_by_byte_is_http() -> None:
    async def hello(request: web.Request) -> web.Response:
        return web.Response(text="hello")

    app = web.Application()
    app.router.add_get("/", hello)
    runner = web.AppRunner(app)
    await runner.setup()
    assert runner.server is not None
    low = await Station(LOW).listen(runner.server)
    reader, writer = await asyncio.open_connection("127.0.0.1", low.port.port)
    for byte in b"GET / HTTP/1.0\r\nHost: localhost\r\n\r\n":
        writer.write(bytes([byte]))
        await writer.drain()
    async with asyncio.timeout(60.0):
        assert (await reader.read()).endswith(b"hello")
    writer.close()
    await close(low)
    await runner.cleanup()


async def test_a_file_that_shrank_does_not_end_the_link() -> None:
    low, high = await two_linked()
    stored = StoredChunk(bytes(1000), before=b"")
    os.truncate(stored.file.fileno(), 100)
    low.link.send_chunk(header(1, 1000), lambda: stored)
    low.link.send_chunk(header(2, 4), lambda: StoredChunk(b"next"))
    await until(lambda: 2 in high.owner.chunks or high.owner.lost)
    assert not high.owner.lost
    await close(low, high)


# --- the end --------------------------------------------------------------------------------------


async def test_closing_ends_every_link_and_tells_only_the_others() -> None:
    low, high = await two_linked()
    await low.port.close()
    await until(lambda: high.owner.lost)
    assert low.owner.lost == [] and not low.port.links
    await close(high)


async def test_links_and_failed_dials_leave_no_descriptors_behind() -> None:
    async with no_descriptor_left():
        low, high = await two_linked()
        low.link.send_chunk(header(1, 1 << 20), lambda: StoredChunk(bytes(1 << 20)))
        await until(lambda: 1 in high.owner.chunks)
        with closed_port() as port, pytest.raises(UnavailableError):
            await low.port.dial("127.0.0.1", port)
        await close(low, high)
