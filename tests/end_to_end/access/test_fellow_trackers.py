"""A tracker joins with one token and can carry its fleet alone. All processes start from strew's
entry point, in the virtual world."""

import re
import time

import pytest

from strew.security.access.joining import COPY_HELD_S
from strew.security.certificates import copying
from strew.security.key_files import new_signing_key, publisher_key
from tests.end_to_end.access.enrolling import (
    DAY_S,
    TRACKER,
    Computer,
    computers,
    hears,
    readiness,
    shared_key,
    skip,
    start_fleet,
)
from tests.end_to_end.access.two_trackers import BOTH, SECOND, join, push
from tests.virtual.disks import used_bytes

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

__all__ = ["computers"]


def test_a_second_tracker_carries_a_fleet_after_the_first_has_died(
    computers: list[Computer],
) -> None:
    first, second, one, late, ci = computers
    start_fleet(first, one)  # `one` has only the first in --join
    join(second, first)
    for name in ("publisher.key", "authority.key"):
        assert (second.data / name).read_bytes() == (first.data / name).read_bytes()
    revoked = first.token("publish")
    first.admin("token", "revoke", revoked[:16])
    image = first.token("join", "--uses=9", "--for=90d")
    ci.env["STREW_TOKEN"] = first.token("publish", "--for=90d")
    first.service.kill()
    for day in range(0, 15, 5):
        push(ci, day, one)
        skip(5 * DAY_S, computers)
        time.sleep(25)
    assert "revoked" in ci.printed("rm", "app:0", f"--at={SECOND}", STREW_TOKEN=revoked, code=6)
    second.stop()
    second.serve(f"--join={TRACKER}")
    late.service = late.spawn(*late.node_words(f"--join={SECOND}"), STREW_JOIN_TOKEN=image)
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
    start_fleet(first, one)
    join(second, first)
    second.admin("token", "revoke", first.token("read")[:16])
    time.sleep(2)
    sealed, seal = [], copying.encrypt_copy
    monkeypatch.setattr(copying, "encrypt_copy", lambda *given: sealed.append(1) or seal(*given))
    time.sleep(3 * COPY_HELD_S)
    assert 4 <= len(sealed) <= 8


@pytest.mark.guard("Only a tracker gets the secrets of the trackers")
def test_only_a_token_for_trackers_gives_the_secrets(computers: list[Computer]) -> None:
    first, second, one, *_ = computers
    start_fleet(first)
    serve = ("serve", f"--join={TRACKER}", f"--data={second.data}")
    for_nodes, for_trackers = first.token("join"), first.token("join", "--tracker")
    assert "is for nodes" in second.printed(*serve, STREW_JOIN_TOKEN=for_nodes, code=6)
    assert "is for a tracker" in one.printed(
        *one.node_words(), STREW_JOIN_TOKEN=for_trackers, code=6
    )
    admin = ("token", "new", "--role=join", "--tracker", f"--at={TRACKER}")
    assert "cannot let in" in one.printed(*admin, STREW_TOKEN=first.token("admin"), code=6)
    one.node(STREW_JOIN_TOKEN=for_nodes)
    one.stop()
    one.serve(f"--join={TRACKER}", f"--sign-with={first.data}/publisher.key")
    time.sleep(5)
    assert one.said("has no authority") and not (one.data / "authority.key").exists()


def test_a_tracker_gets_lost_secrets_back_from_another(computers: list[Computer]) -> None:
    first, second, *_ = computers
    start_fleet(first)
    join(second, first)
    second.stop()
    token = first.token("read")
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
    start_fleet(first)
    join(second, first)
    token = first.token("join", "--tracker")
    first.stop()
    second.stop()
    (second.data / "publisher.key").unlink()
    said = second.printed(
        "serve", f"--data={second.data}", f"--join={TRACKER}", STREW_JOIN_TOKEN=token, code=5
    )
    assert f"has lost '{second.data / 'publisher.key'}'" in said


def test_a_tracker_that_has_missed_a_join_says_that_an_eviction_leaves_the_token(
    computers: list[Computer],
) -> None:
    first, second, one, *_ = computers
    start_fleet(first)
    join(second, first)
    second.stop()
    token = first.token("join", "--uses=2")
    one.service = one.spawn(*one.node_words(f"--join={BOTH}"), STREW_JOIN_TOKEN=token)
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


@pytest.mark.guard("Revocations survive a restored backup")
def test_evictions_outlast_the_signing_key_and_a_full_disk(computers: list[Computer]) -> None:
    tracker, one, gone, *_ = computers
    start_fleet(tracker, one, gone)
    peer, old = gone.certified.digits, publisher_key(tracker.data).public.text
    tracker.machine.disk.size_bytes = used_bytes(tracker.machine)
    tracker.admin("evict", peer)
    tracker.machine.disk.size_bytes = None
    path = tracker.home / "new.key"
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
