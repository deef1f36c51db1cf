"""Keeps the beginning of a file that is still being written from replacing a whole one."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Callable, Iterable
from typing import Final

from strew.store.merge.change_set import ChangeSet
from strew.store.merge.rules import STILL_WRITTEN, still_written_error
from strew.store.merge.tree import Tree

_BLOCK_BYTES: Final = 1 << 20


def hold_back(
    change_set: ChangeSet, unfinished: Iterable[bytes], continues: Callable[[int, int], bool]
) -> None:
    """Leave the target's file in place of each new one that is unfinished, unless that continues
    it, as a log does, or has its length, as a mapped file has. With --replace it is kept aside
    instead. `continues` gets the index of an entry, and the length of the target's shorter file.
    Raises InputChangedError if it is the only file, and OSError."""
    survey = change_set.survey
    with contextlib.closing(survey.files):
        for index in (
            survey.version.find(path.decode("utf-8", "surrogateescape")) for path in unfinished
        ):
            entry = survey.version.entries[index]
            if not change_set.is_new(index) or (old := survey.files.status(entry.path)) is None:
                continue
            if not stat.S_ISREG(old.st_mode) or old.st_size == entry.size_bytes:
                continue
            with contextlib.suppress(PermissionError):
                if old.st_size < entry.size_bytes and continues(index, old.st_size):
                    continue
            if change_set.rules.replaces:
                change_set.actions[index] = "replace and keep"
            elif survey.is_tree:
                change_set.fail(entry.path, "replace", STILL_WRITTEN)
                change_set.missing.add(index)
            else:
                raise still_written_error(f"cannot replace {survey.place.root!r}: {STILL_WRITTEN}")


def continues_in(stage: Tree, change_set: ChangeSet, index: int, size_bytes: int) -> bool:
    """Whether a staged file begins with the target's, which has this length."""
    path, target = change_set.entry(index).path, change_set.survey.files
    with contextlib.closing(stage), stage.opened(path) as new, target.opened(path) as old:
        for offset_bytes in range(0, size_bytes, _BLOCK_BYTES):
            block = os.pread(old, _BLOCK_BYTES, offset_bytes)
            if os.pread(new, len(block), offset_bytes) != block:
                return False
    return True
