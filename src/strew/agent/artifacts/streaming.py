"""Gives programs the bytes of an artifact in order, while its chunks arrive."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator

from strew.agent.artifacts.fetches import Fetches
from strew.agent.artifacts.swarms import Swarms, Use
from strew.agent.artifacts.transfer import Transfer
from strew.content.digest import ArtifactId
from strew.errors import NotFoundError, StrewError
from strew.store.store import ChunkStore

PIECE_BYTES = 1 << 20
"""Most bytes read at once, and so held in memory for each program."""

GATHER_S = 0.08
"""A stream that has caught up with its transfer pauses for this time. Lower: each chunk costs its
own switches between threads, and its own write to the program; higher: the last one waits."""


class Streams:
    """One for each agent. An artifact is not deleted for space while it is being read."""

    def __init__(self, store: ChunkStore, swarms: Swarms, fetches: Fetches) -> None:
        self._store = store
        self._swarms = swarms
        self._fetches = fetches

    async def read(
        self, content: Transfer | ArtifactId, offset_bytes: int, end_bytes: int
    ) -> AsyncGenerator[bytes, None]:
        """A range of what a transfer brings, or of a stored artifact. To be closed after use.

        The stream goes on across a conversion, after which `ChunkStore.confirm` tells whether the
        bytes before it were right. The error of the transfer; NotFoundError if the artifact is gone
        or damaged."""
        transfer = content if isinstance(content, Transfer) else self._fetches.find(content)
        artifact = content.artifact if isinstance(content, Transfer) else content
        with self._swarms.use(artifact) as use:
            use.offset_bytes = offset_bytes
            await asyncio.to_thread(self._store.cache.touch, artifact)
            while offset_bytes < end_bytes:
                changes = 0
                if transfer is not None:
                    holder = await self._holder(transfer, use)
                    artifact, changes = holder.artifact, transfer.latest.changes
                data = b""
                if not self._is_awaited(transfer, offset_bytes):
                    data = await self._read(artifact, offset_bytes, end_bytes - offset_bytes)
                offset_bytes += len(data)
                use.offset_bytes = offset_bytes
                if data:
                    yield data
                    if len(data) < PIECE_BYTES and self._is_awaited(transfer, offset_bytes):
                        await asyncio.sleep(GATHER_S if offset_bytes < end_bytes else 0.0)
                elif transfer is None or transfer.latest.outcome == "done":
                    if transfer is None or changes == transfer.latest.changes:
                        raise NotFoundError(f"{artifact} has no data at byte {offset_bytes} here")
                elif changes == transfer.latest.changes:
                    self._swarms.want(use)
                    await transfer.latest.changed()

    def _is_awaited(self, transfer: Transfer | None, offset_bytes: int) -> bool:
        """Whether a running transfer still lacks this byte, by what its swarm knows. A reader's
        store has chunks that its swarm is not told of."""
        latest = transfer.latest if transfer is not None else None
        if latest is None or latest.stage != "fetching" or latest.manifest is None:
            return False
        if latest.is_read and not latest.is_cached:
            return False
        chunks = latest.manifest.chunks_of(offset_bytes, 1)
        return any(self._swarms.lacks(latest.artifact, index) for index in chunks)

    async def arrival(self, artifact: ArtifactId, offset_bytes: int) -> None:
        """Wait until the byte at an offset is here. Errors as of `read`."""
        async with contextlib.aclosing(self.read(artifact, offset_bytes, offset_bytes + 1)) as data:
            await anext(data)

    async def _holder(self, transfer: Transfer, use: Use) -> Transfer:
        """Of a transfer and its successor, the last whose copy the store has opened."""
        while True:
            latest = transfer.latest
            self._swarms.move(use, latest.artifact)
            latest.raise_if_failed()
            if latest.is_begun:
                return latest
            if transfer.is_begun:
                return transfer
            await latest.changed()

    async def _read(self, artifact: ArtifactId, offset_bytes: int, length_bytes: int) -> bytes:
        """A cached artifact that is damaged is deleted, so that its source is read again."""
        length_bytes = min(length_bytes, PIECE_BYTES)
        try:
            return await asyncio.to_thread(
                self._store.read_range, artifact, offset_bytes, length_bytes
            )
        except NotFoundError:
            stored = await asyncio.to_thread(self._store.find, artifact)
            if stored is not None and stored.cached and stored.state == "complete":
                self._swarms.close(artifact)
                with contextlib.suppress(StrewError):
                    await asyncio.to_thread(self._store.drop, artifact)
            raise
