"""How a client proves who it is: the one place that puts credentials on requests.

With hand-made certificates a request shows its bearer token. Otherwise the other end may be any
member, or the connection plain, so it shows at most the fleet's token to read; every other request
is signed (strew.security.access.signing).

A client that has only a token signs its reading requests over TLS too, so that a node does not
learn the token. If the other end names a salt, it signs with the derived verifier that nodes know
(strew.security.access.node_tokens).

Each request has the number of the protocol, and a process with another number refuses it. One
without a number would carry it out, so a request that changes something first asks for a nonce.
"""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
from aiohttp import hdrs
from yarl import URL

from strew import clocks
from strew.api.formats.problem import error_of_answer
from strew.content.reference import Address
from strew.errors import ProtocolError
from strew.fleet_key import FleetKey, bearer_of
from strew.limits.bounded import BoundedMap
from strew.protocol_number import HEADER, OWN, UNNUMBERED, MismatchError, require_protocol
from strew.security.access.node_tokens import TOKEN_SALT, derive
from strew.security.access.signing import (
    NONCE_USED_S,
    RANDOM_BYTES,
    REPLAY_NONCE,
    RequestKey,
    sign,
)
from strew.security.access.tokens import is_token

SERVERS_MAX = 10_000
"""Processes remembered, 0.3 kB each. Lower: a large fleet's members are asked again; higher:
memory."""

PROBLEM_BYTES_MAX = 4096


class Servers:
    """What one process knows of those that it asks: the last nonce of each, when it came, and its
    salt."""

    def __init__(self) -> None:
        self._known: BoundedMap[Address, tuple[str, float, str]] = BoundedMap(SERVERS_MAX)
        self.nameless: set[Address] = set()
        """Servers that refuse requests to the name in their address."""

    def nonce(self, address: Address) -> str | None:
        """What to sign with, or None if that is to be asked."""
        nonce, at_s, _ = self._known.get(address, (None, 0.0, ""))
        return nonce if clocks.monotonic_s() - at_s < NONCE_USED_S else None

    def salt(self, address: Address) -> str:
        """What came with the nonce; empty from a tracker."""
        return self._known.get(address, (None, 0.0, ""))[2]

    def note(self, address: Address, nonce: str | None, salt: str = "") -> None:
        """Remember what an answer said, or forget what is known."""
        self._known.pop(address, None)
        if nonce is not None:
            self._known[address] = nonce, clocks.monotonic_s(), salt


class Prover:
    """Sends the requests of one client. `key` is the fleet's, if it is known here."""

    def __init__(
        self,
        session: aiohttp.ClientSession,
        address: Address,
        key: FleetKey | None,
        *,
        is_tls: bool,
        servers: Servers | None = None,
    ) -> None:
        self._session = session
        self._address = address
        self._key = key
        self._is_tls = is_tls
        self._servers = servers or Servers()

    @asynccontextmanager
    async def request(
        self, method: str, url: str, headers: dict[str, str], data: bytes | None, **more: Any
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """The answer to a request, whose bearer token in `headers` is replaced by a signature where
        others could copy it. `more` is for aiohttp. Raises MismatchError."""
        token = bearer_of(headers.get(hdrs.AUTHORIZATION, ""))
        role = self._key.role_of(token) if self._key is not None else None
        if method == hdrs.METH_GET and self._key is not None and role is not None:
            headers = {**headers, **bearer(self._key.viewer_token())}
            token = ""
        is_reader = method == hdrs.METH_GET and is_token(token)
        is_signed = bool(token) and (not self._is_tls or (is_reader and self._key is None))
        if not is_signed and method not in (hdrs.METH_GET, hdrs.METH_HEAD):
            await self._nonce(url, more)
        for may_repeat in (True, False):
            nonce = await self._nonce(url, more) if is_signed else None
            shown, salt = headers, self._servers.salt(self._address)
            if nonce is not None:
                if self._key is not None and role is not None:
                    signer = RequestKey.from_fleet_key(self._key, role)
                else:
                    signer = signer_of(token, salt if is_reader else "")
                target, random_bytes = URL(url).raw_path_qs, secrets.token_bytes(RANDOM_BYTES)
                shown = {k: v for k, v in headers.items() if k != hdrs.AUTHORIZATION}
                shown |= sign(signer, method, target, data or b"", nonce, random_bytes)
            async with self._sent(method, url, shown, data, more) as answer:
                offered = answer.headers.get(REPLAY_NONCE)
                if offered is not None or answer.status == 401:
                    self._servers.note(self._address, offered, answer.headers.get(TOKEN_SALT, ""))
                if HEADER in answer.headers:
                    require_protocol(answer.headers[HEADER], str(self._address))
                is_changed = (offered, self._servers.salt(self._address)) != (nonce, salt)
                if answer.status == 401 and is_signed and is_changed and may_repeat:
                    continue  # the process was started again, or its fleet has a new shared key
                yield answer
                return

    @asynccontextmanager
    async def _sent(
        self, method: str, url: str, headers: dict[str, str], data: bytes | None, more: Any
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """The answer to one request. Against DNS rebinding a process refuses names that are not in
        its --allow-host (421). That concerns browsers: this client asks again by another name."""
        nameless, headers = self._servers.nameless, {**headers, HEADER: OWN.text}
        while True:
            is_named = self._address not in nameless
            shown = headers if is_named else {**headers, hdrs.HOST: "localhost"}
            async with self._session.request(
                method, url, headers=shown, data=data, **more
            ) as answer:
                if REPLAY_NONCE in answer.headers and HEADER not in answer.headers:
                    self._servers.note(self._address, None)
                    raise MismatchError(UNNUMBERED, str(self._address))
                if answer.status != 421 or not is_named:
                    yield answer
                    return
                nameless.add(self._address)

    async def _nonce(self, url: str, more: dict[str, Any]) -> str:
        """What to sign with. Raises ProtocolError if the other end names no nonce."""
        known = self._servers.nonce(self._address)
        if known is not None:
            return known
        url = f"{url.partition(':')[0]}://{self._address}/healthz"
        async with self._sent(hdrs.METH_GET, url, {}, None, more) as answer:
            nonce, salt = answer.headers.get(REPLAY_NONCE), answer.headers.get(TOKEN_SALT, "")
            if nonce is None and answer.status != 200:
                body = await answer.content.read(PROBLEM_BYTES_MAX)
                raise error_of_answer(answer.status, body, whence=f"tracker {self._address}")
        if nonce is None:
            raise ProtocolError(
                f"{self._address} does not answer like a tracker: it takes no signed requests",
                hint=f"check the address; a proxy must pass on the header {REPLAY_NONCE}",
            )
        self._servers.note(self._address, nonce, salt)
        return nonce


def signer_of(token: str, salt: str) -> RequestKey:
    """The key with which a token signs, at a process that names this salt or none."""
    signer = RequestKey.from_token(token)
    return RequestKey(signer.id, derive(signer.secret, salt)) if salt else signer


def bearer(token: str) -> dict[str, str]:
    """The header that shows a token."""
    return {hdrs.AUTHORIZATION: f"Bearer {token}"} if token else {}
