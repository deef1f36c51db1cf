"""A real service on loopback, whose routes a test requests."""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import aiohttp
import msgspec

from strew.api.server.gate import Guard
from strew.content.reference import Address
from strew.dashboard import assets
from strew.fleet_key import FleetKey
from strew.mirrors.service import Mirrors
from strew.protocol_number import HEADER, OWN
from strew.security.access.routes import ROUTES, Route
from strew.security.access.signing import REPLAY_NONCE, RequestKey, sign
from strew.security.certificates.credentials import load
from strew.security.trust.anchors import Anchor
from strew.security.trust.keys import member_key
from strew.settings.settings import Profile
from strew.store.disk import DiskStore
from tests.agent.roles import running_node, running_tracker
from tests.discovery.announce.makers import artifact_id
from tests.security.certificates.issued import Issuer, utc
from tests.support.node_settings import KEY, settings_in

ARTIFACT = artifact_id("something")
OTHER_KEY = FleetKey(bytes(32))

TRACKERS_OWN = {"announce", "telemetry", "readers", "rows"}
"""What a node that is no tracker does not do."""


@dataclass(frozen=True)
class Process:
    """A real service on a loopback port."""

    address: Address
    guard: Guard
    session: aiohttp.ClientSession
    is_tracker: bool
    scheme: str = "http"
    nonces: list[str] = field(default_factory=list)
    """What its answers said to sign with."""

    def rows(self) -> list[Route]:
        """The routes it has."""
        return [row for row in ROUTES if self.is_tracker or row.op not in TRACKERS_OWN]

    async def status(
        self,
        row: Route,
        shown: str | RequestKey,
        method: str | None = None,
        signed: bytes | None = None,
        **headers: str,
    ) -> int:
        """How it answers to this credential, with an empty object as body; `signed` is the body
        that was signed, if it is another one."""
        path = row.path.replace("{id}", ARTIFACT).replace("{token}", "0" * 16)
        path = (
            path.replace("{node}", "0" * 32)
            .replace("{name:.+}/{tag}", "app/1")
            .replace("{name:.+}", "app")
            .replace("{path:.*}", "app.bin")
            .replace("{url:.+}", "http://127.0.0.1/")
        )
        if row.op in ("take", "verify", "import", "priority"):
            path += "?name=app:1"
        method = method or row.method
        body = None if row.method == "GET" else b"{}"
        if isinstance(shown, RequestKey):
            over = signed if signed is not None else body or b""
            headers |= sign(shown, method, path, over, await self.nonce(), secrets.token_bytes(16))
        elif shown:
            headers["Authorization"] = f"Bearer {shown}"
        headers.setdefault("Content-Type", "application/json")
        async with self.session.request(
            method, f"{self.scheme}://{self.address}{path}", headers=headers, data=body
        ) as answer:
            self.nonces[:] = [answer.headers.get(REPLAY_NONCE, "")]
            if answer.status >= 400 and row.op != "readyz":
                assert answer.content_type == "application/problem+json"
            assert not [name for name in answer.headers if name.startswith("Access-Control")]
            return answer.status

    async def nonce(self) -> str:
        """What to sign with."""
        if self.nonces in ([], [""]):
            async with self.session.get(f"{self.scheme}://{self.address}/healthz") as answer:
                self.nonces[:] = [answer.headers[REPLAY_NONCE]]
        return self.nonces[0]


@asynccontextmanager
async def process(
    folder: Path,
    *,
    is_tracker: bool,
    profile: Profile = "lab",
    reads: tuple[str, ...] = (),
    **more: bool,
) -> AsyncIterator[Process]:
    """`reads`: what the certificate of its client can read. `more` are other settings."""
    publisher = Anchor(member_key(OTHER_KEY).public)
    settings = msgspec.structs.replace(
        settings_in(folder),
        profile=profile,
        trust=(publisher,),
        mirror=("url", "hf", "oci"),
        **more,
    )
    scheme, connector = "http", None
    if profile == "strict":
        issuer = Issuer(folder / "ca")
        files = issuer.files("it")
        settings = msgspec.structs.replace(
            settings, tls_ca=files.ca, tls_cert=files.certificate, tls_key=files.key
        )
        scheme = "https"
        asker = load(issuer.files("asker", is_user=True, reads=reads), utc())
        connector = aiohttp.TCPConnector(ssl=asker.keyring.checking_client)
    async with AsyncExitStack() as stack:
        store = DiskStore(folder)
        stack.callback(store.close)
        role = running_tracker if is_tracker else running_node
        pages = {**assets.handlers(KEY), **Mirrors(settings).handlers()}
        agent = await stack.enter_async_context(role(settings, store, KEY, pages=pages))
        guard = agent.gate.guard
        session = await stack.enter_async_context(
            aiohttp.ClientSession(connector=connector, headers={HEADER: OWN.text})
        )
        yield Process(Address(*agent.address), guard, session, is_tracker, scheme)
