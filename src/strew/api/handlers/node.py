"""What an origin does for publishers and for other members."""

from __future__ import annotations

import asyncio
from typing import Protocol

import msgspec
from aiohttp import web

from strew.api.formats.values import (
    DETACHED,
    HELD,
    PEM,
    CheckReport,
    CheckRequest,
    MembersReport,
    RenewedCertificate,
)
from strew.api.handlers.dialback import PortProber, decode_probe
from strew.api.server.bodies import body_of
from strew.api.server.gate import Gate, Handler, reference_of, source_of
from strew.api.server.responses import json_response
from strew.content.digest import ArtifactId, parse_artifact_id
from strew.discovery.announce.protocol import decoded
from strew.protocol.publication import Signature
from strew.security.trust import dsse

REQUEST_BYTES_MAX = 64 << 10


class LocalNode(Protocol):
    """The node of this process, as the handlers see it. Implemented by
    strew.agent.requests.node."""

    def members(self) -> MembersReport:
        """The members as this node knows them by gossip."""

    async def signed_manifest(
        self, artifact: ArtifactId, *, only_held: bool
    ) -> tuple[bytes, tuple[Signature, ...]]:
        """A manifest and its signatures, from another member only without `only_held`.
        Raises NotFoundError."""

    async def check_push(self, reference: str, check: CheckRequest) -> CheckReport:
        """Whether a push will be accepted, as far as its key and the disk go. Raises DeniedError or
        DiskError."""

    def signing_keys(self) -> tuple[str | None, tuple[str, ...]]:
        """The id of this process's own signing key, if it has one, and those of all it trusts."""

    def renew_certificate(
        self, request: bytes, transport: asyncio.BaseTransport | None
    ) -> RenewedCertificate:
        """Renew the client certificate of a connection. Raises NotFoundError if this process issues
        none."""


class NodeHandlers:
    """The routes of one node."""

    def __init__(self, node: LocalNode, gate: Gate) -> None:
        self._node = node
        self._gate = gate
        self._prober = PortProber()

    def handlers(self) -> dict[str, Handler]:
        """The handlers, by their `op` in strew.security.access.routes."""
        return {
            "members": self._members,
            "envelope": self._envelope,
            "check": self._check,
            "certify": self._certify,
            "probe": self._probe,
            "address-token": self._gate.address_token,
        }

    async def _members(self, _request: web.Request) -> web.Response:
        return json_response(self._node.members())

    async def _envelope(self, request: web.Request) -> web.Response:
        """The signed manifest as other tools read it: a DSSE envelope."""
        artifact = parse_artifact_id(request.match_info["id"])
        raw, signatures = await self._node.signed_manifest(
            artifact, only_held=HELD in request.query
        )
        body = dsse.envelope(
            dsse.MANIFEST_TYPE, b"" if DETACHED in request.query else raw, signatures
        )
        return web.Response(body=body, content_type="application/json")

    async def _check(self, request: web.Request) -> web.Response:
        """Answer whether a push will be accepted. The gate has checked the scope of the token."""
        reference = reference_of(request)
        check = decoded(await body_of(request, REQUEST_BYTES_MAX), _check_decoder, "check")
        return json_response(await self._node.check_push(reference, check))

    async def _certify(self, request: web.Request) -> web.Response:
        body = await body_of(request, REQUEST_BYTES_MAX)
        renewed = self._node.renew_certificate(body, request.transport)
        self._gate.note(request, "certificate", node=renewed.peer, until=renewed.until)
        return web.Response(body=renewed.pem, content_type=PEM)

    async def _probe(self, request: web.Request) -> web.Response:
        probe = decode_probe(await body_of(request, REQUEST_BYTES_MAX))
        report = await self._prober.answer(probe, source_of(request))
        signer, trusts = self._node.signing_keys()
        return json_response(msgspec.structs.replace(report, signer=signer, trusts=trusts))


_check_decoder = msgspec.json.Decoder(CheckRequest)
