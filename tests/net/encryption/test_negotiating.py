"""Links and requests have TLS, and nobody on the way can prevent that."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator

import aiohttp
import pytest

from strew.api.client.client import NodeClient
from strew.api.client.negotiating import Negotiator
from strew.content.reference import Address
from strew.errors import DeniedError, ProtocolError
from strew.net.encryption.secured import FIRST_BYTE
from strew.net.ports.port import DIAL_S
from strew.protocol.codec import PREFACE
from strew.protocol.messages import PeerId
from strew.security.certificates.keyring import Keyring
from tests.net.ends import HIGH, LOW, Station, rest_of, without_handshake_timeout
from tests.support.keyrings import keyring_of

TOKEN = "0" * 16 + "." + "A" * 43


@contextlib.asynccontextmanager
async def station(name: PeerId) -> AsyncIterator[Station]:
    made = await Station(name).listen()
    try:
        yield made
    finally:
        await made.port.close()


@pytest.mark.guard("No downgrade")
async def test_a_port_takes_no_plain_link(monkeypatch: pytest.MonkeyPatch) -> None:
    without_handshake_timeout(monkeypatch)
    async with station(HIGH) as high:
        reader, writer = await asyncio.open_connection("127.0.0.1", high.port.port)
        writer.write(PREFACE)
        assert await rest_of(reader) == b""
        writer.close()


@pytest.mark.guard("No downgrade")
async def test_nobody_on_the_way_makes_a_link_or_a_request_plain() -> None:
    first_bytes: set[bytes] = set()

    async def plain_server(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        first_bytes.add((await reader.read(1 << 16))[:1])
        writer.write(b"HTTP/1.0 400 Bad Request\r\n\r\n")
        writer.close()

    async with (
        station(LOW) as low,
        await asyncio.start_server(plain_server, "127.0.0.1", 0) as server,
        aiohttp.ClientSession() as session,
    ):
        address = Address(*server.sockets[0].getsockname())
        with pytest.raises(DeniedError, match="does not use TLS"):
            await low.port.dial(*address)
        for keyring, token in ((keyring_of(LOW), ""), (Keyring(pin=bytes(16)), TOKEN)):
            with pytest.raises(ProtocolError, match="has no TLS"):
                await NodeClient(session, address, token, tls=Negotiator(keyring)).greet()
    assert first_bytes - {b""} == {bytes([FIRST_BYTE])}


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
        assert (await low.port.dial(*server.sockets[0].getsockname())).peer == HIGH


def test_a_client_offers_p256_unless_openssl_has_a_post_quantum_exchange() -> None:
    sent = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        keyring_of().client.wrap_bio(ssl.MemoryBIO(), sent).do_handshake()
    only_p256 = bytes.fromhex("000a 0004 0002 0017")  # supported_groups (RFC 8446, 4.2.7)
    assert (only_p256 in sent.read()) == (ssl.OPENSSL_VERSION_INFO < (3, 5))
