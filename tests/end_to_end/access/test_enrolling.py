"""Machines get, renew and lose certificates of their own. All processes start from strew's entry
point, in the virtual world."""

import shlex
import shutil
import time
from pathlib import Path

import pytest

from strew.security.certificates.holding import HeldCertificate
from strew.security.key_files import publisher_key
from tests.end_to_end.access.enrolling import (
    DAY_S,
    TRACKER,
    Computer,
    hears,
    push,
    readiness,
    shared_key,
)
from tests.end_to_end.access.enrolling import computers as computers
from tests.virtual.world import World

pytestmark = [pytest.mark.slow, pytest.mark.virtual]


def files_of(folder: Path) -> dict[str, bytes]:
    return {name: (folder / name).read_bytes() for name in ("tokens.json", "enrolled.jsonl")}


def test_a_node_waits_for_the_tracker_that_has_made_its_token(computers: list[Computer]) -> None:
    tracker, one, two, *_ = computers
    tracker.serve()
    token = tracker.token("join", "--uses=2")
    tracker.stop()
    assert "trying again for 60 s" in two.printed(*two.node_words(), code=5, STREW_JOIN_TOKEN=token)
    one.node(STREW_JOIN_TOKEN=token)
    tracker.serve()
    time.sleep(5)
    assert one.said("node at") and one.certified


def test_a_node_may_start_before_the_first_tracker_of_its_machine(
    computers: list[Computer],
) -> None:
    machine = computers[0]
    node = machine.spawn("node", "--join=127.0.0.1:7300")
    time.sleep(10)
    machine.spawn("serve")
    time.sleep(5)
    assert node.is_alive and machine.said("node at"), machine.lines


def test_processes_beside_their_issuer_need_no_token_and_leave_none(
    computers: list[Computer],
) -> None:
    machine = computers[0]
    first, second, node = (machine.home / name for name in ("first", "second", "node"))
    machine.spawn("serve", f"--data={first}")
    time.sleep(1)
    machine.spawn("serve", "--join=127.0.0.1:7300", "--listen=127.0.0.1:7400", f"--data={second}")
    machine.spawn("node", "--join=127.0.0.1:7300", f"--data={node}")
    time.sleep(5)
    for name in ("authority.key", "publisher.key"):
        assert (second / name).read_bytes() == (first / name).read_bytes()
        assert not (node / name).exists()
    access = machine.result("access", "--at=127.0.0.1:7300")
    assert sorted((each["tracker"], each["token_name"]) for each in access["machines"]) == [
        (False, "admin.token"),
        (True, ""),
        (True, "admin.token"),
    ]
    assert {token["role"] for token in access["tokens"]} == {"admin"}
    (first / "admin.token").unlink()
    time.sleep(10)
    assert len(machine.result("access", "--at=127.0.0.1:7300")["machines"]) == 3


@pytest.mark.guard("An eviction revokes a certificate")
def test_a_node_beside_its_tracker_follows_a_new_fleet_but_stays_evicted(
    computers: list[Computer],
) -> None:
    machine = computers[0]
    data = machine.home / "node"
    words = ("node", "--join=127.0.0.1:7300", f"--data={data}")
    for _ in range(2):
        shutil.rmtree(machine.data, ignore_errors=True)
        machine.serve()
        node = machine.spawn(*words)
        time.sleep(4)
        assert (data / "tls/ca.pem").read_text() == (machine.data / "tls/ca.pem").read_text()
        node.terminate()
        assert node.wait(60) == 0
        machine.stop()
    machine.serve()
    peer = (data / "node.id").read_text().strip()
    machine.admin("evict", "--off", peer)
    machine.spawn(*words)
    time.sleep(10)
    assert machine.said("was evicted from this fleet")
    assert len(machine.result("access")["machines"]) == 1


@pytest.mark.guard("Access is denied by default")
def test_a_machine_without_a_join_token_is_told_how_to_get_one(computers: list[Computer]) -> None:
    tracker, one, *_ = computers
    tracker.serve()
    assert "strew token new --role join" in one.printed(*one.node_words(), code=9)
    serve = ("serve", f"--join={TRACKER}", f"--data={one.data}")
    assert "--role join --tracker" in one.printed(*serve, code=9)
    for role in ("admin", "publish", "read"):
        said = one.printed(*one.node_words(), code=6, STREW_JOIN_TOKEN=tracker.token(role))
        assert "is no join token" in said
    lost = (tracker.data / "admin.token").read_text().strip()
    (tracker.data / "admin.token").unlink()
    time.sleep(5)
    assert "was revoked" in one.printed(*one.node_words(), code=6, STREW_JOIN_TOKEN=lost)


@pytest.mark.story
@pytest.mark.guard("security hole")
def test_a_token_lets_in_as_many_machines_as_it_has_uses(computers: list[Computer]) -> None:
    tracker, one, two, three, _ = computers
    tracker.serve()
    token = tracker.token("join", "--uses=2", "--for=300d")
    one.node("--zone=eu/fra", STREW_JOIN_TOKEN=token)
    one.stop()
    one.node("--zone=eu/fra", STREW_JOIN_TOKEN=token)
    two.node(STREW_JOIN_TOKEN=token)
    assert (one.certified.zone, two.certified.zone) == ("eu/fra", "")
    assert one.certified.digits != two.certified.digits
    assert (one.data / "node.id").read_text().strip() == one.certified.digits
    assert "used (2 of 2 uses)" in tracker.admin("token", "ls")

    expired = tracker.token("join", "--for=1s")
    time.sleep(2)
    wrong = token[:20] + ("A" if token[20] != "A" else "B") + token[21:]
    before = files_of(tracker.data)
    for shown, reason in ((token, "is used up"), (expired, "has expired"), (wrong, "unknown")):
        assert reason in three.printed(*three.node_words(), code=6, STREW_JOIN_TOKEN=shown)
    assert files_of(tracker.data) == before
    assert HeldCertificate(three.data).certificate is None


def test_a_machine_whose_answer_was_lost_asks_again_with_the_same_token(
    computers: list[Computer],
) -> None:
    tracker, one, *_ = computers
    tracker.serve()
    token = tracker.token("join")
    one.node(STREW_JOIN_TOKEN=token)
    first = one.certified
    one.stop()
    for name in ("tls/own.pem", "tls/ca.pem", "node.id"):
        (one.data / name).unlink()
    assert "is used up" in one.printed(*one.node_words("--zone=b"), code=6, STREW_JOIN_TOKEN=token)
    one.node(STREW_JOIN_TOKEN=token)
    assert one.certified == first


@pytest.mark.guard("A token pins its tracker")
@pytest.mark.parametrize("poser", ["serve", "node"])
def test_a_holder_of_a_token_cannot_pose_as_its_tracker(
    computers: list[Computer], poser: str
) -> None:
    tracker, one, *_ = computers
    tracker.serve()
    token = tracker.token("join", "--uses=5")
    tracker.stop()
    for name in ("authority.key", "enrolled.jsonl"):  # what is left, each holder could make up
        (tracker.data / name).unlink()
    tracker.spawn(poser, "--listen=0.0.0.0:7300", f"--data={tracker.data}")
    time.sleep(1)
    said = one.printed(*one.node_words(), code=6, STREW_JOIN_TOKEN=token)
    assert "is not the tracker that made this join token" in said
    assert HeldCertificate(one.data).certificate is None


def started(computers: list[Computer]) -> str:
    """Start a tracker and three nodes, which have joined with the token that is returned."""
    tracker, *nodes, _ = computers
    tracker.serve()
    token = tracker.token("join", "--uses=9")
    for node in nodes:
        node.node(STREW_JOIN_TOKEN=token)
    time.sleep(6)
    return token


def test_the_command_that_a_token_prints_works(computers: list[Computer]) -> None:
    tracker, one, *_ = computers
    tracker.serve()
    printed = tracker.admin("token", "new", "--role=join", f"--at={TRACKER}")
    [line] = [line for line in printed.splitlines() if "STREW_JOIN_TOKEN" in line]
    variable, _, *words = shlex.split(line.replace("DIR", str(one.into)))
    one.spawn(*words, STREW_JOIN_TOKEN=variable.partition("=")[2])
    time.sleep(4)
    push(tracker, 1, one, STREW_TOKEN=tracker.token("publish"))


def test_hand_made_and_enrolled_certificates_of_one_authority_share_a_fleet(
    computers: list[Computer],
) -> None:
    tracker, by_hand, by_token, *_ = computers
    folder, own = tracker.home / "ca", by_hand.home
    tracker.printed("key", "ca", str(folder))
    tracker.serve(f"--tls-issuer={folder}", "--allow-host=10.1.0.1")
    by_hand.printed("key", "issue", "own", f"--ca={folder}", f"--host={by_hand.machine.host}")
    token = tracker.token("join", "--uses=2")
    [certificate] = [*own.rglob("own.pem"), *folder.rglob("own.pem")]
    signer = publisher_key(tracker.data).public.text
    files = (f"--tls-cert={certificate}", f"--tls-key={certificate.with_suffix('.key')}")
    by_hand.node(f"--tls-ca={folder}/ca.pem", *files, f"--trust={signer}")
    by_token.node(STREW_JOIN_TOKEN=token)
    push(tracker, 1, by_hand, by_token)
    assert shared_key(by_hand) == shared_key(by_token)


def test_certificates_renew_themselves_also_after_a_month(computers: list[Computer]) -> None:
    tracker, sleeper, off, gone, _ = computers
    started(computers)
    before = off.certified
    for node in (off, gone):
        node.stop()
    tracker.admin("evict", gone.machine.host)
    for machine in tracker.world.network.machines.values():
        machine.skip(31 * DAY_S)
    time.sleep(10)
    off.node()
    assert off.certified == before and sleeper.certified and tracker.certified
    push(tracker, 1, sleeper, off)
    gone.node()
    assert gone.said("was evicted") and readiness(gone) == 503


@pytest.mark.guard("UDP", "An eviction revokes a certificate")
def test_an_eviction_ends_all_that_a_machine_has_and_stops_nobody_else(
    computers: list[Computer],
) -> None:
    tracker, one, two, gone, pod = computers
    token = started(computers)
    reader = tracker.token("read", "--scope=app:*")
    push(tracker, 1, one, two, gone)
    old, peer = shared_key(gone), gone.certified.digits
    assert hears(old, one)
    assert tracker.result("evict", gone.machine.host)["revoked"] == [token[:16]]
    push(tracker, 2, one, two)
    time.sleep(4.5)
    assert (gone.into / "app").read_text() == "version 1" and shared_key(gone) == old
    assert not hears(old, one) and not hears(old, two) and hears(shared_key(one), two)
    pod.printed(
        "get", "app:2", f"--at={TRACKER}", f"--from={one.machine.host}:7301", STREW_TOKEN=reader
    )
    time.sleep(60)
    for node in (one, two):
        members = node.printed("status", f"--at={node.machine.host}:7301", "--json")
        assert peer not in members and one.certified.digits in members
        assert not node.said("suspect") and not node.said("no UDP")

    assert gone.said("was evicted from this fleet")
    gone.stop()
    said = gone.printed(*gone.node_words(), code=6, STREW_JOIN_TOKEN=token)
    assert "was evicted" in said and "was revoked" in said
    gone.node(STREW_JOIN_TOKEN=tracker.token("join"))
    assert gone.certified.digits != peer
    push(tracker, 3, one, two, gone)


@pytest.mark.guard("An eviction revokes a certificate")
def test_a_laptop_is_evicted_by_its_token(
    computers: list[Computer],
) -> None:
    tracker, one, *_, laptop = computers
    tracker.serve()
    one.node(STREW_JOIN_TOKEN=tracker.token("join"))
    token = tracker.token("publish", "--name=alice")
    laptop.env["STREW_TOKEN"] = token
    push(laptop, 1, one)
    old = shared_key(one)
    tracker.admin("evict", "alice")
    time.sleep(5)
    assert not hears(old, one)
    for address in (TRACKER, f"{one.machine.host}:7301"):
        assert laptop.spawn("ls", f"--at={address}").wait(60) != 0
    laptop.env["STREW_TOKEN"] = tracker.token("publish", "--name=bob")
    push(laptop, 2, one)
    tracker.admin("token", "revoke", laptop.env["STREW_TOKEN"][:16])
    time.sleep(5)
    assert laptop.spawn("ls", f"--at={one.machine.host}:7301").wait(60) != 0
    push(tracker, 3, one)


@pytest.mark.guard("Revocations survive a restored backup")
def test_an_eviction_survives_a_restored_backup(computers: list[Computer]) -> None:
    tracker, one, gone, *_ = computers
    tracker.serve()
    token = tracker.token("join", "--uses=9")
    for node in (one, gone):
        node.node(STREW_JOIN_TOKEN=token)
    tracker.stop()
    backup = shutil.copytree(tracker.data, tracker.data.with_name("backup"))
    tracker.serve()
    time.sleep(5)
    tracker.admin("evict", gone.machine.host)
    time.sleep(5)
    for computer in (tracker, gone):
        computer.stop()
    shutil.rmtree(tracker.data)
    shutil.copytree(backup, tracker.data)
    time.sleep(30)
    key = shared_key(one)
    tracker.lines.clear()
    tracker.serve()
    time.sleep(20)
    assert tracker.said("evicted") and shared_key(one) == key
    assert "was evicted" in gone.printed(*gone.node_words(), code=6, STREW_JOIN_TOKEN=token)
    push(tracker, 1, one)


@pytest.mark.guard("A machine cannot pass as another")
def test_a_machine_moves_to_another_zone_only_with_a_new_token(computers: list[Computer]) -> None:
    tracker, one, *_ = computers
    tracker.serve()
    one.node("--zone=us", STREW_JOIN_TOKEN=tracker.token("join"))
    peer = one.certified.digits
    one.stop()
    one.node("--zone=asia")
    assert one.certified.zone == "us" and one.said("believe the zone in this node's certificate")
    one.stop()
    one.node("--zone=asia", STREW_JOIN_TOKEN=tracker.token("join"))
    assert (one.certified.digits, one.certified.zone) == (peer, "asia")


def test_get_trusts_the_publisher_of_a_fleet_on_its_machines(virtual: World) -> None:
    tracker, node = Computer(virtual, "tracker", 1), Computer(virtual, "node", 2)
    tracker.serve()
    node.node(STREW_JOIN_TOKEN=tracker.token("join"))
    (tracker.home / "file").write_text("content")
    tracker.printed("push", "file", "app:1", f"--at={TRACKER}")
    for computer in (tracker, node):
        computer.printed("get", "app:1", "-o", "got", f"--at={TRACKER}")
        assert (computer.home / "got").read_text() == "content"
        assert "(trusted)" in computer.printed("show", "app:1", f"--at={TRACKER}")
