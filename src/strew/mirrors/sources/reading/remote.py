"""A file or a folder outside the fleet, as its manifest will list it."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple, Protocol, Self

from strew.content.listing import Entry, order_of
from strew.content.manifest import MODE_MASK, rule_against_format_1
from strew.content.paths import broken_linux_path_rule, hides_something
from strew.content.selection import Selection, Unmatched
from strew.errors import UsageError
from strew.mirrors.sources.reading.description import Expected
from strew.mirrors.sources.reading.kept import Doubt, Kept, Peek, resumed
from strew.mirrors.sources.reading.prefetch import Pieces, Segment, in_order
from strew.mirrors.sources.reading.request_scheduler import RequestScheduler
from strew.mirrors.sources.reading.retries import LONG, Patience
from strew.mirrors.sources.reading.source import OneRequest, range_bytes_for
from strew.mirrors.sources.reading.verifier import Verifier

FILES_MAX = 500_000
"""The most files in a folder. Each takes about 1 kB of memory until all are read."""

FILE_MODE, FOLDER_MODE = 0o644, 0o755


class Readable(Protocol):
    """Gives the bytes of a file; see source.Source."""

    def read(
        self,
        offset: int = 0,
        *,
        range_bytes: int = 0,
        scheduler: RequestScheduler | None = None,
        before: Callable[[], Pieces] | None = None,
        patience: Patience = LONG,
        rank: int = 0,
    ) -> Pieces: ...

    async def compare(
        self,
        kept_bytes: int,
        peek: Peek,
        *,
        scheduler: RequestScheduler | None = None,
        patience: Patience = LONG,
        rank: int = 0,
    ) -> Doubt | None: ...

    async def aclose(self) -> None: ...


class RemoteFile(NamedTuple):
    """A file with its path in the folder; a single file has its name instead. If it has a `key`,
    that names this version of it, and what was read of it can be found there (see `stored_first`).
    `one_request` is that of its source. Unless it `is_reusable`, its source could change it without
    a sign, so a complete copy is never used again."""

    path: str
    expected: Expected
    source: Readable
    key: str = ""
    one_request: OneRequest | None = None
    is_reusable: bool = True


class Inline(NamedTuple):
    """A small content that is known already."""

    content: bytes

    async def read(
        self,
        offset: int = 0,
        *,
        range_bytes: int = 0,
        scheduler: RequestScheduler | None = None,
        before: Callable[[], Pieces] | None = None,
        patience: Patience = LONG,
        rank: int = 0,
    ) -> Pieces:
        yield self.content[offset:]

    async def compare(
        self,
        kept_bytes: int,
        peek: Peek,
        *,
        scheduler: RequestScheduler | None = None,
        patience: Patience = LONG,
        rank: int = 0,
    ) -> Doubt | None:
        return None if await peek(0, kept_bytes) == self.content[:kept_bytes] else Doubt.BYTES

    async def aclose(self) -> None:
        pass


@dataclass(frozen=True, slots=True)
class Remote:
    """The file or folder at an address. The caller closes it.

    `root` and `entries` are those of the manifest of a `push` of these files, and `files` are in
    its order. Two Remotes with the same `mark` have the same content, and may be read by the same
    callers. Only a single file can be of unknown size; its entry then says 0.
    `left_out` has the first names in the paths of files that were not selected. `warnings` name
    the patterns that matched nothing."""

    mark: str
    root: Entry
    entries: list[Entry]
    files: list[RemoteFile]
    size_bytes: int | None
    left_out: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()

    @classmethod
    def file(cls, mark: str, file: RemoteFile) -> Self:
        """A single file. Raises UsageError if its name is not valid."""
        size_bytes = file.expected.size_bytes
        root = Entry(checked_name(file.path), "file", FILE_MODE, size_bytes or 0)
        return cls(mark, root, [root], [file], size_bytes)

    @classmethod
    def folder(
        cls,
        mark: str,
        name: str,
        files: Iterable[RemoteFile],
        *,
        links: Mapping[str, str] | None = None,
        folders: Iterable[str] = (),
    ) -> Self:
        """A folder. `links` has targets by path; `folders` needs only the empty ones. This takes
        seconds for the largest. Raises UsageError if a path is not valid, or there are too many."""
        by_path = {file.path: file for file in files}
        check_count(len(by_path))
        entries = [
            Entry(path, "file", FILE_MODE, file.expected.size_bytes or 0)
            for path, file in by_path.items()
        ]
        entries += (
            Entry(path, "link", MODE_MASK, 0, target) for path, target in (links or {}).items()
        )
        empty = set(folders)
        for path in (*(entry.path for entry in entries), *empty):
            _check_path(path)
        above = empty | folders_above((*(entry.path for entry in entries), *empty))
        for entry in entries:
            if entry.path in above:
                raise UsageError(
                    f"cannot send {entry.path[:200]!a}: it is a file and a folder",
                    hint="rename one of them",
                )
        entries += (Entry(path, "dir", FOLDER_MODE) for path in above)
        root = Entry(checked_name(name), "dir", FOLDER_MODE)
        needs_2 = bool(rule_against_format_1(root, entries))
        entries.sort(key=lambda entry: order_of(entry.path) if needs_2 else entry.path.encode())
        ordered = [by_path[entry.path] for entry in entries if entry.kind == "file"]
        size_bytes = sum(entry.size_bytes for entry in entries)
        return cls(mark, root, entries, ordered, size_bytes)

    @property
    def name(self) -> str:
        return self.root.path

    @property
    def warnings_of_reading(self) -> tuple[str, ...]:
        """Why `read` has gone on with one request, if it has."""
        return tuple(filter(None, (self._one_request.reason,)))

    @property
    def is_reusable(self) -> bool:
        """Whether a stored content with this mark may be used in place of a reading."""
        return all(file.is_reusable for file in self.files)

    @property
    def is_unconfirmed(self) -> bool:
        """Whether `read` may have given another version than `mark` names."""
        return self._one_request.is_unconfirmed

    @property
    def _one_request(self) -> OneRequest:
        """The `OneRequest` of a single file. A folder has none, and gets a new one."""
        return (self.files[0].one_request if self.root.kind == "file" else None) or OneRequest()

    def named(self, name: str) -> Remote:
        """The same content under another name. Raises UsageError if that is not valid."""
        if name == self.name:
            return self
        if self.root.kind == "file":
            return self.file(self.mark, self.files[0]._replace(path=name))
        links = {entry.path: entry.target for entry in self.entries if entry.kind == "link"}
        folders = (entry.path for entry in self.entries if entry.kind == "dir")
        return self.folder(self.mark, name, self.files, links=links, folders=folders)

    def selected(self, selection: Selection) -> Remote:
        """The selected files of a content without links. Raises NotFoundError if there are none."""
        if not selection:
            return self
        is_selected = selection.matcher()
        parents = folders_above(entry.path for entry in self.entries)
        leaves = [entry for entry in self.entries if entry.path not in parents]
        paths = {entry.path for entry in leaves if is_selected(entry.path, entry.kind == "dir")}
        if not paths:
            raise selection.nothing_in(self.name)
        seen = ((entry.path, entry.kind == "dir") for entry in leaves)
        warnings = Unmatched(selection).see(seen).warnings(self.name)
        if len(paths) == len(leaves):
            return replace(self, warnings=warnings)
        part = self.folder(
            mark_of_part(self.mark, paths),
            self.name,
            (file for file in self.files if file.path in paths),
            folders=(entry.path for entry in leaves if entry.kind == "dir" and entry.path in paths),
        )
        return replace(part, warnings=warnings)

    def read(self, offset: int = 0, kept: Kept | None = None, patience: Patience = LONG) -> Pieces:
        """The bytes of all files from this offset of the content on; of what is `kept`, the source
        is asked only for samples. Large files are read in several ranges at once, and small ones
        ahead. They must go through `verifier`."""
        range_bytes, scheduler = range_bytes_for(self.size_bytes or 0), RequestScheduler()

        def rest(
            file: RemoteFile, rank: int, first: int, before: Callable[[], Pieces] | None
        ) -> Pieces:
            return file.source.read(
                first,
                range_bytes=range_bytes,
                scheduler=scheduler,
                before=before,
                patience=patience,
                rank=rank,
            )

        def parts() -> Iterator[Segment]:
            end = 0
            for rank, file in enumerate(self.files):
                size_bytes = file.expected.size_bytes
                start, end = end, end + (size_bytes or 0)
                first = max(0, offset - start)
                if size_bytes is not None and size_bytes <= first:
                    continue
                if kept is not None and size_bytes and not first:
                    compare = partial(
                        file.source.compare, scheduler=scheduler, patience=patience, rank=rank
                    )
                    check = None if file.expected.digest else compare
                    read = partial(
                        resumed, kept, start, size_bytes, partial(rest, file, rank), check
                    )
                else:
                    read = partial(rest, file, rank, first, None)
                yield Segment((size_bytes or 0) - first, read)

        return in_order(parts(), scheduler, range_bytes)

    def verifier(self) -> Verifier:
        """A verifier for all bytes, from the first on."""
        return Verifier((file.path, file.expected) for file in self.files)

    async def aclose(self) -> None:
        """Close what was opened to describe it."""
        for file in self.files:
            await file.source.aclose()


def mark_of_part(mark: str, paths: Iterable[str]) -> str:
    """The mark of some files of a folder. Patterns that select the same files give the same."""
    listed = "\0".join(sorted(paths)).encode(errors="surrogatepass")
    return f"part {hashlib.sha256(listed).hexdigest()} {mark}"


def folders_above(paths: Iterable[str]) -> set[str]:
    """The folders that these paths lead through."""
    found: set[str] = set()
    for path in paths:
        while (path := path.rpartition("/")[0]) and path not in found:
            found.add(path)
    return found


def check_count(count: int) -> None:
    """Raise UsageError if a folder cannot have this many files."""
    if count > FILES_MAX:
        raise UsageError(f"it has more than {FILES_MAX} files", hint="publish parts of it")


def checked_name(name: str) -> str:
    """Check the name of a file or folder. Raises UsageError if it is not valid."""
    if "/" in name:
        raise UsageError(f"cannot send {name[:200]!a}: a name may not contain '/'")
    _check_path(name)
    return name


def _check_path(path: str) -> None:
    if hides_something(path):
        rule = "it has control characters, or is not UTF-8"
    else:
        rule = broken_linux_path_rule(path.encode())
    if rule:
        raise UsageError(f"cannot send {path[:200]!a}: {rule}")
