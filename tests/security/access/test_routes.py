"""The whole table of routes, asked with every kind of credential, at real services."""

from __future__ import annotations

import random
import time
import zlib
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from aiohttp.compression_utils import ZLibDecompressor

from strew.api.server import gate
from strew.api.server.gate import Guard
from strew.fleet_key import Role
from strew.security import vault as vaults
from strew.security.access.links import link_token, session_token
from strew.security.access.routes import ADMIN, NODE, PUBLISH, READ, ROUTES, Pass, Route
from strew.security.access.signing import RequestKey
from strew.security.access.tokens import DAY_S, is_token
from strew.settings.settings import Profile
from tests.discovery.announce.makers import artifact_id
from tests.security.access.services import ARTIFACT, OTHER_KEY, process
from tests.support.node_settings import KEY

REFUSED = (401, 403)
"""What a wrong credential is answered; anything else came from behind the gate."""

FILES = "of these files"


@dataclass(frozen=True)
class Credential:
    """A bearer token, or a key to sign with, and the role it stands for: None if it stands for
    nothing. `names`: whether it may publish as `app:1`. `is_known`: whether it stands for
    something, though not here. `reads`: whether it may read all names; else none of `app:1`."""

    name: str
    shown: str | RequestKey
    role: Role | None
    names: bool = True
    is_known: bool = False
    reads: bool = True


def credentials(
    guard: Guard, monkeypatch: pytest.MonkeyPatch, *, strict: bool
) -> Iterator[Credential]:
    """Every kind there is, right and wrong: bearer tokens, then keys to sign with."""
    vault = guard.vault
    assert vault is not None
    made = {role: vault.make(role)[1] for role in ("read", "publish", "admin", "join")}
    yield Credential("none", "", None)
    yield Credential("garbage", "x" * 60, None)
    yield Credential("long", "x" * 4000, None)
    yield Credential("of another fleet, to read", OTHER_KEY.viewer_token(), None)
    yield Credential("of another fleet's node", OTHER_KEY.node_token(), None)
    yield Credential("of another fleet, to publish", OTHER_KEY.publish_token(), None)
    yield Credential("the fleet's, to read", KEY.viewer_token(), Role.READ)
    yield Credential("the fleet's, of a node", KEY.node_token(), Role.NODE)
    now_s = time.time()
    yield Credential("of a tab", session_token(KEY, now_s), Role.READ)
    yield Credential("of a tab that was open for too long", session_token(KEY, 0.0), None)
    yield Credential("of a tab that is open for ever", f"s.{'9' * 5000}.", None)
    yield Credential("of a tab of another fleet", session_token(OTHER_KEY, now_s), None)
    yield Credential("of a printed address", link_token(KEY, now_s), None)
    publishes = None if strict else Role.PUBLISH
    yield Credential("the fleet's, to publish", KEY.publish_token(), publishes, is_known=True)
    yield Credential(FILES, KEY.read_token(ARTIFACT), None)
    yield Credential("of other files", KEY.read_token(artifact_id("else")), None)
    yield Credential("to read", made["read"], Role.READ)
    _, text = vault.make("read", scope="other:*,another:1")
    yield Credential("to read something else", text, Role.READ, reads=False)
    yield Credential("to publish", made["publish"], Role.PUBLISH)
    yield Credential("to publish that", vault.make("publish", scope="app:*")[1], Role.PUBLISH)
    _, text = vault.make("publish", scope="other:*")
    yield Credential("to publish something else", text, Role.PUBLISH, names=False)
    yield Credential("to make tokens", made["admin"], Role.ADMIN)
    yield Credential("to join, shown as a bearer", made["join"], None)
    yield Credential("another's secret", made["read"][:17] + made["admin"][17:], None)
    revoked, text = vault.make("admin")
    vault.revoke(revoked.id)
    yield Credential("revoked", text, None)
    _, text = vault.make("admin", life_s=DAY_S)
    yield Credential("in time", text, Role.ADMIN)
    past = vaults.Vault(Path(str(vault._folder)), clock=lambda: vault.now() - 2 * DAY_S)
    _, text = past.make("publish", life_s=DAY_S)
    monkeypatch.setattr(vault, "_tokens", past._tokens)
    yield Credential("expired", text, None)


KEYS = {
    token: RequestKey.from_fleet_key(fleet, role)
    for fleet in (KEY, OTHER_KEY)
    for role, token in (
        (Role.READ, fleet.viewer_token()),
        (Role.NODE, fleet.node_token()),
        (Role.PUBLISH, fleet.publish_token()),
    )
}


def signing(shown: list[Credential]) -> Iterator[Credential]:
    """The keys to sign with that belong to these tokens."""
    for kind in shown:
        text = str(kind.shown)
        key = RequestKey.from_token(text) if is_token(text) else KEYS.get(text)
        if key is not None:
            yield replace(kind, name=f"signed, {kind.name}", shown=key)


def refusal(row: Route, credential: Credential, *, signed_only: bool = False) -> int | None:
    """What the table says, told in other words than the gate's: the status of a refusal, None if it
    is to pass."""
    wrong = 403 if credential.role is not None or credential.is_known else 401
    if row.admits in (Pass.OPEN, Pass.JOIN, Pass.MIRROR):
        return None
    if row.admits is Pass.FILES:
        return None if credential.name == FILES or credential.role is Role.NODE else wrong
    assert isinstance(row.admits, frozenset)
    if credential.role is None or credential.role not in row.admits:
        return wrong
    if signed_only and isinstance(credential.shown, str) and row.admits != READ:
        return 403
    if not credential.reads and ("{id}" in row.path or "{name:" in row.path):
        return None if row.op == "transfer" else 403
    return 403 if row.scoped and not credential.names else None


@pytest.mark.slow
@pytest.mark.guard("Access is denied by default")
@pytest.mark.parametrize(
    ("is_tracker", "profile", "settings"),
    [
        pytest.param(True, "lab", {}, id="serve-lab"),
        pytest.param(True, "lab", {"publish_token": True}, id="serve-publish-token"),
        pytest.param(True, "lab", {"signed_requests": True}, id="serve-signed-requests"),
        pytest.param(True, "strict", {}, id="serve-strict"),
        pytest.param(False, "lab", {}, id="node-lab"),
        pytest.param(False, "strict", {}, id="node-strict"),
        *(  # a node has the same gate
            pytest.param(False, "lab", {key: True}, id=f"node-{key}", marks=pytest.mark.slow)
            for key in ("publish_token", "signed_requests")
        ),
    ],
)
async def test_every_route_admits_whom_its_row_names_and_nobody_else(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    is_tracker: bool,
    profile: Profile,
    settings: dict[str, bool],
) -> None:
    """In any order, as one answer must not depend on the one before; and HEAD as GET."""
    monkeypatch.setattr(gate, "STRANGER_BURST", 10_000)
    rng = random.Random(7)
    async with process(tmp_path, is_tracker=is_tracker, profile=profile, **settings) as server:
        strict = profile == "strict" or "publish_token" in settings
        kinds = list(credentials(server.guard, monkeypatch, strict=strict))
        kinds += signing(kinds)
        assert len({kind.shown for kind in kinds}) == len(kinds)
        requests = [(row, kind) for row in server.rows() for kind in kinds]
        rng.shuffle(requests)
        for row, kind in requests:
            method = rng.choice(("GET", "HEAD")) if row.method == "GET" else row.method
            status = await server.status(row, kind.shown, method)
            if row.op == "join":
                assert status in (400, 429), "only what is proved matters, and tries count"
            else:
                refused_with = status if status in REFUSED else None
                expected = refusal(row, kind, signed_only="signed_requests" in settings)
                assert refused_with == expected, (method, row.op, kind.name, status)


@pytest.mark.slow
@pytest.mark.guard("security hole")
async def test_a_certificate_limits_what_any_token_reads(tmp_path: Path) -> None:
    """What has no name counts as the caller's own: it may be about to be published."""
    token = KEY.node_token()
    async with process(tmp_path, is_tracker=True, profile="strict", reads=("other:*",)) as server:
        for row in server.rows():
            if isinstance(row.admits, Pass) and row.admits is not Pass.FILES:
                continue
            about = "{id}" in row.path or "{name:" in row.path
            limited = about and row.op not in ("transfer", "upload", "take")
            is_open = row.admits is Pass.FILES or Role.NODE in row.admits
            is_refused = row.op in ("gossip", "reading", "import-model", "rows")
            expected = limited or not is_open or is_refused
            assert (await server.status(row, token) == 403) is expected, row.op


async def test_no_handler_takes_another_body_than_the_signed_one(tmp_path: Path) -> None:
    keys = {
        NODE: RequestKey.from_fleet_key(KEY, Role.NODE),
        PUBLISH: RequestKey.from_fleet_key(KEY, Role.PUBLISH),
    }
    async with process(tmp_path, is_tracker=True) as server:
        assert server.guard.vault is not None
        keys[ADMIN] = RequestKey.from_token(server.guard.vault.make("admin")[1])
        for row in server.rows():
            if row.method in ("POST", "PUT") and row.signed:
                assert isinstance(row.admits, frozenset)
                assert await server.status(row, keys[row.admits]) not in REFUSED, row.op
                assert await server.status(row, keys[row.admits], signed=b"other") == 401, row.op


async def test_the_token_of_an_artifacts_files_opens_nothing_else(tmp_path: Path) -> None:
    token = KEY.read_token(ARTIFACT)
    async with process(tmp_path, is_tracker=True) as server:
        for row in server.rows():
            is_open = isinstance(row.admits, Pass)
            assert (await server.status(row, token) not in REFUSED) is is_open, row.op


@pytest.mark.guard("Web pages cannot use a browser's access")
async def test_a_foreign_host_is_refused_at_every_route(tmp_path: Path) -> None:
    async with process(tmp_path, is_tracker=True) as server:
        for row in server.rows():
            assert await server.status(row, KEY.node_token(), Host="evil.example") == 421, row.op


@pytest.mark.guard("Web pages cannot use a browser's access")
@pytest.mark.parametrize(
    "kind", ["text/plain", "application/x-www-form-urlencoded", "multipart/form-data; boundary=x"]
)
async def test_no_route_takes_what_a_page_can_make_a_browser_send(
    tmp_path: Path, kind: str
) -> None:
    """The three types that need no leave of the other side, and GET, which changes nothing."""
    async with process(tmp_path, is_tracker=True) as server:
        for row in server.rows():
            if row.method == "POST" and row.admits is not Pass.MIRROR:
                token = KEY.node_token() if row.admits == NODE else ""
                if row.admits == PUBLISH:
                    token = KEY.publish_token()
                if row.admits == ADMIN:
                    assert server.guard.vault is not None
                    token = server.guard.vault.make("admin")[1]
                headers = {"Content-Type": kind, "Origin": "https://evil.example"}
                assert await server.status(row, token, **headers) == 415, row.op


@pytest.mark.guard("Web pages cannot use a browser's access")
async def test_a_cors_preflight_is_refused(tmp_path: Path) -> None:
    async with process(tmp_path, is_tracker=True) as server:
        ask = {"Origin": "https://evil.example", "Access-Control-Request-Method": "PUT"}
        url = f"http://{server.address}/api/v1/names/app/1"
        async with server.session.options(url, headers=ask) as answer:
            assert answer.status == 405
            assert not [name for name in answer.headers if name.startswith("Access-Control")]


def test_the_table_names_a_rule_for_every_route() -> None:
    assert all(row.admits for row in ROUTES), "a row that admits no role would have no use"
    assert len({(row.method, row.path) for row in ROUTES}) == len(ROUTES)
    assert {row.op for row in ROUTES if row.admits is Pass.OPEN} == {
        *("healthz", "readyz", "join-challenge", "page", "asset", "session", "authority"),
    }
    for row in ROUTES:
        assert row.signed is (row.admits in (NODE, PUBLISH, ADMIN))
        if row.method == "GET":
            assert row.admits in (READ, ADMIN, Pass.OPEN, Pass.FILES, Pass.MIRROR), (
                "looking changes nothing"
            )
        else:
            assert row.admits in (NODE, PUBLISH, ADMIN, Pass.JOIN, Pass.OPEN, Pass.MIRROR)


@pytest.mark.guard("invariant 8")
async def test_a_handler_without_a_row_cannot_be_mounted(tmp_path: Path) -> None:
    from prometheus_client import CollectorRegistry

    from strew.api.server.gate import Gate, RequestMetrics

    async def handler(request: object) -> object:
        raise AssertionError

    gate = Gate(KEY, RequestMetrics(CollectorRegistry()))
    with pytest.raises(KeyError):
        gate.routes({"erase-everything": handler})  # type: ignore[dict-item]


async def test_an_upload_without_a_name_is_accepted(tmp_path: Path) -> None:
    """What the token may not name is refused when it names it."""
    async with process(tmp_path, is_tracker=True) as server:
        assert server.guard.vault is not None
        token = server.guard.vault.make("publish", scope="other:*")[1]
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
    async with process(tmp_path, is_tracker=True) as server:
        for row in server.rows():
            for token in ("", KEY.node_token(), KEY.publish_token()):
                headers = {"Content-Encoding": "gzip", "Authorization": f"Bearer {token}"}
                path = row.path.partition("{")[0]
                async with server.session.request(
                    row.method, f"http://{server.address}{path}", data=b"\x1f\x8b", headers=headers
                ) as answer:
                    assert answer.status
    assert unpacked == []
