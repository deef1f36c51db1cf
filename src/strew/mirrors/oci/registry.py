"""Answers as a container registry does to pulls (OCI Distribution Specification 1.1).

A runtime goes to the real registry if its mirror answers 404 or 503, so these come quickly. 408 and
429 never do: containerd would repeat the request here. podman and CRI-O choose once for each image,
by its first manifest. For them any later part that the fleet cannot bring is passed through from
the registry.

If the registry fails too, containerd shows only one of the two errors. `_for_containerd` makes that
the registry's.
"""

from __future__ import annotations

import asyncio
import platform
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from urllib.parse import urlencode

import aiohttp
import msgspec
from aiohttp import hdrs, web

from strew.api.formats.mirror_values import IMAGE_MIRROR_PATH, SourceRecord
from strew.api.formats.problem import HttpRefusal
from strew.api.server.responses import json_response
from strew.content.image import (
    DOCKER_HUB,
    MANIFEST_TYPES,
    Descriptor,
    Image,
    Repository,
    entries_for,
    is_digest,
    is_tag,
    parse_registry,
    platforms_of,
    repository_at,
)
from strew.errors import DeniedError, ProtocolError, StrewError, UnavailableError, UsageError
from strew.logs import Logger
from strew.mirrors.engine.contents import Contents
from strew.mirrors.engine.originals import AtLocation
from strew.mirrors.oci.evidence import Evidence
from strew.mirrors.oci.images import ImagePart, Images, Rights
from strew.mirrors.serving.sending import INERT, Sender, cut, response_to
from strew.mirrors.sources.http.web import (
    headers_in,
    next_query_in,
    pieces_of,
    redirect_in,
    refusal_in,
)
from strew.mirrors.sources.reading.description import VERSION_CHARS
from strew.mirrors.sources.reading.retries import HIDDEN, ONCE, Patience, SourceRefused, retried
from strew.mirrors.sources.registry.logins import login_in
from strew.mirrors.sources.registry.registries import (
    ANY_MANIFEST,
    CONTENT_DIGEST,
    RegistrySession,
    same_origin,
)
from strew.regexes import regex

MANIFEST_WITHIN_S, BLOB_WITHIN_S = 10.0, 20.0
"""The timeouts until the headers of an answer. Lower: a busy fleet sends runtimes to the registry;
higher: they wait longer for one that does not work."""

ENTRY_WITHIN_S = 8.0
"""The timeout for reading a manifest that an index names, including the wait for a rate limit."""

_DURING_PULL = Patience(2, 60.0)
"""The retries for a part that is passed through: podman itself would wait this long for a rate
limit."""

_ROUTE = regex(r"(?P<name>.+)/(?P<kind>manifests|blobs|tags|referrers)/(?P<reference>[^/]+)")
_MEDIA_TYPE = regex(r"[ -~]{1,255}")
_CONTAINERD = regex(r"containerd/v?([0-9]{1,4})\.")
_CHALLENGE = {str(hdrs.WWW_AUTHENTICATE): 'Basic realm="strew"'}
_UNKNOWN = {"manifests": "MANIFEST_UNKNOWN", "blobs": "BLOB_UNKNOWN"}
_MISSING = _UNKNOWN | {"tags": "NAME_UNKNOWN", "referrers": "UNSUPPORTED"}
"""The codes for the registry's 404. After that of referrers, clients look for the fallback tag,
unless the code is NAME_UNKNOWN."""
_PASSED_ON = (hdrs.CONTENT_TYPE, hdrs.CONTENT_RANGE, CONTENT_DIGEST)

_log = Logger(__name__)


@dataclass(frozen=True, slots=True)
class _Pull:
    """One request, and the rights of its caller. `headers` are in each answer."""

    request: web.Request
    image: Image
    rights: Sequence[Rights]
    headers: dict[str, str]

    @property
    def can_fall_back(self) -> bool:
        """Whether the client goes to the registry for each part that fails, as containerd does."""
        return "ns" in self.request.query

    @property
    def containerd(self) -> int:
        """The major version of containerd; 0 for other clients."""
        found = _CONTAINERD.match(self.request.headers.get(hdrs.USER_AGENT, ""))
        return int(found[1]) if found and self.can_fall_back else 0


class _Tags(msgspec.Struct):
    tags: list[str] | None = None


class RegistryHandlers:
    """The routes below `/v2/`. With `asks_login`, a program that is refused is asked for its
    credentials."""

    def __init__(
        self,
        images: Images,
        contents: Contents,
        sender: Sender,
        evidence: Evidence,
        *,
        asks_login: bool,
    ) -> None:
        self._images = images
        self._contents = contents
        self._sender = sender
        self._asks_login = asks_login
        self._evidence = evidence

    async def answer(self, request: web.Request) -> web.StreamResponse:
        """Answer any request of a client. Errors have the form of the specification."""
        headers = {"Docker-Distribution-API-Version": "registry/2.0"}
        path = request.match_info["path"].strip("/")
        route = _ROUTE.fullmatch(path)
        try:
            if request.method not in (hdrs.METH_GET, hdrs.METH_HEAD):
                raise HttpRefusal(
                    405, "UNSUPPORTED", "read-only mirror", "", {"Allow": "GET, HEAD"}
                )
            if not path:
                # skopeo shows credentials only after this header; after 401 docker would go away
                return _json({}, 200, headers | (_CHALLENGE if self._asks_login else {}))
            if path == IMAGE_MIRROR_PATH:
                return _json(
                    self._evidence.report(request.query.get("repository", "")), 200, headers
                )
            if route is None:
                raise HttpRefusal(404, "UNSUPPORTED", "this mirror answers only what pulls need")
            return await self._pull(request, route, headers)
        except HttpRefusal as refusal:
            hint = f" ({refusal.hint})" if refusal.hint else ""
            code = refusal.code if refusal.code.isupper() else "UNAVAILABLE"
            errors = [{"code": code, "message": f"strew: {refusal.detail}{hint}"}]
            return _json({"errors": errors}, refusal.status, headers | refusal.headers)

    async def _pull(
        self, request: web.Request, route: re.Match[str], headers: dict[str, str]
    ) -> web.StreamResponse:
        kind, login = route["kind"], login_in(request.headers.get(hdrs.AUTHORIZATION, ""))
        try:
            image = self._image(request.query.get("ns"), *route.groups())
            rights = await self._images.rights_of_program(image.repository, login)
        except UsageError as error:
            raise HttpRefusal(400, "NAME_INVALID", error.message, error.hint) from None
        except DeniedError as error:
            raise HttpRefusal(404, "NAME_UNKNOWN", error.message, error.hint) from None
        if request.query.get("ns"):
            headers["OCI-Namespace"] = request.query["ns"]
        pull = _Pull(request, image, rights, headers)
        if kind not in _UNKNOWN:
            return await self._content(pull, kind)
        with self._evidence.counted(image.repository):
            own = self._evidence.part_of_check(image, headers)
            return own if own is not None else await self._content(pull, kind)

    async def _content(
        self, pull: _Pull, kind: str, *, is_repeated: bool = False
    ) -> web.StreamResponse:
        try:
            if kind == "manifests":
                return await self._manifest(pull)
            if kind == "blobs":
                return await self._blob(pull)
            return await self._list(pull, kind)
        except TimeoutError:
            error: StrewError = UnavailableError("the fleet has not answered in time")
        except StrewError as failure:
            error = failure
        repository = pull.image.repository
        if isinstance(error, SourceRefused) and error.status in (401, 403) and not is_repeated:
            rights = await self._images.rights_after_refusal(repository, pull.rights)
            if rights:
                return await self._content(replace(pull, rights=rights), kind, is_repeated=True)
        refusal = await self._refusal(error, kind, repository)
        if pull.containerd and pull.request.method == hdrs.METH_HEAD and refusal.status != 401:
            refusal = self._for_containerd(pull, kind, error) or refusal
        raise refusal

    def _for_containerd(self, pull: _Pull, kind: str, error: StrewError) -> HttpRefusal | None:
        """An answer to a failed lookup that does not hide the registry's own error, if there is one
        (containerd, core/remotes/docker/resolver.go).

        Version 1 shows the first error that is not 404. Version 2 prefers any status to a failed
        login or connection, so it is redirected to the registry. It would follow that with its TLS
        settings for this node, and past a cache that replaces the registry. After 429 it would
        repeat the request here."""
        status = error.status if isinstance(error, SourceRefused) else 0
        if pull.containerd == 1 or status in (404, 408, 429):
            return HttpRefusal(404, _MISSING[kind], error.message)
        registries, (repository, reference) = self._images.registries, pull.image
        if pull.request.secure or repository.registry in registries.sources:
            return None
        url = registries.session(repository, None).url(f"{kind}/{reference}")
        return HttpRefusal(307, "UNAVAILABLE", error.message, "", {str(hdrs.LOCATION): str(url)})

    def _image(self, namespace: str | None, name: str, kind: str, reference: str) -> Image:
        """The image that a request names. The registry is `ns` (containerd), or the first part of
        the name (podman), or Docker Hub (docker). Raises UsageError for an invalid name, and
        HttpRefusal for a tag or digest."""
        registry = parse_registry(namespace) if namespace else None
        first, slash, rest = name.partition("/")
        if registry is None and slash and (registry := self._images.registries.registry_in(first)):
            name = rest
        repository = repository_at(registry or DOCKER_HUB, name)
        if kind == "tags":
            if reference != "list":
                raise HttpRefusal(404, "UNSUPPORTED", "this mirror answers only what pulls need")
        elif kind == "manifests" and ":" not in reference:
            if not is_tag(reference):
                raise HttpRefusal(404, _UNKNOWN[kind], "that is not a valid tag")
        elif not is_digest(reference):
            raise HttpRefusal(400, "DIGEST_INVALID", "that is not a digest of sha256 or sha512")
        return Image(repository, reference)

    async def _refusal(self, error: StrewError, kind: str, repository: Repository) -> HttpRefusal:
        if not isinstance(error, SourceRefused) or error.status not in HIDDEN:
            return HttpRefusal(503, "UNAVAILABLE", error.message, error.hint)
        if error.status == 404:
            return HttpRefusal(404, _MISSING[kind], error.message)
        if self._asks_login:
            return HttpRefusal(401, "UNAUTHORIZED", error.message, "", _CHALLENGE)
        hint = await self._images.explain_refusal(repository)
        return HttpRefusal(404, "NAME_UNKNOWN", error.message, hint)

    # --- through the fleet -----------------------------------------------------------------------

    async def _manifest(self, pull: _Pull) -> web.StreamResponse:
        """Answer a request for a manifest. Even for HEAD the manifest must be here, so that a
        runtime is not told a digest in vain."""
        request, found = pull.request, None
        try:
            with self._evidence.through_fleet(pull.image, can_fall_back=pull.can_fall_back):
                async with asyncio.timeout(MANIFEST_WITHIN_S):
                    found = await self._images.find(
                        pull.image, "manifests", pull.rights, _accepted(request)
                    )
                    body, media_type, parsed = await self._images.manifest(found)
        except (StrewError, TimeoutError):
            is_entry = found is not None and found.descriptor.platform is not None
            if pull.can_fall_back or not is_entry:
                raise
            return await retried(partial(self._pass_through, pull, "manifests"), _DURING_PULL)
        if parsed.manifests and request.method == hdrs.METH_GET and not pull.can_fall_back:
            await self._require_quota(found, parsed.manifests)
        record = _record(pull, found, len(body))
        if _MEDIA_TYPE.fullmatch(media_type):
            record.headers[hdrs.CONTENT_TYPE] = media_type
        response, part = response_to(request, record)
        await response.prepare(request)
        if request.method == hdrs.METH_GET and part is not None:
            await response.write(body[part.first : part.end])
        return response

    async def _require_quota(self, index: ImagePart, entries: Sequence[Descriptor]) -> None:
        """Refuse an index if the registry's rate limit withholds this machine's entry. Docker Hub
        counts each manifest, and a client with a login has a higher limit. Raises SourceRefused
        then."""
        try:
            async with asyncio.timeout(ENTRY_WITHIN_S):
                entry = entries_for(entries, platforms_of(platform.machine()))[0]
                if entry.platform is not None:
                    await self._images.manifest(index.child("manifests", entry))
        except (StrewError, TimeoutError) as error:
            if isinstance(error, SourceRefused) and error.status == 429:
                raise

    async def _blob(self, pull: _Pull) -> web.StreamResponse:
        end_s, patience = asyncio.get_running_loop().time() + BLOB_WITHIN_S, ONCE
        try:
            with self._evidence.through_fleet(pull.image, can_fall_back=pull.can_fall_back):
                async with asyncio.timeout_at(end_s):
                    found = await self._images.find(pull.image, "blobs", pull.rights)
                patience = ONCE if found.session.is_away else _DURING_PULL
                return await self._blob_of_fleet(pull, found, end_s)
        except (StrewError, TimeoutError) as error:
            if pull.can_fall_back:
                raise
            if not isinstance(error, SourceRefused) or error.status not in (401, 404):
                reason = str(error) or "the fleet has not answered in time"
                _log.warning("a layer cannot come from the fleet", reason=reason)
        return await retried(partial(self._pass_through, pull, "blobs"), patience)

    async def _blob_of_fleet(
        self, pull: _Pull, found: ImagePart, end_s: float
    ) -> web.StreamResponse:
        request = pull.request
        size_bytes, location = found.descriptor.size, found.location()
        if request.method == hdrs.METH_HEAD and size_bytes is not None:
            return response_to(request, _record(pull, found, size_bytes))[0]
        self._sender.check(request, location)
        with self._contents.open(AtLocation(location)) as content:
            try:
                async with asyncio.timeout_at(end_s):
                    size_bytes = (await content.described()).size_bytes
            except TimeoutError:
                # A caching registry may send nothing until it has the whole layer. containerd gets
                # the headers and waits: if the layer fails later, it can still go to the registry.
                if size_bytes is None or not pull.can_fall_back:
                    raise
            record = _record(pull, found, size_bytes)
            # After 206 containerd would read the rest in parallel ranges. These do not fall back
            # to the registry if this node ends, and gain nothing on one machine.
            is_probe = pull.containerd and request.headers.get(hdrs.RANGE) == "bytes=0-"
            return await self._sender.send(
                request, content, location, record, has_ranges=not is_probe
            )

    # --- past the fleet --------------------------------------------------------------------------

    async def _list(self, pull: _Pull, kind: str) -> web.Response:
        """A page of tags or of referrers, for the first rights that get it."""
        request, (repository, reference) = pull.request, pull.image
        query = urlencode([pair for pair in request.query.items() if pair[0] != "ns"])
        for rights in pull.rights:
            session = self._images.registries.session(repository, rights.login)
            url = session.url(f"{kind}/{reference}?{query}")
            try:
                body, headers = await self._images.lists.get(
                    session, url, outlasts_outage=not rights.is_personal
                )
                break
            except SourceRefused as refused:
                if refused.status not in HIDDEN or rights is pull.rights[-1]:
                    raise
        if kind == "tags" and query and hdrs.LINK not in headers:
            return _page_of_tags(pull, body)
        headers = pull.headers | INERT | headers
        if (following := next_query_in(headers.pop(hdrs.LINK, ""))) is not None:
            headers[hdrs.LINK] = _link(request, following)
        return web.Response(body=body, headers=headers)

    async def _pass_through(self, pull: _Pull, kind: str) -> web.StreamResponse:
        """The registry's own answer, for the first rights that get one."""
        sessions = [
            self._images.registries.session(pull.image.repository, rights.login)
            for rights in pull.rights
        ]
        for session in sessions[:-1]:
            try:
                return await _pass_through(pull, kind, session)
            except SourceRefused as refused:
                if refused.status not in HIDDEN:
                    raise
        return await _pass_through(pull, kind, sessions[-1])


async def _pass_through(pull: _Pull, kind: str, session: RegistrySession) -> web.StreamResponse:
    """Pass on the registry's own answer. The client follows redirects to other hosts itself."""
    request, response = pull.request, web.StreamResponse(headers=pull.headers)
    url = session.url(f"{kind}/{pull.image.reference}")
    sent = headers_in(request.headers, (hdrs.RANGE,))
    try:
        async with session.open(url, sent, method=request.method, follows=same_origin) as answer:
            if (target := redirect_in(answer)) is not None:
                location = headers_in({hdrs.LOCATION: str(target)}, (hdrs.LOCATION,))
                return web.Response(status=307, headers=pull.headers | location)
            if answer.status not in (200, 206, 416):
                raise refusal_in(answer, session.repository.registry)
            _copy_head(answer, response)
            await response.prepare(request)
            async for piece in pieces_of(answer):
                session.on_bytes(len(piece))
                await response.write(piece)
    except UnavailableError as error:
        if response.prepared:
            raise cut(request, error) from None
        raise
    return response


def _copy_head(answer: aiohttp.ClientResponse, response: web.StreamResponse) -> None:
    response.set_status(answer.status)
    response.content_length = answer.content_length
    response.headers.update(INERT | headers_in(answer.headers, _PASSED_ON))


def _page_of_tags(pull: _Pull, body: bytes) -> web.Response:
    """Answer with the requested page of a list of tags. Some registries send all tags, whichever
    page was requested. Raises ProtocolError if the body is not a list of tags."""
    request, headers = pull.request, dict(pull.headers)
    try:
        tags = msgspec.json.decode(body or b"{}", type=_Tags).tags or []
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        raise ProtocolError("the registry's list of tags is not as expected") from None
    if (last := request.query.get("last")) in tags:
        tags = sorted(tag for tag in tags if tag > last)
    count = request.query.get("n", "")
    if count.isdecimal() and len(count) < 10 and int(count) < len(tags):
        tags = sorted(tags)[: int(count)]
        if tags:
            headers[hdrs.LINK] = _link(request, urlencode({"n": len(tags), "last": tags[-1]}))
    return _json({"name": pull.image.repository.name, "tags": tags}, 200, headers)


def _link(request: web.Request, query: str) -> str:
    """The header that names the next page of a list."""
    namespace = f"&{urlencode({'ns': request.query['ns']})}" if "ns" in request.query else ""
    return f'<{request.rel_url.raw_path}?{query}{namespace}>; rel="next"'


def _accepted(request: web.Request) -> str:
    """The client's Accept in one spelling, as each may be a question of its own to the registry."""
    header = ",".join(request.headers.getall(hdrs.ACCEPT, ())).lower()
    named = {part.partition(";")[0].strip() for part in header.split(",")}
    known = [media_type for media_type in MANIFEST_TYPES if media_type in named]
    is_any = len(known) in (0, len(MANIFEST_TYPES))
    return ANY_MANIFEST if is_any else ", ".join(known)


def _record(pull: _Pull, found: ImagePart, size_bytes: int | None) -> SourceRecord:
    digest = found.descriptor.digest
    headers = {**pull.headers, CONTENT_DIGEST: digest, str(hdrs.ETAG): f'"{digest}"'}
    return SourceRecord(digest.partition(":")[2][:VERSION_CHARS], size_bytes, headers)


def _json(value: object, status: int, headers: dict[str, str]) -> web.Response:
    response = json_response(value)
    response.set_status(status)
    response.headers.update(headers)
    return response
