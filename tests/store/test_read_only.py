"""The store repairs, moves and deletes read-only files and folders.

Modes do not restrict root, so most of these tests can fail only for other users."""

import errno
import os
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from strew.client.get.download_folder import download_folder
from strew.content.manifest import Manifest
from strew.errors import DiskError
from strew.store.disk import DiskStore
from strew.store.install import keeping
from strew.store.reuse import incomplete
from strew.store.system import temporary
from strew.store.target import swap
from tests.store.makers import copy_chunks, fetch, overwrite, portrait, write_file
from tests.store.merges import merge
from tests.support.memory_store import MemoryStore

pytestmark = pytest.mark.usefixtures("no_flushes", "no_other_processes")

Maker = Callable[..., Path]


def read_only_file(path: Path, end: bytes = b"1") -> Path:
    overwrite(write_file(path, 400_000), 400_000, end)
    path.chmod(0o444)
    return path


def read_only_tree(root: Path, end: bytes = b"1") -> Path:
    (root / "lib").mkdir(parents=True)
    read_only_file(root / "lib/file", end)
    (root / f"version-{end.decode()}").touch(0o444)
    for folder in (root / "lib", root):
        folder.chmod(0o555)
    return root


both_kinds = pytest.mark.parametrize("make", [read_only_file, read_only_tree])


@contextmanager
def opened_by_user(path: Path) -> Iterator[Path]:
    mode = path.stat().st_mode
    path.chmod(mode | 0o200)
    yield path
    path.chmod(mode)


def failing(number: int) -> Callable[..., None]:
    def fail(*_: object, **__: object) -> None:
        raise OSError(number, os.strerror(number))

    return fail


def fetch_until_swap(store: DiskStore, origin: MemoryStore, manifest: Manifest, to: Path) -> None:
    """Leave a download that has its final modes."""
    with pytest.MonkeyPatch.context() as patch, pytest.raises(DiskError, match="Input/output"):
        patch.setattr(swap, "_swap" if to.exists() else "kind_in", failing(errno.EIO))
        fetch(store, origin, manifest, to)


@both_kinds
@pytest.mark.parametrize("is_installed", [False, True])
def test_a_changed_file_is_repaired(
    store: DiskStore, origin: MemoryStore, into: Path, make: Maker, is_installed: bool
) -> None:
    source, target = make(into.parent / "app"), into / "app" if is_installed else None
    manifest = origin.ingest(source)
    root = fetch(store, origin, manifest, target)
    with opened_by_user(root / "lib/file" if manifest.is_tree else root) as file:
        overwrite(file, 0, b"edit")
        os.utime(file, (1, 1))
    assert store.verify(manifest.id)
    fetch(store, origin, manifest, target)
    assert portrait(root).items() >= portrait(source).items()
    kept = [path for path in file.parent.iterdir() if path.read_bytes().startswith(b"edit")]
    assert len(kept) == is_installed


def test_a_repair_moves_a_folder_aside_that_replaced_a_file(
    store: DiskStore, origin: MemoryStore, into: Path
) -> None:
    manifest = origin.ingest(source := read_only_tree(into.parent / "app"))
    root = fetch(store, origin, manifest, into / "app")
    with opened_by_user(root / "lib") as folder:
        (folder / "file").unlink()
        (folder / "file").mkdir(0o555)
    assert store.verify(manifest.id)
    fetch(store, origin, manifest, root)
    assert portrait(root).items() > portrait(source).items()


@both_kinds
def test_a_download_with_its_final_modes_is_resumed(
    origin: MemoryStore, tmp_path: Path, into: Path, make: Maker
) -> None:
    manifest = origin.ingest(source := make(tmp_path / "app"))
    with closing(DiskStore(tmp_path / "store")) as store:
        fetch_until_swap(store, origin, manifest, into / "app")
    with closing(DiskStore(tmp_path / "store")) as store:
        store.begin(manifest, into / "app")
        assert copy_chunks(origin, store, manifest) == 0
        assert portrait(store.finish(manifest.id)) == portrait(source)


@both_kinds
def test_a_download_with_its_final_modes_is_used_for_the_next_version(
    origin: MemoryStore, tmp_path: Path, into: Path, make: Maker
) -> None:
    first = origin.ingest(make(tmp_path / "1"), name="app")
    second = origin.ingest(source := make(tmp_path / "2", b"2"), name="app")
    (other := tmp_path / "other").mkdir()
    with closing(DiskStore(tmp_path / "store")) as store:
        fetch_until_swap(store, origin, first, into / "app")
    with closing(DiskStore(tmp_path / "store")) as store:
        # as on a full disk
        assert incomplete.take_over(store._catalogue, second, str(other / "app"), "installed")
        store.begin(second, other / "app")
        assert copy_chunks(origin, store, second) == 1
        assert portrait(store.finish(second.id)) == portrait(source)


@pytest.mark.parametrize("trouble", ["none", "failed swap", "no hard links"])
def test_files_of_a_user_move_into_the_next_version(
    store: DiskStore, origin: MemoryStore, into: Path, trouble: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = origin.ingest(read_only_tree(into.parent / "1"), name="app")
    source = read_only_tree(into.parent / "2", b"2")
    second = origin.ingest(source, name="app")
    root = fetch(store, origin, first, into / "app")
    for folder in (root, root / "lib"):
        with opened_by_user(folder):
            (folder / "notes").write_text("mine")
    if trouble == "failed swap":
        fetch_until_swap(store, origin, second, root)
    elif trouble == "no hard links":
        monkeypatch.setattr(os, "link", failing(errno.EPERM))
    fetch(store, origin, second, root)
    found = portrait(root)
    assert found.pop("notes")[1] == found.pop("lib/notes")[1] == b"mine"
    assert found == portrait(source) and os.listdir(into) == ["app"]


@both_kinds
def test_it_is_taken_into_the_store_and_deleted(store: DiskStore, into: Path, make: Maker) -> None:
    before = portrait(make(into / "app"))
    manifest = store.take(into / "app")
    own = store.path_of(manifest.id)
    assert own is not None and portrait(own) == before
    store.drop(manifest.id)
    assert not own.exists()


def test_a_folder_that_cannot_be_moved_keeps_its_mode(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = portrait(root := read_only_tree(tmp_path / "app"))
    monkeypatch.setattr(os, "rename", failing(errno.EXDEV))
    with pytest.raises(OSError, match="cross-device"):
        keeping.rename_into_store(str(root), str(tmp_path / "own/app"))
    assert portrait(root) == before


def test_the_temporary_folder_of_a_killed_command_is_deleted(tmp_path: Path, into: Path) -> None:
    read_only_tree((folder := into / f"{temporary.PREFIX}12345678") / "app")
    os.close(temporary.lock_folder(folder))
    (tmp_path / "link").symlink_to(into)
    temporary.delete_left(tmp_path / "link")
    assert not folder.exists()


def test_the_store_of_a_finished_download_is_deleted(into: Path) -> None:
    with download_folder(into / "store") as folder:
        read_only_tree(folder / "app")
    assert not folder.exists()


@both_kinds
def test_a_merge_updates_it(tmp_path: Path, into: Path, make: Maker) -> None:
    for end in "12":
        merge(source := make(tmp_path / end, end.encode()), into / "app")
        assert portrait(into / "app") == portrait(source)


def test_a_merge_keeps_a_folder_aside_that_is_in_the_way(tmp_path: Path, into: Path) -> None:
    source = read_only_tree(tmp_path / "app")
    before = portrait(read_only_tree(into / "app/version-1"))
    merge(source, into / "app", replaces=True)
    assert portrait(into / ".before-strew/1/app/version-1") == before
    assert portrait(into / "app") == portrait(source)
