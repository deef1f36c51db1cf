"""Disks that are not mounted, and folders that somebody else has mounted."""

import os
import shutil
import subprocess
from pathlib import Path
from unittest import mock

import pytest

from strew.content.manifest import Manifest
from strew.errors import DiskError
from strew.store.disk import DiskStore
from strew.store.index.database import Index
from strew.store.system import mounts
from strew.store.system.mounts import Mount
from strew.store.target import deletion
from tests.store.makers import fetch, put_store_on_another_disk, write_file, write_tree
from tests.support.memory_store import MemoryStore


def test_what_the_kernel_tells_is_read(tmp_path: Path) -> None:
    found = mounts.mount_of(str(tmp_path.resolve()))
    assert found is not None and mounts.is_below(str(tmp_path.resolve()), found.point)
    assert mounts.first_below("/") and not mounts.first_below(str(tmp_path))
    assert mounts.mounts("0") == []


def test_a_disk_that_is_not_mounted_is_told_and_forgets_nothing(
    origin: MemoryStore,
    manifest: Manifest,
    tmp_path: Path,
    into: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    mounted = [Mount("/", "/", "/dev/vda"), Mount("/", str(into), "/dev/vdb")]
    monkeypatch.setattr(mounts, "mounts", lambda process="self": mounted)
    store = DiskStore(tmp_path / "store")
    assert store.disk_problem(into) == ""
    fetch(store, origin, manifest, into / "file")
    assert store.disk_problem(into) == ""
    store.close()
    disk = mounted.pop()
    (into / "file").rename(tmp_path / "on the disk")
    store = DiskStore(tmp_path / "store")
    assert "is not mounted" in store.disk_problem(into)
    assert store.disk_problem_below(into) == store.disk_problem(into)
    assert store.disk_problem_below(tmp_path / "other") == ""
    assert store.gc(limit_bytes=0, dry_run=False) == []
    with pytest.raises(DiskError, match="is not mounted"):
        store.begin(manifest, into / "file")
    mounted.append(disk._replace(source="/dev/vdc"))
    into.rmdir()  # as on a new disk
    problem = store.disk_problem(into)
    assert "another disk" in problem
    subprocess.run(problem.rpartition(": ")[2].rstrip(")"), shell=True, check=True)
    assert store.disk_problem(into) == "", "a person said that this is meant"
    (tmp_path / "on the disk").rename(into / "file")
    assert store.lost_places() == [] and store.path_of(manifest.id) == into / "file"
    store.close()


def test_the_last_of_two_mounts_on_one_point_counts_and_a_saved_first_one_is_accepted(
    store: DiskStore,
    origin: MemoryStore,
    manifest: Manifest,
    into: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    mounted = [Mount("/", "/", "/dev/vda"), Mount("/", str(into), "systemd-1")]
    monkeypatch.setattr(mounts, "mounts", lambda process="self": mounted)
    fetch(store, origin, manifest, into / "file").unlink()  # saves the first, as releases did
    mounted.append(Mount("/", str(into), "/dev/vdb"))
    assert mounts.mount_of(f"{into}/file") == mounted[-1]
    assert store.disk_problem(into) == ""
    fetch(store, origin, manifest, into / "file").unlink()
    mounted.pop()
    assert "not /dev/vdb" in store.disk_problem(into)


def test_a_version_that_stays_is_found_though_its_disk_is_mounted_after_the_start(
    origin: MemoryStore,
    manifest: Manifest,
    tmp_path: Path,
    into: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The process ends between the swap and the next write to the index."""
    mounted = [Mount("/", "/", "/dev/vda"), Mount("/", str(into), "/dev/vdb")]
    monkeypatch.setattr(mounts, "mounts", lambda process="self": mounted)
    put_store_on_another_disk(monkeypatch)
    store = DiskStore(tmp_path / "store")
    file = fetch(store, origin, manifest, into / "file")
    store.set_kept(manifest.id, True)
    newer = origin.ingest(write_file(tmp_path / "newer", seed=2))
    ending = mock.patch.object(Index, "set_place", side_effect=KeyboardInterrupt)
    with ending, pytest.raises(KeyboardInterrupt):
        fetch(store, origin, newer, file)
    store.close()
    disk = mounted.pop()
    into.rename(tmp_path / "the disk")
    store = DiskStore(tmp_path / "store")
    mounted.append(disk)
    (tmp_path / "the disk").rename(into)
    fetch(store, origin, newer, file)
    assert store.verify(manifest.id) == []
    store.close()


def test_one_file_says_of_all_versions_that_a_new_disk_is_meant(
    origin: MemoryStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = tmp_path / "a disk"
    mounted = [Mount("/", "/", "/dev/vda"), Mount("/", str(disk), "/dev/vdb")]
    monkeypatch.setattr(mounts, "mounts", lambda process="self": mounted)
    store = DiskStore(tmp_path / "store")
    folders = [disk / "app" / str(version) for version in range(3)]
    for version, folder in enumerate(folders):
        folder.mkdir(parents=True)
        manifest = origin.ingest(write_file(tmp_path / "file", seed=version))
        fetch(store, origin, manifest, folder / "file")
    shutil.rmtree(disk)
    mounted[1] = Mount("/", str(disk), "/dev/vdc")
    problems = [store.disk_problem(folder) for folder in folders]
    assert all("another disk" in problem for problem in problems)
    subprocess.run(problems[1].rpartition(": ")[2].rstrip(")"), shell=True, check=True)
    assert [store.disk_problem(folder) for folder in (folders[1], *folders)] == [""] * 4
    store.close()


@pytest.mark.slow
@pytest.mark.guard("lost data")
def test_an_old_version_stays_whole_as_long_as_somebody_works_in_it(
    origin: MemoryStore, tmp_path: Path, into: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As a container does that has the folder mounted; that needs root to try."""
    monkeypatch.setattr(deletion, "LOOK_FIRST_S", 0.01)
    store = DiskStore(tmp_path / "store")
    site = fetch(store, origin, origin.ingest(write_tree(tmp_path / "v1"), name="site"), into / "s")
    program = ["sh", "-c", "echo; read line; cat lib/deep/er/07 | wc -c"]
    with subprocess.Popen(
        program, cwd=site, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as server:
        assert server.stdout is not None
        server.stdout.readline()
        for seed in (2, 3):
            tree = write_tree(tmp_path / f"v{seed}", seed)
            fetch(store, origin, origin.ingest(tree, name="site"), into / "s")
        assert len(os.listdir(into)) == 2
        output, _ = server.communicate("go on\n")
        assert int(output) == 707
    store.close()
    DiskStore(tmp_path / "store").close()
    assert os.listdir(into) == ["s"]


def test_much_is_deleted_in_the_background_and_by_the_next_start(
    origin: MemoryStore, tmp_path: Path, into: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deletion, "AT_ONCE_MAX", 10)
    store = DiskStore(tmp_path / "store")
    for seed in (1, 2):
        tree = write_tree(tmp_path / f"v{seed}", seed)
        fetch(store, origin, origin.ingest(tree, name="app"), into / "app")
    store.close(within_s=0.0)
    DiskStore(tmp_path / "store").close()
    assert os.listdir(into) == ["app"]
