"""A running process mends its files of tokens."""

import errno
import os
from pathlib import Path

import pytest

from strew.security import vault
from strew.security.vault import ADMIN_FILE, TOKENS_FILE
from tests.support.processes import until
from tests.support.virtual_hosts import Host
from tests.virtual.world import World

pytestmark = pytest.mark.virtual


def fill_disk(monkeypatch: pytest.MonkeyPatch, host: Host) -> None:
    """The files of tokens cannot be replaced."""
    write_whole = vault.write_whole

    def write(path: Path, content: bytes) -> None:
        if path.parent == host.data:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        write_whole(path, content)

    monkeypatch.setattr(vault, "write_whole", write)


@pytest.mark.slow
def test_a_lost_file_of_tokens_is_written_again_or_reported(virtual: World) -> None:
    tracker = Host(virtual, "tracker").start("serve")
    token, path = tracker.token("read"), tracker.data / TOKENS_FILE
    path.unlink()
    until(path.exists, "a running tracker to write its file again", 5)
    assert token[:16] in path.read_text()
    tracker.stop()
    path.unlink()
    assert tracker.start().said("the file of tokens is missing")


@pytest.mark.slow
def test_the_owner_gets_a_new_token_without_a_restart_and_a_full_disk_stops_no_start(
    virtual: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    tracker = Host(virtual, "tracker").start("serve")
    path = tracker.data / ADMIN_FILE

    def works(token: str) -> bool:
        return tracker.run("token", "ls", STREW_TOKEN=token).code == 0

    def replaced(old: str) -> str:
        until(lambda: path.exists() and path.read_text().strip() != old, "a new token", 5)
        new = path.read_text().strip()
        assert works(new) and not works(old)
        return new

    token = path.read_text().strip()
    path.unlink()
    token = replaced(token)
    tracker.result("token", "revoke", token[:16])
    token = replaced(token)
    tracker.stop()
    assert "is missing" not in tracker.service.stderr.read()
    path.unlink()
    with monkeypatch.context() as patch:
        fill_disk(patch, tracker)
        tracker.start()
        assert not works(token) and not path.exists()
    replaced(token)
