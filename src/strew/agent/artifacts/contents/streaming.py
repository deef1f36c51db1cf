"""Gives programs the bytes of an artifact in order, while its chunks arrive."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator

from strew.agent.artifacts.disk.deleting import Deleter
from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.artifacts.running.swarms import ReadPosition, Swarms
from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.driver import Driver
from strew.content.digest import ArtifactId
from strew.errors import NotFoundError
from strew.lifecycle.holds import HoldKind
from strew.store.disk import DiskStore
from strew.tasks import in_thread

PIECE_BYTES = 1 << 20
"""Most bytes read at once, and so kept in memory for each program."""

GATHER_S = 0.08
"""A stream that has caught up with its transfer pauses for this time. Lower: each chunk costs its
own switches between threads, and its own write to the program; higher: the last one waits."""


class Streams:
    """Reads ranges of artifacts. A stream holds its artifact until it is closed."""

    def __init__(
        self,
        driver: Driver,
        store: DiskStore,
        swarms: Swarms,
        artifacts: Artifacts,
        deleter: Deleter,
    ) -> None:
        self._driver = driver
        self._store = store
        self._swarms = swarms
        self._artifacts = artifacts
        self._deleter = deleter

    async def read(
        self, content: Transfer | ArtifactId, offset_bytes: int, end_bytes: int
    ) -> AsyncGenerator[bytes, None]:
        """A range of what a transfer brings, or of a stored artifact. The caller closes it.

        The stream goes on across a conversion, after which `DiskStore.confirm` tells whether the
        bytes before it were right. Raises the error of the transfer, or NotFoundError if the
        artifact is gone or damaged.
        """
        running = self._artifacts.running
        transfer = content if isinstance(content, Transfer) else running.get(content)
        artifact = content.artifact if isinstance(content, Transfer) else content
        with contextlib.ExitStack() as holds:
            position, first_bytes = self._begin_at(holds, artifact, offset_bytes), offset_bytes
            await in_thread(self._store.cache.touch, artifact)
            while offset_bytes < end_bytes:
                changes = 0
                if transfer is not None:
                    artifact = (await _readable(transfer)).artifact
                    changes = transfer.latest.changes
                    if position.artifact != transfer.latest.artifact:
                        holds.close()
                        position = self._begin_at(holds, transfer.latest.artifact, offset_bytes)
                data = b""
                if not self._is_awaited(transfer, offset_bytes):
                    continues = offset_bytes > first_bytes
                    data = await self._read(artifact, offset_bytes, end_bytes, continues)
                offset_bytes += len(data)
                position.offset_bytes = offset_bytes
                if data:
                    yield data
                    if len(data) < PIECE_BYTES and self._is_awaited(transfer, offset_bytes):
                        await asyncio.sleep(GATHER_S if offset_bytes < end_bytes else 0.0)
                elif transfer is None or transfer.latest.outcome == "done":
                    if transfer is None or changes == transfer.latest.changes:
                        raise NotFoundError(f"{artifact} has no data at byte {offset_bytes} here")
                elif changes == transfer.latest.changes:
                    self._swarms.wait_at(position)
                    await transfer.latest.changed()

    async def arrival(self, artifact: ArtifactId, offset_bytes: int) -> None:
        """Wait until the byte at an offset is here. Raises the errors of `read`."""
        async with contextlib.aclosing(self.read(artifact, offset_bytes, offset_bytes + 1)) as data:
            await anext(data)

    def _begin_at(
        self, holds: contextlib.ExitStack, artifact: ArtifactId, offset_bytes: int
    ) -> ReadPosition:
        position = ReadPosition(artifact, offset_bytes)
        holds.enter_context(self._artifacts.hold(artifact))
        holds.callback(self._swarms.end_wait, position)
        return position

    def _is_awaited(self, transfer: Transfer | None, offset_bytes: int) -> bool:
        """Whether a running transfer still lacks this byte, by what its swarm knows. The store of a
        reader that publishes has chunks that its swarm is not told of."""
        latest = transfer.latest if transfer is not None else None
        if latest is None or latest.stage != "fetching" or latest.manifest is None:
            return False
        if HoldKind.READING in latest.demand.kinds and latest.demand.listed:
            return False
        chunks = latest.manifest.chunks_of(offset_bytes, 1)
        return any(self._swarms.lacks(latest.artifact, index) for index in chunks)

    async def _read(
        self, artifact: ArtifactId, offset_bytes: int, end_bytes: int, continues: bool
    ) -> bytes:
        """Read at most PIECE_BYTES of an artifact. A cached artifact that is damaged is deleted, so
        that its source is read again."""
        length_bytes = min(end_bytes - offset_bytes, PIECE_BYTES)
        try:
            return await in_thread(
                self._store.read_range, artifact, offset_bytes, length_bytes, continues
            )
        except NotFoundError:
            seen_s = self._driver.now()
            stored = await in_thread(self._store.find, artifact)
            if stored is not None and stored.cached and stored.state == "complete":
                await self._deleter.free([stored], seen_s, evicts=True)
            raise


async def _readable(transfer: Transfer) -> Transfer:
    """Wait until the store has opened the copy of a transfer or of its successor, and return that
    transfer. The successor is preferred."""
    while True:
        latest = transfer.latest
        latest.raise_if_failed()
        if latest.begun_s is not None:
            return latest
        if transfer.begun_s is not None:
            return transfer
        await latest.changed()
