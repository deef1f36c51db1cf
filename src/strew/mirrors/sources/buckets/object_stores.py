"""The requests to one bucket: for the facts of an object, for its bytes, and for a list of keys.

A key is any text, and is never tidied. A method returns only what the store has definitely
answered. Every other answer raises an error with the store's own words."""

from __future__ import annotations

import re
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from functools import partial
from typing import NamedTuple
from urllib.parse import quote, urlencode
from xml.etree import ElementTree

import aiohttp
from aiohttp import hdrs
from yarl import URL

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
from strew.logs import Logger
from strew.mirrors.sources.buckets.object_lists import (
    Listed,
    described,
    http_time,
    page_of_azure,
    page_of_s3,
)
from strew.mirrors.sources.buckets.store_client import StoreClient
from strew.mirrors.sources.clouds.cloud import BucketAccess, in_brackets
from strew.mirrors.sources.clouds.credentials import Credentials
from strew.mirrors.sources.http.upstream import Allowed, read_body
from strew.mirrors.sources.http.web import headers_in, pieces_of
from strew.mirrors.sources.reading.checksums import checksum_in
from strew.mirrors.sources.reading.retries import BUSY, GONE, LONG, Patience, SourceRefused, retried
from strew.mirrors.sources.reading.source import SourceAnswer
from strew.regexes import regex
from strew.tasks import in_thread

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

_RANGE = regex(r"bytes ([0-9]{1,18})-([0-9]{1,18})/([0-9]{1,18})")
_OF_STORES = ("x-amz-", "x-goog-", "x-guploader-", "x-ms-")
_MD5 = regex("[0-9a-fA-F]{32}")
_FOLDER_TYPES = ("application/x-directory", "httpd/unix-directory")
_ARCHIVED = {
    "InvalidObjectState": "restore it first: aws s3api restore-object",
    "BlobArchived": "restore it first: az storage blob set-tier",
}
_BAD_TOKEN = ("ExpiredToken", "InvalidToken", "TokenRefreshRequired")
_VERSIONS = {
    "s3": ("x-amz-version-id", "versionId"),
    "gs": ("x-goog-generation", "generation"),
    "az": ("x-ms-version-id", "versionid"),
}
"""The header that names the version of an object, and the parameter that asks for it."""

_log = Logger(__name__)


class _Said(NamedTuple):
    code: str
    words: str = ""
    region: str = ""


class _InvalidRequest(SourceRefused):
    """The store does not take a request, and waiting cannot change that."""

    def for_command(self) -> StrewError:
        if self.status in GONE:
            return super().for_command()
        return ConfigurationError(
            self.message, hint=self.hint or "check the settings for that store"
        )


class ObjectStore:
    """One bucket. `head` and `pages` retry while the store is busy. All methods raise DeniedError,
    NotFoundError, SourceRefused or another StrewError."""

    def __init__(self, access: BucketAccess, client: StoreClient, allowed: Allowed) -> None:
        access.check(allowed)
        self.access = access
        self._client = client
        self._allowed = allowed
        self._credentials = Credentials(access.log_in, access.credentials_hint)
        self._may_relocate = self._asks_for_versions = True

    async def log_in(self) -> None:
        """Get the first credentials."""
        await retried(self._credentials.current, _FIRST_LOGIN)

    def address_of(self, key: str) -> str:
        """The address of an object, for messages."""
        return ascii(f"{self.access.scheme}://{self.access.bucket}/{key}"[:300])

    async def head(self, key: str) -> Listed | None:
        """The object with this key; None if the store says that there is none."""
        return await retried(partial(self.head_once, key), LONG)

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

    async def get(
        self, key: str, first: int, end: int | None, version: str = ""
    ) -> tuple[SourceAnswer, Callable[[], Listed]]:
        """Request a range of an object (see source.Endpoint), and give a reader of its facts."""
        headers: dict[str, str] = {}
        if first or end is not None:
            headers[hdrs.RANGE] = f"bytes={first}-{'' if end is None else end - 1}"
        async with AsyncExitStack() as stack:
            response = await self._of_version(stack, key, headers, version)
            self._require_object(response, key)
            span, size_bytes = None, _length_in(response)
            # Some servers, such as that of rclone, send a range with the status 200.
            if response.status == 206 or (headers and hdrs.CONTENT_RANGE in response.headers):
                found = _RANGE.fullmatch(response.headers.get(hdrs.CONTENT_RANGE, ""))
                if found is None:
                    raise self._invalid("read", key, "it does not say which range it has")
                span, size_bytes = (int(found[1]), int(found[2]) + 1), int(found[3])
                if response.content_length not in (None, span[1] - span[0]):
                    raise self._invalid("read", key, "its length is not that of its range")
            description = described(size_bytes, _etag_in(response))
            has_framing = (
                response.content_length is not None or hdrs.TRANSFER_ENCODING in response.headers
            )
            body = self._body(response, "read", key)
            facts = partial(self._facts_in, response, key, size_bytes or 0)
            return SourceAnswer(description, span, body, stack.pop_all().aclose, has_framing), facts

    async def head_once(self, key: str) -> Listed | None:
        """Like `head`, with one attempt."""
        async with AsyncExitStack() as stack:
            try:
                response = await self._as_stored(stack, hdrs.METH_HEAD, key, {})
            except NotFoundError:
                return None
        self._require_object(response, key)
        if (size_bytes := _length_in(response)) is None:
            raise self._invalid("read", key, "it has no length")
        return self._facts_in(response, key, size_bytes)

    async def first(self, prefix: str) -> Listed | None:
        """The first object whose key begins with `prefix`, as a list gives it."""
        async with aclosing(self.pages(prefix, keys=1)) as pages:
            async for page in pages:
                if page:
                    return page[0]
        return None

    def _facts_in(self, response: aiohttp.ClientResponse, key: str, size_bytes: int) -> Listed:
        headers, access = response.headers, self.access
        is_folder = (
            headers.get("x-ms-meta-hdi_isfolder", "").lower() == "true"
            or headers.get("x-ms-resource-type") == "directory"
            or (response.content_type in _FOLDER_TYPES and not size_bytes)
        )
        marks = ("x-ms-meta-is_symlink", "x-goog-meta-goog-reserved-file-is-symlink")
        is_link = any(headers.get(name, "").lower() == "true" for name in marks)
        version = headers.get(_VERSIONS[access.scheme][0], "")
        return Listed(
            *(key, size_bytes, _etag_in(response)),
            modified=http_time(headers.get(hdrs.LAST_MODIFIED, "")),
            is_folder=is_folder,
            version=version if version != "null" else "",
            link=headers.get("x-goog-meta-gcsfuse_symlink_target", "" if is_link else None),
            checksum=checksum_in(headers, access.scheme),
        )

    async def _page(self, prefix: str, keys: int, token: str) -> tuple[list[Listed], str]:
        """One page, and the token for the next. The token of the last page is empty."""
        query = {"list-type": "2", "max-keys": str(keys), "continuation-token": token}
        parse = page_of_s3
        if self.access.scheme == "s3":
            query["encoding-type"] = "url"  # XML cannot carry every character of a key
        elif self.access.scheme == "az":
            query = {"restype": "container", "comp": "list", "include": "metadata"}
            query |= {"maxresults": str(keys), "marker": token}
            parse = page_of_azure
        pairs = [pair for pair in (*query.items(), ("prefix", prefix)) if pair[1]]
        below = f"?{urlencode(pairs, quote_via=quote)}"
        async with self._open(hdrs.METH_GET, below, {}, "list", prefix) as response:
            body = await read_body(self._body(response, "list", prefix), PAGE_BYTES_MAX)
        try:
            objects, token = await in_thread(parse, body)
        except (ElementTree.ParseError, ValueError, LookupError) as error:
            raise self._invalid("list", prefix, str(error)[:300]) from None
        if not all(found.key.startswith(prefix) for found in objects):
            raise self._invalid("list", prefix, "it has keys with another prefix")
        return objects, token

    async def _of_version(
        self, stack: AsyncExitStack, key: str, headers: Mapping[str, str], version: str
    ) -> aiohttp.ClientResponse:
        """The answer with a version of an object, or with the present one if that is gone or needs
        another permission. The caller compares its ETag."""
        request = partial(self._as_stored, stack, hdrs.METH_GET, key, headers)
        if not (version and self._asks_for_versions):
            return await request()
        try:
            return await request(f"?{_VERSIONS[self.access.scheme][1]}={quote(version, safe='')}")
        except (DeniedError, NotFoundError, _InvalidRequest) as refusal:
            response = await request()
            if self._asks_for_versions and not isinstance(refusal, NotFoundError):
                self._asks_for_versions = False
                _log.info("objects are read by their ETags, not versions", reason=refusal.message)
            return response

    async def _as_stored(
        self,
        stack: AsyncExitStack,
        method: str,
        key: str,
        headers: Mapping[str, str],
        query: str = "",
    ) -> aiohttp.ClientResponse:
        """The answer with the bytes that are stored now. Google caches public objects. Google and
        R2 unpack an object that is stored with gzip unless the client accepts that. Other servers
        pack an answer if it does, so the S3 API is asked for gzip only after an unpacked answer."""
        request = partial(self._open, method, f"/{quote(key)}{query}", verb="read", key=key)
        if self.access.asks_for_checksums and hdrs.RANGE not in headers:
            headers = {**headers, "x-amz-checksum-mode": "ENABLED"}
        if self.access.scheme == "s3":
            response = await stack.enter_async_context(request(headers))
            if not _is_unpacked(response):
                return response
            await stack.aclose()
            accepting = {**headers, hdrs.ACCEPT_ENCODING: "gzip"}
            response = await stack.enter_async_context(request(accepting))
            if not _has_weak_etag(response):  # or the server has packed it
                return response
            await stack.aclose()
        elif self.access.scheme == "gs":
            accepting = {**headers, hdrs.ACCEPT_ENCODING: "gzip", hdrs.CACHE_CONTROL: "no-cache"}
            response = await stack.enter_async_context(request(accepting))
            is_cached = hdrs.AGE in response.headers and not query
            stored = response.headers.get("x-goog-stored-content-encoding")
            if not is_cached and response.headers.get(hdrs.CONTENT_ENCODING) in (None, stored):
                return response
            await stack.aclose()
            if is_cached:
                return await self._as_stored(
                    stack, method, key, headers, f"?fresh={secrets.token_hex(8)}"
                )
        return await stack.enter_async_context(request(headers))

    @asynccontextmanager
    async def _open(
        self, method: str, below: str, headers: Mapping[str, str], verb: str, key: str
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """The answer to a request for what is `below` the URL of the bucket, in its region.
        Raises the store's refusal unless it has content."""
        may_log_in = True
        async with AsyncExitStack() as stack:
            while True:
                sent = {**self.access.headers, **headers}
                url = URL(f"{self.access.url}{below}", encoded=True)
                url = url.with_path(url.raw_path, encoded=True, keep_query=True)  # at least "/"
                signer = await self._credentials.current()
                url = signer.sign(method, url, sent)
                try:
                    response = await stack.enter_async_context(self._client.open(method, url, sent))
                except UnavailableError as error:
                    message = f"{self._cannot(verb, key)}: {error.message}"
                    raise UnavailableError(message, hint=error.hint) from None
                if (status := response.status) in (200, 206):
                    break
                said = await _words_in(response)
                await stack.aclose()
                if status in _MAY_BE_ELSEWHERE and await self._relocate(said.region):
                    continue
                # the answer to a HEAD has no code
                is_refused = status in (401, 403) or (
                    status == 400 and said.code in ("", *_BAD_TOKEN)
                )
                if not (is_refused and may_log_in and await self._credentials.replace(signer)):
                    raise self._refusal(response, said, verb, key)
                may_log_in = False
            self._may_relocate = False
            yield response

    async def _relocate(self, region: str) -> bool:
        """Go on with `BucketAccess.relocated`: once, and only before any request has succeeded."""
        if not self._may_relocate or not (access := await in_thread(self.access.relocated, region)):
            return False
        access.check(self._allowed)
        self.access, self._may_relocate = access, False
        self._credentials = Credentials(access.log_in, access.credentials_hint)
        return True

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

    def _refusal(
        self, response: aiohttp.ClientResponse, said: _Said, verb: str, key: str
    ) -> StrewError:
        """The error for an answer without what was asked for."""
        status, (code, words, _) = response.status, said
        message = f"{self._cannot(verb, key)}: {response.url.host} answered {status}"
        message += in_brackets(code, words)
        if status in BUSY or code == "RequestTimeout":
            wait = headers_in(response.headers, (hdrs.RETRY_AFTER,))
            return SourceRefused(status if status in BUSY else 408, message, wait)
        if code in _ARCHIVED:
            return DeniedError(f"{message}: it is archived", hint=_ARCHIVED[code])
        if code == "RequestTimeTooSkewed":
            return DeniedError(message, hint="set the clock of the machine that reads the bucket")
        if status in (401, 403) or code in _BAD_TOKEN:
            return DeniedError(message, hint=self.access.credentials_hint)
        if status == 404:
            return NotFoundError(f"{message}: it is not there", hint="check the address")
        if status in (412, 416):
            return InputChangedError(f"{message}: it changed while it was read", hint="try again")
        if status in (301, 307) or code == "AuthorizationHeaderMalformed":
            hint = "the bucket may be in another region: set AWS_REGION for that process"
            return UsageError(message, hint=hint)
        if code == "UserProjectMissing":
            return DeniedError(message, hint="name the project in GOOGLE_CLOUD_QUOTA_PROJECT")
        if status == 501 and self.access.scheme == "gs":
            return ConfigurationError(message, hint="that server must offer Google's XML API")
        return _InvalidRequest(status if status >= 400 else 400, message)


async def _words_in(response: aiohttp.ClientResponse) -> _Said:
    """The code and the message of a refusal, without the queries of URLs, in which Azure has its
    secret. They only add to the status, so a body that cannot be read is no further error."""
    try:
        root = ElementTree.fromstring(await read_body(pieces_of(response), ERROR_BYTES_MAX))
    except (StrewError, ElementTree.ParseError, ValueError, LookupError):
        codes = headers_in(response.headers, ("x-ms-error-code", "x-minio-error-code"))
        return _Said(next(iter(codes.values()), ""))
    words = re.sub(r"\?\S+", "", root.findtext("{*}Message", ""))
    return _Said(root.findtext("{*}Code", ""), words, root.findtext("{*}Region", ""))


def _is_unpacked(response: aiohttp.ClientResponse) -> bool:
    """Whether a store may have unpacked an object. Google says so, and R2 weakens the ETag."""
    if hdrs.CONTENT_ENCODING in response.headers:
        return False
    is_packed = response.headers.get("x-goog-stored-content-encoding") == "gzip"
    lacks_length = response.method == hdrs.METH_HEAD and response.content_length is None
    return is_packed or lacks_length or _has_weak_etag(response)


def _has_weak_etag(response: aiohttp.ClientResponse) -> bool:
    return response.headers.get(hdrs.ETAG, "").startswith("W/")


def _length_in(response: aiohttp.ClientResponse) -> int | None:
    """The length of a whole object. Google sends one that is stored with gzip in chunks."""
    stored = response.headers.get("x-goog-stored-content-length", "")
    is_known = response.content_length is None and re.fullmatch("[0-9]{1,18}", stored)
    return int(stored) if is_known else response.content_length


def _etag_in(response: aiohttp.ClientResponse) -> str | None:
    return headers_in(response.headers, (hdrs.ETAG,)).get(hdrs.ETAG)
