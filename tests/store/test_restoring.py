"""Data folders after what people do with them: content that was published is never lost."""

import os
import shutil
from collections.abc import Callable
from pathlib import Path
from unittest import mock

import pytest
from structlog.testing import capture_logs

from strew.content.manifest import Manifest
from strew.errors import NoRoomError
from strew.store.disk import DiskStore
from strew.store.index.database import Index
from strew.store.values import StoredArtifact
from tests.store.makers import copy_chunks, fetch, overwrite, write_file, write_tree
from tests.support.memory_store import MemoryStore


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    return tmp_path / "store"


@pytest.fixture
def newer(origin: MemoryStore, tmp_path: Path) -> Manifest:
    """A folder that is published after `manifest`."""
    return origin.ingest(write_tree(tmp_path / "tree", seed=2))


def reopened(folder: Path) -> dict[str, StoredArtifact]:
    """What the next process finds there, by name; all of it is as published."""
    store = DiskStore(folder)
    found = {stored.name: stored for stored in store.artifacts()}
    for stored in found.values():
        assert not store.verify(stored.artifact)
        assert store.discrepancies(stored.artifact) == []
    store.close()
    return found


def with_old_index(
    folder: Path, origin: MemoryStore, manifest: Manifest, change: Callable[[DiskStore], object]
) -> None:
    """A store with an artifact, a later change, and the index from before that."""
    store = DiskStore(folder)
    fetch(store, origin, manifest, None)
    store.close()
    backup = (folder / "index.sqlite").read_bytes()
    store = DiskStore(folder)
    change(store)
    store.close()
    (folder / "index.sqlite").write_bytes(backup)


def test_content_newer_than_a_restored_index_is_found(
    folder: Path, origin: MemoryStore, manifest: Manifest, newer: Manifest
) -> None:
    with_old_index(folder, origin, manifest, lambda store: fetch(store, origin, newer, None))
    found = reopened(folder)
    assert found.keys() == {"file", "tree"}
    assert found["tree"].state == "complete"
    assert found["tree"].pinned


def test_an_upload_that_ended_after_the_index_was_saved_is_complete(
    folder: Path, origin: MemoryStore, manifest: Manifest, newer: Manifest
) -> None:
    """A power loss can lose the last commits, too."""
    store = DiskStore(folder)
    store.begin(newer, None)
    copy_chunks(origin, store, newer, at_most=2)
    store.close()
    backup = (folder / "index.sqlite").read_bytes()
    store = DiskStore(folder)
    fetch(store, origin, newer, None)
    store.close()
    (folder / "index.sqlite").write_bytes(backup)
    assert reopened(folder)["tree"].state == "complete"


def test_an_upload_that_began_after_the_index_was_saved_goes_on(
    folder: Path, origin: MemoryStore, manifest: Manifest, newer: Manifest
) -> None:
    def begin(store: DiskStore) -> None:
        store.begin(newer, None)
        copy_chunks(origin, store, newer, at_most=2)

    with_old_index(folder, origin, manifest, begin)
    store = DiskStore(folder)
    (found,) = (stored for stored in store.artifacts() if stored.name == "tree")
    assert (found.state, found.have_chunks) == ("partial", 2)
    assert store.begin(newer, None).count == 2
    store.close()


def test_content_without_a_manifest_stays_and_is_named(
    folder: Path, origin: MemoryStore, manifest: Manifest, newer: Manifest
) -> None:
    with_old_index(folder, origin, manifest, lambda store: fetch(store, origin, newer, None))
    shutil.rmtree(folder / "manifests")
    with capture_logs() as logs:
        store = DiskStore(folder)
        store.gc(limit_bytes=0, dry_run=False)
        store.close()
    own = folder / "held" / newer.id.removeprefix("blake3:")
    assert (own / "tree/big").exists()
    assert any(log.get("folder") == str(own) for log in logs), logs


def test_found_content_is_entered_later_if_the_disk_is_full(
    folder: Path,
    origin: MemoryStore,
    manifest: Manifest,
    newer: Manifest,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """And nobody is told to delete it."""
    with_old_index(folder, origin, manifest, lambda store: fetch(store, origin, newer, None))
    with capture_logs() as logs, monkeypatch.context() as context:
        context.setattr(
            Index, "save", mock.Mock(side_effect=NoRoomError("full", need_bytes=1, folder=""))
        )
        assert reopened(folder).keys() == {"file"}
    assert [log["event"] for log in logs if "delete" in log["event"]] == []
    assert reopened(folder).keys() == {"file", "tree"}


def test_found_content_without_one_of_its_files_is_repaired_as_any_other(
    folder: Path, origin: MemoryStore, manifest: Manifest, newer: Manifest
) -> None:
    with_old_index(folder, origin, manifest, lambda store: fetch(store, origin, newer, None))
    (folder / "held" / newer.id.removeprefix("blake3:") / "tree/big").unlink()
    store = DiskStore(folder)
    big = next(index for index, entry in enumerate(newer.entries) if entry.path == "big")
    assert store.verify(newer.id) == list(newer.chunks_of_file(big))
    store.begin(newer, None)
    copy_chunks(origin, store, newer)
    store.finish(newer.id)
    store.close()
    assert reopened(folder).keys() == {"file", "tree"}


@pytest.mark.parametrize("copy", [shutil.copy2, shutil.copyfile])
def test_a_copy_has_what_the_folder_had(
    folder: Path,
    tmp_path: Path,
    origin: MemoryStore,
    manifest: Manifest,
    newer: Manifest,
    copy: Callable[[str, str], object],
) -> None:
    """With other inodes and perhaps other times; whichever of them changes then."""
    store = DiskStore(folder)
    fetch(store, origin, manifest, None)
    store.close()
    shutil.copytree(folder, tmp_path / "copy", copy_function=copy)
    store = DiskStore(tmp_path / "copy")
    fetch(store, origin, newer, None)
    store.drop(manifest.id)
    store.close()
    assert reopened(folder).keys() == {"file"}
    assert reopened(tmp_path / "copy").keys() == {"tree"}


def test_held_content_may_be_moved_to_a_larger_disk_and_linked(
    folder: Path, tmp_path: Path, origin: MemoryStore, manifest: Manifest, newer: Manifest
) -> None:
    store = DiskStore(folder)
    fetch(store, origin, manifest, None)
    store.close()
    (folder / "held").rename(tmp_path / "larger")
    (folder / "held").symlink_to(tmp_path / "larger")
    assert reopened(folder).keys() == {"file"}
    store = DiskStore(folder)
    fetch(store, origin, newer, None)
    store.drop(manifest.id)
    store.close()
    assert reopened(folder).keys() == {"tree"}


def test_a_deletion_that_was_interrupted_is_finished(
    folder: Path, origin: MemoryStore, newer: Manifest, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = DiskStore(folder)
    fetch(store, origin, newer, None)
    store.pin(newer.id)

    def killed(path: str) -> None:
        if os.path.exists(path):
            os.unlink(f"{path}/tree/big")
            raise KeyboardInterrupt

    with monkeypatch.context() as context:
        context.setattr("strew.store.index.collection.remove", killed)
        with pytest.raises(KeyboardInterrupt):
            store.drop(newer.id)
    store.close()
    assert reopened(folder) == {}
    assert os.listdir(folder / "held") == os.listdir(folder / "manifests") == []


def test_content_that_is_imported_again_replaces_what_was_lost(
    folder: Path, tmp_path: Path
) -> None:
    for _ in range(2):
        shutil.rmtree(folder / "held", ignore_errors=True)
        (tmp_path / "file").write_bytes(b"content")
        store = DiskStore(folder)
        store.take(tmp_path / "file")
        store.close()
        assert reopened(folder).keys() == {"file"}


def test_content_that_is_imported_again_replaces_what_was_damaged(
    store: DiskStore, tmp_path: Path
) -> None:
    for _ in range(2):
        manifest = store.take(write_file(tmp_path / "file"))
        assert store.bitfield(manifest.id).complete and store.read(manifest.id, 0)
        overwrite(next(store.folder.glob("held/*/file")), 0, b"rot")
        assert store.verify(manifest.id) == [0]


def test_an_import_that_was_interrupted_is_found(
    folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = DiskStore(folder)
    (tmp_path / "file").write_bytes(b"content")
    with monkeypatch.context() as context:
        context.setattr(store, "_add", mock.Mock(side_effect=KeyboardInterrupt))
        with pytest.raises(KeyboardInterrupt):
            store.take(tmp_path / "file")
    store.close()
    assert reopened(folder).keys() == {"file"}
