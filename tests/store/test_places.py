"""An artifact that has two places for a while is never without one."""

import errno
import os
from pathlib import Path
from unittest import mock

import pytest

from strew.content.manifest import Manifest
from strew.errors import DiskError, NoRoomError, UsageError
from strew.store.chunks.copy import LocalCopy
from strew.store.disk import DiskStore
from strew.store.index.database import Index
from tests.store.makers import (
    copy_chunks,
    fetch,
    noise,
    overwrite,
    put_store_on_another_disk,
    write_file,
)
from tests.support.memory_store import MemoryStore


@pytest.mark.parametrize("is_damaged", [False, True])
@pytest.mark.parametrize("then", ["abandon", "restart"])
def test_the_first_place_is_served_until_the_second_is_recorded(
    tmp_path: Path, origin: MemoryStore, manifest: Manifest, into: Path, is_damaged: bool, then: str
) -> None:
    store = DiskStore(tmp_path / "store")
    own = fetch(store, origin, manifest, None)
    if is_damaged:
        overwrite(own, 0, b"rot")
    assert list(store.begin(manifest, into / "file").missing()) == [0] * is_damaged
    assert store.gc(limit_bytes=0, dry_run=False) == []
    copy_chunks(origin, store, manifest)
    assert [store.read(manifest.id, index) for index in (0, 1)] == [
        origin.read(manifest.id, index) for index in (0, 1)
    ]
    if then == "abandon":
        store.abandon(manifest.id)
        assert os.listdir(into) == []
    else:
        store.close()
        store = DiskStore(tmp_path / "store")
    assert store.path_of(manifest.id) == own
    assert store.verify(manifest.id) == [0] * is_damaged
    assert fetch(store, origin, manifest, into / "file").read_bytes() == noise(manifest.size_bytes)
    assert os.listdir(into) == ["file"] and not own.exists()
    store.close()


def test_chunks_that_the_first_place_loses_meanwhile_are_fetched(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, into: Path
) -> None:
    first = fetch(store, origin, manifest, into / "first")
    assert store.begin(manifest, into / "second").complete
    overwrite(first, 0, b"mine")
    with pytest.raises(UsageError, match="1 chunks are missing"):
        store.finish(manifest.id)
    assert copy_chunks(origin, store, manifest) == 1
    assert store.finish(manifest.id).read_bytes() == noise(manifest.size_bytes)
    assert first.read_bytes().startswith(b"mine")


def test_a_reader_follows_when_the_first_place_is_given_up(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, into: Path
) -> None:
    fetch(store, origin, manifest, None)
    store.begin(manifest, into / "file")
    real = LocalCopy.reader

    def reader(copy: LocalCopy, index: int) -> object:
        store.finish(manifest.id)
        return real(copy, index)

    with mock.patch.object(LocalCopy, "reader", reader), store.reader(manifest.id, 0) as opened:
        ((fd, offset, length),) = opened.spans
        assert os.pread(fd, length, offset) == origin.read(manifest.id, 0)
    assert store.bitfield(manifest.id).complete


def test_a_second_place_that_is_no_longer_wanted_leaves_nothing(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, into: Path
) -> None:
    fetch(store, origin, manifest, None)
    store.begin(manifest, into / "first")
    fetch(store, origin, manifest, into / "second")
    assert os.listdir(into) == ["second"]


def test_a_version_that_stays_is_not_replaced_before_the_index_has_its_hidden_name(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, into: Path, tmp_path: Path
) -> None:
    file = fetch(store, origin, manifest, into / "file")
    store.set_kept(manifest.id, True)
    newer = origin.ingest(write_file(tmp_path / "newer", seed=2))
    full = NoRoomError("full", need_bytes=1, folder="")
    with mock.patch.object(Index, "set_kept_name", side_effect=full), pytest.raises(NoRoomError):
        fetch(store, origin, newer, file)
    assert file.read_bytes() == noise(manifest.size_bytes)
    fetch(store, origin, newer, file)
    assert store.verify(manifest.id) == [] and os.listdir(into) == ["file"]


def test_a_version_that_stays_is_found_though_a_user_deleted_one_of_its_files(
    tmp_path: Path, origin: MemoryStore, into: Path
) -> None:
    """The process ends between the swap and the next write to the index."""
    (tmp_path / "app").mkdir()
    write_file(tmp_path / "app/deleted")
    old, new = (
        origin.ingest(write_file(tmp_path / "app/file", seed=seed).parent) for seed in (2, 3)
    )
    store = DiskStore(tmp_path / "store")
    app = fetch(store, origin, old, into / "app")
    store.set_kept(old.id, True)
    (app / "deleted").unlink()
    ending = mock.patch.object(Index, "set_place", side_effect=KeyboardInterrupt)
    with ending, pytest.raises(KeyboardInterrupt):
        fetch(store, origin, new, app)
    store.close()
    store = DiskStore(tmp_path / "store")
    fetch(store, origin, new, app)
    last = old.chunk_count - 1
    assert store.read(old.id, last) == origin.read(old.id, last)
    store.close()


def test_a_version_that_goes_back_to_its_target_leaves_nothing_beside_it(
    store: DiskStore,
    origin: MemoryStore,
    manifest: Manifest,
    into: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    put_store_on_another_disk(monkeypatch, is_full=True)
    file = fetch(store, origin, manifest, into / "file")
    store.set_kept(manifest.id, True)
    fetch(store, origin, origin.ingest(write_file(tmp_path / "newer", seed=2)), file)
    assert store.begin(manifest, file).complete
    assert store.finish(manifest.id).read_bytes() == noise(manifest.size_bytes)
    assert os.listdir(into) == ["file"]


def test_a_file_that_a_user_replaces_after_a_failed_swap_goes_on_as_it_is_then(
    store: DiskStore, origin: MemoryStore, into: Path, tmp_path: Path
) -> None:
    (tmp_path / "app").mkdir()
    old, new = (
        origin.ingest(write_file(tmp_path / "app/file", seed=seed).parent) for seed in (2, 3)
    )
    app = fetch(store, origin, old, into / "app")
    (app / "own").write_text("before")
    failing = mock.patch(
        "strew.store.target.swap.exchange_at_once", side_effect=OSError(errno.EIO, "")
    )
    with failing, pytest.raises(DiskError):
        fetch(store, origin, new, app)
    (app / "own").unlink()
    (app / "own").write_text("after")
    fetch(store, origin, new, app)
    assert sorted(os.listdir(app)) == ["file", "own"] and (app / "own").read_text() == "after"


def test_a_download_to_a_second_place_survives_gc_after_the_first_was_deleted(
    tmp_path: Path, origin: MemoryStore, manifest: Manifest, into: Path
) -> None:
    store = DiskStore(tmp_path / "store")
    first = fetch(store, origin, manifest, into / "first")
    store.pin(manifest.id)
    store.begin(manifest, into / "second")
    first.unlink()
    store.gc(limit_bytes=None, dry_run=False)
    fetch(store, origin, manifest, into / "second")
    store.close()
    store = DiskStore(tmp_path / "store")
    assert store.verify(manifest.id) == []
    assert [stored.pinned for stored in store.artifacts()] == [True]
    store.close()


def test_a_download_to_a_second_place_goes_on_when_the_first_gets_another_version(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, into: Path, tmp_path: Path
) -> None:
    first = fetch(store, origin, manifest, into / "first")
    overwrite(first, 0, b"mine")
    store.begin(manifest, into / "second")
    store.reuse(manifest.id, lambda index: None)
    fetch(store, origin, origin.ingest(write_file(tmp_path / "newer", seed=2)), first)
    assert copy_chunks(origin, store, manifest) == 1
    assert store.finish(manifest.id).read_bytes() == noise(manifest.size_bytes)
    assert store.verify(manifest.id) == []
