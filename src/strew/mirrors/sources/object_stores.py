"""The requests to one bucket: for the facts of an object, for its bytes, and for a list of keys.

A key is any text, and is never tidied. A method returns only what the store has definitely
answered. Every other answer raises an error with the store's own words."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import UTC, datetime
from functools import partial
from typing import NamedTuple
from urllib.parse import quote, unquote, unquote_plus, urlencode
from xml.etree import ElementTree

import aiohttp
from aiohttp import hdrs
from yarl import URL

from strew import clocks
from strew.errors import (
    ConfigurationError,
    DeniedError,
    InputChangedError,
    NotFoundError,
    ProtocolError,
    StrewError,
    UnavailableError,
    UsageError,
)
from strew.mirrors.sources.cloud import ANONYMOUS, BucketAccess, RequestSigner, in_brackets
from strew.mirrors.sources.description import Description, unix_s
from strew.mirrors.sources.retries import BUSY, LONG, Patience, SourceRefused, retried
from strew.mirrors.sources.source import SourceAnswer
from strew.mirrors.sources.store_client import StoreClient
from strew.mirrors.sources.upstream import Allowed, read_body
from strew.mirrors.sources.web import headers_in, pieces_of
from strew.tasks import in_thread

CREDENTIALS_WITHIN_S = 60.0

PAGE_KEYS = 1000
PAGE_BYTES_MAX = 32 << 20
PAGES_MAX = 100_000
"""The most pages of one list. A store may send pages with few keys, or with none."""

ERROR_BYTES_MAX = 64 << 10

_FIRST_LOGIN = Patience(2, 0.0)
"""The retries of the first login. A machine outside the cloud should soon say that it has no
credentials."""

_MAY_BE_ELSEWHERE = (301, 307, 400)
"""What S3 answers in the wrong region."""

_RANGE = re.compile(r"bytes ([0-9]{1,18})-([0-9]{1,18})/([0-9]{1,18})")
_OF_STORES = ("x-amz-", "x-goog-", "x-guploader-", "x-ms-")
_MD5 = re.compile("[0-9a-fA-F]{32}")
_FOLDER_TYPES = ("application/x-directory", "httpd/unix-directory")
_ARCHIVED = {
    "InvalidObjectState": "restore it first: aws s3api restore-object",
    "BlobArchived": "restore it first: az storage blob set-tier",
}


class Listed(NamedTuple):
    """An object. One that `is_folder` has an attribute that says so."""

    key: str
    size_bytes: int
    etag: str | None
    modified: datetime | None
    is_folder: bool = False

    @property
    def description(self) -> Description:
        return _described(self.size_bytes, self.etag)


class ObjectStore:
    """One bucket. `head` and `pages` retry while the store is busy. All methods raise DeniedError,
    NotFoundError, SourceRefused or another StrewError."""

    def __init__(self, access: BucketAccess, client: StoreClient, allowed: Allowed) -> None:
        access.check(allowed)
        self.access = access
        self._client = client
        self._allowed = allowed
        self._signer, self._signer_until_s = ANONYMOUS, float("-inf")
        self._logging_in = asyncio.Lock()
        self._may_relocate = True

    async def log_in(self) -> None:
        """Get the first credentials."""
        await retried(self._current_signer, _FIRST_LOGIN)

    def address_of(self, key: str) -> str:
        """The address of an object, for messages."""
        return ascii(f"{self.access.scheme}://{self.access.bucket}/{key}"[:300])

    async def head(self, key: str) -> Listed | None:
        """The object with this key; None if the store says that there is none."""
        return await retried(partial(self._head, key), LONG)

    async def pages(self, prefix: str, keys: int = 0) -> AsyncGenerator[list[Listed], None]:
        """All objects whose keys begin with `prefix`, with up to `keys` or PAGE_KEYS on a page."""
        token, seen, keys = "", set(), keys or PAGE_KEYS
        for _ in range(PAGES_MAX):
            objects, token = await retried(partial(self._page, prefix, keys, token), LONG)
            yield objects
            if not token:
                return
            if hash(token) in seen:
                break
            seen.add(hash(token))
        raise ProtocolError(f"the list of {self.address_of(prefix)} does not end")

    async def get(self, key: str, first: int, end: int | None) -> SourceAnswer:
        """Request a range of an object; see source.Endpoint."""
        headers: dict[str, str] = {}
        if first or end is not None:
            headers[hdrs.RANGE] = f"bytes={first}-{'' if end is None else end - 1}"
        async with AsyncExitStack() as stack:
            response = await self._as_stored(stack, hdrs.METH_GET, key, headers)
            if response.status not in (200, 206):
                raise await self._refusal(response, "read", key)
            self._require_object(response, key)
            span, size_bytes = None, response.content_length
            # Some servers, such as that of rclone, send a range with the status 200.
            if response.status == 206 or (headers and hdrs.CONTENT_RANGE in response.headers):
                found = _RANGE.fullmatch(response.headers.get(hdrs.CONTENT_RANGE, ""))
                if found is None:
                    raise self._invalid("read", key, "it does not say which range it has")
                span, size_bytes = (int(found[1]), int(found[2]) + 1), int(found[3])
                if response.content_length not in (None, span[1] - span[0]):
                    raise self._invalid("read", key, "its length is not that of its range")
            description = _described(size_bytes, _etag_in(response))
            has_framing = (
                response.content_length is not None or hdrs.TRANSFER_ENCODING in response.headers
            )
            body = self._body(response, "read", key)
            return SourceAnswer(description, span, body, stack.pop_all().aclose, has_framing)

    async def _head(self, key: str) -> Listed | None:
        async with AsyncExitStack() as stack:
            response = await self._as_stored(stack, hdrs.METH_HEAD, key, {})
            if response.status == 404:
                return None
            if response.status != 200:
                raise await self._refusal(response, "read", key)
        self._require_object(response, key)
        if response.content_length is None:
            raise self._invalid("read", key, "it has no length")
        headers = response.headers
        is_folder = (
            headers.get("x-ms-meta-hdi_isfolder", "").lower() == "true"
            or headers.get("x-ms-resource-type") == "directory"
            or (response.content_type in _FOLDER_TYPES and not response.content_length)
        )
        modified = _http_time(headers.get(hdrs.LAST_MODIFIED, ""))
        return Listed(key, response.content_length, _etag_in(response), modified, is_folder)

    async def _page(self, prefix: str, keys: int, token: str) -> tuple[list[Listed], str]:
        """One page, and the token for the next. The token of the last page is empty."""
        query = {"list-type": "2", "max-keys": str(keys), "continuation-token": token}
        parse = _page_of_s3
        if self.access.scheme == "s3":
            query["encoding-type"] = "url"  # XML cannot carry every character of a key
        elif self.access.scheme == "az":
            query = {"restype": "container", "comp": "list", "include": "metadata"}
            query |= {"maxresults": str(keys), "marker": token}
            parse = _page_of_azure
        pairs = [pair for pair in (*query.items(), ("prefix", prefix)) if pair[1]]
        below = f"?{urlencode(pairs, quote_via=quote)}"
        async with self._open(hdrs.METH_GET, below, {}, "list", prefix) as response:
            if response.status != 200:
                raise await self._refusal(response, "list", prefix)
            body = await read_body(self._body(response, "list", prefix), PAGE_BYTES_MAX)
        try:
            objects, token = await in_thread(parse, body)
        except (ElementTree.ParseError, ValueError, LookupError) as error:
            raise self._invalid("list", prefix, str(error)[:300]) from None
        if not all(found.key.startswith(prefix) for found in objects):
            raise self._invalid("list", prefix, "it has keys with another prefix")
        return objects, token

    async def _as_stored(
        self, stack: AsyncExitStack, method: str, key: str, headers: Mapping[str, str]
    ) -> aiohttp.ClientResponse:
        """The answer with the bytes that were stored. Google unpacks an object that is stored with
        gzip unless the client accepts that. Other servers pack an answer if it does."""
        request = partial(self._open, method, f"/{quote(key)}", verb="read", key=key)
        if self.access.scheme == "gs":
            accepting = {**headers, hdrs.ACCEPT_ENCODING: "gzip"}
            response = await stack.enter_async_context(request(accepting))
            stored = response.headers.get("x-goog-stored-content-encoding")
            if response.headers.get(hdrs.CONTENT_ENCODING) in (None, stored):
                return response
            await stack.aclose()
        return await stack.enter_async_context(request(headers))

    @asynccontextmanager
    async def _open(
        self, method: str, below: str, headers: Mapping[str, str], verb: str, key: str
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """The answer to a request for what is `below` the URL of the bucket, in its region."""
        async with AsyncExitStack() as stack:
            while True:
                sent = {**self.access.headers, **headers}
                url = URL(f"{self.access.url}{below}", encoded=True)
                url = url.with_path(url.raw_path, encoded=True, keep_query=True)  # at least "/"
                url = (await self._current_signer()).sign(method, url, sent)
                try:
                    response = await stack.enter_async_context(self._client.open(method, url, sent))
                except UnavailableError as error:
                    message = f"{self._cannot(verb, key)}: {error.message}"
                    raise UnavailableError(message, hint=error.hint) from None
                if response.status not in _MAY_BE_ELSEWHERE or not await self._relocate():
                    break
                await stack.aclose()
            self._may_relocate &= response.status in BUSY
            yield response

    async def _relocate(self) -> bool:
        """Go to the region of the bucket, if it is another. Only the first answer leads here."""
        may_relocate, self._may_relocate = self._may_relocate, False
        if not may_relocate or (access := await in_thread(self.access.relocated)) is None:
            return False
        access.check(self._allowed)
        self.access, self._signer_until_s = access, float("-inf")
        return True

    async def _current_signer(self) -> RequestSigner:
        async with self._logging_in:
            if (now_s := clocks.monotonic_s()) >= self._signer_until_s:
                self._signer = await self._new_signer()
                self._signer_until_s = now_s + self._signer.lasts_s
            return self._signer

    async def _new_signer(self) -> RequestSigner:
        hint = self.access.credentials_hint
        try:
            async with asyncio.timeout(CREDENTIALS_WITHIN_S):
                return await self.access.log_in(self._client)
        except TimeoutError:
            raise ConfigurationError(
                f"that machine has got no credentials within {CREDENTIALS_WITHIN_S:.0f} s",
                hint=hint,
            ) from None
        except (DeniedError, UnavailableError) as error:
            message = f"that machine has got no credentials: {error.message}"
            raise type(error)(message, hint=hint) from None

    async def _body(
        self, response: aiohttp.ClientResponse, verb: str, key: str
    ) -> AsyncIterator[bytes]:
        try:
            async for piece in pieces_of(response):
                yield piece
        except UnavailableError as error:
            raise UnavailableError(
                f"{self._cannot(verb, key)}: the answer broke off: {error.message}", hint=error.hint
            ) from None

    def _require_object(self, response: aiohttp.ClientResponse, key: str) -> None:
        """Raises UnavailableError unless an answer is the store's. A proxy may answer every request
        with a page of its own, which has an ETag too if a web server reads it from a file."""
        etag = _etag_in(response)
        if any(name.lower().startswith(_OF_STORES) for name in response.headers):
            return
        if not etag or (response.content_type == "text/html" and not _MD5.search(etag)):
            reason = f"it is {response.content_type!a} without the headers of an object store"
            error = self._invalid("read", key, reason)
            raise UnavailableError(error.message, hint="perhaps a proxy has answered instead")

    def _cannot(self, verb: str, key: str) -> str:
        return f"cannot {verb} {self.address_of(key)}"

    def _invalid(self, verb: str, key: str, reason: str) -> UnavailableError:
        host = self.access.endpoint.host
        return UnavailableError(
            f"{self._cannot(verb, key)}: the answer of {host} is not valid: {reason}"
        )

    async def _refusal(self, response: aiohttp.ClientResponse, verb: str, key: str) -> StrewError:
        """The error for an answer without what was asked for."""
        status, (code, words) = response.status, await _words_in(response)
        message = f"{self._cannot(verb, key)}: {response.url.host} answered {status}"
        message += in_brackets(code, words)
        if status in BUSY or code == "RequestTimeout":
            wait = headers_in(response.headers, (hdrs.RETRY_AFTER,))
            return SourceRefused(status if status in BUSY else 408, message, wait)
        if code in _ARCHIVED:
            return DeniedError(f"{message}: it is archived", hint=_ARCHIVED[code])
        if code == "RequestTimeTooSkewed":
            return DeniedError(message, hint="set the clock of the machine that reads the bucket")
        if status in (401, 403) or code in ("ExpiredToken", "InvalidToken"):
            return DeniedError(message, hint=self.access.credentials_hint)
        if status == 404:
            return NotFoundError(f"{message}: it is not there", hint="check the address")
        if status in (412, 416):
            return InputChangedError(f"{message}: it changed while it was read", hint="try again")
        if status in (301, 307) or code == "AuthorizationHeaderMalformed":
            hint = "the bucket may be in another region: set AWS_REGION for that process"
            return UsageError(message, hint=hint)
        return SourceRefused(status if status >= 400 else 400, message)


async def _words_in(response: aiohttp.ClientResponse) -> tuple[str, str]:
    """The code and the message of a refusal, without the queries of URLs, in which Azure has its
    secret. They only add to the status, so a body that cannot be read is no further error."""
    try:
        root = ElementTree.fromstring(await read_body(pieces_of(response), ERROR_BYTES_MAX))
    except (StrewError, ElementTree.ParseError, ValueError, LookupError):
        codes = headers_in(response.headers, ("x-ms-error-code", "x-minio-error-code"))
        return next(iter(codes.values()), ""), ""
    return root.findtext("{*}Code", ""), re.sub(r"\?\S+", "", root.findtext("{*}Message", ""))


def _etag_in(response: aiohttp.ClientResponse) -> str | None:
    return headers_in(response.headers, (hdrs.ETAG,)).get(hdrs.ETAG)


def _described(size_bytes: int | None, etag: str | None) -> Description:
    """Describe an object by its size and ETag, without the time, which lists and objects give with
    different precision."""
    bare = (etag or "").strip('"')
    return Description.from_answer(size_bytes, {hdrs.ETAG: f'"{bare}"'} if bare else {})


def _http_time(text: str) -> datetime | None:
    moment_s = unix_s(text)
    return None if moment_s is None else datetime.fromtimestamp(moment_s, UTC)


# --- lists; each function raises ValueError or ParseError unless it has a whole page -------------


def _root_of(body: bytes, name: str) -> ElementTree.Element:
    root = ElementTree.fromstring(body)
    if root.tag.rpartition("}")[2] != name:
        said = in_brackets(root.findtext("{*}Code", ""), root.findtext("{*}Message", ""))
        raise ValueError(f"it is no list of objects{said}")
    return root


def _text_in(element: ElementTree.Element, name: str) -> str:
    if not (text := element.findtext(f"{{*}}{name}")):
        raise ValueError(f"an object has no {name}")
    return text


def _size_in(element: ElementTree.Element, name: str) -> int:
    if not re.fullmatch("[0-9]{1,18}", text := _text_in(element, name).strip()):
        raise ValueError(f"{text[:50]!a} is no size")
    return int(text)


def _page_of_s3(body: bytes) -> tuple[list[Listed], str]:
    root = _root_of(body, "ListBucketResult")
    is_encoded = root.findtext("{*}EncodingType") == "url"
    objects = []
    for row in root.iterfind("{*}Contents"):
        key, time = _text_in(row, "Key"), row.findtext("{*}LastModified")
        key = unquote_plus(key, errors="surrogateescape") if is_encoded else key
        modified = datetime.fromisoformat(time) if time else None
        objects.append(Listed(key, _size_in(row, "Size"), row.findtext("{*}ETag"), modified))
    token = root.findtext("{*}NextContinuationToken", "")
    if not token and root.findtext("{*}IsTruncated", "").strip().lower() == "true":
        raise ValueError("it is a part of the list, and has no NextContinuationToken")
    return objects, token


def _page_of_azure(body: bytes) -> tuple[list[Listed], str]:
    root = _root_of(body, "EnumerationResults")
    objects = []
    for row in root.iterfind("Blobs/Blob"):
        key, facts = _text_in(row, "Name"), row.find("Properties")
        if facts is None:
            raise ValueError("an object has no Properties")
        if row.find("Name[@Encoded='true']") is not None:
            key = unquote(key, errors="surrogateescape")
        metadata = {one.tag.lower(): (one.text or "").lower() for one in row.iterfind("Metadata/*")}
        is_folder = (
            facts.findtext("ResourceType") == "directory" or metadata.get("hdi_isfolder") == "true"
        )
        size_bytes, etag = _size_in(facts, "Content-Length"), facts.findtext("Etag")
        modified = _http_time(facts.findtext("Last-Modified", ""))
        objects.append(Listed(key, size_bytes, etag, modified, is_folder))
    return objects, root.findtext("NextMarker", "")
