"""The temporary folder of a push, and what killed ones left."""

import fcntl
import os
import tempfile
from pathlib import Path

import pytest

from strew.client.machine import temp_folder
from strew.client.machine.temp_folder import size_of_input, spool, temporary_folder
from strew.errors import DiskError
from strew.store.disk import DiskStore
from strew.store.system.temporary import PREFIX, UNLOCKED_KEPT_S
from strew.tasks import unstopped


@pytest.fixture(autouse=True)
def beside(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    return tmp_path


def left(beside: Path, name: str) -> Path:
    folder = beside / f"{PREFIX}{name:_<8}"
    (folder / "manifests").mkdir(parents=True)
    return folder


def test_what_a_killed_push_left_goes_and_what_lives_stays(beside: Path) -> None:
    killed, living, begun, old = (left(beside, name) for name in ("killed", "living", "new", "old"))
    (killed / "lock").touch()
    os.utime(old, (1.0, 1.0 + UNLOCKED_KEPT_S))
    other = beside / f"{PREFIX}notes"
    other.mkdir()
    os.utime(other, (1.0, 1.0))
    with (living / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        with temporary_folder() as mine, temporary_folder() as second:
            assert mine.is_dir()
            assert second.is_dir()
            assert not killed.exists()
            assert not old.exists()
        assert sorted(beside.iterdir()) == sorted([living, begun, other])


def test_no_folder_to_be_had_names_the_remedy(
    beside: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(beside / "missing"))
    with pytest.raises(DiskError, match="TMPDIR"), temporary_folder():
        pass


def test_standard_input_is_written_whole(tmp_path: Path) -> None:
    (tmp_path / "from").write_bytes(b"bytes" * 1000)
    with (tmp_path / "from").open("rb") as stream:
        assert spool(stream, tmp_path / "input/app", unstopped) == 5000
    assert (tmp_path / "input/app").read_bytes() == b"bytes" * 1000


def test_standard_input_without_room_names_the_remedy(tmp_path: Path) -> None:
    (tmp_path / "from").write_bytes(b"bytes")
    with (tmp_path / "from").open("rb") as stream, pytest.raises(DiskError, match="TMPDIR"):
        spool(stream, Path("/dev/full"), unstopped)


def test_the_disk_that_has_room_is_used(
    beside: Path, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = tmp_path_factory.mktemp("data")
    killed = left(data, "killed")
    (killed / "lock").touch()
    free = {str(beside): 100 << 20, str(data): 200 << 20}
    monkeypatch.setattr(temp_folder, "free_bytes_at", lambda path: free[path])
    for need_bytes, place in [(0, beside), (90 << 20, beside), (150 << 20, data), (None, data)]:
        with temporary_folder(data, need_bytes) as folder:
            assert folder.parent == place
    assert os.listdir(data) == []
    free[str(beside)] = 0
    with temporary_folder(data) as folder:
        assert folder.parent == data
    monkeypatch.setattr(tempfile, "tempdir", "/proc/missing")
    data.rmdir()
    free[str(data.parent)] = 1 << 30
    with temporary_folder(data) as folder:
        assert folder.parent == data


def test_the_size_of_a_file_on_standard_input_is_known(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"12345")
    with (tmp_path / "file").open("rb", buffering=0) as stream:
        stream.read(2)
        assert size_of_input(stream) == 3
    reading, writing = os.pipe()
    os.close(writing)
    with open(reading, "rb", buffering=0) as stream:
        assert size_of_input(stream) is None


def test_the_process_that_has_the_data_folder_deletes_what_killed_commands_left(
    tmp_path: Path,
) -> None:
    DiskStore(tmp_path).close()
    (left(tmp_path, "killed") / "lock").touch()
    begun = left(tmp_path, "begun")
    DiskStore(tmp_path).close()
    assert list(tmp_path.glob(f"{PREFIX}*")) == [begun]
