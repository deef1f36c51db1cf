"""Uploads that a test stops half way, and the nodes that follow them."""

from __future__ import annotations

import asyncio
import os
import random
import threading
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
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
from strew.settings.hook import parse_hook
from strew.store.disk import DiskStore
from tests.agent.gossiping_fleet import content, member, serving, until, write
from tests.support.keyrings import keyring_of
from tests.support.node_settings import settings_in

STRANGER = Signatory((SigningKey(b"s" * 32),), 3600.0)

SIZE_BYTES = 1_500_000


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
    async with open_guest(settings, store, keyring_of()) as publisher:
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


def version(folder: Path, seed: int) -> Path:
    return write(folder / f"source {seed}/file", random.Random(seed).randbytes(SIZE_BYTES))


def have(node: Process, manifest: Manifest) -> int:
    return node.swarms.traffic(manifest.id).get("have_chunks", 0)


async def check_a_filling_origin(tmp_path: Path, has_tracker: bool) -> None:
    first, second, log = version(tmp_path, 1), version(tmp_path, 2), tmp_path / "log"
    run = (parse_hook(f"echo $STREW_TAG >> {log}"),)
    async with AsyncExitStack() as running:
        origin = await running.enter_async_context(
            serving(tmp_path / "origin") if has_tracker else member(tmp_path / "origin")
        )
        one = await running.enter_async_context(follower(tmp_path / "one", origin, run=run))
        two = await running.enter_async_context(follower(tmp_path / "two", origin))
        files = [tmp_path / name / "into/file" for name in ("one", "two")]
        await pushed(origin, first, "app:1")
        await until(lambda: content(log) == b"1\n" and content(files[1]))
        assert one.trusting.records is not None

        upload = await running.enter_async_context(uploading(origin, second, "app:2"))
        manifest, begun_s = upload.manifest, asyncio.get_running_loop().time()
        notice = await upload.give_notice()
        await until(lambda: have(one, manifest) == have(two, manifest) == upload.half)
        await upload.send_rest()
        await until(lambda: have(one, manifest) == have(two, manifest) == manifest.chunk_count)
        assert not one.trusting.admits(notice)
        assert [content(file) for file in files] == [content(first)] * 2
        assert content(log) == b"1\n"
        floors = {floor.reference for floor in one.trusting.records.floors()}
        assert "app:1" in floors and "app:2" not in floors  # that of the history may come late
        report = await upload.client.swarm(manifest.id)
        assert {node.state for node in report.nodes if node.id != origin.identity.node} <= {
            "fetching"
        }

        upload_s = asyncio.get_running_loop().time() - begun_s
        record = await upload.name(begun_s=begun_s)
        await until(lambda: content(log) == b"1\n2\n" and content(files[1]) == content(second))
        assert record.version / 1000 - record.published_s >= upload_s - 0.002
        transfer = one.artifacts.transfers[manifest.id]
        await transfer.finished
        assert (transfer.reference, transfer.fetched_bytes) == ("app:2", SIZE_BYTES)
        assert upload.publisher.swarms.traffic(manifest.id)["sent_bytes"] == SIZE_BYTES
        assert not any(node.swarms.upcoming(manifest.id) for node in (one, two))
        await until(lambda: not origin.swarms.upcoming(manifest.id))
