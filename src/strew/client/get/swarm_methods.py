"""Downloads from peers, with a temporary node."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Never

from msgspec import structs

from strew.api.client.client import NodeClient
from strew.api.formats.values import Fallback
from strew.client.access import Access
from strew.client.chunks.reader import FETCHING_S, NO_PEER_S, Supply
from strew.client.connection import listen_towards, warn_of_node_certificate
from strew.client.get.http_method import SuppliedMethod
from strew.client.get.method import POLL_S, DownloadMethod, Show, want
from strew.client.loading import without_collection
from strew.client.output.listener import Listener
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import IntegrityError, StrewError, UnavailableError
from strew.protocol.messages import ChunksFound, swarm_key_of
from strew.tasks import in_thread

if TYPE_CHECKING:
    from strew.agent.artifacts.running.holds import Place, Wish
    from strew.agent.artifacts.running.transfer import Transfer
    from strew.agent.process import Process
    from strew.packing.bases import Base
    from strew.store.disk import DiskStore

ALONE_S = 3.0
"""Time without a peer until the processes at --at are dialled over TCP. A node there is otherwise
found only over UDP, which may be blocked. Lower: more downloads begin at the origin."""

OWN_NODE_S = 10.0
"""Time without a chunk from this machine's node until others are asked. It is longer than
`chunk-stall`, within which that node replaces a dead peer."""

STALLED_S = 3.0
"""Time without a chunk from neighbours until the rest is read over HTTP. Lower: machines that have
the whole artifact send more twice; higher: a neighbour that has left delays the others longer."""

FIT_SHARE_MIN = 0.9
"""Peers are offered a base only if patches should fit this share of the chunks. They cannot be told
for which chunks to use it, so a chunk whose patch does not fit travels twice."""


class SwarmMethod(DownloadMethod["Process"], frozen=True, kw_only=True):
    """Downloads from the swarm of the artifact, or only from the sources of the access."""

    idle_s: float | None = None
    """The download fails after this time without a chunk, even if it has peers."""
    intact_copy_within_s: float = FETCHING_S
    """The download fails after this time without a chunk, if its peers have sent damaged ones."""

    def for_excerpt(self, manifest: Manifest, supply: Supply) -> DownloadMethod[Any]:
        swarm = self._in_swarm_of(manifest)
        return WebSeedMethod(
            access=self.access, found=self.found, manifest=manifest, supply=supply, swarm=swarm
        )

    def _in_swarm_of(self, excerpt: Manifest) -> SwarmMethod:
        return structs.replace(self, manifest=excerpt)

    async def from_own_node(self) -> SwarmMethod | None:
        """Find a node of this machine that has the artifact or is downloading it, so that nothing
        crosses the network twice. An origin comes last."""
        if self.access.sources:
            return None
        async with self.access.clients() as clients:
            nodes = [
                (bool(swarm.get("origin")), node.address)
                for node, state in await self.access.snapshots(clients)
                if (swarm := state.swarms.get(self.manifest.id, {})).get("state")
                in ("seeding", "fetching")
            ]
        if not nodes:
            return None
        access = replace(self.access, sources=(min(nodes)[1],))
        return SwarmMethod(
            access=access, found=self.found, manifest=self.manifest, idle_s=OWN_NODE_S
        )

    async def patch_against(self, agent: Process, base: Base) -> None:
        if not await _offer_to_peers(agent, self.manifest, base):
            agent.packs.on_changed_base(self.manifest)

    @asynccontextmanager
    async def start(self, store: DiskStore, out: Listener) -> AsyncIterator[Process]:
        """Start the node of the download, which is no member of gossip."""
        access = self.access
        trackers = () if access.sources else access.settings.at
        settings = structs.replace(
            access.settings,
            listen=listen_towards(*(access.sources or trackers)),
            dht_open=bool(trackers) and await self._speaks_openly(),
        )
        with without_collection():
            from strew.agent.roles.guest import open_guest

        keyring = access.tls.keyring
        await keyring.certify(settings.at[0])
        async with open_guest(settings, store, keyring, trackers) as agent:
            warn_of_node_certificate(agent, out)
            yield agent

    async def _speaks_openly(self) -> bool:
        """Whether the hash table is open to others (--dht-open), according to the tracker."""

        async def asked(tracker: NodeClient) -> bool:
            return (await tracker.node()).dht_open

        async def as_set(_outage: StrewError) -> bool:
            return self.access.settings.dht_open

        try:
            return await self.access.ask(asked, as_set)
        except StrewError as error:
            return await as_set(error)

    async def wish(self, agent: Process, target: Place, show: Show) -> Wish:
        return _want_from(self.access, agent, self.manifest, target)

    async def attend(self, agent: Process, transfer: Transfer) -> Never:
        """Watch the swarm, and dial the trackers if no peer is found."""
        from strew.node import SourceNamed

        had_chunks, since_s, moved_s = -1, agent.now(), agent.now()
        undialled = [] if self.access.sources else list(self.access.settings.at)
        while True:
            await asyncio.sleep(POLL_S)
            traffic = agent.swarms.traffic(transfer.artifact)
            have_chunks = traffic.get("have_chunks", 0)
            has_hope = traffic.get("neighbours") and self.idle_s is None
            if transfer.stage != "fetching" or have_chunks != had_chunks:
                had_chunks, since_s, moved_s = have_chunks, agent.now(), agent.now()
            elif has_hope:  # neighbours with damaged copies stay, and may never repair them
                since_s = agent.now()
                is_late = since_s - moved_s > self.intact_copy_within_s
                if is_late and (refused := self._refused(agent.metrics.refused_chunks)):
                    raise refused
            elif agent.now() - since_s > (self.idle_s or NO_PEER_S):
                raise self._refused(agent.metrics.refused_chunks) or self._unreached()
            elif undialled and agent.now() - since_s > ALONE_S:
                agent.tell(SourceNamed(transfer.artifact, undialled.pop()))

    def traffic(self, agent: Process, artifact: ArtifactId) -> dict[str, int]:
        return agent.swarms.traffic(artifact)

    async def fallbacks(self, agent: Process) -> list[Fallback]:
        """List the fallbacks of the node, except BBR, which matters only to a sender."""
        from strew.agent.links.watch import NO_BBR

        return [fallback for fallback in agent.fallbacks if fallback != NO_BBR]

    def _refused(self, chunks: int) -> IntegrityError | None:
        if not chunks:
            return None
        return IntegrityError(
            f"{self.found.shown}: {chunks} chunks did not match their digest, and no other node "
            "has them",
            hint="run 'strew verify --repair' on the nodes that sent them",
        )

    def _unreached(self) -> UnavailableError:
        if named := ", ".join(map(str, self.access.sources)):
            return UnavailableError(
                f"{self.found.shown}: none of {named} can be reached", hint="check the address"
            )
        return UnavailableError(
            f"{self.found.shown}: no node that has it could be reached for {NO_PEER_S:.0f} s",
            hint="'strew status' shows which nodes have it; try again later",
        )


class WebSeedMethod(SuppliedMethod["Process"], frozen=True, kw_only=True):
    """Downloads an excerpt, whose swarm has no origin. It reads over HTTP what no peer has, as
    clients of BitTorrent use a web seed (BEP 19)."""

    swarm: SwarmMethod

    def start(self, store: DiskStore, out: Listener) -> AbstractAsyncContextManager[Process]:
        return self.swarm.start(store, out)

    async def patch_against(self, agent: Process, base: Base) -> None:
        await _offer_to_peers(agent, self.manifest, base)
        await super().patch_against(agent, base)

    async def wish(self, agent: Process, target: Place, show: Show) -> Wish:
        return _want_from(self.access, agent, self.manifest, target)

    async def attend(self, agent: Process, transfer: Transfer) -> Never:
        """Give the node the chunks that no neighbour has, and all others when these stall."""
        swarms, supply, reader = agent.swarms, self.supply, self.supply.reader
        artifact: ArtifactId = transfer.artifact
        reader.limits.down.bucket = agent.buckets.down  # one limit for peers and HTTP

        async def put(index: int) -> None:
            await supply.read(index, partial(agent.store.put, artifact, index))
            agent.tell(ChunksFound(swarm_key_of(artifact), (index,)))

        async def put_all(indexes: Iterable[int]) -> None:
            await reader.for_each(
                (index for index in indexes if swarms.lacks(artifact, index)), put
            )

        while transfer.stage != "fetching":
            await transfer.changed()
        await put_all(
            index for index in supply.order() if not swarms.is_only_at_peer(artifact, index)
        )
        while True:
            had_chunks = swarms.traffic(artifact).get("have_chunks")
            await asyncio.sleep(STALLED_S)
            if swarms.traffic(artifact).get("have_chunks") == had_chunks:
                await put_all(supply.order())

    def traffic(self, agent: Process, artifact: ArtifactId) -> dict[str, int]:
        """Return the counters that are not zero: it is normal to have no neighbours."""
        return {name: count for name, count in agent.swarms.traffic(artifact).items() if count}

    async def fallbacks(self, agent: Process) -> list[Fallback]:
        both = (*await self.swarm.fallbacks(agent), *await super().fallbacks(agent))
        return list(dict.fromkeys(both))


def _want_from(access: Access, agent: Process, manifest: Manifest, target: Place) -> Wish:
    """Wish for an artifact from the sources of an access, or from any peer if it has none."""
    sources = access.sources
    return want(agent.artifacts, manifest, target, sources=sources, only_sources=bool(sources))


async def _offer_to_peers(agent: Process, manifest: Manifest, base: Base) -> bool:
    """Offer peers a base for patches. Returns False if too few patches would fit."""
    chunks = range(manifest.chunk_count)
    fit_count = await in_thread(lambda: sum(map(base.fit_for(manifest), chunks)))
    if fits := fit_count >= FIT_SHARE_MIN * len(chunks):
        agent.packs.offer(manifest, [base])
    return fits
