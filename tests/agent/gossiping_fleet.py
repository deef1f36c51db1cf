"""Agents in one process that find each other by gossip: an origin, and a node with a folder."""

from __future__ import annotations

import asyncio
import contextlib
import glob
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec

from strew.agent.process import Process
from strew.agent.roles.guest import open_guest
from strew.api.client.client import NodeClient
from strew.api.client.negotiating import Negotiator
from strew.content.reference import Address, Name
from strew.errors import UnavailableError
from strew.protocol.publication import Publication
from strew.security.members.trusting import open_trusting
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from tests.agent.roles import running_node, running_tracker, with_key
from tests.support.keyrings import keyring_of
from tests.support.node_settings import KEY, settings_in

WITHIN_S = 90.0


@asynccontextmanager
async def member(
    folder: Path,
    *seeds: Process,
    into: Path | None = None,
    store: Callable[[Path], DiskStore] = DiskStore,
    **settings: Any,
) -> AsyncIterator[Process]:
    """One life of a node, with its data in `folder`; it follows app:* into `into`."""
    settings.setdefault("follow", ("app:*",) if into is not None else ())
    settings["into"] = into or folder / "into"
    own: Settings = msgspec.structs.replace(settings_in(folder), **settings)
    disk = store(folder)
    try:
        with open_trusting(with_key(own, KEY), folder, publishes=into is None) as trusting:
            addresses = tuple(Address(*seed.address) for seed in seeds)
            async with running_node(own, disk, KEY, trusting, addresses) as agent:
                yield agent
    finally:
        disk.close()


@asynccontextmanager
async def serving(folder: Path, **settings: Any) -> AsyncIterator[Process]:
    """One life of `serve`: tracker and origin."""
    own = msgspec.structs.replace(settings_in(folder), **settings)
    disk = DiskStore(folder)
    try:
        with open_trusting(with_key(own, KEY), folder, publishes=True) as trusting:
            async with running_tracker(own, disk, KEY, trusting) as agent:
                yield agent
    finally:
        disk.close()


def publisher_at(origin: Process) -> NodeClient:
    """A client of a process, with the certificate of a command that has the fleet key."""
    return NodeClient(
        origin.clients.session, Address(*origin.address), tls=Negotiator(keyring_of())
    )


async def push(origin: Process, path: Path, reference: str) -> Publication:
    """Hand a file over to `serve` from a process of its own, and give it a name there."""
    store = DiskStore(path.with_name(f"store of {reference}".replace("/", " ")))
    manifest = store.ingest(path)
    publisher_settings = settings_in(path.with_name("publisher"))
    async with open_guest(publisher_settings, store, keyring_of()) as publisher:
        await origin.artifacts.receive(manifest, publisher.address).finished
    store.close()
    client = origin.trackers.client(origin.trackers.names[0])
    await client.put_manifest(manifest.id, manifest.raw)
    word, _, tag = reference.partition(":")
    async with asyncio.timeout(WITHIN_S):
        while True:
            with contextlib.suppress(UnavailableError):
                return await client.publish(Name(word, tag), manifest.id)
            await asyncio.sleep(0.02)


def publish(origin: Process, path: Path, reference: str) -> Publication:
    """Give a name to a file; followers hear of it by gossip."""
    manifest = origin.store.ingest(path)
    origin.artifacts.serve(manifest, origin=True)
    return origin.publisher.give_name(reference, manifest)


def write(path: Path, content: bytes) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    return path


async def until(true: Callable[[], Any], within_s: float = WITHIN_S) -> None:
    """Poll until it holds, less often as time goes by."""
    begun_s = time.monotonic()
    async with asyncio.timeout(within_s):
        while not true():
            await asyncio.sleep(max(0.02, (time.monotonic() - begun_s) / 50))


def content(path: Path) -> bytes:
    """What a file has now; nothing while it is not there."""
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return b""


def matching(folder: Path, pattern: str) -> list[Path]:
    """The paths that a node has now. `Path.glob` fails if a folder is deleted while it looks."""
    names = glob.glob(pattern, root_dir=folder, recursive=True, include_hidden=True)
    return [folder / name for name in names]
