"""A peer that was evicted gets no connection, and those it had end."""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
from aiohttp import ClientError, ClientSession, ClientTimeout, web

from strew.content.reference import parse_name
from strew.errors import StrewError, UsageError
from strew.protocol.envelope import reference_for
from strew.protocol.messages import Offer
from strew.protocol.publication import ReferenceText
from strew.protocol.records import Eviction
from strew.security.certificates.credentials import TlsCredentials
from strew.security.certificates.eviction import Context, Evictions
from strew.security.certificates.identity import EVICTED_BACK_S
from tests.net.ends import HIGH, LOW, SWARM, Station, two_linked, until
from tests.security.certificates.issued import Issuer, utc


@pytest.fixture
def issuer(tmp_path: Path) -> Issuer:
    return Issuer(tmp_path / "ca")


def evicting(peer: str, at_s: float = 0.0) -> tuple[str, float]:
    """The eviction of a peer, now or at another time."""
    return peer, utc(at_s).timestamp()


def evictions_of(context: ssl.SSLContext) -> Evictions:
    assert isinstance(context, Context)
    return context.evictions


def test_its_record_is_sent_like_any_other_and_nobody_can_publish_the_name() -> None:
    reference = reference_for(Eviction, LOW)
    assert msgspec.convert(reference, ReferenceText) == reference
    for text in (reference, reference.upper()):
        with pytest.raises(UsageError, match="reserved for evictions"):
            parse_name(text)
    evictions, now = Evictions(), evicting(LOW)
    assert evictions.add(*now)
    assert not evictions.add(*now) and not evictions.add(*evicting(LOW, -60.0))


@pytest.mark.parametrize("evicted", [LOW, HIGH], ids=["dialled here", "was dialled"])
async def test_a_link_that_stands_ends_with_the_next_byte(issuer: Issuer, evicted: str) -> None:
    low, high = await two_linked(issuer)
    heeding = high if evicted == LOW else low
    assert heeding.port.keyring is not None
    for context in (heeding.port.keyring.server, heeding.port.keyring.client):
        evictions_of(context).add(*evicting(evicted))
    heeding.link.send(Offer(SWARM))
    await until(lambda: not low.port.links and not high.port.links)
    with pytest.raises(StrewError):
        await low.dial(high)
    with pytest.raises(StrewError):
        await high.dial(low)
    for station in (low, high):
        await station.port.close()


@pytest.fixture
async def serving(issuer: Issuer) -> AsyncIterator[Station]:
    async def says(_request: web.BaseRequest) -> web.Response:
        return web.Response(text="inside")

    server = web.Server(says)
    station = await Station(HIGH, credentials=issuer.named(HIGH)).listen(server)
    yield station
    await station.port.close()
    await server.shutdown(1.0)


async def test_http_connections_end_and_a_new_certificate_lets_in_again(
    issuer: Issuer, serving: Station
) -> None:
    url = f"https://127.0.0.1:{serving.port.port}/"
    assert serving.port.keyring is not None
    evictions = evictions_of(serving.port.keyring.server)

    async def answer(session: ClientSession, shown: TlsCredentials) -> str:
        async with session.get(url, ssl=shown.keyring.client) as answer:
            return await answer.text()

    async with ClientSession(timeout=ClientTimeout(total=5.0)) as session:
        box, other = issuer.credentials("box"), issuer.credentials("other")
        assert await answer(session, box) == "inside"
        evictions.add(*evicting(box.certified.digits, -EVICTED_BACK_S))
        issuer.authority.evict_all({box.certified.digits: ""}, utc(-EVICTED_BACK_S))
        with pytest.raises((ClientError, OSError)):
            await answer(session, box)  # over the connection that stood
        with pytest.raises((ClientError, OSError)):
            await answer(session, box)
        assert await answer(session, other) == "inside"
        again = issuer.credentials("box")
        assert again.certified == box.certified
        assert await answer(session, again) == "inside"


async def test_a_process_asks_nothing_of_an_evicted_one(issuer: Issuer, serving: Station) -> None:
    mine = issuer.credentials("mine")
    evictions_of(mine.keyring.client).add(*evicting(HIGH))
    async with ClientSession(timeout=ClientTimeout(total=5.0)) as session:
        with pytest.raises(ClientError, match="evicted from this fleet"):
            await session.get(f"https://127.0.0.1:{serving.port.port}/", ssl=mine.keyring.client)
