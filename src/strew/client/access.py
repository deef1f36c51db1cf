"""How a download reaches a fleet: with the fleet key, or with only a token for reading."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field

from msgspec import structs

from strew.agent.trust.profile import security_for
from strew.api.client.client import Clients, NodeClient
from strew.api.formats.values import NodeSnapshot
from strew.client.connection import connected, trackers_of
from strew.client.machine.key_lookup import fleet_key
from strew.client.machine.local_nodes import nodes_here
from strew.content.reference import Address, Reference
from strew.errors import ConfigurationError, StrewError
from strew.fleet_key import FleetKey
from strew.settings.settings import Settings


@dataclass(slots=True)
class Access:
    """The trackers are `settings.at`. Without a `key`, the token of the settings is shown."""

    settings: Settings
    key: FleetKey | None
    sources: tuple[Address, ...] = ()
    """The only nodes to download from, if the user has named some."""
    keeper: AsyncExitStack | None = field(default=None, compare=False)
    """Keeps the connection to the tracker open for later requests."""
    _kept: NodeClient | None = field(default=None, init=False, compare=False)

    @classmethod
    def of(cls, settings: Settings, reference: Reference | None = None) -> Access:
        """The access to the fleet of a reference. Raises ConfigurationError if there is neither a
        key nor a token."""
        settings = structs.replace(settings, at=trackers_of(settings, reference))
        try:
            return cls(settings, fleet_key(settings, *settings.at))
        except ConfigurationError:
            if settings.token and settings.fleet_key is None:
                return cls(settings, None)
            raise

    @property
    def fleet(self) -> str:
        """Tells this fleet from others in the records of this machine."""
        if self.key is not None:
            return self.key.fingerprint()
        return ",".join(sorted(map(str, self.settings.at)))

    @asynccontextmanager
    async def tracker(self) -> AsyncIterator[NodeClient]:
        """A client of the first tracker that answers."""
        connecting = connected(self.settings, by_token=self.key is None)
        if self.keeper is None:
            async with connecting as client:
                yield client
        else:
            if self._kept is None:
                self._kept = await self.keeper.enter_async_context(connecting)
            yield self._kept

    def unopened_clients(self) -> Clients:
        """Clients for any machines. Raises ConfigurationError if certificates are missing. A token
        is never sent as it is, because these machines may be of another fleet."""
        settings = self.settings
        signed_only = settings.signed_requests or self.key is None
        token = settings.token if self.key is None else None
        return Clients(self.key, security_for(settings), signed_only=signed_only, token=token or "")

    @asynccontextmanager
    async def clients(self) -> AsyncIterator[Clients]:
        """The same, with a session of their own."""
        clients = self.unopened_clients()
        clients.open()
        try:
            yield clients
        finally:
            await clients.close()

    def client_at(self, clients: Clients, address: Address) -> NodeClient:
        """A client of one machine."""
        return clients.at(address, named=address in (*self.sources, *self.settings.at))

    def own_nodes(self) -> list[Address]:
        """The nodes that are asked first, and in place of a tracker that does not answer."""
        return list(self.sources) or nodes_here(self.key)

    async def snapshots(self, clients: Clients) -> list[tuple[NodeClient, NodeSnapshot]]:
        """Those of the own nodes that answer, and their state."""
        found = []
        for address in self.own_nodes():
            with suppress(StrewError):
                node = self.client_at(clients, address)
                found.append((node, await node.node()))
        return found
