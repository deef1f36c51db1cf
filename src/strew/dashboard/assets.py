"""Serves the files of the dashboard.

The files are static, about 400 kB, and are kept in memory. They have no data of the fleet: the page
gets that from the API, with the user's token. There is no build and no template, so nothing can be
injected into a file.

The content security policy (CSP Level 3, https://www.w3.org/TR/CSP3/) only lets the page load
scripts, styles and data from its own origin. If a name with markup ever got past the escaping, it
could neither run a script nor send data elsewhere.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from aiohttp import hdrs, web

from strew import clocks
from strew.api.server.bodies import body_of
from strew.api.server.gate import Handler
from strew.api.server.responses import condition_status
from strew.discovery.announce.protocol import decoded
from strew.errors import DeniedError, NotFoundError
from strew.security.access.links import (
    LINK,
    SESSION,
    SESSION_S,
    SessionAnswer,
    SessionRequest,
    is_open,
    make_link,
    maker_in,
)
from strew.security.certificates.keyring import Keyring

PAGE: Final = "index.html"

TYPES: Final = {
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".svg": "image/svg+xml",
}
"""Only files with these endings are served, and no licences or notes."""

POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
    "img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)

HEADERS: Final = {
    "Content-Security-Policy": POLICY,
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    # browsers revalidate each file, so that they never mix old and new modules after an update
    hdrs.CACHE_CONTROL: "no-cache",
}

ETAG_HEX = 32
"""Digits of SHA-256 in an ETag. 128 bits are enough to tell versions of a file apart."""

SESSION_BYTES_MAX = 1024

_session_decoder = msgspec.json.Decoder(SessionRequest)


class Asset(NamedTuple):
    """A file, with its content type."""

    body: bytes
    kind: str
    etag: str


@cache
def assets() -> Mapping[str, Asset]:
    """All served files, by their path below /ui/."""
    return dict(_found(Path(__file__).with_name("static"), ""))


def handlers(keyring: Keyring) -> dict[str, Handler]:
    """The handlers of the dashboard, by operation (strew.security.access.routes)."""
    known = assets()

    async def session(request: web.Request) -> web.Response:
        """Exchange the token of a printed link for a session token, which ends with the
        same token as the link."""
        body = await body_of(request, SESSION_BYTES_MAX)
        session = decoded(body, _session_decoder, "request for a session")
        if not is_open(keyring, LINK, session.link, clocks.unix_s()):
            raise DeniedError(
                "this link has expired: links are valid for a day",
                hint="run 'strew token new --role read' on that machine for a new token",
            )
        ends_s = clocks.unix_s() + SESSION_S
        answer = SessionAnswer(make_link(keyring, SESSION, maker_in(session.link), ends_s))
        return web.Response(body=msgspec.json.encode(answer), content_type="application/json")

    async def page(request: web.Request) -> web.Response:
        return _answer(request, known[PAGE])

    async def asset(request: web.Request) -> web.Response:
        found = known.get(request.match_info["path"])
        if found is None:
            raise NotFoundError("the dashboard has no such file", hint="open / instead")
        return _answer(request, found)

    return {"page": page, "asset": asset, "session": session}


def _found(folder: Path, above: str) -> Iterator[tuple[str, Asset]]:
    for entry in folder.iterdir():
        if entry.is_dir():
            yield from _found(entry, f"{above}{entry.name}/")
            continue
        kind = TYPES.get(entry.name[entry.name.rfind(".") :])
        if kind is not None:
            body = entry.read_bytes()
            etag = hashlib.sha256(body).hexdigest()[:ETAG_HEX]
            yield above + entry.name, Asset(body, kind, etag)


def _answer(request: web.Request, asset: Asset) -> web.Response:
    """The file, or status 304 if the browser has this version."""
    headers = HEADERS | {hdrs.ETAG: f'"{asset.etag}"', hdrs.CONTENT_TYPE: asset.kind}
    status = condition_status(request, asset.etag)
    if status is not None:
        return web.Response(status=status, headers=headers)
    return web.Response(body=asset.body, headers=headers)
