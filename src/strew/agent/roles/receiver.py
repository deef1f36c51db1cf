"""The process that downloads the artifact of a ticket."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from strew.agent.parts import Storage
from strew.agent.process import Process
from strew.agent.roles.ticket import ticket_core, ticket_guard, ticket_membership, ticket_network
from strew.content.reference import Address
from strew.fleet_key import FleetKey
from strew.security.access.confinement import Confinement
from strew.settings.settings import Settings
from strew.store.disk import DiskStore

if TYPE_CHECKING:
    from strew.agent.trust.hand_made import HandMade


@asynccontextmanager
async def open_receiver(
    settings: Settings,
    store: DiskStore,
    key: FleetKey,
    confinement: Confinement,
    seeds: tuple[Address, ...],
    hand_made: HandMade | None = None,
) -> AsyncIterator[Process]:
    """Run a member of a ticket's fleet, which it joins at `seeds`. `hand_made` is the certificate
    of the settings, if it is loaded already."""
    core = ticket_core(settings, store, key, hand_made)
    storage = Storage(core)
    process = Process(core, storage, ticket_network(core, storage, confinement, seeds))
    async with process.listening(process.peer_application(ticket_guard(settings, confinement))):
        await process.join(ticket_membership(confinement, core.trusting.admits))
        process.watch_addresses()
        yield process
