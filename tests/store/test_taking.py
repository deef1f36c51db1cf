"""Files that become the store's own."""

import errno
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from strew.store.disk import DiskStore
from tests.store.makers import portrait, write_file, write_tree


@pytest.mark.parametrize("make", [write_file, write_tree])
def test_it_moves_into_the_store_and_stays_over_a_restart(
    tmp_path: Path, make: Callable[[Path], Path]
) -> None:
    path = make(tmp_path / "app")
    before = portrait(path)
    store = DiskStore(tmp_path / "store")
    manifest = store.take(path)
    assert not path.exists()
    store.close()
    store = DiskStore(tmp_path / "store")
    (stored,) = store.artifacts()
    assert (stored.kind, stored.state, stored.pinned) == ("held", "complete", True)
    assert store.path_of(manifest.id) == stored.path
    assert stored.path is not None
    assert stored.path.is_relative_to(tmp_path / "store")
    assert portrait(stored.path) == before
    assert store.verify(manifest.id) == store.discrepancies(manifest.id) == []
    store.drop(manifest.id)
    assert not stored.path.exists()
    store.close()


def test_it_is_copied_where_the_store_is_on_another_disk(
    store: DiskStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = write_tree(tmp_path / "app")
    before = portrait(path)
    rename = os.rename

    def between_disks(old: str | Path, new: str | Path) -> None:
        if Path(old) == path:
            raise OSError(errno.EXDEV, os.strerror(errno.EXDEV))
        rename(old, new)

    monkeypatch.setattr(os, "rename", between_disks)
    manifest = store.take(path)
    own = store.path_of(manifest.id)
    assert own is not None
    assert not path.exists() and portrait(own) == before
    assert os.listdir(own.parent) == ["app"]


def test_what_is_there_already_is_kept(store: DiskStore, tmp_path: Path) -> None:
    first = store.take(write_file(tmp_path / "app"))
    store.unpin(first.id)
    assert store.take(write_file(tmp_path / "app")).id == first.id
    (stored,) = store.artifacts()
    assert stored.pinned


def test_it_ends_a_download_that_was_begun(store: DiskStore, tmp_path: Path) -> None:
    path = write_file(tmp_path / "app")
    manifest = store.ingest(path)
    store.drop(manifest.id)
    store.begin(manifest, None)
    assert store.take(path).id == manifest.id
    assert store.bitfield(manifest.id).complete
    assert store.verify(manifest.id) == []
