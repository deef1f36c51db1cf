"""A node without peers, whose store a test fills and stalls."""

import asyncio

import pytest

from strew.agent.artifacts.disk.space import Space
from strew.agent.artifacts.retention.retention import Retention
from tests.agent.artifacts.stores import DATA, Stalling, manifest_of, put_all
from tests.agent.gossiping_fleet import member


@pytest.fixture
def without_retention(monkeypatch):
    """Its checks and those of the disk would unpin and delete, at any moment, what a test has put
    into the store."""

    async def check(self):
        pass

    monkeypatch.setattr(Retention, "check", check)
    monkeypatch.setattr(Space, "run", lambda self, pin: asyncio.Event().wait())


@pytest.fixture
async def node(tmp_path, without_retention):
    async with member(tmp_path / "node", store=Stalling) as node:
        yield node


def stored_in(node, tmp_path, target=None, data=DATA):
    """Put a complete artifact into the store, which no state machine knows of."""
    manifest = manifest_of(tmp_path, data)
    node.store.begin(manifest, target)
    put_all(node.store, manifest, data)
    node.store.finish(manifest.id)
    return node.store.find(manifest.id)
