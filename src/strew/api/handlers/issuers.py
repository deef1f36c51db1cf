"""Tells machines that join, and commands that change something, where an issuer is."""

from collections.abc import Callable, Sequence

from aiohttp import web

from strew.api.formats.values import IssuersReport
from strew.api.server.gate import Handler, source_of
from strew.api.server.responses import json_response
from strew.content.reference import Address
from strew.errors import DeniedError
from strew.protocol.addresses import is_loopback


class IssuerHandlers:
    """`issuers` gives the addresses of the others, unless this process is one itself. `signs` tells
    whether it can sign versions."""

    def __init__(self, issuers: Callable[[], Sequence[Address]], signs: Callable[[], bool]) -> None:
        self._issuers = issuers
        self._signs = signs

    def handlers(self) -> dict[str, Handler]:
        """The handlers, by their `op` in strew.security.access.routes."""
        return {"issuers": self._list}

    def refusals(self) -> dict[str, Handler]:
        """What a node that is no issuer has in place of the handlers that need one."""
        return dict.fromkeys(("token-new", "evict"), self._refuse)

    def _reached_by(self, request: web.Request) -> list[str]:
        addresses = self._issuers()
        if not is_loopback(source_of(request)):
            addresses = [each for each in addresses if not is_loopback(each.host)] or addresses
        return list(map(str, addresses))

    async def _list(self, request: web.Request) -> web.Response:
        return json_response(IssuersReport(tuple(self._reached_by(request)), self._signs()))

    async def _refuse(self, request: web.Request) -> web.Response:
        known = ", ".join(self._reached_by(request))
        raise DeniedError(
            "this node is no issuer, so it neither makes tokens nor evicts",
            hint=f"ask {known}" if known else "ask 'strew serve', or a node without --join",
        )
