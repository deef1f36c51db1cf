"""A tracker's authority as the source of a running node's identity (strew.agent.trust.keeper).

A node without a certificate asks for one with the fleet key, until the fleet is locked. A node with
one shows it whenever it reaches a tracker anew, which may have been restored from a backup or have
a new authority, and when it is due for renewal. It also shows it from time to time while no tracker
lets it listen, as only that tells it of its own eviction, or of an authority that it has missed.

It asks the trackers of its settings, and then those that the fleet has recorded as issuers.
"""

from __future__ import annotations

import asyncio
import random
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager

from cryptography import x509

from strew import clocks
from strew.agent.fleet.trackers import Trackers
from strew.agent.trust.keeper import SPREAD_PER_NODE_S
from strew.api.client.client import Clients, NodeClient
from strew.api.client.enrolling import enrol, renew, telling, without_certificate
from strew.content.reference import Address
from strew.errors import DeniedError, NotFoundError, StrewError
from strew.fleet_key import FleetKey
from strew.limits.backoff import Backoff
from strew.logs import Logger
from strew.security.certificates.authority import request_of
from strew.security.certificates.holding import HeldCertificate
from strew.security.certificates.pem import TlsBytes
from strew.settings.settings import Settings
from strew.tasks import in_thread

CUT_OFF = Backoff(10.0, 300.0)
"""Pauses after which a node without an event stream asks whether it is still a member. They start
anew with a stream or a new certificate."""

_log = Logger(__name__)


class Enrolled:
    """Gets a node's certificate from the authority of a tracker. `recorded` gives the addresses of
    the recorded issuers."""

    def __init__(
        self,
        settings: Settings,
        key: FleetKey,
        node: str,
        holding: HeldCertificate,
        trackers: Trackers,
        clients: Clients,
        recorded: Callable[[], Sequence[Address]],
        is_locked: Callable[[], bool],
    ) -> None:
        self._settings = settings
        self._key = key
        self._node = node
        self._holding = holding
        self._trackers = trackers
        self._clients = clients
        self._recorded = recorded
        self._knows_issuer = False
        self._is_locked = is_locked
        self._contacts = 0
        """The value of `_count_contacts` at the last request."""
        self._pause_start_s = clocks.monotonic_s()
        """When a stream was last open, or a request was last made."""
        self._pauses = 1
        """The number of the present pause of CUT_OFF."""
        self._certificate = holding.certificate
        """The certificate at the start of the first pause."""
        if holding.certified and holding.certified.zone != settings.zone and is_locked():
            _log.warning(
                "the other machines believe the zone in this node's certificate, not its setting",
                zone=holding.certified.zone,
                hint="to change it, start this node with a new join token",
            )

    @property
    def certificate(self) -> x509.Certificate | None:
        return self._holding.certificate

    @property
    def pem(self) -> TlsBytes | None:
        return self._holding.pem

    def is_saved(self) -> bool:
        return self._holding.is_saved()

    def reconcile(self) -> None:
        self._holding.save()

    def has_news(self) -> bool:
        """Whether a tracker was reached anew, none has let this node listen for a while, or the
        fleet has got its first authority."""
        if self._holding.pem is None and not self._knows_issuer and self._recorded():
            self._knows_issuer = True
            return True
        now_s, certificate = clocks.monotonic_s(), self._holding.certificate
        if self._trackers.hears_others or certificate != self._certificate:
            self._pause_start_s, self._pauses, self._certificate = now_s, 1, certificate
        if self._holding.has_key and now_s >= self._pause_start_s + CUT_OFF.pause_s(self._pauses):
            return True
        return self._contacts != self._count_contacts()

    def _count_contacts(self) -> int:
        """How often a tracker was reached anew. A denial counts if there is something to renew."""
        trackers = self._trackers
        return trackers.streams_opened + (trackers.denials_begun if self._holding.has_key else 0)

    def wants(self) -> bool:
        return self._holding.has_key and self._holding.is_due()

    async def ask(self) -> None:
        """Ask the trackers for a certificate. Raises the most telling error if none gives one."""
        await asyncio.sleep(random.uniform(0, SPREAD_PER_NODE_S * self._trackers.fleet_size))
        self._contacts = self._count_contacts()
        self._pause_start_s, self._pauses = clocks.monotonic_s(), self._pauses + 1
        holding, is_locked = self._holding, self._is_locked()
        certified = holding.certified
        is_own = holding.has_key and (certified is None or certified.digits == self._node)
        is_moved = certified is not None and certified.zone != self._settings.zone
        errors: list[StrewError] = []
        if is_own and (is_locked or not is_moved):
            for address in dict.fromkeys((*self._settings.join, *self._recorded())):
                try:
                    async with self._client(address) as client:
                        await renew(client, holding)
                    return
                except StrewError as error:
                    errors.append(error)
            of_joined = errors[: len(self._settings.join)]  # a recorded issuer may be gone
            is_unknown = bool(of_joined) and _is_unknown(of_joined)
            if errors and (is_locked or (certified and not is_unknown)):
                await self._return_by_token(telling(errors))
                return
        await self._enrol(errors)

    async def _enrol(self, errors: list[StrewError]) -> None:
        """Enrol with the fleet key. It is no failure if no tracker has an authority."""
        request = request_of(await in_thread(self._holding.key), socket.gethostname())
        zone, token = self._settings.zone, self._settings.join_token or ""
        for address in self._settings.join:
            try:
                async with self._client(address) as client:
                    welcome = await enrol(client, self._key, request, self._node, zone, token)
            except StrewError as error:
                errors.append(error)
            else:
                self._holding.take(welcome.chain, welcome.authority.encode())
                return
        if errors and (self._holding.has_key or not _is_unknown(errors)):
            raise telling(errors)

    async def _return_by_token(self, error: StrewError) -> None:
        """Enrol an ephemeral machine whose membership has lapsed, with the token of its image.
        Raises `error` on any other machine."""
        certified, token = self._holding.certified, self._settings.join_token
        if not (certified and certified.is_ephemeral and token and isinstance(error, DeniedError)):
            raise error
        request = request_of(self._holding.key(), socket.gethostname())
        for address in self._settings.join:
            try:
                async with without_certificate(address) as client:
                    welcome = await enrol(client, token, request, self._node, self._settings.zone)
            except StrewError as refusal:
                _log.debug("the join token does not let it in again", reason=refusal.message)
            else:
                self._holding.take(welcome.chain, welcome.authority.encode())
                return
        raise error

    @asynccontextmanager
    async def _client(self, address: Address) -> AsyncIterator[NodeClient]:
        """A client that needs no new handshake where that is known to work."""
        holding = self._holding
        is_open = not self._is_locked() and (holding.certificate is None or holding.is_valid())
        if is_open and address in self._settings.join:
            yield self._clients.at(address, named=True)
        else:
            async with without_certificate(address) as client:
                yield client


def _is_unknown(errors: list[StrewError]) -> bool:
    """Whether all that were asked have no authority, or another one."""
    return isinstance(telling(errors), NotFoundError)
