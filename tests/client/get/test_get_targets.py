"""The paths that `strew get` takes as its target, and those that it refuses."""

import os
import pty
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from strew.store.system.identity import Identity
from tests.store.merges import texts, write
from tests.support.processes import PATIENCE_S, Running, call, environment, run


@pytest.mark.guard("lost data")
@pytest.mark.slow
def test_delete_spares_what_the_sharer_has_left_out(tmp_path: Path) -> None:
    files = {"sub/notes": "text", "sub/w.bin": "only copy"}
    source, env = write(tmp_path / "top/m", files), environment(tmp_path / "home")
    here = write(tmp_path / "here", {"w.bin": "old"})
    share = ("share", "m", "--exclude", "*.bin", "--listen", "127.0.0.1")
    sharer = Running(*share, env=env, cwd=source.parent)
    try:
        get = ("get", sharer.event("shared")["ticket"], "--delete")
        for output in ((), ("-o", "."), ("-o", "m/sub")):
            done = run(*get, *output, env=env, cwd=source.parent)
            assert done.code == 2 and "which this ticket shares" in done.err
        assert run(*get, "-o", ".", env=env, cwd=here).code == 0
    finally:
        sharer.stop()
    assert texts(source) == files and texts(here) == {"sub/notes": "text"}


@pytest.mark.guard("lost data")
@pytest.mark.slow
def test_a_ticket_replaces_none_of_its_own_files(tmp_path: Path) -> None:
    files = {"a": "1", "sub/a": "2", "m/a": "3", "free/b": "4"}
    source, env = write(tmp_path / "top/m", files), environment(tmp_path / "home")
    sharer = Running("share", "m", "--listen", "127.0.0.1", env=env, cwd=source.parent)
    try:
        get = ("get", sharer.event("shared")["ticket"], "-o")
        for output in ("m/sub", "."):
            done = run(*get, output, env=env, cwd=source.parent)
            assert done.code == 2 and "which this ticket shares" in done.err
        assert run(*get, "m/free", "--dry-run", env=env, cwd=source.parent).code == 0
    finally:
        sharer.stop()
    assert texts(source) == files


@pytest.mark.guard("false success")
@pytest.mark.slow
def test_the_folder_of_a_clone_is_not_what_a_ticket_shares(tmp_path: Path, monkeypatch) -> None:
    source, env = write(tmp_path / "top/m", {"a": "1"}), environment(tmp_path / "home")
    sharer = Running("share", "m", "--listen", "127.0.0.1", env=env, cwd=source.parent)
    try:
        get = ("get", sharer.event("shared")["ticket"])
        assert call(*get, env=env, cwd=source.parent).code == 0
        clone = write(tmp_path / "clone/m", {"a": "2"})
        monkeypatch.setattr(Identity, "of", Mock(return_value=Identity.of(source)))
        done = call(*get, env=env, cwd=clone.parent)
        assert done.code == 2 and "its times differ" in done.err
    finally:
        sharer.stop()


@pytest.mark.parametrize("flag", ["--output", "--from"])
def test_an_empty_value_is_not_the_default(tmp_path: Path, flag: str) -> None:
    done = call("get", "app:1", "--delete", flag, "", env=environment(tmp_path), cwd=tmp_path)
    assert done.code == 2 and f"{flag} is empty" in done.err


@pytest.mark.slow
def test_a_terminal_is_asked_for_the_ticket(tmp_path: Path) -> None:
    keyboard, terminal = pty.openpty()
    os.write(keyboard, b"ticket+AQ\n\n")
    try:
        done = subprocess.run(
            [sys.executable, "-m", "strew", "get", "-"],
            stdin=terminal,
            env=environment(tmp_path),
            capture_output=True,
            text=True,
            timeout=PATIENCE_S,
        )
    finally:
        os.close(keyboard)
        os.close(terminal)
    assert done.returncode == 2 and done.stderr.startswith("paste the ticket")
