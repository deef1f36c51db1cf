"""Published artifacts as a read-only file system of fsspec, which finds it by its entry point.

    strew://NAME:TAG/PATH    strew://blake3:<64 hex digits>/PATH    strew://HOST:PORT/NAME:TAG/PATH

A version is listed as a folder, also if it is a single file. `NAME:TAG` alone is then that file,
and `NAME:TAG/` the folder. Above the versions are the parts of names: `team/app:1` is in the folder
`team`. A name that is no such folder may be written without its tag `latest`.

A file system object keeps the version that a name first meant, so one scan never mixes two. fsspec
does not cache these objects, so the next `fsspec.open` or `load_dataset` sees the next version.

Libraries take FileNotFoundError for "no data here": zarr reads such a chunk as zeros, and version 2
does so for any OSError. So an outage, and a version that is gone, are errors of other classes.
"""

import errno
import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from glob import has_magic
from itertools import accumulate
from typing import Any, cast

from fsspec import AbstractFileSystem
from fsspec.implementations.local import make_path_posix
from fsspec.spec import AbstractBufferedFile

from strew.client.access import Access
from strew.client.chunks.reader import GoneError, gone
from strew.client.connection import Found
from strew.client.deadlines import Deadline
from strew.client.fleet.waiting import retrying
from strew.client.read.reading import Located, locate
from strew.client.read.tree import NoEntryError
from strew.client.versions.finding import ask_fleet, outage_of
from strew.content.digest import ARTIFACT_ID_PREFIX
from strew.content.reference import LATEST, LINK_PREFIX, Link, Reference, refuse_ticket
from strew.errors import NotFoundError, StrewError
from strew.library.addresses import Meaning, first_found, meanings_of_path, without_tracker
from strew.library.arrow import teach_pyarrow
from strew.library.calls import Operation, Reporter
from strew.library.file import File, file_in
from strew.library.options import Options, settings_of
from strew.settings.settings import Settings

FSSPEC_KEYWORDS = frozenset(
    {"use_listings_cache", "listings_expiry_time", "max_paths", "skip_instance_cache"}
    | {"asynchronous", "loop", "batch_size", "auto_mkdir"}
    | {"block_size", "cache_type", "cache_options", "default_block_size", "default_cache_type"}
)
"""What fsspec, or a library that uses it, may give to any file system."""

Info = dict[str, Any]


class StrewFileSystem(AbstractFileSystem):  # type: ignore[misc]  # fsspec has no types
    """The fsspec file system for `strew://`. It takes the keywords of strew.Options, and raises
    TypeError for others."""

    protocol = "strew"
    cachable = False

    def __init__(self, **keywords: Any) -> None:
        common = {name: keywords.pop(name) for name in FSSPEC_KEYWORDS & keywords.keys()}
        super().__init__(**common)
        self._settings = settings_of(cast(Options, keywords))
        self._versions: dict[Reference, Found] = {}
        """What each name has meant since it was first found."""
        self._located: dict[Reference, Located] = {}
        self._untagged: set[str] = set()
        """Beginnings of paths that were found to be a name without its tag."""
        teach_pyarrow()

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the resolved versions too, because worker processes read chunks without opening
        the array."""
        return *super().__reduce__(), (dict(self._versions), set(self._untagged))

    def __setstate__(self, state: tuple[dict[Reference, Found], set[str]]) -> None:
        self._versions, self._untagged = state

    def invalidate_cache(self, path: str | None = None) -> None:
        """Resolve the name in a path anew at the next call; without a path, all names."""
        named = [each.reference for each in self._meanings(self._strip_protocol(path or ""))]
        for reference in named or list(self._versions):
            self._versions.pop(reference, None)
            self._located.pop(reference, None)
        super().invalidate_cache(path)

    def _open(self, path: str, mode: str = "rb", **keywords: Any) -> "File | _Blocks":
        if mode != "rb":
            self._refuse(path)
        if keywords.get("cache_type") == "none":
            return _Blocks(self, path, self._file(path), keywords.get("block_size"))
        return self._file(path)

    def _file(self, path: str) -> File:
        located, inside = self._version_of(self._tagged(path))
        return Operation(lambda _out, _limit: file_in(located, inside)).run()

    def info(self, path: str, **_: Any) -> Info:
        is_folder_meant, path = str(path).endswith("/"), self._strip_protocol(path)
        folder = self._folder(path)
        if isinstance(folder, _Files) and not is_folder_meant:
            return folder.info_of_opened(path)
        return folder.info(path)

    def modified(self, path: str) -> datetime:
        """When the version was published."""
        return datetime.fromtimestamp(self.info(path).get("mtime", 0.0), UTC)

    created = modified

    def expand_path(
        self, path: Any, recursive: bool = False, maxdepth: int | None = None, **keywords: Any
    ) -> list[str]:
        """Expand patterns and folders to paths. A single file that is listed as a folder ends with
        a slash, so that `get` makes one."""
        given = [path] if isinstance(path, str | os.PathLike) else list(path)
        literal = {each for each in map(self._strip_protocol, given) if self._is_literal(each)}
        others = [each for each in given if self._strip_protocol(each) not in literal]
        expanded = set(literal)
        if others or not literal:
            expanded.update(super().expand_path(others, recursive, maxdepth, **keywords))
        for each in literal if recursive else ():
            expanded.update(self.find(each, maxdepth, withdirs=True))
        paths = sorted(expanded)
        parents = {each.rpartition("/")[0] for each in paths}
        versions = (
            each
            for each in paths
            if each in parents and (":" in each.rpartition("/")[2] or each in self._untagged)
        )
        single = set(filter(self.isfile, versions))
        return [f"{each}/" if each in single else each for each in paths]

    def _is_literal(self, path: str) -> bool:
        """Whether a path looks like a pattern, but exists as it is written, as `x[1].csv` may."""
        return "*" not in path and has_magic(path) and self.exists(path)

    def get(self, rpath: Any, lpath: Any, *words: Any, **keywords: Any) -> Any:
        """Copy files to this machine. By itself, fsspec would make a folder of `lpath` for a file
        whose name looks like a pattern."""
        is_file = isinstance(rpath, str) and self._is_literal(rpath) and self.isfile(rpath)
        if is_file and isinstance(lpath, str) and not (lpath.endswith("/") or os.path.isdir(lpath)):
            rpath, lpath = [rpath], [make_path_posix(lpath)]
        return super().get(rpath, lpath, *words, **keywords)

    def ls(self, path: str, detail: bool = True, **_: Any) -> list[Info] | list[str]:
        path = self._strip_protocol(path)
        folder = self._folder(path)
        own = folder.info(path)
        found = [own] if own["type"] == "file" else list(folder.below(path, 1))
        return found if detail else [info["name"] for info in found]

    def find(
        self,
        path: str,
        maxdepth: int | None = None,
        withdirs: bool = False,
        detail: bool = False,
        **keywords: Any,
    ) -> Any:
        """List the paths below a path, with one request for a whole artifact, not one for each of
        its folders."""
        path = self._strip_protocol(path)
        if ":" not in self._tagged(path) or (maxdepth is not None and maxdepth < 1):
            return super().find(path, maxdepth, withdirs, detail, **keywords)
        infos: list[Info] = []
        with suppress(FileNotFoundError):
            folder = self._folder(path)
            infos = [folder.info(path), *folder.below(path, maxdepth)]
        kinds = ("file", "directory") if withdirs else ("file",)
        infos.sort(key=lambda info: info["name"])
        found = {info["name"]: info for info in infos if info["type"] in kinds}
        return found if detail else list(found)

    def glob(self, path: str, maxdepth: int | None = None, **keywords: Any) -> Any:
        """Find the paths that match a pattern. With `detail`, the paths know their version; see
        `_Listed`."""
        found: Any
        if self._is_literal(literal := self._strip_protocol(path)):
            found = {literal: self.info(literal)} if keywords.get("detail") else [literal]
        else:
            found = super().glob(path, maxdepth=maxdepth, **keywords)
        if not isinstance(found, dict):
            return found
        return {self._listed(name): info for name, info in found.items()}

    def _listed(self, path: str) -> str:
        for reference, inside, _ in self._meanings(path):
            if (found := self._versions.get(reference)) is not None:
                at = ",".join(map(str, reference.addresses)) if isinstance(reference, Link) else ""
                listed = _Listed(path)
                listed.url = LINK_PREFIX + "/".join(filter(None, (at, found.artifact, inside)))
                return listed if inside else path
        return path

    def exists(self, path: str, **_: Any) -> bool:
        return self._type(path) is not None

    def isfile(self, path: str) -> bool:
        return self._type(path) == "file"

    def isdir(self, path: str) -> bool:
        return self._type(path) == "directory"

    def _type(self, path: str) -> str | None:
        """The type of what is at a path; None if nothing is there. The inherited checks take any
        error for a missing file. A version that is gone does not exist; asking for a path inside it
        raises GoneError."""
        try:
            return str(self.info(path)["type"])
        except FileNotFoundError:
            return None
        except GoneError:
            if all(meaning.inside for meaning in self._meanings(self._strip_protocol(path))):
                raise
            return None

    def cat(
        self, path: Any, recursive: bool = False, on_error: str = "raise", **keywords: Any
    ) -> Any:
        """Read whole files. `on_error` is only for errors of single files, because fsspec's mapper
        drops every error that it gets in place of a file's bytes."""
        if on_error == "raise":
            return super().cat(path, recursive, on_error, **keywords)
        found = super().cat(path, recursive, "return", **keywords)
        if not isinstance(found, dict):
            return found
        for value in found.values():
            if isinstance(value, StrewError) and not isinstance(value, OSError):
                raise value
        if on_error == "return":
            return found
        return {name: data for name, data in found.items() if not isinstance(data, Exception)}

    def cat_ranges(
        self,
        paths: Sequence[str],
        starts: Sequence[int | None] | int | None,
        ends: Sequence[int | None] | int | None,
        max_gap: int | None = None,
        on_error: str = "return",
        **_: Any,
    ) -> list[bytes | Exception]:
        """Read ranges of files, and open each file only once."""
        firsts = starts if isinstance(starts, Sequence) else [starts] * len(paths)
        lasts = ends if isinstance(ends, Sequence) else [ends] * len(paths)
        by_path: dict[str, dict[int, slice]] = {}
        for number, (path, first, end) in enumerate(zip(paths, firsts, lasts, strict=True)):
            by_path.setdefault(path, {})[number] = slice(first, end)
        found: dict[int, bytes | Exception] = {}
        for path, parts in by_path.items():
            try:
                with self._file(self._strip_protocol(path)) as file:
                    for number, part in parts.items():
                        first, end, _step = part.indices(file.size)
                        file.seek(first)
                        found[number] = file.read(max(0, end - first))
            except Exception as error:
                if on_error != "return":
                    raise
                found |= {number: error for number in parts if number not in found}
        return [found[number] for number in range(len(paths))]

    def cat_file(
        self, path: str, start: int | None = None, end: int | None = None, **_: Any
    ) -> bytes:
        return cast(bytes, self.cat_ranges([path], start, end, on_error="raise")[0])

    def _refuse(self, path: str, *_: Any, **_keywords: Any) -> None:
        raise OSError(errno.EROFS, "strew:// is read-only; strew.push publishes", path)

    _rm = rm_file = rmdir = mkdir = makedirs = cp_file = put_file = _refuse

    def _folder(self, path: str) -> "_Files | _Names":
        """The object that can list a path: the files of a version, or the names above them. Raises
        FileNotFoundError if no version has it."""
        if ":" in (tagged := self._tagged(path)):
            return _Files(*self._version_of(tagged))
        return _Names(self._references(self._settings))

    def _references(self, settings: Settings) -> list[str]:
        """All names."""
        names = partial(ask_fleet, Access.of(settings), lambda client: client.names())

        async def work(_out: Reporter, limit: Deadline) -> list[str]:
            return [
                record.reference for record in await retrying(names, outage_of(settings.at, limit))
            ]

        return Operation(work).run()

    def _meanings(self, path: str) -> list[Meaning]:
        """The meanings of a path, as far as they are known without a request."""
        return meanings_of_path(self._with_known_tag(path))

    def _with_known_tag(self, path: str) -> str:
        for name in _beginnings(path) if self._untagged else ():
            if name in self._untagged:
                return f"{name}:{LATEST}{path[len(name) :]}"
        return path

    def _tagged(self, path: str) -> str:
        """A path with the tag `latest` written out, if it begins with a name that lacks it. Raises
        UsageError for a ticket."""
        refuse_ticket(path)
        path = self._with_known_tag(path)
        rest, settings = without_tracker(path, self._settings)
        if not rest or meanings_of_path(rest):
            return path
        names = _beginnings(rest)
        references = self._references(settings)
        for name in names:
            if not any(reference.startswith(f"{name}/") for reference in references):
                if f"{name}:{LATEST}" in references:
                    self._untagged.add(path.removesuffix(rest) + name)
                break
        return self._with_known_tag(path)

    def _version_of(self, path: str) -> tuple[Located, str]:
        """The version that a path is in, and the path inside it. Raises FileNotFoundError only if
        the fleet has answered that there is no such name."""
        meanings = meanings_of_path(path)
        meanings = [each for each in meanings if each.reference in self._versions] or meanings
        if not meanings:
            raise NoEntryError(f"{LINK_PREFIX}{path} is not {LINK_PREFIX}NAME:TAG/PATH")
        if (located := self._located.get(meanings[0].reference)) is not None:
            return located, meanings[0].inside

        async def work(_out: Reporter, limit: Deadline) -> tuple[Located, str]:
            return await first_found(meanings, self._locate, self._settings, limit)

        try:
            return Operation(work).run()
        except GoneError:
            raise
        except NotFoundError as error:
            raise NoEntryError(f"{LINK_PREFIX}{path}: {error.message}") from None

    async def _locate(self, reference: Reference) -> Located:
        """Locate the artifact of a reference, and remember its version. If several threads resolve
        a name at once, the first answer counts for all."""
        found = self._versions.get(reference)
        try:
            located = await locate(self._settings, reference, found)
        except NotFoundError:
            if found is not None:
                raise gone(found) from None
            raise
        if self._versions.setdefault(reference, located.found) != located.found:
            return await self._locate(reference)
        return self._located.setdefault(reference, located)


class _Listed(str):
    """A path that becomes the address of its version, by id, when `strew://` is put before it.

    That is how Hugging Face's datasets makes addresses of what `glob` has found. It caches each
    download by its address alone, whatever the ETag says, and opens each with a new file system.
    With names it would return the rows of an old version, or those of two."""

    url: str

    def __radd__(self, before: str) -> str:
        return self.url if before == LINK_PREFIX else before + str(self)


class _Blocks(AbstractBufferedFile):  # type: ignore[misc]
    """The kind of file into which `blockcache::` of fsspec puts its own cache."""

    def __init__(self, fs: StrewFileSystem, path: str, file: File, block_size: int | None) -> None:
        self._file = file
        super().__init__(fs, path, block_size=block_size, cache_type="none", size=file.size)

    def _fetch_range(self, start: int, end: int) -> bytes:
        self._file.seek(start)
        return self._file.read(max(0, min(end, self._file.size) - start))

    def close(self) -> None:
        super().close()
        self._file.close()


def _beginnings(path: str) -> list[str]:
    """The prefixes of a path: `a`, `a/b` and `a/b/c` for `a/b/c`."""
    return list(accumulate(path.split("/"), "{}/{}".format))


def _folder_info(path: str) -> Info:
    return {"name": path, "size": 0, "type": "directory"}


class _Files:
    """A path inside an artifact. Raises NoEntryError if there is no such path."""

    def __init__(self, located: Located, inside: str) -> None:
        self._tree = located.tree
        self._index = self._tree.find(inside)
        publication = located.found.publication
        self._published_s = publication.published_s if publication is not None else 0.0

    def info(self, path: str) -> Info:
        return self._info(path, self._index)

    def info_of_opened(self, path: str) -> Info:
        """The details of what `open` finds at this path: a single file needs no name."""
        is_single_file = self._index is None and not self._tree.manifest.is_tree
        return self._info(path, 0 if is_single_file else self._index)

    def _info(self, path: str, index: int | None) -> Info:
        """The details of an entry, as fsspec wants them. Caches notice a new version by `ETag` or
        by `mtime`. So the time is that of the name, not a published time of the file, which two
        versions can share. An id has the time 0."""
        manifest = self._tree.manifest
        tag = f"{manifest.id.removeprefix(ARTIFACT_ID_PREFIX)}-{index or 0}"
        info = _folder_info(path) | {"artifact": manifest.id, "ETag": tag}
        info["mtime"] = info["created"] = self._published_s
        if index is not None and (entry := manifest.entries[index]).kind == "file":
            info |= {"size": entry.size_bytes, "type": "file", "mode": entry.mode}
        return info

    def below(self, path: str, depth: int | None) -> Iterator[Info]:
        """The details of the entries below a path. Links to folders are listed, and not entered;
        broken ones are left out."""
        left = [(path, self._index, 1)]
        while left:
            above, folder, level = left.pop()
            for entry in self._tree.children(folder):
                name = f"{above}/{os.path.basename(entry.path)}"
                with suppress(NoEntryError):
                    index = self._tree.find(entry.path)
                    yield self._info(name, index)
                    if entry.kind == "dir" and (depth is None or level < depth):
                        left.append((name, index, level + 1))


class _Names:
    """The folders above the versions."""

    def __init__(self, references: list[str]) -> None:
        self._references = references

    def info(self, path: str) -> Info:
        if path and not any(self.below(path, 1)):
            raise NoEntryError(
                f"{path}:{LATEST} is not published, and no name begins with {path}/",
                hint=f"write {LINK_PREFIX}NAME:TAG/PATH",
            )
        return _folder_info(path)

    def below(self, path: str, _depth: int | None) -> Iterator[Info]:
        start = f"{path}/" if path else ""
        rests = (name[len(start) :] for name in self._references if name.startswith(start))
        return (_folder_info(start + part) for part in sorted({r.split("/")[0] for r in rests}))
