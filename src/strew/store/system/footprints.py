"""Counts the blocks or inodes that deletions free. A file with several hard links is freed only
with the last of them."""

import os
import stat
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Literal, NamedTuple, TypeVar

from strew.store.system.folders import folder_of, opened_folder, walk
from strew.store.system.room import allocated_bytes

Unit = Literal["bytes", "inodes"]

NEGLIGIBLE: dict[Unit, int] = {"bytes": 1 << 20, "inodes": 256}
NEGLIGIBLE_SHARE = 0.1
"""A deletion is negligible if it frees less than that amount, and less than this share of what is
deleted. A model that has only its configuration for itself is the usual case. For inodes the amount
alone decides. Such deletions are made all the same if together they meet this share of a need."""

_Key = TypeVar("_Key")


class LinkedFile(NamedTuple):
    """A file that has several hard links."""

    inode: int
    links: int
    amount: int


class Footprint(NamedTuple):
    """What a file or folder takes of its disk. `linked` counts its links to each shared file."""

    own: int
    linked: Counter[LinkedFile]

    def freed_with(self, going: Counter[LinkedFile]) -> int:
        """How much of it is freed if the links of `going` are deleted, which include its own."""
        return self.own + sum(file.amount for file in self.linked if going[file] >= file.links)

    @property
    def total(self) -> int:
        """All that it takes, with its shared files."""
        return self.own + sum(file.amount for file in self.linked)


def footprint_of(path: str, unit: Unit | Literal["content"] = "bytes") -> Footprint | None:
    """Measure a file or folder. Returns None if it cannot be read. A single file counts as not
    shared, because its other links are loans, which end soon. The unit `content` is the bytes in
    files, without the rest of their last blocks."""

    def amount_of(status: os.stat_result) -> int:
        if unit == "content":
            return min(status.st_size, allocated_bytes(status)) * stat.S_ISREG(status.st_mode)
        return allocated_bytes(status) if unit == "bytes" else 1

    own, linked = 0, Counter[LinkedFile]()
    try:
        with folder_of(path) as (folder_fd, name):
            status = os.stat(name, dir_fd=folder_fd, follow_symlinks=False)
            if not stat.S_ISDIR(status.st_mode):
                return Footprint(amount_of(status), linked)
            with opened_folder(folder_fd, name) as root_fd:
                for _, entry, _ in walk(root_fd):
                    status = entry.stat(follow_symlinks=False)
                    if status.st_nlink > 1 and not stat.S_ISDIR(status.st_mode):
                        linked[LinkedFile(status.st_ino, status.st_nlink, amount_of(status))] += 1
                    else:
                        own += amount_of(status)
    except OSError:
        return None
    return Footprint(own, linked)


def among_themselves(footprints: Mapping[_Key, Footprint]) -> dict[_Key, Footprint]:
    """The footprints as they would be if their files had no links elsewhere."""
    links = Counter[int]()
    for footprint in footprints.values():
        for file, count in footprint.linked.items():
            links[file.inode] += count
    return {
        key: Footprint(
            own, Counter({f._replace(links=links[f.inode]): n for f, n in shared.items()})
        )
        for key, (own, shared) in footprints.items()
    }


def freed_by(footprints: Iterable[Footprint]) -> int:
    """What the deletion of all of these frees."""
    return sum(freed for *_, freed in in_turn(enumerate(footprints), Counter()))


def first_that_free(
    need: int,
    unit: Unit,
    footprints: Iterable[tuple[_Key, Footprint]],
    *,
    leaves_last: bool = False,
) -> dict[_Key, int]:
    """Choose the first deletions that together meet a need, and return what each of them frees.

    If all are too little, all are chosen, except the last one with `leaves_last`. A negligible
    deletion is left out unless it matters to the need."""
    chosen: dict[_Key, Footprint] = {}
    going, surplus = Counter[LinkedFile](), -need
    for key, footprint, freed in in_turn(footprints if need > 0 else (), going):
        chosen[key] = footprint
        if (surplus := surplus + freed) >= 0:
            break
    if surplus < 0 and leaves_last and chosen:
        going.subtract(chosen.popitem()[1].linked)
    negligible = {
        key: freed
        for key, footprint in reversed(chosen.items())
        if (freed := footprint.freed_with(going)) < NEGLIGIBLE[unit]
        if unit == "inodes" or freed < NEGLIGIBLE_SHARE * footprint.total
    }
    is_much = sum(negligible.values()) >= max(NEGLIGIBLE[unit], NEGLIGIBLE_SHARE * need)
    for key, freed in negligible.items():
        if freed <= max(0, surplus) or (surplus < 0 and not is_much):
            del chosen[key]
            surplus -= freed
    return {key: freed for key, _, freed in in_turn(chosen.items(), Counter())}


def in_turn(
    footprints: Iterable[tuple[_Key, Footprint]], going: Counter[LinkedFile]
) -> Iterator[tuple[_Key, Footprint, int]]:
    """What each deletion frees after those before it. `going` collects their links."""
    for key, footprint in footprints:
        going.update(footprint.linked)
        yield key, footprint, footprint.freed_with(going)
