"""Downloads over HTTP (strew.client.chunks)."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager, nullcontext
from typing import TYPE_CHECKING, Any, Never

from msgspec import structs

from strew.agent.fallbacks import NO_SENDER, Fallbacks
from strew.api.formats.values import Fallback
from strew.client.chunks.reader import Supply
from strew.client.get.method import DownloadMethod, Engine, Received, Show, want
from strew.client.loading import without_collection
from strew.client.output.listener import Listener
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.tasks import Tasks

if TYPE_CHECKING:
    from strew.agent.artifacts.running.holds import Place, Wish
    from strew.agent.artifacts.running.transfer import Transfer
    from strew.client.get.http_engine import HttpEngine
    from strew.packing.bases import Base
    from strew.store.disk import DiskStore


class SuppliedMethod(DownloadMethod[Engine], frozen=True, kw_only=True):
    """A method that reads some or all of its chunks over HTTP."""

    supply: Supply

    def for_excerpt(self, manifest: Manifest, supply: Supply) -> DownloadMethod[Any]:
        return structs.replace(self, manifest=manifest, supply=supply)

    def http_supply(self) -> AbstractAsyncContextManager[Supply]:
        return nullcontext(self.supply)

    async def patch_against(self, engine: Engine, base: Base, /) -> None:
        await self.supply.reader.offer(base)

    async def fallbacks(self, engine: Engine, /) -> list[Fallback]:
        if not await self.supply.reader.has_missed_patches():
            return []
        fallbacks = Fallbacks()
        fallbacks.begin(NO_SENDER, self.manifest.name)
        return list(fallbacks)

    def received(self, from_peers: Received) -> Received:
        reader = self.supply.reader
        size_bytes = from_peers.size_bytes + reader.fetched_bytes
        # bytes of files that are not selected may have travelled too
        link_bytes = from_peers.size_bytes - from_peers.saved_bytes + reader.link_bytes
        saved_bytes = min(size_bytes, self.manifest.size_bytes) - link_bytes
        return Received(size_bytes, from_peers.origin_bytes + reader.origin_bytes, saved_bytes)

    def published(self, downloaded: Manifest) -> Manifest:
        return self.supply.reader.manifest


class HttpMethod(SuppliedMethod["HttpEngine"], frozen=True, kw_only=True):
    """Reads all chunks over HTTP. It is for a token alone, with which a node would have no peer."""

    @asynccontextmanager
    async def in_background(self) -> AsyncIterator[None]:
        """Let the reader make its first requests while the store is opened."""
        async with Tasks() as tasks:
            tasks.start(self.supply.reader.prepare())
            yield

    def start(self, store: DiskStore, out: Listener) -> AbstractAsyncContextManager[HttpEngine]:
        with without_collection():
            from strew.client.get.http_engine import HttpEngine

        return aclosing(HttpEngine(store, self.access.settings))

    async def wish(self, engine: HttpEngine, target: Place, show: Show) -> Wish:
        return want(engine.artifacts, self.manifest, target)

    async def attend(self, engine: HttpEngine, transfer: Transfer) -> Never:
        await engine.fill(transfer, self.supply)

    def traffic(self, engine: HttpEngine, artifact: ArtifactId) -> dict[str, int]:
        return engine.traffic(artifact)
