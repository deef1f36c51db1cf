"""The first process of a ticket's fleet: that of `strew share` and `strew cp`."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from types import MappingProxyType

from strew.agent.artifacts.retention.versions import Versions
from strew.agent.install.installer import NoInstaller
from strew.agent.observe.metrics import AgentMetrics
from strew.agent.origin import OriginProcess, OriginStorage
from strew.agent.roles.ticket import ticket_core, ticket_membership, ticket_network
from strew.api.server.gate import Guard, Handler
from strew.security.access.confinement import Confinement
from strew.security.certificates.keyring import Keyring
from strew.settings.settings import Settings
from strew.store.disk import DiskStore


@asynccontextmanager
async def open_sharer(
    settings: Settings,
    store: DiskStore,
    keyring: Keyring,
    confinement: Confinement,
    pages: Mapping[str, Handler] = MappingProxyType({}),
) -> AsyncIterator[OriginProcess]:
    """Run the origin of a ticket's artifact. It saves nothing, and takes a push only until it is
    confined. `pages` are the handlers of mirrors."""
    core = ticket_core(settings, store, keyring, AgentMetrics())
    storage = OriginStorage(core, Versions(None, None, None), NoInstaller(core.driver))
    network = ticket_network(core, storage, confinement)
    process = OriginProcess(core, storage, network, Guard(confinement=confinement))
    async with process.listening(process.application(pages)):
        await process.join(ticket_membership(confinement, process.admits))
        yield process
