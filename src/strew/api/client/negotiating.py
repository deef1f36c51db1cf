"""How a client proves who it is: the one place that chooses a request's TLS and credential.

A client without a token shows its certificate. A token is shown only to an issuer: TLS itself
checks that on each connection which carries one. Any other process gets the certificate that an
issuer gives for a publish token, or else the node form of the token, which no issuer accepts
(strew.security.access.node_tokens).
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Collection, Mapping
from contextlib import suppress
from http import HTTPStatus
from typing import Any, Literal, NamedTuple

import aiohttp

from strew.content.reference import Address
from strew.errors import DeniedError, ProtocolError, UnavailableError
from strew.limits.bounded import BoundedMap
from strew.protocol.addresses import parse_ip
from strew.protocol_number import HEADER, OWN, UNNUMBERED, MismatchError, require_protocol
from strew.security.access.node_tokens import TOKEN_SALT, node_form
from strew.security.access.tokens import id_of, may_publish
from strew.security.certificates.identity import TRACKER_HOST
from strew.security.certificates.keyring import Keyring
from strew.security.certificates.refusals import (
    is_of_unknown_authority,
    is_plain_answer,
)

AUTHORITY_WITHIN_S = 10.0
AUTHORITY_BYTES_MAX = 64 << 10

SERVERS_MAX = 10_000
"""Processes remembered, 0.3 kB each. Lower: a large fleet's members are asked again; higher:
memory."""

_OTHER_HOST = 62
"""X509_V_ERR_HOSTNAME_MISMATCH."""

_UNNUMBERED_HEADER = "Replay-Nonce"
"""The header by which a strew without a protocol number differs from other servers."""

_authorities: BoundedMap[bytes, tuple[str, bytes]] = BoundedMap(64)
"""By pin: that certificate, and all that came with it. Fetching them takes three round trips."""


class Channel(NamedTuple):
    """How one request travels, and the bearer token that it shows."""

    context: ssl.SSLContext | Literal[False]
    server_name: str | None = None
    bearer: str = ""


class Negotiator:
    """What the clients of one process know about others. `trackers` are the addresses of --at; for
    those that are `checked` see Keyring.client_for."""

    def __init__(
        self,
        keyring: Keyring,
        trackers: Collection[Address] = (),
        checked: Collection[Address] = (),
    ) -> None:
        self.keyring = keyring
        self._trackers, self._checked = trackers, checked
        self._salts: BoundedMap[Address, str] = BoundedMap(SERVERS_MAX)
        """The processes that have answered with the own protocol, and the salt of each."""
        self._nodes: BoundedMap[Address, None] = BoundedMap(SERVERS_MAX)
        """The processes that are no issuers."""
        self._resolved: dict[Address, tuple[str, ...]] = {}
        self.nameless: set[Address] = set()
        """Servers that refuse requests to the name in their address."""

    async def channel(
        self,
        session: aiohttp.ClientSession,
        address: Address,
        token: str,
        *,
        is_named: bool,
        changes: bool,
    ) -> Channel:
        """The channel for the next request to an address, which a person has configured if it
        `is_named`. Raises StrewError if nothing can verify the process there."""
        keyring = self.keyring
        if not token:
            await keyring.certify(address)
            return Channel(self._context_for(address, is_named))
        if not (keyring.is_hand_made or keyring.authority):
            await self._pin(session, address, token)
        if keyring.is_hand_made and address in self._trackers:
            channel = Channel(keyring.checking_client, None, token)
        elif not keyring.is_hand_made and address not in self._nodes:
            channel = Channel(keyring.issuer_client, TRACKER_HOST, token)
        elif may_publish(token) and await keyring.certify(address):
            return Channel(self._context_for(address, is_named))
        else:
            channel = Channel(self._context_for(address, is_named))
            salt = await self._salt(session, address, channel)
            return channel._replace(bearer=node_form(token, salt) if salt else "")
        if changes:  # a strew without a protocol number would carry the request out
            await self._salt(session, address, channel)
        return channel

    def _context_for(self, address: Address, is_named: bool) -> ssl.SSLContext:
        keyring = self.keyring
        if keyring.is_hand_made:
            return keyring.checking_client if is_named else keyring.client
        if address in self._checked:
            return keyring.client_for(address.host, *self._resolved.get(address, ()))
        return keyring.client

    def note(self, address: Address, headers: Mapping[str, str]) -> bool:
        """Learn from the headers of an answer, and return whether they name another salt than
        before. Raises MismatchError."""
        if HEADER not in headers:
            if _UNNUMBERED_HEADER in headers:
                raise MismatchError(UNNUMBERED, str(address))
            return False
        require_protocol(headers[HEADER], str(address))
        before = self._salts.get(address, "")
        self._salts[address] = salt = headers.get(TOKEN_SALT, before)
        return salt != before

    async def _salt(
        self, session: aiohttp.ClientSession, address: Address, channel: Channel
    ) -> str:
        """The salt of a process; empty if it has none. Raises MismatchError."""
        if address not in self._salts:
            await self._open_route(session, address, "/healthz", channel)
        return self._salts.get(address, "")

    async def _pin(self, session: aiohttp.ClientSession, address: Address, token: str) -> None:
        """Trust the authority that the token pins. Raises DeniedError if there is none there."""
        pin = self.keyring.pin
        if pin not in _authorities:
            from strew.security.certificates.authority import pinned_in, proved_in  # slow to load

            pem = await self.authorities_at(session, address, id_of(token))
            if (found := pinned_in(pem, pin)) is None:
                if (found := proved_in(pem, token)) is None:
                    raise _of_another_fleet(address, token) if pin else _without_pin(address, token)
                return self.keyring.trust(found)  # another token may have the same pin
            _authorities[pin] = found, pem
        if not self.keyring.authority:
            self.keyring.trust(_authorities[pin][0])

    async def authorities_at(
        self, session: aiohttp.ClientSession, address: Address, token_id: str = ""
    ) -> bytes:
        """The certificates that a process names, in PEM, and its proof for a token if that needs
        one. Anybody may have sent them."""
        path = "/api/v1/authority" + (f"?proof={token_id}" if token_id else "")
        return await self._open_route(session, address, path, Channel(False))

    async def _open_route(
        self, session: aiohttp.ClientSession, address: Address, path: str, channel: Channel
    ) -> bytes:
        """The start of the answer to a request without a bearer token."""
        async with session.get(
            f"https://{address}{path}",
            ssl=channel.context,
            server_hostname=channel.server_name,
            headers={"Host": "localhost", HEADER: OWN.text},  # allowed without --allow-host
            allow_redirects=False,
            timeout=aiohttp.ClientTimeout(total=AUTHORITY_WITHIN_S),
        ) as answer:
            self.note(address, answer.headers)
            if answer.status == HTTPStatus.TOO_MANY_REQUESTS:
                raise UnavailableError(f"tracker {address} has too many requests", hint="try again")
            body = b""
            while len(body) < AUTHORITY_BYTES_MAX and (piece := await answer.content.readany()):
                body += piece
        return body

    async def adapt(
        self,
        session: aiohttp.ClientSession,
        address: Address,
        token: str,
        error: aiohttp.ClientConnectorError,
    ) -> None:
        """Handle a failed TLS handshake. Returns if another channel is worth a try. Raises
        StrewError with the cause, or else `error`."""
        keyring = self.keyring
        if is_plain_answer(error):
            raise ProtocolError(
                f"{address} does not answer like a tracker: it has no TLS",
                hint="check the address; a proxy may be answering, and must pass TCP on unchanged",
            )
        if keyring.is_hand_made:
            raise error
        if is_of_unknown_authority(error):
            with suppress(aiohttp.ClientError, OSError):  # an older strew is named as such
                await self.authorities_at(session, address)
            if token:
                raise _of_another_fleet(address, token)
            if address in self._trackers and await keyring.fall_back(address):
                return
        elif _is_of_another_host(error):
            if token:
                self._nodes[address] = None
                return
        elif await self._resolve(address, token):
            return
        raise error

    async def _resolve(self, address: Address, token: str) -> bool:
        """Let a node's certificate name the address that a host name stands for, and return
        whether that is news. Not for a token, whose holder may not check signatures: a node that
        has enrolled through a proxy has the proxy's address."""
        is_new = address in self._checked and address not in self._resolved
        if token or not is_new or parse_ip(address.host) is not None:
            return False
        found = await asyncio.get_running_loop().getaddrinfo(*address)
        self._resolved[address] = tuple(sorted({str(each[4][0]) for each in found}))
        return True


class Unverified(Negotiator):
    """TLS that checks no certificate, and shows no credential. It keeps out those who only listen,
    and is for messages that prove by themselves who has sent them."""

    def __init__(self) -> None:
        super().__init__(Keyring())

    async def channel(self, *_request: Any, **_kind: Any) -> Channel:
        return Channel(False)


def named_with(pin: bytes) -> bytes:
    """The certificates that came with the one that has a pin, in PEM; empty before any request."""
    return _authorities.get(pin, ("", b""))[1]


def _of_another_fleet(address: Address, token: str) -> DeniedError:
    return DeniedError(
        f"tracker {address} has no certificate of the fleet that made token {id_of(token)}",
        hint="check the address and the token, or make a new one: 'strew token new'",
    )


def _without_pin(address: Address, token: str) -> DeniedError:
    return DeniedError(
        f"token {id_of(token)} cannot verify tracker {address}: it was made without a pin, as in a "
        "fleet with hand-made certificates, or its end is mistyped",
        hint="make a new one with 'strew token new', or give --tls-ca, --tls-cert and --tls-key",
    )


def _is_of_another_host(error: aiohttp.ClientConnectorError) -> bool:
    """Whether the other end has shown a valid certificate that lacks the expected server name."""
    return getattr(getattr(error, "certificate_error", None), "verify_code", 0) == _OTHER_HOST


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
