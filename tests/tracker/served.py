"""A tracker on a loopback port, for tests that speak HTTP to it."""

import contextlib
import json
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import aiohttp
from aiohttp import web

from strew.api.client.client import NodeClient
from strew.api.client.negotiating import Negotiator
from strew.api.server.gate import Guard
from strew.api.server.server import HealthHandlers, application, tell_protocol
from strew.content.chunker import params_for
from strew.content.digest import digest_of
from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.content.reference import Address, Name
from strew.discovery.announce.protocol import Announce, Handout, Holding
from strew.net.ports.clients import CLIENTS_TRACKER_MAX, ClientConnections
from strew.protocol.messages import PeerId
from strew.security.access.tokens import ID_BYTES, SECRET_BYTES, Tokens
from strew.security.certificates.keyring import Keyring
from strew.security.fleet_key import FleetKey
from strew.security.vault import Vault
from strew.telemetry.protocol import Telemetry, TelemetryWanted
from strew.tracker.service import NameKeys, Tracker
from strew.tracker.state.clock import SteadyClock
from strew.tracker.state.state import MemoryState, StateStore
from tests.discovery.announce.makers import announce, peer_id
from tests.net.ends import Station
from tests.support.keyrings import keyring_of

OTHER_KEY = FleetKey(bytes(32))

TRACKER = "f0" * 16
"""The node id in the certificate of what `listening` serves."""

_TOKENS = Tokens()
READER = _TOKENS.make("read", 0.0, bytes(ID_BYTES + SECRET_BYTES), life_s=0.0)[1]
"""A read token of the tracker that is `served`, for requests without TLS."""


def tracker_keyring() -> Keyring:
    return keyring_of(TRACKER, is_issuer=True)


def session_of(keyring: Keyring | None = None) -> aiohttp.ClientSession:
    """A session that shows a certificate over TLS: by default one that may publish, and may speak
    for the node with the number 1."""
    context = (keyring or keyring_of(peer_id(1), is_issuer=True)).client
    return aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=context))


class AnyMember(NodeClient):
    """Publishes, and speaks for each node with the certificate of that node."""

    def __init__(self, session: aiohttp.ClientSession, address: Address) -> None:
        super().__init__(session, address, tls=Negotiator(keyring_of()))
        self._nodes: dict[str, NodeClient] = {}

    def of(self, node: str) -> NodeClient:
        """The client of a node."""
        if node not in self._nodes:
            tls = Negotiator(keyring_of(node))
            self._nodes[node] = NodeClient(self._session, self.address, tls=tls)
        return self._nodes[node]

    async def announce(self, announce: Announce) -> Handout:
        return await self.of(announce.node).announce(announce)

    async def telemetry(self, telemetry: Telemetry) -> TelemetryWanted:
        return await self.of(telemetry.node).telemetry(telemetry)


@dataclass(frozen=True)
class Served:
    """What a test needs: the state to look into, a client, and where to send anything else."""

    state: StateStore
    tracker: Tracker
    client: AnyMember
    session: aiohttp.ClientSession
    address: Address

    def url(self, path: str) -> str:
        """An address at which `session` shows its certificate."""
        return f"https://{self.address}{path}"

    def plain_url(self, path: str) -> str:
        """An address at which a request has no credential but its token."""
        return f"http://{self.address}{path}"


@asynccontextmanager
async def listening(
    app: web.Application, keyring: Keyring | None = None, host: str = "127.0.0.1"
) -> AsyncIterator[Address]:
    """`app` on a real port, with and without TLS, and with the protocol of this strew."""
    app.on_response_prepare.append(tell_protocol)
    runner = web.AppRunner(app, shutdown_timeout=1.0, auto_decompress=False)
    await runner.setup()
    assert runner.server is not None
    port = Station(PeerId(TRACKER), keyring=keyring or tracker_keyring()).port
    await port.listen(host, 0, runner.server, clients=ClientConnections(CLIENTS_TRACKER_MAX))
    try:
        yield Address(host, port.port)
    finally:
        await runner.cleanup()
        await port.close()


@asynccontextmanager
async def served(
    clock: Callable[[], float] | None = None, keys: NameKeys | None = None
) -> AsyncIterator[Served]:
    """A tracker over state in memory, until the block ends."""
    state = MemoryState()
    vault, rng = Vault(Path("/nonexistent")), random.Random(1)
    vault._tokens = Tokens(_TOKENS.records())
    guard, clock = Guard(vault=vault), clock or SteadyClock()
    tracker = Tracker(state, tracker_keyring(), clock, rng, guard=guard, keys=keys)
    handlers = tracker.handlers() | HealthHandlers(tracker.metrics, lambda: "").handlers()
    app = application(tracker.gate, handlers, tracker.running, tracker.feed)
    async with listening(app) as address, session_of() as session:
        yield Served(state, tracker, AnyMember(session, address), session, address)


def manifest(name: str, content: bytes = b"bytes") -> Manifest:
    """A manifest of one file in one chunk."""
    return Manifest.build(
        name=name,
        is_tree=False,
        mode=0o644,
        entries=[Entry(path=name, kind="file", mode=0o644, size_bytes=len(content))],
        params=params_for(len(content)),
        lengths=[len(content)],
        digests=digest_of(content),
    )


APP = manifest("app.bin")


def whole(origin: bool = False) -> Holding:
    return Holding(artifact=APP.id, have_chunks=1, chunk_count=1, state="seeding", origin=origin)


async def published(on: Served, tag: str = "v1") -> None:
    await on.client.put_manifest(APP.id, APP.raw)
    await on.client.announce(announce(1, whole(origin=True)))
    await on.client.publish(Name("app", tag), APP.id)


@asynccontextmanager
async def stream(on: Served) -> AsyncIterator[str]:
    """An open event stream; its id."""
    async with contextlib.aclosing(on.client.events()) as events:
        yield json.loads((await anext(events)).data)["stream"]
