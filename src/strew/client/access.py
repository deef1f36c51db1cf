"""How a download reaches a fleet: with the fleet key, or with only a token for reading."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from typing import Final, TypeVar

from msgspec import structs

from strew import clocks
from strew.api.client.client import Clients, NodeClient
from strew.api.client.connection import CONNECT_WITHIN_S, NoAnswerError
from strew.api.formats.values import NodeSnapshot
from strew.client.connection import connected, trackers_of
from strew.client.keyring import tls_for
from strew.client.machine.key_lookup import fleet_key
from strew.client.machine.local_nodes import nodes_here
from strew.content.reference import Address, Reference
from strew.errors import ConfigurationError, DatabaseAwayError, DeniedError, StrewError
from strew.fleet_key import FleetKey
from strew.limits.bounded import BoundedMap
from strew.settings.settings import Settings

OUTAGE: Final = (NoAnswerError, DatabaseAwayError)

SILENT_S: Final = 60.0
"""How long this machine answers in place of trackers that have not answered in time. Lower: a
program that opens many files waits more often; higher: it learns later that a tag has moved."""

_T = TypeVar("_T")

_silent: BoundedMap[tuple[Address, ...], tuple[float, StrewError]] = BoundedMap(64)
"""Until when these trackers are asked last, and their error."""


@dataclass(slots=True)
class Access:
    """The trackers are `settings.at`. Without a `key`, the token of the settings is shown."""

    settings: Settings
    key: FleetKey | None
    sources: tuple[Address, ...] = ()
    """The only nodes to download from, if the user has named some."""
    keeper: AsyncExitStack | None = field(default=None, compare=False)
    """Keeps the connection to the tracker open for later requests."""
    void_key: FleetKey | None = None
    """The former `key`, once a locked fleet has given no certificate for it."""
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
        if (key := self.key or self.void_key) is not None:
            return key.fingerprint()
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

    async def ask(
        self,
        work: Callable[[NodeClient], Awaitable[_T]],
        instead: Callable[[StrewError], Awaitable[_T]] | None = None,
    ) -> _T:
        """The result of work at a tracker. During an outage `instead` gets its error, and answers
        from this machine or raises. It goes first if a tracker has just hung."""
        at, began_s = self.settings.at, clocks.monotonic_s()
        if instead is not None and (silent := _silent.get(at)) and began_s < silent[0]:
            with suppress(StrewError):
                return await instead(silent[1])
        try:
            result = await self._ask(work)
        except OUTAGE as outage:
            if (now := clocks.monotonic_s()) - began_s >= CONNECT_WITHIN_S / 2:
                _silent[at] = now + SILENT_S, outage
            if instead is None:
                raise
            return await instead(outage)
        _silent.pop(at, None)
        return result

    async def _ask(self, work: Callable[[NodeClient], Awaitable[_T]]) -> _T:
        """Without a database, only one of several trackers knows a token."""
        async with self.tracker() as client:
            try:
                result = await work(client)
            except DeniedError as error:
                others = tuple(at for at in self.settings.at if at != client.address)
                if self.key is not None or not others:
                    raise
                refusal = error
            else:
                if self.key is not None and client.lacks_certificate:
                    self.key, self.void_key = None, self.key
                return result
        try:
            return await Access(structs.replace(self.settings, at=others), None)._ask(work)
        except DeniedError as error:
            raise DeniedError(f"{refusal.message}; {error.message}", hint=error.hint) from None

    def unopened_clients(self) -> Clients:
        """Clients for any machines. Raises ConfigurationError if certificates are missing. A token
        is never sent as it is, because these machines may be of another fleet."""
        settings = self.settings
        signed_only = settings.signed_requests or self.key is None
        token = settings.token if self.key is None else None
        tls = tls_for(settings, self.key, settings.token or "", *settings.at)
        return Clients(self.key, tls, signed_only=signed_only, token=token or "")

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
