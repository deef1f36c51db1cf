"""Answers a request with a content that is still arriving: status, headers, conditions and ranges.

Headers go out as soon as size and type are known, the body as parts arrive
(strew.mirrors.serving.body). If the content is wrong, or cannot be had, the connection is cut: the
client sees a broken download, never a wrong file.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from functools import partial
from http import HTTPStatus

from aiohttp import HttpVersion11, hdrs, web
from msgspec import structs

from strew import clocks
from strew.api.formats.mirror_values import SourceRecord
from strew.api.formats.problem import HttpRefusal
from strew.api.handlers.files import POSITION_MAX, ByteRange, answer_range, part_asked_for
from strew.api.server.gate import connection_of, source_of
from strew.api.server.responses import condition_status
from strew.errors import (
    InputChangedError,
    IntegrityError,
    ProtocolError,
    StrewError,
    UnavailableError,
)
from strew.logs import Logger
from strew.mirrors.engine.content import Content, Verdict
from strew.mirrors.serving.body import Body
from strew.mirrors.serving.relaying import NOT_CACHED
from strew.mirrors.serving.resumes import Resumes, Sent
from strew.mirrors.sources.http import passing
from strew.mirrors.sources.http.caching import age_s
from strew.mirrors.sources.http.signed_urls import without_signature
from strew.mirrors.sources.http.upstream import status_of
from strew.mirrors.sources.http.web import DESCRIBING, REFUSING, Location, headers_in, passed_in
from strew.mirrors.sources.reading.description import Description, unix_s
from strew.mirrors.sources.reading.prefetch import Pieces
from strew.mirrors.sources.reading.retries import SourceRefused

DESCRIBED_WITHIN_S = 4.0
"""Headers that are known already wait this long for the source: if it refuses, the client can still
be told why. A range of a content without a length waits as long for its size."""

INERT = {"Content-Security-Policy": "sandbox", "X-Content-Type-Options": "nosniff"}
"""The headers that make a page harmless in a browser. A page from outside must not act in the name
of the dashboard, which has the same address."""

_log = Logger(__name__)


class Sender:
    """Answers requests with contents, and refuses ranges that would continue other bytes."""

    def __init__(self, resumes: Resumes) -> None:
        self._resumes = resumes

    def check(self, request: web.Request, location: Location) -> None:
        """Raise HttpRefusal for a range that continues wrong bytes, before the source is read."""
        if request.method == hdrs.METH_GET and hdrs.IF_RANGE not in request.headers:
            self._may_resume(request, _name_of(request, location), None)

    async def send(
        self,
        request: web.Request,
        content: Content,
        location: Location,
        record: SourceRecord | None = None,
        *,
        has_ranges: bool = True,
    ) -> web.StreamResponse:
        """Serve a whole content or, if it `has_ranges`, the one range that was requested. A
        `record` has size and headers where these are known already. Raises HttpRefusal if the range
        must not be served, and StrewError if the content cannot be had."""
        if record is None:
            record = await _record_for(request, content)
        else:
            with contextlib.suppress(TimeoutError, *NOT_CACHED):  # the body is relayed then
                async with asyncio.timeout(DESCRIBED_WITHIN_S):
                    await content.described()

        async def write(response: web.StreamResponse, part: ByteRange, sent: Sent) -> None:
            await Body(request, response, content, location, record, part, sent).send()

        return await self._respond(
            request, location, record, content.verdict, write, has_ranges=has_ranges
        )

    async def relay(
        self,
        request: web.Request,
        location: Location,
        record: SourceRecord,
        read: Callable[[ByteRange], Pieces],
    ) -> web.StreamResponse:
        """Like `send`, for bytes that are no content of the fleet. `read` gives a part of them."""

        async def write(response: web.StreamResponse, part: ByteRange, sent: Sent) -> None:
            offset = part.first
            try:
                async with aclosing(read(part)) as pieces:
                    async for piece in pieces:
                        offset += len(piece)
                        sent.end_bytes = max(sent.end_bytes, offset)
                        await response.write(piece)
            except IntegrityError:
                sent.verdict = Verdict(is_wrong=True)
                raise

        verdict = Verdict(is_right=True)
        return await self._respond(request, location, for_program(record), verdict, write)

    async def _respond(
        self,
        request: web.Request,
        location: Location,
        record: SourceRecord,
        verdict: Verdict,
        write: Callable[[web.StreamResponse, ByteRange, Sent], Awaitable[None]],
        *,
        has_ranges: bool = True,
    ) -> web.StreamResponse:
        name, version = _name_of(request, location), location.expected.digest or record.version
        response, part = response_to(request, record, has_ranges=has_ranges)
        has_body = request.method == hdrs.METH_GET and response.status not in (304, 412)
        if has_body and not self._may_resume(request, name, version):
            response, part = response_to(request, record, has_ranges=False)
        await response.prepare(request)
        if not has_body or part is None:
            return response
        sent = self._resumes.begin(name, version, verdict, part)
        is_whole = part == (0, record.size_bytes)
        sent.is_download |= is_whole
        is_complete = False
        try:
            await write(response, part, sent)
            await response.write_eof()
            is_complete = True
        except (StrewError, OSError) as error:
            raise cut(request, error) from None
        finally:
            is_range = response.status == HTTPStatus.PARTIAL_CONTENT and not is_whole
            self._resumes.end(sent, is_complete=is_complete, is_range=is_range)
        connection = connection_of(request)
        if connection is not None:
            connection.on_reset = partial(self._resumes.left_unread, sent)
        return response

    def _may_resume(self, request: web.Request, name: str, version: str | None) -> bool:
        """Whether a client may get the range that it requests. False if the client is to get the
        whole file instead, as it has allowed by If-Range. Raises HttpRefusal if it has not allowed
        that. The request decides, not the status: clients also resume after 200 and 416."""
        header = request.headers.get(hdrs.RANGE, "")
        wanted = part_asked_for(header, POSITION_MAX)
        if wanted is None or header.partition("=")[2].strip().startswith("-"):
            return True  # the last bytes of the file, not those that follow others
        conflict = self._resumes.conflict(name, version, wanted.first)
        is_named = hdrs.IF_RANGE in request.headers or hdrs.IF_MATCH in request.headers
        if conflict is None or (is_named and conflict.version != version):
            return True
        if hdrs.IF_RANGE in request.headers:
            return False
        raise HttpRefusal(
            412,
            InputChangedError.code,
            "the part of this file that was downloaded before is wrong, or of another version",
            "delete the partial file, and download it again; with hf: --force-download",
        )


def _name_of(request: web.Request, location: Location) -> str:
    """A key for the client and the file, whatever its version."""
    file = request.path if location.expected.digest else without_signature(location.url)
    return f"{source_of(request)} {file}{location.variant}"


async def _record_for(request: web.Request, content: Content) -> SourceRecord:
    """What the source said; for a range with the size, if that is known in time."""
    record = await content.described()
    if record.size_bytes is None and hdrs.RANGE in request.headers:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(DESCRIBED_WITHIN_S):
                await content.verified()
        record = await content.described()
    return for_program(record)


def for_program(record: SourceRecord) -> SourceRecord:
    """A record with its present age (RFC 9111, section 4.2.3). Another node may have passed it on,
    so its headers are checked."""
    headers = headers_in(record.headers, (*DESCRIBING, passing.PASSED))
    if record.checked_unix_s:
        stored_s = max(0.0, clocks.unix_s() - record.checked_unix_s)
        headers[hdrs.AGE] = str(int(age_s(headers) + stored_s))
    return structs.replace(record, headers=headers)


async def read_all(content: Content, bytes_max: int) -> bytes:
    """All bytes of a small content, verified. Raises StrewError if it cannot be had, or has more
    than `bytes_max`."""
    body = bytearray()
    async with aclosing(content.read()) as pieces:
        async for piece in pieces:
            body += piece
            if len(body) > bytes_max:
                raise UnavailableError("the source sent more than expected")
    await content.verified()
    return bytes(body)


def cut(request: web.Request, error: Exception) -> ConnectionResetError:
    """Break off a response that has begun. Returns the error that ends its handler."""
    if isinstance(error, StrewError):
        _log.info("a response was cut", reason=str(error))
    transport = request.transport
    if transport is not None:
        if request.version < HttpVersion11:  # a body may end with its connection: reset that
            with contextlib.suppress(OSError):
                no_linger = struct.pack("ii", 1, 0)
                connection = transport.get_extra_info("socket")
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, no_linger)
        transport.abort()
    return ConnectionResetError(str(error))


def refusal_of(error: StrewError) -> HttpRefusal:
    """The answer for a content that its source did not give."""
    if isinstance(error, SourceRefused):
        status = error.status if error.status in list(HTTPStatus) else 502
        return HttpRefusal(
            status, error.code, error.message, headers=headers_in(error.headers, REFUSING)
        )
    status = (
        502
        if isinstance(error, IntegrityError | InputChangedError | ProtocolError)
        else status_of(error)
    )
    return HttpRefusal(status, error.code, error.message, error.hint)


def reply_of(refusal: SourceRefused) -> web.Response | None:
    """The source's own answer, if the refusal has it. Another node may have passed it on, so its
    headers are checked."""
    if (reply := refusal.reply) is None:
        return None
    response = web.Response(status=reply.status, body=reply.body or None)
    for headers in (headers_in(refusal.headers, REFUSING), passed_in(reply.headers), INERT):
        response.headers.update(headers)
    return response


def response_to(
    request: web.Request, record: SourceRecord, *, has_ranges: bool = True
) -> tuple[web.StreamResponse, ByteRange | None]:
    """A response with its status and headers, and what is to follow."""
    response, part = _response_to(request, record, has_ranges)
    others = passing.unpacked(record.headers)
    is_whole = response.status == HTTPStatus.OK
    for name, text in passed_in(others).items():
        if is_whole or not passing.OF_ONE_BODY.fullmatch(name):
            response.headers.setdefault(name, text)
    if is_whole and others.get(passing.STATUS) == "203":
        response.set_status(HTTPStatus.NON_AUTHORITATIVE_INFORMATION)
    return response, part


def _response_to(
    request: web.Request, record: SourceRecord, has_ranges: bool
) -> tuple[web.StreamResponse, ByteRange | None]:
    headers = {
        hdrs.CONTENT_TYPE: "application/octet-stream",
        **record.headers,
        hdrs.ACCEPT_RANGES: "bytes",
        **INERT,
    }
    for name in (hdrs.DATE, hdrs.LINK, passing.PASSED):
        headers.pop(name, None)
    response = web.StreamResponse(headers=headers)
    found = Description(record.version, record.size_bytes, record.headers)
    etag = found.etag.removeprefix("W/").strip('"')
    is_weak = found.etag.startswith("W/")
    status = condition_status(request, etag, is_weak=is_weak, modified_s=unix_s(found.modified))
    if status is not None:
        response.set_status(status)
        return response, None
    size_bytes = record.size_bytes
    if size_bytes is None:
        del response.headers[hdrs.ACCEPT_RANGES]
        return response, ByteRange(0, -1)
    condition = request.headers.get(hdrs.IF_RANGE)
    is_same = condition is None or found.is_named_by(condition)
    part = answer_range(request, response, size_bytes, has_ranges=has_ranges and is_same)
    return response, None if response.status == 416 else part
