"""The routes by which peers learn the state of any process, and gossip with it."""

from __future__ import annotations

import asyncio
from typing import Any, Protocol

from aiohttp import web

from strew.api.server.bodies import body_of
from strew.api.server.gate import Gate, Handler
from strew.api.server.responses import json_response
from strew.content.digest import ArtifactId, parse_artifact_id
from strew.discovery.gossip.protocol import EXCHANGE_BYTES_MAX


class LocalPeer(Protocol):
    """This process, as the handlers see it. Implemented by strew.agent.requests.peers."""

    def snapshot(self, only: ArtifactId | None = None) -> dict[str, Any]:
        """The present state, as strew.api.formats.values.NodeSnapshot. For `only` one
        artifact, the other swarms and the sources of peers are left out."""

    async def gossip(self, body: bytes, transport: asyncio.BaseTransport | None) -> bytes:
        """Answer one message of a gossip exchange."""


class PeerHandlers:
    """Answers from a LocalPeer."""

    def __init__(self, node: LocalPeer, gate: Gate) -> None:
        self._node = node
        self._gate = gate

    def handlers(self) -> dict[str, Handler]:
        """The handlers, by their `op` in strew.security.access.routes."""
        return {"node": self._snapshot, "gossip": self._gossip}

    async def _snapshot(self, request: web.Request) -> web.Response:
        only = request.query.get("artifact")
        facts = self._node.snapshot(parse_artifact_id(only) if only else None)
        return json_response({"id": facts["id"]} if self._gate.is_confined else facts)

    async def _gossip(self, request: web.Request) -> web.Response:
        body = await body_of(request, EXCHANGE_BYTES_MAX)
        answer = await self._node.gossip(body, request.transport)
        return web.Response(body=answer, content_type="application/octet-stream")
