"""A replaced version that is left beside its target, until its owner deletes it."""

import contextlib
import errno
import os
from unittest import mock

import pytest

from strew.errors import DiskError
from strew.store.disk import DiskStore
from strew.store.index import catalogue
from strew.store.install import installing
from tests.store.makers import copy_chunks, fetch, portrait, write_file, write_tree


@pytest.fixture(params=[write_file, write_tree], ids=["file", "folder"])
def versions(request, origin, tmp_path):
    """Three manifests; their files are in folders with their numbers."""
    paths = [request.param(tmp_path / str(number), seed=100 * number) for number in range(3)]
    return [origin.ingest(path, name="app") for path in paths]


def update(store, origin, manifest, target):
    store.begin(manifest, target)
    copy_chunks(origin, store, manifest)
    return store.finish(manifest.id, leaves_replaced=True)


def is_readable(store, origin, manifest):
    indexes = range(manifest.chunk_count)
    return all(store.read(manifest.id, i) == origin.read(manifest.id, i) for i in indexes)


@pytest.fixture
def old(store, origin, versions, into):
    """The first version, which the second has replaced."""
    fetch(store, origin, versions[0], into / "app")
    update(store, origin, versions[1], into / "app")
    return versions[0]


def test_it_is_read_until_it_is_deleted(store, origin, versions, old, into, tmp_path):
    update(store, origin, versions[2], into / "app")
    store.clean_up()
    assert [stored.artifact for stored in store.replaced()] == [old.id, versions[1].id]
    assert all(is_readable(store, origin, version) for version in versions)
    assert not os.listdir(store.folder / "held"), "nothing is copied"
    assert [store.uninstall(version.id) for version in versions[:2]] == [(), ()]
    assert os.listdir(into) == ["app"] and store.ids() == {versions[2].id}
    assert portrait(into / "app") == portrait(tmp_path / "2") and not store.replaced()


def test_the_next_start_deletes_it(origin, versions, into, tmp_path):
    store = DiskStore(tmp_path / "data")
    for version in versions[:2]:
        update(store, origin, version, into / "app")
    store.close()
    assert len(os.listdir(into)) == 2
    store = DiskStore(tmp_path / "data")
    assert store.ids() == {versions[1].id}
    store.close()
    assert os.listdir(into) == ["app"]


def test_it_returns_to_its_target_without_a_download(store, versions, old, into, tmp_path):
    assert store.begin(old, into / "app").complete
    store.finish(old.id, leaves_replaced=True)
    assert [stored.artifact for stored in store.replaced()] == [versions[1].id]
    store.uninstall(versions[1].id)
    assert os.listdir(into) == ["app"] and portrait(into / "app") == portrait(tmp_path / "0")


@pytest.mark.parametrize("way", ["pin", "keep", "download"])
def test_it_moves_into_the_store_if_it_is_to_stay(store, origin, old, into, way):
    if way == "download":
        fetch(store, origin, old, None)
    else:
        store.pin(old.id) if way == "pin" else store.set_kept(old.id, True)
    assert not store.replaced()
    store._catalogue.deletion.close()
    assert store.find(old.id).kind == "held" and is_readable(store, origin, old)
    assert os.listdir(into) == ["app"]


def test_an_index_that_cannot_be_written_leaves_nothing(store, origin, versions, into, monkeypatch):
    def refuse(*arguments):
        raise DiskError("the disk is full")

    fetch(store, origin, versions[0], into / "app")
    with monkeypatch.context() as patch, pytest.raises(DiskError):
        patch.setattr(store._catalogue.index, "set_place", refuse)
        update(store, origin, versions[1], into / "app")
    store.finish(versions[1].id, leaves_replaced=True)
    assert os.listdir(into) == ["app"] and store.ids() == {versions[1].id}


def test_it_is_read_during_the_swap(store, origin, versions, into, monkeypatch):
    fetch(store, origin, versions[0], into / "app")
    flush, seen = installing._flush_folder, []

    def read_and_flush(copy):
        seen.append(is_readable(store, origin, versions[0]))
        flush(copy)

    monkeypatch.setattr(installing, "_flush_folder", read_and_flush)
    update(store, origin, versions[1], into / "app")
    assert seen == [True]


def test_after_a_failed_update_it_does_not_count_as_installed(
    store, origin, versions, into, monkeypatch
):
    fetch(store, origin, versions[0], into / "app")
    with monkeypatch.context() as patch, pytest.raises(DiskError):
        patch.setattr(installing, "flush_folder", mock.Mock(side_effect=OSError(errno.EIO, "")))
        update(store, origin, versions[1], into / "app")
    assert store.find(versions[0].id) is None


def test_it_is_judged_by_its_files_if_the_index_fails_too(
    store, origin, versions, into, monkeypatch
):
    fetch(store, origin, versions[0], into / "app")
    with monkeypatch.context() as patch, pytest.raises(DiskError):
        patch.setattr(installing, "flush_folder", mock.Mock(side_effect=OSError(errno.EIO, "")))
        patch.setattr(catalogue.Catalogue, "forget", mock.Mock(side_effect=DiskError("")))
        update(store, origin, versions[1], into / "app")
    assert store.verify(versions[0].id)


def test_no_file_of_a_user_is_deleted_with_it(store, origin, into, tmp_path, monkeypatch):
    """One is added before the swap, one after it, and a file that was shared is edited."""
    monkeypatch.setattr(catalogue, "_SHARED_FOR_S", 0.0)
    source, target = write_tree(tmp_path / "app"), into / "app"
    fetch(store, origin, old := origin.ingest(source), target)
    (target / "before").write_text("mine")
    write_file(source / "new")
    update(store, origin, origin.ingest(source), target)
    beside = store.find(old.id).path
    assert (beside / "bin/run").samefile(target / "bin/run")
    (target / "bin/run").unlink()
    for name in ("after", "bin/run"):
        (beside / name).write_text("mine")
    store.uninstall(old.id)
    assert os.listdir(into) == ["app"]
    assert {(target / name).read_text() for name in ("before", "after", "bin/run")} == {"mine"}


def test_a_start_does_not_give_a_hidden_version_its_target_back(origin, versions, into, tmp_path):
    store = DiskStore(tmp_path / "data")
    fetch(store, origin, versions[0], into / "app")
    assert store.hide(versions[0].id) and is_readable(store, origin, versions[0])
    store.begin(versions[1], into / "app")
    store.close()
    DiskStore(tmp_path / "data").close()
    assert all(name.endswith((".part", ".have")) for name in os.listdir(into))


def test_it_stays_at_its_target_if_the_index_cannot_hide_it(store, origin, versions, into):
    fetch(store, origin, versions[0], into / "app")
    failing = mock.patch.object(store._catalogue.index, "set_place", side_effect=DiskError("full"))
    with failing, pytest.raises(DiskError):
        store.hide(versions[0].id)
    assert os.listdir(into) == ["app"] and is_readable(store, origin, versions[0])
    assert store.uninstall(versions[0].id) == () and not os.listdir(into)


class Killed(BaseException):
    """Ends a call as the end of its process would."""


@pytest.mark.parametrize("error", [OSError(errno.EIO, "I/O error"), Killed()], ids=repr)
@pytest.mark.parametrize("order", [(0, 1, 0), (2, 1), (1, 0)], ids=str)
def test_any_version_can_follow_an_update_that_ended_after_its_swap(
    origin, versions, into, tmp_path, monkeypatch, error, order
):
    store, target = DiskStore(tmp_path / "data"), into / "app"
    fetch(store, origin, versions[0], target)
    with monkeypatch.context() as patch, pytest.raises((DiskError, Killed)):
        patch.setattr(installing, "flush_folder", mock.Mock(side_effect=error))
        update(store, origin, versions[1], target)
    if isinstance(error, Killed):
        store.close()
        store = DiskStore(tmp_path / "data")
    with contextlib.closing(store):
        assert not [stored for stored in store.artifacts() if stored.state == "complete"]
        for number in order:
            fetch(store, origin, versions[number], target)
            assert portrait(target) == portrait(tmp_path / str(number))
            assert store.ids() == {versions[number].id}
    DiskStore(tmp_path / "data").close()
    assert not [name for name in os.listdir(into) if "before-strew" in name]
