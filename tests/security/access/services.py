"""A real service on loopback, whose routes a test requests."""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

import aiohttp
import msgspec

from strew.api.server.gate import Gate
from strew.content.reference import Address
from strew.dashboard import assets
from strew.mirrors.service import Mirrors
from strew.protocol_number import HEADER, OWN
from strew.security.access.routes import ROUTES, Route
from strew.security.certificates.authority import Authority
from strew.security.certificates.identity import Certified, Enrolment
from strew.security.certificates.keyring import Keyring
from strew.security.fleet_key import FleetKey
from strew.security.members.trusting import open_trusting
from strew.security.trust.anchors import Anchor
from strew.security.trust.keys import member_key
from strew.store.disk import DiskStore
from tests.agent.roles import running_node, running_tracker
from tests.discovery.announce.makers import artifact_id
from tests.security.certificates.issued import Issuer
from tests.support.keyrings import keyring_of
from tests.support.node_settings import KEY, settings_in

ARTIFACT = artifact_id("something")
OTHER_KEY = FleetKey(bytes(32))

TRACKERS_OWN = {"announce", "telemetry", "rows"}
"""What a node that is no tracker does not do."""


Tls = ssl.SSLContext | Literal[False]
"""The context with a client's certificate; False for TLS without one."""


def certificate_for(token_id: str, scope: str = "", of: Authority | None = None) -> Keyring:
    """The certificate that an issuer gives for a publish token."""
    reads, enrolment = tuple(filter(None, scope.split(","))), Enrolment(0, token_id, token_id)
    certified = Certified(token_id, reads, enrolment=enrolment, publishes=True)
    return Keyring((of or Authority.of_key(KEY)).in_memory(certified))


def path_of(row: Route, artifact: str = ARTIFACT, name: str = "app/1") -> str:
    """A path of a route that is about this artifact or name."""
    path = row.path.replace("{id}", artifact).replace("{token}", "0" * 16)
    path = path.replace("{node}", "0" * 32).replace("{name:.+}/{tag}", name)
    path = path.replace("{name:.+}", name.partition("/")[0]).replace("{path:.*}", "app.bin")
    if row.op in ("take", "take-chunks", "verify", "import", "priority"):
        path += f"?name={name.replace('/', ':')}"
    return path.replace("{url:.+}", "http://127.0.0.1/")


@dataclass(frozen=True)
class Process:
    """A real service on a loopback port."""

    address: Address
    gate: Gate
    session: aiohttp.ClientSession
    is_tracker: bool

    def rows(self) -> list[Route]:
        """The routes it has."""
        return [row for row in ROUTES if self.is_tracker or row.op not in TRACKERS_OWN]

    async def status(
        self,
        row: Route,
        token: str = "",
        tls: Tls = False,
        method: str | None = None,
        query: dict[str, str] | None = None,
        **headers: str,
    ) -> int:
        """How it answers to these credentials, with an empty object as body."""
        body = None if row.method == "GET" else b"{}"
        if token:
            headers["Authorization"] = f"Bearer {token}"
        headers.setdefault("Content-Type", "application/json")
        url = f"https://{self.address}{path_of(row)}"
        async with self.session.request(
            method or row.method, url, params=query, headers=headers, data=body, ssl=tls
        ) as answer:
            if answer.status >= 400 and row.op != "readyz":
                assert answer.content_type == "application/problem+json"
            assert not [name for name in answer.headers if name.startswith("Access-Control")]
            return answer.status


@asynccontextmanager
async def process(
    folder: Path, *, is_tracker: bool, hand_made: Issuer | None = None
) -> AsyncIterator[Process]:
    """A member of the fleet of KEY, or a process with a certificate that is `hand_made`."""
    publisher = Anchor(member_key(OTHER_KEY).public)
    settings = msgspec.structs.replace(
        settings_in(folder), fleet_key=KEY.text, trust=(publisher,), mirror=("url", "hf", "oci")
    )
    if hand_made is not None:
        files = hand_made.files("it")
        settings = msgspec.structs.replace(
            settings, tls_ca=files.ca, tls_cert=files.certificate, tls_key=files.key
        )
    async with AsyncExitStack() as stack:
        store = DiskStore(folder)
        stack.callback(store.close)
        role = running_tracker if is_tracker else running_node
        pages = {**assets.handlers(keyring_of()), **Mirrors(settings).handlers()}
        trusting = stack.enter_context(open_trusting(settings, folder, publishes=is_tracker))
        agent = await stack.enter_async_context(role(settings, store, KEY, trusting, pages=pages))
        session = await stack.enter_async_context(aiohttp.ClientSession(headers={HEADER: OWN.text}))
        yield Process(Address(*agent.address), agent.gate, session, is_tracker)
