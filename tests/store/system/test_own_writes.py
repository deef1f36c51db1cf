"""Another program writes to a `.part`. What it has damaged is never installed."""

import os
from contextlib import closing
from pathlib import Path

import pytest

from strew.errors import DiskError, NotFoundError
from strew.store.chunks.batches import ReaderKey
from strew.store.disk import DiskStore
from strew.store.ingest.scanning import KeptAttributes
from strew.store.merge import staging
from strew.store.merge.rules import MERGING
from strew.store.merge.store import MergingStore
from strew.store.merge.target_paths import TargetPaths
from strew.store.system import own_writes
from strew.store.target import shape
from tests.store.makers import KIB, MIB, copy_chunks, noise, overwrite, portrait, write_file

pytestmark = pytest.mark.guard("invariant 2")


def keeping_times(path: Path) -> None:
    status = path.stat()
    overwrite(path, 100, b"damage")
    while path.stat().st_ctime_ns == status.st_ctime_ns:
        os.utime(path)
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


def replace(path: Path) -> None:
    path.with_name("new").write_bytes(bytes(path.stat().st_size))
    path.with_name("new").replace(path)


DAMAGES = {
    "emptied": lambda path: os.truncate(path, 0),
    "overwritten": lambda path: overwrite(path, 100, b"damage"),
    "extended": lambda path: overwrite(path, 3 * MIB, b"damage"),
    "overwritten with the old time": keeping_times,
}


@pytest.fixture
def publisher(tmp_path):
    with closing(DiskStore(tmp_path / "publisher")) as store:
        yield store


def source_in(folder: Path, *, is_tree: bool) -> Path:
    if not is_tree:
        return write_file(folder / "m")
    (folder / "m").mkdir()
    write_file(folder / "m/a")
    write_file(folder / "m/b", 10 * KIB, seed=2)
    return folder / "m"


def victim_in(folder: Path) -> Path:
    (part,) = folder.rglob(".strew-*.part")
    return part / "a" if part.is_dir() else part


def opened(kind: str, folder: Path, *, is_tree: bool) -> tuple[DiskStore, Path | None]:
    """The store of a node, an origin or a command, and its target."""
    (target := folder / "into/m").parent.mkdir(exist_ok=True)
    if kind == "command":
        place = TargetPaths.of(target, is_tree=is_tree)
        return MergingStore(folder / "store", place, MERGING), target
    return DiskStore(folder / "store"), target if kind == "node" else None


def finish_after_refusal(store, publisher, manifest, target) -> Path:
    with pytest.raises(DiskError, match="another program has changed"):
        store.finish(manifest.id)
    assert target is None or not target.exists()
    store.begin(manifest, target)
    copy_chunks(publisher, store, manifest)
    return store.finish(manifest.id)


@pytest.mark.parametrize(
    ("kind", "damage", "is_tree"),
    [
        *(("node", damage, is_tree) for damage in DAMAGES.values() for is_tree in (False, True)),
        ("node", replace, True),
        ("origin", DAMAGES["emptied"], False),
        ("command", DAMAGES["emptied"], False),
        ("command", DAMAGES["overwritten"], True),
    ],
)
def test_damage_halfway_is_fetched_again(tmp_path, publisher, kind, damage, is_tree):
    source = source_in(tmp_path, is_tree=is_tree)
    manifest = publisher.ingest(source)
    store, target = opened(kind, tmp_path, is_tree=is_tree)
    with closing(store):
        store.begin(manifest, target)
        copy_chunks(publisher, store, manifest, manifest.chunk_count // 2)
        damage(victim_in(tmp_path))
        copy_chunks(publisher, store, manifest)
        path = finish_after_refusal(store, publisher, manifest, target)
        assert portrait(path) == portrait(source)


@pytest.mark.parametrize("times", [False, True])
@pytest.mark.parametrize(("kind", "module"), [("node", shape), ("command", staging)])
def test_damage_during_the_flush_is_found(tmp_path, publisher, monkeypatch, kind, module, times):
    source = source_in(tmp_path, is_tree=True)
    os.utime(source / "a", (1, 1))
    manifest = publisher.ingest(source, kept=KeptAttributes(times=times))
    store, target = opened(kind, tmp_path, is_tree=True)

    def flush(*given):
        monkeypatch.setattr(module, "flush", lambda *given: True)
        DAMAGES["overwritten"](victim_in(tmp_path))

    monkeypatch.setattr(module, "flush", flush)
    with closing(store):
        store.begin(manifest, target)
        copy_chunks(publisher, store, manifest)
        path = finish_after_refusal(store, publisher, manifest, target)
        assert portrait(path) == portrait(source)


@pytest.mark.parametrize("is_running", [False, True])
def test_data_in_a_hole_of_a_resumed_download_is_not_installed(tmp_path, publisher, is_running):
    overwrite(source := write_file(tmp_path / "m"), 8 * MIB, b"end")
    manifest = publisher.ingest(source)
    assert manifest.entries[0].extents
    store, target = opened("node", tmp_path, is_tree=False)
    with closing(store):
        store.begin(manifest, target)
        copy_chunks(publisher, store, manifest, 2)
    if not is_running:
        overwrite(victim_in(tmp_path), 4 * MIB, b"damage")
    with closing(DiskStore(tmp_path / "store")) as store:
        store.begin(manifest, target)
        copy_chunks(publisher, store, manifest)
        if is_running:
            overwrite(victim_in(tmp_path), 4 * MIB, b"damage")
            finish_after_refusal(store, publisher, manifest, target)
        assert store.finish(manifest.id).read_bytes() == source.read_bytes()


@pytest.mark.parametrize("is_damaged", [False, True])
def test_a_provisional_download_passes_its_doubts_on(tmp_path, publisher, monkeypatch, is_damaged):
    final, key = publisher.ingest(write_file(tmp_path / "m")), ReaderKey()
    provisional = final.provisional(final.entries[0], (), key.public)
    with closing(DiskStore(tmp_path / "store")) as store:
        store.begin(provisional, None)
        (intake := store.open_intake(provisional.id, key)).write(noise(600 * KIB))
        assert intake.finish().id == final.id
        if is_damaged:
            DAMAGES["overwritten"](victim_in(tmp_path))
        else:
            monkeypatch.delattr(os, "preadv")
        store.begin(final, None, provisional=provisional.id)
        if is_damaged:
            finish_after_refusal(store, publisher, final, None)
        assert store.finish(final.id).read_bytes() == noise(600 * KIB)


def test_a_program_that_reads_a_download_gets_no_damaged_range(tmp_path, publisher, store):
    manifest = publisher.ingest(write_file(tmp_path / "m"))
    store.begin(manifest, None)
    copy_chunks(publisher, store, manifest, 2)
    DAMAGES["overwritten"](victim_in(tmp_path))
    with pytest.raises(NotFoundError, match="changed on disk"):
        store.read_range(manifest.id, 0, 1000)


@pytest.mark.parametrize("is_local", [True, False])
@pytest.mark.parametrize("kind", ["node", "command"])
def test_only_a_shared_disk_is_read_again(tmp_path, publisher, monkeypatch, kind, is_local):
    monkeypatch.setattr(own_writes, "is_local_disk", lambda path: is_local)
    manifest = publisher.ingest(source_in(tmp_path, is_tree=True), kept=KeptAttributes(times=True))
    store, target = opened(kind, tmp_path, is_tree=True)
    with closing(store):
        store.begin(manifest, target)
        copy_chunks(publisher, store, manifest)
        read, preadv = [], os.preadv
        monkeypatch.setattr(os, "preadv", lambda *given: read.append(n := preadv(*given)) or n)
        store.finish(manifest.id)
    assert sum(read) == (0 if is_local else manifest.size_bytes)
