"""What the store keeps and lets go."""

import contextlib
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from strew.content.manifest import Manifest
from strew.errors import DiskError, NoRoomError
from strew.store.disk import DiskStore
from strew.store.index.database import Index
from strew.store.target import parts
from tests.store.makers import (
    copy_chunks,
    fetch,
    write_file,
    write_tree,
)
from tests.support.memory_store import MemoryStore


def test_vanished_artifacts_are_forgotten(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, into: Path
) -> None:
    fetch(store, origin, manifest, into / "file").unlink()
    (gone,) = store.gc(limit_bytes=None, dry_run=True)
    assert gone.artifact == manifest.id
    store.gc(limit_bytes=None, dry_run=False)
    assert store.artifacts() == []


def test_published_content_that_vanished_is_remembered(store: DiskStore, tmp_path: Path) -> None:
    """Other machines may have it, also when the one with the only other copy is off just now."""
    (tmp_path / "file").write_bytes(b"content")
    manifest = store.take(tmp_path / "file")
    shutil.rmtree(store.folder / "held" / manifest.id.removeprefix("blake3:"))
    assert store.gc(limit_bytes=0, dry_run=False) == []
    assert [stored.artifact for stored in store.artifacts()] == [manifest.id]


def test_a_folder_that_was_deleted_meanwhile_is_an_error_of_the_disk(store: DiskStore) -> None:
    (store.folder / "held").rmdir()
    with pytest.raises(DiskError):
        store.gc(limit_bytes=None, dry_run=False)


def test_installed_files_are_never_deleted(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, into: Path
) -> None:
    path = fetch(store, origin, manifest, into / "file")
    assert store.gc(limit_bytes=0, dry_run=False) == []
    store.drop(manifest.id)
    assert path.exists()


def test_manifests_without_content_are_removed(store: DiskStore) -> None:
    (store.folder / f"manifests/{'0' * 64}.manifest").write_text("x")
    store.gc(limit_bytes=None, dry_run=False)
    assert os.listdir(store.folder / "manifests") == []


def test_an_unfinished_copy_is_removed_with_its_artifact(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, into: Path
) -> None:
    """A version that is to be kept is copied into the store in the background."""
    fetch(store, origin, manifest, into / "file")
    own = store.folder / "held" / manifest.id.removeprefix("blake3:")
    own.mkdir()
    Path(parts.part_path(str(own / "file"), manifest.id)).write_text("x")
    store.drop(manifest.id)
    assert os.listdir(store.folder / "held") == os.listdir(store.folder / "manifests") == []


def test_a_user_folder_that_became_the_data_folder_keeps_its_files(tmp_path: Path) -> None:
    mine = [tmp_path / path for path in ("held/photos/1.jpg", "held/list", "manifests/a.manifest")]
    for path in mine:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("mine")
    DiskStore(tmp_path).close()
    assert all(path.exists() for path in mine)


def test_hidden_files_beside_manifests_do_no_harm(
    store: DiskStore, origin: MemoryStore, manifest: Manifest
) -> None:
    """NFS leaves a .nfs file where an open one was deleted."""
    path = fetch(store, origin, manifest, None)
    (store.folder / "manifests/.nfs0001").write_text("x")
    store.gc(limit_bytes=None, dry_run=False)
    assert path.exists()


def test_a_folder_with_many_kept_artifacts_is_not_listed(
    origin: MemoryStore, tmp_path: Path, into: Path
) -> None:
    """A listing for each of them would take seconds after every download."""
    store = DiskStore(tmp_path / "store")
    for name in ("one", "two", "three"):
        (tmp_path / name).write_text(name)
        kept = origin.ingest(tmp_path / name)
        fetch(store, origin, kept, into / name)
        store.set_kept(kept.id, True)
    with mock.patch.object(parts, "old_names_in", wraps=parts.old_names_in) as reading:
        store.gc(limit_bytes=None, dry_run=False)
        store.close()
        DiskStore(store.folder).close()
    reading.assert_not_called()


def test_a_store_opens_where_an_output_folder_became_a_file(
    origin: MemoryStore, manifest: Manifest, tmp_path: Path, into: Path
) -> None:
    store = DiskStore(tmp_path / "store")
    store.begin(manifest, into / "file")
    store.close()
    into.rename(tmp_path / "aside")
    into.write_text("what the owner put there instead")
    store = DiskStore(tmp_path / "store")
    store.gc(limit_bytes=None, dry_run=False)
    assert store.artifacts() == []
    store.close()
    assert into.read_text() == "what the owner put there instead"


def test_a_store_opens_where_what_was_left_beside_an_output_cannot_be_removed(
    origin: MemoryStore,
    manifest: Manifest,
    tmp_path: Path,
    into: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The folder is another's, who may have forbidden it; the garbage collection tells."""
    store = DiskStore(tmp_path / "store")
    fetch(store, origin, manifest, into / "file")
    store.close()

    def forbidden(folder_fd: int, name: str) -> None:
        raise PermissionError(13, os.strerror(13))

    with monkeypatch.context() as context:
        context.setattr(parts, "remove_in", forbidden)
        store = DiskStore(tmp_path / "store")
        with pytest.raises(DiskError, match=r"cannot remove .*Permission denied"):
            store.gc(limit_bytes=None, dry_run=False)
    assert store.gc(limit_bytes=None, dry_run=False) == []
    assert [artifact.state for artifact in store.artifacts()] == ["complete"]
    store.close()


def test_dropping_held_content_frees_its_folder(
    store: DiskStore, origin: MemoryStore, manifest: Manifest
) -> None:
    path = fetch(store, origin, manifest, None)
    store.drop(manifest.id)
    assert not path.exists()
    assert os.listdir(store.folder / "held") == []


def test_published_content_can_be_dropped_while_the_disk_is_full(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = fetch(store, origin, manifest, None)
    store.pin(manifest.id)
    full = NoRoomError("full", need_bytes=1, folder="")
    monkeypatch.setattr(Index, "set_pinned", mock.Mock(side_effect=full))
    store.drop(manifest.id)
    assert not own.exists() and store.artifacts() == []


def test_an_abandoned_download_leaves_nothing(
    store: DiskStore, origin: MemoryStore, tmp_path: Path, into: Path
) -> None:
    manifest = origin.ingest(write_tree(tmp_path / "tree"))
    store.begin(manifest, into / "tree")
    copy_chunks(origin, store, manifest, at_most=3)
    store.abandon(manifest.id)
    assert os.listdir(into) == []


def test_descriptors_do_not_leak(
    store: DiskStore, origin: MemoryStore, tmp_path: Path, into: Path
) -> None:
    manifest = origin.ingest(write_tree(tmp_path / "tree"))
    fetch(store, origin, manifest, into / "tree")
    store.drop(manifest.id)
    before = len(os.listdir("/proc/self/fd"))
    for _ in range(3):
        fetch(store, origin, manifest, into / "other")
        store.drop(manifest.id)
    assert len(os.listdir("/proc/self/fd")) == before


@pytest.mark.parametrize("is_tree", [False, True])
def test_held_content_outlives_a_damaged_index_that_was_moved_away(
    origin: MemoryStore, manifest: Manifest, tmp_path: Path, is_tree: bool
) -> None:
    """On the machine of `serve` it may be the only copy."""
    if is_tree:
        manifest = origin.ingest(write_tree(tmp_path / "tree"))
    store = DiskStore(tmp_path / "store")
    path = fetch(store, origin, manifest, None)
    store.close()
    for file in (tmp_path / "store").glob("index.sqlite*"):
        file.rename(tmp_path / file.name)
    store = DiskStore(tmp_path / "store")
    (found,) = store.artifacts()
    assert (found.path, found.pinned, found.state) == (path, True, "complete")
    for index in range(manifest.chunk_count):
        store.reader(manifest.id, index).close()
        assert store.read(manifest.id, index) == origin.read(manifest.id, index)
    (path / "big" if is_tree else path).write_bytes(b"x" * 500 * 1024)
    store.close()
    assert DiskStore(tmp_path / "store").verify(manifest.id)


def test_a_download_looks_at_no_files_while_the_limit_is_kept(
    store: DiskStore, origin: MemoryStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for seed in range(3):
        fetch(store, origin, origin.ingest(write_file(tmp_path / str(seed), 1000, seed)), None)
    looked_at: list[object] = []
    monkeypatch.setattr(os, "lstat", looked_at.append)
    monkeypatch.setattr(os, "listdir", looked_at.append)
    assert store.gc(limit_bytes=3000, dry_run=False) == []
    assert looked_at == []
    monkeypatch.undo()
    assert len(store.gc(limit_bytes=2999, dry_run=False)) == 1


@pytest.mark.parametrize("is_kept", [False, True])
@pytest.mark.parametrize("write", [write_file, write_tree])
def test_a_deletion_spares_the_version_that_takes_the_place_meanwhile(
    store: DiskStore, origin: MemoryStore, into: Path, tmp_path: Path, write: Any, is_kept: bool
) -> None:
    """The installation wins the lock for which the deletion waits."""
    (tmp_path / "next").mkdir()
    first = origin.ingest(write(tmp_path / "app"))
    second = origin.ingest(write_file(tmp_path / "next/app", seed=9))
    fetch(store, origin, first, into / "app")
    store.set_kept(first.id, is_kept)
    catalogue, lock = store._catalogue, store._catalogue.placing

    @contextlib.contextmanager
    def after_installation() -> Iterator[None]:
        catalogue.placing = lock
        fetch(store, origin, second, into / "app")
        with lock:
            yield

    catalogue.placing = after_installation()
    store.uninstall(first.id)
    assert (into / "app").read_bytes() == (tmp_path / "next/app").read_bytes()
    assert [stored.artifact for stored in store.artifacts()] == [second.id]
