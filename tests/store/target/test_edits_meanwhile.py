"""Users edit installed files while strew works on them: nothing is lost or taken for published."""

import errno
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from strew.content.manifest import Manifest
from strew.errors import DiskError
from strew.store.disk import DiskStore
from strew.store.ingest.scanning import KeptAttributes
from strew.store.install import installing
from strew.store.target import parts, shape, swap
from strew.store.target.changes import Changes, Ownership
from tests.store.makers import KIB, copy_chunks, fetch, noise, overwrite, portrait
from tests.support.memory_store import MemoryStore
from tests.support.rot import hide_write


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    root = tmp_path / "tree"
    (root / "sub").mkdir(parents=True)
    (root / "a").write_bytes(noise(3 * KIB, 1))
    (root / "b").write_bytes(noise(3 * KIB, 2))
    (root / "sub/c").write_bytes(noise(90 * KIB, 3))
    return root


def once_before(
    monkeypatch: pytest.MonkeyPatch, module: object, name: str, act: Callable[[], object]
) -> None:
    """Do something before the first call of a function."""
    real = getattr(module, name)
    left = [act]

    def call(*words: Any, **more: Any) -> Any:
        if left:
            left.pop()()
        return real(*words, **more)

    monkeypatch.setattr(module, name, call)


def next_version(origin: MemoryStore, tree: Path, number: int) -> Manifest:
    (tree / "b").write_bytes(noise(3 * KIB, number))
    return origin.ingest(tree, name="app")


def append(path: Path) -> None:
    with path.open("ab") as file:
        file.write(b"mine")


def test_a_file_that_is_copied_because_its_version_is_to_be_kept(
    store: DiskStore,
    origin: MemoryStore,
    into: Path,
    tree: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    first = next_version(origin, tree, 10)
    app = fetch(store, origin, first, into / "app")
    second = next_version(origin, tree, 11)
    store.begin(second, app)
    store.set_kept(first.id, True)
    copy_chunks(origin, store, second)
    once_before(monkeypatch, shape, "unshare", lambda: append(app / "a"))
    with pytest.raises(DiskError, match="edited while"):
        store.finish(second.id)
    fetch(store, origin, second, app)
    assert (app / "a.before-strew").read_bytes().endswith(b"mine")
    (app / "a.before-strew").unlink()
    assert portrait(app) == portrait(tree)
    assert store.verify(second.id) == []


@pytest.mark.parametrize("kept", [False, True])
def test_a_file_in_the_moment_before_the_folder_is_replaced(
    store: DiskStore,
    origin: MemoryStore,
    into: Path,
    tree: Path,
    monkeypatch: pytest.MonkeyPatch,
    kept: bool,
) -> None:
    first = next_version(origin, tree, 10)
    app = fetch(store, origin, first, into / "app")
    store.set_kept(first.id, kept)
    second = next_version(origin, tree, 11)
    once_before(monkeypatch, swap, "exchange_at_once", lambda: append(app / "b"))
    fetch(store, origin, second, app)
    assert (app / "b.before-strew").read_bytes().endswith(b"mine")
    assert "'b.before-strew'" in "".join(store.notes(second.id))


@pytest.mark.parametrize("kept", [False, True])
@pytest.mark.parametrize("touched", [False, True])
def test_a_single_file_in_the_moment_before_it_is_replaced(
    store: DiskStore,
    origin: MemoryStore,
    into: Path,
    tree: Path,
    monkeypatch: pytest.MonkeyPatch,
    kept: bool,
    touched: bool,
) -> None:
    """One that was only touched is compared with what was published, which takes time."""
    first = origin.ingest(tree / "a", name="app")
    app = fetch(store, origin, first, into / "app")
    store.set_kept(first.id, kept)
    if touched:
        os.utime(app, (5, 5))
    once_before(monkeypatch, swap, "exchange_at_once", lambda: append(app))
    fetch(store, origin, origin.ingest(tree / "b", name="app"), app)
    assert app.read_bytes() == (tree / "b").read_bytes()
    assert (into / "app.before-strew").read_bytes().endswith(b"mine")


@pytest.mark.parametrize("path", ["", "a"])
def test_a_touched_file_while_it_is_compared_before_its_deletion(
    store: DiskStore,
    origin: MemoryStore,
    into: Path,
    tree: Path,
    monkeypatch: pytest.MonkeyPatch,
    path: str,
) -> None:
    manifest = origin.ingest(tree if path else tree / "a", name="app")
    file = fetch(store, origin, manifest, into / "app") / path
    os.utime(file, (5, 5))
    real = Changes.judge_content

    def judge_content(changes: Changes, path: str, status: os.stat_result) -> Ownership:
        verdict = real(changes, path, status)
        append(file)
        return verdict

    monkeypatch.setattr(Changes, "judge_content", judge_content)
    store.uninstall(manifest.id)
    assert file.read_bytes().endswith(b"mine")


def test_a_file_during_its_repair(
    store: DiskStore, origin: MemoryStore, into: Path, tree: Path
) -> None:
    """The edit is in another chunk than the damage."""
    (tree / "large").write_bytes(noise(600 * KIB, 4))
    manifest = origin.ingest(tree, name="app")
    app = fetch(store, origin, manifest, into / "app")
    status = (app / "large").stat()
    overwrite(app / "large", 0, b"rot")
    hide_write(app / "large", status)
    assert store.verify(manifest.id)
    store.begin(manifest, app)
    overwrite(app / "large", 500 * KIB, b"mine")
    copy_chunks(origin, store, manifest)
    with pytest.raises(DiskError, match="during their repair"):
        store.finish(manifest.id)
    fetch(store, origin, manifest, app)
    assert (app / "large.before-strew").read_bytes()[500 * KIB :].startswith(b"mine")
    (app / "large.before-strew").unlink()
    assert portrait(app) == portrait(tree)


def test_a_file_with_a_published_time_that_is_rewritten_shorter_during_a_repair(
    store: DiskStore, into: Path, tree: Path, tmp_path: Path
) -> None:
    """The repair sets that time again, so the file looks as if the disk had cut it off."""
    origin = DiskStore(tmp_path / "origin")
    manifest = origin.ingest(tree, name="app", kept=KeptAttributes(times=True))
    app = fetch(store, origin, manifest, into / "app")
    (app / "b").unlink()
    store.begin(manifest, app)
    copy_chunks(origin, store, manifest)
    (app / "a").write_text("mine")
    with pytest.raises(DiskError, match="during their repair"):
        store.finish(manifest.id)
    fetch(store, origin, manifest, app)
    origin.close()
    assert (app / "a.before-strew").read_text() == "mine"
    assert portrait(app).items() >= portrait(tree).items()


def test_a_file_while_its_repair_writes_to_it(
    store: DiskStore,
    origin: MemoryStore,
    manifest: Manifest,
    into: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The repair keeps the time of the file, and so hides that of the edit."""
    file = fetch(store, origin, manifest, into / "file")
    status = file.stat()
    overwrite(file, 0, b"rot")
    hide_write(file, status)
    assert store.verify(manifest.id)
    store.begin(manifest, file)
    once_before(monkeypatch, os, "pwrite", lambda: overwrite(file, 500 * KIB, b"mine"))
    copy_chunks(origin, store, manifest)
    assert file.stat().st_mtime_ns == status.st_mtime_ns
    with pytest.raises(DiskError, match="during their repair"):
        store.finish(manifest.id)
    fetch(store, origin, manifest, file)
    assert (into / "file.before-strew").read_bytes()[500 * KIB :].startswith(b"mine")
    assert file.read_bytes() == noise(600 * KIB)
    assert file.stat().st_mtime_ns > status.st_mtime_ns


def test_files_that_only_an_old_version_has_are_not_taken_for_part_of_the_next(
    store: DiskStore, origin: MemoryStore, into: Path, tree: Path
) -> None:
    first = next_version(origin, tree, 10)
    app = fetch(store, origin, first, into / "app")
    store.set_kept(first.id, True)
    (tree / "b").unlink()
    second = origin.ingest(tree, name="app")
    fetch(store, origin, second, app)
    assert portrait(app) == portrait(tree)
    assert store.verify(first.id) == []


def test_what_is_pinned_or_begun_while_room_is_made_stays(
    store: DiskStore,
    origin: MemoryStore,
    tree: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    one, two = (next_version(origin, tree, number) for number in (10, 11))
    fetch(store, origin, one, None)
    once_before(monkeypatch, store._catalogue, "stored", lambda: store.pin(one.id))
    assert store.gc(limit_bytes=0, dry_run=False) == []
    for module, name in ((parts, "open_part"), (installing, "verify")):
        once_before(monkeypatch, module, name, lambda: store.gc(limit_bytes=0, dry_run=False))
    fetch(store, origin, two, None)
    assert store.verify(one.id) == store.verify(two.id) == []
    assert store.manifest(two.id) == two


@pytest.mark.parametrize("kept", [False, True])
def test_files_of_which_a_user_made_hard_links(
    store: DiskStore, origin: MemoryStore, into: Path, tree: Path, kept: bool
) -> None:
    """The next version has `a`, too, but another `b`."""
    first = next_version(origin, tree, 10)
    app = fetch(store, origin, first, into / "app")
    store.set_kept(first.id, kept)
    (app / "own").write_bytes(b"own")
    names = {name: (app / name).read_bytes() for name in ("own", "a", "b")}
    for name in names:
        (app / f"{name} 2").hardlink_to(app / name)
    fetch(store, origin, next_version(origin, tree, 11), app)
    assert {name: (app / f"{name} 2").read_bytes() for name in names} == names
    assert (app / "own").read_bytes() == b"own"
    assert len(os.listdir(app)) == 7 and os.listdir(into) == ["app"]
    assert not kept or store.verify(first.id) == []


def test_a_deleted_file_that_is_begun_again_while_the_store_is_cleaned_up(
    store: DiskStore,
    origin: MemoryStore,
    into: Path,
    tree: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    fetch(store, origin, origin.ingest(tree / "a"), into / "a")
    manifest = origin.ingest(tree / "b")
    path = fetch(store, origin, manifest, into / "b")

    def begin_again() -> None:
        path.unlink()
        store.begin(manifest, path)

    once_before(monkeypatch, parts, "remove_part", begin_again)
    store.gc(limit_bytes=None, dry_run=False)
    copy_chunks(origin, store, manifest)
    store.finish(manifest.id)
    assert store.manifest(manifest.id) == manifest


def test_a_kept_version_whose_folder_cannot_be_opened_once_stays_in_the_store(
    store: DiskStore,
    origin: MemoryStore,
    into: Path,
    tree: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Right after the swap it is searched for what users added meanwhile."""
    first = next_version(origin, tree, 10)
    app = fetch(store, origin, first, into / "app")
    store.set_kept(first.id, True)
    second = next_version(origin, tree, 11)
    real, errors = os.open, [errno.EIO]

    def open_once_broken(path: str, *words: Any, **more: Any) -> int:
        if path == "sub" and errors and any(name.endswith(".kept") for name in os.listdir(into)):
            raise OSError(errors.pop(), "broken")
        return real(path, *words, **more)

    monkeypatch.setattr(os, "open", open_once_broken)
    fetch(store, origin, second, app)
    assert not errors and os.listdir(into) == ["app"]
    assert store.verify(first.id) == []


@pytest.mark.parametrize("error", [OSError(errno.EIO, "broken"), KeyboardInterrupt()])
def test_files_of_users_if_the_old_version_cannot_get_its_hidden_name(
    tmp_path: Path,
    origin: MemoryStore,
    into: Path,
    tree: Path,
    monkeypatch: pytest.MonkeyPatch,
    error: BaseException,
) -> None:
    """After an error it is in place again. After a kill it has the name of the download, and on a
    disk without hard links, such as FAT, users' files are only there."""
    store = DiskStore(tmp_path / "node")
    app = fetch(store, origin, next_version(origin, tree, 10), into / "app")
    (app / "own").write_text("own")
    second = next_version(origin, tree, 11)
    store.begin(second, app)
    copy_chunks(origin, store, second)
    real = os.rename

    def rename(old: str, new: str, **more: Any) -> None:
        if str(new).endswith(".old"):
            raise error
        real(old, new, **more)

    def link(*words: Any, **more: Any) -> None:
        raise OSError(errno.EPERM, "no hard links")

    monkeypatch.setattr(os, "link", link)
    with monkeypatch.context() as patched:
        patched.setattr(os, "rename", rename)
        with pytest.raises((DiskError, KeyboardInterrupt)):
            store.finish(second.id)
    assert (app / "own").exists() == isinstance(error, OSError)
    store.close()
    store = DiskStore(tmp_path / "node")
    append(app / "a")  # so it is no complete version either
    fetch(store, origin, second, app)
    store.gc(limit_bytes=None, dry_run=False)
    store.close()
    assert (app / "own").read_text() == "own"
    assert (app / "a.before-strew").read_bytes().endswith(b"mine")
    assert os.listdir(into) == ["app"]


def test_files_that_users_replaced_or_deleted_after_a_kill_right_before_the_swap(
    tmp_path: Path,
    origin: MemoryStore,
    into: Path,
    tree: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The download had hard links to them by then. Editors replace files."""
    store = DiskStore(tmp_path / "node")
    app = fetch(store, origin, next_version(origin, tree, 10), into / "app")
    (app / "logs").mkdir()
    for name in ("own", "logs/old"):
        (app / name).write_text("before")
    second = next_version(origin, tree, 11)
    store.begin(second, app)
    copy_chunks(origin, store, second)

    def end(*words: Any, **more: Any) -> str:
        raise KeyboardInterrupt

    with monkeypatch.context() as patched:
        patched.setattr(swap, "_swap", end)
        with pytest.raises(KeyboardInterrupt):
            store.finish(second.id)
    store.close()
    (into / "new").write_text("mine")
    (into / "new").rename(app / "own")
    shutil.rmtree(app / "logs")
    store = DiskStore(tmp_path / "node")
    fetch(store, origin, second, app)
    store.close()
    assert (app / "own").read_text() == "mine"
    assert sorted(os.listdir(app)) == ["a", "b", "own", "sub"]
