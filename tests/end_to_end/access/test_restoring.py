"""What was taken away stays so after a backup of the tracker is restored. All processes start from
strew's entry point, in the virtual world."""

import shutil
import time
from itertools import permutations

import pytest

from strew.security.access.tokens import id_of
from strew.security.certificates.holding import HeldCertificate
from tests.end_to_end.access.enrolling import DAY_S, TRACKER, Computer, skip, start_fleet, states
from tests.end_to_end.access.enrolling import computers as computers
from tests.end_to_end.access.hosts import joined
from tests.support.keyrings import KEY
from tests.support.processes import until
from tests.support.virtual_hosts import FIRST, Host
from tests.virtual.machines import Site
from tests.virtual.world import World

pytestmark = pytest.mark.virtual


def back_up(tracker: Computer) -> None:
    tracker.stop()
    shutil.copytree(tracker.data, tracker.data.with_name("backup"))
    tracker.serve()


def restore(tracker: Computer, after_s: float = 0.0) -> None:
    """The tracker is still starting when this returns."""
    if tracker.service.is_alive:
        tracker.stop()
    time.sleep(after_s)
    shutil.rmtree(tracker.data)
    shutil.copytree(tracker.data.with_name("backup"), tracker.data)
    tracker.service = tracker.spawn("serve", "--listen=0.0.0.0:7300", f"--data={tracker.data}")


@pytest.mark.slow
@pytest.mark.guard("Revocations survive a restored backup")
def test_tokens_stay_revoked_and_used_from_the_first_request(computers: list[Computer]) -> None:
    tracker, one, two, three, laptop = computers
    tracker.serve()
    one.node(STREW_JOIN_TOKEN=tracker.token("join"))
    lost, kept = (tracker.token("publish", f"--name={name}") for name in ("lost", "kept"))
    once, image = (
        tracker.token("join", "--name=once"),
        tracker.token("join", "--name=image", "--uses=5"),
    )
    back_up(tracker)
    two.node(STREW_JOIN_TOKEN=once)
    three.node(STREW_JOIN_TOKEN=image)
    tracker.admin("token", "revoke", id_of(lost))
    time.sleep(3)
    for node in (two, three):
        node.stop()
    one.stop()
    one.node()  # it has the records on its disk
    (laptop.home / "app.txt").write_text("stolen")
    one.machine.delay_s = 0.3  # so that the request is there before the node's answer
    restore(tracker, after_s=100)  # the node tries only every 30 s by then
    time.sleep(0.3)
    push = ("push", "app.txt", "app:1", f"--at={TRACKER}")
    assert "was revoked" in laptop.printed(*push, code=6, STREW_TOKEN=lost)
    laptop.printed(*push, code=0, STREW_TOKEN=kept)
    assert states(tracker) == {
        "lost": ("revoked", 0),
        "kept": ("live", 0),
        "once": ("used", 1),
        "image": ("live", 1),
    }


@pytest.mark.slow
@pytest.mark.guard("Revocations survive a restored backup")
def test_a_node_that_was_off_ends_the_token_and_what_it_has_made(computers: list[Computer]) -> None:
    tracker, one, *_ = computers
    tracker.serve()
    one.node(STREW_JOIN_TOKEN=tracker.token("join"))
    admin = tracker.token("admin", "--name=admin")
    tracker.token("read", "--name=before", f"--token={admin}")
    back_up(tracker)
    tracker.admin("token", "revoke", id_of(admin), "--alone")
    time.sleep(5)
    one.stop()
    restore(tracker)
    time.sleep(1)
    tracker.printed("forget", one.machine.host, code=0, STREW_DATA=str(tracker.data))
    tracker.token("read", "--name=after", f"--token={admin}")
    one.node()
    time.sleep(10)
    assert states(tracker) == {
        "admin": ("revoked", 0),
        "before": ("live", 0),
        "after": ("revoked", 0),
    }


@pytest.mark.slow
@pytest.mark.guard("Revocations survive a restored backup")
@pytest.mark.parametrize("command", ["evict", "revoke"])
def test_a_backup_may_be_restored_as_soon_as_access_is_taken(
    computers: list[Computer], command: str
) -> None:
    tracker, one, gone, *_ = computers
    tracker.serve()
    token = tracker.token("join", "--name=image", "--uses=5")
    for node in (one, gone):
        node.node(STREW_JOIN_TOKEN=token)
    back_up(tracker)
    time.sleep(10.3)
    one.machine.delay_s = 0.05
    words = (
        ("evict", gone.machine.host) if command == "evict" else ("token", "revoke", id_of(token))
    )
    tracker.admin(*words)
    assert tracker.service is not None
    tracker.service.kill()
    restore(tracker)
    time.sleep(1)
    assert states(tracker)["image"][0] == "revoked"


def push_with(laptop: Computer, code: int, **env: str) -> str:
    (laptop.home / "app.txt").write_text("text")
    return laptop.printed("push", "app.txt", "app:1", f"--at={TRACKER}", code=code, **env)


def restore_without(node: Computer, tracker: Computer, *tokens: str) -> None:
    """Revoke tokens after a backup, and restore that while the only node is off."""
    back_up(tracker)
    time.sleep(35)
    for token in tokens:
        tracker.admin("token", "revoke", id_of(token))
    time.sleep(5)
    node.stop()
    restore(tracker)
    time.sleep(5)


@pytest.mark.slow
@pytest.mark.guard("Revocations survive a restored backup")
@pytest.mark.parametrize("days", [0, 30])
def test_no_token_counts_until_a_machine_answers(computers: list[Computer], days: int) -> None:
    tracker, one, two, three, laptop = computers
    start_fleet(tracker, one)
    lost, kept = (tracker.token("publish", "--for=90d") for _ in range(2))
    reader, joiner = tracker.token("read"), tracker.token("join", "--uses=2", "--for=90d")
    restore_without(one, tracker, lost, reader, joiner)
    if days:
        tracker.stop()
        skip(days * DAY_S, computers)
        tracker.serve()
    assert "strew forget" in push_with(laptop, 5, STREW_TOKEN=lost)
    push_with(tracker, 5, STREW_TOKEN=lost)
    laptop.printed("ls", f"--at={TRACKER}", code=5, STREW_TOKEN=reader)
    two.service = two.spawn(*two.node_words(), STREW_JOIN_TOKEN=joiner)
    three.node(STREW_JOIN_TOKEN=tracker.token("join"))  # it knows no more than the backup
    assert three.certified and HeldCertificate(two.data).certified is None
    push_with(laptop, 5, STREW_TOKEN=lost)
    one.node()
    time.sleep(5)
    assert "was revoked" in push_with(laptop, 6, STREW_TOKEN=lost)
    push_with(laptop, 0, STREW_TOKEN=kept)
    assert HeldCertificate(two.data).certified is None


@pytest.mark.slow
@pytest.mark.guard("Revocations survive a restored backup")
def test_the_fleet_key_publishes_only_from_the_trackers_machine(computers: list[Computer]) -> None:
    tracker, one, *_, laptop = computers
    tracker.serve(STREW_FLEET_KEY=KEY.text)
    one.node(STREW_JOIN_TOKEN=tracker.token("join"))
    restore_without(one, tracker)
    push_with(laptop, 5, STREW_FLEET_KEY=KEY.text)
    push_with(tracker, 0, STREW_FLEET_KEY=KEY.text)
    tracker.printed("forget", one.machine.host, code=0, STREW_DATA=str(tracker.data))
    push_with(laptop, 0, STREW_FLEET_KEY=KEY.text)


@pytest.mark.slow
@pytest.mark.guard("Revocations survive a restored backup")
def test_a_node_behind_nat_confirms_by_gossip(computers: list[Computer], virtual: World) -> None:
    tracker, *_, laptop = computers
    far = Computer(virtual, "far", 9, Site("far", nat="10.9.0.1"))
    tracker.serve()
    far.node(STREW_JOIN_TOKEN=tracker.token("join"))
    lost, kept = (tracker.token("publish") for _ in range(2))
    restore_without(far, tracker, lost)
    push_with(laptop, 5, STREW_TOKEN=lost)
    far.node()
    assert "was revoked" in push_with(laptop, 6, STREW_TOKEN=lost)
    time.sleep(600)
    tracker.stop()
    tracker.serve()
    time.sleep(5)
    push_with(laptop, 0, STREW_TOKEN=kept)


@pytest.mark.slow
@pytest.mark.guard("Revocations survive a restored backup")
def test_restored_trackers_do_not_confirm_each_other(computers: list[Computer]) -> None:
    tracker, one, second, _, laptop = computers
    start_fleet(tracker, one)
    second.serve(f"--join={TRACKER}", STREW_JOIN_TOKEN=tracker.token("join", "--tracker"))
    token = tracker.token("publish")
    time.sleep(30)
    for computer in (one, second, tracker):
        computer.stop()
    second.serve(f"--join={TRACKER}")
    tracker.serve()
    time.sleep(30)
    assert "what was revoked" in push_with(laptop, 5, STREW_TOKEN=token)
    one.node()
    push_with(laptop, 0, STREW_TOKEN=token)


def test_a_name_that_does_not_fit_the_history_is_refused(computers: list[Computer]) -> None:
    for name in ("two words", "a,b", "x" * 33):
        said = computers[0].admin("token", "new", "--role=read", f"--name={name}", code=2)
        assert "at most 32" in said


@pytest.mark.slow
def test_a_restored_tracker_gets_its_later_versions_back(virtual: World) -> None:
    """The node keeps only one version, so the next push would delete the last copy."""
    tracker = Host(virtual, "first").start("serve")
    one = joined(tracker, "a")
    tracker.stop()
    shutil.copytree(tracker.data, backup := tracker.home / "backup")
    assert tracker.start().push(1, "--wait", "--expect=1").code == 0
    tracker.stop()
    shutil.rmtree(tracker.data)
    backup.rename(tracker.data)
    tracker.start()
    time.sleep(45)
    one.stop()
    tracker.result("get", "secret-app:1", "-o", "copy")
    assert (tracker.home / "copy").read_bytes() == (one.into / "secret-file").read_bytes()


@pytest.mark.slow
def test_commands_pass_a_tracker_that_takes_no_tokens_and_machines_wait(virtual: World) -> None:
    """The first tracker cannot reach its only node, or the second tracker."""
    first = Host(virtual, "first").start("serve")
    second = Host(virtual, "second", STREW_JOIN_TOKEN=first.token("join", "--tracker"))
    second.start("serve", f"--join={FIRST}")
    both = f"{FIRST},{second.machine.host}:7300"
    one = joined(first, "a", f"--join={both}")
    laptop = Host(virtual, "laptop", STREW_TOKEN=first.token("read"))
    admin = first.token("admin")
    new = Host(virtual, "new", STREW_JOIN_TOKEN=first.token("join"))
    time.sleep(10)
    first.stop()
    virtual.network.cuts = [
        pair for host in (second, one) for pair in permutations((first.machine, host.machine))
    ]
    first.start()
    assert [laptop.run("ls", f"--at={at}").code for at in (FIRST, both)] == [5, 0]
    assert laptop.run("token", "ls", f"--at={both}", STREW_TOKEN=admin).code == 0
    joining = new.spawn("node", f"--join={FIRST}", f"--data={new.data}")
    time.sleep(20)
    assert joining.is_alive and not HeldCertificate(new.data).certified
    virtual.network.cuts = []
    virtual.network.changed()
    until(lambda: HeldCertificate(new.data).certified, "the machine to join", 60)
