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


@pytest.mark.parametrize("is_sender_old", [True, False], ids=["old sender", "new sender"])
def test_cp_fills_and_updates_old_and_new_hosts(
    tmp_path: Path, release: tuple[str, ...], is_sender_old: bool
) -> None:
    sender, model = release if is_sender_old else TODAY, tmp_path / "model"
    model.mkdir()
    (model / "weights").write_bytes(FIRST)
    (model / "dropped").write_text("only in the first version")
    done = cp(tmp_path, sender, (release, TODAY), "--pack", "always")
    assert done.code == 0, done.out
    for host in ("host0", "host1"):
        assert files_in(tmp_path / host / "to/model") == files_in(model)
        (tmp_path / host / "to/model/results").write_text("mine")

    (model / "weights").write_bytes(SECOND)
    (model / "dropped").unlink()
    done = cp(
        tmp_path, sender, (TODAY, release), "--pack", "always"
    )  # each finds the other's files
    assert done.code == 0, done.out
    for host in ("host0", "host1"):
        assert files_in(tmp_path / host / "to/model") == {"weights": SECOND, "results": b"mine"}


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
