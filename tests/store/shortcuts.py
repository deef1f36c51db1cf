"""Fixtures that save time in tests with hundreds of installations. They affect only this process
and its forks.

A tmpfs would be quick too, but it reuses no inodes, and strew does not preallocate on it.
"""

import os
import sqlite3
from functools import partial
from typing import Any

import pytest

from strew.store.system import usage
from strew.store.system.posix import libc


class _UnflushedConnection(sqlite3.Connection):
    def __init__(self, *words: Any, **more: Any) -> None:
        super().__init__(*words, **more)
        super().execute("PRAGMA synchronous=OFF")

    def execute(self, statement: str, values: Any = (), /) -> sqlite3.Cursor:
        if statement.startswith("PRAGMA synchronous="):
            statement = "PRAGMA synchronous=OFF"
        return super().execute(statement, values)


def _skip_flush(fd: int) -> int:
    os.fstat(fd)  # a closed descriptor is still an error
    return 0


@pytest.fixture
def no_flushes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Flushes return at once. Only a power cut could show the difference: a kill loses no page."""
    monkeypatch.setattr(os, "fsync", _skip_flush)
    monkeypatch.setattr(libc, "syncfs", _skip_flush)
    monkeypatch.setattr(sqlite3, "connect", partial(sqlite3.connect, factory=_UnflushedConnection))


@pytest.fixture
def no_other_processes(monkeypatch: pytest.MonkeyPatch) -> None:
    """For tests in which no program uses a version. The store does not search /proc for one."""
    monkeypatch.setattr(usage, "_processes", lambda: iter(()))
