"""A registry's lists of tags and of referrers. Each request goes to the registry; while that is
away, this node repeats the last answer that it got, so that signatures can still be verified."""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from aiohttp import hdrs
from yarl import URL

from strew.mirrors.oci.presence import Presence
from strew.mirrors.sources.http.recent import Recent
from strew.mirrors.sources.http.upstream import read_body
from strew.mirrors.sources.http.web import headers_in, pieces_of, refusal_in
from strew.mirrors.sources.reading.retries import SourceRefused
from strew.mirrors.sources.registry.registries import RegistrySession

LIST_BYTES_MAX = 16 << 20

KEPT_BYTES_MAX = 32 << 20
"""The memory for all kept lists together. Each counts with ENTRY_BYTES besides its body."""

ENTRY_BYTES = 4096

_KEPT_HEADERS = (hdrs.CONTENT_TYPE, hdrs.LINK, "OCI-Filters-Applied")


class Listing(NamedTuple):
    """One page of a list."""

    body: bytes
    headers: dict[str, str]


class Lists:
    """Reads lists, and keeps the last answers in memory. The caller closes it."""

    def __init__(self, presence: Presence) -> None:
        self._presence = presence
        self._last: Recent[Listing | None] = Recent(
            KEPT_BYTES_MAX, lambda found: ENTRY_BYTES + (len(found.body) if found else 0)
        )

    async def close(self) -> None:
        """End the requests that are under way."""
        await self._last.close()

    async def get(self, session: RegistrySession, url: URL, *, outlasts_outage: bool) -> Listing:
        """The page at a URL. Raises SourceRefused if the registry refuses it, or another StrewError
        if it cannot be read."""
        key = (url, session.login and session.login.digest)
        request = partial(self._request, session, url)
        found = await self._last.get(key, request, 0.0, outlasts_outage=outlasts_outage)
        if found is None:
            raise SourceRefused(404, f"{session.repository.registry} answered 404")
        return found

    async def _request(self, session: RegistrySession, url: URL) -> Listing | None:
        """Request one page of a list. None for 404, which is kept too: after it clients look for
        referrers under a tag."""
        registry = session.repository.registry
        try:
            async with session.open(url, {}) as answer:
                if answer.status != 200:
                    raise refusal_in(answer, registry)
                body = await read_body(pieces_of(answer), LIST_BYTES_MAX)
        except SourceRefused as refused:
            await self._presence.require_own(session, refused)
            if refused.status != 404:
                raise
            return None
        session.on_bytes(len(body))
        if not body.lstrip().startswith(b"{"):
            await self._presence.require_registry(session, f"{registry} sent no list")
        return Listing(body, headers_in(answer.headers, _KEPT_HEADERS))
