"""Redirects requests for a manifest to nodes that have it already, if many ask at once.

strew.discovery.announce.redirects decides. Only a caller that says `?port=N`, where it can be asked
in turn, is redirected. The Location asks the other node for what it has itself, so there is never
a second redirect.
"""

import asyncio
import contextlib
import fcntl
import termios
from array import array

from aiohttp import hdrs, web

from strew.api.client.connection import REFERRED
from strew.api.formats.values import HELD, PORT
from strew.api.server.gate import port_of, source_of
from strew.content.digest import ArtifactId
from strew.content.reference import Address
from strew.discovery.announce.address import reachable_host
from strew.discovery.announce.redirects import (
    REFERRED_BYTES_MIN,
    TURN_LOOK_S,
    Caller,
    ManifestRedirects,
    Verdict,
)
from strew.protocol.addresses import is_dialable


class Redirects:
    """The redirects of one process."""

    def __init__(self) -> None:
        self._referrals = ManifestRedirects()
        self._answering: list[asyncio.BaseTransport] = []

    async def redirect(
        self, request: web.Request, artifact: ArtifactId, size_bytes: int
    ) -> web.Response | None:
        """The redirect for a request for a manifest; None if this process is to answer it.
        Raises UsageError."""
        transport = request.transport
        if PORT not in request.query or transport is None:
            return None
        caller = source_of(request), port_of(request)
        if size_bytes < REFERRED_BYTES_MIN or not is_dialable(caller[0]):
            return None
        loop = asyncio.get_running_loop()
        while (verdict := self._verdict(artifact, caller, loop.time())) == "later":
            await asyncio.sleep(TURN_LOOK_S)
        if verdict == "answer":
            self._answering.append(transport)
            return None
        reached = transport.get_extra_info("sockname") or ("",)
        host = reachable_host(verdict[0], asker=caller[0], reached=reached[0])
        location = location_of(Address(host, verdict[1]), request.path)
        headers = {hdrs.LOCATION: location, hdrs.CACHE_CONTROL: "no-store"}
        return web.Response(status=REFERRED, headers=headers)

    def _verdict(self, artifact: ArtifactId, caller: Caller, now: float) -> Verdict:
        self._answering = [
            transport for transport in self._answering if _unacknowledged_bytes(transport) > 0
        ]
        return self._referrals.ask(artifact, caller, len(self._answering), now)


def _unacknowledged_bytes(transport: asyncio.BaseTransport) -> int:
    """What was sent on a connection and is not acknowledged yet (tcp(7), SIOCOUTQ); 0 if the kernel
    does not say, or the connection has ended."""
    sock = transport.get_extra_info("socket")
    if sock is None or transport.is_closing():
        return 0
    with contextlib.suppress(OSError, ValueError):
        left = array("i", [0])
        fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, left)
        return left[0]
    return 0


def location_of(address: Address, path: str) -> str:
    """The Location that refers to `address`, by the scheme of the request."""
    return f"//{address}{path}?{HELD}=1"
