"""Gives subflows (strew.net.payload.subflows) to the far links that lost packets slow down.

The sender notices that, and sends `SubflowOffer`. The peer agrees with the same message. The end
that dialled the link then dials the subflows, because the other may not reach it through NAT. They
last as long as the link.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable

from msgspec import Struct

from strew.logs import Logger
from strew.net.encryption.secured import SecuredTransport
from strew.net.links.peer import PeerLink
from strew.net.sockets.congestion import is_slowed_by_loss
from strew.net.sockets.limits import keep_alive
from strew.protocol.pacing import SubflowOffer

SUBFLOWS = 8
"""The subflows of a link. At 60 ms and 0.5 % loss, each carries about 2.5 Mbit/s."""

LINKS_MAX = 16
"""The links of a node that may have subflows. Higher: more descriptors, and more connections
against other traffic."""

SLOWED_CHECKS = 2
"""A link gets subflows when this many checks in a row have found it slowed down."""

_log = Logger(__name__)


class _Offer(Struct):
    """This node has sent `SubflowOffer` on a link."""

    is_answered: bool = False
    has_failed: bool = False
    subflows: int = 0


class SubflowPolicy:
    """Decides which links of a port get subflows. `dial` opens one subflow of a link, which then
    comes to `add`."""

    def __init__(self, dial: Callable[[PeerLink], object]) -> None:
        self._dial = dial
        self._slowed: dict[PeerLink, int] = {}
        self._offers: dict[PeerLink, _Offer] = {}

    def check(self, link: PeerLink) -> None:
        """Offer subflows on a far link that lost packets keep slowing down. To be called repeatedly
        for each link."""
        checks = self._slowed.pop(link, 0) + 1
        if link.is_far and link.sockets is not None and is_slowed_by_loss(link.sockets[1]):
            self._slowed[link] = checks
            if checks >= SLOWED_CHECKS and self._offer(link):
                link.data.prefer_subflows()

    def _offer(self, link: PeerLink) -> _Offer | None:
        if link not in self._offers and len(self._offers) < LINKS_MAX:
            self._offers[link] = _Offer()
            link.send(SubflowOffer(0))
        return self._offers.get(link)

    def on_offer(self, link: PeerLink) -> None:
        """The peer has sent `SubflowOffer`."""
        offer = self._offer(link)
        if offer is not None and not offer.is_answered:
            offer.is_answered = True
            _log.info("a link without BBR loses packets: using more connections", host=link.host)
            for _ in range(SUBFLOWS if link.dialled else 0):
                self._dial(link)

    def add(self, link: PeerLink, transport: asyncio.Transport) -> None:
        """Add a subflow that has finished its handshake. The link takes a duplicate of its socket,
        or refuses it; the caller closes the transport."""
        offer = self._offers.get(link)
        if offer is None or offer.subflows >= SUBFLOWS or transport.get_write_buffer_size():
            return
        if isinstance(transport, SecuredTransport) and transport.leave():
            return
        try:
            sock: socket.socket = transport.get_extra_info("socket")
            keep_alive(sock)
            link.data.add_subflow(sock.dup(), dialled=link.dialled)
            offer.subflows += 1
        except OSError as error:
            self.on_failure(link, error)

    def on_failure(self, link: PeerLink, error: Exception) -> None:
        """A subflow could not be opened. The link does without it."""
        offer = self._offers.get(link)
        if offer is not None and not offer.has_failed:
            offer.has_failed = True
            reason = str(error) or "no answer"
            _log.warning("cannot add a connection to a lossy link", host=link.host, reason=reason)

    def forget(self, link: PeerLink) -> None:
        """Forget a link that is closed."""
        self._slowed.pop(link, None)
        self._offers.pop(link, None)
