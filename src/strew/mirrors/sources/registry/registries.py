"""Requests to container registries: which may be read, their tokens, and what a name stands for.

Registries redirect to content delivery networks whose names change. So a redirect may lead to any
host on the internet, over TLS. A listed registry in a private network may also lead to other hosts
there. No credentials go to these hosts, and digests decide what is accepted.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Literal, NamedTuple
from urllib.parse import urlencode

import aiohttp
import msgspec
from aiohttp import hdrs
from yarl import URL

from strew.content.image import (
    FIELD_CHARS_MAX,
    MANIFEST_BYTES_MAX,
    MANIFEST_TYPES,
    PORT_MARK,
    PUBLIC_REGISTRIES,
    Descriptor,
    Repository,
    is_digest,
    names_registry,
    parse_registry,
    registry_sources,
    registry_urls,
)
from strew.errors import DeniedError, ProtocolError, StrewError, UnavailableError
from strew.limits.bounded import BoundedMap
from strew.mirrors.sources.http.recent import Recent
from strew.mirrors.sources.http.upstream import (
    Allowed,
    Follows,
    Upstream,
    always,
    read_body,
    url_from,
)
from strew.mirrors.sources.http.web import Location, headers_in, pieces_of, refusal_in
from strew.mirrors.sources.reading.retries import ONCE, SourceRefused
from strew.mirrors.sources.registry.logins import REFRESH_USER, Login
from strew.net.payload.window import SourceWindows
from strew.regexes import regex

Kind = Literal["manifests", "blobs"]

CONTENT_DIGEST = "Docker-Content-Digest"

ANY_MANIFEST = ", ".join((*MANIFEST_TYPES, "*/*"))

TOKEN_BYTES_MAX = 1 << 20

TOKEN_LIFE_S = 60.0
"""The lifetime of a token, unless the registry names another."""

TOKEN_KEPT = 0.9
"""The share of a token's lifetime for which it is used."""

REMEMBERED_MAX = 10_000

SERVERS_MAX = 3
"""The most servers whose challenges one request meets: the registry, and those to which it
redirects."""


_PARAMETER = regex(r'([\w-]+)\s*=\s*(?:"([^"]*)"|([^\s,]*))', re.ASCII)
_BEARER = regex(r"(?:^|,)\s*bearer\s", re.IGNORECASE)
_NAME_IN_PATH = regex(r"/v2/(.+)/(?:manifests|blobs|tags|referrers)/[^/]+")
_TOKEN = regex(r"[!-~]+")
_BLOB_STARTS, _START_BYTES = (b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"{"), 4
"""The first bytes of gzip, zstd and JSON, and how many are read to recognise them."""


class _Challenge(NamedTuple):
    """How a repository wants to be asked: with a token from `realm`, or else with the login."""

    realm: str = ""
    service: str = ""
    scope: str = ""


class _Token(msgspec.Struct, omit_defaults=True):
    token: str = ""
    access_token: str = ""
    expires_in: float | None = None

    @property
    def text(self) -> str:
        return self.token or self.access_token

    @property
    def life_s(self) -> float:
        return self.expires_in if self.expires_in and self.expires_in > 0 else TOKEN_LIFE_S


class Registries:
    """The public registries, and those in `upstreams`. To be created inside the event loop, and
    closed."""

    def __init__(
        self, upstreams: Sequence[str], on_bytes: Callable[[int], None] = lambda _: None
    ) -> None:
        self.urls = registry_urls(upstreams)
        self.sources = registry_sources(upstreams)
        """The URLs of the mirrors and caches that replace registries."""
        self._urls = {name: URL(url) for name, url in (self.urls | self.sources).items()}
        self._hosts = Allowed([text for text in upstreams if "://" not in text])
        listed = {
            url.host or ""
            for name, url in self._urls.items()
            if name not in PUBLIC_REGISTRIES or name in upstreams or name in self.sources
        }
        allowed = Allowed([*upstreams, *self.sources.values()], listed, is_open=True)
        self.upstream = Upstream(allowed, on_bytes)
        self._challenges: BoundedMap[tuple[object, ...], _Challenge] = BoundedMap(REMEMBERED_MAX)
        """The last challenge of each repository, by `RegistrySession.key`."""
        self._tokens: Recent[tuple[str, float]] = Recent(REMEMBERED_MAX)

    async def close(self) -> None:
        """End all requests."""
        await self._tokens.close()
        await self.upstream.close()

    def registry_in(self, part: str) -> str | None:
        """The registry that the first part of a name stands for; None if it is a namespace. Clients
        cannot write a port there: see `as_path`. A host alone also stands for its only listed port.
        Raises UsageError for an invalid host or port."""
        host, _, port = part.rpartition(PORT_MARK)
        if host and port.isdecimal():
            registry = parse_registry(f"{host}:{port}")
            return registry if names_registry(host) or registry in self._urls else None
        if not names_registry(part):
            return None
        registry = parse_registry(part)
        with_port = [name for name in self._urls if name.startswith(f"{registry}:")]
        is_address = registry.replace(".", "").isdecimal()  # it may be listed as a network
        is_listed = registry in self._urls and not is_address
        return with_port[0] if len(with_port) == 1 and not is_listed else registry

    def url_of(self, registry: str) -> URL:
        """Where a registry is read. Raises DeniedError if it may not be read."""
        if registry in self._urls:
            return self._urls[registry]
        plain = self._urls.get(registry[:-3] if registry.endswith(":80") else f"{registry}:80")
        if plain is not None and plain.scheme == "http":
            return plain
        try:
            url = URL(f"https://{registry}")
            self._hosts.check_host(url.host or "")
        except (DeniedError, ValueError):
            raise DeniedError(
                f"this node does not read from the registry {registry}",
                hint=f"start it with --mirror-upstream {registry}",
            ) from None
        return url

    def at_source(self, repository: Repository) -> Repository:
        """The repository whose login applies: a mirror or cache has logins of its own."""
        source = self.sources.get(repository.registry)
        if source is None:
            return repository
        host, _, path = source.partition("://")[2].partition("/")
        name = f"{path}/{repository.name}".partition("v2/")[2]
        return Repository(parse_registry(host), name)

    def session(self, repository: Repository, login: Login | None) -> RegistrySession:
        """Requests to a repository, anonymous without a login. Raises DeniedError if its registry
        may not be read."""
        return RegistrySession(self, self.url_of(repository.registry), repository, login)

    async def authorization(
        self, session: RegistrySession, *, rejected: bool = False
    ) -> dict[str, str]:
        """The header for the next request; none before the repository has asked for one. If the
        last one was `rejected`, a new token is requested. Raises StrewError if the
        token server gives none."""
        challenge, login = self._challenges.get(session.key), session.login
        if challenge is None or not challenge.realm:
            return {hdrs.AUTHORIZATION: login.header} if challenge and login else {}
        key = (session.key, challenge, login and login.digest)
        if rejected:
            self._tokens.forget(key)
        request = partial(self._token, session, challenge)
        try:
            token, _ = await self._tokens.get(key, request, lambda found: found[1])
        except StrewError:
            self.forget_challenge(session)
            raise
        return {hdrs.AUTHORIZATION: f"Bearer {token}"}

    def challenged(self, session: RegistrySession, response: aiohttp.ClientResponse) -> None:
        """Note how a repository wants to be asked (RFC 6750, section 3)."""
        challenge = _Challenge()
        named = _NAME_IN_PATH.search(response.url.path)
        usual_scope = f"repository:{named[1] if named else session.repository.name}:pull"
        for header in response.headers.getall(hdrs.WWW_AUTHENTICATE, ()):
            if (found := _BEARER.search(header)) is not None:
                pairs = reversed(_PARAMETER.findall(header, found.end()))
                values = {name.lower(): in_quotes or plain for name, in_quotes, plain in pairs}
                scope = values.get("scope") or usual_scope
                challenge = _Challenge(values.get("realm", ""), values.get("service", ""), scope)
        self._challenges[session.key] = challenge

    def forget_challenge(self, session: RegistrySession) -> None:
        """Ask without credentials next time: the registry may have another token server by now."""
        self._challenges.pop(session.key, None)

    async def _token(self, session: RegistrySession, challenge: _Challenge) -> tuple[str, float]:
        """A token, and for how long it may be used."""
        token = await self._request_token(session, challenge)
        return token.text, token.life_s * TOKEN_KEPT

    async def _request_token(self, session: RegistrySession, challenge: _Challenge) -> _Token:
        login = session.login
        try:
            url = url_from(challenge.realm)
        except ValueError:
            raise ProtocolError("the registry names no valid address for tokens") from None
        if login is not None and url.scheme != "https" and session.base.scheme == "https":
            raise DeniedError(f"{session.repository.registry} wants a login to be sent without TLS")
        fields = [("service", challenge.service)] if challenge.service else []
        fields += (("scope", scope) for scope in challenge.scope.split())
        if login is not None and login.user == REFRESH_USER:
            fields += (("grant_type", "refresh_token"), ("refresh_token", login.secret))
            opening = self.upstream.open(
                url,
                {hdrs.CONTENT_TYPE: "application/x-www-form-urlencoded"},
                method=hdrs.METH_POST,
                body=urlencode([*fields, ("client_id", "strew")]).encode(),
                follows=same_origin,
                via=session.via,
            )
        else:
            url = url.with_query([*url.query.items(), *fields])
            shown = {str(hdrs.AUTHORIZATION): login.header} if login else {}
            opening = self.upstream.open(url, shown, via=session.via)
        async with opening as response:
            if response.status == 404 and _is_web_page(response.headers):
                raise UnavailableError(f"{url.host} sent a web page instead of a token")
            if response.status != 200:
                raise refusal_in(response, url.host or "")
            return _token_in(await read_body(pieces_of(response), TOKEN_BYTES_MAX))


@dataclass(frozen=True, slots=True)
class RegistrySession:
    """Requests to one repository with one login; a web.Opener. One that `is_away` makes none.
    Methods raise SourceRefused with the registry's answer, or another StrewError."""

    registries: Registries
    base: URL
    repository: Repository
    login: Login | None
    is_away: bool = False
    redirected_by: tuple[URL, ...] = ()
    """The registry, if it has redirected to the server at `base`."""

    @property
    def key(self) -> tuple[object, ...]:
        """Names the repository at this server."""
        return self.repository, *_origin(self.base)

    @property
    def via(self) -> tuple[URL, ...]:
        """The servers that a request has come through, this one last; see
        upstream.Upstream.open."""
        return *self.redirected_by, self.base

    @property
    def on_bytes(self) -> Callable[[int], None]:
        return self.registries.upstream.on_bytes

    @property
    def windows(self) -> SourceWindows:
        return self.registries.upstream.windows

    def url(self, below: str) -> URL:
        """The URL of /v2/NAME/BELOW, whose parts were checked. A mirror or cache may serve several
        registries, and is told which one is meant, as by containerd."""
        registry, name = self.repository
        if registry not in self.registries.sources:
            return url_from(f"{self.base}/v2/{name}/{below}")
        return url_from(f"{self.base}/{name}/{below}").extend_query(ns=registry)

    @asynccontextmanager
    async def open(
        self,
        url: URL,
        headers: Mapping[str, str],
        *,
        method: str = hdrs.METH_GET,
        follows: Follows = always,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """The answer to a request, after the registry's challenge was met. A server to which the
        registry redirects gets an anonymous token of its own, and never the login."""
        if self.is_away:
            raise UnavailableError(f"{self.repository.registry} does not answer")
        for servers_left in reversed(range(SERVERS_MAX)):
            session = self
            if _origin(url) != _origin(self.base):
                session = replace(self, base=url.origin(), login=None, redirected_by=self.via)
            async with session._open(url, headers, method, follows) as response:
                if not (servers_left and _is_challenge_of_other(response, url)):
                    yield response
                    return
                url = response.url

    @asynccontextmanager
    async def _open(
        self, url: URL, headers: Mapping[str, str], method: str, follows: Follows
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """The answer to a request at `base`, after the challenge of that server was met."""
        registries = self.registries
        shown = await registries.authorization(self)
        for tries_left in (2, 1, 0):  # without a token, with one that is known, with a new one
            sent = {hdrs.ACCEPT: ANY_MANIFEST, **headers, **shown}
            async with AsyncExitStack() as stack:
                opening = registries.upstream.open(
                    url, sent, method=method, follows=follows, via=self.via
                )
                response = await stack.enter_async_context(opening)
                if self._is_challenge(response, shown):
                    before = shown
                    if not shown:  # after an expired token nvcr.io names a server that gives none
                        registries.challenged(self, response)
                    if tries_left:
                        shown = await registries.authorization(self, rejected=bool(shown))
                    if shown != before:
                        continue
                    registries.forget_challenge(self)
                yield response
                return

    def _is_challenge(self, response: aiohttp.ClientResponse, shown: Mapping[str, str]) -> bool:
        """Whether another token may help. One with too few rights has not expired. ECR Public
        answers an expired one with 400."""
        is_refusal = "insufficient_scope" in response.headers.get(hdrs.WWW_AUTHENTICATE, "")
        is_own = _origin(response.url) == _origin(self.base)
        is_rejected = response.status == 401 or (response.status == 400 and bool(shown))
        return is_rejected and is_own and not (shown and is_refusal)

    async def describe(self, kind: Kind, reference: str, accept: str) -> Descriptor:
        """What a tag or a digest stands for, if this login may read it. It asks with HEAD, which
        Docker Hub does not count as a pull."""
        url, name = self.url(f"{kind}/{reference}"), self.repository.registry
        async with self.open(url, {hdrs.ACCEPT: accept}, method=hdrs.METH_HEAD) as response:
            needs_get = _needs_get(kind, url, response)
            if response.status != 200 and not needs_get:
                raise refusal_in(response, name)
            digest = reference if is_digest(reference) else response.headers.get(CONTENT_DIGEST, "")
            if is_digest(digest) and not needs_get:
                size_bytes = response.content_length or None
                return _described(digest, size_bytes, response.headers, name)
        if kind == "blobs":
            return await self._describe_blob(url, reference)
        async with self.open(url, {hdrs.ACCEPT: accept}) as response:
            if response.status != 200:
                raise refusal_in(response, name)
            body = await read_body(pieces_of(response), MANIFEST_BYTES_MAX)
        self.on_bytes(len(body))
        digest = reference if is_digest(reference) else f"sha256:{hashlib.sha256(body).hexdigest()}"
        return _described(digest, len(body), response.headers, name)

    async def _describe_blob(self, url: URL, digest: str) -> Descriptor:
        """Describe a blob by its first bytes: some storage calls layers text/html."""
        async with aclosing(Location(self, url).source()) as source:
            found = await source.describe(first_bytes=_START_BYTES, patience=ONCE)
            start = await read_body(source.read_range(0, _START_BYTES, ONCE), _START_BYTES)
        is_mistyped = _is_web_page(found.headers) and start.startswith(_BLOB_STARTS)
        headers = {} if is_mistyped else found.headers
        return _described(digest, found.size_bytes, headers, self.repository.registry)


def same_origin(response: aiohttp.ClientResponse, target: URL) -> bool:
    """Follow a redirect only within its server."""
    return _origin(response.url) == _origin(target)


def _origin(url: URL) -> tuple[object, ...]:
    return url.scheme, url.host, url.port


def _is_challenge_of_other(response: aiohttp.ClientResponse, asked: URL) -> bool:
    """Whether a redirect has led to another server that wants a token."""
    wants_token = any(map(_BEARER.search, response.headers.getall(hdrs.WWW_AUTHENTICATE, ())))
    return response.status == 401 and wants_token and _origin(response.url) != _origin(asked)


def _needs_get(kind: Kind, url: URL, head: aiohttp.ClientResponse) -> bool:
    """Whether the answer to HEAD proves nothing. The address of a redirect may be signed for GET
    alone, and ECR Public refuses HEAD for all blobs."""
    if head.status == 200:
        return kind == "blobs" and _is_web_page(head.headers)
    if head.status == 403:
        return _origin(head.url) != _origin(url)
    return head.status in (405, 501) or (head.status == 401 and kind == "blobs")


def _is_web_page(headers: Mapping[str, str]) -> bool:
    return headers.get(hdrs.CONTENT_TYPE, "").lower().startswith("text/html")


def _described(
    digest: str, size_bytes: int | None, headers: Mapping[str, str], registry: str
) -> Descriptor:
    if _is_web_page(headers):  # a page to log in must not count as permission
        raise SourceRefused(403, f"{registry} answered with a web page")
    media_type = headers_in(headers, (hdrs.CONTENT_TYPE,)).get(hdrs.CONTENT_TYPE, "")
    return Descriptor(digest, size_bytes, media_type if len(media_type) <= FIELD_CHARS_MAX else "")


def _token_in(body: bytes) -> _Token:
    """Parse a token server's answer. Raises UnavailableError if the body has no token: a
    maintenance page is no refusal."""
    try:
        token = msgspec.json.decode(body, type=_Token, strict=False)
    except (msgspec.DecodeError, UnicodeDecodeError):
        token = _Token()
    if not _TOKEN.fullmatch(token.text):
        raise UnavailableError("the registry's answer has no token", hint="try again later")
    return token
