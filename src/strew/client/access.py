"""How a command that moves chunks reaches a fleet.

With a certificate it is a peer of the fleet's machines. A token that earns none gets its chunks
over HTTP.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from typing import Final, TypeVar

from msgspec import structs

from strew import clocks
from strew.api.client.client import Clients, NodeClient
from strew.api.client.connection import CONNECT_WITHIN_S, NoAnswerError
from strew.api.client.negotiating import Negotiator
from strew.api.formats.values import NodeSnapshot
from strew.client.connection import connected, trackers_of
from strew.client.local_nodes import nodes_here
from strew.content.reference import Address, Reference
from strew.errors import (
    ConfigurationError,
    DatabaseAwayError,
    DeniedError,
    StrewError,
)
from strew.limits.bounded import BoundedMap
from strew.security.access.tokens import may_publish
from strew.security.certificates.keyring import Keyring
from strew.security.commands.keyring import tls_for
from strew.security.fleet_key import FleetKey
from strew.settings.settings import Settings

OUTAGE: Final = (NoAnswerError, DatabaseAwayError)

SILENT_S: Final = 60.0
"""How long this machine answers in place of trackers that have not answered in time. Lower: a
program that opens many files waits more often; higher: it returns to the tracker later."""

_T = TypeVar("_T")

_silent: BoundedMap[tuple[Address, ...], tuple[float, StrewError]] = BoundedMap(64)
"""Until when these trackers are asked last, and their error."""


def needs_publish_token(purpose: str) -> ConfigurationError:
    """The error of a command whose token earns no certificate."""
    return ConfigurationError(
        f"a token with role publish is needed {purpose}",
        hint="'strew token new --role publish' makes one",
    )


@dataclass(slots=True)
class Access:
    """The credential and addresses with which a command reaches a fleet. The trackers are
    `settings.at`."""

    settings: Settings
    sources: tuple[Address, ...] = ()
    """The only nodes to download from, if the user has named some."""
    keeper: AsyncExitStack | None = field(default=None, compare=False)
    """Keeps the connection to the tracker open for later requests."""
    keyring: Keyring | None = None
    """That of a ticket, in place of the one that follows from the settings."""
    _tls: Negotiator | None = field(default=None, compare=False)
    _kept: NodeClient | None = field(default=None, init=False, compare=False)

    @classmethod
    def of(cls, settings: Settings, reference: Reference | None = None) -> Access:
        """The access to the fleet of a reference. Raises ConfigurationError if there is no
        credential."""
        settings = structs.replace(settings, at=trackers_of(settings, reference))
        return cls(settings, _tls=tls_for(settings, *settings.at))

    @property
    def tls(self) -> Negotiator:
        """How its clients connect. Raises ConfigurationError if there is no credential."""
        self._tls = self._tls or self._new_tls()
        return self._tls

    def _new_tls(self) -> Negotiator:
        if self.keyring is not None:
            return Negotiator(self.keyring)
        return tls_for(self.settings, *self.settings.at)

    @property
    def is_peer(self) -> bool:
        """Whether the command can have peer links. With a token, that is known after `certify`."""
        token = self.settings.token
        return not token or (may_publish(token) and self.tls.keyring.files is not None)

    async def certify(self) -> None:
        """Get the certificate for a token that earns one. During an outage the access may stay
        without it. Raises DeniedError if the token is refused."""

        async def at_tracker(tracker: NodeClient) -> None:
            await self.tls.keyring.certify(tracker.address)

        async def saved(_outage: StrewError) -> None:
            with suppress(*OUTAGE):
                await self.tls.keyring.certify(self.settings.at[0])

        if not self.is_peer and may_publish(self.settings.token or ""):
            await self.ask(at_tracker, saved)

    async def require_peer(self, purpose: str) -> None:
        """Raises ConfigurationError, which names the `purpose`, unless the command can have peer
        links."""
        await self.certify()
        if not self.is_peer:
            await self.ask(lambda tracker: tracker.node())  # an outage or a revocation comes first
            raise needs_publish_token(purpose)

    @property
    def fleet(self) -> str:
        """A text that tells this fleet from others in the records of this machine."""
        if self.settings.fleet_key is not None:
            return FleetKey.parse(self.settings.fleet_key).fingerprint()
        return ",".join(sorted(map(str, self.settings.at)))

    @asynccontextmanager
    async def tracker(self) -> AsyncIterator[NodeClient]:
        """A client of the first tracker that answers."""
        connecting = connected(self.settings, tls=self.tls)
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
        """Do work at a tracker, and try the others if it refuses the token. Without a database,
        only one of several trackers knows a token."""
        async with self.tracker() as client:
            try:
                return await work(client)
            except DeniedError as error:
                others = tuple(at for at in self.settings.at if at != client.address)
                if not (self.settings.token and others):
                    raise
                refusal = error
        try:
            return await Access(structs.replace(self.settings, at=others))._ask(work)
        except DeniedError as error:
            raise DeniedError(f"{refusal.message}; {error.message}", hint=error.hint) from None

    def unopened_clients(self, *, anew: bool = False) -> Clients:
        """Clients for any machines; `anew`, with the credential as it is now. Raises
        ConfigurationError if there is none."""
        return Clients(self._new_tls() if anew else self.tls, self.settings.token or "")

    @asynccontextmanager
    async def clients(self) -> AsyncIterator[Clients]:
        """Like `unopened_clients`, but with a session of their own."""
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
        return list(self.sources) or nodes_here(self.settings)

    async def snapshots(
        self, clients: Clients, nodes: Iterable[Address] | None = None
    ) -> list[tuple[NodeClient, NodeSnapshot]]:
        """Those of these nodes that answer, by default of the own ones, each with its state."""
        found = []
        for address in self.own_nodes() if nodes is None else nodes:
            with suppress(StrewError):
                node = self.client_at(clients, address)
                found.append((node, await node.node()))
        return found
