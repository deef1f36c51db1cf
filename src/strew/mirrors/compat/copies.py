"""Sends contents by HTTP to nodes of release 49a1eb0; see strew.mirrors.compat.peers."""

from __future__ import annotations

from contextlib import aclosing

from aiohttp import hdrs, web

from strew.api.formats.mirror_values import (
    CopyRequest,
)
from strew.errors import NotFoundError, StrewError
from strew.mirrors.engine.contents import Contents
from strew.mirrors.engine.stored import StoredContents
from strew.mirrors.host import Host
from strew.mirrors.serving.sending import cut
from strew.mirrors.sources.reading.prefetch import Pieces


async def send_copy(
    request: web.Request, wanted: CopyRequest, host: Host, contents: Contents
) -> web.StreamResponse:
    """Send a content as it arrives. The other node verifies it. Raises NotFoundError if this node
    does not have that version."""
    content = contents.find(wanted.key)
    if content is not None:
        with content.used():
            if (await content.described()).version == wanted.version:
                return await _send(request, host, content.read(wanted.offset))
    found = await StoredContents(host).find(wanted.key)
    if found is not None:
        with found.hold as hold:
            record = found.content.record
            if record.version == wanted.version:
                return await _send(request, host, hold.read(wanted.offset, record.size_bytes or 0))
    raise NotFoundError("this node does not have this content")


async def _send(request: web.Request, host: Host, pieces: Pieces) -> web.StreamResponse:
    response = web.StreamResponse(headers={hdrs.CONTENT_TYPE: "application/octet-stream"})
    await response.prepare(request)
    try:
        async with aclosing(pieces):
            async for piece in pieces:
                await response.write(piece)
                await host.pace_upload(len(piece))
        await response.write_eof()
    except (StrewError, OSError) as error:
        raise cut(request, error) from None
    return response
