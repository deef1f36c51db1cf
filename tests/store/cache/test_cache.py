"""Cached artifacts: cheap to add, deleted first, and never wrong."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import NotFoundError
from strew.store.cache import cache
from strew.store.disk import DiskStore
from strew.store.index import catalogue
from strew.store.index.database import CACHED_BYTES_MIN
from strew.store.inspection import StoreInspection
from strew.store.values import CacheEntry, CacheUsage
from tests.store.makers import KIB, copy_chunks, fetch, noise, overwrite, write_bytes
from tests.support.memory_store import MemoryStore


def add(store: DiskStore, count: int) -> list[ArtifactId]:
    return [store.cache.add("file", b"%d" % number).id for number in range(count)]


def download(store: DiskStore, origin: MemoryStore, manifest: Manifest) -> Path:
    store.begin(manifest, None, cached=True)
    copy_chunks(origin, store, manifest)
    return store.finish(manifest.id)


def test_a_content_of_unknown_size_gets_the_id_of_a_push(
    store: DiskStore, origin: MemoryStore, tmp_path: Path
) -> None:
    content = noise(400 * KIB)
    write_bytes(tmp_path / "file", content).chmod(0o644)
    spool = store.cache.spool("file")
    spool.write(content[:1000])
    assert spool.read(900, 500) == content[900:1000]
    spool.write(content[1000:])
    manifest = spool.commit()
    spool.close()
    assert manifest.id == origin.ingest(tmp_path / "file").id
    assert store.read_range(manifest.id, 0, 1 << 20) == content
    assert store.discrepancies(manifest.id) == []
    store.cache.spool("given up").close()
    assert len(os.listdir(store.folder / "held/cache")) == 1


def test_they_are_found_but_not_listed(store: DiskStore) -> None:
    artifact = store.cache.add("empty", b"").id
    assert store.find(artifact).cached and store.bitfield(artifact).complete
    assert not (store.artifacts() or store.ids() or store.artifacts_below(store.folder))
    inspection = StoreInspection(store.folder)
    assert (inspection.rows, inspection.cached) == ([], CacheUsage(1, CACHED_BYTES_MIN))


def test_nothing_is_flushed(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, monkeypatch: pytest.MonkeyPatch
) -> None:
    statements: list[str] = []
    store._catalogue.index._db.set_trace_callback(statements.append)
    monkeypatch.delattr(os, "fsync")
    add(store, 1)
    download(store, origin, manifest)
    assert store.cache.usage().count == 2
    assert not [statement for statement in statements if "synchronous" in statement]


def test_a_key_goes_with_its_artifact(store: DiskStore) -> None:
    first, second = add(store, 2)
    store.cache.remember("a", second, b"old")
    store.cache.remember("b", second, b"record")
    store.cache.remember("a", first, b"new")
    assert store.cache.look_up("a") == CacheEntry("a", first, b"new")
    assert [entry.key for entry in store.cache.recent(5)] == ["a", "b"]
    store.drop(second)
    add(store, 2)
    assert store.cache.look_up("b") is None
    store.path_of(first).unlink()
    assert store.cache.look_up("a") is None
    add(store, 2)
    store.cache.forget("a")
    assert store.cache.look_up("a") is None


@pytest.mark.slow
def test_the_least_recently_used_are_deleted(store: DiskStore, manifest: Manifest) -> None:
    store.begin(manifest, None, cached=True)
    artifacts = add(store, 150)
    store.cache.touch(artifacts[0])
    limit_bytes = manifest.size_bytes + 10 * CACHED_BYTES_MIN
    for dry_run in (True, False):
        deleted = store.cache.trim(
            limit_bytes=limit_bytes, spare=frozenset(artifacts[1:2]), dry_run=dry_run
        )
        assert [stored.artifact for stored in deleted] == artifacts[2:142]
    assert store.cache.usage() == CacheUsage(11, limit_bytes)
    assert len(os.listdir(store.folder / "held/cache")) == 10 + 2


def test_they_give_way_before_others_and_have_their_own_limit(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, monkeypatch: pytest.MonkeyPatch
) -> None:
    fetch(store, origin, manifest, None)
    artifacts = add(store, 3)
    assert store.gc(limit_bytes=manifest.size_bytes, dry_run=False) == []
    monkeypatch.setattr(cache, "free_bytes_at", lambda path: 0)
    deleted = store.gc(limit_bytes=None, free_bytes=CACHED_BYTES_MIN + 1, dry_run=False)
    assert [stored.artifact for stored in deleted] == artifacts[:2]
    assert len(store.gc(limit_bytes=None, cache_limit_bytes=0, dry_run=False)) == 1
    assert store.ids() == {manifest.id}


def test_what_a_power_loss_left_is_never_read(
    origin: MemoryStore, manifest: Manifest, tmp_path: Path
) -> None:
    store = DiskStore(tmp_path / "store")
    path = download(store, origin, manifest)
    store.close()
    status = path.stat()
    overwrite(path, 0, bytes(100))
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
    for name in ("0" * 64, f".strew-{'1' * 64}-111111111111.part", "spool-0-0", "a user's"):
        (path.parent / name).touch()
    store = DiskStore(tmp_path / "store")
    for _ in range(2):
        with pytest.raises(NotFoundError):
            store.read_range(manifest.id, 0, 10)
    assert list(store.begin(manifest, None, cached=True).missing()) == [0]
    assert download(store, origin, manifest).read_bytes() == (tmp_path / "file").read_bytes()
    store.close()
    assert sorted(os.listdir(path.parent)) == sorted(["a user's", path.name])


def test_a_range_that_begins_inside_a_damaged_chunk_is_not_read(
    store: DiskStore, origin: MemoryStore, manifest: Manifest
) -> None:
    path = download(store, origin, manifest)
    status = path.stat()
    overwrite(path, 1000, bytes(100))
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
    with pytest.raises(NotFoundError):
        store.read_range(manifest.id, 1000, 10)


@pytest.mark.parametrize("how", ["pin", "pin while partial", "begin", "install", "take"])
def test_it_leaves_the_cache_when_it_is_needed_for_more(
    origin: MemoryStore, manifest: Manifest, tmp_path: Path, into: Path, how: str
) -> None:
    store = DiskStore(tmp_path / "store")
    store.begin(manifest, None, cached=True)
    store.cache.remember("key", manifest.id, b"")
    if how == "pin while partial":
        store.pin(manifest.id)
    download(store, origin, manifest)
    if how == "pin":
        store.pin(manifest.id)
    elif how == "take":
        store.take(tmp_path / "file")
    elif how != "pin while partial":
        assert store.begin(manifest, into / "file" if how == "install" else None).complete
        store.finish(manifest.id)
    download(store, origin, manifest)
    store.close()
    store = DiskStore(tmp_path / "store")
    assert (store.ids(), store.cache.usage()) == ({manifest.id}, CacheUsage(0, 0))
    assert store.verify(manifest.id) == [] and store.cache.look_up("key")
    assert os.listdir(store.folder / "held/cache") == []
    store.close()


def test_few_stay_in_memory(store: DiskStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(catalogue, "OPEN_CACHED_MAX", 4)
    for number, artifact in enumerate(add(store, 20)):
        assert store.read_range(artifact, 0, 10) == b"%d" % number
    assert (len(store._catalogue.copies), len(store._catalogue._locks)) == (4, 0)


@pytest.mark.slow
def test_their_number_slows_down_no_query(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, into: Path
) -> None:
    fetch(store, origin, manifest, into / "file")
    index = store._catalogue.index
    calls: list[Callable[[], object]] = [
        *(store.artifacts, store.ids, store.lost_places, store.cache.usage, index.output_folders),
        lambda: store.artifacts_below(into),
        lambda: store.find(manifest.id),
        lambda: index.named("file"),
        lambda: store.gc(limit_bytes=1, cache_limit_bytes=1 << 40, dry_run=False),
        lambda: store.gc(limit_bytes=None, dry_run=True),
        lambda: next(index.least_recently_used()),
        lambda: store.cache.recent(0),
    ]

    def steps(call: Callable[[], object]) -> int:
        counted: list[None] = []
        index._db.set_progress_handler(lambda: counted.append(None), 1)
        call()
        index._db.set_progress_handler(None, 1)
        return len(counted)

    add(store, 100)
    before = [steps(call) for call in calls]
    add(store, 300)
    assert [max(steps(call), few) for call, few in zip(calls, before, strict=True)] == before
