"""The requests of one reader to one machine.

A long path needs more chunks in flight than a node allows connections. So a request takes along
chunks that wait for a connection. Those that the answer lacks are requested again."""

import asyncio
import math

from msgspec import Struct

from strew.api.client.client import NodeClient
from strew.api.formats.values import Unpacking
from strew.content.manifest import Manifest

CONNECTIONS_MAX = 12
"""A node takes 16 from one address (strew.net.ports.clients), and others may need some of them."""


class _Wanted(Struct, eq=False):
    index: int
    unpacking: Unpacking | None
    answer: asyncio.Future[dict[int, bytes]] | None = None
    """The answer to the request that has taken this chunk along."""

    @property
    def base(self) -> str | None:
        """The base of this chunk's record; None if it takes no record. Chunks share a request only
        if they have the same base."""
        return self.unpacking.base if self.unpacking is not None else None


class ChunkRequests:
    """Asks for chunks in the order of the calls."""

    def __init__(self, manifest: Manifest) -> None:
        self._manifest = manifest
        self._connections = asyncio.Semaphore(CONNECTIONS_MAX)
        self._waiting: list[_Wanted] = []
        self._count = 0
        """The chunks that wait or are in flight."""

    async def chunk(
        self, node: NodeClient, index: int, unpacking: Unpacking | None = None
    ) -> bytes:
        """A chunk or its record, not verified. Raises what `NodeClient.chunks` raises."""
        while True:
            self._waiting.append(wanted := _Wanted(index, unpacking))
            self._count += 1
            try:
                async with self._connections:
                    if wanted.answer is None:
                        return await self._request(node, wanted)
                chunks = await asyncio.shield(wanted.answer)
            finally:
                self._count -= 1
                if wanted in self._waiting:
                    self._waiting.remove(wanted)
            if index in chunks:
                return chunks[index]

    async def _request(self, node: NodeClient, first: _Wanted) -> bytes:
        manifest, chunks = self._manifest, dict[int, bytes]()
        self._waiting.remove(first)
        alike = [wanted for wanted in self._waiting if wanted.base == first.base]
        further = alike[: math.ceil(self._count / CONNECTIONS_MAX) - 1]
        answer = asyncio.get_running_loop().create_future()
        for wanted in further:
            self._waiting.remove(wanted)
            wanted.answer = answer
        indexes = [each.index for each in (first, *further)]
        try:
            chunks = await node.chunks(manifest, indexes, first.unpacking)
        finally:
            answer.set_result(chunks)
        return chunks[first.index]
