"""Nodes that download an artifact while its source still reads it."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncGenerator, AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

from strew.agent.artifacts.running.holds import Wish
from strew.agent.process import Process
from strew.content.digest import ArtifactId
from strew.discovery.announce.protocol import Peer
from strew.lifecycle.holds import HoldKind, Inside
from tests.agent.gossiping_fleet import member

DATA = random.Random(1).randbytes(3_000_000)
HALF = len(DATA) // 2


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
