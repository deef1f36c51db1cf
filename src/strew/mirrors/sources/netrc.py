"""Logins for web servers, from the file in NETRC or else ~/.netrc.

Python's own module is not used. Unlike curl it takes the last entry of a host, and drops
backslashes from passwords. Its errors also quote the file.
"""

from __future__ import annotations

import base64
import os
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from yarl import URL

from strew.mirrors.sources.upstream import Allowed

FILE_BYTES_MAX = 1 << 20

_WORD = re.compile(rb'"((?:[^"\\]|\\.)*+)"|\S+')
_ESCAPED = {b"n": b"\n", b"r": b"\r", b"t": b"\t"}


class WebLogin(NamedTuple):
    """The value of Authorization, empty if none is to be sent. `hint` is for a source that refuses
    the request, and `warning` says why the file that the user has named was not used."""

    header: str
    hint: str
    warning: str = ""


@dataclass(slots=True)
class _Entry:
    """An entry of a netrc file. `machine` is None for the entry `default`."""

    machine: bytes | None
    values: dict[bytes, bytes] = field(default_factory=dict, repr=False)


def login_for(url: URL, allowed: Allowed) -> WebLogin:
    """The login of this process for a URL. Whoever chooses the URL must not get the password: it is
    sent without TLS only where that is `allowed`, and `default` counts only for a host that is
    listed by itself. This blocks."""
    named, host = os.environ.get("NETRC"), url.raw_host or ""
    path = named or os.path.expanduser("~/.netrc")
    missing = f"if it needs a login, add 'machine {host}' to {path} of that process"
    try:
        with open(path, "rb") as file:
            text = file.read(FILE_BYTES_MAX)
    except OSError as error:
        if isinstance(error, FileNotFoundError) and not named:
            return WebLogin("", missing)
        # most sources need no login, and a service may be locked out of its home folder
        reason = f"no login was sent, as {path} cannot be read: {error.strerror}"
        return WebLogin("", reason, reason if named else "")
    machines = (host.lower().encode(), *([None] if allowed.names(host) else []))
    entry = next((entry for entry in _entries(text) if entry.machine in machines), None)
    if entry is None or not entry.values:
        return WebLogin("", missing)
    if url.scheme != "https" and not allowed.is_trusted_without_tls(url):
        listed = f"http://{url.host_port_subcomponent}"
        reason = f"the login in {path} is sent without TLS only with --mirror-upstream {listed}"
        return WebLogin("", reason)
    pair = b":".join(entry.values.get(name, b"") for name in (b"login", b"password"))
    hint = f"the login was that in {path}; it follows no redirect to another host or port"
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
