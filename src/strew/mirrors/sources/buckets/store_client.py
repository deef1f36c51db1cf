"""The HTTP client for object stores.

Whoever started this process said where these are, and no caller can name another. So, unlike an
`Upstream`, it checks no hosts or addresses, and follows the settings that the stores' tools do."""

from __future__ import annotations

import os
import ssl
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

import aiohttp
from aiohttp import hdrs
from yarl import URL

from strew import __version__
from strew.errors import ConfigurationError, UnavailableError
from strew.mirrors.sources.http.authorities import context_with
from strew.mirrors.sources.http.proxy import Proxy, proxy_for
from strew.mirrors.sources.http.upstream import (
    CONNECT_WITHIN_S,
    READ_BYTES,
    REDIRECTS_MAX,
    SILENCE_S,
    unreadable,
    without_secrets,
)
from strew.mirrors.sources.http.web import redirect_in
from strew.tasks import in_thread

HEADERS_MAX, HEADER_BYTES_MAX = 1024, 32 << 10
"""The most headers of an answer, and the size limit of each. An object may have 8 KiB of metadata,
in one header or in many."""

_DEFAULTS: Mapping[str, str] = {
    hdrs.ACCEPT_ENCODING: "identity",
    hdrs.USER_AGENT: f"strew/{__version__}",
}


class StoreClient:
    """An HTTP client that trusts `authorities` besides those of the system. It must be created
    inside the event loop, and closed."""

    def __init__(self, authorities: str = "") -> None:
        self._authorities = authorities
        self._context: ssl.SSLContext | None = None
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(resolver=aiohttp.ThreadedResolver(), limit=0),
            cookie_jar=aiohttp.DummyCookieJar(),
            timeout=aiohttp.ClientTimeout(sock_connect=CONNECT_WITHIN_S, sock_read=SILENCE_S),
            auto_decompress=False,
            read_bufsize=READ_BYTES,
            max_headers=HEADERS_MAX,
            max_field_size=HEADER_BYTES_MAX,
        )

    async def aclose(self) -> None:
        """Close all connections."""
        await self._session.close()

    @asynccontextmanager
    async def open(
        self,
        method: str,
        url: URL,
        headers: Mapping[str, str],
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """The answer to a request, after all redirects but that of S3 to another region, for which
        it must be signed anew.

        Raises UnavailableError, or ConfigurationError for a certificate that is not trusted."""
        sent, proxy = {**_DEFAULTS, **headers}, None
        try:
            for _ in range(REDIRECTS_MAX + 1):
                has_tls = url.scheme == "https"
                if has_tls and self._context is None:
                    self._context = await in_thread(context_with, self._authorities)
                if self._session.closed:
                    raise UnavailableError("this process stops", hint="try again")
                proxy = _proxy_for(url)
                login = proxy.headers if proxy else {}
                async with self._session.request(
                    method,
                    url,
                    headers=sent if has_tls else {**sent, **login},
                    allow_redirects=False,
                    ssl=self._context or True,
                    proxy=proxy.url if proxy else None,
                    proxy_headers=login,
                ) as answer:
                    stays = "x-amz-bucket-region" in answer.headers
                    if stays or (target := redirect_in(answer)) is None:
                        yield answer
                        return
                    if target.origin() != url.origin():
                        sent = without_secrets(sent)
                    url = target
        except aiohttp.ClientConnectorCertificateError as error:
            raise ConfigurationError(
                unreadable(url.host or "", error).message,
                hint="name its authority in SSL_CERT_FILE, or for S3 in AWS_CA_BUNDLE",
            ) from None
        except (aiohttp.ClientError, OSError, ValueError) as error:
            raise unreadable(url.host or "", error, proxy) from None
        raise UnavailableError(f"{url.host} redirects more than {REDIRECTS_MAX} times")


def _proxy_for(url: URL) -> Proxy | None:
    """The proxy for a URL, if any. HTTP_PROXY counts for an endpoint without TLS, by the rules of
    HTTPS_PROXY."""
    if url.scheme == "https":
        return proxy_for(url, os.environ)
    plain = os.environ.get("HTTP_PROXY") or os.environ.get("http_proxy", "")
    environ = {name: os.environ.get(name, "") for name in ("NO_PROXY", "no_proxy")}
    as_secure = URL.build(scheme="https", host=url.host or "", port=url.port)
    try:
        return proxy_for(as_secure, environ | {"HTTPS_PROXY": plain})
    except UnavailableError as error:
        message = "HTTP_PROXY is not the address of an HTTP proxy"
        raise ConfigurationError(message, hint=error.hint) from None
