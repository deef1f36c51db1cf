"""A machine leaves a fleet of real processes by one command, and has no way back."""

from __future__ import annotations

import json
import re
import socket
from pathlib import Path

import pytest

from strew.security.vault import ADMIN_FILE
from tests.support.machines import Fleet, Machine
from tests.support.processes import Running, environment, run, until
from tests.support.strict import Strict, refused
from tests.support.trees import make_file, same_bytes

pytestmark = pytest.mark.slow


def guest(fleet: Fleet, name: str) -> Machine:
    """A machine with a home of its own, which is let in by a join token."""
    env = {"STREW_JOIN_TOKEN": fleet.result("token", "new", "--role", "join")["token"]}
    return fleet.node(name, into="in", home=fleet.folder / name, env=env)


def test_in_lab_the_fleet_gets_a_new_key_and_the_others_join_again(tmp_path: Path) -> None:
    folder = tmp_path / "fleet"
    folder.mkdir()
    with Fleet(folder) as fleet:
        stays, leaves = guest(fleet, "stays"), guest(fleet, "leaves")
        until(lambda: len(fleet.api.json("nodes")) == 3, "both to join")
        publisher = fleet.result("token", "new", "--role", "publish")["token"]
        old = {"STREW_FLEET_KEY": fleet.key.text, "STREW_AT": fleet.at}
        old["STREW_JOIN_TOKEN"] = ""
        pid = fleet.serve.process.pid

        for words, message in (
            ("127.0.0.9", "no connected machine"),
            (leaves.at, "this replaces the fleet key"),
            (socket.gethostname(), "this replaces the fleet key"),
        ):
            refusal = fleet.run("evict", words)
            assert refusal.code and message in refusal.err
        done = fleet.result("evict", leaves.at, "--new-key")
        assert done["profile"] == "lab" and done["tokens_ended"] == 1
        assert fleet.serve.process.poll() is None and fleet.serve.process.pid == pid
        assert list(done["join_tokens"]) == [stays.at]

        refused(run("ls", env=leaves.env | old, cwd=tmp_path), "has a different fleet key")
        with_token = leaves.env | old | {"STREW_TOKEN": publisher}
        path = make_file(folder / "app.bin", 300_000)
        assert run("push", str(path), "app:1", env=with_token, cwd=tmp_path).code == 6
        assert leaves.running.process.poll() is None, "it goes on asking"

        assert stays.running.stop() == 0
        stays.env["STREW_JOIN_TOKEN"] = done["join_tokens"][stays.at]
        stays.start()
        fleet.result("push", str(path), "app:1")
        until(lambda: (stays.folder / "in/app.bin").exists(), "the new version where it follows")
        assert same_bytes(path, stays.folder / "in/app.bin")
        assert not (leaves.folder / "in/app.bin").exists()
        lines = (folder / "home/.local/share/strew/serve/audit.log").read_text().splitlines()
        [line] = [entry for entry in map(json.loads, lines) if entry["event"] == "evicted"]
        assert line["name"] == leaves.at


@pytest.mark.virtual
def test_a_key_from_a_setting_is_reported_at_once(tmp_path: Path) -> None:
    env = environment(tmp_path)
    serve = Running(
        *("serve", "--listen", "127.0.0.1:0", "--fleet-key", "ab" * 32), env=env, cwd=tmp_path
    )
    address = f"127.0.0.1:{serve.event('listening')['port']}"
    for words in ((), ("--new-key",)):
        refusal = run("evict", "10.0.0.7", "--off", "--at", address, *words, env=env, cwd=tmp_path)
        assert refusal.code == 9 and "was given its fleet key by a setting" in refusal.err
    assert serve.stop() == 0


@pytest.mark.guard("An eviction revokes a certificate")
@pytest.mark.virtual
def test_in_strict_a_certificate_ends_on_all_members(tmp_path: Path) -> None:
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
        assert (done["profile"], done["peer"]) == ("strict", peer)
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
