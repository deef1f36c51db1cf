"""What a Hugging Face hub has: commits, lists of files, files, and who may read them.

Each node asks the hub itself, so no other node has a say in the commit of a revision, or in the
digests of its files. For private and gated repositories it asks with the caller's token, for each
list and each file. The token of this machine is used only to read the content of files: of those
that the caller was admitted to, and of public ones, for which the hub then allows more requests.
"""

from __future__ import annotations

import asyncio
import enum
import hashlib
import hmac
import math
import re
from collections.abc import AsyncGenerator, Callable, Collection, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Annotated, NamedTuple, TypeVar
from urllib.parse import quote, urlencode

import aiohttp
import msgspec
from aiohttp import hdrs
from yarl import URL

from strew.api.formats.mirror_values import PART_OF_MAX
from strew.content.paths import hides_something
from strew.errors import DeniedError, ProtocolError, UsageError, quoted
from strew.mirrors.sources.http.recent import Recent
from strew.mirrors.sources.http.upstream import Allowed, Upstream, read_body, url_from
from strew.mirrors.sources.http.web import (
    ERROR_CODE,
    Location,
    bearer,
    next_query_in,
    pieces_of,
    refusal_in,
)
from strew.mirrors.sources.hub.hub_token import renewed_token, token_of_machine
from strew.mirrors.sources.login_policy import LoginPolicy
from strew.mirrors.sources.reading.description import Expected
from strew.mirrors.sources.reading.retries import BRIEF, HIDDEN, SourceRefused, retried
from strew.mirrors.sources.reading.stored_first import FindStored
from strew.regexes import regex

KINDS = ("models", "datasets", "spaces", "kernels")

HUB_HOSTS = ("huggingface.co", "*.huggingface.co", "*.hf.co")
"""Where the hub redirects to for the content of files, and so do its mirrors."""

PAGE_BYTES_MAX = 32 << 20
PAGES_KEPT_BYTES_MAX = 64 << 20

PAGES_MAX = 2000
"""The most pages of one list; the hub has 1000 entries on each."""

TREES_MAX = 32
TREE_ENTRIES_MAX = 20_000
"""Lists of files kept in memory, and how much of each: 7 MB."""

REMEMBERED_MAX = 10_000

FRESH_S = 60.0
"""How long the commit of a branch is cached, and whether a repository is gated."""

PARSED_S = 2.0
"""For this long a page is not parsed again."""

ADMITTED_S = 300.0
"""For this long a token counts as good for a file or a list."""

COMMIT = regex(r"[0-9a-f]{40}|[0-9a-f]{64}")
"""Ids of git: SHA-1, or SHA-256 in newer repositories."""

_SHA256_CHARS = 64
_ID = regex(r"(?:\w[\w.-]{0,255}/)?\w[\w.-]{0,255}", re.ASCII)
_DOTS = regex(r"(?:^|[/\\])(?:\.|%2e){1,2}(?:$|[/\\;])", re.IGNORECASE)
_RECURSIVE = "recursive=true&expand=false"

T = TypeVar("T")


class HubPage(NamedTuple):
    """An answer of the hub's API, and its header Link."""

    body: bytes
    link: str = ""

    @property
    def next_query(self) -> str | None:
        """The query of the page that follows. The rest of the link is not used: mirrors of the hub
        leave its host in."""
        return next_query_in(self.link)

    def decoded(self, kind: type[T]) -> T:
        """The decoded body. Raises ProtocolError if it does not have this form."""
        try:
            return msgspec.json.decode(self.body, type=kind)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise ProtocolError(f"the hub's answer is not as expected: {error}") from None


@dataclass(frozen=True, slots=True)
class HubRepository:
    """A repository at a hub. `kind` is one of KINDS. Raises UsageError for an id that the hub would
    not have."""

    kind: str
    id: str

    def __post_init__(self) -> None:
        if not _ID.fullmatch(self.id):
            raise UsageError(f"{quoted(self.id)} names no repository", hint="write org/model")

    @property
    def name(self) -> str:
        """The repository's name, as in the URLs of its files."""
        return self.id if self.kind == "models" else f"{self.kind}/{self.id}"


class HubCaller(NamedTuple):
    """Who wants to read. One that `is_machine` has this machine's token, and needs no admission."""

    token: str = ""
    is_machine: bool = False


class HubFile(NamedTuple):
    """A file of a commit. Clients name it by its digest: SHA-256 if it is large, else git's."""

    path: str
    expected: Expected


class _Large(msgspec.Struct, rename="camel", gc=False):
    oid: str
    size: Annotated[int, msgspec.Meta(ge=0)]
    pointer_size: int = 0


class TreeEntry(msgspec.Struct, omit_defaults=True, gc=False):
    """A file or folder in a list of the hub."""

    type: str
    path: str
    oid: str
    size: Annotated[int, msgspec.Meta(ge=0)] | None = None
    lfs: _Large | None = None

    def file(self) -> HubFile | None:
        """The file; None for a folder. Raises ProtocolError if the entry is not valid."""
        if self.type != "file":
            return None
        expected = Expected(self.size, git_blob=self.oid)
        if self.lfs is not None:
            expected = Expected(self.lfs.size, sha256=self.lfs.oid)
        if expected.size_bytes is None or not COMMIT.fullmatch(expected.digest):
            raise ProtocolError(f"the hub names no size and digest for {self.path[:200]!a}")
        return HubFile(self.path, expected)


class _Info(msgspec.Struct):
    sha: str = ""
    private: bool | None = None
    gated: bool | str | None = None


class _Access(enum.Enum):
    PUBLIC = enum.auto()
    RESTRICTED = enum.auto()
    UNKNOWN = enum.auto()
    """A hub that does not say whether it is gated: files are read without a token."""


@dataclass(slots=True)
class _Tree:
    """The first pages of the list of a commit. `query` asks for the next; None if that is all."""

    entries: dict[str, TreeEntry] = field(default_factory=dict)
    query: str | None = _RECURSIVE
    misses: int = 0
    reading: asyncio.Lock = field(default_factory=asyncio.Lock)


def checked_path(path: str) -> str:
    """Check a revision or a path. Raises UsageError if a server could resolve it to another."""
    if hides_something(path):
        raise UsageError(f"{quoted(path)}: a path must be UTF-8, without control characters")
    if _DOTS.search(path):
        raise UsageError(f"{quoted(path)}: a path may not contain '.' or '..'")
    return path


class Repositories:
    """The hub at `base`, and the `hosts` that it may redirect to besides HUB_HOSTS. With
    `always_asks` no earlier answer says what a branch or a tag stands for, not even while the hub
    is down. `policy` says which token this machine has. The caller closes it.

    Methods raise SourceRefused with the hub's answer, or another StrewError."""

    def __init__(
        self,
        base: str,
        hosts: Sequence[str] = (),
        on_bytes: Callable[[int], None] = lambda _: None,
        find_stored: FindStored | None = None,
        *,
        always_asks: bool = False,
        policy: LoginPolicy = LoginPolicy.NAMED,
    ) -> None:
        self.base, self.policy = base, policy
        self._always_asks = always_asks
        self.find_stored = find_stored
        host = URL(base).host or ""
        self.upstream = Upstream(Allowed((host, *HUB_HOSTS, *hosts), (host,)), on_bytes)
        self._pages: Recent[HubPage] = Recent(
            PAGES_KEPT_BYTES_MAX, lambda page: len(page.body) + 4096
        )
        self._infos: Recent[_Info] = Recent(REMEMBERED_MAX)
        self._accesses: Recent[_Access] = Recent(REMEMBERED_MAX)
        self.trees: Recent[_Tree] = Recent(TREES_MAX)
        self.heads: Recent[HubFile | None] = Recent(REMEMBERED_MAX)

    async def close(self) -> None:
        """End all requests."""
        for recent in (self._accesses, self._infos, self.trees, self.heads, self._pages):
            await recent.close()
        await self.upstream.close()

    async def snapshot(
        self, repository: HubRepository, revision: str, caller: HubCaller
    ) -> CommitView:
        """The commit that a revision stands for now, as this caller may see it."""
        access = await self._access(repository, caller)
        commit = revision
        if not COMMIT.fullmatch(revision):
            commit = (await self._info(repository, revision, _token_for(access, caller))).sha
        if not COMMIT.fullmatch(commit):
            raise ProtocolError("the hub did not say which commit the revision stands for")
        return CommitView(self, repository, commit, caller, access)

    async def token_for(self, repository: HubRepository, caller: HubCaller) -> str:
        """The token with which to read `pages` for this caller; none for a public repository."""
        return caller.token and _token_for(await self._access(repository, caller), caller)

    async def pages(
        self, repository: HubRepository, parts: Sequence[str], query: str, token: str
    ) -> AsyncGenerator[HubPage, None]:
        """The pages of /api/KIND/ID/PARTS, from that of this query on."""
        fixed = len(parts) > 1 and COMMIT.fullmatch(parts[1]) is not None
        for _ in range(PAGES_MAX):
            url = self.api_url(repository, parts, query)
            location = Location(self.upstream, url, fixed=fixed, bytes_max=PAGE_BYTES_MAX)
            page = await self._page(replace(location, token=token))
            yield page
            if (following := page.next_query) is None:
                return
            query = following
        raise ProtocolError(f"the hub's list has more than {PAGES_MAX} pages")

    def api_url(self, repository: HubRepository, parts: Sequence[str], query: str = "") -> URL:
        """The URL of /api/KIND/ID/PARTS. Raises UsageError if a part is not valid."""
        below = "".join(f"/{quote(checked_path(part), safe='')}" for part in parts)
        return url_from(f"{self.base}/api/{repository.kind}/{repository.id}{below}?{query}")

    async def _page(self, location: Location) -> HubPage:
        """A page of the hub's API. One for everybody is kept while the hub is away."""
        if self._always_asks and not location.fixed:
            return await _page_at(location)
        token = location.token
        fresh_s = FRESH_S if not location.fixed else ADMITTED_S if token else math.inf
        key, request = (_digest(token), location.key), partial(_page_at, location)
        return await self._pages.get(key, request, fresh_s, outlasts_outage=not token)

    async def _info(self, repository: HubRepository, revision: str, token: str) -> _Info:
        async def request() -> _Info:
            async with aclosing(self.pages(repository, ("revision", revision), "", token)) as pages:
                return (await anext(pages)).decoded(_Info)

        if self._always_asks:
            return await request()
        return await self._infos.get((repository, revision, _digest(token)), request, PARSED_S)

    async def _access(self, repository: HubRepository, caller: HubCaller) -> _Access:
        """Who may read a repository. Only this request decides that: the answers to those of
        callers may have selected fields."""

        async def request() -> _Access:
            try:
                info = await self._info(repository, "main", "")
            except SourceRefused as refused:
                if refused.status not in HIDDEN:
                    raise
                return _Access.RESTRICTED
            if info.gated or info.private:
                return _Access.RESTRICTED
            return _Access.UNKNOWN if info.gated is None else _Access.PUBLIC

        if caller.is_machine and caller.token:
            return _Access.RESTRICTED
        try:
            return await self._accesses.get(repository, request, FRESH_S)
        except SourceRefused as refused:
            if refused.status != 429 or not caller.token:
                raise
            return _Access.RESTRICTED  # the caller's token has a limit of its own


class CommitView:
    """One commit, for one caller."""

    def __init__(
        self,
        repositories: Repositories,
        repository: HubRepository,
        commit: str,
        caller: HubCaller,
        access: _Access,
    ) -> None:
        self.repository, self.commit = repository, commit
        self._hub = repositories
        self._access = access
        self._token = _token_for(access, caller)
        self._machine_token = (
            caller.token
            if caller.is_machine
            else token_of_machine(repositories.base, repositories.policy)
        )

    @property
    def is_known_as_public(self) -> bool:
        """Whether the hub has said that everybody may read the files."""
        return self._access is _Access.PUBLIC

    @property
    def is_public(self) -> bool:
        """Whether no token of the caller is needed."""
        return self._access is not _Access.RESTRICTED

    async def file(self, path: str) -> HubFile | None:
        """The file at a path, if the caller may read it; None if there is none.

        The first page of the list has all files of most repositories. Beyond it the hub is asked
        for this file alone, and from the second such file on for one more page as well."""
        checked_path(path)
        if self.is_public and (tree := await self._tree_if_offered()) is not None:
            if path not in tree.entries and tree.query is not None:
                tree.misses += 1
                if tree.misses > 1 and len(tree.entries) < TREE_ENTRIES_MAX:
                    await self._extend(tree)
            if path in tree.entries or tree.query is None:
                return tree.entries[path].file() if path in tree.entries else None
        key = (_digest(self._token), self.repository, self.commit, path)
        return await self._hub.heads.get(key, partial(self._head, path), ADMITTED_S)

    async def entries_at(self, paths: Collection[str]) -> list[TreeEntry]:
        """The entries of those paths that exist."""
        tree = await self._tree()
        if tree.query is None or all(path in tree.entries for path in paths):
            return [tree.entries[path] for path in paths if path in tree.entries]
        try:
            return await retried(partial(self._paths_info, paths), BRIEF)
        except SourceRefused as refused:
            if refused.status not in (404, 405, 501):
                raise
        return await self._listed(paths)  # a mirror of the hub that takes no POST

    async def entries(self, folder: str = "") -> AsyncGenerator[list[TreeEntry], None]:
        """All entries below a folder, page by page."""
        parts = ("tree", self.commit, *filter(None, folder.split("/")))
        below = f"{folder}/" if folder else ""
        listing = self._hub.pages(self.repository, parts, _RECURSIVE, self._token)
        async with aclosing(listing) as pages:
            async for page in pages:
                found = page.decoded(list[TreeEntry])
                yield [entry for entry in found if entry.path.startswith(below)]

    def location(self, file: HubFile) -> Location:
        """Where the content of a file is. For a mirror, `file` must have admitted the caller.
        Raises DeniedError if the host of the hub is not allowed."""
        url, sha256 = self._url(file.path), file.expected.sha256
        identity = f"sha256 {sha256}" if sha256 else str(url)  # equal large files are one content
        token = self._machine_token if self._access is _Access.PUBLIC else ""
        if self._token:
            identity, token = f"private {self.repository.name} {identity}", self._machine_token
            if not token and self._is_users_token():
                token = self._token
            if not token:
                raise DeniedError(
                    "this node has no token for the hub, which private and gated repositories need",
                    hint="set HF_TOKEN or HF_TOKEN_PATH for it, with no HF_ENDPOINT of another "
                    "hub; its service reads /etc/strew/sources.env",
                )
        part_of = f"hf://{self.repository.name}@{self.commit[:7]}"[:PART_OF_MAX]
        return Location(
            *(self._hub.upstream, url, part_of, True, file.expected, token),
            renew_token=partial(renewed_token, self._hub.base, self._hub.policy),
            identity=identity,
            file_keys=self._file_keys(file),
            find_stored=self._hub.find_stored,
        )

    def _is_users_token(self) -> bool:
        """Whether the caller has shown the saved login of this process's user. Reading with it then
        lends nothing. Other callers' tokens would put private files into a fleet whose operator has
        not asked for that."""
        saved = token_of_machine(self._hub.base, LoginPolicy.PERSONAL)
        return hmac.compare_digest(_digest(saved), _digest(self._token))

    def _file_keys(self, file: HubFile) -> tuple[str, ...]:
        """The keys under which this caller may find a file of any commit; the first is for what it
        reads. A gated repository shows the digests of small files to everybody."""
        public = f"file {self.repository.name} {file.expected.digest}"
        if self._token:
            return f"private {public}", public
        return (public, f"private {public}") if self._access is _Access.PUBLIC else (public,)

    def _url(self, path: str) -> URL:
        below = f"{self.repository.name}/resolve/{self.commit}/{quote(checked_path(path))}"
        return url_from(f"{self._hub.base}/{below}")

    async def _tree(self) -> _Tree:
        async def request() -> _Tree:
            tree = _Tree()
            await self._extend(tree)
            return tree

        key = (_digest(self._token), self.repository, self.commit)
        return await self._hub.trees.get(key, request, ADMITTED_S)

    async def _tree_if_offered(self) -> _Tree | None:
        try:
            return await self._tree()
        except SourceRefused as refused:
            if not may_lack_lists(refused):
                raise
        return None

    async def _extend(self, tree: _Tree) -> None:
        """Read the next page, unless another request does meanwhile."""
        query = tree.query
        async with tree.reading:
            if query is None or query != tree.query:
                return
            listing = self._hub.pages(self.repository, ("tree", self.commit), query, self._token)
            async with aclosing(listing) as pages:
                page = await anext(pages)
            tree.entries |= {entry.path: entry for entry in page.decoded(list[TreeEntry])}
            tree.query = page.next_query

    async def _listed(self, paths: Collection[str]) -> list[TreeEntry]:
        """The entries of these paths, from as many pages as it takes."""
        wanted, found = set(paths), list[TreeEntry]()
        async with aclosing(self.entries()) as pages:
            async for entries in pages:
                found += (entry for entry in entries if entry.path in wanted)
                if len(found) >= len(wanted):
                    break
        return found

    async def _paths_info(self, paths: Collection[str]) -> list[TreeEntry]:
        url = self._hub.api_url(self.repository, ("paths-info", self.commit))
        headers = bearer(self._token) | {hdrs.CONTENT_TYPE: "application/x-www-form-urlencoded"}
        body = urlencode([("paths", path) for path in paths]).encode()
        async with self._hub.upstream.open(url, headers, method="POST", body=body) as response:
            if response.status != 200:
                raise refusal_in(response, url.host or "")
            page = HubPage(await read_body(pieces_of(response), PAGE_BYTES_MAX))
        return page.decoded(list[TreeEntry])

    async def _head(self, path: str) -> HubFile | None:
        """Ask for one file as clients do, which also shows whether the caller may read it."""
        try:
            expected = await retried(partial(self._expected_by_head, path, self._token), BRIEF)
        except SourceRefused as refused:
            code = refused.headers.get(ERROR_CODE, "EntryNotFound" if self.is_public else "")
            if refused.status == 404 and code == "EntryNotFound":
                return None
            raise
        if expected is not None:
            return HubFile(path, expected)
        try:
            file = next((entry.file() for entry in await self.entries_at((path,))), None)
        except SourceRefused as refused:
            if not may_lack_lists(refused):
                raise
            raise ProtocolError(
                f"the hub names no size and digest for {path[:200]!a}, and does not list its "
                f"files: {refused.message}"
            ) from None
        if file is not None and not self.is_public:  # the answer may have been a page to log in
            url = self._url(path)
            own = Location(self._hub.upstream, url, token=self._token)
            if (await own.first_answer()).size_bytes != file.expected.size_bytes:
                raise DeniedError("the hub does not give this file to the caller")
        return file

    async def _expected_by_head(self, path: str, token: str) -> Expected | None:
        """A file's size and digest, from a HEAD request; None if the headers lack them."""
        url = self._url(path)

        def follows(response: aiohttp.ClientResponse, target: URL) -> bool:
            """Whether to follow a redirect. A repository that was renamed redirects before it looks
            at the token."""
            return "X-Linked-Size" not in response.headers and target.origin() == url.origin()

        opening = self._hub.upstream.open(url, bearer(token), method="HEAD", follows=follows)
        async with opening as response:
            if response.status == 401 and token:  # an outdated token must not hide public files
                with suppress(SourceRefused):
                    return await self._expected_by_head(path, "")
            if response.status >= 400:
                raise refusal_in(response, url.host or "")
            headers, is_whole = response.headers, response.status == 200
        linked_size = headers.get("X-Linked-Size", "")
        size = linked_size or (headers.get(hdrs.CONTENT_LENGTH, "") if is_whole else "")
        etag = headers.get("X-Linked-Etag", "") or headers.get(hdrs.ETAG, "")
        digest = etag.removeprefix("W/").strip('"')
        if not (re.fullmatch("[0-9]{1,18}", size) and COMMIT.fullmatch(digest)):
            return None
        if len(digest) == _SHA256_CHARS and (linked_size or len(self.commit) != _SHA256_CHARS):
            return Expected(int(size), sha256=digest)
        # a digest of 64 digits may be git's or that of a large file: the list knows
        return Expected(int(size), git_blob=digest) if len(digest) != _SHA256_CHARS else None


def may_lack_lists(refused: SourceRefused) -> bool:
    """Whether a refusal of a list may come from a hub that has no such API. One that has it says
    in a header what it does not find."""
    return refused.status in (404, 405, 501) and ERROR_CODE not in refused.headers


def _token_for(access: _Access, caller: HubCaller) -> str:
    return caller.token if access is _Access.RESTRICTED else ""


def _digest(token: str) -> bytes:
    return hashlib.sha256(token.encode(errors="surrogateescape")).digest()


async def _page_at(location: Location) -> HubPage:
    async with aclosing(location.source()) as source:
        description = await source.describe(patience=BRIEF)
        async with aclosing(source.read()) as pieces:
            return HubPage(
                await read_body(pieces, PAGE_BYTES_MAX), description.headers.get(hdrs.LINK, "")
            )
