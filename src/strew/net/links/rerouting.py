"""Moves links to the route that the kernel prefers now.

A connection keeps the local address with which it began. So a link that was made over a cellular
modem would stay there when the cable is back. Its peer is dialled again, and the new link replaces
the old one. If that fails, the old link goes on.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable

from msgspec import Struct

from strew.errors import StrewError
from strew.limits.backoff import Backoff
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.net.links.peer import PeerLink
from strew.net.sockets.paths import is_off_route
from strew.tasks import Tasks

LOOK_EVERY_S = 10.0
"""How often the route of each link is looked up. Nothing is sent for that."""

RETRY = Backoff(LOOK_EVERY_S, 300.0)
"""Pauses after a dial that has not replaced its link."""

LEFT_MAX = 16

_log = Logger(__name__)


class _Attempts(Struct):
    own_host: str
    count: int = 0
    next_s: float = -math.inf


class Rerouting:
    """Watches the routes of the links of a port. `dial` opens a link to a host and a port."""

    def __init__(self, dial: Callable[[str, int], Awaitable[object]], tasks: Tasks) -> None:
        self._dial = dial
        self._tasks = tasks
        self._links: dict[PeerLink, _Attempts] = {}
        self._left: BoundedMap[str, None] = BoundedMap(LEFT_MAX)
        """The own addresses that a route has left. Peers may go on dialling them."""
        self._look_s = -math.inf

    def watch(self, link: PeerLink) -> None:
        """Watch a new link, unless its peer has chosen an address that the route never had."""
        if link.sockets is None or link.closed or not link.port:
            return
        own_host = link.sockets[0].getsockname()[0]
        if (own_host in self._left and not link.dialled) or not is_off_route(link.sockets[0]):
            self._links[link] = _Attempts(own_host)

    def forget(self, link: PeerLink) -> None:
        """Forget a link that is closed."""
        self._links.pop(link, None)

    def look(self, now: float) -> None:
        """Dial the peers whose route has changed. Call this repeatedly."""
        if now < self._look_s:
            return
        self._look_s = now + LOOK_EVERY_S
        for link, attempts in self._links.items():
            if now >= attempts.next_s and link.sockets and is_off_route(link.sockets[0]):
                attempts.count, attempts.next_s = attempts.count + 1, math.inf
                self._left[attempts.own_host] = None
                self._tasks.start(self._move(link, attempts))

    def look_soon(self) -> None:
        """Note that a route has changed, so that the next `look` does not wait."""
        self._look_s = -math.inf

    async def _move(self, link: PeerLink, attempts: _Attempts) -> None:
        assert link.sockets is not None
        try:
            port = link.sockets[0].getpeername()[1] if link.dialled else link.port
            await self._dial(link.host, port)
        except (StrewError, OSError) as error:
            if attempts.count == 1 and not link.closed:
                _log.warning("a link stays on its earlier route", host=link.host, reason=str(error))
        else:
            if link.closed:
                _log.info("a link has moved to a new route", host=link.host)
        attempts.next_s = asyncio.get_running_loop().time() + RETRY.pause_s(attempts.count)
