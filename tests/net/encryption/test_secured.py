"""A port with a hand-made certificate: whom it accepts, and the errors that others get."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import ClientError, ClientSession, ClientTimeout, web

from strew.errors import DeniedError, StrewError, UnavailableError
from strew.net.encryption import secured as secured_module
from strew.net.encryption.secured import SecuredTransport
from strew.protocol.codec import PREFACE
from strew.protocol.messages import Join, PeerId
from strew.security.certificates import credentials as credentials_module
from strew.security.certificates.credentials import TlsCredentials, load
from strew.security.certificates.refusals import refusal
from tests.net.ends import (
    HIGH,
    LOW,
    SWARM,
    Station,
    StoredChunk,
    header,
    loop_turns,
    tapped,
    two_linked,
    until,
)
from tests.security.certificates.issued import Issuer, company, utc


@pytest.fixture
def issuer(tmp_path: Path) -> Issuer:
    return Issuer(tmp_path / "ca")


async def respond(_request: web.BaseRequest) -> web.Response:
    return web.Response(text="inside")


@pytest.fixture
async def high(issuer: Issuer) -> AsyncIterator[Station]:
    """A node that serves HTTP as well."""
    server = web.Server(respond)
    station = await Station(HIGH, credentials=issuer.named(HIGH)).listen(server)
    yield station
    await station.port.close()
    await server.shutdown(1.0)


async def fails(station: Station, other: Station) -> StrewError:
    """The error of a dial that must fail. Neither side has a link afterwards."""
    with pytest.raises(StrewError) as refused:
        await station.dial(other)
    await until(lambda: other.is_settled)
    assert not station.port.links and not other.port.links
    assert not station.owner.up and not other.owner.up
    await station.port.close()
    return refused.value


async def low(credentials: TlsCredentials, name: PeerId = LOW) -> Station:
    return await Station(name, credentials=credentials).listen()


# --- the peer wire --------------------------------------------------------------------------------


@pytest.mark.guard("A new fleet encrypts")
async def test_messages_and_chunks_cannot_be_read_on_the_wire(issuer: Issuer) -> None:
    sender, receiver = [await low(issuer.named(name), name) for name in (LOW, HIGH)]
    async with tapped(sender, receiver) as wire:
        sender.link.send(Join(SWARM, "blake3:" + "7" * 64, b"\0", 1))
        sender.link.send_chunk(header(1, 700), lambda: StoredChunk(b"payload" * 100))
        await until(lambda: receiver.owner.messages and receiver.owner.chunks)
    assert wire and b"blake3:777" not in wire and b"payload" not in wire


async def test_a_certificate_of_another_authority_is_refused_and_told_so(
    high: Station, tmp_path: Path, issuer: Issuer
) -> None:
    stranger = Issuer(tmp_path / "other")
    files = stranger.files("low")
    files.ca.write_bytes(files.ca.read_bytes() + issuer.ca.read_bytes())
    error = await fails(await low(load(files, utc())), high)
    assert isinstance(error, DeniedError) and "does not know the CA" in error.message


async def test_a_node_that_does_not_know_the_other_ones_authority_refuses_it(
    high: Station, tmp_path: Path
) -> None:
    error = await fails(await low(Issuer(tmp_path / "other").named(LOW)), high)
    assert isinstance(error, DeniedError) and "its certificate was rejected" in error.message


async def test_an_expired_certificate_is_refused_and_told_so(
    high: Station, issuer: Issuer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node itself does not start with one; one that runs, and was not renewed, sees this."""
    monkeypatch.setattr(credentials_module, "_check_chain", lambda *_: None)  # it was valid then
    credentials = load(issuer.files("low", for_s=60, at_s=-120), utc(-90))
    error = await fails(await low(credentials), high)
    assert isinstance(error, DeniedError) and "has expired" in error.message


async def test_a_certificate_that_names_nobody_is_refused(high: Station, issuer: Issuer) -> None:
    root = company("root", is_ca=True)
    nobody = company("", root)
    issuer.ca.write_bytes(issuer.ca.read_bytes() + root.pem)
    files = issuer.put("nobody", nobody.pem, nobody.key_pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(files.ca)
    context.load_cert_chain(files.certificate, files.key)
    trusting = await Station(HIGH, credentials=load(issuer.files("high"), utc())).listen()
    assert await https(trusting, context) == "broke off"
    await trusting.port.close()


@pytest.mark.guard("A machine cannot pass as another")
async def test_a_peer_may_only_call_itself_what_its_certificate_says(
    high: Station, issuer: Issuer
) -> None:
    """Either side of a dial: the one that dials, and the one that is dialled."""
    liar = await low(issuer.named("5" * 32))
    error = await fails(liar, high)
    assert isinstance(error, UnavailableError), "a wrong id gets no reason"
    liar = await low(issuer.named("5" * 32))
    honest = await low(issuer.named("3" * 32), PeerId("3" * 32))
    error = await fails(honest, liar)
    assert isinstance(error, DeniedError) and "is not valid for" in error.message
    await liar.port.close()


async def test_a_users_command_may_take_any_id_of_its_half(high: Station, issuer: Issuer) -> None:
    credentials = issuer.credentials("me", is_user=True)
    for _ in range(2):
        me = await low(credentials, credentials.certified.peer_id())
        await me.dial(high)
        await until(lambda: high.port.links)
        await me.port.close()
        await until(lambda: not high.port.links)
    high.owner.up.clear()
    await fails(await low(credentials, LOW), high)


async def test_a_renewal_leaves_links_alone_and_shows_itself_to_new_ones(issuer: Issuer) -> None:
    one, other = await two_linked(issuer)
    renewed = issuer.named(HIGH)
    other.port.keyring.use(renewed.pem)
    one.link.send_chunk(header(1, 1 << 20), lambda: StoredChunk(bytes(1 << 20)))
    await until(lambda: 1 in other.owner.chunks)
    assert not one.owner.lost and not other.owner.lost
    third = await low(issuer.named("5" * 32), PeerId("5" * 32))
    await third.dial(other)
    await until(lambda: len(other.port.links) == 2)
    for station in (one, other, third):
        await station.port.close()


# --- who speaks something else --------------------------------------------------------------------


@pytest.mark.parametrize(
    ("data", "answered"),
    [
        (PREFACE, b""),
        (b"\x16", b""),
        (b"\x16\x03\x01\x00\x05hello", None),
        (b"\x16" + b"\xff" * 2000, None),
    ],
    ids=["peer wire", "half a record", "no hello", "a long record"],
)
async def test_bytes_that_are_no_tls_end_the_connection(
    high: Station, monkeypatch: pytest.MonkeyPatch, data: bytes, answered: bytes | None
) -> None:
    monkeypatch.setattr(secured_module, "HANDSHAKE_WITHIN_S", 0.1)
    monkeypatch.setattr(secured_module, "LINGER_S", 0.1)
    reader, writer = await asyncio.open_connection("127.0.0.1", high.port.port)
    writer.write(data)
    async with asyncio.timeout(60.0):
        response = await reader.read()
    assert response == answered or (answered is None and response[:1] in (b"", b"\x15")), (
        "at most an alert"
    )
    writer.close()


@pytest.mark.guard("A new fleet encrypts", "Files travel inside TLS 1.3")
async def test_tls_1_2_is_refused(high: Station, issuer: Issuer) -> None:
    files = issuer.files("old")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.check_hostname = False
    context.load_verify_locations(files.ca)
    context.load_cert_chain(files.certificate, files.key)
    assert "does not speak TLS 1.3" in await https(high, context)


# --- HTTP -----------------------------------------------------------------------------------------


async def https(station: Station, context: ssl.SSLContext) -> str:
    """The answer to a request, or the reason why there is none."""
    url = f"https://127.0.0.1:{station.port.port}/"
    async with ClientSession(timeout=ClientTimeout(total=5.0)) as session:
        try:
            async with session.get(url, ssl=context) as answer:
                return await answer.text()
        except (ClientError, OSError) as error:
            reason = refusal(error, "it")
            return str(reason) if reason is not None else "broke off"


async def test_http_goes_through_the_same_port_with_a_certificate(
    high: Station, issuer: Issuer
) -> None:
    named = issuer.credentials("box")
    assert await https(high, named.keyring.checking_client) == "inside"
    assert await https(high, named.keyring.client) == "inside"


async def test_an_address_a_person_wrote_must_be_in_the_certificate(
    issuer: Issuer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise any node of the fleet that can redirect traffic could act as the tracker."""
    monkeypatch.setattr("strew.security.certificates.authority.LOOPBACK_HOSTS", ())
    server = web.Server(respond)
    station = Station(HIGH, credentials=issuer.credentials("far", "10.9.9.9"))
    await station.listen(server)
    client = issuer.credentials("mine")
    assert "--host" in await https(station, client.keyring.checking_client)
    assert await https(station, client.keyring.client) == "inside"
    await station.port.close()
    await server.shutdown(1.0)


async def test_without_a_certificate_one_is_asked_for(high: Station, issuer: Issuer) -> None:
    context = ssl.create_default_context(cafile=issuer.ca)
    response = await https(high, context)
    assert "it requires a certificate" in response and "--tls-cert" in response


# --- the transport --------------------------------------------------------------------------------


class Recorder(asyncio.Protocol):
    """Records the calls of a transport to its protocol."""

    def __init__(self) -> None:
        self.transport: SecuredTransport | None = None
        self.data = b""
        self.ended: list[Exception | None] = []
        self.flow: list[str] = []
        self.eof = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, SecuredTransport)
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self.data += data

    def eof_received(self) -> None:
        self.eof = True

    def pause_writing(self) -> None:
        self.flow.append("pause")

    def resume_writing(self) -> None:
        self.flow.append("resume")

    def connection_lost(self, exc: Exception | None) -> None:
        self.ended.append(exc)


Pair = tuple[Recorder, Recorder, SecuredTransport, SecuredTransport]


@pytest.fixture
async def pair(issuer: Issuer) -> AsyncIterator[Pair]:
    """Two ends of one connection."""
    loop = asyncio.get_running_loop()
    one, other = Recorder(), Recorder()
    server = await loop.create_server(
        lambda: SecuredTransport(issuer.credentials("a").keyring.server, one, server_side=True),
        *("127.0.0.1", 0),
    )
    context = issuer.credentials("b").keyring.client
    address = server.sockets[0].getsockname()
    await loop.create_connection(
        lambda: SecuredTransport(context, other, server_side=False), *address
    )
    await until(lambda: one.transport and other.transport)
    assert one.transport is not None and other.transport is not None
    yield one, other, one.transport, other.transport
    for end in (one.transport, other.transport):
        end.abort()
    server.close()


async def test_what_is_written_arrives_whole_in_both_directions(pair: Pair) -> None:
    one, other, a, b = pair
    sent = bytes(range(256)) * 5000
    a.write(sent)
    b.write(memoryview(sent))
    a.write(b"")
    await until(lambda: one.data == sent and other.data == sent)


async def test_a_paused_end_gets_nothing_until_it_resumes(pair: Pair) -> None:
    _, other, a, b = pair
    b.pause_reading()
    b.pause_reading()
    a.write(b"x" * 3_000_000)
    await loop_turns()
    assert other.data == b"" and not b.is_reading()
    b.resume_reading()
    await until(lambda: len(other.data) == 3_000_000)


async def test_a_protocol_that_pauses_itself_gets_no_further_record(pair: Pair) -> None:
    _, other, a, b = pair
    other.data_received = lambda data: (  # type: ignore[method-assign]
        setattr(other, "data", other.data + data),
        b.pause_reading(),
    )[0]
    a.write(b"y" * 100_000)
    await until(lambda: other.data)
    await loop_turns()
    first = len(other.data)
    assert first <= 16 << 10, "one record"
    while len(other.data) < 100_000:
        before = len(other.data)
        b.resume_reading()
        await until(lambda: len(other.data) > before)  # noqa: B023


async def test_a_protocol_that_fails_after_a_pause_loses_its_connection(pair: Pair) -> None:
    _, other, a, b = pair

    def pauses(data: bytes) -> None:
        other.data += data
        b.pause_reading()

    def fails(data: bytes) -> None:
        raise KeyError("a bug")

    errors: list[object] = []
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda _, context: errors.append(context["exception"]))
    other.data_received = pauses  # type: ignore[method-assign]
    a.write(bytes(100_000))
    await until(lambda: other.data)
    other.data_received = fails  # type: ignore[method-assign]
    b.resume_reading()
    await until(lambda: other.ended)
    assert isinstance(errors[0], KeyError)


async def test_a_writer_is_told_when_nobody_reads(pair: Pair) -> None:
    one, _, a, b = pair
    b.pause_reading()
    a.set_write_buffer_limits(high=100_000)
    while not one.flow:
        a.write(bytes(1 << 20))
        await asyncio.sleep(0)
    assert one.flow == ["pause"] and a.get_write_buffer_size() > 0
    b.resume_reading()
    await until(lambda: one.flow == ["pause", "resume"])


async def test_closing_sends_all_data_and_close_notify(pair: Pair) -> None:
    one, other, a, _ = pair
    a.write(b"z" * 1_000_000)
    a.close()
    a.write(b"too late")
    assert a.is_closing()
    await until(lambda: other.ended and one.ended)
    assert len(other.data) == 1_000_000 and other.eof
    assert other.ended == [None] and one.ended == [None]


async def test_bytes_changed_on_the_way_end_the_connection(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, other, a, b = pair
    feed = b.feed
    monkeypatch.setattr(b, "feed", lambda data: feed(bytes(data[:-1]) + bytes([data[-1] ^ 1])))
    a.write(b"pay 10 to Bob")
    await until(lambda: other.ended)
    assert other.data == b"" and isinstance(other.ended[0], StrewError)
