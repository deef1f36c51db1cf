"""What is peculiar to the state on disk: what survives, and files that are not ours."""

import sqlite3
from pathlib import Path

import msgspec
import pytest

from strew.discovery.announce.naming import withdrawal_of
from strew.discovery.announce.records import PutNode, PutPublication
from strew.errors import ConfigurationError, DiskError, NoRoomError
from strew.store.system import reserve
from strew.tracker.state import sqlite as sqlite_module
from strew.tracker.state.sqlite import APPLICATION_ID, SqliteState
from tests.discovery.announce.makers import artifact_id, facts, holding, publication, record
from tests.store.makers import open_to_others
from tests.support.users import masked

APP = artifact_id("app")


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "tracker.db"


def filled(path: Path) -> None:
    state = SqliteState(path)
    state.put_manifest(facts("app"), b"app")
    state.apply([PutPublication(publication("app", 5)), PutNode(record(1, holding("app", 4)))])
    state.apply([PutPublication(publication("app", 8))])
    state.close()


def test_the_catalogue_survives_and_the_leases_do_not(path: Path) -> None:
    filled(path)
    state = SqliteState(path)
    assert state.artifacts() == [facts("app")]
    assert state.manifest(APP) == b"app"
    assert state.publications() == [publication("app", 8)]
    assert state.last_version() == 8
    assert state.node_count() == 0
    state.close()


@pytest.mark.parametrize("change", ["removal", "rollback"])
def test_a_full_disk_takes_a_removal_or_a_rollback_but_no_new_version(
    path: Path, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    filled(path)
    state, spare = SqliteState(path), path.with_name(reserve.FILE)
    spare.touch()
    write = state._write

    def write_if_freed(statements: list[tuple[str, tuple[object, ...]]]) -> None:
        if spare.exists():
            raise NoRoomError("the disk is full", need_bytes=1, folder=str(path.parent))
        write(statements)

    monkeypatch.setattr(state, "_write", write_if_freed)
    monkeypatch.setattr(reserve, "free_bytes_at", lambda folder: 0)
    version = publication("app", 9)
    with pytest.raises(NoRoomError):
        state.apply([PutPublication(version)])
    if change == "removal":
        changed = withdrawal_of(publication("app", 8), 9, 9.0)
    else:
        changed = msgspec.structs.replace(version, reference="app:current")
    state.apply([PutPublication(changed)])
    assert state.last_version() == changed.version and not spare.exists()
    state.close()


def test_a_name_that_breaks_the_rules_of_today_does_not_keep_the_others_back(path: Path) -> None:
    filled(path)
    state = SqliteState(path)
    state.apply([PutPublication(publication("x y\x1b[2J", 9))])
    state.close()
    again = SqliteState(path)
    assert again.publications() == [publication("app", 8)]
    assert again.last_version() == 9
    again.close()


def test_names_are_on_disk_without_closing(path: Path) -> None:
    state = SqliteState(path)
    state.apply([PutPublication(publication("app", 5))])
    copy = path.with_name("copy.db")
    for suffix in ("", "-wal"):  # what a crash at this moment would leave
        copy.with_name(copy.name + suffix).write_bytes(
            path.with_name(path.name + suffix).read_bytes()
        )
    state.close()
    after = SqliteState(copy)
    assert after.last_version() == 5
    after.close()


def test_a_withdrawal_is_saved_in_place_of_its_name(path: Path) -> None:
    filled(path)
    state = SqliteState(path)
    taken = withdrawal_of(publication("app", 8), 8, 1.0)
    state.apply([PutPublication(taken)])
    state.close()
    state = SqliteState(path)
    assert state.publication("app:v1") == taken and state.publications() == []
    state.close()


def test_two_trackers_on_one_file_are_refused(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sqlite_module, "LOCK_WAIT_S", 0.05)
    first = SqliteState(path)
    with pytest.raises(DiskError, match="another tracker"):
        SqliteState(path)
    first.close()
    SqliteState(path).close()


def test_a_newer_file_is_refused(path: Path) -> None:
    filled(path)
    with sqlite3.connect(path) as database:
        database.execute("PRAGMA user_version=99")
    database.close()
    with pytest.raises(DiskError, match="format 99"):
        SqliteState(path)


def test_another_programs_database_is_refused_and_left_alone(path: Path) -> None:
    with sqlite3.connect(path) as database:
        database.execute("CREATE TABLE theirs (x)")
    database.close()
    with pytest.raises(ConfigurationError, match="not a tracker's"):
        SqliteState(path)


@pytest.mark.parametrize("keep_bytes", [10, 700, 9000])
def test_a_truncated_file_is_an_error_in_one_line(path: Path, keep_bytes: int) -> None:
    filled(path)
    whole = path.read_bytes()
    assert len(whole) > keep_bytes
    path.write_bytes(whole[:keep_bytes])
    with pytest.raises(DiskError) as caught:
        SqliteState(path)
    assert str(path) in str(caught.value) and "\n" not in str(caught.value)


def test_a_file_of_something_else_is_an_error(path: Path) -> None:
    path.write_bytes(b"not a database, " * 100)
    with pytest.raises(DiskError, match="damaged"):
        SqliteState(path)


def test_a_folder_that_is_not_there_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(DiskError):
        SqliteState(tmp_path / "missing" / "tracker.db")


def test_a_manifest_that_rotted_is_not_given_out(path: Path) -> None:
    filled(path)
    with sqlite3.connect(path) as database:
        assert database.execute("PRAGMA application_id").fetchone()[0] == APPLICATION_ID
        database.execute("UPDATE manifests SET raw = x'00'")
    database.close()
    state = SqliteState(path)
    with pytest.raises(DiskError, match="damaged"):
        state.manifest(APP)
    state.close()


def test_other_users_cannot_read_the_file(tmp_path: Path) -> None:
    with masked(0o022):
        SqliteState(tmp_path / "tracker.sqlite").close()
    assert (tmp_path / "tracker.sqlite").exists() and open_to_others(tmp_path) == []
