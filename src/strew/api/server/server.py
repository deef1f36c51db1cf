"""The HTTP server of a process: its routes, with health, metrics and the OpenAPI document."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from functools import cache
from typing import TYPE_CHECKING, Any

import msgspec
from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from strew.api.formats.values import DATABASE
from strew.api.server.events import EventFeed
from strew.api.server.gate import Gate, Handler, source_of
from strew.content.manifest import MANIFEST_BYTES_MAX
from strew.net.ports.web import HEAD_BYTES_MAX, IDLE_S
from strew.protocol.addresses import is_loopback
from strew.protocol_number import HEADER, OWN
from strew.security.access.routes import route_of
from strew.tasks import together

if TYPE_CHECKING:
    from prometheus_client import CollectorRegistry

METRICS_TYPE = "text/plain; version=0.0.4; charset=utf-8"
"""The format that every version of Prometheus reads."""


class HealthHandlers:
    """Whether the process runs and takes part, and its metrics."""

    def __init__(
        self,
        registry: CollectorRegistry | None,
        why_not_ready: Callable[[], str],
        refreshes: Sequence[Callable[[], Coroutine[Any, Any, None]]] = (),
    ) -> None:
        """`why_not_ready` gives a cause, and may add details in further lines. `refreshes` are
        called before metrics are collected, for what takes long to read."""
        self._refreshes = refreshes
        self._registry = registry
        self._why_not_ready = why_not_ready

    def handlers(self) -> dict[str, Handler]:
        """The handlers, by their `op` in strew.security.access.routes."""
        metrics = {"metrics": self._metrics} if self._registry is not None else {}
        return {"healthz": self._healthz, "readyz": self._readyz, **metrics}

    async def _healthz(self, _request: web.Request) -> web.Response:
        return web.Response(text="ok\n")

    async def _readyz(self, request: web.Request) -> web.Response:
        """Answer whether the process is ready. Anybody may ask, so only callers on this machine get
        the details."""
        if reason := self._why_not_ready():
            if not _is_from_this_machine(request):
                reason = reason.partition("\n")[0]
            return web.Response(text=f"{reason}\n", status=503)
        return web.Response(text="ready\n")

    async def _metrics(self, _request: web.Request) -> web.Response:
        from prometheus_client import generate_latest  # it was loaded with the registry

        assert self._registry is not None
        await together(refresh() for refresh in self._refreshes)
        body = generate_latest(self._registry)
        return web.Response(body=body, headers={"Content-Type": METRICS_TYPE})


def _is_from_this_machine(request: web.Request) -> bool:
    reached = request.get_extra_info("sockname", ("",))[0]
    return request.remote == reached or is_loopback(source_of(request))


def application(
    gate: Gate,
    handlers: Mapping[str, Handler],
    running: Callable[[], AbstractAsyncContextManager[None]] = nullcontext,
    feed: EventFeed | None = None,
) -> web.Application:
    """The application with these handlers, by op of strew.security.access.routes. `running` is
    entered while it serves; the streams of `feed` end when it stops."""

    async def openapi(_request: web.Request) -> web.Response:
        return web.Response(body=described(), content_type="application/json")

    @cache  # it takes a twelfth of a node's start, and most nodes are never asked for it
    def described() -> bytes:
        from strew.api.server.openapi import document

        return msgspec.json.encode(document(map(route_of, served)))

    async def readyz(request: web.Request) -> web.StreamResponse:
        lacking = gate.lacking(DATABASE in request.query)
        if lacking:
            return web.Response(text=f"{lacking}\n", status=503)
        return await handlers["readyz"](request)

    async def end_streams(_app: web.Application) -> None:
        if feed is not None:
            feed.close()

    app = web.Application(middlewares=[gate.strangers], client_max_size=MANIFEST_BYTES_MAX)
    served = {**handlers, "openapi": openapi}
    if "readyz" in handlers:
        served["readyz"] = readyz
    app.add_routes(gate.routes(served))
    app.on_response_prepare.append(tell_protocol)
    app.cleanup_ctx.append(lambda _app: running())
    # aiohttp waits for open responses before it cleans up: streams must end before that
    app.on_shutdown.append(end_streams)
    return app


async def tell_protocol(request: web.Request, response: web.StreamResponse) -> None:
    """Answer the number of a client with that of this process."""
    if HEADER in request.headers:
        response.headers[HEADER] = OWN.text


@asynccontextmanager
async def serving(app: web.Application) -> AsyncIterator[web.Server]:
    """The HTTP server of an application, for a port that accepts connections itself."""
    runner = web.AppRunner(
        app,
        access_log=None,
        handle_signals=False,
        keepalive_timeout=IDLE_S,
        max_line_size=HEAD_BYTES_MAX,
        max_field_size=HEAD_BYTES_MAX,
        logger=client_faults,
        auto_decompress=False,  # a small compressed body could expand to gigabytes
    )
    await runner.setup()
    try:
        assert runner.server is not None
        yield runner.server
    finally:
        await runner.cleanup()


SHOWN_CHARS_MAX = 120
"""Longest part that is shown of a message, which may quote the bytes that were received."""


class ClientFaults(logging.LoggerAdapter[logging.Logger]):
    """The logger of aiohttp's server. Anybody can send bytes that are no request to an open port,
    or disconnect in the middle of one. aiohttp logs a traceback for that; here it is one line at
    level debug."""

    def exception(self, msg: object, *args: object, exc_info: Any = True, **more: Any) -> None:
        """Log an exception, unless the client caused it."""
        if isinstance(exc_info, HttpProcessingError):
            message = exc_info.message
        elif isinstance(exc_info, ConnectionError):
            message = str(exc_info)
        else:
            super().exception(msg, *args, exc_info=exc_info, **more)
            return
        shown = ascii(" ".join(message.split())[:SHOWN_CHARS_MAX])[1:-1]
        self.debug("incomplete or invalid request from %s: %s", *args, shown)


client_faults = ClientFaults(logging.getLogger("aiohttp.server"))
