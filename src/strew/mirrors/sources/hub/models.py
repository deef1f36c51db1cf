"""Models and other repositories at hf:// addresses."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import replace
from typing import NamedTuple
from urllib.parse import unquote

from strew.content.selection import EVERYTHING, Selection, Unmatched
from strew.errors import NotFoundError, UsageError, quoted
from strew.mirrors.sources.hub.repositories import (
    COMMIT,
    KINDS,
    CommitView,
    HubCaller,
    HubFile,
    HubRepository,
    Repositories,
    TreeEntry,
    checked_path,
    may_lack_lists,
)
from strew.mirrors.sources.reading.description import Expected
from strew.mirrors.sources.reading.remote import (
    Inline,
    Remote,
    RemoteFile,
    check_count,
    mark_of_part,
)
from strew.mirrors.sources.reading.retries import SourceRefused
from strew.regexes import regex
from strew.tasks import in_thread

LEFT_OUT_MAX = 1000
"""Names of files that were not selected which a caller is told; each report has them."""

_ADDRESS = regex(
    rf"(?:(?P<kind>{'|'.join(KINDS)})/)?(?P<id>[^/@]+(?:/[^/@]+)?)"
    r"(?:@(?P<revision>refs/(?:pr|convert)/[^/]+|[^/]*))?(?:/(?P<path>.*))?"
)


class HubAddress(NamedTuple):
    """hf://[KIND/]ID[@REVISION][/PATH], as huggingface_hub writes it."""

    repository: HubRepository
    revision: str
    path: str


def parse_address(text: str) -> HubAddress:
    """The parts of an hf:// address. Raises UsageError if it is not valid."""
    rest = text.partition("://")[2].strip("/")
    found = _ADDRESS.fullmatch(rest)
    if found is None or rest.startswith("buckets/"):
        raise UsageError(
            f"{quoted(text)} names no repository",
            hint="write hf://org/model, or in full hf://[datasets/]ORG/NAME[@REVISION][/PATH]",
        )
    return HubAddress(
        HubRepository(found["kind"] or "models", found["id"]),
        checked_path(unquote(found["revision"] or "main")),
        checked_path(found["path"] or ""),
    )


async def at_hub(
    repositories: Repositories,
    text: str,
    caller: HubCaller,
    *,
    as_cache: bool,
    selection: Selection = EVERYTHING,
) -> Remote:
    """A repository, or a folder or a file in it; `as_cache` as Hugging Face clients keep it.
    Raises NotFoundError if nothing is selected."""
    snapshot, address = await _resolved(repositories, parse_address(text), caller)
    repository, path = address.repository, address.path
    # what was read with the machine's token is not for a caller without it
    rights = "" if snapshot.is_known_as_public or caller.token else "anonymous"
    mark = f"{repositories.base} {repository.name} {snapshot.commit} {rights} {path}"
    single = await snapshot.file(path) if path else None
    name = (path or repository.id).rpartition("/")[2]
    left_out: set[str] = set()
    unmatched = Unmatched(selection)
    if single is not None:
        files = [single] if selection.matcher()(name, False) else []
        unmatched.see([(name, False)])
    else:
        files, left_out = await _files_below(snapshot, path, selection, unmatched)
    if selection and not files:
        raise selection.nothing_in(name)
    if left_out:
        mark = await in_thread(mark_of_part, mark, (file.path for file in files))
    if as_cache:
        mark = f"cache {address.revision} {mark}"
        remote = await in_thread(_as_cache, mark, snapshot, address.revision, files)
    elif single is not None:
        remote = Remote.file(mark, _remote_file(snapshot, single, name))
    else:
        below = (_remote_file(snapshot, file, file.path[len(path) :].lstrip("/")) for file in files)
        remote = await in_thread(Remote.folder, mark, name, below)
    return replace(
        remote,
        left_out=tuple(sorted(left_out)),
        warnings=unmatched.warnings(name),
    )


async def _resolved(
    repositories: Repositories, address: HubAddress, caller: HubCaller
) -> tuple[CommitView, HubAddress]:
    """The commit of an address. What looks like a path may be the rest of a branch's name."""
    try:
        return await repositories.snapshot(address.repository, address.revision, caller), address
    except SourceRefused as refused:
        if refused.status != 404 or not address.path or address.revision == "main":
            raise
    branch = HubAddress(address.repository, f"{address.revision}/{address.path}", "")
    return await repositories.snapshot(branch.repository, branch.revision, caller), branch


async def _files_below(
    snapshot: CommitView, folder: str, selection: Selection, unmatched: Unmatched
) -> tuple[list[HubFile], set[str]]:
    """The selected files, and the first names in the paths of the others. `unmatched` sees all."""
    files: list[HubFile] = []
    left_out: set[str] = set()
    is_selected = selection.matcher()

    def add(entries: list[TreeEntry]) -> None:
        for file in filter(None, (entry.file() for entry in entries)):
            inside = file.path[len(folder) :].lstrip("/")
            unmatched.see([(inside, False)])
            if is_selected(inside, False):
                files.append(file)
            elif len(left_out) < LEFT_OUT_MAX:
                left_out.add(inside.partition("/")[0])

    async with aclosing(_listed(snapshot, folder)) as pages:
        async for entries in pages:
            if not snapshot.is_public:
                await _explain_hidden_digests(snapshot, entries)
            await in_thread(add, entries)
            check_count(len(files))
    if folder and not (files or left_out):
        raise NotFoundError(f"the repository has no {quoted(folder)}", hint="check the address")
    return files, left_out


async def _listed(snapshot: CommitView, folder: str) -> AsyncGenerator[list[TreeEntry], None]:
    """The pages of a list. That the hub has none does not mean that it has no such files."""
    try:
        async with aclosing(snapshot.entries(folder)) as pages:
            async for entries in pages:
                yield entries
    except SourceRefused as refused:
        if not may_lack_lists(refused):
            raise
        name = snapshot.repository.name
        raise NotFoundError(
            f"cannot list the files of {quoted(f'{name}/{folder}'.rstrip('/'))}: {refused.message}",
            hint=f"check the address; if this hub has no API for lists, name one file, as in "
            f"hf://{name}/config.json",
        ) from None


async def _explain_hidden_digests(snapshot: CommitView, entries: list[TreeEntry]) -> None:
    """Raise the hub's refusal if a list has hidden digests. The hub hides the digests of a gated
    repository from a caller that may not read it. Asking for such a file raises the refusal that
    says so."""
    for entry in entries:
        if entry.lfs is not None and not COMMIT.fullmatch(entry.lfs.oid):
            await snapshot.file(entry.path)
            return


def _remote_file(snapshot: CommitView, file: HubFile, path: str) -> RemoteFile:
    location = snapshot.location(file)
    return RemoteFile(path, file.expected, location.source(), location.file_keys[0])


def _as_cache(mark: str, snapshot: CommitView, revision: str, files: list[HubFile]) -> Remote:
    commit, repository = snapshot.commit, snapshot.repository
    blobs = [_remote_file(snapshot, file, f"blobs/{file.expected.digest}") for file in files]
    links = {
        f"snapshots/{commit}/{file.path}": "../" * (2 + file.path.count("/")) + blob.path
        for file, blob in zip(files, blobs, strict=True)
    }
    blobs += (
        RemoteFile(f"refs/{name}", Expected(len(commit)), Inline(commit.encode()))
        for name in {"main", revision}
        if not COMMIT.fullmatch(name)
    )
    name = "--".join((repository.kind, *repository.id.split("/")))
    return Remote.folder(mark, name, blobs, links=links)
