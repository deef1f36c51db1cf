"""Tells a registry's answers from those of whatever stands in its place during an outage.

One request proves little. It may be slow because a cache fetches that image first, and its 404 or
its web page may come from an ingress whose registry is down. So a request that is slow, or whose
answer is in doubt, is judged by another one: that for `/v2/`, which every registry answers at once
(OCI Distribution Specification 1.1, "Determining Support").
"""

from __future__ import annotations

import asyncio
from functools import partial

import aiohttp
from aiohttp import hdrs

from strew.content.image import MANIFEST_TYPES, Descriptor
from strew.errors import DeniedError, UnavailableError
from strew.mirrors.sources.http.recent import Recent
from strew.mirrors.sources.http.silence import SilentHosts
from strew.mirrors.sources.reading.retries import SourceRefused
from strew.mirrors.sources.registry.registries import Kind, RegistrySession
from strew.tasks import Tasks

SLOW_S, SILENT_S = 1.0, 3.0
"""After SLOW_S without an answer `/v2/` is requested too, which may take SILENT_S."""

REGISTRIES_MAX = 10_000

_API_VERSION = "Docker-Distribution-API-Version"


class Presence:
    """Asks registries what a name stands for, and knows which are silent. The caller closes it."""

    def __init__(self) -> None:
        self._checks: Recent[bool | None] = Recent(REGISTRIES_MAX)
        self._silent = SilentHosts()

    async def close(self) -> None:
        """End the checks that are under way."""
        await self._checks.close()

    def is_away(self, session: RegistrySession) -> bool:
        """Whether the registry has just been silent to a request and to `/v2/`. It gets no request
        then, or a runtime that reaches it by another way would wait for each layer."""
        return session.base in self._silent

    async def describe(
        self, session: RegistrySession, kind: Kind, reference: str, accept: str
    ) -> Descriptor:
        """Find what a tag or a digest stands for, like `RegistrySession.describe`. Raises
        SourceRefused only with a refusal of the registry itself or with a status that means an
        outage, and UnavailableError if no registry answers."""
        async with Tasks() as tasks:
            asking = tasks.submit(session.describe(kind, reference, accept))
            await asyncio.wait([asking], timeout=SLOW_S)
            if not asking.done():
                checking = tasks.submit(self._check(session))
                await asyncio.wait([asking, checking], return_when=asyncio.FIRST_COMPLETED)
                if not asking.done() and await checking is None:
                    self._silent.add(session.base)
                    raise UnavailableError(f"{session.repository.registry} does not answer")
            try:
                found = await asking
            except SourceRefused as refused:
                await self.require_own(session, refused)
                raise
        if kind == "manifests" and found.media_type.partition(";")[0] not in MANIFEST_TYPES:
            await self.require_registry(session, f"{session.repository.registry} sent no manifest")
        return found

    async def require_own(self, session: RegistrySession, refused: SourceRefused) -> None:
        """Raise UnavailableError if a refusal seems final, but no registry is there to give it."""
        if refused.status != 401 and not refused.is_outage:
            await self.require_registry(session, refused.message)

    async def require_registry(self, session: RegistrySession, reason: str) -> None:
        """Raise UnavailableError, with this reason for the doubt, unless a registry answers."""
        if not await self._check(session):
            raise UnavailableError(
                f"{reason}, and no registry answers at its /v2/", hint="try again later"
            )

    async def _check(self, session: RegistrySession) -> bool | None:
        """Whether a registry answers; None if nothing does in time."""
        return await self._checks.get(session.base, partial(_is_registry, session), 0.0)


async def _is_registry(session: RegistrySession) -> bool | None:
    url = session.url("")
    url = url.with_path(f"{url.raw_path.partition('/v2/')[0]}/v2/", encoded=True)
    try:
        async with (
            asyncio.timeout(SILENT_S),
            session.registries.upstream.open(url, {}, via=session.via) as response,
        ):
            return await _is_of_registry(response)
    except TimeoutError:
        return None
    except (UnavailableError, DeniedError):
        return False


async def _is_of_registry(response: aiohttp.ClientResponse) -> bool:
    """Whether an answer to `/v2/` is one that a registry gives. Not all name their version."""
    if response.status == 404 or response.status >= 500:
        return False
    if _API_VERSION in response.headers or response.status in (401, 429):
        return True
    if response.headers.get(hdrs.CONTENT_TYPE, "").lower().startswith("text/html"):
        return False
    return (await response.content.read(1)) in (b"", b"{")
