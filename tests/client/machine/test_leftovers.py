"""What commands keep on the sending machine, and `strew gc`, which lists and deletes it."""

import signal
from pathlib import Path

import pytest

from strew.client.get.download_folder import TargetLock, store_folder_for
from strew.client.machine.kept import KEPT
from strew.client.machine.leftovers import leftovers
from strew.content.digest import ArtifactId
from strew.store.disk import DiskStore
from tests.support import forks
from tests.support.machines import Fleet
from tests.support.node_settings import settings_in
from tests.support.processes import Running, call, environment, run

SECRET = "".join(f"user{number} password-{number}\n" for number in range(20_000)).encode()
PIPED = ("sh", "-c", 'cat secret | "$@"', "sh")
HERE = ("--pack", "always", "--listen", "127.0.0.1")


@pytest.fixture
def env(tmp_path: Path) -> dict[str, str]:
    """Of a machine without a node, which is its own host."""
    (tmp_path / "tmp").mkdir()
    (tmp_path / "secret").write_bytes(SECRET)
    remote = {"STREW_RSH": "sh -c 'exec sh'", "STREW_REMOTE_STREW": forks.in_shell()}
    return environment(tmp_path / "home", TMPDIR=str(tmp_path / "tmp"), **remote)


def copies_in(*folders: Path) -> list[Path]:
    files = (path for folder in folders for path in folder.rglob("*") if path.is_file())
    return [path for path in files if SECRET in path.read_bytes()]


@pytest.mark.guard("Standard input is never kept")
@pytest.mark.slow
def test_cp_keeps_nothing_of_standard_input(tmp_path: Path, env: dict[str, str]) -> None:
    done = run("cp", "-", "h:to", "--file-name", "s", *HERE, env=env, cwd=tmp_path, wrapped=PIPED)
    assert done.code == 0 and "kept a copy" not in done.err, done.err
    assert (tmp_path / "to/s").read_bytes() == SECRET
    assert not copies_in(tmp_path / "home", tmp_path / "tmp")


@pytest.mark.guard("Standard input is never kept")
@pytest.mark.slow
def test_share_keeps_nothing_of_standard_input(tmp_path: Path, env: dict[str, str]) -> None:
    words, redirected = ("share", "-", "--file-name", "s"), ("sh", "-c", 'exec "$@" <secret', "sh")
    sharer = Running(*words, *HERE, env=env, cwd=tmp_path, wrapped=redirected)
    try:
        got = run("get", sharer.event("shared")["ticket"], "--json", env=env, cwd=tmp_path)
    finally:
        assert sharer.stop() == 0
    assert got.final["saved_bytes"] > 0
    assert not copies_in(tmp_path / "home", tmp_path / "tmp")


@pytest.mark.guard("Standard input is never kept")
@pytest.mark.slow
def test_push_keeps_a_file_but_not_standard_input(tmp_path: Path) -> None:
    (tmp_path / "secret").write_bytes(SECRET)
    (tmp_path / "fleet").mkdir()
    with Fleet(tmp_path / "fleet") as fleet:
        env = fleet.env | {"STREW_DATA": str(tmp_path / "data"), "STREW_PACK": "always"}
        done = run("push", "-", "piped:1", "--json", env=env, cwd=tmp_path, wrapped=PIPED)
        assert done.final["saved_bytes"] > 0 and not copies_in(tmp_path / "data")
        (tmp_path / "secret").write_bytes(SECRET[::-1] + SECRET)
        assert run("push", "secret", "file:1", env=env, cwd=tmp_path).code == 0
        assert copies_in(tmp_path / "data")


@pytest.mark.slow
def test_cp_says_what_it_keeps_and_gc_deletes_that(tmp_path: Path, env: dict[str, str]) -> None:
    done = run("cp", "secret", "h:to", *HERE, env=env, cwd=tmp_path)
    (copy,) = copies_in(tmp_path / "home")
    (note,) = (line for line in done.err.splitlines() if "'strew gc'" in line)
    assert str(copy.parents[1]) in note
    assert str(copy) in call("gc", "--dry-run", env=env, cwd=tmp_path).out and copy.exists()
    assert call("gc", env=env, cwd=tmp_path).code == 0
    assert not copies_in(tmp_path / "home", tmp_path / "tmp")


@pytest.mark.guard("lost data")
@pytest.mark.slow
def test_gc_deletes_the_folder_of_a_killed_command_but_not_of_a_running_one(
    tmp_path: Path, env: dict[str, str]
) -> None:
    sharer = Running("share", "secret", *HERE, env=env, cwd=tmp_path)
    try:
        sharer.event("shared")
        (folder,) = (tmp_path / "tmp").iterdir()
        assert run("gc", "--json", env=env, cwd=tmp_path).code == 0 and folder.exists()
    finally:
        sharer.stop(signal.SIGKILL)
    deleted = run("gc", "--json", env=env, cwd=tmp_path).final["leftovers"]
    assert str(folder) in [entry["path"] for entry in deleted]
    assert not list((tmp_path / "tmp").iterdir())


@pytest.mark.parametrize("name", KEPT)
def test_gc_deletes_only_what_commands_made(name: str, tmp_path: Path, env: dict[str, str]) -> None:
    folder, key = tmp_path / "data" / name, "ab" * 16
    (folder / ("cd" * 16)).mkdir(parents=True)
    for file in (key, f"{key}.0123abcd", "notes.txt"):
        (folder / file).write_bytes(bytes(100))

    def deleted(*words: str) -> list[str]:
        result = call("gc", "--data", "data", "--json", *words, env=env, cwd=tmp_path).final
        paths = (Path(entry["path"]) for entry in result["leftovers"])
        return [path.name for path in paths if path.parent == folder]

    assert deleted("--dry-run") == deleted() == [key, f"{key}.0123abcd"]
    assert deleted() == []
    assert sorted(path.name for path in folder.iterdir()) == ["cd" * 16, "notes.txt"]


def test_gc_deletes_the_store_of_an_interrupted_download_only(
    tmp_path: Path, env: dict[str, str]
) -> None:
    place = store_folder_for(
        settings_in(tmp_path / "data"), None, ArtifactId("blake3:" + "ab" * 32)
    )
    assert place is not None
    turn, store = TargetLock(place.with_name(f"{place.name}.lock")), DiskStore(place)
    (place / "content").write_bytes(SECRET)
    (place.parent / f"mine-{'ab' * 8}").mkdir()

    def stays() -> bool:
        result = call("gc", "--data", "data", "--json", env=env, cwd=tmp_path).final
        (entry,) = result["leftovers_kept" if place.exists() else "leftovers"]
        assert entry["path"] == str(place) and entry["size_bytes"] >= len(SECRET)
        return place.exists()

    assert stays(), "a process has the store open"
    store.close()
    (listed,) = (found for found in leftovers([tmp_path / "data"]) if found.path == place)
    assert turn.begin() and stays(), "a command is about to open it"
    listed.delete()
    assert place.exists(), "it began after the store was listed"
    turn.end()
    assert not stays()
    assert [path.name for path in place.parent.iterdir()] == [f"mine-{'ab' * 8}"]
