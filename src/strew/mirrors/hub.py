"""Answers as a Hugging Face hub does, so that its clients need no more than HF_ENDPOINT.

Files and their lists are cached. Headers need no request for the file's content. These answers
never send a client elsewhere: no redirects, and nothing of Xet, for which clients ask the hub
itself. Their URLs are built from the checked parts of the request. All other requests are passed on
to the hub as they are, and never with this machine's token.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import Any
from urllib.parse import parse_qs, unquote

import msgspec
from aiohttp import hdrs, web

from strew.api.formats.mirror_values import SourceRecord
from strew.api.formats.problem import HttpRefusal
from strew.api.server.bodies import body_of
from strew.api.server.responses import json_response
from strew.errors import (
    DeniedError,
    NotFoundError,
    ProtocolError,
    UsageError,
)
from strew.mirrors.serving.forwarding import forward
from strew.mirrors.serving.sending import response_to
from strew.mirrors.sources.http.web import ERROR_CODE, REPO_COMMIT, Location
from strew.mirrors.sources.hub.repositories import (
    KINDS,
    CommitView,
    HubCaller,
    HubRepository,
    Repositories,
    checked_path,
)
from strew.regexes import regex
from strew.security.fleet_key import bearer_of

PATHS_BYTES_MAX = 1 << 20

PLAIN_BYTES_MAX = 50_000_000_000
"""The largest file that clients download by HTTP; they refuse larger ones."""

JOINED_PAGES_MAX = 100
JOINED_WITHIN_S = 4.0
"""The pages of a list go out as one answer, up to these limits. It then links to the rest."""

_WHAT = "revision|tree|refs|paths-info|xet-read-token"
_UNCACHED = "auth-check|discussions|likers|lfs-files"
"""What may follow a repository without an owner, and would be taken for its name."""

_API = regex(
    rf"api/(?P<kind>{'|'.join(KINDS)})/(?P<id>[^/]+(?:/(?!(?:{_WHAT}|{_UNCACHED})(?:/|$))[^/]+)?)"
    rf"(?:/(?P<below>(?:{_WHAT})(?:/.*)?))?"
)
_FILE = regex(
    rf"(?:(?P<kind>{'|'.join(KINDS[1:])})/)?(?P<id>[^/]+(?:/(?!resolve/)[^/]+)?)"
    r"/resolve/(?P<revision>[^/]+)/(?P<path>.+)"
)

Send = Callable[[web.Request, Location, SourceRecord], Awaitable[web.StreamResponse]]
"""Answers a GET with the content at a location, and the size and headers of the record."""


class Hub:
    """The route below `/hf/`."""

    def __init__(self, repositories: Repositories, send: Send) -> None:
        self._repositories = repositories
        self._send = send

    async def answer(self, request: web.Request) -> web.StreamResponse:
        """Answer any request of a client. Raises HttpRefusal or StrewError if it is refused."""
        path, _, query = request.raw_path.removeprefix("/hf/").partition("?")
        path = path.strip("/")  # HF_ENDPOINT may end with a slash
        caller = HubCaller(_token_in(request))
        api = _API.fullmatch(path)
        parts = [unquote(part) for part in ((api and api["below"]) or "").split("/") if part]
        reads = request.method in (hdrs.METH_GET, hdrs.METH_HEAD)
        if reads and api is None and (file := _FILE.fullmatch(path)):
            repository = HubRepository(file["kind"] or "models", unquote(file["id"]))
            revision = unquote(file["revision"])
            snapshot = await self._repositories.snapshot(repository, revision, caller)
            return await self._file(request, snapshot, unquote(file["path"]))
        is_cached = request.method == hdrs.METH_POST if parts[:1] == ["paths-info"] else reads
        if api is None or not is_cached:
            checked_path(unquote(path))
            hub = self._repositories
            return await forward(request, hub.upstream, hub.base, "/hf/")
        if parts[:1] == ["xet-read-token"]:
            raise NotFoundError(
                "the client has a list of files from the hub itself, and wants to use Xet",
                hint="set HF_HUB_DISABLE_XET=1 beside HF_ENDPOINT",
            )
        repository = HubRepository(api["kind"], unquote(api["id"]))
        if request.method == hdrs.METH_POST:
            paths = await _paths_in(request)
            revision = "/".join(parts[1:]) or "main"
            snapshot = await self._repositories.snapshot(repository, revision, caller)
            return json_response(await snapshot.entries_at(paths))
        return await self._api(request, repository, parts, query, caller)

    async def _api(
        self,
        request: web.Request,
        repository: HubRepository,
        parts: list[str],
        query: str,
        caller: HubCaller,
    ) -> web.Response:
        """What the hub answers, without Xet."""
        now = asyncio.get_running_loop().time
        end_s, count = now() + JOINED_WITHIN_S, 0
        joined: list[Any] = []
        following = None
        token = await self._repositories.token_for(repository, caller)
        async with aclosing(self._repositories.pages(repository, parts, query, token)) as pages:
            async for page in pages:
                value = page.decoded(object)
                try:
                    value = _without_xet(value) if b'"xet' in page.body else value
                except RecursionError:
                    raise ProtocolError("the hub's answer is nested too deeply") from None
                if not isinstance(value, list):
                    return json_response(value)
                joined += value
                following, count = page.next_query, count + 1
                if count == JOINED_PAGES_MAX or now() > end_s:
                    break
        response = json_response(joined)
        if following is not None:
            path = request.raw_path.partition("?")[0]
            link = f"{request.scheme}://{request.host}{path}?{following}"
            response.headers[hdrs.LINK] = f'<{link}>; rel="next"'
        return response

    async def _file(
        self, request: web.Request, snapshot: CommitView, path: str
    ) -> web.StreamResponse:
        headers = {REPO_COMMIT: snapshot.commit}
        file = await snapshot.file(path)
        if file is None:
            headers[ERROR_CODE] = "EntryNotFound"
            raise HttpRefusal(404, NotFoundError.code, "no such file in this revision", "", headers)
        location, size_bytes = snapshot.location(file), file.expected.size_bytes or 0
        if size_bytes > PLAIN_BYTES_MAX:
            hint = f"strew get hf://{snapshot.repository.name}"
            reason = "clients refuse files above 50 GB here"
            raise HttpRefusal(403, DeniedError.code, reason, hint, headers)
        etag = f'"{file.expected.digest}"'
        headers |= {hdrs.ETAG: etag, "X-Linked-Etag": etag, "X-Linked-Size": str(size_bytes)}
        record = SourceRecord(snapshot.commit, size_bytes, headers)
        response, part = response_to(request, record)
        if request.method == hdrs.METH_HEAD or part is None:
            return response
        return await self._send(request, location, record)


def _token_in(request: web.Request) -> str:
    header = request.headers.get(hdrs.AUTHORIZATION, "").strip()
    return bearer_of(header) if header.isascii() else ""


async def _paths_in(request: web.Request) -> list[str]:
    """The paths that a form or JSON names. Raises UsageError if it names none."""
    body = await body_of(request, PATHS_BYTES_MAX)
    try:
        if request.content_type == "application/json":
            paths = msgspec.json.decode(body)["paths"]
        else:
            paths = parse_qs(body.decode())["paths"]
        named = msgspec.convert([paths] if isinstance(paths, str) else paths, list[str])
    except (msgspec.DecodeError, ValueError, KeyError, TypeError):
        raise UsageError("the request names no paths") from None
    return list(dict.fromkeys(named))


def _without_xet(value: Any) -> Any:
    """A JSON value without the fields of Xet, which make clients download from elsewhere."""
    if isinstance(value, dict):
        return {
            name: _without_xet(inner)
            for name, inner in value.items()
            if name not in ("xetHash", "xetEnabled")
        }
    return [_without_xet(inner) for inner in value] if isinstance(value, list) else value
