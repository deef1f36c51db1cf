"""A tracker on a loopback port, for tests that speak HTTP to it."""

import contextlib
import json
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass

import aiohttp
from aiohttp import web

from strew.api.client.client import NodeClient
from strew.api.server.server import HealthHandlers, application, tell_protocol
from strew.content.chunker import params_for
from strew.content.digest import digest_of
from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.content.reference import Address, Name
from strew.discovery.announce.protocol import Holding
from strew.fleet_key import FleetKey
from strew.tracker.service import NameKeys, Tracker
from strew.tracker.state.clock import SteadyClock
from strew.tracker.state.state import MemoryState, StateStore
from tests.discovery.announce.makers import announce

KEY = FleetKey(bytes(range(32)))
OTHER_KEY = FleetKey(bytes(32))


@dataclass(frozen=True)
class Served:
    """What a test needs: the state to look into, a client, and where to send anything else."""

    state: StateStore
    tracker: Tracker
    client: NodeClient
    session: aiohttp.ClientSession
    address: Address

    def url(self, path: str) -> str:
        return f"http://{self.address}{path}"


@asynccontextmanager
async def listening(app: web.Application) -> AsyncIterator[Address]:
    """`app` on a loopback port, with the protocol of this strew."""
    app.on_response_prepare.append(tell_protocol)
    runner = web.AppRunner(app, shutdown_timeout=1.0, auto_decompress=False)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    try:
        yield Address("127.0.0.1", runner.addresses[0][1])
    finally:
        await runner.cleanup()


@asynccontextmanager
async def served(
    clock: Callable[[], float] | None = None, keys: NameKeys | None = None
) -> AsyncIterator[Served]:
    """A tracker over state in memory, until the block ends."""
    state = MemoryState()
    tracker = Tracker(state, KEY, clock or SteadyClock(), random.Random(1), keys=keys)
    handlers = tracker.handlers() | HealthHandlers(tracker.metrics, lambda: "").handlers()
    app = application(tracker.gate, handlers, tracker.running, tracker.feed)
    async with listening(app) as address, aiohttp.ClientSession() as session:
        yield Served(state, tracker, NodeClient(session, address, KEY), session, address)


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
