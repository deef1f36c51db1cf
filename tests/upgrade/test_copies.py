"""Tickets and `strew cp` between releases and this version, in both directions."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.packing.contents import program, rebuilt
from tests.support import forks
from tests.support.processes import Done, Running, environment, run

pytestmark = pytest.mark.slow

FIRST = program(1_000_000)
SECOND = rebuilt(FIRST)

TODAY: tuple[str, ...] = ()


@pytest.fixture(params=["fourth", "fifth", "last"])
def release(request: pytest.FixtureRequest) -> tuple[str, ...]:
    words: tuple[str, ...] = request.getfixturevalue(request.param)
    return words


def cp(folder: Path, sender: Sequence[str], hosts: Sequence[Sequence[str]], *words: str) -> Done:
    """Copy `model` to the folders `host0`, `host1` and so on, where these versions run."""
    for number, version in enumerate(hosts):
        (folder / f"host{number}").mkdir(exist_ok=True)
        strew = folder / f"host{number}/strew"
        strew.write_text(f'#!/bin/sh\nexec {forks.in_shell(version)} "$@"')
        strew.chmod(0o755)
    (folder / "rsh").write_text('cd "$1" && HOME=$PWD exec sh')
    names = ",".join(f"host{number}" for number in range(len(hosts)))
    flags = ("--rsh", "sh rsh", "--remote-strew", "./strew", "--listen", "127.0.0.1", "--json")
    env = environment(folder / "home")
    return run("cp", "model", f"{names}:to", *flags, *words, env=env, cwd=folder, wrapped=sender)


def files_in(folder: Path) -> dict[str, bytes]:
    """Without the hidden ones."""
    return {path.name: path.read_bytes() for path in folder.glob("[!.]*")}


def test_cp_updates_what_a_release_has_copied(tmp_path: Path, release: tuple[str, ...]) -> None:
    model = tmp_path / "model"
    model.mkdir()
    (model / "weights").write_bytes(FIRST)
    (model / "dropped").write_text("only in the first version")
    done = cp(tmp_path, release, (release,))
    assert done.code == 0, done.out
    (tmp_path / "host0/to/model/results").write_text("mine")

    (model / "weights").write_bytes(SECOND)
    (model / "dropped").unlink()
    for sender, host in ((release, TODAY), (TODAY, release)):
        done = cp(tmp_path, sender, (host,))
        assert done.code == 8 and "another version than on the sending machine" in done.out
    done = cp(tmp_path, TODAY, (TODAY,))
    assert done.code == 0, done.out
    assert files_in(tmp_path / "host0/to/model") == {"weights": SECOND, "results": b"mine"}


@pytest.mark.parametrize("flags", [(), ("--no-tls",)], ids=["TLS", "no TLS"])
@pytest.mark.parametrize("is_sharer_old", [True, False], ids=["old sharer", "new sharer"])
def test_a_ticket_works_with_the_other_version(
    tmp_path: Path, release: tuple[str, ...], is_sharer_old: bool, flags: tuple[str, ...]
) -> None:
    giver, taker = (release, TODAY) if is_sharer_old else (TODAY, release)
    (tmp_path / "weights").write_bytes(FIRST)
    env = environment(tmp_path / "home")
    words = ("share", "weights", "--listen", "127.0.0.1", *flags)
    sharer = Running(*words, env=env, cwd=tmp_path, wrapped=giver)
    try:
        ticket = sharer.event("shared")["ticket"]
        done = run("get", ticket, "-o", "got", env=env, cwd=tmp_path, wrapped=taker)
    finally:
        assert sharer.stop() == 0
    assert done.code == 0, done.err
    assert (tmp_path / "got").read_bytes() == FIRST
