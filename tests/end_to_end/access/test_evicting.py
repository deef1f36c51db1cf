"""A machine leaves a fleet of real processes by one command, and has no way back."""

from __future__ import annotations

import re
import socket
from pathlib import Path

import pytest

from strew.security.vault import ADMIN_FILE
from tests.support.processes import Running, until
from tests.support.strict import Strict
from tests.support.trees import make_file

pytestmark = pytest.mark.slow


@pytest.mark.guard("An eviction revokes a certificate")
@pytest.mark.virtual
def test_a_hand_made_certificate_ends_on_all_members(tmp_path: Path) -> None:
    with Strict(tmp_path) as fleet:
        one, two, gone = (fleet.machine(name) for name in ("one", "two", "gone"))
        fleet.knows("one", "two", "gone")
        peer = fleet.issuer.authority.peer_of("gone")
        admin = Path(fleet.env["HOME"]) / ".local/share/strew/serve" / ADMIN_FILE
        shown = ("--token", str(admin))
        assert fleet.run("evict", "gonne", *shown).code == 3
        by_host_name = fleet.run("evict", socket.gethostname(), *shown)
        assert by_host_name.code == 3 and "give its address" in by_host_name.err
        done = fleet.result("evict", "gone", *shown)
        assert done["peer"] == peer
        for running in (fleet.serve, one.running, two.running):
            hears(running, peer)
        until(lambda: peer not in {node["id"] for node in fleet.api.json("nodes")}, "its end")
        path = make_file(fleet.folder / "app.bin", 3 << 20)
        manifest = fleet.push(path, "app:1")
        for machine in (one, two):
            machine.done(manifest.id, within_s=90)
        assert not (gone.into / "app.bin").exists()
        assert fleet.call_as("ls", env=fleet.env | shown_as(fleet, "gone")).code == 5
        assert fleet.call_as("ls", env=fleet.env | shown_as(fleet, "two")).code == 0
        assert one.running.stop() == 0
        one.start()
        hears(one.running, peer)


def hears(running: Running, peer: str) -> None:
    """Wait until a process has heard of an eviction, in this life."""
    until(lambda: re.search(f"evicted +peer={peer}", running.errors), "it to hear of the eviction")


def shown_as(fleet: Strict, name: str) -> dict[str, str]:
    return {
        "STREW_TLS_CERT": str(fleet.issuer.folder / f"{name}.pem"),
        "STREW_TLS_KEY": str(fleet.issuer.folder / f"{name}.key"),
    }
