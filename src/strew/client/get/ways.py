"""The ways by which the chunks of a download come. Each gives strew.client.get.download a node,
wishes for the artifact there, and attends to the transfer until it ends.

The node is imported when the download begins: the help does not need it."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Never

from msgspec import structs

from strew.api.client.client import NodeClient
from strew.client.access import Access
from strew.client.chunks.reader import FETCHING_S, NO_PEER_S, Supply
from strew.client.connection import Found, listen_towards, warn_of_node_certificate
from strew.client.keyring import keyring_for
from strew.client.loading import without_collection
from strew.client.machine.data_folders import is_local
from strew.client.output.listener import Listener
from strew.client.remote_sources import Import
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import LOCALHOST, Address
from strew.errors import IntegrityError, StrewError, UnavailableError
from strew.fleet_key import SECRET_BYTES, FleetKey
from strew.protocol.messages import ChunksFound, swarm_key_of
from strew.settings.settings import Settings
from strew.tasks import Tasks, in_thread

if TYPE_CHECKING:
    from strew.agent.artifacts.holds import Place, Wish
    from strew.agent.artifacts.transfer import Transfer
    from strew.agent.process import Process
    from strew.client.tickets.fleet import TicketFleet
    from strew.packing.bases import Base
    from strew.store.disk import DiskStore

POLL_S = 0.1
"""Interval between two looks at a transfer."""

ALONE_S = 3.0
"""Time without a peer until the processes at --at are dialled over TCP. A node there is otherwise
found only over UDP, which may be blocked. Lower: more downloads begin at the origin."""

OWN_NODE_S = 10.0
"""Time without a chunk from this machine's node until others are asked. It is longer than
`chunk-stall`, within which that node replaces a dead peer."""

TICKET_IDLE_S = 60.0
"""Time without a chunk until the download of a ticket fails. Once its sharer has gone, the machines
that are left may all lack the same chunks."""

STALLED_S = 3.0
"""Time without a chunk from neighbours until the rest is read over HTTP. Lower: machines that have
the whole artifact send more twice; higher: a neighbour that has left delays the others longer."""

FIT_SHARE_MIN = 0.9
"""Peers are offered a base only if patches should fit this share of the chunks. They cannot be told
for which chunks to use it, so a chunk whose patch does not fit travels twice."""

Show = Callable[["Transfer"], None]
"""Shows the progress of a transfer. Raises the error of one that cannot go on."""


@dataclass(frozen=True, kw_only=True)
class Way:
    """Downloads from the swarm of the artifact, or only from the sources of the access."""

    access: Access
    found: Found
    manifest: Manifest
    """The manifest to download. It is an excerpt's if only some files of what was found are
    wanted."""
    supply: Supply | None = None
    """Gives the chunks that no peer brings."""
    idle_s: float | None = None
    """The download fails after this time without a chunk, even if it has peers."""
    awaits_intact_copy: bool = False
    """Whether the download goes on for as long as it has peers, even if these have sent only
    damaged chunks."""

    def for_excerpt(self, manifest: Manifest, supply: Supply) -> Way:
        """The way to download only some of the files."""
        return replace(self, manifest=manifest, supply=supply)

    async def by_own_node(self) -> Way | None:
        """The way from a node of this machine that has the artifact or is downloading it, so that
        nothing crosses the network twice. An origin comes last."""
        if self.access.sources or self.supply is not None:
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
        return Way(access=access, found=self.found, manifest=self.manifest, idle_s=OWN_NODE_S)

    async def patch_against(self, base: Base, agent: Process) -> None:
        """Take patches against a version on this machine, from peers and over HTTP."""
        chunks = range(self.manifest.chunk_count)
        fit_count = await in_thread(lambda: sum(map(base.fit_for(self.manifest), chunks)))
        if fit_count >= FIT_SHARE_MIN * len(chunks):
            agent.packs.offer(self.manifest, [base])
        elif self.supply is None:
            agent.packs.on_changed_base(self.manifest)
        if self.supply is not None:
            await self.supply.reader.offer(base)

    def beside(self) -> AbstractAsyncContextManager[object]:
        """What goes on in the background until the artifact is here."""
        return nullcontext()

    @asynccontextmanager
    async def node(self, store: DiskStore, out: Listener) -> AsyncIterator[Process]:
        """The node of the download, which is no member of gossip."""
        access = self.access
        trackers = () if access.sources else access.settings.at
        settings = structs.replace(
            access.settings,
            listen=listen_towards(*(access.sources or trackers)),
            dht_open=bool(trackers) and await self._speaks_openly(),
        )
        assert access.key is not None
        async with _guest(settings, store, access.key, trackers) as agent:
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
        except StrewError as error:  # a tracker without a node
            return await as_set(error)

    async def wish(self, agent: Process, place: Place, show: Show) -> Wish:
        """Have the node download the artifact."""
        sources = self.access.sources
        return _want(agent, self.manifest, place, sources=sources, only_sources=bool(sources))

    async def attend(self, agent: Process, transfer: Transfer) -> Never:
        """Help the transfer on. Raises StrewError when it cannot continue."""
        from strew.node import SourceNamed

        if self.supply is not None:
            await _feed(self.supply, agent, transfer)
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
                is_late = since_s - moved_s > FETCHING_S and not self.awaits_intact_copy
                if is_late and (refused := self._refused(agent.metrics.refused_chunks)):
                    raise refused
            elif agent.now() - since_s > (self.idle_s or NO_PEER_S):
                raise self._refused(agent.metrics.refused_chunks) or self._unreached()
            elif undialled and agent.now() - since_s > ALONE_S:
                agent.tell(SourceNamed(transfer.artifact, undialled.pop()))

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


@dataclass(frozen=True, kw_only=True)
class TokenWay(Way):
    """Downloads with only a token. Without the fleet key a node has no peers. Its `supply` brings
    all chunks."""

    @asynccontextmanager
    async def beside(self) -> AsyncIterator[None]:
        """Let the reader make its first requests while the node starts."""
        assert self.supply is not None
        async with Tasks() as tasks:
            tasks.start(self.supply.reader.prepare())
            yield

    @asynccontextmanager
    async def node(self, store: DiskStore, out: Listener) -> AsyncIterator[Process]:
        settings = structs.replace(self.access.settings, listen=Address(LOCALHOST, 0))
        async with _guest(settings, store, FleetKey(secrets.token_bytes(SECRET_BYTES))) as agent:
            yield agent

    async def wish(self, agent: Process, place: Place, show: Show) -> Wish:
        return _want(agent, self.manifest, place)


@dataclass(frozen=True, kw_only=True)
class ModelWay(Way):
    """Downloads from the process that reads a model. Until it has all, the manifest may be
    provisional."""

    model: Import

    async def by_own_node(self) -> None:
        return None

    @asynccontextmanager
    async def beside(self) -> AsyncIterator[None]:
        """Keep the model at the process that reads it."""
        async with Tasks() as renewals:
            renewals.start(self.model.hold())
            yield

    async def wish(self, agent: Process, place: Place, show: Show) -> Wish:
        sources = self.access.sources or (self.model.client.address,)
        # without `only_sources`, all would come over the network twice
        only_sources = bool(self.access.sources) or is_local(sources[0])
        want = partial(_want, agent, place=place, sources=sources, only_sources=only_sources)
        wish = want(self.manifest)
        if not self.manifest.is_provisional:
            return wish
        early = wish.transfer
        async with Tasks() as tasks:
            reading = tasks.submit(self.model.finish())
            while not (await asyncio.wait({reading}, timeout=POLL_S))[0]:
                for key in set(self.model.report.readers) - early.reader_keys:
                    agent.feeds.accept_reader(early, key)
                show(early)
                early.raise_if_failed()
        raw = await self.model.client.manifest(reading.result())
        return want(await in_thread(Manifest.parse, raw), converts=wish)


@dataclass(frozen=True, kw_only=True)
class TicketWay(Way):
    """Downloads as a member of the fleet of a ticket."""

    fleet: TicketFleet

    @classmethod
    def of(cls, fleet: TicketFleet, manifest: Manifest, own: Settings) -> TicketWay:
        """The way for a machine that has joined. `own` are the user's settings."""
        return cls(
            access=Access(structs.replace(fleet.settings, data=own.data), fleet.key),
            found=Found(manifest.id, manifest.name, None),
            manifest=manifest,
            fleet=fleet,
            idle_s=TICKET_IDLE_S,
        )

    def for_excerpt(self, manifest: Manifest, supply: Supply) -> Way:
        fleet = replace(  # it follows nothing, or the sharer would plan with this machine
            self.fleet,
            settings=structs.replace(self.fleet.settings, follow=()),
            confinement=replace(self.fleet.confinement, excerpt=manifest.id),
        )
        return replace(self, manifest=manifest, supply=supply, fleet=fleet)

    async def by_own_node(self) -> None:
        return None

    @asynccontextmanager
    async def node(self, store: DiskStore, out: Listener) -> AsyncIterator[Process]:
        async with self.fleet.node(store) as agent:
            yield agent

    async def wish(self, agent: Process, place: Place, show: Show) -> Wish:
        if self.supply is not None:
            return _want(agent, self.manifest, place)
        agent.artifacts.hold(self.manifest.id)  # else whoever withdraws the name has it deleted
        # gossip may know the sharer by another address
        return _want(agent, self.manifest, place, sources=self.access.settings.at)

    def _unreached(self) -> UnavailableError:
        return UnavailableError(
            f"{self.found.shown}: no machine has sent any of it for {TICKET_IDLE_S:.0f} s",
            hint=f"check that {self.fleet.sharer} still shares it",
        )


def _guest(
    settings: Settings, store: DiskStore, key: FleetKey, trackers: tuple[Address, ...] = ()
) -> AbstractAsyncContextManager[Process]:
    """A node that follows and trusts nothing."""
    with without_collection():
        from strew.agent.roles.guest import open_guest

    keyring = keyring_for(settings, key, settings.token or "", *(trackers or settings.at))
    return open_guest(settings, store, key, keyring, trackers)


def _want(agent: Process, manifest: Manifest, place: Place, **how: Any) -> Wish:
    from strew.lifecycle.holds import HoldKind

    return agent.artifacts.want(manifest.id, HoldKind.PATH, place, manifest=manifest, **how)


async def _feed(supply: Supply, agent: Process, transfer: Transfer) -> Never:
    """Give a node the chunks that no neighbour has, as clients of BitTorrent use a web seed
    (BEP 19), and all that it lacks when its neighbours stall."""
    swarms, reader = agent.swarms, supply.reader
    artifact: ArtifactId = transfer.artifact
    reader.limits.down.bucket = agent.buckets.down  # one limit for both ways

    async def put(index: int) -> None:
        await supply.read(index, partial(agent.store.put, artifact, index))
        agent.tell(ChunksFound(swarm_key_of(artifact), (index,)))

    async def put_all(indexes: Iterable[int]) -> None:
        await reader.for_each((index for index in indexes if swarms.lacks(artifact, index)), put)

    while transfer.stage != "fetching":
        await transfer.changed()
    await put_all(index for index in supply.order() if not swarms.is_only_at_peer(artifact, index))
    while True:
        had_chunks = swarms.traffic(artifact).get("have_chunks")
        await asyncio.sleep(STALLED_S)
        if swarms.traffic(artifact).get("have_chunks") == had_chunks:
            await put_all(supply.order())
