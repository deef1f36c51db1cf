"""Takes the chunks that a publisher sends in requests (strew.client.push.posting)."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable

from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.driver import Driver
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import IntegrityError, NotFoundError
from strew.lifecycle.states import LifeState
from strew.protocol.messages import ChunksFound, swarm_key_of

READY_WITHIN_S = 0.5
"""How long a publisher waits to hear which chunks are wanted, before it starts a node. An origin
with a slow disk may take longer."""


class PostedChunks:
    """`store` is strew.agent.links.arrivals.Arrivals.take_posted."""

    def __init__(
        self,
        driver: Driver,
        artifacts: Artifacts,
        is_limited: Callable[[], bool],
        store: Callable[[Manifest, range, memoryview], Awaitable[bool]],
    ) -> None:
        self._driver = driver
        self._artifacts = artifacts
        self._is_limited = is_limited
        self._store = store

    async def ready(self, transfer: Transfer) -> None:
        """Wait a moment until an upload knows which chunks it lacks."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(READY_WITHIN_S):
                while transfer.stage in ("locating", "reusing"):
                    await transfer.changed()

    def wanted(self, transfer: Transfer) -> range:
        """The first consecutive chunks that an upload lacks; none if it takes no requests now. Only
        links keep the limits of this machine."""
        part = self._driver.participation(swarm_key_of(transfer.artifact))
        is_open = transfer.is_upload and transfer.is_running and not transfer.is_provisional
        if part is None or not is_open or transfer.state is not LifeState.FILLING:
            return range(0)
        have = part.swarm.have
        if self._is_limited() or (first := next(iter(have.missing()), None)) is None:
            return range(0)
        later = have.bits >> first
        return range(first, first + (later & -later).bit_length() - 1 if later else have.size)

    async def take(self, artifact: ArtifactId, first: int, data: bytes) -> Transfer:
        """Store consecutive chunks. Raises NotFoundError if the upload does not want these now,
        IntegrityError and DiskError."""
        transfer = self._artifacts.running.get(artifact)
        if transfer is None or transfer.manifest is None or first not in self.wanted(transfer):
            raise NotFoundError(f"no upload of {artifact} takes chunk {first} in a request now")
        manifest = transfer.manifest
        run = manifest.chunks_of(manifest.offset(first), len(data))
        is_whole = bool(run) and manifest.run_bytes(run) == len(data)
        if not (is_whole and await self._store(manifest, run, memoryview(data))):
            raise IntegrityError(f"these are not the missing chunks of {artifact} from {first} on")
        transfer.posted_bytes += len(data)
        transfer.progress_s = self._driver.now()
        self._driver.tell(ChunksFound(swarm_key_of(artifact), tuple(run)))
        transfer.wake()
        return transfer
