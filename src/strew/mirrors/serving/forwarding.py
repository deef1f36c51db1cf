"""Passes a request on to a server, and its answer back. Nothing of either is stored or shared.

The server gets the caller's credentials and no others. Redirects are left to the caller, which
decides who else may see them.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import AsyncExitStack

import aiohttp
from aiohttp import hdrs, web

from strew.errors import DeniedError, StrewError
from strew.mirrors.serving.sending import INERT, cut
from strew.mirrors.sources.http.upstream import SILENCE_S, Upstream, url_from
from strew.mirrors.sources.http.web import DESCRIBING, REFUSING, headers_in, pieces_of
from strew.regexes import regex

_OF_REQUESTS = (
    *(hdrs.AUTHORIZATION, hdrs.USER_AGENT, hdrs.ACCEPT, hdrs.ACCEPT_ENCODING, hdrs.CACHE_CONTROL),
    *(hdrs.CONTENT_TYPE, hdrs.CONTENT_LENGTH, hdrs.CONTENT_ENCODING, "Git-Protocol"),
    *(hdrs.RANGE, hdrs.IF_RANGE, hdrs.IF_MATCH, hdrs.IF_NONE_MATCH),
    *(hdrs.IF_MODIFIED_SINCE, hdrs.IF_UNMODIFIED_SINCE),
)
_OF_ANSWERS = (
    *(*DESCRIBING, *REFUSING, hdrs.LOCATION, hdrs.WWW_AUTHENTICATE, hdrs.ALLOW),
    *(hdrs.CONTENT_LENGTH, hdrs.CONTENT_RANGE, hdrs.ACCEPT_RANGES),
)
"""The headers of an answer that are passed on. No cookies pass, nor rules for browsers: the
dashboard has the same address."""

_OWN = regex(r"x-(?!forwarded-|real-ip|content-type-options)[\w-]+", re.ASCII | re.IGNORECASE)
"""The headers that a service has defined for itself and its clients."""

_LINK = regex(r"<([^<>]*)>")


async def forward(
    request: web.Request, upstream: Upstream, base: str, prefix: str
) -> web.StreamResponse:
    """Answer a request below the path `prefix` with what the server has below the URL `base`. The
    caller has checked the path. Raises StrewError if the server cannot be asked."""
    if hdrs.ORIGIN in request.headers:
        raise DeniedError("requests of web pages are not passed on", hint="use the hub itself")
    opening = upstream.open(
        url_from(f"{base}/{request.raw_path.removeprefix(prefix).lstrip('/')}"),
        _passed(request.headers, _OF_REQUESTS),
        method=request.method,
        body=_body_of(request) if request.body_exists else None,
        follows=lambda *_: False,
    )
    async with AsyncExitStack() as stack:
        answer = await stack.enter_async_context(opening)
        headers = _headers_of(answer, base, f"{request.scheme}://{request.host}{prefix}")
        response = web.StreamResponse(status=answer.status, headers=headers | INERT)
        try:
            await response.prepare(request)
            async for piece in pieces_of(answer):
                upstream.on_bytes(len(piece))
                await response.write(piece)
            await response.write_eof()
        except (StrewError, OSError) as error:
            await stack.aclose()  # it would take the error for one of the server
            raise cut(request, error) from None
        return response


async def _body_of(request: web.Request) -> AsyncIterator[bytes]:
    while not request.content.at_eof():
        async with asyncio.timeout(SILENCE_S):
            piece = await request.content.readany()
        yield piece


def _passed(headers: Mapping[str, str], names: Iterable[str]) -> dict[str, str]:
    own = {name.lower(): name for name in headers if _OWN.fullmatch(name)}
    return headers_in(headers, (own | {name.lower(): name for name in names}).values())


def _headers_of(answer: aiohttp.ClientResponse, base: str, mirror: str) -> dict[str, str]:
    """The headers for the caller, in which links to the server lead to the mirror."""
    below = str(url_from(f"{base}/"))

    def mirrored(link: str) -> str:
        try:
            url = str(answer.url.join(url_from(link)))
        except ValueError:
            return link
        return mirror + url.removeprefix(below) if url.startswith(below) else url

    headers = _passed(answer.headers, _OF_ANSWERS)
    if hdrs.LOCATION in headers:
        headers[hdrs.LOCATION] = mirrored(headers[hdrs.LOCATION])
    if hdrs.LINK in headers:
        headers[hdrs.LINK] = _LINK.sub(lambda found: f"<{mirrored(found[1])}>", headers[hdrs.LINK])
    return headers
