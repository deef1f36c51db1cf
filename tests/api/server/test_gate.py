"""Which Host is ours, how fast one source may ask, and how answers end."""

import asyncio
from pathlib import Path

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer
from prometheus_client import CollectorRegistry

from strew.api.server import bodies as bodies_module
from strew.api.server import gate
from strew.api.server.gate import Gate, Guard, host_rule
from strew.api.server.request_metrics import RequestMetrics
from strew.discovery.announce.rate_limit import ANNOUNCE_BURST, TRACKER_SLACK
from strew.errors import UnavailableError
from strew.security.vault import Vault
from tests.net.ends import until
from tests.tracker.served import listening, served, tracker_keyring


@pytest.mark.parametrize(
    ("host", "admitted"),
    [
        ("127.0.0.1:7300", True),
        ("10.0.0.1", True),
        ("[::1]:7300", True),
        ("localhost:7300", True),
        ("LOCALHOST", True),
        ("tracker.example:7300", True),
        ("evil.example", False),
        ("tracker.example.evil.example", False),
        ("127.0.0.1.evil.example", False),
        ("", False),
    ],
)
def test_ip_literals_localhost_and_named_hosts_are_ours(host: str, admitted: bool) -> None:
    assert host_rule("Tracker.example")(host) is admitted


async def test_wrong_credentials_are_limited_by_source_and_right_ones_are_not(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A rack behind one address stays in the fleet whatever one of its machines tries."""
    monkeypatch.setattr(gate, "STRANGER_BURST", 5)
    monkeypatch.setattr(gate, "STRANGER_PER_S", 0.1)
    async with served() as on:
        wrong = {"Authorization": "Bearer wrong"}
        seen = []
        for _ in range(8):
            async with on.session.get(on.url("/api/v1/nodes"), headers=wrong) as answer:
                seen.append(answer.status)
                if answer.status == 429:
                    assert 1 <= int(answer.headers["Retry-After"]) <= 10
        assert seen == [401] * 5 + [429] * 3
        for _ in range(8):
            async with on.session.get(on.url("/healthz")) as answer:
                assert answer.status == 200, "a supervisor behind the same proxy sees it alive"
        async with on.session.get(on.url("/nothing")) as answer:
            assert answer.status == 429
        assert await on.client.nodes() == []


async def test_requests_of_one_source_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gate, "MEMBER_BURST", 3)
    monkeypatch.setattr(gate, "MEMBER_PER_S", 0.1)
    async with served() as on:
        for _ in range(3):
            await on.client.nodes()
        with pytest.raises(UnavailableError, match="too many requests from this address"):
            await on.client.nodes()


def test_a_fleet_on_one_machine_stays_within_its_budget() -> None:
    """2000 agents that hear of a publication: a burst of announces and three questions each."""
    agents, asks_each = 2000, ANNOUNCE_BURST + TRACKER_SLACK + 3
    assert agents * asks_each <= gate.MEMBER_BURST


async def test_a_body_that_was_not_wanted_ends_its_connection_and_is_answered() -> None:
    async with served() as on:
        url = on.plain_url("/api/v1/artifacts/blake3:" + "0" * 64)
        async with on.session.get(url, data=b"x" * 300_000) as answer:
            assert answer.status == 401 and answer.headers["Connection"] == "close"


async def test_of_a_refusal_with_a_body_under_way_there_is_one_answer() -> None:
    """What still comes is the rest of the body, and no head that is too long."""
    rest_bytes = 200_000
    async with served() as on:
        reader, writer = await asyncio.open_connection(*on.address)
        writer.write(
            b"PUT /api/v1/names/app/1 HTTP/1.1\r\nHost: localhost\r\n"
            b"Content-Length: %d\r\n\r\n" % rest_bytes
        )
        head = await reader.readuntil(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 401 ")
        writer.write(b"x" * rest_bytes)
        async with asyncio.timeout(90.0):
            assert b"HTTP/1.1" not in await reader.read()
        writer.close()


async def test_the_head_of_the_event_stream_is_all_that_head_gets() -> None:
    async with served() as on:
        async with asyncio.timeout(90.0):
            for _ in range(2):
                async with on.session.head(on.url("/api/v1/events")) as answer:
                    assert answer.status == 200 and answer.content_type == "text/event-stream"
        assert len(on.tracker.feed) == 0


async def test_the_page_has_a_budget_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gate, "STRANGER_BURST", 3)
    monkeypatch.setattr(gate, "STRANGER_PER_S", 0.1)

    async def page(request: web.Request) -> web.Response:
        return web.Response()

    the_gate = Gate(tracker_keyring(), RequestMetrics(CollectorRegistry()))
    app = web.Application(middlewares=[the_gate.strangers])
    app.add_routes(the_gate.routes({"page": page, "nodes": page}))
    async with listening(app) as address, aiohttp.ClientSession() as session:
        seen = []
        for path in ["/api/v1/nodes"] * 4 + ["/"] * 4:
            async with session.get(f"http://{address}{path}") as answer:
                seen.append(answer.status)
        assert seen == [401, 401, 401, 429, 200, 200, 200, 429]


@pytest.mark.guard("security hole")
@pytest.mark.parametrize("by", ["revoked", "revoked elsewhere", "expired"])
@pytest.mark.virtual
async def test_a_stream_ends_with_the_token_that_opened_it(tmp_path: Path, by: str) -> None:
    opened = asyncio.Event()

    async def events(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        await response.write(b"open")
        opened.set()
        await asyncio.Event().wait()
        return response

    vault = Vault(tmp_path)
    the_gate = Gate(tracker_keyring(), RequestMetrics(CollectorRegistry()), Guard(vault=vault))
    app = web.Application(middlewares=[the_gate.strangers])
    app.add_routes(the_gate.routes({"events": events}))
    record, token = vault.make("read", life_s=0.5 if by == "expired" else None)
    other = vault.make("read")[1]
    async with listening(app) as address, aiohttp.ClientSession() as session:

        def stream(shown: str) -> aiohttp.client._RequestContextManager:
            headers = {"Authorization": f"Bearer {shown}"}
            return session.get(f"http://{address}/api/v1/events", headers=headers)

        async with asyncio.timeout(90.0), stream(token) as its, stream(other) as others:
            await opened.wait()
            if by == "revoked":
                the_gate.end_streams(record.id)
            elif by == "revoked elsewhere":
                vault.revoke(record.id)
            with pytest.raises(aiohttp.ClientPayloadError):
                await its.read()
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.05):
                    await others.read()
    assert record.id not in the_gate._open


@pytest.mark.guard("A token does nothing after its revocation")
async def test_a_client_that_has_gone_changes_nothing_with_a_revoked_token(tmp_path: Path) -> None:
    """Its connection ends between the end of its body and the check that follows."""
    has_begun, has_ended, bodies = asyncio.Event(), asyncio.Event(), []

    async def publish(request: web.Request) -> web.Response:
        has_begun.set()
        try:
            body = await request.content.read()
            vault.revoke(record.id)
            writer.close()
            await until(lambda: request.transport is None)
            request[bodies_module._TAKEN].check()
            bodies.append(body)
        finally:
            has_ended.set()
        return web.Response()

    vault = Vault(tmp_path)
    the_gate = Gate(tracker_keyring(), RequestMetrics(CollectorRegistry()), Guard(vault=vault))
    app = web.Application(middlewares=[the_gate.strangers])
    app.add_routes(the_gate.routes({"publish": publish}))
    record, token = vault.make("publish")
    async with listening(app) as address, asyncio.timeout(90.0):
        _, writer = await asyncio.open_connection(*address)
        writer.write(
            b"PUT /api/v1/names/app/1 HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer %s\r\n"
            b"Content-Length: 2\r\n\r\n{}" % token.encode()
        )
        await has_ended.wait()
    assert has_begun.is_set() and not bodies


@pytest.mark.parametrize("error", [RuntimeError("a bug"), UnavailableError("it stops")])
async def test_an_error_never_becomes_part_of_a_body(error: Exception) -> None:
    async def handler(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse(headers={"Content-Length": "20"})
        await response.prepare(request)
        await response.write(b"begun")
        raise error

    app = web.Application()
    app.add_routes(
        Gate(tracker_keyring(), RequestMetrics(CollectorRegistry())).routes({"oci": handler})
    )
    async with TestClient(TestServer(app)) as client:
        with pytest.raises(aiohttp.ClientError):
            await (await client.get("/v2/")).read()
