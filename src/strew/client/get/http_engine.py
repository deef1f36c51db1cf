"""Runs the state machine of a download (strew.lifecycle) without a node: it has no port, no peers
and no swarm. The runner and the steps are those that a node uses."""

import asyncio
import secrets
from functools import partial
from typing import Never

from strew.agent.artifacts.downloads.store_steps import StoreSteps
from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.observe.tracing import Tracing, tracing_of
from strew.client.chunks.reader import Supply
from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.discovery.announce.protocol import Peer
from strew.lifecycle.messages import Terms
from strew.net.ports.accepting import raise_descriptor_limit
from strew.protocol.messages import PeerId
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from strew.tasks import in_thread, uninterrupted


class HttpEngine:
    """Fills a store with chunks that are read over HTTP."""

    def __init__(self, store: DiskStore, settings: Settings) -> None:
        raise_descriptor_limit()
        self._tracing = tracing_of(settings, PeerId(secrets.token_hex(16)))
        self._store = store
        self._exchange = _NoPeers()
        self.artifacts = Artifacts(self, store, self._exchange)
        self.artifacts.connect(
            StoreSteps(self, store), _NoFleet(self._tracing), lambda artifact: frozenset()
        )

    def now(self) -> float:
        """Return the time of the event loop."""
        return asyncio.get_running_loop().time()

    async def aclose(self) -> None:
        """Stop the download and wait for its threads. Its data stays, to be resumed."""
        await uninterrupted(self._close())

    async def _close(self) -> None:
        await self.artifacts.aclose()
        if self._tracing is not None:
            await in_thread(self._tracing.close)

    async def fill(self, transfer: Transfer, supply: Supply) -> Never:
        """Store the missing chunks of a transfer, again whenever it resumes after a pause. Raises
        DiskError, and what `ChunkReader.read` raises."""
        artifact = transfer.artifact

        async def put(have: Bitfield, index: int) -> None:
            await supply.read(index, partial(self._store.put, artifact, index))
            have.add(index)

        while True:
            while (have := self._exchange.have.get(artifact)) is None or have.complete:
                await transfer.changed()
            missing = (index for index in supply.order() if index not in have)
            await supply.reader.for_each(missing, partial(put, have))
            self.artifacts.on_filled(artifact)

    def traffic(self, artifact: ArtifactId) -> dict[str, int]:
        """Count the chunks of an artifact, as `Swarms.traffic` does."""
        have = self._exchange.have.get(artifact)
        return {} if have is None else {"have_chunks": have.count, "chunk_count": have.size}


class _NoPeers:
    """The runner's `ChunkExchange`. It only records which chunks an open artifact has."""

    def __init__(self) -> None:
        self.have: dict[ArtifactId, Bitfield] = {}

    def __contains__(self, artifact: ArtifactId) -> bool:
        return artifact in self.have

    def open(
        self, manifest: Manifest, have: Bitfield, terms: Terms, counters: dict[str, int]
    ) -> None:
        self.have[manifest.id] = have

    def close(self, artifact: ArtifactId, *, is_void: bool = False) -> None:
        del self.have[artifact]

    def offer(self, artifact: ArtifactId, have: Bitfield) -> None:
        self.have[artifact].update(have)

    def has_all(self, artifact: ArtifactId) -> bool:
        return artifact in self.have and self.have[artifact].complete

    def counters(self, artifact: ArtifactId) -> dict[str, int]:
        return {}

    def change(self, artifact: ArtifactId, before: Terms, terms: Terms) -> None: ...

    def name_peers(self, artifact: ArtifactId, peers: tuple[Peer, ...]) -> None: ...


class _NoFleet:
    """The runner's `Reporter`. It tells only a collector of traces, if there is one."""

    def __init__(self, tracing: Tracing | None) -> None:
        self._tracing = tracing

    def began(self, transfer: Transfer) -> None: ...

    def changed_demand(self, transfer: Transfer, *, was_quiet: bool) -> None: ...

    def changed_stage(self, transfer: Transfer) -> None: ...

    def has_all_chunks(self, transfer: Transfer) -> None: ...

    def ended(self, transfer: Transfer) -> None:
        if self._tracing is not None:
            self._tracing.transfer_ended(transfer, asyncio.get_running_loop().time())

    def found(self, transfer: Transfer) -> None: ...
