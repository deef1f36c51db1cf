"""How a command that moves chunks reaches a fleet: with the fleet key, or with only a token.

Peers prove the fleet key to each other, so a tracker lends it to the holder of a publish token. It
is kept only in memory. With any other token, chunks come over HTTP.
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
from strew.api.formats.values import NodeSnapshot
from strew.client.connection import connected, trackers_of
from strew.client.keyring import tls_for
from strew.client.machine.key_lookup import key_unless_token
from strew.client.machine.local_nodes import nodes_here
from strew.client.output.text import one_line
from strew.content.reference import Address, Reference
from strew.errors import (
    ConfigurationError,
    DatabaseAwayError,
    DeniedError,
    StrewError,
)
from strew.fleet_key import FleetKey
from strew.limits.bounded import BoundedMap
from strew.security.access.tokens import may_get_key
from strew.settings.settings import Settings

OUTAGE: Final = (NoAnswerError, DatabaseAwayError)

SILENT_S: Final = 60.0
"""How long this machine answers in place of trackers that have not answered in time. Lower: a
program that opens many files waits more often; higher: it returns to the tracker later."""

LENT_S: Final = 60.0
"""How long a program reuses a tracker's answer about the fleet key. Lower: more requests; higher:
it notices later that its token was revoked."""

_T = TypeVar("_T")

_lent: BoundedMap[tuple[object, ...], tuple[float, FleetKey | str]] = BoundedMap(64)
"""By token and trackers: until when an answer holds, and the key or the reason for its lack."""

_silent: BoundedMap[tuple[Address, ...], tuple[float, StrewError]] = BoundedMap(64)
"""Until when these trackers are asked last, and their error."""


async def member_key(settings: Settings, tracker: NodeClient, purpose: str) -> FleetKey:
    """The fleet key of a command that has to be a node: its own, or the one that the tracker lends
    it. Raises ConfigurationError, which names the `purpose`, if it gets none."""
    key = key_unless_token(settings, *settings.at) or await _lent_by(tracker, settings)
    if isinstance(key, str):
        raise ConfigurationError(
            f"a token with role publish is needed {purpose}: {one_line(key)}",
            hint="'strew token new --role publish' makes one; or also set STREW_FLEET_KEY",
        )
    return key


def _last_lent(settings: Settings) -> FleetKey | str | None:
    until_s, answer = _lent.get((settings.token, *settings.at), (0.0, None))
    return answer if clocks.monotonic_s() < until_s else None


async def _lent_by(tracker: NodeClient, settings: Settings) -> FleetKey | str:
    """The fleet key for the token of the settings, or the reason why it gets none."""
    if (answer := _last_lent(settings)) is None:
        answer = await tracker.fleet_key()
        _lent[settings.token, *settings.at] = clocks.monotonic_s() + LENT_S, answer
    return answer


@dataclass(slots=True)
class Access:
    """The credentials and addresses with which a command reaches a fleet. The trackers are
    `settings.at`. Without a `key`, the token of the settings is shown."""

    settings: Settings
    key: FleetKey | None
    sources: tuple[Address, ...] = ()
    """The only nodes to download from, if the user has named some."""
    keeper: AsyncExitStack | None = field(default=None, compare=False)
    """Keeps the connection to the tracker open for later requests."""
    void_key: FleetKey | None = None
    """The former `key`, once a locked fleet has given no certificate for it."""
    is_lent: bool = False
    """Whether the `key` is from `borrow_key`."""
    has_tls: bool = True
    """False in the fleet of a ticket with --no-tls."""
    _kept: NodeClient | None = field(default=None, init=False, compare=False)

    @classmethod
    def of(cls, settings: Settings, reference: Reference | None = None) -> Access:
        """The access to the fleet of a reference. Raises ConfigurationError if there is neither a
        key nor a token."""
        settings = structs.replace(settings, at=trackers_of(settings, reference))
        return cls(settings, key_unless_token(settings, *settings.at))

    @property
    def own_key(self) -> FleetKey | None:
        """The key, unless it is lent. A lent key serves only to reach other machines: the tracker
        is still shown the token, and the same signatures count as without a key."""
        return None if self.is_lent else self.key

    async def borrow_key(self) -> None:
        """Take the fleet key from a tracker, if there is only a token and it allows that. During an
        outage the access stays without it. Raises DeniedError if the token is refused."""

        async def none(outage: StrewError) -> str:
            return outage.message

        if self.key is None and self.void_key is None and may_get_key(self.settings.token or ""):
            answer = _last_lent(self.settings)
            if answer is None:
                answer = await self.ask(lambda tracker: _lent_by(tracker, self.settings), none)
            if isinstance(answer, FleetKey):
                self.key, self.is_lent = answer, True

    async def require_key(self, purpose: str) -> FleetKey:
        """The fleet key, also if it has to be lent. Raises as `member_key`."""
        if self.key is None:
            self.key = await self.ask(lambda tracker: member_key(self.settings, tracker, purpose))
            self.is_lent = True
        return self.key

    @property
    def fleet(self) -> str:
        """A text that tells this fleet from others in the records of this machine."""
        if (key := self.own_key or self.void_key) is not None:
            return key.fingerprint()
        return ",".join(sorted(map(str, self.settings.at)))

    @asynccontextmanager
    async def tracker(self) -> AsyncIterator[NodeClient]:
        """A client of the first tracker that answers."""
        connecting = connected(self.settings, by_token=self.own_key is None, has_tls=self.has_tls)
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
                result = await work(client)
            except DeniedError as error:
                others = tuple(at for at in self.settings.at if at != client.address)
                if self.own_key is not None or not others:
                    raise
                refusal = error
            else:
                if self.own_key is not None and client.lacks_certificate:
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
        token = settings.token if self.key is None else None
        tls = None
        if self.has_tls:
            tls = tls_for(settings, self.key, settings.token or "", *settings.at)
        return Clients(self.key, tls, token=token or "")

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
        return list(self.sources) or nodes_here(self.key)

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
