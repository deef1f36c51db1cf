"""What ended processes left beside targets, and a user's files there."""

import errno
import fcntl
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest

from strew.content.manifest import Manifest
from strew.store.disk import DiskStore
from strew.store.target.deletion import ABANDONED_S
from tests.store.makers import copy_chunks, fetch, write_file, write_tree
from tests.support.memory_store import MemoryStore


@pytest.fixture(params=[write_file, write_tree])
def versions(request: pytest.FixtureRequest, tmp_path: Path, origin: MemoryStore) -> list[Manifest]:
    make = request.param
    return [origin.ingest(make(tmp_path / str(n), seed=n), name="app") for n in range(3)]


def begin(folder: Path, origin: MemoryStore, manifest: Manifest, target: Path) -> DiskStore:
    """Half a download, by a store of its own."""
    store = DiskStore(folder)
    store.begin(manifest, target)
    copy_chunks(origin, store, manifest, at_most=1)
    return store


def grow_old(into: Path, by_s: float = 2 * ABANDONED_S) -> None:
    for path in into.glob(".strew-*"):
        status = path.stat()
        os.utime(path, (status.st_mtime - by_s, status.st_mtime - by_s))


def test_another_version_replaces_a_download_whose_store_is_lost(
    tmp_path: Path, origin: MemoryStore, into: Path, versions: list[Manifest]
) -> None:
    (into / ".strew-app-notes").write_text("a user's")
    begin(tmp_path / "lost", origin, versions[0], into / "app").close()
    living = begin(tmp_path / "living", origin, versions[1], into / "app")
    node = DiskStore(tmp_path / "node")
    fetch(node, origin, versions[2], into / "app")
    node.close()
    assert len(os.listdir(into)) == 4, "the one that lives, with its list"
    copy_chunks(origin, living, versions[1])
    living.finish(versions[1].id)
    living.close()
    assert sorted(os.listdir(into)) == [".strew-app-notes", "app"]


@pytest.mark.slow
def test_a_running_node_deletes_the_old_version_that_a_command_had_to_leave(
    tmp_path: Path, origin: MemoryStore, into: Path
) -> None:
    trees = [origin.ingest(write_tree(tmp_path / str(n), seed=n), name="app") for n in range(3)]
    node, command = DiskStore(tmp_path / "node"), DiskStore(tmp_path / "command")
    fetch(node, origin, trees[0], into / "app")
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, cwd=into / "app"):
        fetch(command, origin, trees[1], into / "app")
        command.close()
    assert len(list(into.glob("*.old"))) == 1
    fetch(node, origin, trees[2], into / "app")
    node.close()
    assert os.listdir(into) == ["app"]


def test_what_nobody_resumes_goes_after_some_days(
    tmp_path: Path, origin: MemoryStore, into: Path, versions: list[Manifest]
) -> None:
    begin(tmp_path / "lost", origin, versions[0], into / "app").close()
    begin(tmp_path / "mine", origin, versions[1], into / "app").close()
    (into / ".strew-123.new").touch()
    (into / ".strew-124.new").write_text("a user's")
    other = origin.ingest(write_file(tmp_path / "other"))
    node = DiskStore(tmp_path / "mine")
    fetch(node, origin, other, into / "one")
    node.close()
    assert len(os.listdir(into)) == 7
    grow_old(into)
    node = DiskStore(tmp_path / "mine")
    node.drop(other.id)
    fetch(node, origin, other, into / "two")
    node.close()
    left = sorted(os.listdir(into))
    assert left[0] == ".strew-124.new" and left[-2:] == ["one", "two"]
    assert len(left) == 5, "its own can be resumed"


def test_without_locks_only_old_ones_go(
    tmp_path: Path,
    origin: MemoryStore,
    into: Path,
    versions: list[Manifest],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    real = fcntl.flock

    def flock(fd: int, how: int) -> None:
        if str(into) in os.readlink(f"/proc/self/fd/{fd}"):
            raise OSError(errno.ENOLCK, os.strerror(errno.ENOLCK))
        real(fd, how)

    monkeypatch.setattr(fcntl, "flock", flock)
    living = begin(tmp_path / "living", origin, versions[0], into / "app")
    for number in (1, 2):
        node = DiskStore(tmp_path / f"node{number}")
        fetch(node, origin, versions[number], into / "app")
        node.close()
        assert len(os.listdir(into)) == (3 if number == 1 else 1)
        grow_old(into)
    living.close()


def test_users_files_in_an_old_version_that_has_the_name_of_a_download_stay(
    tmp_path: Path, origin: MemoryStore, into: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A kill between the steps of a swap leaves it there, and then the data folder is lost."""
    versions = [
        origin.ingest(write_tree(tmp_path / str(number), seed=number), name="app")
        for number in range(3)
    ]
    store = DiskStore(tmp_path / "lost")
    app = fetch(store, origin, versions[0], into / "app")
    store.begin(versions[1], app)
    copy_chunks(origin, store, versions[1])
    real = os.rename

    def rename(old: Any, new: Any, **more: Any) -> None:
        if str(new).endswith(".old"):
            raise KeyboardInterrupt
        real(old, new, **more)

    with monkeypatch.context() as patched:
        patched.setattr(os, "rename", rename)
        with pytest.raises(KeyboardInterrupt):
            store.finish(versions[1].id)
    store.close()
    (part,) = (path for path in into.iterdir() if path.name.endswith(".part"))
    (part / "own").write_text("own")
    node = DiskStore(tmp_path / "node")
    fetch(node, origin, versions[2], app)
    node.close()
    assert os.listdir(into) == ["app"] and (app / "own").read_text() == "own"


def test_thousands_of_files_are_not_listed_for_each_download(
    tmp_path: Path, origin: MemoryStore, into: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strew.store.target.leftovers._LOOKED_QUICKLY_S", 0.0)
    monkeypatch.setattr("strew.store.target.leftovers._LOOKING_MAX", 1e-9)
    store = DiskStore(tmp_path / "node")
    manifests = [origin.ingest(write_file(tmp_path / str(n), 1000, n)) for n in range(9)]
    listed: list[object] = []
    real = os.listdir

    def listdir(path: Any = ".") -> list[str]:
        listed.append(path)
        return real(path)

    monkeypatch.setattr(os, "listdir", listdir)
    for manifest in manifests:
        fetch(store, origin, manifest, into / manifest.name)
    assert listed.count(str(into)) <= 1
    store.close()
