"""A fleet key that the operator has set is a root secret, until `strew lock` ends it. Each process
has a machine of its own in the virtual world."""

import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from strew.api.handlers import joining
from strew.security.access.joining import renewal_statement
from strew.security.certificates.holding import HeldCertificate
from strew.security.key_files import publisher_key
from strew.security.members.keeper import OVERLAP_S
from strew.security.trust_file import TRUST_FILE
from tests.end_to_end.access.hosts import joined
from tests.support.machines import Fleet
from tests.support.processes import until
from tests.support.virtual_hosts import FIRST, KEY, Host, started, with_key
from tests.virtual.world import World

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

OTHER = "ab" * 32
NODE = ("node", f"--join={FIRST}")


def at(host: Host) -> str:
    return f"--at={host.machine.host}:7300"


def listed(issuer: Host) -> set[str]:
    return {machine["name"] for machine in issuer.result("access")["machines"]}


def reaches(tag: int, *hosts: Host) -> None:
    until(lambda: all(host.has(tag) for host in hosts), f"version {tag}", 60)


@pytest.mark.story
@pytest.mark.parametrize("first", ["serve", "node"])
def test_the_key_joins_and_publishes_anywhere_and_is_never_saved(
    virtual: World, first: str
) -> None:
    issuer, one, other = started(virtual, first)
    by_token, laptop = joined(issuer, "c"), with_key(virtual, "laptop")
    time.sleep(5)
    for tag, target in enumerate((issuer, one), 1):
        assert laptop.push(tag, at(target)).code == 0
        reaches(tag, one, other, by_token)
    assert listed(issuer) == {"first", "a", "b", "c"}
    assert issuer.result("access")["state"] == "encrypted"
    assert laptop.run("token", "new", "--role=join").code != 0
    for host in (issuer, one, by_token, laptop):
        files = [path.read_bytes() for path in host.home.rglob("*") if path.is_file()]
        assert KEY.text not in "".join(host.lines) and KEY.text.encode() not in b"".join(files)


def test_nodes_with_the_key_start_before_their_tracker(virtual: World) -> None:
    tracker, one = with_key(virtual, "first"), with_key(virtual, "a").join()
    tracker.start("serve")
    time.sleep(35)
    assert listed(tracker) == {"first", "a"} and tracker.push(1).code == 0
    reaches(1, one)


@pytest.mark.guard("The fleet key is not enough")
@pytest.mark.parametrize("first", ["serve", "node"])
def test_a_lock_ends_the_key_and_keeps_its_machines(virtual: World, first: str) -> None:
    issuer, one, away = started(virtual, first)
    publish, stranger = issuer.token("publish"), with_key(virtual, "stranger")
    assert issuer.result("lock", "--dry-run")["state"] == "encrypted"
    assert "strew lock" in issuer.printed("evict", "a", code=9)
    away.stop()
    assert issuer.result("lock")["state"] == "locked"
    for target in (one, issuer):
        assert stranger.run("ls", at(target)).code == stranger.push(1, at(target)).code == 6
    for host in (issuer, one):
        host.stop()
        host.start()
    away.start()
    time.sleep(10)
    assert issuer.said("the configured fleet key does not count")
    assert issuer.result("access")["state"] == "locked"
    assert issuer.push(2).code == 0
    reaches(2, one, away)
    assert one.push(3, at(one)).code != 0
    assert stranger.run("ls").code == 6
    said = stranger.printed(*NODE, code=6)
    assert "fleet key of this machine does not count" in said and "--role join" in said
    said = stranger.printed("serve", f"--join={FIRST}", code=6)
    assert "fleet key of this tracker does not count" in said
    assert stranger.push(4, STREW_TOKEN=publish).code == 0
    reaches(4, one)
    issuer.result("evict", "a")


@pytest.mark.guard("The fleet key is not enough")
def test_the_key_stops_publishing_before_it_stops_reading(virtual: World) -> None:
    tracker, one, _ = started(virtual, "serve")
    stranger, lock = with_key(virtual, "stranger"), tracker.spawn("lock")
    time.sleep(OVERLAP_S / 2)
    assert [stranger.push(1, at(target)).code for target in (tracker, one)] == [6, 6]
    assert lock.is_alive and lock.wait(60) == 0


@pytest.mark.guard("The fleet key is not enough")
def test_what_the_key_signs_after_a_lock_is_refused(virtual: World) -> None:
    """The node that is off still believes in the key, and hands in its version afterwards."""
    tracker, one, behind = started(virtual, "serve")
    behind.stop()
    tracker.result("lock")
    tracker.stop()
    behind.start()
    assert behind.push(1, at(behind)).code == 0
    tracker.start()
    time.sleep(90)
    assert HeldCertificate(behind.data).signer is None
    assert not one.has(1) and tracker.result("ls")["names"] == []


@pytest.mark.parametrize("first", ["serve", "node"])
def test_what_only_the_key_has_signed_outlasts_a_lock(virtual: World, first: str) -> None:
    issuer, one, other = started(virtual, first)
    for tag in (1, 2):
        assert one.push(tag, at(one)).code == 0
        reaches(tag, other)
    one.result("rm", "secret-app:1", at(one))
    time.sleep(5)
    installed = (other.into / "secret-file").stat().st_ino
    issuer.result("lock")
    for host in (issuer, other):
        host.stop()
        host.start()
    reaches(2, joined(issuer, "new"))
    for host in (issuer, other):
        names = host.result("ls", at(host))["names"]
        assert [name["reference"] for name in names] == ["secret-app:2"]
    assert (other.into / "secret-file").stat().st_ino == installed


@pytest.mark.parametrize("pusher", ["operator", "token"])
def test_a_lock_fails_no_push(virtual: World, pusher: str) -> None:
    """The push takes longer than its certificate counts."""
    tracker, one, other = started(virtual, "serve")
    builder = Host(virtual, "builder", STREW_TOKEN=tracker.token("publish"))
    host = tracker if pusher == "operator" else builder
    with ThreadPoolExecutor() as pool:
        pushed = pool.submit(host.push, 1, "--rate-up=50kB", size=2_000_000, STREW_FLEET_KEY="")
        time.sleep(3)
        assert not pushed.done() and tracker.result("lock")["state"] == "locked"
        assert pushed.result().code == 0, pushed.result().final
    reaches(1, one, other)


@pytest.mark.parametrize("role", ["machine", "publish", "read"])
def test_a_lock_fails_no_download(virtual: World, role: str) -> None:
    tracker, one, _ = started(virtual, "serve")
    assert tracker.push(1, "--wait", size=2_000_000).code == 0
    if role == "machine":
        host = Host(virtual, "laptop", STREW_JOIN_TOKEN=tracker.token("join"))
        host.start(*NODE).stop()
    else:
        host = Host(virtual, "laptop", STREW_TOKEN=tracker.token(role, "--scope=secret-app:*"))
    words = ("get", "secret-app:1", "-o", "copy", "--rate=50kB", f"--data={host.data}")
    getting = host.spawn(*words)
    time.sleep(3)
    tracker.result("lock")
    assert getting.is_alive and getting.wait(120) == 0, getting.stderr.read()
    assert (host.home / "copy").read_bytes() == (one.into / "secret-file").read_bytes()


def test_a_node_that_has_lost_its_private_key_after_a_lock_keeps_its_certificate(
    virtual: World,
) -> None:
    """With the fleet key in its settings, it could issue itself one that no longer counts."""
    tracker, one, _ = started(virtual, "serve")
    tracker.result("lock")
    one.stop()
    (key := one.data / "tls/own.key").rename(backup := one.home / "backup")
    assert "own.key" in one.printed(*NODE, f"--data={one.data}", code=9)
    backup.rename(key)
    one.start()
    assert tracker.push(1).code == 0
    reaches(1, one)


def test_a_lock_lists_a_machine_that_the_issuer_does_not_know(virtual: World) -> None:
    tracker, one, _ = started(virtual, "serve")
    for host in (one, tracker):
        host.stop()
    (tracker.data / "enrolled.jsonl").unlink()
    tracker.start()
    time.sleep(35)
    refused = tracker.run("lock")
    assert [event["name"] for event in refused.events if event["type"] == "shut-out"] == ["a"]
    assert refused.code == 9 and tracker.result("access")["state"] == "encrypted"
    assert tracker.result("lock", "--force")["state"] == "locked"


def test_a_node_with_keys_of_its_own_choice_gets_evictions_but_no_versions(virtual: World) -> None:
    tracker = with_key(virtual, "first").start("serve")
    other = publisher_key(Host(virtual, "publisher").home).public.text
    one, gone = with_key(virtual, "a").join(f"--trust={other}"), with_key(virtual, "b").join()
    time.sleep(5)
    tracker.result("lock")
    time.sleep(5)
    tracker.result("evict", gone.machine.host)
    until(lambda: one.said("evicted"), "the eviction", 10)
    tracker.push(1)
    time.sleep(5)
    assert not (one.into / "secret-file").exists()


@pytest.mark.guard("The fleet key is not enough")
def test_a_replaced_key_keeps_those_with_the_new_key_or_a_token(virtual: World) -> None:
    tracker, moved, left = started(virtual, "serve")
    by_token = joined(tracker, "c")
    assert tracker.push(1).code == 0
    for host in (tracker, moved):
        host.stop()
        host.env["STREW_FLEET_KEY"] = OTHER
        host.start()
    time.sleep(OVERLAP_S + 30)
    assert listed(tracker) == {"first", "a", "c"}
    assert left.said("does not count"), "\n".join(left.lines[-8:])
    assert with_key(virtual, "old").push(2).code == 6
    assert Host(virtual, "new", STREW_FLEET_KEY=OTHER).push(3).code == 0
    reaches(3, moved, by_token)
    assert left.has(1)

    tracker.stop()
    tracker.env["STREW_FLEET_KEY"] = KEY.text
    assert tracker.start().said("the configured fleet key does not count")
    assert left.push(4).code == 6


@pytest.mark.guard("The fleet key is not enough")
def test_a_key_that_is_set_later_does_not_count(virtual: World) -> None:
    tracker = Host(virtual, "first").start("serve")
    tracker.stop()
    tracker.env["STREW_FLEET_KEY"] = KEY.text
    assert tracker.start().said("the configured fleet key does not count")
    assert with_key(virtual, "laptop").push(1).code == 6


def test_a_node_whose_key_does_not_count_uses_its_token(virtual: World) -> None:
    tracker = Host(virtual, "first").start("serve")
    one = with_key(virtual, "a", STREW_JOIN_TOKEN=tracker.token("join")).join()
    time.sleep(5)
    assert tracker.push(1).code == 0
    reaches(1, one)


@pytest.mark.real
def test_a_running_node_turns_to_its_token_when_its_tracker_comes(tmp_path: Path) -> None:
    """It restarts itself, which a virtual process cannot."""
    with Fleet(tmp_path, empty=True) as fleet:
        tracker = fleet.tracker("first", home=tmp_path / "first")
        token = tracker.run("token", "new", "--role=join", "--at", tracker.at).final["token"]
        assert tracker.running.stop() == 0
        env = {"STREW_FLEET_KEY": OTHER, "STREW_JOIN_TOKEN": token}
        one = fleet.member("a", by=[tracker.at], home=tmp_path / "a", env=env)
        tracker.start()
        until(lambda: one.port in tracker.nodes(), "the node to join")
        assert one.is_up() and HeldCertificate(one.data).signer is None


def test_a_node_with_the_key_keeps_its_id_in_another_zone_and_without_its_files(
    virtual: World,
) -> None:
    tracker, one, _ = started(virtual, "serve")
    peer = (one.data / "node.id").read_text().strip()
    for zone in ("us", "asia"):
        one.stop()
        if zone == "asia":
            shutil.rmtree(one.data / "tls")
        one.join(f"--zone={zone}")
        time.sleep(5)
        zones = {each["id"]: each["zone"] for each in tracker.result("access")["machines"]}
        assert len(zones) == 3 and zones[peer] == zone


@pytest.mark.parametrize("locker", [0, 1])
def test_trackers_with_the_key_are_one_fleet_also_after_a_lock(virtual: World, locker: int) -> None:
    """They start before each other answers, so each has a signing key of its own."""
    trackers = first, second = with_key(virtual, "first"), with_key(virtual, "second")
    both = f"{FIRST},{second.machine.host}:7300"
    publisher_key(second.data)
    for tracker in trackers:
        tracker.start("serve", f"--join={both}")
        tracker.env["STREW_AT"] = f"{tracker.machine.host}:7300"
    time.sleep(5)
    one = Host(virtual, "a", STREW_JOIN_TOKEN=second.token("join")).join(f"--join={both}")
    time.sleep(5)
    assert listed(first) == listed(second) == {"first", "second", "a"}
    trackers[locker].result("lock")
    assert HeldCertificate(first.data).authority == HeldCertificate(second.data).authority
    for tag, tracker in enumerate(trackers, 1):
        assert tracker.push(tag).code == 0
        reaches(tag, one)


def test_a_second_tracker_with_the_key_gets_the_signing_key(virtual: World) -> None:
    first = with_key(virtual, "first").start("serve")
    second = with_key(virtual, "second").start("serve", f"--join={FIRST}")
    assert publisher_key(second.data).public == publisher_key(first.data).public


@pytest.mark.guard("Signed versions")
def test_a_node_takes_no_keys_that_the_authority_has_not_signed(
    virtual: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The answer to a renewal comes over a connection that the node has not verified."""
    signer = publisher_key(with_key(virtual, "first").start("serve").data).public.text
    with monkeypatch.context() as patch:
        patch.setattr(joining, "renewal_statement", lambda asked, _: renewal_statement(asked, ()))
        one = with_key(virtual, "a").join()
        time.sleep(5)
        assert not (one.data / TRUST_FILE).exists()
    time.sleep(30)
    assert signer in (one.data / TRUST_FILE).read_text()
