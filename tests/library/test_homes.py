"""Home folders as clusters have them: shared between machines, read-only, or without locks."""

import errno
import fcntl
import os
import socket
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

import strew
from strew.client import local_nodes
from strew.client.get import download_folder
from strew.client.machine import state_folder
from strew.client.versions import records as downloads
from strew.content.digest import artifact_id_of
from strew.content.reference import Address
from strew.security.signed_records import COPY_FILE, SignedRecords, copied_floors, copy_floors
from strew.security.trust.anchors import KeyId
from strew.security.trust.policy import Floor
from strew.settings.config import load
from strew.store.disk import DiskStore
from strew.store.system import temporary
from strew.store.target import shared_lock
from strew.store.target.shared_lock import SharedTargetLock
from tests.library.conftest import WEIGHTS

DATA = "home/.local/share/strew/client"
ARTIFACT = artifact_id_of(b"")


def share(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a folder seem to be on a network file system."""
    for module in (state_folder, downloads, download_folder, temporary):
        monkeypatch.setattr(
            module, "is_local_disk", lambda path: not Path(path).is_relative_to(folder)
        )


def remove_locks(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As Lustre does without the mount option `flock`."""
    flock = fcntl.flock

    def failing(fd: int, how: int) -> None:
        if isinstance(fd, int) and os.readlink(f"/proc/self/fd/{fd}").startswith(str(folder)):
            raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
        flock(fd, how)

    monkeypatch.setattr(fcntl, "flock", failing)


@pytest.mark.slow
@pytest.mark.parametrize("home", [share, remove_locks])
def test_locks_and_databases_stay_out_of_such_a_home(
    here: Path, home: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    home(here.parent / "home", monkeypatch)
    with ThreadPoolExecutor() as pool:
        ranks = list(pool.map(strew.get, ["model:1"] * 4, ["in"] * 4))
    assert sum(got.fetched_bytes for got in ranks) == ranks[0].size_bytes
    assert (here / "in/w.bin").read_bytes() == WEIGHTS
    assert [path.name for path in (here.parent / DATA).iterdir()] == [COPY_FILE]
    assert {floor.reference for floor in copied_floors(here.parent / DATA)} == {"model:1"}


@pytest.mark.slow
def test_a_read_only_home_will_do(far: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    os.environ["HOME"] = "/sys/none"  # not even root can write there
    monkeypatch.setattr(os, "access", lambda path, _: not str(path).startswith("/sys"))
    with strew.open("model:1", "w.bin") as file:
        assert file.read(4) == WEIGHTS[:4]
    with strew.wait_for("model:1") as path:
        assert path.is_relative_to(far.parent / "tmp")
        assert (path / "w.bin").read_bytes() == WEIGHTS


@pytest.mark.slow
def test_machines_that_share_the_target_download_it_once(
    here: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    share(here.parent / "home", monkeypatch)
    target = here.parent / "home/model"
    first = strew.get("model:1", target)
    monkeypatch.setattr("tempfile.tempdir", str(here))  # another machine
    second = strew.get("model:1", target)
    assert (first.fetched_bytes, second.fetched_bytes) == (first.size_bytes, 0)
    assert not list(here.rglob("fetch")), "it has taken its turn, and may have read the files"
    assert not list(target.parent.glob(".*strew*"))


def test_one_machine_at_a_time_has_the_turn(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, other, restarted = (SharedTargetLock(tmp_path / "m", name) for name in ("a", "b", "b"))
    assert one.begin() and not any(other.begin() for _ in range(3))
    one.end()
    assert other.begin() and not one.begin()
    assert any(restarted.begin() for _ in range(2)), "a killed process of the same machine"
    monkeypatch.setattr(shared_lock, "SILENT_S", -1.0)
    assert any(one.begin() for _ in range(2)), "a dead machine"
    restarted.end()
    assert len(list(tmp_path.iterdir())) == 1


def test_other_disks_at_one_path_have_other_stores(tmp_path: Path) -> None:
    settings = load({"data": str(tmp_path / "data")}, environ={}).settings
    target = tmp_path / "scratch/model"
    target.parent.mkdir()
    places = [download_folder.store_folder_for(settings, target, ARTIFACT) for _ in range(2)]
    target.parent.rename(tmp_path / "unmounted")
    target.parent.mkdir()
    assert places[0] == places[1] != download_folder.store_folder_for(settings, target, ARTIFACT)


def test_a_state_folder_that_others_can_write_to_is_not_used(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    share(tmp_path / "home", monkeypatch)
    for name in ("home", "open", "good"):
        (tmp_path / name).mkdir()
    (tmp_path / f"open/strew-{os.geteuid()}").mkdir()
    (tmp_path / f"open/strew-{os.geteuid()}").chmod(0o777)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "open"))
    monkeypatch.setattr(state_folder, "TEMPORARY_FOLDERS", [str(tmp_path / "good")])
    found = state_folder.state_folder(tmp_path / "home/data")
    assert found is not None and found.is_relative_to(tmp_path / "good")


def test_minimum_versions_survive_without_a_database(tmp_path: Path) -> None:
    old, new = (Floor("a:1", KeyId("0" * 16), version, ARTIFACT) for version in (1, 2))
    earlier = old._replace(reference="b:1")
    records = SignedRecords(tmp_path)
    records.keep_floors([earlier])
    records.close()
    for floor in (new, old):
        copy_floors(tmp_path, [floor])
    assert copied_floors(tmp_path) == [new, earlier]


def test_temporary_folders_of_other_machines_stay(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    share(tmp_path, monkeypatch)
    folders = {}
    for machine in ("other", "this"):
        monkeypatch.setattr(socket, "gethostname", machine.lower)
        folders[machine] = Path(tempfile.mkdtemp(prefix=temporary.PREFIX, dir=tmp_path))
        os.close(temporary.lock_folder(folders[machine]))
    temporary.delete_left(tmp_path)
    assert list(tmp_path.iterdir()) == [folders["other"]]


def test_a_node_of_another_machine_that_shares_the_home_is_not_an_own_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All machines would download from that one alone."""
    addresses = [Address(host, 7300) for host in ("192.0.2.1", "127.0.0.1", "elsewhere")]
    listed = [(tmp_path, address) for address in addresses]
    monkeypatch.setattr(local_nodes, "listening_processes", lambda: listed)
    with closing(DiskStore(tmp_path)):
        assert local_nodes.nodes_here() == [addresses[1]]
