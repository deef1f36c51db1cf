"""A store under test, a publisher beside it, and a folder to install into."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from strew.content.manifest import Manifest
from strew.store.disk import DiskStore
from tests.store.makers import write_file
from tests.store.shortcuts import no_flushes as no_flushes
from tests.store.shortcuts import no_other_processes as no_other_processes
from tests.support.memory_store import MemoryStore


@pytest.fixture
def store(tmp_path: Path) -> Iterator[DiskStore]:
    disk = DiskStore(tmp_path / "store")
    yield disk
    disk.close()


@pytest.fixture
def origin() -> Iterator[MemoryStore]:
    publisher = MemoryStore()
    yield publisher
    publisher.close()


@pytest.fixture
def into(tmp_path: Path) -> Path:
    folder = tmp_path / "into"
    folder.mkdir()
    return folder


@pytest.fixture
def manifest(origin: MemoryStore, tmp_path: Path) -> Manifest:
    return origin.ingest(write_file(tmp_path / "file"))


@pytest.fixture(autouse=True)
def fresh_listings(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine a small folder seems large, and its listing would be used again."""
    monkeypatch.setattr("strew.store.target.leftovers._LOOKED_QUICKLY_S", float("inf"))
