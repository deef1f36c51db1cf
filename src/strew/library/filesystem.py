"""Published artifacts as a read-only file system of fsspec, which finds it by its entry point.

    strew://NAME:TAG/PATH    strew://blake3:<64 hex digits>/PATH    strew://HOST:PORT/NAME:TAG/PATH

A version is listed as a folder, also if it is a single file. `NAME:TAG` alone is then that file,
and `NAME:TAG/` the folder. Above the versions are the parts of names: `team/app:1` is in the folder
`team`. Each call resolves the name anew.

Libraries take FileNotFoundError for "no data here": zarr reads such a chunk as zeros, and version 2
does so for any OSError. So an outage, and a version that this file system has read and that is gone
now, are errors of other classes.
"""

import errno
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any, TypeVar, cast

from fsspec import AbstractFileSystem
from fsspec.spec import AbstractBufferedFile

from strew.client.connection import Deadline, connected
from strew.client.reading import locate
from strew.client.tree import NoEntryError, Tree
from strew.content.reference import LINK_PREFIX, Link, Reference, parse_reference
from strew.errors import (
    ConfigurationError,
    NotFoundError,
    StrewError,
    UnavailableError,
    UsageError,
)
from strew.library.calls import Operation, Reporter
from strew.library.file import File, opening
from strew.library.options import Options, settings_of
from strew.protocol.addresses import parse_ip
from strew.settings.settings import Settings

PORT_MIN = 1024
"""In `model:1/a:b` the number is a tag, unless an IP address stands before it."""

Info = dict[str, Any]
_T = TypeVar("_T")


class GoneError(NotFoundError):
    """A version was removed while a program read it. It must not be an OSError; see the module."""


class StrewFileSystem(AbstractFileSystem):  # type: ignore[misc]  # fsspec has no types
    """Takes the keywords of strew.Options. It has no connections between calls."""

    protocol = "strew"

    def __init__(self, **keywords: Any) -> None:
        own = {name: keywords.pop(name) for name in Options.__optional_keys__ & keywords.keys()}
        super().__init__(**keywords)
        self._options = cast(Options, own)
        self._seen: set[Reference] = set()
        """The versions that it has found."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Worker processes get the versions too: they read chunks without opening the array."""
        return *super().__reduce__(), set(self._seen)

    def __setstate__(self, seen: set[Reference]) -> None:
        self._seen |= seen

    def _open(self, path: str, mode: str = "rb", **keywords: Any) -> "File | _Blocks":
        if mode != "rb":
            self._refuse(path)
        if keywords.get("cache_type") == "none":
            return _Blocks(self, path, self._file(path), keywords.get("block_size"))
        return self._file(path)

    def _file(self, path: str) -> File:
        return self._at(path, lambda *where: opening(*where).run())

    def info(self, path: str, **_: Any) -> Info:
        is_folder_meant, path = str(path).endswith("/"), self._strip_protocol(path)
        folder = self._folder(path)
        if isinstance(folder, _Files) and not is_folder_meant:
            return folder.info_of_opened(path)
        return folder.info(path)

    def expand_path(self, path: Any, *words: Any, **keywords: Any) -> list[str]:
        """A single file that is listed as a folder ends with a slash, so that `get` makes one."""
        paths: list[str] = super().expand_path(path, *words, **keywords)
        parents = {each.rpartition("/")[0] for each in paths}
        versions = (each for each in paths if each in parents and ":" in each.rpartition("/")[2])
        single = set(filter(self.isfile, versions))
        return [f"{each}/" if each in single else each for each in paths]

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
        """With one request for a whole artifact, not one for each of its folders."""
        path = self._strip_protocol(path)
        if ":" not in path or (maxdepth is not None and maxdepth < 1):
            return super().find(path, maxdepth, withdirs, detail, **keywords)
        infos: list[Info] = []
        with suppress(FileNotFoundError):
            folder = self._folder(path)
            infos = [folder.info(path), *folder.below(path, maxdepth)]
        kinds = ("file", "directory") if withdirs else ("file",)
        infos.sort(key=lambda info: info["name"])
        found = {info["name"]: info for info in infos if info["type"] in kinds}
        return found if detail else list(found)

    def exists(self, path: str, **_: Any) -> bool:
        return self._type(path) is not None

    def isfile(self, path: str) -> bool:
        return self._type(path) == "file"

    def isdir(self, path: str) -> bool:
        return self._type(path) == "directory"

    def _type(self, path: str) -> str | None:
        """None if nothing is there. The inherited checks take any error for a missing file. A
        version that is gone does not exist; asking for a path inside it raises GoneError."""
        try:
            return str(self.info(path)["type"])
        except FileNotFoundError:
            return None
        except GoneError:
            if all(inside for _, inside in _meanings(self._strip_protocol(path))):
                raise
            return None

    def cat(
        self, path: Any, recursive: bool = False, on_error: str = "raise", **keywords: Any
    ) -> Any:
        """`on_error` is only for errors of single files, because fsspec's mapper drops every error
        that it gets in place of a file's bytes."""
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
        """Opens each file once."""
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
        """What knows a path. Raises FileNotFoundError if no version has it."""
        if ":" in path:
            return self._at(path, _Files)
        settings = settings_of(self._options)

        async def names(_out: Reporter, _limit: Deadline) -> list[str]:
            async with connected(settings) as client:
                return [record.reference for record in await client.names()]

        return _Names(Operation(names).run())

    def _at(self, path: str, work: Callable[[Settings, Reference, str], _T]) -> _T:
        """The result of `work` for the first meaning of a path that exists. Raises
        FileNotFoundError only if the fleet has answered that there is none."""
        settings, url = settings_of(self._options), f"{LINK_PREFIX}{path}"
        errors: list[StrewError] = []
        for reference, inside in _meanings(path):
            try:
                result = work(settings, reference, inside)
            except NoEntryError as error:
                self._seen.add(reference)
                errors.append(error)
            except NotFoundError as error:
                if reference in self._seen:
                    raise GoneError(
                        f"{url}: this version is gone: {error.message}",
                        hint="push it again, or let --keep and --keep-for keep more versions",
                    ) from None
                errors.append(error)
            except (UnavailableError, ConfigurationError) as error:
                if reference in self._seen:
                    raise
                errors.append(error)
            else:
                self._seen.add(reference)
                return result
        if not errors:
            raise NoEntryError(f"{url} is not {LINK_PREFIX}NAME:TAG/PATH")
        # The version that lacks the file decides, or else the last meaning, which has an address.
        deciding = next((error for error in errors if isinstance(error, NoEntryError)), errors[-1])
        if not isinstance(deciding, NotFoundError):
            raise deciding
        raise NoEntryError(f"{url}: {deciding.message}")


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


def _meanings(path: str) -> list[tuple[Reference, str]]:
    """The reference and the path inside it: `data:2026/a:b` may be a name, or else a link."""
    parts = path.strip("/").split("/")
    ends = [number + 1 for number, part in enumerate(parts) if ":" in part][:2]
    found: list[tuple[Reference, str]] = []
    for prefix, end in zip(("", LINK_PREFIX), ends, strict=False):
        with suppress(UsageError):
            reference = parse_reference(prefix + "/".join(parts[:end]))
            meaning = reference, "/".join(parts[end:])
            if not isinstance(reference, Link):
                found.append(meaning)
            elif (first := reference.addresses[0]).host == "localhost" or parse_ip(first.host):
                return [meaning]
            elif first.port >= PORT_MIN or not found:
                found.append(meaning)
    return found


def _folder_info(path: str) -> Info:
    return {"name": path, "size": 0, "type": "directory"}


class _Files:
    """A path inside an artifact. Raises NotFoundError if there is no such artifact or path."""

    def __init__(self, settings: Settings, reference: Reference, inside: str) -> None:
        located = Operation(lambda _out, _limit: locate(settings, reference)).run()
        self._tree: Tree = located.tree
        self._index = self._tree.find(inside)

    def info(self, path: str) -> Info:
        return self._info(path, self._index)

    def info_of_opened(self, path: str) -> Info:
        """Of what `open` finds at this path: a single file needs no name."""
        is_single_file = self._index is None and not self._tree.manifest.is_tree
        return self._info(path, 0 if is_single_file else self._index)

    def _info(self, path: str, index: int | None) -> Info:
        """With the id of the artifact, by which caches of fsspec notice a new version."""
        manifest = self._tree.manifest
        info = _folder_info(path) | {"artifact": manifest.id}
        if index is not None and (entry := manifest.entries[index]).kind == "file":
            info |= {"size": entry.size_bytes, "type": "file", "mode": entry.mode}
        return info

    def below(self, path: str, depth: int | None) -> Iterator[Info]:
        """Links to folders are listed, and not entered; broken ones are left out."""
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
                f"no name begins with {path}/", hint=f"write {LINK_PREFIX}NAME:TAG/PATH"
            )
        return _folder_info(path)

    def below(self, path: str, _depth: int | None) -> Iterator[Info]:
        start = f"{path}/" if path else ""
        rests = (name[len(start) :] for name in self._references if name.startswith(start))
        return (_folder_info(start + part) for part in sorted({r.split("/")[0] for r in rests}))
