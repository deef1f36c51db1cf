"""Old versions are deleted in the background."""

import os
import shutil
import threading
from itertools import count
from pathlib import Path

import pytest

from strew.errors import DiskError
from strew.store.chunks.copy import OldVersion
from strew.store.disk import DiskStore
from strew.store.target import deletion, hidden, mark
from strew.store.target.deletion import AT_ONCE_MAX, Deletion
from tests.store.makers import fetch, put_store_on_another_disk, write_file
from tests.support.memory_store import MemoryStore


class Idling(threading.Condition):
    """Sets an event when somebody waits without a timeout."""

    def __init__(self, is_idle: threading.Event) -> None:
        super().__init__()
        self._is_idle = is_idle

    def wait(self, timeout: float | None = None) -> bool:
        if timeout is None:
            self._is_idle.set()
        return super().wait(timeout)


def test_a_message_that_cannot_be_saved_does_not_end_deletions(tmp_path: Path) -> None:
    """The index cannot be written while the disk is full, and deletions make room."""

    def add_note(root: str, line: str) -> None:
        raise DiskError("the disk is full")

    deleting = Deletion(add_note)
    for name in ("one", "two"):
        old = tmp_path / "old"
        old.write_text("added by a user")
        hidden_name = hidden.of_inode(name, old.stat().st_ino, hidden.OLD)
        old.rename(tmp_path / hidden_name)
        deleting.remove(str(tmp_path / name), OldVersion(hidden_name, AT_ONCE_MAX + 1))
    deleting.close()
    assert {path.name for path in tmp_path.iterdir()} == {"one.before-strew", "two.before-strew"}


def test_a_job_that_fails_does_not_keep_others_from_being_done(tmp_path: Path) -> None:
    deleting = Deletion(lambda root, line: None)
    deleting.later((tmp_path / "missing").unlink)
    deleting.later((tmp_path / "done").touch)
    deleting.close()
    assert (tmp_path / "done").exists()


@pytest.mark.timeout(30)
def test_a_small_version_that_was_in_use_is_deleted_though_nothing_else_is_due(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The thread has ended an earlier job, and waits for the next one."""
    monkeypatch.setattr(deletion, "LOOK_FIRST_S", 0.01)
    deleting = Deletion(lambda root, line: None)
    is_idle = threading.Event()
    monkeypatch.setattr(deleting, "_changed", Idling(is_idle))
    deleting.later(lambda: None)
    assert is_idle.wait(20.0)
    looks, is_gone = count(), threading.Event()

    def delete_old(*_: object) -> tuple[str, ...]:
        if next(looks) == 0:
            raise BlockingIOError
        is_gone.set()
        return ()

    monkeypatch.setattr(deletion, "delete_old", delete_old)
    deleting.remove(str(tmp_path / "app"), OldVersion(".strew-app-1a.old"))
    assert is_gone.wait(20.0)
    deleting.close()


@pytest.mark.parametrize("then", ["drop", "uninstall", "kill"])
def test_an_old_version_is_deleted_also_after_a_user_deleted_the_folder_it_was_installed_at(
    tmp_path: Path, origin: MemoryStore, into: Path, monkeypatch: pytest.MonkeyPatch, then: str
) -> None:
    """It is hidden beside, as it was to be kept, or because the process ended."""
    versions = []
    for number in (1, 2):
        (tmp_path / f"{number}/app").mkdir(parents=True)
        write_file(tmp_path / f"{number}/app/file", seed=number)
        versions.append(origin.ingest(tmp_path / f"{number}/app"))
    store = DiskStore(tmp_path / "store")
    app = fetch(store, origin, versions[0], into / "app")
    store.set_kept(versions[0].id, then != "kill")
    with monkeypatch.context() as patched:
        put_store_on_another_disk(patched, is_full=True)
        patched.setattr(Deletion, "_remove", lambda *words: None)
        fetch(store, origin, versions[1], app)
        (old,) = set(os.listdir(into)) - {"app"}
        (into / old / "mine").write_text("mine")
        shutil.rmtree(app)
        if then != "kill":
            getattr(store, then)(versions[0].id)
        store.gc(limit_bytes=None, dry_run=False)
        store.close()
    DiskStore(tmp_path / "store").close()
    assert os.listdir(into) == ["app.before-strew"]
    assert os.listdir(into / "app.before-strew") == ["mine"]


def test_an_old_version_is_deleted_on_a_disk_that_gives_it_another_inode(
    tmp_path: Path, origin: MemoryStore, into: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """FAT does when it is mounted again. It has no attributes either: the mark lies beside."""
    monkeypatch.setattr(mark, "_set_attribute", lambda *words: False)
    store = DiskStore(tmp_path / "store")
    with monkeypatch.context() as patched:
        patched.setattr(Deletion, "remove", lambda *words: None)
        for number in (1, 2):
            (tmp_path / f"{number}/app").mkdir(parents=True)
            write_file(tmp_path / f"{number}/app/file", seed=number)
            fetch(store, origin, origin.ingest(tmp_path / f"{number}/app"), into / "app")
        store.close()
    (old,) = into.glob("*.old")
    shutil.copytree(old, tmp_path / "copy")
    shutil.rmtree(old)
    (tmp_path / "copy").rename(old)
    DiskStore(tmp_path / "store").close()
    assert {path.name.rpartition(".")[2] for path in into.iterdir()} == {"app", "mark"}


def test_what_another_store_keeps_beside_stays_for_a_week(
    tmp_path: Path, origin: MemoryStore, into: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Two nodes fill one folder."""
    versions = []
    for number in (1, 2, 3):
        path = write_file(tmp_path / f"{number}", seed=number)
        versions.append(origin.ingest(path, name="app"))
    one, two = (DiskStore(tmp_path / name) for name in ("one", "two"))
    fetch(one, origin, versions[0], into / "app")
    one.set_kept(versions[0].id, True)
    put_store_on_another_disk(monkeypatch, is_full=True)
    fetch(one, origin, versions[1], into / "app")
    fetch(two, origin, versions[2], into / "app")
    for _ in range(2):
        two.close()
        two = DiskStore(tmp_path / "two")
    assert one.verify(versions[0].id) == []
    monkeypatch.setattr(deletion, "ABANDONED_S", 0.0)
    two.gc(limit_bytes=None, dry_run=False)
    two.close()
    one.close()
    assert os.listdir(into) == ["app"]


def test_what_is_kept_beside_does_not_take_the_place_of_a_deleted_folder(
    tmp_path: Path, origin: MemoryStore, into: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node ends while it fetches the newest version again."""
    versions = []
    for number in (1, 2):
        path = write_file(tmp_path / f"{number}", seed=number)
        versions.append(origin.ingest(path, name="app"))
    store = DiskStore(tmp_path / "store")
    fetch(store, origin, versions[0], into / "app")
    store.set_kept(versions[0].id, True)
    with monkeypatch.context() as patched:
        put_store_on_another_disk(patched, is_full=True)
        fetch(store, origin, versions[1], into / "app")
        (into / "app").unlink()
        store.begin(versions[1], into / "app")
        store.close()
    store = DiskStore(tmp_path / "store")
    assert store.verify(versions[0].id) == []
    assert not (into / "app").exists()
    store.close()
