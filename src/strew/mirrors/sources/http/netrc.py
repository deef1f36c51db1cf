"""Logins for web servers, from the file in NETRC, or for a command else from ~/.netrc.

Python's own module is not used. Unlike curl it takes the last entry of a host, and drops
backslashes from passwords. Its errors also quote the file.
"""

from __future__ import annotations

import base64
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import NamedTuple

from aiohttp import ClientResponse, hdrs
from yarl import URL

from strew.errors import ConfigurationError
from strew.limits.bounded import BoundedMap
from strew.mirrors.sources.http.signed_urls import without_signature
from strew.mirrors.sources.http.upstream import REDIRECTS_MAX, Allowed, Follows, Upstream, always
from strew.mirrors.sources.login_policy import LoginPolicy
from strew.regexes import regex
from strew.store.system.textfile import decode_text
from strew.tasks import in_thread

FILE_BYTES_MAX = 1 << 20

_WORD = regex(rb'"((?:[^"\\]|\\.)*+)"|\S+')
_ESCAPED = {b"n": b"\n", b"r": b"\r", b"t": b"\t"}


class WebLogin(NamedTuple):
    """The value of Authorization, empty if none is to be sent. `hint` is for a source that refuses
    the request, and `warning` says why a file that the user has written was not used."""

    header: str
    hint: str
    warning: str = ""


@dataclass(slots=True)
class _Entry:
    """An entry of a netrc file. `machine` is None for the entry `default`."""

    machine: bytes | None
    values: dict[bytes, bytes] = field(default_factory=dict, repr=False)


class WithLogins:
    """A web.Opener for one URL. Each host to which the URL redirects gets its own login."""

    def __init__(self, upstream: Upstream, url: URL, policy: LoginPolicy) -> None:
        self._policy = policy
        self.on_bytes = upstream.on_bytes
        self.windows = upstream.windows
        self.last_url = url
        """The URL of the latest request."""
        self._upstream = upstream
        self._url = url
        self._by_origin: BoundedMap[URL, WebLogin] = BoundedMap(REDIRECTS_MAX + 1)

    def open(
        self,
        url: URL,
        headers: Mapping[str, str],
        *,
        method: str = hdrs.METH_GET,
        follows: Follows = always,
    ) -> AbstractAsyncContextManager[ClientResponse]:
        """The answer to a request; see Upstream.open."""
        return self._upstream.open(
            url, headers, method=method, follows=follows, login_at=self._on_request
        )

    async def login_at(self, url: URL) -> WebLogin:
        """The login for the first URL, or for one to which it has redirected."""
        is_redirected = url.origin() != self._url.origin()
        if not is_redirected:
            url = self._url
        if without_signature(url) is not url:  # S3 refuses a request that has both
            return WebLogin("", "the signed URL may have expired")
        if is_redirected and url.host == self._url.host and url.scheme != "https":
            return WebLogin("", "a login follows a redirect to another port only with TLS")
        login = self._by_origin.get(url.origin())
        if login is None:
            login = await in_thread(
                login_for, url, self._upstream.allowed, is_redirected, self._policy
            )
            self._by_origin[url.origin()] = login
        return login

    async def _on_request(self, url: URL) -> str:
        self.last_url = url
        return (await self.login_at(url)).header


def login_for(
    url: URL, allowed: Allowed, is_redirected: bool = False, policy: LoginPolicy = LoginPolicy.NAMED
) -> WebLogin:
    """The login of this process for a URL. Whoever chooses the URL must not get the password: it is
    sent without TLS only where that is `allowed`, and `default` counts only for a host that is
    listed by itself, and not after a redirect. This blocks."""
    named, host = os.environ.get("NETRC"), url.raw_host or ""
    if policy is LoginPolicy.ANONYMOUS:
        return WebLogin("", "no login was sent")
    if policy is LoginPolicy.NAMED and not named:
        wish = f"set NETRC for that process to a file that has 'machine {host}'"
        return WebLogin("", f"if it needs a login, {wish}: a service does not read ~/.netrc")
    path = named or os.path.expanduser("~/.netrc")
    missing = f"if it needs a login, add 'machine {host}' to {path} of that process"
    try:
        with open(path, "rb") as file:
            text = decode_text(file.read(FILE_BYTES_MAX), path).encode()
    except ConfigurationError as error:
        reason = f"no login was sent: {error}"
        return WebLogin("", reason, reason)
    except OSError as error:
        if isinstance(error, FileNotFoundError) and not named:
            return WebLogin("", missing)
        # most sources need no login, and a service may be locked out of its home folder
        reason = f"no login was sent, as {path} cannot be read: {error.strerror}"
        return WebLogin("", reason, reason if named else "")
    machines = (
        host.lower().encode(),
        *([None] if allowed.names(host) and not is_redirected else []),
    )
    entry = next((entry for entry in _entries(text) if entry.machine in machines), None)
    if entry is None or not entry.values:
        return WebLogin("", missing)
    if url.scheme != "https" and not allowed.is_trusted_without_tls(url):
        listed = f"http://{url.host_port_subcomponent}"
        reason = f"the login in {path} is sent without TLS only with --mirror-upstream {listed}"
        return WebLogin("", reason)
    pair = b":".join(entry.values.get(name, b"") for name in (b"login", b"password"))
    hint = f"the login was that in {path}; check the entry for {host}"
    return WebLogin(f"Basic {base64.b64encode(pair).decode()}", hint)


def _entries(text: bytes) -> list[_Entry]:
    entries: list[_Entry] = []
    keyword, is_macro = b"", False
    for line in text.splitlines():
        is_macro &= bool(line.strip())
        for word in () if is_macro or line.lstrip().startswith(b"#") else _words(line):
            if keyword == b"machine":
                entries.append(_Entry(word.lower()))
            elif keyword in (b"login", b"password") and entries:
                entries[-1].values[keyword] = word
            elif not keyword:
                if word.startswith(b"#") or (is_macro := word.lower() == b"macdef"):
                    break
                if word.lower() == b"default":
                    entries.append(_Entry(None))
                elif word.lower() in (b"machine", b"login", b"password", b"account"):
                    keyword = word.lower()
                continue
            keyword = b""
    return entries


def _words(line: bytes) -> Iterator[bytes]:
    for found in _WORD.finditer(line):
        if found[1] is None:
            yield found[0]
        else:
            yield re.sub(rb"\\(.)", lambda pair: _ESCAPED.get(pair[1], pair[1]), found[1])
