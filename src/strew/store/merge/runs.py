"""Runs of consecutive files in one folder. A mark has a digest of each run beside the hashes of its
files, so that an unchanged run is recognised in one step."""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Iterator
from hashlib import sha256
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from strew.content.listing import Entry

FILES_MIN, FILES_MAX = 4, 256
"""A shorter run has no digest. One changed file has all of its run compared one by one."""

DIGEST_BYTES: Final = 8


class Run(NamedTuple):
    """The indexes of some entries, and a digest of their paths."""

    start: int
    end: int
    paths: bytes

    @classmethod
    def of(cls, start: int, folder: str, names: list[str]) -> Run:
        text = "\0".join([folder, *names]).encode("utf-8", "surrogateescape")
        return cls(start, start + len(names), sha256(text).digest())

    def digest(self, signatures: array[int], is_own: int) -> bytes:
        """The digest of files with these signatures, which are all strew's, or all a user's."""
        text = self.paths + bytes([is_own]) + signatures.tobytes()
        return sha256(text).digest()[:DIGEST_BYTES]


def in_runs(entries: Iterable[Entry]) -> Iterator[tuple[str, list[str], list[Entry]]]:
    """The folder, the names and the entries of each run. An entry of another kind is alone."""
    last, free = "", 0
    names: list[str] = []
    run: list[Entry] = []
    for entry in entries:
        folder, _, name = entry.path.rpartition("/")
        if folder != last or not free or entry.kind != "file":
            if run:
                yield last, names, run
            last, names, run, free = folder, [], [], FILES_MAX if entry.kind == "file" else 1
        names.append(name)
        run.append(entry)
        free -= 1
    if run:
        yield last, names, run
