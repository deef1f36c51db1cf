"""The route that gives the manifest of an artifact."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Protocol

from aiohttp import hdrs, web

from strew.api.client.arriving import Arriving
from strew.api.formats.values import BASE, HELD, PACK
from strew.api.handlers.redirects import Redirects
from strew.api.server.gate import Handler, may_also_read
from strew.api.server.packed_manifests import PACKED_FROM_BYTES, PackedManifests
from strew.api.server.responses import condition_status
from strew.content.digest import ArtifactId, parse_artifact_id
from strew.discovery.announce.redirects import REFERRED_WITHIN_S
from strew.errors import UnavailableError
from strew.packing.manifests import fits, is_packed

PIECE_WITHIN_S = 30.0
"""A node that does not take a piece of a manifest in this time is cut off: it uses memory."""


class ManifestSource(Protocol):
    """Finds manifests. `manifest` raises NotFoundError for an unknown artifact."""

    def manifest_bytes(self, artifact: ArtifactId) -> int:
        """Size of a manifest; 0 if this process would have to get it from another one."""

    def arriving(self, artifact: ArtifactId) -> Arriving | None:
        """A manifest that another process is sending to this one."""

    async def manifest(self, artifact: ArtifactId, *, only_held: bool = False) -> bytes:
        """A manifest; from another process only without `only_held`."""


class ManifestHandlers:
    """Answers from a ManifestSource."""

    def __init__(self, source: ManifestSource) -> None:
        self._source = source
        self._redirects = Redirects()
        self._packed = PackedManifests(partial(source.manifest, only_held=True))

    def handlers(self) -> dict[str, Handler]:
        """The handlers, by their `op` in strew.security.access.routes."""
        return {"manifest": self._manifest}

    async def _manifest(self, request: web.Request) -> web.StreamResponse:
        """Answer with a manifest. If many nodes ask at once, most are redirected to others."""
        artifact = parse_artifact_id(request.match_info["id"])
        only_held, raw = HELD in request.query, b""
        takes_packed, base = PACK in request.query, _base_in(request)
        size_bytes = self._source.manifest_bytes(artifact)
        if only_held and not size_bytes:
            arriving = self._source.arriving(artifact)
            head = await arriving.head(REFERRED_WITHIN_S) if arriving is not None else b""
            if arriving is not None and (
                not is_packed(head) or (takes_packed and fits(head, base))
            ):
                return await _pass_on(request, arriving)
        if not size_bytes:
            raw = await self._source.manifest(artifact, only_held=only_held)
            size_bytes = len(raw)
        headers = {
            hdrs.ETAG: f'"{artifact}"',
            hdrs.CACHE_CONTROL: "private, max-age=31536000, immutable",
        }
        status = condition_status(request, artifact)
        if status is not None:
            return web.Response(status=status, headers=headers)
        is_worth = takes_packed and size_bytes >= PACKED_FROM_BYTES
        if is_worth and (packed := await self._packed.get(artifact, base)):
            raw, size_bytes, headers = packed, len(packed), {hdrs.CACHE_CONTROL: "no-store"}
        elsewhere = await self._redirects.redirect(request, artifact, size_bytes)
        if elsewhere is not None:
            return elsewhere
        raw = raw or await self._source.manifest(artifact, only_held=only_held)
        return web.Response(body=raw, content_type="application/octet-stream", headers=headers)


def _base_in(request: web.Request) -> ArtifactId | None:
    """The base that a request names, if the caller may read it: a patch reveals some of it."""
    base = parse_artifact_id(request.query[BASE]) if BASE in request.query else None
    return base if base is not None and may_also_read(request, base) else None


async def _pass_on(request: web.Request, arriving: Arriving) -> web.StreamResponse:
    """Answer with a manifest that is still on its way."""
    response = web.StreamResponse()
    response.content_type = "application/octet-stream"
    response.content_length = arriving.size_bytes
    await response.prepare(request)
    if request.method == hdrs.METH_HEAD:
        return response
    try:
        async for piece in arriving.read():
            async with asyncio.timeout(PIECE_WITHIN_S):
                await response.write(piece)
    except (UnavailableError, TimeoutError):  # the other end sees that bytes are missing
        if request.transport is not None:
            request.transport.abort()
    return response
