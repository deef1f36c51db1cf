"""Uploads that a test stops half way, and the nodes that follow them."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec

from strew.agent.process import Process
from strew.agent.roles.guest import open_guest
from strew.api.client.client import NodeClient
from strew.api.formats.values import NoticeRequest
from strew.client.naming import publish
from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Address, parse_name
from strew.lifecycle.messages import Chunks, Terms
from strew.protocol.publication import Publication
from strew.security.trust.keys import SigningKey
from strew.security.trust.signing import Signatory
from strew.store.disk import DiskStore
from tests.agent.artifacts.test_fetches import KEY, settings_in
from tests.agent.gossiping_fleet import member, until

STRANGER = Signatory((SigningKey(b"s" * 32),), 3600.0)


def hidden(into: Path) -> list[Path]:
    return sorted(into.rglob(".strew-*.part"))


@dataclass
class Upload:
    """A publisher that has sent the first half of its chunks."""

    origin: Process
    publisher: Process
    client: NodeClient
    manifest: Manifest
    reference: str

    @property
    def half(self) -> int:
        return self.manifest.chunk_count // 2

    async def give_notice(self, signatory: Signatory | None = None) -> Publication:
        now_s, record = time.time(), None
        if signatory is not None:
            record = signatory.sign_notice(self.reference, self.manifest, int(now_s * 1000), now_s)
        request = NoticeRequest(self.manifest.id, record)
        return await self.client.give_notice(parse_name(self.reference), request)

    async def send_rest(self) -> None:
        self.publisher.swarms.offer(self.manifest.id, Bitfield.full(self.manifest.chunk_count))
        await self.origin.artifacts.transfers[self.manifest.id].finished

    async def name(self, signatory: Signatory | None = None, **more: Any) -> Publication:
        manifest, name = self.manifest, parse_name(self.reference)
        published = await publish(self.client, name, manifest.id, manifest.raw, signatory, **more)
        return published.publication


@asynccontextmanager
async def uploading(
    origin: Process, path: Path, reference: str, *others: Process, rate: float | None = None
) -> AsyncIterator[Upload]:
    """Until it has all chunks, the publisher talks only to the origin and to `others`."""
    folder = path.parent / f"publisher {len(os.listdir(path.parent))}"
    store = DiskStore(folder)
    manifest = store.ingest(path)
    store.unpin(manifest.id)
    settings = msgspec.structs.replace(settings_in(folder), rate_up_bytes_per_s=rate)
    async with open_guest(settings, store, KEY) as publisher:
        publisher.port.exempts_own_machine = rate is not None
        half = Bitfield(manifest.chunk_count, (1 << manifest.chunk_count // 2) - 1)
        peers = tuple(peer.address for peer in (origin, *others))
        publisher.swarms.open(
            manifest, half, Terms(Chunks.STORED, True, False, None, peers, True), {}
        )
        client = publisher.clients.at(Address(*origin.address))
        await client.upload(manifest, publisher.address[1], parse_name(reference))
        yield Upload(origin, publisher, client, manifest, reference)
    store.close()


@asynccontextmanager
async def follower(
    folder: Path, origin: Process, store: Callable[[Path], DiskStore] = DiskStore, **settings: Any
) -> AsyncIterator[Process]:
    """A node that the origin knows. It follows app:* into `folder`/into."""
    async with member(folder, origin, into=folder / "into", store=store, **settings) as node:
        await until(lambda: origin.fleet.member(node.identity.node))
        yield node


async def pushed(origin: Process, path: Path, reference: str) -> Publication:
    async with uploading(origin, path, reference) as upload:
        await upload.send_rest()
        return await upload.name()


class StuckStore(DiskStore):
    """Reusing never ends for an artifact in `stuck`, unless it is stopped."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.stuck: set[ArtifactId] = set()
        self.is_stuck = threading.Event()

    def reuse(self, artifact: ArtifactId, on_chunk: Callable[[int], None], **more: Any) -> int:
        while artifact in self.stuck:
            self.is_stuck.set()
            on_chunk(0)
            time.sleep(0.005)
        return super().reuse(artifact, on_chunk, **more)
