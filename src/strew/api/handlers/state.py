"""The authority of the fleet: its certificate, its replacement, and certificates for tokens."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol

import msgspec
from aiohttp import web

from strew.api.formats.lifetimes import LifetimesReport
from strew.api.formats.values import PEM, StateReport, StateRequest
from strew.api.server.bodies import body_of
from strew.api.server.gate import Gate, Handler, shown_by
from strew.api.server.responses import json_response
from strew.discovery.announce.protocol import decoded
from strew.errors import UsageError
from strew.security.access.tokens import Record, proof_for

REQUEST_BYTES_MAX = 4096

_request_decoder = msgspec.json.Decoder(StateRequest)


class States(Protocol):
    """Reports and changes the state of the fleet. Implemented by strew.security.issuers.locking."""

    def report(self) -> StateReport:
        """The present state."""

    async def change(self, request: StateRequest) -> StateReport:
        """End the fleet key or replace the authority, unless that would shut something out."""

    def authority(self) -> bytes:
        """The certificates by which a client can verify this process, in PEM."""

    async def certify(self, token: Record, request: bytes) -> bytes:
        """A user's certificate for the holder of a token."""


class StateHandlers:
    """The handlers of a process that lasts."""

    def __init__(
        self, states: States, gate: Gate, lifetimes: Callable[[], Awaitable[LifetimesReport]]
    ) -> None:
        self._lifetimes = lifetimes
        self._states = states
        self._gate = gate

    def handlers(self) -> dict[str, Handler]:
        """The handlers, by their `op` in strew.security.access.routes."""
        return {
            "state": self._state,
            "set-state": self._change,
            "authority": self._authority,
            "certify-user": self._certify,
        }

    async def _state(self, _request: web.Request) -> web.Response:
        lifetimes = await self._lifetimes()
        return json_response(msgspec.structs.replace(self._states.report(), lifetimes=lifetimes))

    async def _change(self, request: web.Request) -> web.Response:
        body = await body_of(request, REQUEST_BYTES_MAX)
        report = await self._states.change(decoded(body, _request_decoder, "request for a state"))
        if report.is_replaced:
            self._gate.note(request, "authority", shut_out=len(report.shut_out))
        return json_response(report)

    async def _certify(self, request: web.Request) -> web.Response:
        """Issue a user's certificate for the caller's token. A command is a node while it
        transfers, and so needs a certificate."""
        body, token = await body_of(request, REQUEST_BYTES_MAX), self._token_shown()
        if token is None:
            raise UsageError("only a token earns a certificate")
        certificate = await self._states.certify(token, body)
        self._gate.note(request, "certificate", node=token.id)
        return web.Response(body=certificate, content_type=PEM)

    def _token_shown(self) -> Record | None:
        vault = self._gate.guard.vault
        return vault.record(shown_by()) if vault is not None else None

    async def _authority(self, request: web.Request) -> web.Response:
        """The certificates, after a line with the proof for a token that pins none of them."""
        vault, body = self._gate.guard.vault, self._states.authority()
        record = vault.record(request.query.get("proof", "")) if vault is not None else None
        if vault is not None and record is not None and (proof := proof_for(record, vault.pin)):
            body = f"{proof.hex()}\n".encode() + body
        return web.Response(body=body, content_type=PEM)
