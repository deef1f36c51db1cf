"""A running process mends its files of tokens and state, and a data folder remembers its lock."""

import errno
import os
import time
from pathlib import Path

import pytest

from strew.security import fleet_state, trust_file, vault
from strew.security.fleet_state import STATE_FILE, TOKENS_FILE
from strew.security.vault import ADMIN_FILE
from tests.security.certificates.issued import Issuer
from tests.support.processes import until
from tests.support.strict import shown
from tests.support.virtual_hosts import Host, started, with_key
from tests.virtual.world import World

pytestmark = pytest.mark.virtual


def fill_disk(monkeypatch: pytest.MonkeyPatch, host: Host) -> None:
    """The files of tokens, trust and state cannot be replaced."""
    write_whole = vault.write_whole

    def write(path: Path, content: bytes) -> None:
        if path.parent == host.data:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        write_whole(path, content)

    for module in (vault, fleet_state, trust_file):
        monkeypatch.setattr(module, "write_whole", write)


@pytest.mark.slow
@pytest.mark.guard("security hole")
def test_every_folder_of_a_locked_fleet_is_locked_and_stays_so(
    virtual: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    tracker, one, full = started(virtual, "serve")
    with monkeypatch.context() as patch:
        fill_disk(patch, full)
        tracker.result("lock")
        assert tracker.state == "locked"
        until(lambda: one.state == full.state == "locked", "the lock", 10)
        full.stop()
    full.start()
    joined = Host(virtual, "joined", STREW_JOIN_TOKEN=tracker.token("join")).join()
    assert joined.state == "locked"
    assert tracker.push(1).code == 0
    until(lambda: full.has(1), "a node that could not save the tracker's key to trust it")

    token = tracker.token("read")
    for name in (STATE_FILE, TOKENS_FILE):
        (tracker.data / name).unlink()
    until(
        lambda: tracker.state == "locked" and (tracker.data / TOKENS_FILE).exists(),
        "a running tracker to write its files again",
        5,
    )
    assert token[:16] in (tracker.data / TOKENS_FILE).read_text()

    for host in (tracker, one, full, joined):
        host.stop()
    (one.data / STATE_FILE).unlink()  # its names have the record of the lock
    one.start()
    until(lambda: one.state == "locked", "a node without its tracker to know of the lock", 5)

    (tracker.data / TOKENS_FILE).unlink()
    assert tracker.start().state == "locked"
    tracker.stop()
    assert "the file of tokens is missing" in tracker.service.stderr.read()


def test_hand_made_certificates_lock_no_folder(virtual: World, tmp_path: Path) -> None:
    files = Issuer(tmp_path / "ca").files("serve")
    tracker = Host(virtual, "tracker")
    tracker.start("serve", "--profile=strict", f"--tls-ca={files.ca}", *shown(files))
    time.sleep(5)
    assert not (tracker.data / STATE_FILE).exists()


@pytest.mark.slow
def test_the_owner_gets_a_new_token_without_a_restart_and_a_full_disk_stops_no_start(
    virtual: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    tracker = with_key(virtual, "tracker").start("serve")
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
