"""An issuer as the source of a machine's identity (strew.security.members.keeper).

A node shows its certificate whenever it reaches a tracker anew, which may have been restored from a
backup or have a new authority, and when it is due for renewal. It also shows it from time to time
while no tracker lets it listen, as only that tells it of its own eviction, or of an authority that
it has missed.

It asks the trackers of its settings, and then those that the fleet has recorded as issuers.
"""

from __future__ import annotations

import asyncio
import random
import socket
from collections.abc import Awaitable, Callable, Sequence

from cryptography import x509

from strew import clocks
from strew.agent.data_folder import keep_peer_id, peer_id_in
from strew.agent.fleet.trackers import Trackers
from strew.agent.supervision import restart
from strew.api.client.client import NodeClient
from strew.api.client.connection import NoAnswerError
from strew.api.client.enrolling import enrol, renew, telling, without_certificate
from strew.api.client.failover import no_issuer
from strew.content.reference import Address
from strew.errors import (
    DeniedError,
    DiskError,
    NotFoundError,
    ProtocolError,
    StrewError,
    UsageError,
)
from strew.limits.backoff import Backoff
from strew.logs import Logger
from strew.security.access.joining import NOT_ENROLLED, Welcome
from strew.security.certificates.authority import new_key, request_of
from strew.security.certificates.holding import HeldCertificate
from strew.security.certificates.pem import TlsBytes
from strew.security.members.issuers import ISSUERS_MAX
from strew.security.members.keeper import SPREAD_PER_NODE_S
from strew.security.members.protection import Protection
from strew.security.members.trusting import Trusting, fleet_key_of
from strew.security.trust.anchors import Anchor, parse_anchor
from strew.security.trust.keys import member_key
from strew.settings.settings import Settings
from strew.tasks import in_thread

CUT_OFF = Backoff(10.0, 300.0)
"""Pauses after which a node without an event stream asks whether it is still a member. They start
anew with a stream or a new certificate."""

_log = Logger(__name__)


class Enrolling:
    """Gets the certificate in `holding` from the issuers of `settings`, and `trusting` their keys.
    The methods raise the most telling error if no issuer gives one."""

    def __init__(self, settings: Settings, holding: HeldCertificate, trusting: Trusting) -> None:
        self.settings, self.holding, self._trusting = settings, holding, trusting

    async def enrol(self, token: str, *, anew: bool = False, as_tracker: bool = False) -> None:
        """Get a certificate for a token, and save it with the node id in it. With `anew` it is for
        a new key."""
        settings, holding = self.settings, self.holding
        key = new_key() if anew else await in_thread(holding.key)
        request = request_of(key, socket.gethostname(), is_tracker=as_tracker)
        node = peer_id_in(settings.data_folder)
        welcome = await _first_answer(
            settings.join, lambda client: enrol(client, token, request, node, settings.zone)
        )
        # a node that has let itself in with a local admin token keeps to the keys of --trust
        is_welcome = token == settings.join_token or not self._trusting.trust.is_chosen
        self._trusting.inherit(_anchors_in(welcome), is_welcome=is_welcome)
        certified = holding.take(welcome.chain, welcome.authority.encode(), key)
        holding.save()
        keep_peer_id(settings.data_folder, certified.digits)

    async def renew(self, recorded: Sequence[Address] = ()) -> None:
        """Show the certificate, and take the one in the answer, in memory. `recorded` are further
        issuers to ask."""
        settings, holding = self.settings, self.holding
        addresses = tuple(dict.fromkeys((*settings.join, *recorded)))
        if not addresses:
            return
        try:
            welcome = await _first_answer(addresses, lambda client: renew(client, holding))
        except NotFoundError as error:
            raise self._explained(error) from None
        self._trusting.set_member(holding.signer)
        try:
            self._trusting.inherit(_anchors_in(welcome))
        except DiskError as error:
            _log.warning("cannot save the keys that the fleet trusts", reason=error.message)
        holding.take(welcome.chain, welcome.authority.encode())

    @property
    def is_by_key(self) -> bool:
        """Whether the machine came with the fleet key of its settings."""
        key, own = fleet_key_of(self.settings), self.holding.certified
        if key is None or own is None or own.enrolment is None or own.enrolment.token:
            return False
        return self.holding.signer == member_key(key).public

    def _explained(self, error: NotFoundError) -> StrewError:
        if not error.message.endswith(NOT_ENROLLED) or not self.is_by_key:
            return error
        return KeyRefusedError(
            "the fleet key of this machine does not count: the fleet has another one, or none",
            hint="give it the present key, or a join token: 'strew token new --role join'",
        )


class KeyRefusedError(DeniedError):
    """An issuer does not know the authority of a machine's fleet key, or has replaced it."""


async def _first_answer(
    addresses: Sequence[Address], ask: Callable[[NodeClient], Awaitable[Welcome]]
) -> Welcome:
    """The first welcome from these addresses, or from the issuers that the nodes among them name.
    The answer proves by itself who has sent it, so anybody may name an issuer."""
    errors: list[StrewError] = []
    named_by = dict.fromkeys(addresses, addresses[0])
    waiting = list(named_by)
    while waiting:
        address = waiting.pop(0)
        try:
            async with without_certificate(address) as client:
                try:
                    return await ask(client)
                except NotFoundError:
                    for issuer in await client.issuers():
                        if issuer not in named_by and len(named_by) < len(addresses) + ISSUERS_MAX:
                            named_by[issuer] = address
                            waiting.append(issuer)
                    raise
        except NoAnswerError as error:
            errors.append(error if address in addresses else no_issuer(named_by[address], error))
        except StrewError as error:
            errors.append(error)
    raise telling(errors)


def _anchors_in(welcome: Welcome) -> list[Anchor]:
    try:
        return [parse_anchor(text) for text in welcome.trust]
    except UsageError as error:
        raise ProtocolError(f"the issuer has sent an invalid key: {error.message}") from None


class Enrolled:
    """Keeps the certificate of the running node with the id `node` valid. `recorded` gives the
    addresses of the recorded issuers."""

    def __init__(
        self,
        settings: Settings,
        node: str,
        protection: Protection,
        trackers: Trackers,
        recorded: Callable[[], Sequence[Address]],
    ) -> None:
        assert protection.holding is not None
        self._settings = settings
        self._node = node
        self._holding = holding = protection.holding
        self._enrolling = Enrolling(settings, holding, protection.trusting)
        self._trackers = trackers
        self._recorded = recorded
        self._knows_issuer = False
        self._contacts = 0
        """The value of `_count_contacts` at the last request."""
        self._pause_start_s = clocks.monotonic_s()
        """When a stream was last open, or a request was last made."""
        self._pauses = 1
        """The number of the present pause of CUT_OFF."""
        self._certificate = holding.certificate
        """The certificate at the start of the first pause."""
        if holding.certified and holding.certified.zone != settings.zone:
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
        node has learned of an issuer that may not have listed it."""
        if not self._knows_issuer and not self._trackers.hears_others and self._recorded():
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
        try:
            await self._enrolling.renew(self._recorded())
        except DeniedError as error:
            if not await self._return_by_token(error):
                raise

    async def _return_by_token(self, error: DeniedError) -> bool:
        """Enrol with the join token if the fleet key does not count, or if the membership of an
        ephemeral machine has lapsed. Returns whether that has let the machine in."""
        own, settings = self._holding.certified, self._settings
        is_refused, key = isinstance(error, KeyRefusedError), fleet_key_of(settings)
        if not settings.join or not (is_refused or (own is not None and own.is_ephemeral)):
            return False
        tokens = [settings.join_token] if settings.join_token else []
        if is_refused and key is not None:
            from strew.migrations.access import token_of

            tokens.append(token_of(key))
        for token in tokens:
            try:
                await self._enrolling.enrol(token)
                break
            except StrewError as refusal:
                log = _log.info if token == settings.join_token else _log.debug
                log("the join token does not let this machine in", reason=refusal.message)
        else:
            return False
        if (own := self._holding.certified) is not None and own.digits != self._node:
            _log.warning("the join token has given this machine a new id: restarting")
            restart()
        return True
