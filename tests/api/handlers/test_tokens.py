"""Tokens made and machines let in, over HTTP, at a real process; and what the audit log says."""

from __future__ import annotations

import asyncio
import json
import secrets
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import aiohttp
import msgspec
import pytest
from aiohttp import web
from prometheus_client import CollectorRegistry

from strew.api.client.client import NodeClient
from strew.api.client.connection import FeedEvent
from strew.api.client.enrolling import enrol
from strew.api.client.negotiating import Negotiator, Unverified
from strew.api.handlers.joining import JOINS_PER_MINUTE, JoinHandlers
from strew.api.handlers.tokens import TokenHandlers
from strew.api.server import gate
from strew.api.server.gate import Gate, Guard
from strew.api.server.request_metrics import RequestMetrics
from strew.content.reference import Address
from strew.errors import DeniedError, NotFoundError, UnavailableError, UsageError
from strew.security.access.joining import (
    ChallengeAnswer,
    ChallengeRequest,
    EnrolAnswer,
    Welcome,
    encrypt_welcome,
    prove,
)
from strew.security.access.tokens import id_of, pin_of, verifier_of
from strew.security.audit import AUDIT_FILE, AuditLog
from strew.security.certificates import issuing as certificates
from strew.security.certificates.authority import Authority, new_key, request_of
from strew.security.certificates.holders import CertificateHolders
from strew.security.certificates.keyring import Keyring
from strew.security.vault import ADMIN_FILE, TOKENS_FILE, Vault
from tests.support.keyrings import KEY, keyring_of
from tests.support.machines import Fleet
from tests.tracker.served import listening, tracker_keyring

ANCHORS = ("ed25519:" + "A" * 43,)


def client_of(session: aiohttp.ClientSession, address: Address, token: str) -> NodeClient:
    return NodeClient(session, address, token, tls=Negotiator(Keyring(pin=pin_of(token))))


async def join(session: aiohttp.ClientSession, address: Address, token: str) -> Welcome:
    """Enrol a new machine."""
    client = NodeClient(session, address, tls=Unverified())
    return await enrol(client, token, request_of(new_key()), "1" * 32, "")


@dataclass(frozen=True)
class Issuer:
    """A process that keeps tokens, and its owner's client."""

    folder: Path
    vault: Vault
    address: Address
    session: aiohttp.ClientSession
    admin: NodeClient

    def holder(self, token: str) -> NodeClient:
        return client_of(self.session, self.address, token)

    async def join(self, token: str) -> Welcome:
        return await join(self.session, self.address, token)

    def audited(self) -> list[dict[str, object]]:
        path = self.folder / AUDIT_FILE
        return [json.loads(line) for line in path.read_text().splitlines()]


@asynccontextmanager
async def issuing(folder: Path) -> AsyncIterator[Issuer]:
    vault = Vault(folder)
    own = certificates.Issuer(Authority.of_key(KEY), CertificateHolders(folder))
    vault.use_authority(own.pins)
    guard = Guard(vault=vault, audit=AuditLog(folder))
    gate = Gate(tracker_keyring(), RequestMetrics(CollectorRegistry()), guard)
    app = web.Application(middlewares=[gate.strangers])
    app.add_routes(gate.routes(TokenHandlers(gate, vault).handlers()))
    app.add_routes(gate.routes(JoinHandlers(gate, vault, lambda: ANCHORS, lambda: own).handlers()))

    async def authority(_request: web.Request) -> web.Response:
        return web.Response(body=own.pem)

    app.add_routes(gate.routes({"authority": authority, "healthz": authority}))
    async with AsyncExitStack() as stack:
        address = await stack.enter_async_context(listening(app))
        session = await stack.enter_async_context(aiohttp.ClientSession())
        admin = client_of(session, address, vault.make("admin")[1])
        yield Issuer(folder, vault, address, session, admin)


async def test_tokens_are_made_listed_and_revoked(tmp_path: Path) -> None:
    async with issuing(tmp_path) as issuer:
        made = await issuer.admin.make("publish", "app:*", 600.0)
        assert (made.role, made.scope, made.state) == ("publish", "app:*", "live")
        assert made.expires_s == pytest.approx(made.made_s + 600.0)
        listed = {token.id: token for token in await issuer.admin.tokens()}
        assert listed[made.id] == msgspec.structs.replace(made, token="")
        assert (await issuer.admin.revoke(made.id)).state == "revoked"
        with pytest.raises(NotFoundError):
            await issuer.admin.revoke("f" * 16)
        with pytest.raises(UsageError, match="cannot have a scope"):
            await issuer.admin.make("join", "app:*")


async def test_a_token_that_is_no_admins_makes_none(tmp_path: Path) -> None:
    async with issuing(tmp_path) as issuer:
        read = await issuer.admin.make("read")
        with pytest.raises(DeniedError, match="role read does not allow token-new"):
            await issuer.holder(read.token).make("admin")
        with_key = NodeClient(issuer.session, issuer.address, tls=Negotiator(keyring_of()))
        with pytest.raises(DeniedError, match="without a token does not allow token-new"):
            await with_key.make("admin")


async def test_a_machine_joins_once_by_a_token(tmp_path: Path) -> None:
    async with issuing(tmp_path) as issuer:
        token = (await issuer.admin.make("join")).token
        assert (await issuer.join(token)).trust == ANCHORS
        with pytest.raises(DeniedError, match="is used up"):
            await issuer.join(token)
        [used] = [t for t in await issuer.admin.tokens() if t.role == "join"]
        assert (used.state, used.used_from) == ("used", "127.0.0.1")


async def test_of_many_that_join_by_one_token_at_once_one_does(tmp_path: Path) -> None:
    async with issuing(tmp_path) as issuer:
        token = (await issuer.admin.make("join")).token
        joins = [issuer.join(token) for _ in range(JOINS_PER_MINUTE)]
        ended = await asyncio.gather(*joins, return_exceptions=True)
        assert sum(isinstance(end, Welcome) for end in ended) == 1
        assert sum(isinstance(end, DeniedError) for end in ended) == JOINS_PER_MINUTE - 1


async def test_revoked_foreign_and_other_tokens_do_not_join(tmp_path: Path) -> None:
    async with issuing(tmp_path) as issuer:
        revoked = await issuer.admin.make("join")
        await issuer.admin.revoke(revoked.id)
        publish = await issuer.admin.make("publish")
        for token in (revoked.token, publish.token, "f" * 16 + "." + "A" * 43):
            with pytest.raises(DeniedError, match="join token"):
                await issuer.join(token)


async def test_attempts_to_join_are_limited_and_good_ones_do_not_count(tmp_path: Path) -> None:
    async with issuing(tmp_path) as issuer:
        for _ in range(2 * JOINS_PER_MINUTE):
            await issuer.join((await issuer.admin.make("join")).token)
        for _ in range(JOINS_PER_MINUTE):
            with pytest.raises(DeniedError):
                await issuer.join("f" * 16 + "." + "A" * 43)
        with pytest.raises(UnavailableError, match="failed join attempts per minute"):
            await issuer.join("f" * 16 + "." + "A" * 43)
        good = (await issuer.admin.make("join")).token
        assert await issuer.join(good), "no right token waits for the wrong ones"


async def test_who_has_a_join_token_is_asked_whatever_others_send_from_there(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gate, "STRANGER_BURST", 3)
    async with issuing(tmp_path) as issuer:
        for _ in range(2 * JOINS_PER_MINUTE):
            with pytest.raises((DeniedError, UnavailableError)):
                await issuer.join("f" * 16 + "." + "A" * 43)
            async with issuer.session.post(
                f"http://{issuer.address}/api/v1/enrolments", json={}
            ) as answer:
                assert answer.status in (400, 429)
        assert await issuer.join((await issuer.admin.make("join")).token)


async def test_with_an_admin_token_goes_what_was_made_with_it(tmp_path: Path) -> None:
    async with issuing(tmp_path) as issuer:
        stolen = await issuer.admin.make("admin")
        child = await issuer.holder(stolen.token).make("admin")
        grandchild = await issuer.holder(child.token).make("publish")
        mine = await issuer.admin.make("read")
        listed = {token.id: token for token in await issuer.admin.tokens()}
        makers = [listed[token.id].made_by for token in (grandchild, child, stolen)]
        assert makers == [child.id, stolen.id, id_of(issuer.admin._token)]
        assert (await issuer.admin.revoke(stolen.id)).also == (child.id, grandchild.id)
        states = {token.id: token.state for token in await issuer.admin.tokens()}
        assert [states[token.id] for token in (stolen, child, grandchild)] == ["revoked"] * 3
        assert states[mine.id] == "live"
        assert [line["id"] for line in issuer.audited() if line["event"] == "token-revoked"] == [
            *(stolen.id, child.id, grandchild.id)
        ]


async def test_no_request_outlives_its_token(tmp_path: Path) -> None:
    """A thief who sends half of a body, and the rest when the token is revoked."""
    async with issuing(tmp_path) as issuer:
        stolen = await issuer.admin.make("admin")
        body = b'{"role":"admin"}'
        reader, writer = await asyncio.open_connection(*issuer.address)
        writer.write(
            b"POST /api/v1/tokens HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer %s\r\n"
            b"Content-Type: application/json\r\nContent-Length: %d\r\n\r\n%s"
            % (stolen.token.encode(), len(body), body[:5])
        )
        await issuer.admin.tokens()  # by then the other one is being read
        await issuer.admin.revoke(stolen.id)
        writer.write(body[5:])
        async with asyncio.timeout(90.0):
            assert (await reader.readline()).startswith(b"HTTP/1.1 401 ")
        writer.close()
        assert len(await issuer.admin.tokens()) == 2


async def test_what_was_made_can_be_left(tmp_path: Path) -> None:
    async with issuing(tmp_path) as issuer:
        first = await issuer.admin.make("admin")
        made = await issuer.holder(first.token).make("publish")
        assert (await issuer.admin.revoke(first.id, alone=True)).also == ()
        assert {token.id: token.state for token in await issuer.admin.tokens()}[made.id] == "live"


@pytest.mark.guard("security hole")
@pytest.mark.virtual
@pytest.mark.parametrize("alone", [False, True])
def test_the_event_streams_of_all_revoked_tokens_end_and_no_others(
    tmp_path: Path, alone: bool
) -> None:
    """An admin token has made a second one, and that has made a third token."""

    async def listen(events: AsyncIterator[FeedEvent]) -> None:
        with suppress(UnavailableError):
            async for _ in events:
                pass

    async def ended_streams(address: Address, own: str) -> list[bool]:
        async with aiohttp.ClientSession() as session:
            admin = client_of(session, address, own)
            first = await admin.make("admin")
            second = await client_of(session, address, first.token).make("admin")
            third = await client_of(session, address, second.token).make("read")
            listeners = []
            for made in (first, second, third, await admin.make("read")):
                events = client_of(session, address, made.token).events()
                await anext(events)
                listeners.append(asyncio.create_task(listen(events)))
            await admin.revoke(first.id, alone=alone)
            ended, still_open = await asyncio.wait(listeners, timeout=1.0)
            for listener in still_open:
                listener.cancel()
            await asyncio.gather(*listeners, return_exceptions=True)
            return [listener in ended for listener in listeners]

    with Fleet(tmp_path) as fleet:
        own = (tmp_path / "home/.local/share/strew/serve" / ADMIN_FILE).read_text().strip()
        address = Address("127.0.0.1", int(fleet.at.rpartition(":")[2]))
        assert asyncio.run(ended_streams(address, own)) == [True, not alone, not alone, False]


async def test_what_is_answered_does_not_say_which_tokens_there_are(tmp_path: Path) -> None:
    """The same challenge and the same refusal, for an id that exists and one that does not."""
    async with issuing(tmp_path) as issuer:
        created = (await issuer.admin.make("join")).token
        said = set()
        for token in (created[:17] + "A" * 43, "f" * 16 + "." + "A" * 43):
            with pytest.raises(DeniedError) as caught:
                await issuer.join(token)
            said.add(caught.value.message)
        assert len(said) == 1


async def test_a_false_issuer_is_found_out(tmp_path: Path) -> None:
    """Who answers in its place can take the attempt, and learns and gives nothing."""
    token = "0123456789abcdef." + "S" * 43
    seen: list[bytes] = []

    async def challenge(request: web.Request) -> web.Response:
        seen.append(await request.read())
        body = msgspec.json.encode(ChallengeAnswer(bytes(56)))
        return web.Response(body=body, content_type="application/json")

    async def healthz(_request: web.Request) -> web.Response:
        return web.Response()

    async def welcome(request: web.Request) -> web.Response:
        seen.append(await request.read())
        greeting = ChallengeRequest(id_of(token), bytes(32))
        false = secrets.token_bytes(32)
        sealed = encrypt_welcome(false, prove(false, greeting, bytes(56), b""), Welcome("", ""))
        body = msgspec.json.encode(EnrolAnswer(sealed, bytes(64)))
        return web.Response(body=body, content_type="application/json")

    app = web.Application()
    app.router.add_get("/healthz", healthz)
    app.router.add_post("/api/v1/join/challenge", challenge)
    app.router.add_post("/api/v1/enrolments", welcome)
    async with listening(app) as address, aiohttp.ClientSession() as session:
        with pytest.raises(DeniedError, match="did not issue this join token"):
            await join(session, address, token)
    assert len(seen) == 2
    assert not any(b"S" * 43 in body or verifier_of(token) in body for body in seen)


async def test_the_audit_log_tells_of_all_that_and_holds_no_secret(tmp_path: Path) -> None:
    async with issuing(tmp_path) as issuer:
        join = await issuer.admin.make("join")
        publish = await issuer.admin.make("publish", "app:*")
        await issuer.join(join.token)
        await issuer.admin.revoke(publish.id)
        with pytest.raises(DeniedError):
            await issuer.holder(publish.token).tokens()
        with pytest.raises(DeniedError):
            await issuer.join(join.token)
        audited = issuer.audited()
        assert [(line["event"], line["role"]) for line in audited] == [
            ("token-made", "admin"),
            ("token-made", "admin"),
            ("join", "none"),
            ("certificate", "none"),
            ("token-revoked", "admin"),
            ("refused", "none"),
            ("refused", "none"),
        ]
        assert {line["source"] for line in audited} == {"127.0.0.1"}
        kept = (issuer.folder / AUDIT_FILE).read_text() + (issuer.folder / TOKENS_FILE).read_text()
        for secret in (join.token, publish.token, issuer.admin._token):
            assert secret.partition(".")[2] not in kept
        assert KEY.text not in kept


async def test_a_client_without_a_token_asks_as_nobody(tmp_path: Path) -> None:
    async with issuing(tmp_path) as issuer:
        with pytest.raises(DeniedError, match="valid token"):
            await NodeClient(issuer.session, issuer.address, tls=Unverified()).tokens()
