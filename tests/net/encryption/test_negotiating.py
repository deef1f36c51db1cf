"""Which links and requests have TLS, and that nobody on the way can prevent it."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator, Callable

import aiohttp
import pytest
from aiohttp import web
from cryptography import x509

from strew.api.client.client import NodeClient
from strew.api.client.negotiating import Negotiator
from strew.content.reference import Address
from strew.errors import DeniedError, StrewError, UnavailableError
from strew.fleet_key import FleetKey
from strew.net.encryption.secured import FIRST_BYTE
from strew.net.ports.port import DIAL_S
from strew.protocol.messages import PeerId
from strew.security.certificates import derived
from strew.security.certificates.authority import pin_of_authority
from strew.security.certificates.keyring import FleetState, Keyring
from tests.net.ends import HIGH, KEY, LOW, OTHER_KEY, Station, pass_on, until

RELEASED = None
"""In place of a state: a port without TLS."""


@contextlib.asynccontextmanager
async def station(
    name: PeerId, state: FleetState | None, key: FleetKey = KEY
) -> AsyncIterator[Station]:
    """A port whose HTTP says whether the request had TLS."""

    async def answer(request: web.BaseRequest) -> web.Response:
        asked.append(request.get_extra_info("ssl_object") is not None)
        return web.Response(text="ready")

    asked: list[bool] = []
    server = web.Server(answer)
    made = Station(name, key=key, keyring=state and Keyring(key, state))
    made.asked = asked
    try:
        yield await made.listen(server)
    finally:
        await made.port.close()
        await server.shutdown(0)


@contextlib.asynccontextmanager
async def without_tls(port: int, change: Callable[[bytes], bytes]) -> AsyncIterator[int]:
    """A relay that answers TLS as a released version does, and may `change` other traffic."""

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        first = await reader.read(1 << 16)
        if not first or first[0] == FIRST_BYTE:
            writer.write(b"HTTP/1.0 400 Bad Request\r\n\r\n")
            writer.close()
            return
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        far_writer.write(change(first))
        await asyncio.gather(
            pass_on(reader, far_writer, change), pass_on(far_reader, writer, change)
        )

    async with await asyncio.start_server(relay, "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1]


def as_released(data: bytes) -> bytes:
    """Makes a Hello say that its sender cannot encrypt."""
    return data.replace(b"\xc3\xc2\x02", b"\xc3\xc2\x00")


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


@pytest.mark.parametrize("listener", [RELEASED, "clear", "encrypted"])
@pytest.mark.parametrize("dialler", [RELEASED, "clear", "encrypted"])
async def test_a_link_has_tls_if_both_can_and_one_must(
    dialler: FleetState | None, listener: FleetState | None
) -> None:
    async with station(LOW, dialler) as low, station(HIGH, listener) as high:
        await low.dial(high)
        await until(lambda: high.port.links)
        states = {dialler, listener}
        expected = RELEASED not in states and "encrypted" in states
        assert low.link.is_secured == high.link.is_secured == expected


async def test_a_plain_link_is_replaced_when_one_side_begins_to_encrypt() -> None:
    async with station(LOW, "clear") as low, station(HIGH, "clear") as high:
        await low.dial(high)
        await until(lambda: high.port.links)
        high.port.keyring.move_to("encrypted")
        high.port.replace_links()
        await until(lambda: any(link.is_secured for link in low.port.links.values()))


@pytest.mark.guard("No downgrade")
@pytest.mark.parametrize("change", [bytes, as_released])
async def test_nobody_on_the_way_makes_a_link_or_a_request_plain(
    change: Callable[[bytes], bytes],
) -> None:
    error = UnavailableError if change is bytes else DeniedError
    async with (
        station(LOW, "encrypted") as low,
        station(HIGH, "encrypted") as high,
        without_tls(high.port.port, change) as port,
    ):
        with pytest.raises(StrewError):
            await low.port.dial("127.0.0.1", port)
        with pytest.raises(error):
            await greet(port, Keyring(KEY))
        assert not (low.owner.up or high.owner.up or high.asked)


async def test_a_request_is_plain_only_to_a_proven_release_and_never_with_a_pin_alone() -> None:
    async with station(LOW, RELEASED) as old, station(HIGH, "clear") as new:
        for each in (old, new):
            await greet(each.port.port, Keyring(KEY))
        for keyring in (Keyring(None, pin=bytes(16)), Keyring(KEY, "locked")):
            with pytest.raises(DeniedError):
                await greet(old.port.port, keyring)
        assert (old.asked, new.asked) == ([False], [True])


async def test_another_fleet_key_is_named_as_the_cause() -> None:
    async with station(LOW, "encrypted") as low, station(HIGH, "encrypted", OTHER_KEY) as high:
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
        station(LOW, "encrypted") as low,
        station(HIGH, "encrypted") as high,
        await asyncio.start_server(relay, "127.0.0.1", 0) as server,
    ):
        assert (await low.port.dial(*server.sockets[0].getsockname())).is_secured


def test_a_client_offers_p256_unless_openssl_has_a_post_quantum_exchange() -> None:
    sent = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        Keyring(KEY).client.wrap_bio(ssl.MemoryBIO(), sent).do_handshake()
    only_p256 = bytes.fromhex("000a 0004 0002 0017")  # supported_groups (RFC 8446, 4.2.7)
    assert (only_p256 in sent.read()) == (ssl.OPENSSL_VERSION_INFO < (3, 5))
