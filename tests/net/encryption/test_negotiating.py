"""Which links and requests have TLS, and that nobody on the way can prevent it."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator

import aiohttp
import pytest
from aiohttp import web
from cryptography import x509

from strew.api.client.client import NodeClient
from strew.api.client.negotiating import Negotiator
from strew.content.reference import Address
from strew.errors import DeniedError, ProtocolError, UnavailableError
from strew.fleet_key import FleetKey
from strew.net.encryption.secured import FIRST_BYTE
from strew.net.ports.port import DIAL_S
from strew.protocol.messages import PeerId
from strew.security.certificates import derived
from strew.security.certificates.authority import pin_of_authority
from strew.security.certificates.keyring import Keyring
from tests.net.ends import HIGH, KEY, LOW, OTHER_KEY, Station, pass_on, until


@contextlib.asynccontextmanager
async def station(
    name: PeerId, key: FleetKey = KEY, *, has_tls: bool = True
) -> AsyncIterator[Station]:
    """A port whose HTTP says whether the request had TLS."""

    async def answer(request: web.BaseRequest) -> web.Response:
        asked.append(request.get_extra_info("ssl_object") is not None)
        return web.Response(text="ready")

    asked: list[bool] = []
    server = web.Server(answer)
    made = Station(name, key=key, keyring=Keyring(key) if has_tls else None)
    made.asked = asked
    try:
        yield await made.listen(server)
    finally:
        await made.port.close()
        await server.shutdown(0)


@contextlib.asynccontextmanager
async def without_tls(port: int) -> AsyncIterator[int]:
    """A relay that answers TLS as a plain web server does, and passes other traffic on."""

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        first = await reader.read(1 << 16)
        if not first or first[0] == FIRST_BYTE:
            writer.write(b"HTTP/1.0 400 Bad Request\r\n\r\n")
            writer.close()
            return
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        far_writer.write(first)
        await asyncio.gather(pass_on(reader, far_writer), pass_on(far_reader, writer))

    async with await asyncio.start_server(relay, "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1]


async def greet(port: int, keyring: Keyring) -> None:
    async with aiohttp.ClientSession() as session:
        address = Address("127.0.0.1", port)
        await NodeClient(session, address, keyring.key, tls=Negotiator(keyring)).greet()


@pytest.mark.parametrize("derive", [derived.with_ed25519, derived.with_p256])
def test_a_derived_certificate_is_valid_and_the_same_on_all_machines(derive) -> None:
    for key in (KEY, *(FleetKey(bytes([number]) * 32) for number in range(1, 50))):
        own = derive(key)
        certificate = x509.load_der_x509_certificate(own.certificate)
        certificate.verify_directly_issued_by(certificate)
        assert derived.host_of(own.certificate) and own == derive(FleetKey(key.secret))
        assert own.pin == pin_of_authority(certificate) != derive(OTHER_KEY).pin


@pytest.mark.parametrize("has_tls", [True, False])
async def test_a_link_has_tls_if_its_ports_have(has_tls: bool) -> None:
    async with station(LOW, has_tls=has_tls) as low, station(HIGH, has_tls=has_tls) as high:
        await low.dial(high)
        await until(lambda: high.port.links)
        assert low.link.is_secured == high.link.is_secured == has_tls


@pytest.mark.guard("No downgrade")
async def test_a_port_with_tls_takes_no_plain_link() -> None:
    async with station(LOW, has_tls=False) as low, station(HIGH) as high:
        with pytest.raises(UnavailableError, match="closed the connection"):
            await low.dial(high)
        assert not (low.owner.up or high.owner.up)


@pytest.mark.guard("No downgrade")
async def test_nobody_on_the_way_makes_a_link_or_a_request_plain() -> None:
    async with (
        station(LOW) as low,
        station(HIGH, has_tls=False) as high,
        without_tls(high.port.port) as port,
    ):
        with pytest.raises(DeniedError, match="does not use TLS"):
            await low.port.dial("127.0.0.1", port)
        with pytest.raises(ProtocolError, match="has no TLS"):
            await greet(port, Keyring(KEY))
        for keyring in (Keyring(None, pin=bytes(16)), Keyring(KEY, "locked")):
            with pytest.raises(DeniedError):
                await greet(port, keyring)
        assert not (low.owner.up or high.owner.up or high.asked)


async def test_another_fleet_key_is_named_as_the_cause() -> None:
    async with station(LOW) as low, station(HIGH, OTHER_KEY) as high:
        with pytest.raises(DeniedError, match="different fleet key"):
            await low.dial(high)
        with pytest.raises(DeniedError, match="different fleet key"):
            await greet(high.port.port, Keyring(KEY))


@pytest.mark.virtual
async def test_a_dial_goes_on_while_a_busy_peer_does_its_handshakes() -> None:
    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, late_s: float):
        with contextlib.suppress(OSError), contextlib.closing(writer):
            while data := await reader.read(1 << 16):
                await asyncio.sleep(late_s)
                writer.write(data)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        answers, onward = await asyncio.open_connection("127.0.0.1", high.port.port)
        await asyncio.gather(copy(reader, onward, 0), copy(answers, writer, 0.8 * DIAL_S))

    async with (
        station(LOW) as low,
        station(HIGH) as high,
        await asyncio.start_server(relay, "127.0.0.1", 0) as server,
    ):
        assert (await low.port.dial(*server.sockets[0].getsockname())).is_secured


def test_a_client_offers_p256_unless_openssl_has_a_post_quantum_exchange() -> None:
    sent = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        Keyring(KEY).client.wrap_bio(ssl.MemoryBIO(), sent).do_handshake()
    only_p256 = bytes.fromhex("000a 0004 0002 0017")  # supported_groups (RFC 8446, 4.2.7)
    assert (only_p256 in sent.read()) == (ssl.OPENSSL_VERSION_INFO < (3, 5))
