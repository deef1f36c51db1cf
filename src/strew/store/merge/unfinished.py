"""Keeps the beginning of a file that is still being written from replacing a whole one."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterable
from typing import Final

from strew.errors import InputChangedError
from strew.store.merge.change_set import ChangeSet
from strew.store.merge.tree import Tree

_BLOCK_BYTES: Final = 1 << 20

_REASON: Final = "it is still being written at the source"


def hold_back(change_set: ChangeSet, stage: Tree, unfinished: Iterable[bytes]) -> None:
    """Leave the target's file in place of each staged one that is unfinished, unless that continues
    it, as a log does, or has its length, as a mapped file has. Raises InputChangedError if it is
    the only file, and OSError."""
    survey = change_set.survey
    with contextlib.closing(stage), contextlib.closing(survey.files):
        for index in (
            survey.version.find(path.decode("utf-8", "surrogateescape")) for path in unfinished
        ):
            entry = survey.version.entries[index]
            if not change_set.is_new(index) or (old := survey.files.status(entry.path)) is None:
                continue
            if not stat.S_ISREG(old.st_mode) or old.st_size == entry.size_bytes:
                continue
            if old.st_size < entry.size_bytes and _continues(stage, survey.files, entry.path):
                continue
            if not survey.is_tree:
                raise InputChangedError(
                    f"cannot replace {survey.place.root!r}: {_REASON}",
                    hint="run the same command again when it is complete",
                )
            change_set.fail(entry.path, "replace", _REASON)
            change_set.missing.add(index)


def _continues(stage: Tree, target: Tree, path: str) -> bool:
    """Whether a staged file begins with all of the target's."""
    with (
        contextlib.suppress(PermissionError),
        stage.opened(path) as new,
        target.opened(path) as old,
    ):
        offset_bytes = 0
        while block := os.pread(old, _BLOCK_BYTES, offset_bytes):
            if os.pread(new, len(block), offset_bytes) != block:
                return False
            offset_bytes += len(block)
        return True
    return False
