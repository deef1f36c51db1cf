"""What a new fleet allows with its default settings. Each process has a machine of its own,
as what a command may do depends on the data folders that it can read."""

from __future__ import annotations

import time

import pytest

from tests.end_to_end.access.hosts import get, joined
from tests.support.capture import captured as captured
from tests.support.processes import until
from tests.support.virtual_hosts import CONTENT, FIRST, KEY, Host, started, with_key
from tests.virtual.world import World

pytestmark = pytest.mark.virtual


@pytest.mark.slow
@pytest.mark.guard("A new fleet encrypts")
@pytest.mark.parametrize("first", ["serve", "node"])
def test_a_capture_of_a_new_fleet_has_no_content_names_or_tokens(
    virtual: World, captured: bytearray, first: str
) -> None:
    origin, one, _ = started(virtual, first)
    tokens = [origin.token("join"), origin.token("read", "--scope=*")]
    joined = Host(virtual, "joined", STREW_JOIN_TOKEN=tokens[0]).join()
    laptop, reader = with_key(virtual, "laptop"), Host(virtual, "reader", STREW_TOKEN=tokens[1])
    assert laptop.push(1).code == 0
    until(lambda: one.has(1) and joined.has(1), "the version")
    for host in (laptop, reader):
        host.result("get", "secret-app:1", "-o", "got/")
    assert len(captured) > 5 * 300_000
    secrets = [*(part for token in tokens for part in token.split(".")), KEY.text]
    for text in (CONTENT.decode(), "secret-app", "secret-file", "/api/v1", *secrets):
        assert text.encode() not in captured, text


@pytest.mark.slow
@pytest.mark.guard("A token pins its tracker")
def test_a_machine_cannot_answer_in_the_place_of_the_tracker(virtual: World) -> None:
    tracker, one, _ = started(virtual, "serve")
    reader = Host(virtual, "reader", STREW_TOKEN=tracker.token("read", "--scope=*"))
    assert reader.run("get", "secret-app:1").code == 3
    tracker.stop()
    one.stop()
    one.take_first_address().start("node")
    refused = reader.run("get", "secret-app:1")
    assert refused.code == 6 and "a node at another address" in refused.out


@pytest.mark.slow
@pytest.mark.guard("A token pins its tracker")
def test_the_fleet_key_cannot_answer_a_command_with_a_token(virtual: World) -> None:
    tracker = Host(virtual, "first").start("serve")
    laptop = with_key(virtual, "laptop", STREW_TOKEN=tracker.token("read", "--scope=*"))
    admin, other = tracker.token("admin"), with_key(virtual, "other")
    laptop.result("ls")
    tracker.stop()
    assert other.take_first_address().start("serve").push(7).code == 0
    for words in (("get", "secret-app:7"), ("token", "ls", f"--token={admin}")):
        refused = laptop.run(*words)
        assert refused.code == 6 and "certificate" in refused.out, refused.out
    assert _completed(other) == ["secret-app:7"] and _completed(laptop) == []


def _completed(host: Host) -> list[str]:
    done = host.run_plain("completion", "words", "--", "strew get s")
    assert done.code == 0
    return done.out.split()


@pytest.mark.slow
@pytest.mark.story
@pytest.mark.guard("A machine cannot publish")
@pytest.mark.parametrize("first", ["serve", "node"])
def test_a_machine_of_a_new_fleet_reads_and_cannot_publish(virtual: World, first: str) -> None:
    issuer = Host(virtual, "issuer").start(first)
    one, other = (joined(issuer, name) for name in ("a", "b"))
    time.sleep(5)
    assert issuer.push(1).code == 0
    until(lambda: one.has(1) and other.has(1), "the version")
    one.result("get", "secret-app:1", "-o", "got/")
    itself = f"--at={one.machine.host}:7300"
    for at in (f"--at={FIRST}", itself, f"--at={other.machine.host}:7300"):
        refused = one.push(2, at, STREW_DATA=str(one.data))
        assert refused.code == 6 and "token" in refused.out, refused.out
    assert one.push(2, itself, STREW_TOKEN=(one.data / "admin.token").read_text().strip()).code
    time.sleep(5)
    assert other.has(1)
    assert not list(issuer.home.parent.rglob("fleet.key"))


@pytest.mark.slow
@pytest.mark.guard("Access is denied by default")
def test_other_programs_need_a_token_and_tls(virtual: World) -> None:
    tracker = Host(virtual, "tracker").start("serve")
    one, read = joined(tracker, "a"), tracker.token("read")
    time.sleep(5)
    authority = get("/api/v1/authority")[1]
    assert get("/healthz")[0] == get("/readyz")[0] == 200
    for at in (FIRST, f"{one.machine.host}:7300"):
        assert get("/metrics", read, authority, at)[0] == 200
        assert get("/metrics", read, at=at)[0] == 403
        assert get("/metrics", "", authority, at)[0] == 401


def test_a_lock_changes_nothing_without_a_fleet_key(virtual: World) -> None:
    tracker = Host(virtual, "tracker").start("serve")
    authority = (tracker.data / "authority.key").read_bytes()
    for flags in ((), ("--dry-run",), ("--force",)):
        done = tracker.result("lock", *flags)
        assert (done["state"], done["shut_out"]) == ("locked", [])
    assert (tracker.data / "authority.key").read_bytes() == authority
