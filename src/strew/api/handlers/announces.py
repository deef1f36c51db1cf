"""What only a tracker answers: nodes announce themselves, and report on their transfers."""

from __future__ import annotations

from typing import Protocol

import msgspec
from aiohttp import web

from strew.api.server.bodies import body_of
from strew.api.server.gate import Gate, Handler, certified_of, limit_of_caller
from strew.api.server.responses import json_response
from strew.discovery.announce.protocol import (
    CONTROL_BODY_BYTES_MAX,
    Announce,
    Handout,
    decode_announce,
    encode,
)
from strew.security.certificates.identity import certified_zone, require_certified
from strew.telemetry.protocol import (
    TELEMETRY_BYTES_MAX,
    Telemetry,
    TelemetryWanted,
    decode_telemetry,
)


class Announces(Protocol):
    """A tracker's side of announces and telemetry. `source` is the address of the node, `reached`
    the one at which it reached this process."""

    async def announce(self, announce: Announce, source: str, reached: str) -> tuple[Handout, bool]:
        """The response to an announce; whether the node is new."""

    def telemetry(self, telemetry: Telemetry, source: str, reached: str) -> TelemetryWanted:
        """Take a node's telemetry; the answer says when to send it again. Raises NotFoundError for
        a node that has not announced itself."""


class AnnounceHandlers:
    """The handlers of a tracker for its nodes."""

    def __init__(self, announces: Announces, gate: Gate) -> None:
        self._announces = announces
        self._gate = gate

    def handlers(self) -> dict[str, Handler]:
        """The handlers, by their `op` in strew.security.access.routes."""
        return {"announce": self._announce, "telemetry": self._telemetry}

    async def _announce(self, request: web.Request) -> web.Response:
        announce = decode_announce(await body_of(request, CONTROL_BODY_BYTES_MAX))
        require_certified(request.transport, announce.node)
        if (zone := certified_zone(request.transport)) is not None:
            announce = msgspec.structs.replace(announce, zone=zone)
        if (certified := certified_of(request)) is not None and not certified.is_node:
            announce = _of_guest(announce)
        handout, is_new = await self._announces.announce(announce, *_addresses(request))
        if is_new:
            self._gate.note(request, "member", node=announce.node)
        return web.Response(body=encode(handout), content_type="application/json")

    async def _telemetry(self, request: web.Request) -> web.Response:
        telemetry = decode_telemetry(await body_of(request, TELEMETRY_BYTES_MAX))
        require_certified(request.transport, telemetry.node)
        return json_response(self._announces.telemetry(telemetry, *_addresses(request)))


def _of_guest(announce: Announce) -> Announce:
    """What counts of the announce of a command. It installs nothing, so no rollout waits for it,
    and it cannot hold what it may not read."""
    limit = limit_of_caller()
    holdings = (h for h in announce.holdings if limit is None or limit.has_artifact(h.artifact))
    return msgspec.structs.replace(announce, follows=(), deployment=None, holdings=tuple(holdings))


def _addresses(request: web.Request) -> tuple[str, str]:
    """The address of the client, and the one at which it reached this process."""
    transport = request.transport
    if transport is None:
        raise ConnectionResetError("the client has disconnected")
    source = transport.get_extra_info("peername") or ("",)
    reached = transport.get_extra_info("sockname") or ("",)
    return source[0], reached[0]
