"""Contents at URLs: where they are, and the requests with which a `Source` reads them."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, aclosing, suppress
from dataclasses import dataclass, field
from email.utils import formatdate
from functools import reduce
from typing import Protocol
from urllib.parse import quote

import aiohttp
from aiohttp import hdrs
from yarl import URL

from strew.api.formats.mirror_values import REPLY_BYTES_MAX, SourceReply
from strew.errors import StrewError, UnavailableError
from strew.mirrors.hub_errors import ERROR_MESSAGE
from strew.mirrors.sources.http import passing
from strew.mirrors.sources.http.caching import after_redirect, with_max_age
from strew.mirrors.sources.http.signed_urls import resource_at
from strew.mirrors.sources.http.upstream import (
    Follows,
    read_body,
    unreadable,
    url_from,
    without_secrets,
)
from strew.mirrors.sources.reading.description import (
    NOTHING_KNOWN,
    RESOURCE,
    Description,
    Expected,
    value_of,
)
from strew.mirrors.sources.reading.retries import BRIEF, BUSY, RATE_LIMIT, Patience, SourceRefused
from strew.mirrors.sources.reading.source import (
    Endpoint,
    OneRequest,
    Source,
    SourceAnswer,
    Unchanged,
)
from strew.mirrors.sources.reading.stored_first import FindStored, StoredFirst
from strew.net.payload.window import SourceWindows
from strew.regexes import regex

DESCRIBING = (
    hdrs.AGE,
    hdrs.CACHE_CONTROL,
    hdrs.CONTENT_TYPE,
    hdrs.CONTENT_ENCODING,
    hdrs.CONTENT_DISPOSITION,
    hdrs.CONTENT_LANGUAGE,
    hdrs.DATE,
    hdrs.ETAG,
    hdrs.EXPIRES,
    hdrs.LAST_MODIFIED,
    hdrs.LINK,
    hdrs.VARY,
)
"""The headers of a Description."""

_DESCRIBING = frozenset(name.lower() for name in DESCRIBING)

CONTENT_BASE = "Content-Base"
"""A header that a Description gets for a page of links: the URL to which redirects have led,
without its query."""

ERROR_CODE, REPO_COMMIT = "X-Error-Code", "X-Repo-Commit"

REFUSING = (
    *(ERROR_CODE, ERROR_MESSAGE, REPO_COMMIT),
    *(hdrs.RETRY_AFTER, RATE_LIMIT, "RateLimit-Policy"),
)
"""The headers of a refusal that clients get. The first three are those of a Hugging Face hub."""

REASON_CHARS_MAX = 200

REPLY_WITHIN_S = 1.0
"""The timeout for the body of an error. A program waits meanwhile, perhaps for several tries."""

SECRET_CHARS_MIN = 8
"""The minimum length of a secret. A shorter text, such as v=1, is no secret, and may be in any
header by chance."""

_WHOLE = (200, 203)
_PARTIAL = (206, 304)

_WITHOUT_HEAD = frozenset((400, 401, 403, 404, 405, 501))
"""How servers answer a HEAD if they know only GET, or redirect to a link that is signed for it."""

_PAGE = regex(r"text/html|[^;]*\+(html|json)", re.IGNORECASE)
_RANGE = regex(r"bytes[ =]([0-9]{1,18})-([0-9]{1,18})/([0-9]{1,18})", re.ASCII | re.IGNORECASE)
_CONTROL = regex(r"[\x00-\x08\x0a-\x1f\x7f-\x9f\udc80-\udcff]")
_NEXT = regex(r'<([^<>]+)>\s*;\s*rel="?next\b')
_SHA256 = regex(r"\bsha-256=:?([A-Za-z0-9+/]{43}=)", re.ASCII | re.IGNORECASE)


class Opener(Protocol):
    """Makes requests, and is told how much content they brought; see upstream.Upstream."""

    @property
    def on_bytes(self) -> Callable[[int], None]: ...

    @property
    def windows(self) -> SourceWindows: ...

    def open(
        self, url: URL, headers: Mapping[str, str], *, method: str = ..., follows: Follows = ...
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]: ...


@dataclass(frozen=True, slots=True)
class Location:
    """Where a content is, and what is known of it. `url` and `token` are for the source alone.

    A `fixed` content never changes. `part_of` names the repository or the address for people.
    `known` is the only version that may be read. `identity` replaces the URL in `key`. A content
    with a digest is not read from the source if `find_stored` finds it under `file_keys`.

    `patience` is for the first answer of the source, if programs have another way to it. A
    content that `is_for_runtimes` goes to programs that wait for minutes without a byte, and that
    compare its digest themselves. The reading ends with ProtocolError beyond `bytes_max`.

    `headers` are sent with each request, and select one of the contents of the URL. If it
    `is_mirrored`, programs are to get the source's other headers and its errors too."""

    upstream: Opener
    url: URL = field(repr=False)
    part_of: str = ""
    fixed: bool = False
    expected: Expected = NOTHING_KNOWN
    token: str = field(default="", repr=False)
    known: Description | None = None
    identity: str = field(default="", repr=False)
    file_keys: tuple[str, ...] = ()
    find_stored: FindStored | None = field(default=None, repr=False)
    patience: Patience | None = None
    is_for_runtimes: bool = False
    bytes_max: int | None = None
    headers: Mapping[str, str] = field(default_factory=dict, repr=False, hash=False)
    is_mirrored: bool = False
    renew_token: Callable[[], Awaitable[str]] | None = field(default=None, compare=False)
    """Gives the token anew after the source has refused it."""

    @property
    def key(self) -> str:
        """Names the content in the fleet. Whoever was given this location may read what is stored
        under its key."""
        return hashlib.sha256(f"{self.identity or self.url}{self.variant}".encode()).hexdigest()

    @property
    def variant(self) -> str:
        """Tells the contents of one URL apart; empty for the one that no header selects."""
        return "".join(f"\n{name}: {text}" for name, text in self.headers.items())

    def source(
        self, known: Description | None = None, one_request: OneRequest | None = None
    ) -> Source:
        """A reader of the content; with `known`, of that version."""
        endpoint: Endpoint = _Web(self)
        if self.find_stored is not None and self.expected.digest:
            description = Description("", self.expected.size_bytes, {})
            keys = (*self.file_keys, self.key)
            endpoint = StoredFirst(endpoint, self.find_stored, keys, description)
        return Source(
            endpoint,
            self.upstream.on_bytes,
            expected=self.expected,
            known=known or self.known,
            bytes_max=self.bytes_max,
            one_request=one_request,
        )

    async def first_answer(self) -> Description:
        """Describe the content for a program that waits, with a GET of one byte: a URL is signed
        for one method. Raises StrewError if the source refuses or does not answer."""
        async with aclosing(self.source()) as source:
            return await source.describe(first_bytes=1, patience=BRIEF)

    async def head(self) -> Description:
        """Describe the content without reading it. Raises what `first_answer` raises."""
        return await _Web(self).head() or await self.first_answer()


class _Web:
    """A content at a URL, as a source.Endpoint."""

    def __init__(self, location: Location) -> None:
        self._upstream = location.upstream
        self._url = location.url
        self._credentials = bearer(location.token)
        self._renew_token = location.renew_token
        self._selecting = location.headers
        self._is_mirrored = location.is_mirrored
        self._keeps_replies = location.is_mirrored and location.known is None
        """Whether refusals keep the source's own answer. Programs with different signatures share
        the reading of a known version."""
        self._target: URL | None = None
        """Where the last redirect led. Later ranges go there: hubs count every redirect as a
        request, and an address such as /latest may move."""
        self._redirects: dict[URL, dict[str, str]] = {}
        """The headers of the redirects that have led there."""
        self._renewing = asyncio.Lock()

    @property
    def name(self) -> str:
        return self._url.host or ""

    async def get(self, first: int, end: int | None) -> SourceAnswer:
        answer = await self._get(_range(first, end))
        assert isinstance(answer, SourceAnswer)
        return answer

    async def head(self) -> Description | None:
        """The answer to a HEAD; None if a GET may get a better one."""
        async with AsyncExitStack() as stack:
            response = await self._response(stack, {}, hdrs.METH_HEAD)
            if response.status in _WITHOUT_HEAD:
                return None
            if response.status not in _WHOLE:
                raise await self._refusal(response)
            return self._described(response, response.content_length)

    async def get_if_changed(
        self, earlier: Description, end: int | None
    ) -> SourceAnswer | Unchanged:
        headers = _range(0, end)
        if earlier.etag and earlier.validator:
            answer = await self._get(headers | {hdrs.IF_NONE_MATCH: earlier.etag})
            if isinstance(answer, SourceAnswer) or answer.description.resource == earlier.resource:
                return answer
        elif earlier.has_validator:
            # If-Modified-Since would miss an older file that was put back.
            async with AsyncExitStack() as stack:
                head = await self._response(stack, {}, hdrs.METH_HEAD)
                found = self._described(head, head.content_length)
                if head.status in _WHOLE and earlier.has_same_bytes(found):
                    return Unchanged(found)
        return await self._get(headers)

    async def _get(self, headers: dict[str, str]) -> SourceAnswer | Unchanged:
        """The answer to a GET, which is Unchanged only if the headers have a condition."""
        async with AsyncExitStack() as stack:
            response = await self._response(stack, headers, hdrs.METH_GET)
            condition = headers.get(hdrs.IF_NONE_MATCH, "").removeprefix("W/")
            if response.status == 304 and condition:
                if response.headers.get(hdrs.ETAG, condition).removeprefix("W/") == condition:
                    return Unchanged(self._described(response, None))
            elif response.status in _WHOLE:
                return self._answer(stack, response, None, response.content_length)
            elif response.status not in (206, 416) or hdrs.RANGE not in headers:
                raise await self._refusal(response)
            found = _RANGE.fullmatch(response.headers.get(hdrs.CONTENT_RANGE, ""))
            if response.status == 206 and found is not None:
                first, last, size_bytes = map(int, found.groups())
                is_as_long = response.content_length in (None, last + 1 - first)
                if first <= last < size_bytes and is_as_long:
                    return self._answer(stack, response, (first, last + 1), size_bytes)
        # The content is empty or shorter now, or the answer does not say what it has.
        return await self._get({})

    async def _refusal(self, response: aiohttp.ClientResponse) -> SourceRefused:
        """The error for an answer without the content. It lacks the reply if that is too long, too
        slow, or not valid for any request of a program."""
        wants_login = response.status in (401, 403)  # a redirect may have led to another host
        refusal = refusal_in(response, (response.url.host or "") if wants_login else self.name)
        if self._keeps_replies and 200 < response.status < 600 and response.status not in _PARTIAL:
            with suppress(StrewError, TimeoutError):
                async with asyncio.timeout(REPLY_WITHIN_S):
                    body = await read_body(pieces_of(response), REPLY_BYTES_MAX)
                headers = passing.limited(passed_in(response.headers))
                refusal.reply = SourceReply(response.status, headers, body)
                refusal.is_reply_secret = bool(self._secrets(response))
        return refusal

    def _secrets(self, response: aiohttp.ClientResponse) -> list[str]:
        """The parts of a request that an answer may quote, and other nodes must not get to know."""
        pairs = f"{self._url.raw_query_string}&{response.url.raw_query_string}".split("&")
        public = without_secrets(self._selecting)
        selecting = (text for name, text in self._selecting.items() if name not in public)
        return [text for text in (*pairs, *selecting) if len(text) >= SECRET_CHARS_MIN]

    def _answer(
        self,
        stack: AsyncExitStack,
        response: aiohttp.ClientResponse,
        span: tuple[int, int] | None,
        size_bytes: int | None,
    ) -> SourceAnswer:
        """An answer that stays open."""
        self._target = response.url if response.url != self._url else None
        is_chunked = "chunked" in response.headers.get(hdrs.TRANSFER_ENCODING, "").lower()
        has_framing = is_chunked or response.content_length is not None
        description = self._described(response, size_bytes)
        transport = response.connection.transport if response.connection is not None else None
        sock = transport.get_extra_info("socket") if transport is not None else None
        body = self._body(response, stack.enter_context(self._upstream.windows.reading(sock)))
        return SourceAnswer(description, span, body, stack.pop_all().aclose, has_framing)

    def _described(self, response: aiohttp.ClientResponse, size_bytes: int | None) -> Description:
        headers = reduce(after_redirect, self._redirects.values(), _describing(response))
        is_page = response.status == 304 or _PAGE.match(headers.get(hdrs.CONTENT_TYPE, ""))
        if self._selecting and is_page:
            headers[CONTENT_BASE] = str(response.url.with_query(None))
        if self._is_mirrored:
            headers[passing.PASSED] = passing.packed(_others_in(response, self._secrets(response)))
        if resource := resource_at(response.url, self._url):
            headers[RESOURCE] = resource
        return Description.from_answer(size_bytes, headers, _digest_in(response))

    def _follows(self, redirect: aiohttp.ClientResponse, _target: URL) -> bool:
        if redirect.url == self._url:
            self._redirects.clear()
        self._redirects[redirect.url] = _describing(redirect)
        return True

    async def _body(
        self, response: aiohttp.ClientResponse, count: Callable[[int], None]
    ) -> AsyncIterator[bytes]:
        while piece := await _next_piece(response):
            count(len(piece))
            yield piece

    async def _response(
        self, stack: AsyncExitStack, headers: dict[str, str], method: str
    ) -> aiohttp.ClientResponse:
        """The response to one request; `stack` closes it."""

        async def request(url: URL, credentials: dict[str, str]) -> aiohttp.ClientResponse:
            sent = {**self._selecting, **headers, **credentials}
            if url.origin() != self._url.origin():
                sent = without_secrets(sent)
            opening = self._upstream.open(url, sent, method=method, follows=self._follows)
            return await stack.enter_async_context(opening)

        for may_renew in (True, False):
            if (target := self._target) is None:
                break
            try:
                is_own = target.origin() == self._url.origin()
                response = await request(target, self._credentials)
            except BaseException:
                self._target = None
                raise
            if response.status < 400 or response.status in BUSY:
                return response
            if may_renew and not is_own and hdrs.RANGE in headers and response.status != 416:
                await self._renew(target)
            else:
                self._target = None
        response = await request(self._url, shown := self._credentials)
        if response.status == 401 and shown and self._renew_token is not None:
            self._credentials = bearer(await self._renew_token())
            if self._credentials != shown:
                response = await request(self._url, self._credentials)
        # An outdated token must not hide public files.
        if response.status == 401 and self._credentials:
            without = await request(self._url, {})
            if without.status < 400:
                self._credentials = {}
                return without
        return response

    async def _renew(self, refused: URL) -> None:
        """Replace a link that has expired, or was signed for another range, once for all ranges
        that it has refused. The request has no range, as Hugging Face would sign the new link for
        that one alone (huggingface/xet-core, issue 897). Raises SourceRefused if the source is
        busy."""
        origin = self._url.origin()
        async with self._renewing:
            if self._target != refused:
                return
            opening = self._upstream.open(
                self._url,
                {**self._selecting, **self._credentials},
                follows=lambda _, to: to.origin() == origin,
            )
            async with opening as response:
                if response.status in BUSY:
                    raise refusal_in(response, self.name)
                self._target = redirect_in(response)


def bearer(token: str) -> dict[str, str]:
    """The header that shows a token; none without one."""
    return {hdrs.AUTHORIZATION: f"Bearer {token}"} if token else {}


async def pieces_of(response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
    """The body of a response. Raises UnavailableError if it breaks off."""
    while piece := await _next_piece(response):
        yield piece


async def _next_piece(response: aiohttp.ClientResponse) -> bytes:
    try:
        return await response.content.readany()
    except (aiohttp.ClientError, OSError) as error:
        raise unreadable(response.url.host or "", error) from None
    except RuntimeError:  # aiohttp's error if this process has closed the connection
        raise UnavailableError("this process stops", hint="try again") from None


def redirect_in(response: aiohttp.ClientResponse) -> URL | None:
    """Where a response redirects to, if it does. Raises ValueError if that is not a URL."""
    location = response.headers.get(hdrs.LOCATION)
    is_redirect = 300 <= response.status < 400
    return response.url.join(url_from(location)) if location and is_redirect else None


def next_query_in(link: str) -> str | None:
    """The query of the next page in a header Link; None on the last page."""
    found = _NEXT.search(_text(link))
    return found[1].partition("#")[0].partition("?")[2] if found is not None else None


def refusal_in(response: aiohttp.ClientResponse, name: str) -> SourceRefused:
    """The error for a response without the content, from the source of this name."""
    headers = headers_in(response.headers, REFUSING)
    reason = f"{name} answered {response.status}"
    if message := headers.get(ERROR_MESSAGE):
        reason += f" ({message[:REASON_CHARS_MAX]!a})"
    return SourceRefused(response.status if 400 <= response.status < 600 else 502, reason, headers)


def _range(first: int, end: int | None) -> dict[str, str]:
    if not first and end is None:
        return {}
    return {hdrs.RANGE: f"bytes={first}-{'' if end is None else end - 1}"}


def _describing(response: aiohttp.ClientResponse) -> dict[str, str]:
    headers = headers_in(response.headers, DESCRIBING)
    headers.setdefault(str(hdrs.DATE), formatdate(usegmt=True))
    if hdrs.EXPIRES in response.headers:
        headers.setdefault(str(hdrs.EXPIRES), "0")  # an empty one is invalid too
    return with_max_age(headers)


def _others_in(response: aiohttp.ClientResponse, secrets: list[str]) -> dict[str, str]:
    """What programs get of an answer with content, besides DESCRIBING."""
    is_whole = response.status in _WHOLE
    others = {
        name: text
        for name, text in passed_in(response.headers).items()
        if name.lower() not in _DESCRIBING
        and (is_whole or not passing.OF_ONE_BODY.fullmatch(name))
        and not any(secret in text for secret in secrets)
    }
    return others | ({passing.STATUS: "203"} if response.status == 203 else {})


def passed_in(headers: Mapping[str, str]) -> dict[str, str]:
    """All headers of another machine that a program may get, in the form of `headers_in`."""
    return {name: _text(text) for name, text in passing.passable(headers).items()}


def headers_in(headers: Mapping[str, str], names: Iterable[str]) -> dict[str, str]:
    """These headers of another machine, in a form that can be stored and sent again."""
    return {str(name): _text(value) for name in names if (value := value_of(headers, name))}


def _text(value: str) -> str:
    """Write control characters as %XX, and also bytes that are not UTF-8, which aiohttp cannot
    send."""
    return _CONTROL.sub(lambda found: quote(found[0], errors="surrogateescape"), value)


def _digest_in(response: aiohttp.ClientResponse) -> str:
    """The SHA-256 of the whole content, if the source names it (RFC 9530, and RFC 3230 before)."""
    for name in ("Repr-Digest", "Digest"):
        found = _SHA256.search(response.headers.get(name, ""))
        if found is not None:
            return base64.b64decode(found[1]).hex()
    return ""
