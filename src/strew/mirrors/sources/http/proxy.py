"""The proxy in HTTPS_PROXY, and the hosts that NO_PROXY exempts. The rules are those of container
runtimes (Go's package httpproxy).

Only requests over TLS use it. A proxy resolves names itself, and only the certificate then proves
that it has connected to the host that was checked."""

from __future__ import annotations

import base64
import ipaddress
from collections.abc import Mapping
from typing import NamedTuple

from aiohttp import hdrs
from yarl import URL

from strew.errors import UnavailableError
from strew.regexes import regex

_WITH_PORT = regex(r"(\[.*\]|[^:]*):([0-9]{1,5})")
_ALWAYS_EXEMPT = ("localhost", "127.0.0.0/8", "::1")


class Proxy(NamedTuple):
    """A proxy. Its password is in `headers`, and not in `url`."""

    url: URL
    headers: dict[str, str]


def proxy_for(url: URL, environ: Mapping[str, str]) -> Proxy | None:
    """The proxy for a request, or None for a direct one. Raises UnavailableError if HTTPS_PROXY
    applies and is not a valid address."""
    text = _variable(environ, "HTTPS_PROXY")
    if not text or url.scheme != "https":
        return None
    exempt = (*_ALWAYS_EXEMPT, *_variable(environ, "NO_PROXY").lower().replace(",", " ").split())
    if any(_matches(entry, url) for entry in exempt):
        return None
    try:
        proxy = URL(text if "://" in text else f"http://{text}")
        if proxy.scheme not in ("http", "https") or not proxy.host:
            raise ValueError("not an HTTP proxy")
    except ValueError:  # the value is not quoted, as it may have a password
        raise UnavailableError(
            "HTTPS_PROXY is not the address of an HTTP proxy", hint="write http://HOST:PORT"
        ) from None
    if proxy.user is None:
        return Proxy(proxy.origin(), {})
    login = base64.b64encode(f"{proxy.user}:{proxy.password or ''}".encode()).decode()
    return Proxy(proxy.origin(), {hdrs.PROXY_AUTHORIZATION: f"Basic {login}"})


def _variable(environ: Mapping[str, str], name: str) -> str:
    return (environ.get(name) or environ.get(name.lower(), "")).strip()


def _matches(entry: str, url: URL) -> bool:
    """Whether an entry of NO_PROXY covers a URL. A name covers itself and the names below it; with
    a leading dot it covers only those below it."""
    if found := _WITH_PORT.fullmatch(entry):
        if int(found[2]) != url.port:
            return False
        entry = found[1]
    host = (url.raw_host or "").lower().rstrip(".")
    try:
        return ipaddress.ip_address(host) in ipaddress.ip_network(entry.strip("[]"), strict=False)
    except ValueError:
        name = entry.removeprefix("*").rstrip(".")
        return entry == "*" or host == name or host.endswith("." + name.removeprefix("."))
