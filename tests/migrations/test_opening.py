"""Which processes and commands convert a data folder, which read it as it is, and which refuse."""

import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from strew.errors import DiskError
from strew.store.disk import DiskStore
from strew.store.inspection import StoreInspection
from strew.store.system.folder_format import FORMAT, FORMAT_FILE, format_of
from strew.tracker.state.sqlite import SqliteState
from tests.migrations.old_folder import query
from tests.support.processes import call, environment, run
from tests.support.trees import make_file
from tests.upgrade.archives import restore
from tests.upgrade.kept import KEY, KeyedFleet
from tests.upgrade.released import released

pytestmark = pytest.mark.slow

NOBODY = ("--at", "127.0.0.1:1")


def content_of(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.guard("lost data")
@pytest.mark.parametrize(
    "words",
    [
        ("serve", "--listen", "127.0.0.1:0"),
        ("node", "--listen", "127.0.0.1:0"),
        ("gc",),
        ("verify", "file"),
        ("key", "show"),
        ("key", "revoke", "0" * 16),
        ("token", "ls", *NOBODY),
        ("lock", *NOBODY),
        ("get", "app:1", *NOBODY),
        ("push", "file", "app:1", *NOBODY),
        ("state", "copy", "data", "other"),
    ],
    ids=lambda words: " ".join(words[:2]),
)
def test_a_newer_folder_is_refused_and_not_changed(tmp_path: Path, words: tuple[str, ...]) -> None:
    DiskStore(data := tmp_path / "data").close()
    SqliteState(data / "tracker.sqlite").close()
    (data / FORMAT_FILE).write_text(f"{FORMAT + 1}\n")
    make_file(tmp_path / "file", 100)
    before = content_of(data)
    env = environment(tmp_path, STREW_DATA=str(data), STREW_FLEET_KEY=KEY.text)
    done = call(*words, "--json", env=env, cwd=tmp_path)
    assert done.code == DiskError.exit_code, done.out
    assert f"is from a newer strew: it has format {FORMAT + 1}" in done.final["message"]
    assert "upgrade strew" in done.final["hint"] and content_of(data) == before


def test_a_damaged_number_is_no_guess_and_a_lost_one_is_found_again(data: Path) -> None:
    DiskStore(data).close()
    (data / FORMAT_FILE).write_text("twelve")
    with pytest.raises(DiskError, match="is damaged"):
        DiskStore(data)
    (data / FORMAT_FILE).write_bytes(b"\0\0\0")  # as after a power loss
    DiskStore(data).close()
    assert format_of(data) == FORMAT


@pytest.mark.guard("released data")
def test_a_database_from_a_backup_is_converted_too(data: Path, tmp_path: Path) -> None:
    backup = shutil.copy(data / "tracker.sqlite", tmp_path)
    DiskStore(data).close()
    shutil.copy(backup, data)
    DiskStore(data).close()
    with closing(SqliteState(data / "tracker.sqlite")) as state:
        assert len(state.publications()) == 2


def test_a_current_folder_and_a_new_one_import_no_step(data: Path, tmp_path: Path) -> None:
    code = (
        "import sys, pathlib, strew.store.disk, strew.store.inspection\n"
        "for folder in map(pathlib.Path, sys.argv[1:]):\n"
        "    strew.store.disk.DiskStore(folder).close()\n"
        "    strew.store.inspection.StoreInspection(folder)\n"
        "    print('strew.migrations' in sys.modules)"
    )
    DiskStore(current := tmp_path / "current").close()
    printed = subprocess.check_output([sys.executable, "-c", code, tmp_path / "new", current, data])
    assert printed.split() == [b"False", b"False", b"True"]


def test_the_oldest_index_is_read_as_it_is(tmp_path: Path) -> None:
    restore("folders", tmp_path)
    data = tmp_path / "0.1.0/node.data"
    index = (data / "index.sqlite").read_bytes()
    before = StoreInspection(data)
    assert (data / "index.sqlite").read_bytes() == index and format_of(data) < FORMAT
    DiskStore(data).close()
    after = StoreInspection(data)
    assert len(before.rows) == 2 and (before.rows, before.cached) == (after.rows, after.cached)


@pytest.mark.guard("released data")
def test_nothing_converts_the_folder_of_the_last_release_while_that_runs(tmp_path: Path) -> None:
    last = released(tmp_path / "last")
    with KeyedFleet(tmp_path, KEY) as fleet:
        old = fleet.tracker("old", wrapped=last)
        file = make_file(tmp_path / "app.bin", 1000)
        pushed = fleet.result_of(last, "push", str(file), "app:1", "--at", old.at)
        data = ("--data", str(old.data))
        assert fleet.ask("verify", pushed["artifact"], *data)["intact"]
        assert [kept["artifact"] for kept in fleet.ask("gc", *data)["kept"]] == [pushed["artifact"]]
        for words in (
            ("gc", pushed["artifact"], *data),
            ("state", "copy", str(old.data), "copy"),
            ("serve", "--listen", "127.0.0.1:0", *data),
        ):
            done = fleet.call(*words)
            assert done.code == DiskError.exit_code and "is in use" in done.final["message"]
        old.restart()
        assert not (old.data / FORMAT_FILE).exists()
        assert old.running.stop() == 0

        fleet.ask("state", "copy", str(old.data), "copy")
        assert query(old.data / "index.sqlite", "PRAGMA user_version") == [(FORMAT,)]
        for words in (("serve", "--listen", old.at), ("node", "--listen", old.at)):
            done = run(*words, *data, env=fleet.env, cwd=tmp_path, wrapped=last)
            assert done.code == DiskError.exit_code and "from a newer strew" in done.err
