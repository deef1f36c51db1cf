"""How a host of a copy gets to the files: from the sender, else from other hosts, else through its
tunnel. The sender's part is strew.client.copy.introductions.

A tunnel needs no window of its own, because the gateway's requests bound what is buffered.

A link through a tunnel is far, so hosts that are linked elect one of those that have a tunnel as
their gateway (strew.swarm.sites), and only that one fetches. A host to which nothing comes any more
opens its own tunnel. That is all it takes to replace a host that has failed.
"""

import asyncio
import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import Final, Never

import msgspec

from strew.agent.process import Process
from strew.api.client.client import Clients
from strew.client.copy.messages import Hashed, HostAddresses, Introduction
from strew.client.copy.tunnel import HostEnd
from strew.client.output.listener import Listener
from strew.client.tickets.fleet import (
    Contact,
    TicketFleet,
    first_to_accept,
    hosts_of,
    joined,
    manifest_from,
    reach_at_once,
    reach_member,
)
from strew.client.tickets.ticket import Ticket
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Address
from strew.errors import ProtocolError, UnavailableError
from strew.net.sockets.paths import is_own_address
from strew.protocol.messages import Dial
from strew.settings.settings import Settings
from strew.tasks import Tasks

STALLED_S: Final = 2.0
"""Time without a chunk until a host that is cut off opens its tunnel. It is a second more each time
its rank doubles, so that few do. Lower: more tunnels are idle; higher: a takeover takes longer."""

LOOK_EVERY_S: Final = 0.25

SERVING_WITHIN_S, SERVING_LOOK_EVERY_S = 1.0, 0.01
"""A node is announced when it has joined its swarm, as its disk may yet refuse the files. One that
reads old files first is announced after this time."""


class Joining:
    """Joins this host to the fleet of a copy. `tunnel` must be read, with `on_message`."""

    def __init__(self, tunnel: HostEnd, out: Listener) -> None:
        self._tunnel = tunnel
        self._out = out
        self._introductions: asyncio.Queue[Introduction] = asyncio.Queue()
        self._rank: int | None = None
        """How many hosts were cut off before this one; None unless it is cut off."""
        self._meeting: asyncio.Task[None] | None = None
        self._hashed: asyncio.Queue[ArtifactId] = asyncio.Queue()
        self._artifact = ArtifactId("")
        """The artifact that is being downloaded."""

    def on_message(self, message: bytes) -> None:
        """Take a message of the sender. Raises ProtocolError if it is damaged."""
        try:
            told = msgspec.json.decode(message, type=Introduction | Hashed)
        except msgspec.DecodeError:
            raise ProtocolError(
                "cannot read a message of 'strew cp'", hint="install the same version on all hosts"
            ) from None
        if isinstance(told, Hashed):
            self._hashed.put_nowait(told.artifact)
        else:
            self._introductions.put_nowait(told)

    @asynccontextmanager
    async def joined(
        self, ticket: Ticket, settings: Settings, port: int, *, fetches: bool
    ) -> AsyncIterator[tuple[TicketFleet, Manifest]]:
        """Join the fleet of a ticket, and get its manifest. A host that `fetches` nothing needs no
        other hosts."""
        reach = partial(self._reach, fetches=fetches)
        async with joined(ticket, settings, port, reach) as (fleet, manifest):
            self._artifact = manifest.id
            yield replace(fleet, escort=self._escort, final=partial(self._final, fleet)), manifest

    async def _final(self, fleet: TicketFleet, process: Process) -> Manifest:
        """Wait until the sender has read its source, and get the whole manifest. Raises
        UnavailableError and IntegrityError."""
        artifact = await self._hashed.get()
        assert fleet.sharer is not None
        reached = await reach_member([fleet.sharer], artifact, process.clients)
        if not isinstance(reached, Contact):
            reached = await self._through_tunnel(artifact, process.clients)
        manifest = await manifest_from(reached, artifact)
        fleet.confinement.artifact = self._artifact = artifact
        return manifest

    async def settled(self) -> None:
        """Wait until the sender has been told whether this host reaches others."""
        if self._meeting is not None:
            await asyncio.wait({self._meeting})

    async def _reach(self, ticket: Ticket, clients: Clients, *, fetches: bool) -> Contact:
        if contact := await reach_at_once(ticket.addresses, ticket.artifact, clients):
            return contact
        if fetches:
            self._out.event("cut-off")
            introduction = await self._introductions.get()
            self._rank = introduction.rank
            others = [address for node in introduction.nodes for address in node.addresses]
            if contact := await reach_at_once(others, ticket.artifact, clients):
                return contact
        return await self._through_tunnel(ticket.artifact, clients)

    async def _through_tunnel(self, artifact: ArtifactId, clients: Clients) -> Contact:
        tunnel = await self._tunnel.address()
        reached = await reach_member([tunnel], artifact, clients)
        if isinstance(reached, Contact):
            return reached._replace(is_tunnel=True)
        cause = reached.message.replace(str(tunnel), tunnel.host)  # each host has another port
        raise UnavailableError(
            f"cannot reach the sender, not even through the remote shell: {cause}",
            hint=f"perhaps a firewall there blocks {tunnel.host}, or the remote shell changes "
            "binary data",
        )

    @asynccontextmanager
    async def _escort(self, process: Process) -> AsyncIterator[None]:
        process.port.tunnels = self._tunnel.tunnels
        async with Tasks() as tasks:
            self._meeting = tasks.start(self._meet(process))
            if self._rank is not None:
                stalled_s = STALLED_S + math.log2(max(1, self._rank))
                tasks.start(self._stand_by(process, stalled_s))
            yield

    async def _meet(self, process: Process) -> None:
        """Announce the node, and try whether it reaches another host. Without the sender's gossip
        it may not know of any, so it links to that one."""
        until_s = process.now() + SERVING_WITHIN_S
        while self._artifact not in process.swarms and process.now() < until_s:
            await asyncio.sleep(SERVING_LOOK_EVERY_S)
        listen = Address(*process.address)
        self._out.event(
            "serving", **msgspec.structs.asdict(HostAddresses(hosts_of(listen), listen.port))
        )
        if not (nodes := (await self._introductions.get()).nodes):
            return
        indexes = {
            address: index
            for index, node in enumerate(nodes)
            for address in node.addresses
            if address.port != listen.port or not is_own_address(address.host)  # as on docker0
        }
        met = await first_to_accept(list(indexes))
        self._out.event("met", place=indexes[met] if met is not None else None)
        if met is not None and self._tunnel.tunnels:
            process.driver.carry_out([Dial(*met)])

    async def _stand_by(self, process: Process, stalled_s: float) -> Never:
        """Link to the sender through the tunnel whenever the download stands still."""
        had_chunks, since_s = None, process.now()
        while True:
            await asyncio.sleep(LOOK_EVERY_S)
            transfer = process.artifacts.running.get(self._artifact)
            have_chunks = process.swarms.traffic(self._artifact).get("have_chunks")
            if transfer is None or transfer.stage != "fetching" or have_chunks != had_chunks:
                had_chunks, since_s = have_chunks, process.now()
            elif process.now() - since_s >= stalled_s:
                since_s = process.now()
                if all(link.tunnel_rtt_s is None for link in process.port.links.values()):
                    process.driver.carry_out([Dial(*await self._tunnel.address())])
