"""Downloads from peers, with a temporary node."""

from __future__ import annotations

import asyncio
import math
import os
import random
from collections.abc import AsyncIterator, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Never

from msgspec import structs

from strew.api.client.client import NodeClient
from strew.api.formats.values import Fallback, NodeSnapshot
from strew.client.access import Access
from strew.client.chunks.reader import FETCHING_S, NO_PEER_S, Supply
from strew.client.connection import listen_towards, warn_of_node_certificate
from strew.client.get.http_method import SuppliedMethod
from strew.client.get.method import POLL_S, DownloadMethod, Show, want
from strew.client.loading import without_collection
from strew.client.output.listener import Listener
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.discovery.announce.protocol import Peer
from strew.errors import IntegrityError, StrewError, UnavailableError
from strew.protocol.messages import ChunksFound, swarm_key_of
from strew.security.certificates.identity import NODE_DIGITS, Certified
from strew.security.certificates.keyring import Keyring
from strew.security.commands.keyring import counting_key
from strew.security.fleet_key import FleetKey
from strew.tasks import in_thread

if TYPE_CHECKING:
    from strew.agent.artifacts.running.holds import Place, Wish
    from strew.agent.artifacts.running.transfer import Transfer
    from strew.agent.process import Process
    from strew.packing.bases import Base
    from strew.store.disk import DiskStore

ALONE_S = 3.0
"""Time without a peer until the processes at --at are dialled. Lower: more downloads begin at the
origin."""

HOLDERS_EVERY_S, HOLDERS_MAX = 5.0, 40
"""Without a tracker: how often a download that does not advance asks a node who has the artifact,
and how many of those it takes."""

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
        state = await self._state_there() if trackers else None
        settings = structs.replace(
            access.settings,
            listen=listen_towards(*(access.sources or trackers)),
            dht_open=state.dht_open if state else bool(trackers) and access.settings.dht_open,
        )
        with without_collection():
            from strew.agent.roles.guest import open_guest

        keyring = access.tls.keyring
        await keyring.certify(settings.at[0])
        uses_table = state is not None and not (state.has_tracker or state.dht_open)
        key = await self._shared_key() if uses_table else None
        async with open_guest(settings, store, keyring, trackers, key) as agent:
            warn_of_node_certificate(agent, out)
            yield agent

    async def _state_there(self) -> NodeSnapshot | None:
        """The state of the process at --at; None if it does not tell."""

        async def unknown(_outage: StrewError) -> None:
            return None

        with suppress(StrewError):
            return await self.access.ask(NodeClient.node, unknown)
        return None

    async def _shared_key(self) -> FleetKey | None:
        """The key of the hash table, by which downloads find each other without a tracker. Only a
        machine gets it, or the holder of the fleet key, which can be any machine."""
        access = self.access
        if access.settings.token or access.tls.keyring.is_hand_made:
            return None
        if key := counting_key(access.settings):
            from strew.security.certificates.authority import Authority  # slow to load

            machine = Authority.of_key(key).in_memory(Certified(os.urandom(NODE_DIGITS // 2).hex()))
            access = Access(access.settings, keyring=Keyring(machine))
        with suppress(StrewError):
            shared = (await access.ask(NodeClient.readers)).shared
            return FleetKey(shared.secret) if shared is not None else None
        return None

    async def wish(self, agent: Process, target: Place, show: Show) -> Wish:
        return _want_from(self.access, agent, self.manifest, target)

    async def attend(self, agent: Process, transfer: Transfer) -> Never:
        """Watch the swarm, find its peers if no tracker does, and dial the processes at --at if
        none is found."""
        from strew.node import SourceNamed

        had_chunks, since_s, moved_s = -1, agent.now(), agent.now()
        undialled = [] if self.access.sources else list(self.access.settings.at)
        asked_s = -math.inf
        while True:
            await asyncio.sleep(POLL_S)
            is_due = math.isinf(asked_s) or agent.now() - max(asked_s, moved_s) > HOLDERS_EVERY_S
            if is_due and agent.trackers.plain_nodes and transfer.stage == "fetching":
                asked_s = agent.now()
                agent.spawn(_name_holders(agent, self.found.artifact, transfer.artifact))
            traffic = agent.swarms.traffic(transfer.artifact)
            have_chunks = traffic.get("have_chunks", 0)
            has_hope = traffic.get("neighbours") and self.idle_s is None
            if transfer.stage != "fetching" or have_chunks != had_chunks:
                had_chunks, since_s, moved_s = have_chunks, agent.now(), agent.now()
            elif has_hope:  # neighbours with damaged copies stay, and may never repair them
                since_s = agent.now()
                is_late = since_s - moved_s > self.intact_copy_within_s
                if is_late and (refused := self._refused(agent.counts.refused_chunks)):
                    raise refused
            elif agent.now() - since_s > (self.idle_s or NO_PEER_S):
                raise self._refused(agent.counts.refused_chunks) or self._unreached()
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


async def _name_holders(agent: Process, published: ArtifactId, wanted: ArtifactId) -> None:
    """Tell the node of some members that have an artifact, by the gossip of a node at --at. That of
    an excerpt is not asked for, because no member has it."""
    for name in sorted(agent.trackers.plain_nodes) if published == wanted else ():
        with suppress(StrewError):
            nodes = (await agent.trackers.client(name).swarm(wanted)).nodes
            holders = [node for node in nodes if node.have_chunks or node.state == "seeding"]
            chosen = random.sample(holders, min(len(holders), HOLDERS_MAX))
            peers = (Peer(n.id, n.host, n.port, n.zone, n.state == "seeding") for n in chosen)
            agent.swarms.name_peers(wanted, tuple(peers))
            return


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
