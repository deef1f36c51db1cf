"""A file in the store that reads unchanged chunks from its earlier versions for a while."""

import errno
import os
import shutil
from pathlib import Path

import pytest

from strew.content.manifest import Manifest
from strew.errors import NotFoundError
from strew.store.chunks import loans
from strew.store.disk import DiskStore
from strew.store.inspection import inspect
from strew.store.reuse import borrowing
from tests.store.makers import KIB, copy_chunks, fetch, noise, overwrite, write_bytes
from tests.support.memory_store import MemoryStore

FIRST = noise(1000 * KIB)
SECOND = FIRST[: 300 * KIB] + b"inserted" + FIRST[300 * KIB :]
THIRD = SECOND[: 800 * KIB] + b"changed" + SECOND[800 * KIB + 7 :]


class Versions:
    """Uploads versions of one read-only file to a store, which has the first."""

    def __init__(self, store: DiskStore, origin: MemoryStore, folder: Path) -> None:
        self.store, self.origin, self.folder = store, origin, folder
        self.first = self.upload(FIRST)

    def upload(self, content: bytes) -> Manifest:
        path = self.folder / "model"
        path.unlink(missing_ok=True)
        write_bytes(path, content).chmod(0o444)
        manifest = self.origin.ingest(path)
        self.store.begin(manifest, None)
        self.store.reuse(manifest.id, lambda index: None, borrows=True)
        self.fetched = copy_chunks(self.origin, self.store, manifest)
        self.store.finish(manifest.id)
        return manifest


@pytest.fixture
def versions(
    store: DiskStore, origin: MemoryStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Versions:
    monkeypatch.setattr(borrowing, "BORROWED_BYTES_MIN", 0)
    monkeypatch.setattr(borrowing, "COPY_AFTER_S", 3600.0)
    return Versions(store, origin, tmp_path)


def content_of(store: DiskStore, manifest: Manifest) -> bytes:
    content = store.read_range(manifest.id, 0, manifest.size_bytes)
    assert content == b"".join(store.read(manifest.id, i) for i in range(manifest.chunk_count))
    for start, length in ((0, len(content)), (100_001, 9), (200_001, 300_000)):
        assert store.read_unverified(manifest.id, start, length) == content[start : start + length]
    return content


def test_it_is_complete_at_once_and_outlives_its_lenders(
    store: DiskStore, versions: Versions
) -> None:
    second, third = versions.upload(SECOND), versions.upload(THIRD)
    path = store.path_of(third.id)
    assert versions.fetched <= 2 and path.read_bytes().count(0) > 0.8 * len(THIRD)
    assert store.find(third.id).path is None, "nobody is told to read the file"
    assert store.lent_bytes() == 0
    store.drop(versions.first.id)
    assert store.lent_bytes() == len(FIRST)
    store.drop(second.id)
    assert store.lent_bytes() >= len(FIRST)
    assert content_of(store, third) == THIRD
    assert store.verify(third.id) == [] and not inspect(third, path)
    store.gc(limit_bytes=None, free_bytes=1 << 62, dry_run=False, spare=frozenset({third.id}))
    assert (path.read_bytes(), os.listdir(path.parent)) == (THIRD, ["model"])
    assert store.lent_bytes() == 0
    assert content_of(store, third) == THIRD and not inspect(third, store.find(third.id).path)


@pytest.mark.parametrize("has_index", [True, False])
def test_the_next_process_reads_and_copies_them(
    store: DiskStore, versions: Versions, tmp_path: Path, has_index: bool
) -> None:
    second = versions.upload(SECOND)
    store.drop(versions.first.id)
    ignored = shutil.ignore_patterns("" if has_index else "index.sqlite*")
    after_kill = DiskStore(shutil.copytree(store.folder, tmp_path / "killed", ignore=ignored))
    assert content_of(after_kill, second) == SECOND
    path = after_kill.path_of(second.id)
    after_kill.close()
    assert (path.read_bytes(), os.listdir(path.parent)) == (SECOND, ["model"])


def test_a_process_that_knows_no_loans_sends_no_wrong_chunk_and_loses_none(
    store: DiskStore, versions: Versions, monkeypatch: pytest.MonkeyPatch
) -> None:
    second = versions.upload(SECOND)
    store._catalogue.close_copy(second.id)
    monkeypatch.setattr(loans.Loans, "load", lambda root, manifest: None)
    with pytest.raises(NotFoundError):
        store.reader(second.id, 0)
    assert len(store.verify(second.id)) > second.chunk_count // 2
    store._catalogue.close_copy(second.id)
    monkeypatch.undo()
    store._repayment.run_now()
    assert store.verify(second.id) == []
    assert store.path_of(second.id).read_bytes() == SECOND


def test_damage_of_the_lender_is_found_before_and_after(
    store: DiskStore, origin: MemoryStore, versions: Versions
) -> None:
    lender = store.path_of(versions.first.id)
    lender.chmod(0o644)
    overwrite(lender, 0, b"rot")
    second = versions.upload(SECOND)
    assert content_of(store, second) == SECOND
    overwrite(lender, len(FIRST) - 3, b"rot")
    store._repayment.run_now()
    assert list(store.bitfield(second.id).missing()) == [second.chunk_count - 1]
    assert fetch(store, origin, second, None).read_bytes() == SECOND


def test_a_disk_without_hard_links_gets_copies(
    store: DiskStore, versions: Versions, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*arguments: object, **options: object) -> None:
        raise OSError(errno.EPERM, "no links")

    monkeypatch.setattr(os, "link", refuse)
    assert store.path_of(versions.upload(SECOND).id).read_bytes() == SECOND
    assert versions.fetched <= 2


def test_an_installation_borrows_nothing(
    store: DiskStore, origin: MemoryStore, versions: Versions, into: Path
) -> None:
    second = versions.upload(SECOND)
    store.begin(second, into / "model")
    assert store.reuse(second.id, lambda index: None, borrows=True) == len(SECOND)
    assert store.finish(second.id).read_bytes() == SECOND
    assert len(os.listdir(store.folder / "held")) == 1


def test_copied_chunks_are_flushed_before_their_loans_are_deleted(
    store: DiskStore, versions: Versions, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = store.path_of(versions.upload(SECOND).id)
    table, fsync = path.with_name(loans.FOLDER) / "table", os.fsync
    flushed = []

    def watch(fd: int) -> None:
        fsync(fd)
        if os.path.samestat(os.fstat(fd), path.stat()):
            flushed.append((path.read_bytes() == SECOND, table.exists()))

    monkeypatch.setattr(os, "fsync", watch)
    store.free_lent(1 << 62)
    assert (True, True) in flushed, "after a power loss the chunks would be nowhere"
    assert not table.parent.exists()
