"""A tracker joins with one token and can carry its fleet alone, and the authority can be replaced.
All processes start from strew's entry point, in the virtual world."""

import re
import shutil
import time

import pytest

from strew.agent.trust.enrolment import CUT_OFF
from strew.security.access.joining import COPY_HELD_S
from strew.security.access.tokens import pin_of
from strew.security.certificates import copying
from strew.security.certificates.holding import HeldCertificate
from strew.security.certificates.issuing import Issuer
from strew.security.key_files import new_signing_key, publisher_key
from tests.end_to_end.access.test_enrolling import (
    DAY_S,
    TRACKER,
    Computer,
    computers,
    hears,
    shared_key,
)
from tests.end_to_end.access.test_identity import lock, readiness, skip
from tests.virtual.disks import used_bytes

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

__all__ = ["computers"]

SECOND = "10.1.0.2:7300"
BOTH = f"{TRACKER},{SECOND}"


def push(sender: Computer, tag: int, *receivers: Computer, **env: str) -> None:
    """Publish a version at the tracker that answers, which must reach these machines."""
    (sender.machine.folder / "app").write_text(f"version {tag}")
    sender.run("push", "app", f"app:{tag}", "--wait", f"--at={BOTH}", **env)
    time.sleep(3)
    for receiver in receivers:
        assert (receiver.into / "app").read_text() == f"version {tag}", receiver.lines


def join(second: Computer, first: Computer) -> None:
    second.serve(f"--join={TRACKER}", STREW_JOIN_TOKEN=first.token("--tracker"))
    time.sleep(4)
    assert second.service is not None and second.service.is_alive, second.lines


def authority_of(computer: Computer) -> bytes:
    return (computer.data / "tls/ca.pem").read_bytes()


def await_authority(node: Computer, tracker: Computer, within_s: float) -> None:
    deadline_s = time.monotonic() + within_s
    while authority_of(node) != authority_of(tracker):
        assert time.monotonic() < deadline_s, "\n".join(node.lines[-10:])
        time.sleep(0.5)


def admin_token_of(tracker: Computer) -> str:
    return (tracker.data / "admin.token").read_text().strip()


def test_a_second_tracker_carries_a_locked_fleet_after_the_first_has_died(
    computers: list[Computer],
) -> None:
    first, second, one, late, ci = computers
    lock(first, one)  # `one` has only the first in --join
    join(second, first)
    for name in ("fleet.key", "publisher.key", "authority.key"):
        assert (second.data / name).read_bytes() == (first.data / name).read_bytes()
    revoked = first.token(role="publish")
    first.admin("token", "revoke", revoked[:16])
    image = first.token("--uses=9", "--for=90d")
    ci.env["STREW_TOKEN"] = first.token("--for=90d", role="publish")
    first.service.kill()
    for day in range(0, 15, 5):
        push(ci, day, one)
        skip(5 * DAY_S, computers)
        time.sleep(25)
    assert "revoked" in ci.run("rm", "app:0", f"--at={SECOND}", STREW_TOKEN=revoked, code=6)
    second.stop()
    second.serve(f"--join={TRACKER}")
    late.service = late.start(*late.node_words(f"--join={SECOND}"), STREW_JOIN_TOKEN=image)
    time.sleep(10)
    push(second, 20, one, late)
    old = shared_key(one)
    second.admin("evict", late.machine.host)
    time.sleep(15)
    assert not hears(old, one) and readiness(late) == 503
    push(ci, 21, one)


def test_trackers_at_rest_rarely_ask_each_other(
    computers: list[Computer], monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second, one, *_ = computers
    lock(first, one)
    join(second, first)
    second.admin("token", "revoke", first.token(role="read")[:16])
    time.sleep(2)
    sealed, seal = [], copying.encrypt_copy
    monkeypatch.setattr(copying, "encrypt_copy", lambda *given: sealed.append(1) or seal(*given))
    time.sleep(3 * COPY_HELD_S)
    assert 4 <= len(sealed) <= 8


@pytest.mark.guard("Only a tracker gets the secrets of the trackers")
def test_only_a_token_for_trackers_gives_the_secrets(computers: list[Computer]) -> None:
    first, second, one, *_ = computers
    lock(first)
    serve = ("serve", f"--join={TRACKER}", f"--data={second.data}")
    for_nodes, for_trackers = first.token(), first.token("--tracker")
    assert "is for nodes" in second.run(*serve, STREW_JOIN_TOKEN=for_nodes, code=6)
    assert "is for a tracker" in one.run(*one.node_words(), STREW_JOIN_TOKEN=for_trackers, code=6)
    admin = ("token", "new", "--role=join", "--tracker", f"--at={TRACKER}")
    assert "cannot let in" in one.run(*admin, STREW_TOKEN=first.token(role="admin"), code=6)
    one.node(STREW_JOIN_TOKEN=for_nodes)
    one.stop()
    one.serve(f"--join={TRACKER}", f"--sign-with={first.data}/publisher.key")
    time.sleep(5)
    assert one.said("has no authority") and not (one.data / "authority.key").exists()


def test_a_tracker_gets_lost_secrets_back_from_another(computers: list[Computer]) -> None:
    first, second, *_ = computers
    lock(first)
    join(second, first)
    second.stop()
    token = first.token(role="read")
    for name in ("authority.key", "publisher.key", "tokens.json"):
        (second.data / name).unlink()
    second.serve(f"--join={TRACKER}")
    time.sleep(2)
    assert token[:16] in second.admin("token", "ls")
    assert (second.data / "authority.key").read_bytes() == (
        first.data / "authority.key"
    ).read_bytes()


def test_a_tracker_names_the_signing_key_that_it_cannot_get_back(computers: list[Computer]) -> None:
    first, second, *_ = computers
    lock(first)
    join(second, first)
    token = first.token("--tracker")
    first.stop()
    second.stop()
    (second.data / "publisher.key").unlink()
    said = second.run(
        "serve", f"--data={second.data}", f"--join={TRACKER}", STREW_JOIN_TOKEN=token, code=5
    )
    assert f"has lost '{second.data / 'publisher.key'}'" in said


def test_a_tracker_that_has_missed_a_join_says_that_an_eviction_leaves_the_token(
    computers: list[Computer],
) -> None:
    first, second, one, *_ = computers
    lock(first)
    join(second, first)
    second.stop()
    token = first.token("--uses=2")
    one.service = one.start(*one.node_words(f"--join={BOTH}"), STREW_JOIN_TOKEN=token)
    time.sleep(5)
    first.stop()
    second.serve(f"--join={TRACKER}")
    time.sleep(35)
    said = second.admin("evict", one.machine.host)
    advice = re.search(r"may still be valid: at another tracker, .* run 'strew (.*)'", said)
    assert advice, said
    first.serve()
    time.sleep(5)
    assert token[:16] in first.admin("access")
    assert "may still be valid" not in first.admin(*advice[1].split())
    assert token[:16] not in first.admin("access")


@pytest.mark.parametrize("locker", [0, 1])
def test_a_lock_makes_the_authority_of_trackers_that_join_each_other(
    computers: list[Computer], locker: int
) -> None:
    first, second, one, *_ = computers
    key, signer = "ab" * 32, first.data / "publisher.key"
    first.env["STREW_FLEET_KEY"] = second.env["STREW_FLEET_KEY"] = key
    first.serve(f"--join={BOTH}", STREW_FLEET_KEY=key)
    assert "may have the authority" in first.admin("lock", code=5)
    second.serve(f"--join={BOTH}", f"--sign-with={signer}", STREW_FLEET_KEY=key)
    one.node(f"--join={SECOND}", STREW_FLEET_KEY=key)
    time.sleep(5)
    assert not any((computer.data / "authority.key").exists() for computer in (first, second))
    computers[locker].admin("lock")
    time.sleep(8)
    assert (second.data / "authority.key").read_bytes() == (
        first.data / "authority.key"
    ).read_bytes()
    computers[locker].service.kill()
    skip(8 * DAY_S, computers)
    time.sleep(20)
    push(computers[1 - locker], 1, one, STREW_FLEET_KEY=key)


@pytest.mark.guard("A replaced authority is refused")
def test_a_new_authority_keeps_all_members_and_shuts_out_a_stolen_tracker(
    computers: list[Computer],
) -> None:
    first, second, one, off, ci = computers
    lock(first, one, off)
    join(second, first)
    image, reader = first.token("--uses=9"), first.token("--scope=app:*", role="read")
    ci.env["STREW_TOKEN"] = first.token(role="publish")
    push(ci, 1, one, off)
    off.stop()
    old = authority_of(first)
    assert "new authority" in first.admin("lock", "--new-authority")
    push(ci, 2, one)
    assert old != authority_of(first) == authority_of(second) == authority_of(one)

    stolen, key = authority_of(second), shared_key(one)
    theirs = admin_token_of(second)
    assert f"admin.token of {second.certified.digits[:12]}" in first.admin("access")
    first.admin("evict", second.certified.digits, "--off")
    assert "revoked" in ci.run("token", "ls", f"--at={TRACKER}", STREW_TOKEN=theirs, code=6)
    first.admin("lock", "--new-authority")
    time.sleep(70)
    assert stolen == authority_of(second) != authority_of(first) == authority_of(one)
    assert not hears(key, one)
    second.stop()
    for name in ("node.id", "evicted", "names.json", "tracker.sqlite"):  # it issues itself a new id
        (second.data / name).unlink(missing_ok=True)
    shutil.rmtree(second.data / "tls")
    second.serve()
    time.sleep(2)
    assert second.start("ls", f"--at={one.machine.host}:7301").wait(60) != 0
    second.stop()

    off.node()
    time.sleep(15)
    assert authority_of(off) == authority_of(first)
    push(ci, 3, one, off)
    shutil.rmtree(second.data)
    second.node(STREW_JOIN_TOKEN=image)
    assert HeldCertificate(second.data).is_valid()
    from_node = f"--from={one.machine.host}:7301"
    ci.run("get", "app:3", f"--at={TRACKER}", from_node, STREW_TOKEN=reader)


def test_a_node_follows_new_authorities_that_come_before_it_can_listen_again(
    computers: list[Computer],
) -> None:
    tracker, one, *_ = computers
    lock(tracker, one)
    for _ in range(4):
        tracker.admin("lock", "--new-authority")
        tracker.stop()
        tracker.serve()
        await_authority(one, tracker, 20)
    time.sleep(20)
    push(tracker, 1, one)


def test_a_node_without_a_stream_asks_rarely_and_follows_a_new_authority(
    computers: list[Computer], monkeypatch: pytest.MonkeyPatch
) -> None:
    tracker, one, two, *_ = computers
    lock(tracker, one, two)
    two.stop()
    words = [word for word in two.node_words() if not word.startswith("--join")]
    two.service = two.start(*words, f"--join={one.machine.host}:7301")
    time.sleep(CUT_OFF.max_s)
    asked, renew = [], Issuer.renew
    monkeypatch.setattr(Issuer, "renew", lambda *given: asked.append(1) or renew(*given))
    time.sleep(2 * CUT_OFF.max_s)
    assert len(asked) <= 3
    old = shared_key(two)
    tracker.admin("lock", "--new-authority")
    await_authority(two, tracker, CUT_OFF.max_s + 5)
    time.sleep(60)
    assert hears(shared_key(one), two) and not hears(old, two)
    push(tracker, 1, one, two)


def test_admin_tokens_outlast_new_authorities_and_a_restart(computers: list[Computer]) -> None:
    trackers = first, second = computers[:2]
    lock(first)
    join(second, first)
    before = [admin_token_of(tracker) for tracker in trackers]
    for _ in range(2):
        first.admin("lock", "--new-authority")
        time.sleep(70)
    for tracker in trackers:
        tracker.stop()
    first.serve()
    second.serve(f"--join={TRACKER}")
    time.sleep(30)
    assert [admin_token_of(tracker) for tracker in trackers] == before
    computers[-1].run("token", "ls", f"--at={TRACKER}", STREW_TOKEN=before[0])


def test_a_new_admin_token_pins_the_new_authority(computers: list[Computer]) -> None:
    """With the old pin, its holder would trust whoever has stolen the old authority."""
    trackers = first, second = computers[:2]
    lock(first)
    join(second, first)
    old_pin = pin_of(first.token())
    first.admin("lock", "--new-authority")
    time.sleep(70)
    for tracker in trackers:
        (tracker.data / "admin.token").unlink()
    time.sleep(70)
    pins = {pin_of(admin_token_of(tracker)) for tracker in trackers}
    assert pins == {pin_of(first.token())} != {old_pin}


def test_a_tracker_that_misses_a_new_authority_is_named_before_and_says_so_afterwards(
    computers: list[Computer],
) -> None:
    first, second, one, *_ = computers
    lock(first, one)
    join(second, first)
    second.stop()
    assert "m2 at 10.1.0.2 is a tracker that is away" in first.admin(
        "lock", "--new-authority", code=9
    )
    first.admin("lock", "--new-authority", "--force")
    time.sleep(70)
    first.stop()
    second.serve(f"--join={TRACKER}")
    time.sleep(30)
    assert second.said("have a newer authority than its data folder")
    first.serve()
    time.sleep(30)
    assert authority_of(second) == authority_of(first)
    assert "newer authority" not in second.run("status")


@pytest.mark.guard("Revocations survive a restored backup")
def test_evictions_outlast_the_signing_key_and_a_full_disk(computers: list[Computer]) -> None:
    tracker, one, gone, *_ = computers
    lock(tracker, one, gone)
    peer, old = gone.certified.digits, publisher_key(tracker.data).public.text
    tracker.machine.disk.size_bytes = used_bytes(tracker.machine)
    tracker.admin("evict", peer)
    tracker.machine.disk.size_bytes = None
    path = tracker.machine.folder / "new.key"
    new = new_signing_key(path).public
    for computer in (tracker, one):
        computer.admin("key", "trust", new.text)
        computer.admin("key", "revoke", old)
    time.sleep(5)
    assert tracker.said("the signing key of this tracker is revoked")
    tracker.lines.clear()
    time.sleep(20)
    assert not tracker.said("name refused")
    for computer in (tracker, one):
        computer.stop()
        computer.lines.clear()
    tracker.serve(f"--sign-with={path}")
    one.node()
    time.sleep(30)
    assert one.said(f"evicted peer={peer}") and hears(shared_key(one), tracker, 7300)
    assert len(tracker.lines) + len(one.lines) < 60, "\n".join(tracker.lines + one.lines)
    push(tracker, 1, one)
