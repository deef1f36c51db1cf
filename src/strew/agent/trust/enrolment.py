"""Keeps the certificate that a running process has from its tracker's authority.

A node without one asks for it with the fleet key, until the fleet is locked. A node with one shows
it whenever it reaches a tracker anew, which may have been restored from a backup or have lost its
authority, and when it is due for renewal. It also shows it when no tracker lets it listen, as only
that tells it of its own eviction. A tracker with an authority issues its own.
"""

from __future__ import annotations

import asyncio
import math
import random
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from strew import clocks
from strew.agent.fleet.trackers import Trackers
from strew.api.client.client import Clients, NodeClient
from strew.api.client.enrolling import enrol, renew, without_certificate
from strew.content.reference import Address
from strew.errors import DeniedError, DiskError, NotFoundError, StrewError
from strew.fleet_key import FleetKey
from strew.limits.backoff import Backoff
from strew.logs import Logger
from strew.net.hosts import ALL_INTERFACES, local_hosts
from strew.security.certificates.authority import Authority
from strew.security.certificates.holders import Holders
from strew.security.certificates.holding import Holding
from strew.security.certificates.issuing import Issuer
from strew.settings.config import AUTHORITY_FILE
from strew.settings.settings import Settings
from strew.tasks import in_thread, next_beat

LOOK_EVERY_S = 1.0

RETRY = Backoff(2.0, 300.0)
"""Pauses after failures. A tracker that is reached anew is asked without them."""

SPREAD_PER_NODE_S = 0.01
"""A node waits up to this long for each node of the fleet before it shows a valid certificate.
Lower: a tracker that has just started does little else."""

CUT_OFF_LOOKS = 10
"""After so many looks without an event stream, a node asks whether it is still a member."""

AUTHORITY_NAME = "strew fleet"

_log = Logger(__name__)


def open_issuer(settings: Settings, node: str, holders: Holders, *, makes: bool) -> Issuer | None:
    """The authority of a tracker: that of `tls-issuer`, or the one in its data folder, which it
    `makes` if there is none. None with hand-made certificates alone. The tracker gets a new
    certificate from it, unless it has a hand-made one. Raises ConfigurationError or DiskError."""
    path = settings.data_folder / AUTHORITY_FILE
    if settings.tls_issuer is not None:
        authority = Authority.open(settings.tls_issuer)
    elif settings.tls_cert is None and (makes or path.exists()):
        authority = make_authority(settings)
    else:
        return None
    issuer = Issuer(authority, holders)
    if settings.tls_cert is None:
        holding = Holding(settings.data_folder)
        try:
            issuer.for_itself(holding, node, settings.zone, _hosts(settings))
        except DiskError as error:
            if not holding.is_valid():
                raise
            _log.warning("keeping the certificate of the last run", reason=error.message)
    return issuer


def make_authority(settings: Settings) -> Authority:
    """The authority in the data folder, created if it is missing."""
    return Authority.in_file(settings.data_folder / AUTHORITY_FILE, AUTHORITY_NAME)


def _hosts(settings: Settings) -> list[str]:
    """Where programs such as curl may reach a tracker."""
    listen = settings.listen
    own = local_hosts(listen) if listen.host in ALL_INTERFACES else [listen.host]
    return [*settings.allow_host, socket.gethostname(), *own]


class Enrolling:
    """See the module. `on_certificate` is called when there is a new one in the data folder."""

    def __init__(
        self,
        settings: Settings,
        key: FleetKey,
        node: str,
        trackers: Trackers,
        clients: Clients,
        issuer: Issuer | None,
        is_locked: Callable[[], bool],
        on_certificate: Callable[[], None],
    ) -> None:
        self._settings = settings
        self._key = key
        self._node = node
        self._trackers = trackers
        self._clients = clients
        self._issuer = issuer
        self._is_locked = is_locked
        self._on_certificate = on_certificate
        self._cut_off = 0
        """Looks in a row at which no event stream was open."""

    async def keep(self) -> None:
        """Runs until cancelled."""
        holding = await in_thread(Holding, self._settings.data_folder)
        if (
            holding.certified is not None
            and holding.certified.zone != self._settings.zone
            and self._is_locked()
        ):
            _log.warning(
                "the other machines believe the zone in this node's certificate, not its setting",
                zone=holding.certified.zone,
                hint="to change it, start this node with a new join token",
            )
        failures, next_try_s, streams, rng = 0, -math.inf, 0, random.Random()
        while True:
            self._cut_off = 0 if self._trackers.is_listening else self._cut_off + 1
            is_anew = self._issuer is None and streams != self._trackers.streams_opened
            is_doubtful = holding.is_due() or self._cut_off == CUT_OFF_LOOKS
            is_needed = failures or (holding.certificate is not None and is_doubtful)
            if is_anew or (is_needed and clocks.monotonic_s() >= next_try_s):
                await asyncio.sleep(rng.uniform(0, SPREAD_PER_NODE_S * self._trackers.fleet_size))
                streams, before = self._trackers.streams_opened, holding.certificate
                failures = 0 if await self._succeeds(holding) else failures + 1
                next_try_s = clocks.monotonic_s() + RETRY.pause_s(max(failures, 1), rng)
                if holding.certificate is not None and holding.certificate != before:
                    until = holding.certificate.not_valid_after_utc
                    event = "enrolled" if before is None else "certificate renewed"
                    _log.info(event, until=f"{until:%F %T}")
                    self._on_certificate()
            await next_beat(LOOK_EVERY_S)

    async def _succeeds(self, holding: Holding) -> bool:
        """Ask for a certificate. False if that is to be tried again."""
        try:
            if self._issuer is None:
                await self._ask(holding)
            else:
                zone, hosts = self._settings.zone, _hosts(self._settings)
                await in_thread(self._issuer.for_itself, holding, self._node, zone, hosts)
        except StrewError as error:
            if isinstance(error, NotFoundError) and holding.certificate is None:
                return True  # the tracker is older, or has no authority
            is_refused = isinstance(error, DeniedError)
            log = _log.warning if is_refused or holding.is_due() else _log.info
            log("no new certificate", reason=error.message, hint=error.hint)
            return not holding.is_due() and isinstance(error, NotFoundError)
        if holding.is_due():
            _log.warning("the clock of this machine differs from that of its tracker")
        return not holding.is_due()

    async def _ask(self, holding: Holding) -> None:
        """Raises the error that says most if no tracker gives a certificate."""
        certified, zone = holding.certified, self._settings.zone
        is_own = certified is not None and certified.digits == self._node
        is_moved = certified is not None and certified.zone != zone
        errors: list[StrewError] = []
        if is_own and (self._is_locked() or not is_moved):
            for address in self._settings.join:
                try:
                    async with self._client(address, holding) as client:
                        await renew(client, holding)
                    return
                except StrewError as error:
                    errors.append(error)
            if self._is_locked() or not isinstance(telling(errors), NotFoundError):
                raise telling(errors)
        key, token = await in_thread(holding.key), self._settings.join_token or ""
        for address in self._settings.join:
            try:
                async with self._client(address, holding) as client:
                    welcome = await enrol(client, self._key, key, self._node, zone, token)
            except StrewError as error:
                errors.append(error)
            else:
                await in_thread(
                    holding.keep, welcome.certificate.encode(), welcome.authority.encode()
                )
                return
        raise telling(errors)

    @asynccontextmanager
    async def _client(self, address: Address, holding: Holding) -> AsyncIterator[NodeClient]:
        if holding.certificate is None or (holding.is_valid() and self._trackers.is_listening):
            yield self._clients.at(address, named=True)
        else:
            async with without_certificate(address) as client:
                yield client


def telling(errors: list[StrewError]) -> StrewError:
    """Of the errors of several addresses the one to report: a refusal, or else an outage. An
    address that has no authority says least."""
    return min(errors, key=lambda e: (not isinstance(e, DeniedError), isinstance(e, NotFoundError)))
