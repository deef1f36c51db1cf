"""What becomes of what lies at a target when something new comes to it."""

import errno
import os
import shutil
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from strew.content.manifest import Manifest
from strew.errors import DiskError
from strew.store.disk import DiskStore
from strew.store.install import installing
from strew.store.system import folders, posix
from strew.store.target import swap
from tests.store.makers import (
    KIB,
    copy_chunks,
    fetch,
    noise,
    portrait,
    put_store_on_another_disk,
    write_file,
    write_tree,
)
from tests.support.memory_store import MemoryStore

REAL_FSYNC = os.fsync


def published(origin: MemoryStore, folder: Path, text: str, **more: str) -> Manifest:
    """A folder `app` with one file, and those named."""
    root = folder / f"published {text}/app"
    root.mkdir(parents=True)
    for name, content in {"version": text, **more}.items():
        (root / name).write_text(content)
    return origin.ingest(root)


def test_what_programs_added_goes_on_into_the_next_version(
    store: DiskStore, origin: MemoryStore, into: Path, tmp_path: Path
) -> None:
    app = fetch(store, origin, published(origin, tmp_path, "1"), into / "app")
    (app / "logs/old").mkdir(parents=True)
    (app / "logs/old/1.log").write_text("one")
    (app / "empty").mkdir(mode=0o750)
    (app / "latest").symlink_to("logs/old/1.log")
    with (app / "data.db").open("w") as database:
        database.write("begun")
        second = published(origin, tmp_path, "2")
        fetch(store, origin, second, into / "app")
        database.write(", and gone on")
    assert (app / "version").read_text() == "2"
    assert (app / "data.db").read_text() == "begun, and gone on"
    assert (app / "logs/old/1.log").read_text() == (app / "latest").read_text() == "one"
    assert (app / "empty").stat().st_mode & 0o777 == 0o750
    assert os.listdir(into) == ["app"] and store.notes(second.id) == ()


def test_a_clash_with_what_was_added_is_kept_beside_and_told(
    store: DiskStore, origin: MemoryStore, into: Path, tmp_path: Path
) -> None:
    app = fetch(store, origin, published(origin, tmp_path, "1"), into / "app")
    (app / "cache").mkdir()
    (app / "cache/item").write_text("mine")
    (app / "readme").write_text("mine")
    second = published(origin, tmp_path, "2", cache="a file now", readme="published")
    fetch(store, origin, second, into / "app")
    assert (app / "cache").read_text() == "a file now"
    assert (app / "cache.before-strew/item").read_text() == "mine"
    assert (app / "readme.before-strew").read_text() == "mine"
    assert any("readme.before-strew" in note for note in store.notes(second.id))


def test_a_lost_data_folder_makes_nothing_strange(
    origin: MemoryStore, into: Path, tmp_path: Path
) -> None:
    first = DiskStore(tmp_path / "first")
    fetch(first, origin, published(origin, tmp_path, "1"), into / "app")
    file = origin.ingest(write_file(tmp_path / "file"))
    fetch(first, origin, file, into / "file")
    first.close()
    shutil.rmtree(tmp_path / "first")
    (into / "app/log").write_text("kept")
    second = DiskStore(tmp_path / "second")
    fetch(second, origin, published(origin, tmp_path, "2"), into / "app")
    fetch(second, origin, origin.ingest(write_file(tmp_path / "file", seed=2)), into / "file")
    second.close()
    assert sorted(os.listdir(into)) == ["app", "file"]
    assert sorted(os.listdir(into / "app")) == ["log", "version"]


def test_a_mark_that_fits_into_no_inode_lies_beside(
    store: DiskStore,
    origin: MemoryStore,
    into: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """FAT, SMB, or a tree of thousands of files."""

    def refuse(*arguments: object) -> None:
        raise OSError(errno.EOPNOTSUPP, os.strerror(errno.EOPNOTSUPP))

    monkeypatch.setattr(os, "setxattr", refuse)
    fetch(store, origin, published(origin, tmp_path, "1"), into / "app")
    (mark,) = [name for name in os.listdir(into) if name != "app"]
    assert mark.startswith(".strew-app-") and mark.endswith(".mark")
    (into / mark.replace("-app-", "-..-")).touch()  # a killed process was writing it anew
    other = DiskStore(tmp_path / "other")
    second = published(origin, tmp_path, "2")
    fetch(other, origin, second, into / "app")
    assert len(os.listdir(into)) == 2, "those of the old version are gone"
    other.set_kept(second.id, True)
    fetch(other, origin, origin.ingest(write_file(tmp_path / "app")), into / "app")
    assert len(os.listdir(into)) == 2, "also if that is kept"
    (into / "app").unlink()
    other.gc(limit_bytes=None, dry_run=False)
    other.close()


def test_nothing_that_was_set_aside_is_overwritten(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, into: Path
) -> None:
    (into / "x.before-strew").write_text("earlier")
    (into / "x").write_text("now")
    fetch(store, origin, manifest, into / "x")
    assert (into / "x.before-strew").read_text() == "earlier"
    assert (into / "x.before-strew-2").read_text() == "now"


def test_an_empty_folder_is_just_taken(
    store: DiskStore, origin: MemoryStore, into: Path, tmp_path: Path
) -> None:
    (into / "app").mkdir()
    fetch(store, origin, published(origin, tmp_path, "1"), into / "app")
    assert os.listdir(into) == ["app"]


@pytest.mark.parametrize("leads_to", ["what strew installed", "an empty folder", "nothing yet"])
def test_a_link_to_a_larger_disk_stays(
    store: DiskStore, origin: MemoryStore, into: Path, tmp_path: Path, leads_to: str
) -> None:
    large = tmp_path / "large/app"
    large.parent.mkdir()
    if leads_to == "what strew installed":
        fetch(store, origin, published(origin, tmp_path, "1"), into / "app").rename(large)
    elif leads_to == "an empty folder":
        large.mkdir()
    (into / "app").symlink_to(large)
    assert fetch(store, origin, published(origin, tmp_path, "2"), into / "app") == large
    assert (into / "app").readlink() == large
    assert (into / "app/version").read_text() == "2"
    assert os.listdir(large.parent) == ["app"]


def test_a_link_to_something_else_is_set_aside(
    store: DiskStore, origin: MemoryStore, into: Path, tmp_path: Path
) -> None:
    other = write_tree(tmp_path / "other")
    before = portrait(other)
    (into / "app").symlink_to(other)
    fetch(store, origin, published(origin, tmp_path, "1"), into / "app")
    assert not (into / "app").is_symlink()
    assert (into / "app.before-strew").readlink() == other
    assert portrait(other) == before


def failing(times: int, number: int, real: Callable[..., object]) -> Callable[..., object]:
    left = [times]

    def call(*arguments: object, **options: object) -> object:
        if left[0]:
            left[0] -= 1
            raise OSError(number, os.strerror(number))
        return real(*arguments, **options)

    return call


@pytest.mark.parametrize("times", [1, 3])
@pytest.mark.parametrize(
    ("module", "name"),
    [(installing, "flush_folder"), (swap, "exchange_at_once"), (swap, "take_place")],
)
def test_after_an_error_it_goes_on_from_where_it_was(
    store: DiskStore,
    origin: MemoryStore,
    into: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    module: object,
    name: str,
    times: int,
) -> None:
    """Never back to the old version, and never done before it is."""
    fetch(store, origin, published(origin, tmp_path, "1"), into / "app")
    (into / "app/log").write_text("kept")
    second = published(origin, tmp_path, "2")
    store.begin(second, into / "app")
    copy_chunks(origin, store, second)
    monkeypatch.setattr(module, name, failing(times, errno.EIO, getattr(module, name)))
    seen = []
    for _ in range(times):
        with pytest.raises(DiskError, match="cannot install"):
            store.finish(second.id)
        seen.append((into / "app/version").read_text())
        assert store.begin(second, into / "app").complete
    assert len(set(seen)) == 1, "it alternates"
    store.finish(second.id)
    assert (into / "app/version").read_text() == "2"
    assert (into / "app/log").read_text() == "kept"
    assert os.listdir(into) == ["app"]
    assert [stored.artifact for stored in store.artifacts()] == [second.id]


def test_a_disk_without_modes_and_flushes_of_folders_works_with_a_note(
    store: DiskStore,
    origin: MemoryStore,
    into: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def refuse(*arguments: object, **options: object) -> None:
        raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))

    def flush(fd: int) -> None:
        if os.path.isdir(f"/proc/self/fd/{fd}"):
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
        REAL_FSYNC(fd)

    manifest = origin.ingest(write_tree(tmp_path / "tree"))
    monkeypatch.setattr(os, "chmod", refuse)
    monkeypatch.setattr(os, "fchmod", refuse)
    monkeypatch.setattr(posix.os, "fsync", flush)
    fetch(store, origin, manifest, into / "tree")
    assert (into / "tree/big").read_bytes() == (tmp_path / "tree/big").read_bytes()
    assert ["permissions" in note or "flush" in note for note in store.notes(manifest.id)] == [
        True,
        True,
    ]


@pytest.mark.slow
def test_a_folder_of_an_image_is_moved_entry_by_entry(
    into: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Overlayfs: EXDEV for folders of a lower layer. An error on the way takes all of it back."""
    lower = write_tree(into / "lower")
    os.setxattr(lower, "user.strew", b"mark")
    before = portrait(lower)
    real = os.rename
    broken = [True]

    def rename(old: str, new: str, **folder_fds: int) -> None:
        status = os.stat(old, dir_fd=folder_fds["src_dir_fd"], follow_symlinks=False)
        if stat.S_ISDIR(status.st_mode):
            raise OSError(errno.EXDEV, os.strerror(errno.EXDEV))
        if old == "secret" and broken.pop():
            broken.append(False)
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        real(old, new, **folder_fds)

    monkeypatch.setattr(os, "rename", rename)
    fd = os.open(into, os.O_RDONLY)
    with pytest.raises(OSError, match="Input/output"):
        folders.move(fd, "lower", "upper")
    assert os.listdir(into) == ["lower"] and portrait(lower) == before
    folders.move(fd, "lower", "upper")
    assert os.listdir(into) == ["upper"] and portrait(into / "upper") == before
    assert os.getxattr(into / "upper", "user.strew") == b"mark"
    os.close(fd)


def test_a_folder_of_an_image_is_moved_back_if_a_program_adds_a_file_meanwhile(
    into: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (into / "app").mkdir()
    (into / "app/a").touch()
    real = os.rename

    def rename(old: str, new: str, **folder_fds: int) -> None:
        if old == "app":
            raise OSError(errno.EXDEV, os.strerror(errno.EXDEV))
        real(old, new, **folder_fds)
        (into / "app/own").touch()

    monkeypatch.setattr(os, "rename", rename)
    fd = os.open(into, os.O_RDONLY)
    with pytest.raises(OSError, match="not empty"):
        folders.move(fd, "app", "away")
    os.close(fd)
    assert os.listdir(into) == ["app"] and sorted(os.listdir(into / "app")) == ["a", "own"]


def test_a_partial_download_that_vanished_is_begun_anew(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, into: Path
) -> None:
    store.begin(manifest, into / "file")
    copy_chunks(origin, store, manifest, at_most=3)
    for path in into.iterdir():
        path.unlink()
    assert store.begin(manifest, into / "file").count == 0
    fetch(store, origin, manifest, into / "file")
    assert (into / "file").read_bytes() == noise(600 * KIB)


def test_a_file_that_vanished_from_a_partial_tree_is_fetched_again(
    store: DiskStore, origin: MemoryStore, into: Path, tmp_path: Path
) -> None:
    source = write_tree(tmp_path / "tree")
    manifest = origin.ingest(source)
    store.begin(manifest, into / "tree")
    copy_chunks(origin, store, manifest)
    (part,) = into.glob("*.part")
    (part / "big").unlink()
    with pytest.raises(DiskError):
        store.finish(manifest.id)
    fetch(store, origin, manifest, into / "tree")
    assert portrait(into / "tree") == portrait(source)


def test_two_processes_with_one_target(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, into: Path, tmp_path: Path
) -> None:
    other = DiskStore(tmp_path / "other")
    store.begin(manifest, into / "file")
    with pytest.raises(DiskError, match="another strew process is downloading the same"):
        other.begin(manifest, into / "file")
    fetch(store, origin, manifest, into / "file")
    assert other.begin(manifest, into / "file").complete
    other.close()


def test_a_target_that_vanished_is_never_done(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, into: Path
) -> None:
    fetch(store, origin, manifest, into / "file").unlink()
    assert store.lost_places() == [manifest.id]
    with pytest.raises(DiskError, match="was removed"):
        store.finish(manifest.id)
    fetch(store, origin, manifest, into / "file")
    assert (into / "file").exists() and store.lost_places() == []


@pytest.mark.parametrize("disk", ["the same", "another"])
def test_what_is_pinned_or_kept_goes_into_the_store(
    origin: MemoryStore,
    into: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    disk: str,
) -> None:
    if disk == "another":
        put_store_on_another_disk(monkeypatch)
    store = DiskStore(tmp_path / "store")
    versions = [published(origin, tmp_path, text) for text in "1234"]
    for manifest, protect in zip(versions, [store.pin, None, store.set_kept, None], strict=True):
        fetch(store, origin, manifest, into / "app")
        (into / "app/log").write_text("of the program")
        if protect == store.pin:
            store.pin(manifest.id)
        elif protect is not None:
            store.set_kept(manifest.id, True)
    store.close()
    store = DiskStore(tmp_path / "store")
    kinds = {stored.artifact: stored.kind for stored in store.artifacts()}
    expected = {versions[0].id: "held", versions[2].id: "held", versions[3].id: "installed"}
    assert kinds == expected
    assert store.read(versions[0].id, 0) == b"1" and store.verify(versions[2].id) == []
    assert os.listdir(into) == ["app"]
    assert not (store.path_of(versions[0].id) / "log").exists()  # type: ignore[operator]
    assert store.gc(limit_bytes=0, dry_run=False) == []
    fetch(store, origin, versions[0], into / "app")
    assert (into / "app/version").read_text() == "1"
    store.close()


def test_what_a_kill_left_of_one_folder_does_not_go_into_another(
    origin: MemoryStore, into: Path, tmp_path: Path
) -> None:
    """The name of one begins with that of the other."""
    manifest = published(origin, tmp_path, "1")
    for name in ("app-two", "app"):
        store = DiskStore(tmp_path / name)
        fetch(store, origin, manifest, into / name)
        store.close()
    old = into / "app-two"
    (old / "log").write_text("mine")
    old.rename(into / f".strew-app-two-{old.stat().st_ino:x}.old")
    DiskStore(tmp_path / "app").close()
    assert os.listdir(into / "app") == ["version"]


def test_a_damaged_version_leaves_the_store_when_it_is_installed_again(
    store: DiskStore, origin: MemoryStore, into: Path, tmp_path: Path
) -> None:
    first, second = (published(origin, tmp_path, text) for text in "12")
    fetch(store, origin, first, into / "app")
    store.set_kept(first.id, True)
    fetch(store, origin, second, into / "app")
    own = store.path_of(first.id)
    assert own is not None
    (own / "version").write_text("rot")
    fetch(store, origin, first, into / "app")
    assert (into / "app/version").read_text() == "1"
    assert not own.exists()


def test_uninstalling_takes_what_nobody_changed(
    store: DiskStore, origin: MemoryStore, into: Path, tmp_path: Path
) -> None:
    first = published(origin, tmp_path, "1", conf="as published", readme="x")
    fetch(store, origin, first, into / "app")
    (into / "app/conf").write_text("mine")
    (into / "app/log").write_text("mine")
    assert store.uninstall(first.id) == ("conf", "log")
    assert sorted(os.listdir(into / "app")) == ["conf", "log"]
    assert store.artifacts() == []
    file = origin.ingest(write_file(tmp_path / "file"))
    fetch(store, origin, file, into / "file")
    assert store.uninstall(file.id) == ()
    assert os.listdir(into) == ["app"]


def test_a_folder_with_a_mount_in_it_is_not_replaced(
    store: DiskStore,
    origin: MemoryStore,
    into: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    fetch(store, origin, published(origin, tmp_path, "1"), into / "app")
    inside = str(into / "app/data")
    monkeypatch.setattr(swap.mounts, "first_below", lambda path: inside)
    with pytest.raises(DiskError, match="is a mount point"):
        fetch(store, origin, published(origin, tmp_path, "2"), into / "app")
    assert (into / "app/version").read_text() == "1"


def test_a_mark_that_cannot_be_read_once_does_not_make_an_old_version_a_users(
    store: DiskStore,
    origin: MemoryStore,
    into: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    first = origin.ingest(write_file(tmp_path / "1", seed=1), name="app")
    second = origin.ingest(write_file(tmp_path / "2", seed=2), name="app")
    fetch(store, origin, first, into / "app")
    store.begin(second, into / "app")
    copy_chunks(origin, store, second)
    broken = failing(1, errno.EIO, os.getxattr)
    with monkeypatch.context() as patched:
        real = swap.take_place

        def take_place(*words: Any, **more: Any) -> object:
            patched.setattr(os, "getxattr", broken)
            return real(*words, **more)

        patched.setattr(swap, "take_place", take_place)
        with pytest.raises(DiskError, match="cannot install"):
            store.finish(second.id)
    store.finish(second.id)
    assert os.listdir(into) == ["app"]


def test_only_one_of_two_old_versions_gets_its_name_back(into: Path) -> None:
    for name in (".strew-app-1a.old", ".strew-app-2b.old", ".strew-app-0123456789ab.part"):
        (into / name).write_text(name)
    swap.restore_old(str(into), {"app"})
    assert (into / "app").exists() and len(os.listdir(into)) == 3


def test_a_folder_that_came_meanwhile_stays_as_it_is(into: Path) -> None:
    """A program makes it again in the moment in which it is missing, on a disk such as NFS."""
    for name in ("old", "new"):
        (into / name).mkdir()
        (into / name / name).touch()
    fd = os.open(into, os.O_RDONLY)
    with pytest.raises(OSError, match="not empty"):
        folders.move(fd, "old", "new")
    os.close(fd)
    assert os.listdir(into / "old") == ["old"] and os.listdir(into / "new") == ["new"]
