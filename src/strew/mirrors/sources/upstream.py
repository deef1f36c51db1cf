"""Reads from sources outside the fleet: only from allowed hosts, at addresses that were checked.

A name is resolved once, every address of it is checked, and the connection goes to one of these:
a name cannot lead to this machine or a closed network between check and connection. Each redirect
is checked like the first request. Nothing of an address but its host is ever logged: queries may
contain signatures.
"""

from __future__ import annotations

import ipaddress
import socket
import time
from collections.abc import AsyncIterable, AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from urllib.parse import quote, urlsplit, urlunsplit

import aiohttp
from aiohttp import hdrs
from aiohttp.abc import AbstractResolver, ResolveResult
from yarl import URL

from strew import __version__
from strew.errors import DeniedError, ProtocolError, StrewError, UnavailableError, UsageError
from strew.transfer.window import SourceWindows

REDIRECTS_MAX = 10

CONNECT_WITHIN_S = 10.0

SILENCE_S = 60.0
"""A source that sends nothing for this time is asked again, from where it ended."""

READ_BYTES = 1 << 20
"""Taken from a connection at once. Lower: more work for each byte."""

_REDIRECTS = frozenset((301, 302, 303, 307, 308))
_UNQUOTED = "%/?:@!$&'()*+,;=[]"
_NAT64 = ipaddress.IPv6Network("64:ff9b::/96")

IPAddress = ipaddress.IPv4Address | ipaddress.IPv6Address

Follows = Callable[[aiohttp.ClientResponse, URL], bool]
"""Whether to follow an answer's redirect to this target."""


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
        self._own = own
        self._is_open = is_open
        self._networks = []
        self._names = set()
        for listed in upstreams:
            text = urlsplit(listed).hostname or "" if "://" in listed else listed
            try:
                self._networks.append(ipaddress.ip_network(text))
            except ValueError:
                self._names.add(text)

    def check_host(self, host: str, *, has_tls: bool = False) -> None:
        """DeniedError unless the host is allowed."""
        name = host.lower().rstrip(".")
        address, is_open = _address_of(name), self._is_open and has_tls
        if address is not None:
            if self._lists(address) or (is_open and _is_public(address)):
                return
        elif is_open:
            return
        else:
            labels = name.split(".")
            above = {"*." + ".".join(labels[at:]) for at in range(1, len(labels))}
            if name in self._names or above & self._names:
                return
        raise DeniedError(
            f"this node does not read from {host[:100]!a}",
            hint=f"start it with --mirror-upstream {name[:100]}" if name.isascii() else "",
        )

    def check_address(self, host: str, text: str) -> None:
        """DeniedError for an address that is not on the internet, unless its network is listed."""
        address = _address_of(text)
        if host in self._own:
            return
        if address is not None and (_is_public(address) or self._lists(address)):
            return
        raise DeniedError(
            f"{host[:100]!a} is at {text}, which is not on the internet",
            hint=f"if that is right, start this node with --mirror-upstream {text}",
        )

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


class _CheckedResolver(AbstractResolver):
    """Resolves names for connections, and checks every address."""

    def __init__(self, allowed: Allowed) -> None:
        self._allowed = allowed
        self._resolver = aiohttp.ThreadedResolver()

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        found = await self._resolver.resolve(host, port, family)
        for result in found:
            self._allowed.check_address(host, result["host"])
        return found

    async def close(self) -> None:
        await self._resolver.close()


class Upstream:
    """Requests to sources. To be created inside the event loop, and closed. Whoever reads content
    through it tells `on_bytes` how much."""

    def __init__(self, allowed: Allowed, on_bytes: Callable[[int], None] = lambda _: None) -> None:
        self.allowed = allowed
        self.on_bytes = on_bytes
        self.windows = SourceWindows(time.monotonic)
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(resolver=_CheckedResolver(self.allowed), limit=0),
            cookie_jar=aiohttp.DummyCookieJar(),
            timeout=aiohttp.ClientTimeout(
                total=None, sock_connect=CONNECT_WITHIN_S, sock_read=SILENCE_S
            ),
            auto_decompress=False,
            read_bufsize=READ_BYTES,
        )

    async def close(self) -> None:
        """Close all connections."""
        await self._session.close()

    @asynccontextmanager
    async def open(
        self,
        url: URL,
        headers: Mapping[str, str],
        *,
        method: str = hdrs.METH_GET,
        body: bytes | None = None,
        follows: Follows = always,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """The answer to a request, after the redirects that `follows` agrees to. DeniedError,
        UnavailableError."""
        sent = {
            hdrs.ACCEPT_ENCODING: "identity",
            hdrs.USER_AGENT: f"strew/{__version__}",
            **headers,
        }
        host = url.host or ""
        try:
            for _ in range(REDIRECTS_MAX + 1):
                host = self.check(url)
                if self._session.closed:
                    raise UnavailableError("this process stops", hint="try again")
                async with self._session.request(
                    method, url, headers=sent, data=body, allow_redirects=False
                ) as answer:
                    location = answer.headers.get(hdrs.LOCATION, "")
                    is_redirect = answer.status in _REDIRECTS and location
                    target = answer.url.join(url_from(location)) if is_redirect else None
                    if target is None or not follows(answer, target):
                        yield answer
                        return
                    if target.origin() != url.origin():
                        sent.pop(hdrs.AUTHORIZATION, None)
                    url = target
        except (aiohttp.ClientError, TimeoutError, OSError, ValueError) as error:
            raise unreadable(host, error) from None
        raise UnavailableError(f"{host} redirects more than {REDIRECTS_MAX} times")

    def check(self, url: URL) -> str:
        """The host of a URL that may be read. UsageError, DeniedError."""
        if url.scheme not in ("http", "https") or not url.host:
            raise UsageError("only http and https URLs can be read")
        if url.user is not None or url.password is not None:
            raise UsageError(
                "the URL contains a password, which other nodes would get to know",
                hint="leave out what stands before the @",
            )
        self.allowed.check_host(url.host, has_tls=url.scheme == "https")
        return url.host


def url_from(text: str) -> URL:
    """A URL as people and servers write it, without its fragment. Spaces and other raw characters
    are quoted as browsers do; what is quoted stays as it is, since it may be signed. ValueError."""
    parts = urlsplit(text.strip())
    path, query = (quote(part, _UNQUOTED, errors="surrogateescape") for part in parts[2:4])
    host = parts.netloc if parts.netloc.isascii() else URL(f"//{parts.netloc}").raw_authority
    url = URL(urlunsplit((parts.scheme, host, path, query, "")), encoded=True)
    if url.port == 0:  # the property also raises for a port that is no number
        raise ValueError("port 0")
    return url


async def read_body(pieces: AsyncIterable[bytes], bytes_max: int) -> bytes:
    """All of a small answer. ProtocolError."""
    body = bytearray()
    async for piece in pieces:
        body += piece
        if len(body) > bytes_max:
            raise ProtocolError(f"the source's answer has more than {bytes_max} bytes")
    return bytes(body)


def unreadable(host: str, error: Exception) -> UnavailableError:
    """The error for a failed connection. The library's text is not used: it has the whole URL."""
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        reason = getattr(error.certificate_error, "verify_message", "") or "not valid"
        return UnavailableError(
            f"the certificate of {host} is not accepted: {reason}",
            hint="install its authority on that machine, or name it with SSL_CERT_FILE",
        )
    if isinstance(error, aiohttp.ClientConnectorSSLError):
        reason = getattr(error.os_error, "reason", None) or "unknown error"
        return UnavailableError(
            f"no TLS connection to {host}: {reason}", hint="if it has no TLS, write http://"
        )
    reason = getattr(error, "strerror", None) or type(error).__name__
    return UnavailableError(f"{host} cannot be read: {reason}", hint="try again later")


def status_of(error: StrewError) -> int:
    """The HTTP status for a source that cannot be read."""
    if isinstance(error, UsageError):
        return 400
    return 403 if isinstance(error, DeniedError) else 504
