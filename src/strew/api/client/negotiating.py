"""Chooses the TLS context for a client without a hand-made certificate.

A client does not know whether its fleet is locked until a server shows so. It then gets a
certificate, or at least the authority that its token pins.
"""

from __future__ import annotations

import ssl
from collections.abc import Collection
from contextlib import suppress
from http import HTTPStatus
from typing import NamedTuple

import aiohttp

from strew.content.reference import Address
from strew.errors import DeniedError, NotFoundError, ProtocolError, UnavailableError
from strew.limits.bounded import BoundedMap
from strew.security.certificates.keyring import Keyring
from strew.security.certificates.refusals import (
    is_of_another_key,
    is_of_unknown_authority,
    is_plain_answer,
    not_certified,
)

AUTHORITY_WITHIN_S = 10.0
AUTHORITY_BYTES_MAX = 64 << 10

_authorities: BoundedMap[bytes, str] = BoundedMap(64)
"""Certificates by their pin. Fetching one takes three round trips."""


class Channel(NamedTuple):
    """How one request travels. Without a `context` it is plain."""

    context: ssl.SSLContext | None = None
    server_name: str | None = None


class Negotiator:
    """What the clients of one process know about the encryption of others. `trackers` are the
    addresses that a person has named; for those that are `checked` see Keyring.client_for. Those
    that are `pinned` must show a certificate of the authority that the keyring pins: a command
    cannot know that the fleet is locked, and an evicted machine still has the fleet key."""

    def __init__(
        self,
        keyring: Keyring,
        trackers: Collection[Address] = (),
        checked: Collection[Address] = (),
        pinned: Collection[Address] = (),
    ) -> None:
        self.keyring = keyring
        self._trackers, self._checked = trackers, checked
        self._pinned = pinned if keyring.pins_authority else ()
        self._knows_state = False
        self.lacks_certificate = False
        """Whether this process has met a lock and got no certificate, so that only its token
        counts."""

    @property
    def for_named(self) -> Negotiator:
        return self

    for_met = for_named

    async def channel(self, session: aiohttp.ClientSession, address: Address) -> Channel:
        """The channel for the next request to an address. Raises StrewError if nothing can verify
        the process there."""
        keyring = self.keyring
        if keyring.takes_derived and address in self._pinned:
            if not self._knows_state:
                await self._ask_state(session, address)
            return Channel(self._context_for(address))
        if not (keyring.takes_derived or keyring.files or keyring.authority):
            await self._meet_lock(session, address)
        return Channel(self._context_for(address), keyring.server_name)

    def _context_for(self, address: Address) -> ssl.SSLContext:
        if address not in self._checked:
            return self.keyring.client
        return self.keyring.client_for(address.host, is_pinned=address in self._pinned)

    async def _ask_state(self, session: aiohttp.ClientSession, address: Address) -> None:
        """Trust the pinned authority, and meet the lock if there is one: a process names the
        derived certificate only until then."""
        keyring = self.keyring
        if not await self._pin(session, address):
            raise _of_another_fleet(address)
        pem = await _authorities_at(session, address, self._context_for(address))
        if ssl.DER_cert_to_PEM_cert(keyring.derived).encode() not in pem:
            await self._meet_lock(session, address)
            keyring.lock()
        self._knows_state = True

    async def _meet_lock(self, session: aiohttp.ClientSession, address: Address) -> None:
        """Get a certificate, or at least the authority that the token pins."""
        keyring = self.keyring
        with suppress(DeniedError, NotFoundError):  # only a token to publish earns one
            if await keyring.certify(address):
                return
        if not keyring.pin:
            raise not_certified(f"tracker {address}")
        if not (await self._pin(session, address) or await self._vouch(session, address)):
            raise _of_another_fleet(address)
        self.lacks_certificate = True

    async def _pin(self, session: aiohttp.ClientSession, address: Address) -> bool:
        """Trust the authority that the token pins; False if the process does not name it."""
        keyring = self.keyring
        if keyring.pin not in _authorities:
            from strew.security.certificates.authority import pinned_in  # slow to load

            if (found := pinned_in(await _authorities_at(session, address), keyring.pin)) is None:
                return False
            _authorities[keyring.pin] = found
        if not keyring.authority:
            keyring.trust(_authorities[keyring.pin])
        return True

    async def _vouch(self, session: aiohttp.ClientSession, node: Address) -> bool:
        """Also trust the derived certificate, which a node shows until it has enrolled, if a
        verified tracker names it. Trackers do so until the fleet is locked. False if no tracker
        answers."""
        for tracker in self._trackers if node not in self._trackers else ():
            with suppress(aiohttp.ClientError, OSError, UnavailableError):
                if not self.keyring.vouched and await self._pin(session, tracker):
                    pem = await _authorities_at(session, tracker, self._context_for(tracker))
                    self.keyring.trust_too(pem.decode("ascii", "ignore"))
        return bool(self.keyring.vouched) and node not in self._trackers

    async def adapt(
        self, session: aiohttp.ClientSession, address: Address, error: aiohttp.ClientConnectorError
    ) -> None:
        """Handle a failed TLS handshake. Returns if another channel is worth a try. Raises
        StrewError with the cause, or else `error`."""
        keyring = self.keyring
        if is_of_unknown_authority(error):
            if keyring.files is None and not keyring.authority:
                await self._meet_lock(session, address)
            return  # another request may have met the lock meanwhile
        is_rejected = isinstance(error, aiohttp.ClientConnectorCertificateError)
        if is_rejected and keyring.key is None and await self._vouch(session, address):
            return
        if keyring.takes_derived and address not in self._pinned:
            if is_of_another_key(error):
                raise DeniedError(
                    f"tracker {address} has a different fleet key",
                    hint="check the address, and give its key with --fleet-key or STREW_FLEET_KEY",
                )
            if is_plain_answer(error):
                raise ProtocolError(
                    f"{address} does not answer like a tracker: it has no TLS",
                    hint="check the address; a proxy may be answering, and must pass TCP on "
                    "unchanged",
                )
        raise error


def _of_another_fleet(address: Address) -> DeniedError:
    return DeniedError(
        f"tracker {address} has no certificate of the fleet that made this token",
        hint="check the address and the token; a new node enrols within seconds",
    )


async def _authorities_at(
    session: aiohttp.ClientSession, address: Address, context: ssl.SSLContext | None = None
) -> bytes:
    """The certificates that a process names, in PEM. Without a `context` anybody may have sent
    them."""
    async with session.get(
        f"https://{address}/api/v1/authority",
        ssl=context or False,
        headers={"Host": "localhost"},  # allowed without --allow-host
        allow_redirects=False,
        timeout=aiohttp.ClientTimeout(total=AUTHORITY_WITHIN_S),
    ) as answer:
        if answer.status == HTTPStatus.TOO_MANY_REQUESTS:
            raise UnavailableError(f"tracker {address} has too many requests", hint="try again")
        pem = b""
        while len(pem) < AUTHORITY_BYTES_MAX and (piece := await answer.content.readany()):
            pem += piece
    return pem


def is_cut_off(error: aiohttp.ClientConnectionError) -> bool:
    """Whether the other end has closed the connection after the handshake, as it does if it rejects
    a certificate."""
    is_closed = isinstance(error, aiohttp.ServerDisconnectedError | aiohttp.ClientOSError)
    return is_closed and not isinstance(error, aiohttp.ClientConnectorError)


def is_of_handshake(error: aiohttp.ClientConnectorError) -> bool:
    """Whether an error came in the TLS handshake, after TCP had connected. No byte of the request
    was sent either way."""
    return isinstance(error, aiohttp.ClientSSLError) or isinstance(
        error.os_error, ConnectionResetError | BrokenPipeError
    )
