"""The URL mirror: a shared cache for files, whose store is the fleet.

| request | answered from |
|---|---|
| GET | the fleet, under the URL and the headers that select its content |
| GET of what may not be shared, or cannot be cached | the source, for this program alone |
| HEAD | this node's copy while that is fresh, else a HEAD at the source |
| small ranges after such a HEAD | the source, as the program only looks into the file |
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import math
import re
from collections.abc import Awaitable, Mapping
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from urllib.parse import unquote

from aiohttp import hdrs, web
from msgspec import structs
from yarl import URL

from strew import clocks
from strew.api.formats.mirror_values import FRESH_S, SourceRecord
from strew.errors import InputChangedError, PeerError, StrewError, UnavailableError, UsageError
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.mirrors.engine.content import Content
from strew.mirrors.engine.contents import Contents
from strew.mirrors.engine.originals import AtLocation, AtUrl, description_of
from strew.mirrors.engine.reading import (
    CHECKED_WITHIN_S,
    DESCRIBED_WITHIN_S,
    answered_within,
    describe_within,
)
from strew.mirrors.serving.body import RELAYED_BYTES_MAX, RELAYED_WITHIN_S, SMALL_RANGE_BYTES_MAX
from strew.mirrors.serving.indexes import INDEX_BYTES_MAX, is_index, rewritten
from strew.mirrors.serving.relaying import NOT_CACHED, log_not_cached, read_part
from strew.mirrors.serving.sending import (
    Sender,
    for_program,
    read_all,
    refusal_of,
    reply_of,
    response_to,
)
from strew.mirrors.sources.http import caching
from strew.mirrors.sources.http.passing import PASSED
from strew.mirrors.sources.http.upstream import read_body, url_from
from strew.mirrors.sources.http.urls import Urls
from strew.mirrors.sources.http.web import CONTENT_BASE, Location, headers_in
from strew.mirrors.sources.reading.description import VERSION_CHARS, Description
from strew.mirrors.sources.reading.prefetch import Pieces
from strew.mirrors.sources.reading.retries import BRIEF, ONCE, SourceRefused, is_outage
from strew.mirrors.sources.reading.source import Source
from strew.regexes import regex
from strew.tasks import in_thread

PREFIX = "/url/"

REMEMBERED_MAX = 4000
"""URLs of which this node remembers how their source has answered."""

SELECTIONS_MAX = 4
"""How often a request may begin anew because the source names further headers in Vary."""

_URL = regex(r"(https?)(?::|%3A)/+([^/?]*)(.*)", re.IGNORECASE | re.DOTALL)
_ALL_QUOTED = regex(r"https?(?::|%3A)%2F", re.IGNORECASE)
_QUOTED_IN_HOST = regex(r"%(?:3A|40|5B|5D)", re.IGNORECASE)

STORED_WITHIN_S = 2.0
"""How long a request that needs a check waits for a content that is only being stored. The fleet
can then check it, and shares a new version. Higher: clients give up."""

_log = Logger(__name__)


def url_in(text: str) -> URL:
    """The URL in a request's path, with its query. Some programs and proxies make one slash of
    two, pip quotes the colons, and others quote the whole URL. Raises UsageError if it is not an
    http or https URL."""
    if _ALL_QUOTED.match(text):
        path, mark, query = text.partition("?")
        text = unquote(path, errors="surrogateescape") + mark + query
    found = _URL.fullmatch(text)
    if found is None:
        raise UsageError(
            "what follows /url/ is not an http or https URL",
            hint="write such as /url/https://example.org/file",
        )
    host = _QUOTED_IN_HOST.sub(lambda quoted: unquote(quoted[0]), found[2])
    try:
        return url_from(f"{found[1].lower()}://{host}{found[3]}")
    except ValueError:
        raise UsageError("what follows /url/ is not a valid URL") from None


@dataclass(slots=True)
class _Head:
    """The source's answer to a HEAD, until a program gets the content from the fleet."""

    key: str
    record: SourceRecord
    relayed_bytes: int = 0


@dataclass(slots=True)
class _Learnt:
    """What the answers for one URL have shown. It spares later requests a false start."""

    varying: frozenset[str] = frozenset()
    is_shared: bool = True
    head: _Head | None = None


class _OtherVariant(Exception):
    """The source selects its answer by a header of the program that it has not got."""


class UrlMirror:
    """The route below `/url/`."""

    def __init__(self, urls: Urls, contents: Contents, sender: Sender) -> None:
        self._urls, self._contents, self._sender = urls, contents, sender
        self._learnt: BoundedMap[URL, _Learnt] = BoundedMap(REMEMBERED_MAX)

    async def answer(self, request: web.Request) -> web.StreamResponse:
        """Answer a GET or a HEAD. Raises HttpRefusal or StrewError if it is refused."""
        url = url_in(request.raw_path.removeprefix(PREFIX))
        learnt = self._learnt[url] = self._learnt.get(url) or _Learnt()
        fresh_s = caching.fresh_for_s(request.headers)
        try:
            for _ in range(SELECTIONS_MAX):
                headers = _selecting(request, learnt.varying)
                location = await self._urls.location(url, fresh_s, headers)
                exchange = _Exchange(request, location, learnt, self._contents, self._sender)
                with contextlib.suppress(_OtherVariant):
                    return await exchange.answer()
            raise InputChangedError(f"{url.host} names other headers in Vary with each answer")
        except (PeerError, InputChangedError) as error:
            if isinstance(error, SourceRefused) and (reply := reply_of(error)) is not None:
                return reply
            raise refusal_of(error) from None


class _Exchange:
    """Answers one request with one variant of its URL. The methods raise _OtherVariant or
    StrewError only before the response begins."""

    def __init__(
        self,
        request: web.Request,
        location: Location,
        learnt: _Learnt,
        contents: Contents,
        sender: Sender,
    ) -> None:
        self._request, self._location, self._learnt = request, location, learnt
        self._contents, self._sender = contents, sender
        self._silent_hosts = contents.silent_hosts
        self._fresh_s = min(FRESH_S, caching.fresh_for_s(request.headers))
        self._began_unix_s = clocks.unix_s()

    async def answer(self) -> web.StreamResponse:
        request, location = self._request, self._location
        directives = caching.directives_in(request.headers)
        self._sender.check(request, location)
        if location.known is not None:
            self._learn(location.known.headers)
        if "only-if-cached" in directives:
            record = await self._contents.record(location.key)
            if record is None or not (location.fixed or self._is_fresh(record)):
                raise UnavailableError("this node has no fresh copy, as only-if-cached demands")
        if request.method == hdrs.METH_HEAD:
            return await self._head()
        if "no-store" in directives or not self._learnt.is_shared:
            return await self._from_source()
        head = self._learnt.head
        if head is None or head.key != location.key:
            return await self._whole(None)
        if (response := await self._small_range(head)) is not None:
            return response
        self._learnt.head = None
        return await self._whole(head.record)

    def _learn(self, headers: Mapping[str, str]) -> None:
        """Take note of an answer. Raises _OtherVariant if it is not the one for this request."""
        learnt, location = self._learnt, self._location
        is_shared = caching.may_share(headers, is_admitted=location.known is not None)
        if learnt.is_shared and not is_shared:
            _log.info("a source forbids sharing, so each program reads it", host=location.url.host)
        learnt.is_shared = is_shared
        needed = _selecting(self._request, caching.varies_by(headers))
        if needed.keys() - location.headers.keys():
            learnt.varying = frozenset((*needed, *location.headers))
            raise _OtherVariant

    def _is_fresh(self, record: SourceRecord) -> bool:
        lifetime_s = min(self._fresh_s, caching.fresh_for_s(record.headers))
        return 0 <= clocks.unix_s() - record.checked_unix_s < lifetime_s

    def _needs_check(self, record: SourceRecord) -> bool:
        """Whether an answer was stale when the request came, and may not be used that way."""
        if self._location.fixed or caching.may_be_stale(record.headers):
            return False
        lifetime_s = caching.fresh_for_s(record.headers)
        age_s = self._began_unix_s - record.checked_unix_s
        return age_s > (FRESH_S if math.isinf(lifetime_s) else lifetime_s)

    def _has_expired(self, record: SourceRecord) -> bool:
        """Whether a lifetime that the source or the program has set was over when this request
        came."""
        lifetime_s = min(map(caching.fresh_for_s, (record.headers, self._request.headers)))
        return not self._location.fixed and self._began_unix_s - record.checked_unix_s > lifetime_s

    # --- without a download ----------------------------------------------------------------------

    async def _head(self) -> web.StreamResponse:
        location, known = self._location, self._location.known
        record = _record_of(known) if known else await self._contents.record(location.key)
        if known is None and (record is None or not self._is_fresh(record)):
            try:
                within_s = CHECKED_WITHIN_S if record else DESCRIBED_WITHIN_S
                async with answered_within(within_s, location.url, self._silent_hosts, record):
                    record = _record_of(await location.head())
                self._learnt.head = _Head(location.key, record)
            except UnavailableError as error:
                if not is_outage(error):
                    raise
                record = record or await self._contents.coordinator.record(location.key)
                if record is None or self._needs_check(record):
                    raise
        assert record is not None
        self._learn(record.headers)
        if is_index(self._request.headers, record.headers):
            record = _record_of_index(record, None)
        response, _ = response_to(self._request, for_program(record))
        await response.prepare(self._request)
        return response

    async def _small_range(self, head: _Head) -> web.StreamResponse | None:
        """Relay a range of a file that is not here, such as the directory of a zip file. None if
        the fleet is to serve the request."""
        request, location, record = self._request, self._location, head.record
        response, part = response_to(request, for_program(record))
        known = description_of(record)
        if part is None or response.status != 206 or known.sha256 or not known.has_validator:
            return None
        count = part.end - part.first
        if (
            count > min(SMALL_RANGE_BYTES_MAX, RELAYED_BYTES_MAX - head.relayed_bytes)
            or is_index(request.headers, record.headers)
            or hdrs.IF_RANGE in request.headers  # the answer may have to be the whole file
            or await self._contents.record(location.key) is not None
        ):
            return None
        head.relayed_bytes += count
        try:
            async with (
                asyncio.timeout(RELAYED_WITHIN_S),
                aclosing(location.source(known)) as source,
                aclosing(source.read_range(part.first, part.end, ONCE)) as pieces,
            ):
                body = await read_body(pieces, count)
        except (StrewError, TimeoutError):
            return None
        return await self._sender.relay(request, location, record, lambda _: _piece(body))

    # --- the whole content -----------------------------------------------------------------------

    async def _whole(self, announced: SourceRecord | None) -> web.StreamResponse:
        """Answer from the fleet, or from the source if this node cannot cache the content."""
        try:
            return await self._from_fleet(self._fresh_s, announced)
        except NOT_CACHED as error:
            log_not_cached(self._location, error)
        return await self._from_source()

    async def _from_fleet(
        self, fresh_s: float, announced: SourceRecord | None = None
    ) -> web.StreamResponse:
        """Answer with the fleet's copy. A copy is stale if a HEAD has `announced` another version
        (RFC 9111, section 4.3.5)."""
        async with AtUrl(self._location, fresh_s) as original:
            with self._contents.open(original) as content:
                is_late = content.is_hashed  # it is only being stored: there is nothing to join
                try:
                    record = await self._selected(content)
                except caching.UnsharedError:
                    return await self._from_source(original.unshared)
                if announced and description_of(announced).contradicts(description_of(record)):
                    return await self._from_fleet(0.0)
                is_expired = is_late and self._has_expired(record)
                if is_expired and not content.is_stored and await _is_stored_soon(content):
                    return await self._from_fleet(fresh_s, announced)
                is_due = is_expired or self._needs_check(record)
                if is_due and not await self._may_be_used(record):
                    return await self._from_source()
                if is_index(self._request.headers, record.headers):
                    return await self._index(record, read_all(content, INDEX_BYTES_MAX))
                return await self._sender.send(self._request, content, self._location)

    async def _selected(self, content: Content) -> SourceRecord:
        """The record of a content. Raises UnsharedError if the fleet may not have it."""
        record = await content.described()
        try:
            self._learn(record.headers)
        except _OtherVariant:
            content.is_awaited = False
            raise
        return record

    async def _may_be_used(self, record: SourceRecord) -> bool:
        """Ask the source, as the fleet has not: it is away, or the download began earlier."""
        try:
            async with aclosing(AtLocation(self._location)) as original:
                current = await describe_within(
                    original, record, CHECKED_WITHIN_S, self._silent_hosts
                )
        except UnavailableError as error:
            if not is_outage(error) or self._needs_check(record):
                raise
            _log.warning("a source does not answer, its last content is used", reason=str(error))
            return True
        self._contents.on_answered(original.key)
        return current.version == record.version

    async def _from_source(
        self, begun: tuple[SourceRecord, Source] | None = None
    ) -> web.StreamResponse:
        """Go on with an answer that has `begun`, or request one: a link may work only once."""
        request, location = self._request, self._location
        record, source = begun or (None, location.source())
        async with aclosing(source):
            if record is None:
                first_bytes = 1 if hdrs.RANGE in request.headers else None
                async with answered_within(DESCRIBED_WITHIN_S, location.url, self._silent_hosts):
                    found = await source.describe(first_bytes=first_bytes, patience=BRIEF)
                record = _record_of(found)
            self._learn(record.headers)
            if is_index(request.headers, record.headers):
                async with aclosing(source.read()) as pieces:
                    return await self._index(record, read_body(pieces, INDEX_BYTES_MAX))
            read = partial(read_part, source, location, description_of(record))
            return await self._sender.relay(request, location, record, read)

    async def _index(self, record: SourceRecord, coming: Awaitable[bytes]) -> web.StreamResponse:
        url = record.headers.get(CONTENT_BASE) or str(self._location.url)
        page = await in_thread(rewritten, await coming, record.headers, url, PREFIX)
        record = await in_thread(_record_of_index, record, page)
        return await self._sender.relay(
            self._request, self._location, record, lambda part: _piece(page[part.first : part.end])
        )


async def _is_stored_soon(content: Content) -> bool:
    with contextlib.suppress(TimeoutError, StrewError):
        async with asyncio.timeout(STORED_WITHIN_S):
            await content.stored()
    return content.is_stored


def _selecting(request: web.Request, varying: frozenset[str]) -> dict[str, str]:
    selected = caching.selecting(request.headers, varying)
    return headers_in(selected, selected)


def _record_of(found: Description) -> SourceRecord:
    return SourceRecord(found.version, found.size_bytes, dict(found.headers), found.sha256)


def _record_of_index(record: SourceRecord, page: bytes | None) -> SourceRecord:
    """The record of a rewritten page. Without the page, its size and ETag are unknown."""
    outdated = (hdrs.ETAG, hdrs.LAST_MODIFIED, hdrs.CONTENT_ENCODING, PASSED)  # may be digests
    headers = {name: text for name, text in record.headers.items() if name not in outdated}
    headers[hdrs.VARY] = ", ".join(sorted(caching.varies_by(headers) | {"accept", "user-agent"}))
    if page is None:
        return structs.replace(record, headers=headers, size_bytes=None)
    version = hashlib.sha256(page).hexdigest()[:VERSION_CHARS]
    headers[hdrs.ETAG] = f'"{version}"'
    return structs.replace(record, version=version, headers=headers, size_bytes=len(page))


async def _piece(body: bytes) -> Pieces:
    yield body
