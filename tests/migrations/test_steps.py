"""What the steps leave in a data folder, and that a kill at any point changes nothing of that."""

import itertools
import os
import re
import signal
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from strew.errors import DiskError
from strew.migrations import folder, postgres
from strew.security.access.tokens import Fault
from strew.security.vault import Vault
from strew.store.cache import spool
from strew.store.disk import DiskStore, require_current_format
from strew.store.system.folder_format import FIRST_FORMAT, FORMAT, UNFINISHED_FILE, format_of
from strew.tracker.recordings.recording_files import RecordingFiles
from strew.tracker.state.sqlite import SqliteState
from strew.tracker.view.follower_file import FollowerFile
from tests.faults.injection import CHANGES, killing, strace
from tests.migrations.old_folder import DOORS, OTHER_PEER, OWN, PEER, OldMachine, layout_of, query
from tests.support import forks
from tests.upgrade.released import unpack

pytestmark = pytest.mark.slow


def test_each_format_has_one_step() -> None:
    assert list(folder.STEPS) == list(range(FIRST_FORMAT + 1, FORMAT + 1))


@pytest.mark.system
def test_each_format_of_the_database_has_one_step() -> None:
    from strew.tracker.postgres import database

    assert list(postgres.STEPS) == list(range(2, database.FORMAT + 1))


@pytest.mark.guard("released data")
@pytest.mark.parametrize("archive", ["unsigned-names", "data-49a1eb0", "data-0.2.0", "data-0.3.0"])
def test_converted_databases_are_like_new_ones(tmp_path: Path, archive: str) -> None:
    DiskStore(new := tmp_path / "new").close()
    SqliteState(new / "tracker.sqlite").close()
    unpack(f"{archive}.tar.xz", tmp_path / "old")
    (tracker,) = tmp_path.glob("old/*/tracker.sqlite")
    require_current_format(tracker.parent)
    for name in ("index.sqlite", "tracker.sqlite"):
        assert layout_of(tracker.with_name(name)) == layout_of(new / name)


@pytest.mark.guard("released data")
def test_the_small_files_get_one_format(data: Path) -> None:
    require_current_format(data)
    assert format_of(data) == FORMAT and not (data / UNFINISHED_FILE).exists()
    assert not (data / "node.id").stat().st_mode & 0o077
    (token,) = Vault(data).records()
    assert token.owner == (data / "node.id").read_text().strip()
    followers = FollowerFile(data, 0.0).load()
    assert followers[PEER].follows == ("app:*",)
    assert followers[OTHER_PEER].deployment.layout == "releases"
    assert [summary.ratio_to_bound for summary in RecordingFiles(data).summaries()] == [None] * 2
    with closing(SqliteState(data / "tracker.sqlite")) as state:
        assert [name.reference for name in state.publications()] == ["app:site", "app:1"]
    (hidden,) = os.listdir(data / "held" / OWN)
    assert len(hidden.encode()) < 143


@pytest.mark.guard("released data")
def test_mirrored_contents_move_into_the_cache_and_files_of_the_user_stay(data: Path) -> None:
    with closing(DiskStore(data)) as store:
        cached = store.cache.recent(10)[::-1]
        assert [(it.key, store.read(it.artifact, 0)) for it in cached] == list(DOORS.items())
    left = (path for name in ("doors", "imports") for path in (data / name).rglob("*.*"))
    assert [path.name for path in left] == ["notes.txt", "bill.pdf"]
    assert os.listdir(data / "imports") == ["2026-01"]


def test_the_admin_token_of_an_earlier_release_is_revoked_once_it_is_lost(tmp_path: Path) -> None:
    unpack("folders.tar.xz", tmp_path)
    data = tmp_path / "0.1.0/tracker.data"
    lost = (data / "admin.token").read_text().strip()
    (data / "admin.token").unlink()
    require_current_format(data)
    vault = Vault(data)
    vault.owner = (data / "node.id").read_text().strip()
    vault.keep()
    assert vault.check(lost) is Fault.REVOKED


@pytest.mark.guard("security hole")
def test_a_restored_database_does_not_unlock_a_fleet_again(tmp_path: Path) -> None:
    unpack("folders.tar.xz", tmp_path)
    data = tmp_path / "4c2d005e/tracker.data"
    backup = (data / "tracker.sqlite").read_bytes()
    require_current_format(data)
    (data / UNFINISHED_FILE).unlink()  # as the first start does
    (data / "tracker.sqlite").write_bytes(backup)
    assert format_of(data) < FORMAT
    require_current_format(data)
    assert not (data / UNFINISHED_FILE).exists()


def test_of_two_records_of_a_name_the_later_one_stays(data: Path) -> None:
    path = data / "tracker.sqlite"
    query(path, "CREATE TABLE taken_back (reference TEXT, version INTEGER, message BLOB)")
    for name, version in (("app:1", "version + 1"), ("app:site", "version - 1")):
        row = f"SELECT reference, {version}, 'withdrawn' FROM publications"
        query(path, f"INSERT INTO taken_back {row} WHERE reference = '{name}'")
    require_current_format(data)
    found = query(path, "SELECT reference, message = 'withdrawn' FROM names ORDER BY reference")
    assert found == [("app:1", True), ("app:site", False)]


@pytest.mark.parametrize("name", ["followers", "tokens.json", "recordings/index.json"])
def test_a_damaged_file_is_left_to_its_reader(data: Path, name: str) -> None:
    (data / name).write_bytes(b'\xff{"')
    require_current_format(data)
    assert (data / name).read_bytes() == b'\xff{"' and format_of(data) == FORMAT


@pytest.mark.guard("lost data")
def test_a_step_that_cannot_read_fails_and_runs_again(data: Path) -> None:
    listing = data / "doors/contents.json"
    listing.rename(data / "aside")
    listing.mkdir()
    with pytest.raises(DiskError, match="directory"):
        DiskStore(data)
    assert FIRST_FORMAT < format_of(data) < FORMAT
    listing.rmdir()
    (data / "aside").rename(listing)
    with closing(DiskStore(data)) as store:
        assert store.cache.usage().count == len(DOORS)


def outcome(data: Path) -> object:
    """All that the next start leaves, without what differs between two copies of a machine."""
    require_current_format(data)
    index = data / "index.sqlite"
    rows = query(index, "SELECT artifact, state, kept, kept_name != x'' FROM artifacts ORDER BY 1")
    DiskStore(data).close()
    keys = query(
        index, "SELECT key, record FROM keys JOIN artifacts USING (artifact) ORDER BY used_unix_s"
    )
    names = query(data / "tracker.sqlite", "SELECT * FROM names")
    files = {
        re.sub(r"-\w+\.(old|kept)", r".\1", str(path)): (path.read_bytes(), path.stat().st_mode)
        for path in data.parent.rglob("*")
        if path.is_file() and ".sqlite" not in path.name and path.suffix != ".have"
    }
    return rows, keys, names, files, layout_of(index), layout_of(data / "tracker.sqlite")


def is_killed(data: Path, call: str, number: int) -> bool:
    """Convert a folder in a process that dies on its way into the n-th of these system calls."""
    tracer = [word for word in strace(Path(os.devnull), *killing(call, number)) if word != "-D"]
    sys.stderr.flush()
    if not (pid := os.fork()):
        code = 1
        try:
            spool._OWN_PREFIX = "spool-killed-"  # a new process has its own
            forks.attach(tracer)
            require_current_format(data)
            code = 0
        finally:
            os._exit(code)
    code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    assert code in (0, -signal.SIGKILL)
    return code != 0


@pytest.fixture
def machine() -> Iterator[Path]:
    """A place in memory, where the thousands of flushes take no time."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        yield Path(folder, "machine")


@pytest.mark.system
@pytest.mark.parametrize(
    "stride",
    [pytest.param(15, marks=pytest.mark.guard("kill points")), 1],
    ids=["some pages", "all pages"],
)
@pytest.mark.timeout(900)
def test_a_kill_at_any_change_of_the_disk_loses_nothing(
    old_machine: OldMachine, machine: Path, stride: int
) -> None:
    """Most calls write a page of SQLite. One in `stride` of these is tried, and all other calls."""
    expected, formats = outcome(old_machine.copy_to(machine)), set()
    for call in CHANGES.split(","):
        for number in itertools.count(1, stride if call == "pwrite64" else 1):
            data = old_machine.copy_to(machine)
            tokens = (data / "tokens.json").read_bytes()
            if not is_killed(data, call, number):
                break
            formats.add(format_of(data))
            if (data / "tokens.json").read_bytes() != tokens:
                assert query(data / "index.sqlite", "PRAGMA user_version") == [(FORMAT,)]
            assert outcome(data) == expected, (call, number)
    assert formats == set(range(FIRST_FORMAT, FORMAT + 1))
