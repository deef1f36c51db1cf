"""How this machine reaches a bucket. `aws`, `gcs` and `azure` find that out for their clouds."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Literal, NamedTuple
from urllib.parse import urlencode

import msgspec
from aiohttp import hdrs
from yarl import URL

from strew import clocks
from strew.errors import ConfigurationError, DeniedError, UnavailableError
from strew.mirrors.sources.retries import BUSY
from strew.mirrors.sources.store_client import StoreClient
from strew.mirrors.sources.upstream import Allowed, read_body
from strew.mirrors.sources.web import REASON_CHARS_MAX, bearer, pieces_of

TOKEN_BYTES_MAX = 1 << 20

FOREVER_S = float("inf")

Sign = Callable[[str, URL, dict[str, str]], URL]
"""Adds credentials to the headers of a request with this method, and gives the URL for it."""


class RequestSigner(NamedTuple):
    """Credentials, which are to be renewed after `lasts_s`."""

    sign: Sign
    lasts_s: float = FOREVER_S


LogIn = Callable[[StoreClient], Awaitable[RequestSigner]]
"""Gets credentials. Raises UnavailableError if another try may help, else another StrewError."""

ANONYMOUS = RequestSigner(lambda _method, url, _headers: url)


@dataclass(frozen=True, slots=True, kw_only=True)
class BucketAccess:
    """The settings for one bucket. Only `log_in` and `relocated` make requests or run programs."""

    scheme: Literal["s3", "gs", "az"]
    bucket: str
    endpoint: URL
    url: str
    """The URL of the bucket. The URL of an object is this, a slash and its key."""
    service: str
    """Tells this bucket from others of the same name."""
    upstreams: tuple[str, ...]
    """The names of which --mirror-upstream must allow one. A refusal recommends the last. With
    credentials, the host of a public cloud is not among them: it is often listed for public
    downloads, which must not open private buckets."""
    headers: Mapping[str, str] = field(default_factory=dict)
    """Headers that are sent with each request."""
    authorities: str = field(default="", repr=False)
    """Certificates that are trusted besides those of the system."""
    log_in: LogIn = field(repr=False)
    credentials_hint: str
    relocated: Callable[[], BucketAccess | None] = lambda: None
    """Gives the settings for the bucket's region, if the store names another."""
    warnings: tuple[str, ...] = ()
    """Warnings that name the settings that are left out."""

    def check(self, allowed: Allowed) -> None:
        """Raise DeniedError unless the bucket is allowed. Whoever started this process said where
        the store is, so its address is not checked."""
        *others, recommended = self.upstreams
        for name in others:
            with suppress(DeniedError):
                allowed.check_host(name)
                return
        allowed.check_host(recommended)


def fixed(signer: RequestSigner) -> LogIn:
    """A `LogIn` for credentials that are known already."""

    async def log_in(_http: StoreClient) -> RequestSigner:
        return signer

    return log_in


def with_token(token: str, lasts_s: float = FOREVER_S) -> RequestSigner:
    """Sends an access token of OAuth."""

    def sign(_method: str, url: URL, headers: dict[str, str]) -> URL:
        headers.update(bearer(token.strip()))
        return url

    return RequestSigner(sign, lasts_s)


class _Grant(msgspec.Struct):
    """A token server's answer (RFC 6749, sections 5.1 and 5.2). Azure's App Service gives only
    `expires_on`."""

    access_token: str = ""
    expires_in: float | None = None
    expires_on: float = 0.0
    error: str = ""
    error_description: str = ""


async def granted(
    http: StoreClient, url: URL, headers: Mapping[str, str], form: Mapping[str, str] | None = None
) -> RequestSigner:
    """The access token that a server gives for a GET, or for a POST of `form`. Raises DeniedError
    if it refuses, or UnavailableError."""
    method, body = hdrs.METH_GET, None
    if form is not None:
        method, body = hdrs.METH_POST, urlencode(form).encode()
        headers = {**headers, hdrs.CONTENT_TYPE: "application/x-www-form-urlencoded"}
    async with http.open(method, url, headers, body=body, is_for_token=True) as response:
        answer = await read_body(pieces_of(response), TOKEN_BYTES_MAX)
    try:
        grant = msgspec.json.decode(answer, type=_Grant, strict=False)
    except (msgspec.DecodeError, UnicodeDecodeError):
        grant = _Grant()  # the status is reported
    if response.status == 200 and grant.access_token:
        left_s = (
            grant.expires_on - clocks.unix_s() if grant.expires_in is None else grant.expires_in
        )
        return with_token(grant.access_token, left_s / 2)
    words = in_brackets(grant.error, grant.error_description) or " without a token"
    kind = UnavailableError if response.status in BUSY else DeniedError
    raise kind(f"{url.host} answered {response.status}{words}")


def in_brackets(*texts: str) -> str:
    """The first lines of what a server or a program has said, to be added to a message."""
    said = ": ".join(text.strip().splitlines()[0] for text in texts if text.strip())
    return f" ({said[:REASON_CHARS_MAX]!a})" if said else ""


def is_on(text: str | None) -> bool:
    """Whether the value of a variable means true."""
    return (text or "").lower() in ("true", "1", "yes", "y", "on")


def first_of(environ: Mapping[str, str], *names: str) -> str:
    """The value of the first of these variables that has one."""
    return next(filter(None, map(environ.get, names)), "")


def endpoint_from(text: str, service: str) -> URL:
    """Parse the URL of an endpoint. Raises ConfigurationError, which does not quote the text, as
    that may have a secret."""
    try:
        url = URL(text.rstrip("/"))
    except ValueError:
        url = URL()
    if url.scheme not in ("http", "https") or not url.host or url.query_string:
        raise ConfigurationError(
            f"the endpoint of {service} on that machine is not valid",
            hint="write https://HOST or https://HOST:PORT/PATH",
        )
    return url
