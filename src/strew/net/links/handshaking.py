"""Runs the handshake on one connection, for both the dialling and the listening side."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

from strew.errors import DeniedError, ProtocolError, StrewError, UnavailableError
from strew.net.encryption.secured import SecuredTransport
from strew.net.encryption.slice_cipher import Secrets
from strew.net.links.handshake import REFUSAL, Handshake
from strew.net.sockets.countdown import Countdown
from strew.net.sockets.paths import min_rtt_s
from strew.protocol.codec import Hello
from strew.protocol_number import MismatchError
from strew.security.certificates.identity import require_certified

HANDSHAKE_S = 10.0
"""Timeout for the handshake of a connection."""

CROSSING_S, CROSSING_ROUND_TRIPS = 1.0, 3
"""When two nodes dial each other at once, only one of the two links is kept. The node whose dial
wins delays its answer to the other until its own dial has ended, at most for this time and this
many round trips. Otherwise messages would be sent over a link that is about to be replaced."""

Established = Callable[[Hello, asyncio.Transport, bytes, bool], None]
"""Called with the peer's Hello, the transport with reading paused, data that was read after the
handshake, and whether this node dialled."""

OwnDial = Callable[[str, Hello], asyncio.Future[Any] | None]
"""Finds this node's own dial to a peer that connects from a host, if that one has priority."""


class HandshakeProtocol(asyncio.Protocol):
    """Calls either `established` or `failed`, once. After a failure the connection is closed."""

    def __init__(
        self,
        handshake: Handshake,
        dialled: bool,
        established: Established,
        failed: Callable[[StrewError], None],
        own_dial: OwnDial | None = None,
    ) -> None:
        self._handshake = handshake
        self._dialled = dialled
        self._established = established
        self._failed: Callable[[StrewError], None] | None = failed
        self._own_dial = own_dial
        self._transport: asyncio.Transport | None = None
        self._timer: Countdown | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        timeout = UnavailableError("peer did not finish its handshake in time")
        self._timer = Countdown(HANDSHAKE_S, partial(self._fail, timeout))
        if self._dialled:
            transport.write(self._handshake.start())

    def data_received(self, data: bytes) -> None:
        assert self._transport is not None
        try:
            reply = self._handshake.feed(data)
            if self._handshake.peer is not None:
                require_certified(self._transport, self._handshake.peer.node)
        except (ProtocolError, DeniedError) as error:
            if isinstance(error, MismatchError) and not self._dialled:
                self._transport.write(REFUSAL)
            self._fail(error)
            return
        if reply:
            self._reply(reply)
        if self._handshake.done and self._failed is not None:
            assert self._handshake.peer is not None
            self._failed = None
            self._stop_timer()
            self._transport.pause_reading()
            if isinstance(self._transport, SecuredTransport):
                own, peer = self._handshake.own, self._handshake.peer
                if not (own.takes_plain_payload and peer.takes_plain_payload):
                    secrets = Secrets.of(own.nonce, peer.nonce, dialled=self._dialled)
                    self._transport.payload_secrets = secrets
            self._established(
                self._handshake.peer, self._transport, self._handshake.rest, self._dialled
            )

    def _reply(self, reply: bytes) -> None:
        """Send the next messages of the handshake, after this node's own dial if that has
        priority."""
        transport, peer = self._transport, self._handshake.peer
        assert transport is not None and peer is not None
        own_dial = self._own_dial and self._own_dial(self.host, peer)
        if own_dial is None:
            transport.write(reply)
            return
        unsent = [reply]

        def send(*_: object) -> None:
            if unsent and not transport.is_closing():
                transport.write(unsent.pop())

        own_dial.add_done_callback(send)
        sock = transport.get_extra_info("socket")
        rtt_s = min_rtt_s(sock) if sock is not None else 0.0
        asyncio.get_running_loop().call_later(CROSSING_S + CROSSING_ROUND_TRIPS * rtt_s, send)

    def connection_lost(self, exc: Exception | None) -> None:
        closed = UnavailableError("peer closed the connection during the handshake")
        self._fail(exc if isinstance(exc, StrewError) else closed)

    @property
    def host(self) -> str:
        """The peer's address; empty before the connection is made."""
        if self._transport is None:
            return ""
        return str((self._transport.get_extra_info("peername") or ("",))[0])

    def _fail(self, error: StrewError) -> None:
        failed, self._failed = self._failed, None
        self._stop_timer()
        if failed is None:
            return
        if self._transport is not None:
            self._transport.abort()
        failed(error)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
