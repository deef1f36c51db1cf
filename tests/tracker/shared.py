"""Trackers on one database, in the process of a test."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
import pytest

from strew.agent.data_folder import open_tracker
from strew.api.client.client import Clients, NodeClient
from strew.api.client.negotiating import Negotiator
from strew.api.server.gate import Guard
from strew.api.server.server import HealthHandlers, application
from strew.content.reference import Name
from strew.errors import ConfigurationError, DatabaseAwayError
from strew.tracker.service import Tracker
from tests.discovery.announce.makers import announce
from tests.tracker.served import APP, AnyMember, listening, tracker_keyring, whole

pytest.importorskip("strew.tracker.postgres.database", exc_type=ConfigurationError)

from strew.tracker.postgres import database as database_module
from strew.tracker.postgres import sync as sync_module
from strew.tracker.postgres.database import Database
from strew.tracker.postgres.shared_files import SharedAudit, SharedVault

WITHIN_S = 90.0


class Shared:
    """One tracker of several, and a client of it."""

    def __init__(self, tracker: Tracker, client: NodeClient, vault: SharedVault) -> None:
        self.tracker = tracker
        self.client = client
        self.vault = vault

    @property
    def is_up(self) -> bool:
        """Whether it finds the database."""
        return bool(self.tracker.metrics.get_sample_value("strew_tracker_database_up"))

    async def publish(self, tag: str = "v1") -> None:
        """Name an artifact that a node of this tracker has."""
        await self.client.put_manifest(APP.id, APP.raw)
        await self.client.announce(announce(1, whole(origin=True)))
        await self.client.publish(Name("app", tag), APP.id)


@asynccontextmanager
async def sharing(url: str, folder: Path, host: str = "127.0.0.1") -> AsyncIterator[Shared]:
    """A tracker on this database, with its own data folder; others reach it at `host`."""
    database = Database(url)
    await asyncio.to_thread(folder.mkdir, exist_ok=True)
    vault, audit = SharedVault(folder, database), SharedAudit(folder, database, folder.name)
    guard, keyring = Guard(vault=vault, audit=audit), tracker_keyring()
    clients = Clients(Negotiator(keyring))
    clients.open()
    try:
        async with open_tracker(folder, keyring, guard, database=database, host=host) as tracker:
            health = HealthHandlers(tracker.metrics, lambda: "")
            handlers = tracker.handlers(clients) | health.handlers()
            app = application(tracker.gate, handlers, tracker.running, tracker.feed)
            async with listening(app) as address, aiohttp.ClientSession() as session:
                own = announce(ord(folder.name), port=address.port)
                tracker.adopt(own.node)
                client = AnyMember(session, address)
                await client.announce(own)
                yield Shared(tracker, client, vault)
    finally:
        await clients.close()
        audit.close()
        database.close()


def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Trackers that look at each other often."""
    for name in ("WRITE_EVERY_S", "BEAT_EVERY_S", "RETRY_S"):
        monkeypatch.setattr(sync_module, name, 0.05)
    monkeypatch.setattr(database_module, "AWAY_S", 0.0)


async def until(true: Callable[[], object]) -> None:
    async with asyncio.timeout(WITHIN_S):
        while not true():
            await asyncio.sleep(0.01)


async def publish_once_it_answers(tracker: Shared, name: Name) -> None:
    """Repeat a publication until the database takes it."""
    async with asyncio.timeout(WITHIN_S):
        while True:
            try:
                await tracker.client.publish(name, APP.id)
                return
            except DatabaseAwayError:
                await asyncio.sleep(0.05)
