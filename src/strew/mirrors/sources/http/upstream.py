"""Reads from sources outside the fleet: only from allowed hosts, at addresses that were checked.

A name is resolved once, every address of it is checked, and the connection goes to one of these:
a name cannot lead to this machine or a closed network between check and connection. Each redirect
is checked like the first request. Nothing of an address but its host is ever logged: queries may
contain signatures.

A proxy resolves the name again. The addresses that this machine finds for it are still checked, and
TLS proves that the proxy has connected to the host of that name.
"""

from __future__ import annotations

import asyncio
import ipaddress
import os
import re
import socket
import ssl
from collections.abc import (
    AsyncIterable,
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Mapping,
    Sequence,
)
from contextlib import asynccontextmanager
from enum import IntEnum
from functools import partial
from urllib.parse import quote, urlsplit, urlunsplit

import aiohttp
from aiohttp import hdrs
from aiohttp.abc import AbstractResolver, ResolveResult
from yarl import URL

from strew import __version__, clocks
from strew.content.image import source_in
from strew.errors import DeniedError, ProtocolError, StrewError, UnavailableError, UsageError
from strew.mirrors.sources.http.authorities import context_for
from strew.mirrors.sources.http.proxy import Proxy, proxy_for
from strew.mirrors.sources.http.recent import Recent
from strew.mirrors.sources.reading.retries import CertificateRefused
from strew.net.payload.window import SourceWindows
from strew.regexes import regex
from strew.tasks import in_thread

REDIRECTS_MAX = 10

CONNECT_WITHIN_S = 10.0

SILENCE_S = 60.0
"""A source that sends nothing for this time is asked again, from where it ended."""

READ_BYTES = 1 << 20
"""The bytes taken from a connection at once. Lower: more work for each byte."""

RESOLVE_WITHIN_S = 2.0
"""The timeout for resolving a name. Behind a proxy, the name server may never answer for names on
the internet."""

KNOWN_S = 60.0
"""For this long the scope of a host and the authorities of a registry are not looked up again."""

KNOWN_MAX = 1000

_REDIRECTS = frozenset((301, 302, 303, 307, 308))
_PUBLIC = regex("accept(-.*)?|user-agent|range|if-.*|content-type", re.IGNORECASE)
_UNQUOTED = "%/?:@!$&'()*+,;=[]"
_NAT64 = ipaddress.IPv6Network("64:ff9b::/96")
_COMPANY = tuple(
    map(
        ipaddress.ip_network,
        ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7"),
    )
)
_METADATA = tuple(map(ipaddress.ip_network, ("100.100.100.200", "fd00:ec2::/32", "fd20:ce::254")))
"""The services of clouds that give out credentials, and whose addresses are not link-local."""

IPAddress = ipaddress.IPv4Address | ipaddress.IPv6Address

Follows = Callable[[aiohttp.ClientResponse, URL], bool]
"""Whether to follow an answer's redirect to this target."""


class AddressScope(IntEnum):
    """Where a host is. A listed registry may send this node to hosts that are no closer than it."""

    OUTSIDE = 0
    """On the internet, or at an address that no registry may lead to, such as a link-local one."""
    COMPANY = 1
    MACHINE = 2


def always(_answer: aiohttp.ClientResponse, _target: URL) -> bool:
    """Follow every redirect."""
    return True


class Allowed:
    """Hosts and networks, as in the setting `mirror-upstream`, each with all its ports. The
    addresses of `own`, hosts that the user named as services of a known kind, are not checked.
    With `is_open` every host on the internet is allowed too, over TLS."""

    def __init__(
        self, upstreams: Sequence[str], own: Collection[str] = (), *, is_open: bool = False
    ) -> None:
        self.own = own
        self._is_open = is_open
        self._networks = []
        self._names = set()
        self._without_tls = set()
        for listed in upstreams:
            if source_in(listed) is not None:
                continue
            if listed.startswith("http://"):
                self._without_tls.add((urlsplit(listed).hostname, urlsplit(listed).port or 80))
            text = urlsplit(listed).hostname or "" if "://" in listed else listed
            try:
                self._networks.append(ipaddress.ip_network(text))
            except ValueError:
                self._names.add(text)

    def check_host(self, host: str, *, has_tls: bool = False) -> None:
        """Raise DeniedError unless the host is allowed."""
        name = host.lower().rstrip(".")
        address, is_open = _address_of(name), self._is_open and has_tls
        if address is not None:
            if self._lists(address) or (is_open and _is_public(address)):
                return
        elif is_open:
            return
        else:
            labels = name.split(".")
            above = {".".join(("*", *labels[at:])) for at in range(1, len(labels) + 1)}
            if name in self._names or above & self._names:
                return
        raise DeniedError(
            f"this node does not read from {host[:100]!a}",
            hint=f"start it with --mirror-upstream {name[:100]}" if name.isascii() else "",
        )

    def check_address(
        self, host: str, text: str, reach: AddressScope = AddressScope.OUTSIDE
    ) -> None:
        """Raise DeniedError for an address that is not on the internet, unless its network is
        listed or its scope is within `reach`."""
        address = _address_of(text)
        if host in self.own or AddressScope.OUTSIDE < _scope_of(text) <= reach:
            return
        if address is not None and (_is_public(address) or self._lists(address)):
            return
        raise DeniedError(
            f"{host[:100]!a} is at {text}, which is not on the internet",
            hint=f"if that is right, start the tracker and each node with --mirror-upstream {text}",
        )

    def names(self, host: str) -> bool:
        """Whether a host is listed by itself, and not by a pattern or within a network."""
        address = _address_of(host)
        if address is None:
            return host.lower() in self._names
        return ipaddress.ip_network(address) in self._networks

    def is_trusted_without_tls(self, url: URL) -> bool:
        """Whether a URL is on this machine, or its host and port are listed with http://."""
        host = (url.raw_host or "").lower()
        is_local = host == "localhost" or _scope_of(host) is AddressScope.MACHINE
        return is_local or (host, url.port) in self._without_tls

    def _lists(self, address: IPAddress) -> bool:
        return any(address in network for network in self._networks)


def _address_of(text: str) -> IPAddress | None:
    """An IP address; the IPv4 address within one of IPv6, where that is what is reached."""
    try:
        address = ipaddress.ip_address(text.strip("[]").partition("%")[0])
    except ValueError:
        return None
    if isinstance(address, ipaddress.IPv6Address):
        if address in _NAT64:
            return ipaddress.IPv4Address(int(address) & 0xFFFFFFFF)
        return address.ipv4_mapped or address.sixtofour or address
    return address


def _is_public(address: IPAddress) -> bool:
    return address.is_global and not address.is_multicast


def _scope_of(text: str) -> AddressScope:
    address = _address_of(text)
    if address is None or any(address in network for network in _METADATA):
        return AddressScope.OUTSIDE
    if address.is_loopback:
        return AddressScope.MACHINE
    return (
        AddressScope.COMPANY
        if any(address in network for network in _COMPANY)
        else AddressScope.OUTSIDE
    )


async def _resolve(host: str) -> list[str]:
    """The addresses of a host; none if this machine cannot find them in time."""
    if _address_of(host) is not None:
        return [host]
    try:
        async with asyncio.timeout(RESOLVE_WITHIN_S):
            found = await asyncio.get_running_loop().getaddrinfo(host, 0, type=socket.SOCK_STREAM)
    except (OSError, ValueError):
        return []
    return [str(address[0]) for *_, address in found]


class _CheckedResolver(AbstractResolver):
    """Resolves names for connections, and checks every address."""

    def __init__(self, allowed: Allowed, reach: AddressScope) -> None:
        self._allowed = allowed
        self._reach = reach
        self._resolver = aiohttp.ThreadedResolver()

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        found = await self._resolver.resolve(host, port, family)
        for result in found:
            self._allowed.check_address(host, result["host"], self._reach)
        return found

    async def close(self) -> None:
        await self._resolver.close()


class Upstream:
    """Requests to sources. To be created inside the event loop, and closed. Whoever reads content
    through it tells `on_bytes` how much."""

    def __init__(self, allowed: Allowed, on_bytes: Callable[[int], None] = lambda _: None) -> None:
        self.allowed = allowed
        self.on_bytes = on_bytes
        self.windows = SourceWindows(clocks.monotonic_s)
        self._direct = {reach: _session(_CheckedResolver(allowed, reach)) for reach in AddressScope}
        """The sessions without a proxy, by reach: a connection that one request may open must not
        be reused by all others."""
        self._proxied = _session(aiohttp.ThreadedResolver())
        """The session that connects only to the proxy, which may be at any address."""
        self._addresses: Recent[list[str]] = Recent(KNOWN_MAX)
        self._contexts: Recent[ssl.SSLContext] = Recent(KNOWN_MAX)

    async def close(self) -> None:
        """Close all connections."""
        for session in (self._proxied, *self._direct.values()):
            await session.close()
        await self._addresses.close()
        await self._contexts.close()

    @asynccontextmanager
    async def open(
        self,
        url: URL,
        headers: Mapping[str, str],
        *,
        method: str = hdrs.METH_GET,
        body: bytes | AsyncIterable[bytes] | None = None,
        follows: Follows = always,
        via: Sequence[URL] = (),
        login_at: Callable[[URL], Awaitable[str]] | None = None,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """The answer to a request, after the redirects that `follows` agrees to. If the request is
        for a registry, `via` has that registry and then the servers that have led from it to `url`.
        `login_at` gives the value of Authorization, if any, for each URL that is requested.

        Raises DeniedError for a host that may not be read, or UnavailableError."""
        defaults = {hdrs.ACCEPT_ENCODING: "identity", hdrs.USER_AGENT: f"strew/{__version__}"}
        given = {name.lower() for name in headers}
        sent = {str(name): text for name, text in defaults.items() if name.lower() not in given}
        sent |= headers
        proxy: Proxy | None = None
        try:
            for _ in range(REDIRECTS_MAX + 1):
                via = (*via, url) if via else ()
                reach = await self._reach(via)
                self.check(url, reach)
                if proxy := proxy_for(url, os.environ):
                    await self._check_for_proxy(url.raw_host or "", reach)
                context = await self._context(via) if url.scheme == "https" else True
                login = await login_at(url) if login_at else ""
                session = self._proxied if proxy else self._direct[reach]
                if session.closed:
                    raise UnavailableError("this process stops", hint="try again")
                async with session.request(
                    method,
                    url,
                    headers={**sent, hdrs.AUTHORIZATION: login} if login else sent,
                    data=body,
                    allow_redirects=False,
                    ssl=context,
                    proxy=proxy.url if proxy else None,
                    proxy_headers=proxy.headers if proxy else None,
                ) as answer:
                    location = answer.headers.get(hdrs.LOCATION, "")
                    is_redirect = answer.status in _REDIRECTS and location
                    target = answer.url.join(url_from(location)) if is_redirect else None
                    if target is None or not follows(answer, target):
                        yield answer
                        return
                    if target.origin() != url.origin():
                        sent = without_secrets(sent)
                    url = target
        except (aiohttp.ClientError, TimeoutError, OSError, ValueError) as error:
            raise unreadable(url.host or "", error, proxy) from None
        raise UnavailableError(f"{url.host} redirects more than {REDIRECTS_MAX} times")

    def check(self, url: URL, reach: AddressScope = AddressScope.OUTSIDE) -> None:
        """Raise UsageError for a URL of a kind that is never read, or DeniedError if its host is
        not allowed. A host to which a registry has led within `reach` need not be listed."""
        if url.scheme not in ("http", "https") or not url.host:
            raise UsageError("only http and https URLs can be read")
        if url.user is not None or url.password is not None:
            raise UsageError(
                "the URL contains a password, which other nodes would get to know",
                hint="leave out what stands before the @; a push takes the login from ~/.netrc",
            )
        if reach is AddressScope.OUTSIDE:
            self.allowed.check_host(url.host, has_tls=url.scheme == "https")

    async def _reach(self, via: Sequence[URL]) -> AddressScope:
        """The scope of the last server, if a listed registry vouches for it; else OUTSIDE. Each
        step must stay in a private network, come no closer to this machine, and keep TLS."""
        if not via or via[0].host not in self.allowed.own or via[-1].host in self.allowed.own:
            return AddressScope.OUTSIDE
        reach = AddressScope.MACHINE
        for url in via:
            scopes = set(map(_scope_of, await self._addresses_of(url.raw_host or "")))
            scope = scopes.pop() if len(scopes) == 1 else AddressScope.OUTSIDE
            if not AddressScope.OUTSIDE < scope <= reach or url.scheme not in (
                "https",
                via[0].scheme,
            ):
                return AddressScope.OUTSIDE
            reach = scope
        return reach

    async def _check_for_proxy(self, host: str, reach: AddressScope) -> None:
        """Raise DeniedError for a host in a closed network. Behind a proxy, names on the internet
        often have no address on this machine; a name without a dot is never one of these."""
        if host in self.allowed.own:
            return
        addresses = await self._addresses_of(host)
        if not addresses and "." not in host.rstrip("."):
            raise DeniedError(f"{host[:100]!a} is not a name on the internet")
        for address in addresses:
            self.allowed.check_address(host, address, reach)

    async def _addresses_of(self, host: str) -> list[str]:
        return await self._addresses.get(host, partial(_resolve, host), KNOWN_S)

    async def _context(self, via: Sequence[URL]) -> ssl.SSLContext:
        registry = (via[0].host_port_subcomponent or "") if via else ""
        read = partial(in_thread, context_for, registry)
        return await self._contexts.get(registry, read, KNOWN_S)


def _session(resolver: AbstractResolver) -> aiohttp.ClientSession:
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(resolver=resolver, limit=0),
        cookie_jar=aiohttp.DummyCookieJar(),
        timeout=aiohttp.ClientTimeout(
            total=None, sock_connect=CONNECT_WITHIN_S, sock_read=SILENCE_S
        ),
        auto_decompress=False,
        read_bufsize=READ_BYTES,
    )


def without_secrets(headers: Mapping[str, str]) -> dict[str, str]:
    """The headers of a request that may follow a redirect to another server."""
    return {name: text for name, text in headers.items() if _PUBLIC.fullmatch(name)}


def url_from(text: str) -> URL:
    """A URL as people and servers write it, without its fragment. Spaces and other raw characters
    are quoted as browsers do; what is quoted stays as it is, since it may be signed. Raises
    ValueError if the text is not a URL."""
    parts = urlsplit(text.strip())
    path, query = (quote(part, _UNQUOTED, errors="surrogateescape") for part in parts[2:4])
    host = parts.netloc if parts.netloc.isascii() else URL(f"//{parts.netloc}").raw_authority
    url = URL(urlunsplit((parts.scheme, host, path, query, "")), encoded=True)
    if url.port == 0:  # the property also raises for a port that is no number
        raise ValueError("port 0")
    return url


async def read_body(pieces: AsyncIterable[bytes], bytes_max: int) -> bytes:
    """All of a small answer. Raises ProtocolError if it has more than `bytes_max` bytes."""
    body = bytearray()
    async for piece in pieces:
        body += piece
        if len(body) > bytes_max:
            raise ProtocolError(f"the source's answer has more than {bytes_max} bytes")
    return bytes(body)


def unreadable(host: str, error: Exception, proxy: Proxy | None = None) -> UnavailableError:
    """The error for a failed connection. The library's text is not used: it has the whole URL."""
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        reason = getattr(error.certificate_error, "verify_message", "") or "not valid"
        return CertificateRefused(
            f"the certificate of {host} is not accepted: {reason}",
            hint="install its authority on that machine, or name it with SSL_CERT_FILE",
        )
    if "ALERT_CERTIFICATE_REQUIRED" in str(error):
        return CertificateRefused(
            f"{host} demands a client certificate, which strew does not send",
            hint="such a source cannot be mirrored",
        )
    if isinstance(error, aiohttp.ClientConnectorSSLError):
        reason = getattr(error.os_error, "reason", None) or "unknown error"
        return UnavailableError(
            f"no TLS connection to {host}: {reason}", hint="if it has no TLS, write http://"
        )
    reason = getattr(error, "strerror", None) or type(error).__name__
    if isinstance(error, OSError) and error.errno and "Connect call failed" in reason:
        reason = os.strerror(error.errno)  # which asyncio has replaced with those words
    if isinstance(error, aiohttp.ClientResponseError):
        reason = "its answer is not valid HTTP, or has too long or too many headers"
    if proxy is not None:
        if isinstance(error, aiohttp.ClientHttpProxyError):
            reason = f"it answered {error.status}"
        return UnavailableError(
            f"{host} cannot be read through the proxy {proxy.url.host}: {reason}",
            hint="check HTTPS_PROXY and NO_PROXY of that process",
        )
    return UnavailableError(f"{host} cannot be read: {reason}", hint="try again later")


def status_of(error: StrewError) -> int:
    """The HTTP status for a source that cannot be read."""
    if isinstance(error, UsageError):
        return 400
    return 403 if isinstance(error, DeniedError) else 504
