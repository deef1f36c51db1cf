"""Nodes that download an artifact while its source still reads it."""

from __future__ import annotations

import asyncio
import hashlib
import random
from collections.abc import AsyncGenerator, AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from strew.agent.artifacts.running.holds import Wish
from strew.agent.artifacts.running.targets import GivenPath
from strew.agent.process import Process
from strew.agent.roles.guest import open_guest
from strew.content.digest import ArtifactId
from strew.content.listing import Entry
from strew.discovery.announce.protocol import Peer
from strew.errors import NotFoundError
from strew.lifecycle.holds import HoldKind, Inside
from strew.store.disk import DiskStore
from tests.agent.gossiping_fleet import content, member, serving, until
from tests.support.keyrings import keyring_of
from tests.support.node_settings import settings_in

DATA = random.Random(1).randbytes(3_000_000)
HALF = len(DATA) // 2

ROOT = Entry("file", "file", 0o644, len(DATA))


class Source:
    """Sends the first half at once, and the rest when `goes_on` is set."""

    def __init__(self, data: bytes = DATA) -> None:
        self._data = data
        self.goes_on = asyncio.Event()
        self.sent_bytes = 0

    async def read(self, offset_bytes: int) -> AsyncGenerator[bytes, None]:
        for start in range(offset_bytes, len(self._data), 50_000):
            if start >= HALF:
                await self.goes_on.wait()
            piece = self._data[start : start + 50_000]
            self.sent_bytes += len(piece)
            yield piece


class Program:
    """Reads a range through a node."""

    def __init__(
        self, node: Process, what: Wish | ArtifactId, start: int = 0, end: int = len(DATA)
    ) -> None:
        self.data = bytearray()
        content = what.transfer if isinstance(what, Wish) else what
        self.ended = asyncio.ensure_future(self._read(node.streams.read(content, start, end)))

    async def _read(self, stream: AsyncGenerator[bytes, None]) -> bytes:
        async with asyncio.timeout(90.0):
            async for piece in stream:
                self.data += piece
        return bytes(self.data)


def peer(node: Process, *, complete: bool = False) -> Peer:
    return Peer(node.identity.node, *node.address, complete=complete)


def download(node: Process, artifact: ArtifactId, peers: Iterable[Peer]) -> Wish:
    wish = node.artifacts.want(artifact, HoldKind.CACHE, Inside.CACHE)
    node.artifacts.name_peers(wish.transfer, peers)
    return wish


@asynccontextmanager
async def nodes(folder: Path, count: int, **settings: Any) -> AsyncIterator[list[Process]]:
    async with AsyncExitStack() as running:
        yield [
            await running.enter_async_context(member(folder / str(number), **settings))
            for number in range(count)
        ]


async def check_bytes_in_order(
    tmp_path: Path,
) -> None:
    source, digest = Source(), hashlib.sha256()
    async with nodes(tmp_path, 4) as (reader, one, two, late):
        async with reader.feeds.begin(ROOT, cached=True) as feed:
            filling = asyncio.ensure_future(feed.fill(source.read, digest.update))
            early = [download(node, feed.manifest.id, [peer(reader)]) for node in (one, two)]
            reader.artifacts.name_peers(feed.transfer, [peer(one), peer(two)])
            whole = [Program(reader, feed.wish), Program(one, early[0])]
            part = Program(two, early[1], 1000, 2000)
            await until(lambda: all(len(program.data) > HALF // 2 for program in whole))
            source.goes_on.set()
            await filling
            await until(lambda: all(program.ended.done() for program in whole))
            await until(lambda: part.ended.done())
            assert digest.digest() == hashlib.sha256(DATA).digest()
            final = await feed.finish()
        for node, transfer in zip((one, two), early, strict=True):
            with node.artifacts.convert(transfer, final.artifact) as converted:
                await converted.finished
        assert [await program.ended for program in (*whole, part)] == [DATA, DATA, DATA[1000:2000]]
        assert source.sent_bytes == len(DATA)

        await final.finished
        final.release()
        for node in (reader, one, two):
            node.cached.close_idle()
            node.cached.close_idle()
            assert not (node.swarms.manifests or node.artifacts.transfers or node.sampler.all_stats)
            assert (node.store.cache.usage().count, node.store.artifacts()) == (1, [])
        again = download(late, final.artifact, [peer(two, complete=True)])
        assert await Program(late, again).ended == DATA
        assert await Program(one, final.artifact, 5, 10).ended == DATA[5:10]


async def check_two_readers(tmp_path: Path) -> None:
    first, second, digest = Source(), Source(), hashlib.sha256()
    second.goes_on.set()
    async with nodes(tmp_path, 3) as (reader, heir, node):
        async with reader.feeds.begin(ROOT, cached=True) as feed:
            filling = asyncio.ensure_future(feed.fill(first.read))
            named = [peer(reader), peer(heir), peer(node)]
            own, other = (download(each, feed.manifest.id, named) for each in (heir, node))
            lost, program = Program(reader, feed.wish), Program(node, other)
            await until(lambda: feed.offset_bytes >= HALF - feed.manifest.params.average_bytes)
            await until(lambda: len(program.data) > HALF - 4 * feed.manifest.params.max_bytes)
            await until(lambda: node.identity.node in heir.swarms.neighbours(own.artifact))
            filling.cancel()
        with pytest.raises(NotFoundError):
            await lost.ended
        async with heir.feeds.take_over(own) as feed:
            node.feeds.accept_reader(other.transfer, feed.key)
            await feed.fill(second.read, digest.update)
            await program.ended
            final = await feed.finish()
        await node.artifacts.convert(other, final.artifact).finished
        assert await program.ended == DATA
        assert digest.digest() == hashlib.sha256(DATA).digest()
        assert 0 <= second.sent_bytes - HALF < 4 * feed.manifest.params.max_bytes
        await until(lambda: not reader.store.cache.usage().count)


async def check_a_folder(tmp_path: Path) -> None:
    entries = [Entry("a/one", "file", 0o644, 1000), Entry("two", "file", 0o644, len(DATA) - 1000)]
    source, store, target = Source(), DiskStore(tmp_path / "get"), tmp_path / "model"
    async with (
        serving(tmp_path / "origin") as origin,
        open_guest(settings_in(tmp_path / "get"), store, keyring_of()) as command,
        origin.feeds.begin(Entry("model", "dir", 0o755), entries, cached=False) as feed,
    ):
        filling = asyncio.ensure_future(feed.fill(source.read))
        early = command.artifacts.want(
            feed.manifest.id, HoldKind.PATH, GivenPath(target), sources=(origin.address,)
        )
        await until(lambda: command.swarms.traffic(early.artifact).get("have_chunks"))
        source.goes_on.set()
        await filling
        assert not target.exists()
        final = command.artifacts.convert(early, (await feed.finish()).artifact)
        assert await final.finished == target
    store.close()
    assert content(target / "a/one") + content(target / "two") == DATA
