"""The routes by which a client has this process read an address."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

import msgspec
from aiohttp import web

from strew.api.formats.mirror_values import ImportRequest
from strew.api.formats.values import DIRECT, PATIENT
from strew.api.server.bodies import body_of
from strew.api.server.gate import Handler, limit_of_caller, named_in, note_sent
from strew.api.server.responses import json_response
from strew.discovery.announce.protocol import CONTROL_BODY_BYTES_MAX, decoded
from strew.errors import (
    DeniedError,
    UsageError,
)

if TYPE_CHECKING:
    from strew.mirrors.imports.imports import Imports


class ImportHandlers:
    """The routes for imports. `imports` returns the `Imports` of the running process."""

    def __init__(self, imports: Callable[[], Awaitable[Imports]]) -> None:
        self._imports = imports

    def handlers(self) -> dict[str, Handler]:
        """The handlers, by their `op` in strew.security.access.routes."""
        return {"import": self._import, "import-model": self._import_model}

    async def _import(self, request: web.Request) -> web.Response:
        reference = named_in(request)  # which the gate compares with the caller's token
        if reference is None:
            raise UsageError("the request does not say under which name it is to be published")
        wanted = await _request_in(request)
        is_patient = PATIENT in request.query
        imports = await self._imports()
        has_scope = limit_of_caller() is not None
        report = await imports.ask(
            wanted, reference=reference, has_scope=has_scope, is_patient=is_patient
        )
        for artifact in filter(None, (report.provisional, report.artifact)):
            note_sent(artifact)
        return json_response(report)

    async def _import_model(self, request: web.Request) -> web.Response:
        """Import a model for a caller that may not publish, and so gets only what a hub gives to
        everybody."""
        wanted = await _request_in(request)
        if not wanted.address.startswith("hf://"):
            raise DeniedError("only models of the hub can be read without the right to publish")
        is_direct, is_patient = DIRECT in request.query, PATIENT in request.query
        imports = await self._imports()
        return json_response(await imports.ask(wanted, is_direct=is_direct, is_patient=is_patient))


async def _request_in(request: web.Request) -> ImportRequest:
    return decoded(await body_of(request, CONTROL_BODY_BYTES_MAX), _decoder, "import")


_decoder = msgspec.json.Decoder(ImportRequest)
