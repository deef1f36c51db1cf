"""The whole table of routes, asked with every kind of credential, at real services."""

from __future__ import annotations

import random
import zlib
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import aiohttp
import pytest
from aiohttp import web
from aiohttp.compression_utils import ZLibDecompressor
from prometheus_client import CollectorRegistry

from strew.api.server import gate
from strew.api.server.gate import Gate, Guard
from strew.api.server.request_metrics import RequestMetrics
from strew.security import vault as vaults
from strew.security.access.links import BY_TOKEN, SESSION, make_link
from strew.security.access.routes import (
    ADMIN,
    GUEST,
    NODE,
    PLAIN,
    PUBLISH,
    READ,
    ROUTES,
    Pass,
    Route,
    route_of,
)
from strew.security.access.tokens import DAY_S, id_of
from strew.security.certificates.authority import Authority
from strew.security.certificates.credentials import load
from strew.security.certificates.identity import TRACKER_HOST, Certified
from strew.security.certificates.keyring import Keyring
from strew.security.fleet_key import Role
from tests.discovery.announce.makers import artifact_id, peer_id
from tests.security.access.services import ARTIFACT, Tls, certificate_for, path_of, process
from tests.security.certificates.issued import Issuer, utc
from tests.support.keyrings import KEY, keyring_of
from tests.tracker.served import listening, tracker_keyring

REFUSED = (401, 403)
"""What a wrong credential is answered; anything else came from behind the gate."""

MACHINE = (READ, GUEST, NODE)


@dataclass(frozen=True)
class Credential:
    """A bearer token, a certificate, the token of an address or several of them, and their `roles`:
    None if they stand for nothing. The artifact in the requests has no name."""

    name: str
    roles: tuple[Role, ...] | None
    token: str = ""
    tls: Tls = False
    scope: str = ""
    downloads: bool = False
    address: str = ""


def tokens(the_gate: Gate, monkeypatch: pytest.MonkeyPatch) -> Iterator[Credential]:
    """Every kind there is, right and wrong."""
    vault, keyring = the_gate.guard.vault, the_gate._credentials._keyring
    assert vault is not None
    made = {role: vault.make(role)[1] for role in ("read", "publish", "admin", "join")}
    yield Credential("garbage", None, "x" * 60)
    yield Credential("long", None, "x" * 4000)
    yield Credential("of a tab", (READ,), the_gate.dashboard_token(SESSION))
    admin = id_of(made["admin"])
    yield Credential("of a tab that was open too long", None, make_link(keyring, SESSION, admin, 1))
    yield Credential("of a tab that is open for ever", None, f"s.{admin}.{'9' * 5000}.")
    yield Credential(
        "of a tab at another process", None, make_link(keyring_of(), SESSION, admin, 0)
    )
    yield Credential("of a printed address", None, the_gate.dashboard_token())
    for_files = make_link(keyring, BY_TOKEN, id_of(made["publish"]), 0, ARTIFACT.encode())
    yield Credential("of files, shown as a bearer", None, for_files)
    yield Credential("to read", (READ,), made["read"])
    yield Credential("to publish", (READ, PUBLISH), made["publish"], downloads=True)
    for scope in ("app:*", "other:*,another:1"):
        for role, roles in (("read", (READ,)), ("publish", (READ, PUBLISH))):
            text = vault.make(role, scope=scope)[1]
            yield Credential(f"to {role} {scope}", roles, text, scope=scope, downloads=True)
    yield Credential("to make tokens", (READ, ADMIN), made["admin"])
    yield Credential("to join, shown as a bearer", None, made["join"])
    yield Credential("another's secret", None, made["read"][:17] + made["admin"][17:])
    revoked, text = vault.make("admin")
    vault.revoke(revoked.id)
    yield Credential("revoked", None, text)
    yield Credential("of its tab", None, make_link(keyring, SESSION, revoked.id, 0))
    past = vaults.Vault(Path(str(vault._folder)), clock=lambda: vault.now() - 2 * DAY_S)
    _, text = past.make("publish", life_s=DAY_S)
    monkeypatch.setattr(vault, "_tokens", past._tokens)
    yield Credential("expired", None, text)


def without_tokens(the_gate: Gate, *, is_issuer: bool) -> Iterator[Credential]:
    """The certificates of a fleet's own authority, and addresses."""
    vault, keyring = the_gate.guard.vault, the_gate._credentials._keyring
    assert vault is not None

    def shown(name: str, roles: tuple[Role, ...] | None, own: Keyring, scope: str = ""):
        return Credential(name, roles, tls=own.client, scope=scope, downloads=True)

    yield Credential("none", None)
    yield shown("machine", MACHINE, keyring_of(peer_id(1)))
    yield shown("issuer", (*MACHINE, PUBLISH), keyring_of(peer_id(2), is_issuer=True))
    yield shown("of the fleet key", (*MACHINE, PUBLISH), keyring_of())
    for scope in ("", "app:*", "other:*"):
        record = vault.make("publish", scope=scope)[0]
        own = certificate_for(record.id, scope)
        yield shown(f"of a token for {scope}", (READ, GUEST, PUBLISH), own, scope)
    revoked = vault.revoke(vault.make("publish")[0].id)
    yield shown("of a revoked token", None, certificate_for(revoked.id))
    unknown = None if is_issuer else (READ, GUEST, PUBLISH)  # only issuers have all records
    yield shown("of an unknown token", unknown, certificate_for("8" * 16))
    for name, maker, artifact in (
        ("of these files", record.id, ARTIFACT),
        ("of other files", record.id, artifact_id("else")),
        ("of a revoked token's files", revoked.id, ARTIFACT),
    ):
        address = make_link(keyring, BY_TOKEN, maker, 0, artifact.encode())
        yield Credential(name, None, address=address, downloads=name == "of these files")


def refusal(
    row: Route, credential: Credential, certificate: Credential | None = None
) -> int | None:
    """What the table says, told in other words than the gate's: the status of a refusal, None if it
    is to pass. `certificate` is shown besides a token."""
    if row.admits in (Pass.OPEN, Pass.JOIN, Pass.MIRROR):
        return None
    if certificate is not None and row.admits in (GUEST, NODE):
        credential = certificate
    if credential.address and credential.downloads and row.op == "files":
        return None
    if credential.roles is None:
        return 401
    if not (credential.downloads if row.admits is Pass.FILES else row.admits in credential.roles):
        return 403
    if credential.scope or (certificate and certificate.scope):
        if row.op in ("gossip", "reading", "import-model", "rows"):
            return 403
        if "{id}" in row.path and row.op not in ("upload", "take"):
            return 403
    if "other" in credential.scope and row.scoped:
        return 403
    is_other = any("other" in shown.scope for shown in (credential, certificate or credential))
    return 403 if is_other and ("{name:" in row.path or row.op == "import") else None


@pytest.mark.slow
@pytest.mark.guard("Access is denied by default")
@pytest.mark.guard("A machine cannot publish")
@pytest.mark.parametrize("is_tracker", [True, False], ids=["serve", "node"])
async def test_every_route_admits_whom_its_row_names_and_nobody_else(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_tracker: bool
) -> None:
    """In any order, as one answer must not depend on the one before; and HEAD as GET."""
    monkeypatch.setattr(gate, "STRANGER_BURST", 10_000)
    rng = random.Random(7)
    async with process(tmp_path, is_tracker=is_tracker) as server:
        kinds = [
            *without_tokens(server.gate, is_issuer=is_tracker),
            *tokens(server.gate, monkeypatch),
        ]
        requests = [(row, kind) for row in server.rows() for kind in kinds]
        rng.shuffle(requests)
        for row, kind in requests:
            method = rng.choice(("GET", "HEAD")) if row.method == "GET" else row.method
            query = {"token": kind.address} if kind.address else None
            status = await server.status(row, kind.token, kind.tls, method, query)
            expected = refusal(row, kind)
            if row.op in ("token-new", "evict", "check") and not is_tracker:  # it signs nothing
                expected = expected or 403
            assert (status if status in REFUSED else None) == expected, (
                method,
                row.op,
                kind.name,
                status,
            )


@pytest.mark.slow
@pytest.mark.guard("A scope limits reading")
@pytest.mark.parametrize("scope", ["", "other:*"])
async def test_a_hand_made_certificate_limits_any_token_and_does_not_publish(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, scope: str
) -> None:
    monkeypatch.setattr(gate, "STRANGER_BURST", 10_000)
    issuer = Issuer(tmp_path / "ca")
    reads = (scope,) if scope else ()
    tls = load(issuer.files("asker", is_user=True, reads=reads), utc()).keyring.client
    user = Credential("user", (READ, GUEST), tls=tls, scope=scope, downloads=True)
    like_an_issuer = issuer.credentials("machine", TRACKER_HOST).keyring.client
    machine = replace(user, roles=MACHINE, tls=like_an_issuer, scope="")
    async with process(tmp_path / "data", is_tracker=True, hand_made=issuer) as server:
        kinds = [kind for kind in tokens(server.gate, monkeypatch) if kind.name.startswith("to ")]
        for row in server.rows():
            for kind in (user, machine, *kinds):
                status = await server.status(row, kind.token, kind.tls or tls)
                expected = refusal(row, kind, user if kind.token else None)
                assert (status if status in REFUSED else None) == expected, (row.op, kind.name)


def answering(the_gate: Gate) -> web.Application:
    """An application in which every route answers whoever passes the gate."""

    async def answer(_request: web.Request) -> web.Response:
        return web.Response()

    app = web.Application(middlewares=[the_gate.strangers])
    app.add_routes(the_gate.routes({row.op: answer for row in ROUTES}))
    return app


@pytest.mark.guard("Nothing secret travels in clear")
@pytest.mark.parametrize("remote_end", ["source", "destination", "none"])
async def test_plain_http_is_for_loopback_health_the_authority_and_mirrors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, remote_end: str
) -> None:
    ends = {"source": "127.0.0.1", "destination": "127.0.0.2"}
    monkeypatch.setattr(gate, "is_loopback", lambda host: host != ends.get(remote_end))
    vault = vaults.Vault(tmp_path)
    the_gate = Gate(tracker_keyring(), RequestMetrics(CollectorRegistry()), Guard(vault=vault))
    headers = {"Authorization": f"Bearer {vault.make('publish')[1]}"}
    connector = aiohttp.TCPConnector(local_addr=(ends["source"], 0))
    async with (
        listening(answering(the_gate), host=ends["destination"]) as address,
        aiohttp.ClientSession(connector=connector, headers=headers) as session,
    ):
        for row in ROUTES:
            url = f"http://{address}{path_of(row)}"
            async with session.request(row.method, url, json={}) as answer:
                is_refused = "only on loopback" in await answer.text()
            is_for_all = row.op in PLAIN or row.admits is Pass.MIRROR
            assert is_refused is (remote_end != "none" and not is_for_all), row.op
    assert set(PLAIN) == {"healthz", "readyz", "authority"}


@pytest.mark.guard("A replaced authority is refused")
async def test_a_certificate_of_a_replaced_authority_publishes_nothing_on_an_open_connection() -> (
    None
):
    keyring, successor = tracker_keyring(), Authority.of_key(KEY).successor()
    the_gate = Gate(keyring, RequestMetrics(CollectorRegistry()))
    async with (
        listening(answering(the_gate), keyring) as address,
        aiohttp.ClientSession() as session,
    ):
        url, tls = f"https://{address}{path_of(route_of('publish'))}", keyring_of().client
        async with session.put(url, ssl=tls) as answer:
            assert answer.status == 200
        keyring.use(successor.in_memory(Certified(peer_id(3)), [TRACKER_HOST]))
        async with session.put(url, ssl=tls) as answer:
            assert answer.status == 403


@pytest.mark.guard("Web pages cannot use a browser's access")
async def test_a_foreign_host_is_refused_at_every_route(tmp_path: Path) -> None:
    tls = keyring_of().client
    async with process(tmp_path, is_tracker=True) as server:
        for row in server.rows():
            assert await server.status(row, tls=tls, Host="evil.example") == 421, row.op


@pytest.mark.guard("Web pages cannot use a browser's access")
@pytest.mark.parametrize(
    "kind",
    ["text/plain", "application/x-www-form-urlencoded", "multipart/form-data; boundary=x", ""],
)
async def test_no_route_takes_what_a_page_can_make_a_browser_send(
    tmp_path: Path, kind: str
) -> None:
    """The three types that need no permission of the other side, or none. A browser may show a
    certificate for any page."""
    tls = keyring_of().client
    async with process(tmp_path, is_tracker=True) as server:
        admin = server.gate.guard.vault.make("admin")[1]
        for row in server.rows():
            if row.method == "POST" and row.admits is not Pass.MIRROR:
                token = admin if row.admits is ADMIN else ""
                headers = {"Content-Type": kind, "Origin": "https://evil.example"}
                if kind or not token:  # a page cannot add a token
                    assert await server.status(row, token, tls, **headers) == 415, row.op


@pytest.mark.guard("Web pages cannot use a browser's access")
async def test_a_cors_preflight_is_refused(tmp_path: Path) -> None:
    async with process(tmp_path, is_tracker=True) as server:
        ask = {"Origin": "https://evil.example", "Access-Control-Request-Method": "PUT"}
        url = f"http://{server.address}/api/v1/names/app/1"
        async with server.session.options(url, headers=ask) as answer:
            assert answer.status == 405
            assert not [name for name in answer.headers if name.startswith("Access-Control")]


def test_the_table_names_a_rule_for_every_route() -> None:
    assert len({(row.method, row.path) for row in ROUTES}) == len(ROUTES)
    assert {row.op for row in ROUTES if row.admits is Pass.OPEN} == {
        *("healthz", "readyz", "join-challenge", "page", "asset", "session", "authority"),
        "issuers",
    }
    for row in ROUTES:
        if row.method == "GET":
            assert row.admits in (READ, ADMIN, Pass.OPEN, Pass.FILES, Pass.MIRROR), (
                "looking changes nothing"
            )
        else:
            assert row.admits in (GUEST, NODE, PUBLISH, ADMIN, Pass.JOIN, Pass.OPEN, Pass.MIRROR)


@pytest.mark.guard("invariant 8")
async def test_a_handler_without_a_row_cannot_be_mounted(tmp_path: Path) -> None:
    async def handler(request: object) -> object:
        raise AssertionError

    gate = Gate(keyring_of(), RequestMetrics(CollectorRegistry()))
    with pytest.raises(KeyError):
        gate.routes({"erase-everything": handler})  # type: ignore[dict-item]


async def test_an_upload_without_a_name_is_accepted(tmp_path: Path) -> None:
    """What the token may not name is refused when it names it."""
    async with process(tmp_path, is_tracker=True) as server:
        token = server.gate.guard.vault.make("publish", scope="other:*")[1]
        url = f"http://{server.address}/api/v1/uploads/{ARTIFACT}"
        headers = {"Authorization": f"Bearer {token}"}
        async with server.session.put(url, data=b"{}", headers=headers) as answer:
            assert answer.status not in REFUSED


@pytest.mark.slow
@pytest.mark.guard("Malformed input")
async def test_nobody_has_a_body_unpacked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Kilobytes that unpack to millions would cost a stranger nothing, and the fleet a core."""
    unpacked = []

    def unpack(*_: object, **more: object) -> bytes:
        unpacked.append(more)
        raise zlib.error

    monkeypatch.setattr(ZLibDecompressor, "decompress_sync", unpack)
    certified = keyring_of().client
    async with process(tmp_path, is_tracker=True) as server:
        for row in server.rows():
            for tls in (False, certified):
                url = f"https://{server.address}{row.path.partition('{')[0]}"
                headers = {"Content-Encoding": "gzip", "Content-Type": "application/json"}
                async with server.session.request(
                    row.method, url, data=b"\x1f\x8b", headers=headers, ssl=tls
                ) as answer:
                    assert answer.status
    assert unpacked == []
