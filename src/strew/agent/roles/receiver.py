"""The process that downloads the artifact of a ticket."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from strew.agent.parts import Storage
from strew.agent.process import Process
from strew.agent.roles.ticket import ticket_core, ticket_membership, ticket_network
from strew.api.server.gate import Guard
from strew.content.reference import Address
from strew.security.access.confinement import Confinement
from strew.security.certificates.keyring import Keyring
from strew.settings.settings import Settings
from strew.store.disk import DiskStore


@asynccontextmanager
async def open_receiver(
    settings: Settings,
    store: DiskStore,
    keyring: Keyring,
    confinement: Confinement,
    seeds: tuple[Address, ...],
) -> AsyncIterator[Process]:
    """Run a member of a ticket's fleet, which it joins at `seeds`."""
    core = ticket_core(settings, store, keyring, metrics=None)
    storage = Storage(core)
    process = Process(core, storage, ticket_network(core, storage, confinement, seeds))
    async with process.listening(process.peer_application(Guard(confinement=confinement))):
        await process.join(ticket_membership(confinement, core.trusting.admits))
        process.watch_addresses()
        yield process
