"""What is published in a run, and what is found on a disk afterwards."""

import hashlib
import os
import posix
import random
import stat
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path

Files = frozenset[tuple[str, str]]
"""The path of each file or link, with a digest or a target. A single file has the path ""."""

OF_USERS = "mine-"
"""How the names of files begin that a user has added."""

_PATHS = ("a.bin", "b.txt", "lib/c.bin", "lib/d.txt", "lib/deep/e.bin")


@dataclass(frozen=True, eq=False)
class Content:
    """A file or a folder. Text stands for a link. The hook of a version that `is_bad` fails."""

    about: str
    entries: Mapping[str, bytes | str] = field(repr=False)
    is_bad: bool = False

    @cached_property
    def files(self) -> Files:
        return frozenset((path, _describe(entry)) for path, entry in self.entries.items())

    def write(self, root: Path) -> None:
        for path, entry in self.entries.items():
            (root / path).parent.mkdir(parents=True, exist_ok=True)
            if isinstance(entry, str):
                (root / path).symlink_to(entry)
            else:
                (root / path).write_bytes(entry)


def _describe(entry: bytes | str) -> str:
    return f"-> {entry}" if isinstance(entry, str) else hashlib.sha1(entry).hexdigest()[:10]


def _data(rng: random.Random, size_bytes: int) -> bytes:
    if rng.random() < 0.7:
        return rng.randbytes(size_bytes)
    lines = [rng.randbytes(20).hex().encode() for _ in range(200)]
    return b"\n".join(rng.choices(lines, k=size_bytes // 41))


def edited(rng: random.Random, data: bytes) -> bytes:
    at = rng.randint(0, len(data))
    return data[:at] + rng.randbytes(rng.randint(1, 2000)) + data[at + rng.choice((0, 1000)) :]


def draw_content(rng: random.Random, earlier: list[Content], bad_share: float) -> Content:
    """The next content of a name."""
    kinds = ["file", "file", "folder", "folder", "empty"]
    kind = rng.choice(kinds + ["next", "next", "next", "equal"] * bool(earlier))
    size_bytes = rng.choice((300, 50_000, 300_000, 700_000))
    entries: dict[str, bytes | str]
    if kind == "equal":
        return rng.choice(earlier)
    if kind == "empty":
        entries = {rng.choice(("", "a.bin")): b""}
        return next((c for c in earlier if c.entries == entries), Content("empty", entries))
    if kind == "file":
        entries = {"": _data(rng, size_bytes)}
    elif kind == "folder":
        paths = rng.sample(_PATHS, rng.randint(1, 4))
        entries = {path: _data(rng, rng.choice((0, 100, size_bytes // 2))) for path in paths}
        entries["version"] = rng.randbytes(8)
        if rng.random() < 0.3:
            entries["link"] = paths[0]
    else:
        entries = dict(earlier[-1].entries)
        path = rng.choice([path for path, entry in entries.items() if isinstance(entry, bytes)])
        entries[path] = edited(rng, entries[path])
        if path and rng.random() < 0.3:  # a file becomes a folder
            entries[f"{path}/inner"] = entries.pop(path)
    is_bad = rng.random() < bad_share
    about = f"{'bad ' * is_bad}{kind} of {sum(map(len, entries.values()))} B"
    return Content(about, entries, is_bad)


class Reader:
    """Looks at disks from outside the world: its calls take no time, and never fail."""

    def __init__(self, virtual: Callable[[os.stat_result], os.stat_result]) -> None:
        self._virtual = virtual
        self._digests: dict[tuple[int, int], str] = {}

    def forget(self) -> None:
        """A file has changed although its times have not."""
        self._digests.clear()

    def files(self, root: str, *, with_others: bool = False) -> Files:
        """What is at a path, without strew's hidden files, and without those of users."""
        return frozenset(self._walk(root, "", with_others))

    def _walk(self, path: str, inner: str, with_others: bool):
        try:
            status = posix.lstat(path)
        except (FileNotFoundError, NotADirectoryError):
            return
        if stat.S_ISLNK(status.st_mode):
            yield inner, _describe(posix.readlink(path))
        elif stat.S_ISDIR(status.st_mode):
            for name in posix.listdir(path):
                is_other = name.startswith((".strew-", OF_USERS)) or ".before-strew" in name
                if with_others or not is_other:
                    yield from self._walk(
                        f"{path}/{name}", f"{inner}/{name}".lstrip("/"), with_others
                    )
        else:
            seen = self._virtual(status)
            if (key := (seen.st_ino, seen.st_ctime_ns)) not in self._digests:
                fd = posix.open(path, os.O_RDONLY)
                self._digests[key] = _describe(posix.read(fd, status.st_size))
                posix.close(fd)
            yield inner, self._digests[key]


def digest_of(data: bytes) -> str:
    return _describe(data)
