"""`strew lock --new-authority` replaces the authority, and all members follow. All processes start
from strew's entry point, in the virtual world."""

import shutil
import time

import pytest

from strew.agent.fleet.trackers import STREAM_RETRY
from strew.errors import DiskError
from strew.security.access.tokens import pin_of
from strew.security.certificates.holding import HeldCertificate
from strew.security.certificates.issuing import Issuer
from strew.security.members.enrolment import CUT_OFF
from strew.security.members.keeper import OVERLAP_S
from tests.end_to_end.access.enrolling import (
    TRACKER,
    Computer,
    computers,
    hears,
    shared_key,
    start_fleet,
)
from tests.end_to_end.access.two_trackers import join, push

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

__all__ = ["computers"]


def authority_of(computer: Computer) -> bytes:
    return (computer.data / "tls/ca.pem").read_bytes()


def await_authority(node: Computer, tracker: Computer, within_s: float) -> None:
    deadline_s = time.monotonic() + within_s
    while authority_of(node) != authority_of(tracker):
        assert time.monotonic() < deadline_s, "\n".join(node.lines[-10:])
        time.sleep(0.5)


def admin_token_of(tracker: Computer) -> str:
    return (tracker.data / "admin.token").read_text().strip()


@pytest.mark.guard("A replaced authority is refused")
def test_a_new_authority_keeps_all_members_and_shuts_out_a_stolen_tracker(
    computers: list[Computer],
) -> None:
    first, second, one, off, ci = computers
    start_fleet(first, one, off)
    join(second, first)
    image, reader = first.token("join", "--uses=9"), first.token("read", "--scope=app:*")
    ci.env["STREW_TOKEN"] = first.token("publish")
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
    assert "revoked" in ci.printed("token", "ls", f"--at={TRACKER}", STREW_TOKEN=theirs, code=6)
    first.admin("lock", "--new-authority")
    time.sleep(70)
    assert stolen == authority_of(second) != authority_of(first) == authority_of(one)
    assert not hears(key, one) and second.service.wait(1) == 6
    for name in ("node.id", "evicted", "names.json", "tracker.sqlite"):  # it issues itself a new id
        (second.data / name).unlink(missing_ok=True)
    shutil.rmtree(second.data / "tls")
    second.serve()
    time.sleep(2)
    assert second.spawn("ls", f"--at={one.machine.host}:7301").wait(60) != 0
    second.stop()

    off.node()
    time.sleep(15)
    assert authority_of(off) == authority_of(first)
    push(ci, 3, one, off)
    shutil.rmtree(second.data)
    second.node(STREW_JOIN_TOKEN=image)
    assert HeldCertificate(second.data).is_valid()
    from_node = f"--from={one.machine.host}:7301"
    ci.printed("get", "app:3", f"--at={TRACKER}", from_node, STREW_TOKEN=reader)


def test_a_node_follows_new_authorities_that_come_before_it_can_listen_again(
    computers: list[Computer],
) -> None:
    tracker, one, *_ = computers
    start_fleet(tracker, one)
    for _ in range(4):
        before = authority_of(tracker)
        tracker.spawn("lock", "--new-authority")  # which waits until the node has followed
        while authority_of(tracker) == before:
            time.sleep(0.01)
        tracker.stop()
        tracker.serve()
        await_authority(one, tracker, 20)
    time.sleep(20)
    push(tracker, 1, one)
    assert one.said("gets a new certificate by itself") and not one.said("set join-token")


def test_a_node_follows_a_new_authority_soon_after_an_outage_of_its_tracker(
    computers: list[Computer],
) -> None:
    tracker, one, *_ = computers
    start_fleet(tracker, one)
    for outage_s in (100, 200, 400):
        one.stop()
        tracker.admin("lock", "--new-authority", "--force")
        tracker.stop()
        one.node()
        time.sleep(outage_s)
        tracker.serve()
        await_authority(one, tracker, STREAM_RETRY.max_s + 2)
    push(tracker, 1, one)


def test_an_evicted_node_names_its_eviction_after_a_new_authority(
    computers: list[Computer],
) -> None:
    tracker, one, *_ = computers
    start_fleet(tracker, one)
    tracker.admin("evict", one.machine.host)
    tracker.admin("lock", "--new-authority")
    time.sleep(90)
    one.lines.clear()
    time.sleep(300)
    warnings = [line for line in one.lines if "access denied" in line]
    assert warnings and all("evicted" in line for line in warnings), warnings


def test_a_new_authority_is_saved_when_its_command_ends(
    computers: list[Computer], monkeypatch: pytest.MonkeyPatch
) -> None:
    tracker = computers[0]
    start_fleet(tracker)
    old, save = authority_of(tracker), HeldCertificate.save
    monkeypatch.setattr(HeldCertificate, "save", lambda held: time.sleep(2) or save(held))
    tracker.admin("lock", "--new-authority")
    assert authority_of(tracker) != old


def test_a_node_without_a_stream_asks_rarely_and_follows_a_new_authority(
    computers: list[Computer], monkeypatch: pytest.MonkeyPatch
) -> None:
    tracker, one, two, *_ = computers
    start_fleet(tracker, one, two)
    two.stop()
    words = [word for word in two.node_words() if not word.startswith("--join")]
    two.service = two.spawn(*words, f"--join={one.machine.host}:7301")
    time.sleep(CUT_OFF.max_s)
    asked, renew = [], Issuer.renew
    monkeypatch.setattr(Issuer, "renew", lambda *given: asked.append(1) or renew(*given))
    time.sleep(2 * CUT_OFF.max_s)
    assert 1 <= len(asked) <= 3
    old = shared_key(two)
    tracker.admin("lock", "--new-authority")
    await_authority(two, tracker, OVERLAP_S + STREAM_RETRY.max_s + 5)
    time.sleep(60)
    assert hears(shared_key(one), two) and not hears(old, two)
    push(tracker, 1, one, two)


def test_admin_tokens_outlast_new_authorities_and_a_restart(computers: list[Computer]) -> None:
    trackers = first, second = computers[:2]
    start_fleet(first)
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
    computers[-1].printed("token", "ls", f"--at={TRACKER}", STREW_TOKEN=before[0])


def test_a_new_admin_token_pins_the_new_authority(computers: list[Computer]) -> None:
    """With the old pin, its holder would trust whoever has stolen the old authority."""
    trackers = first, second = computers[:2]
    start_fleet(first)
    join(second, first)
    old_pin = pin_of(first.token("join"))
    first.admin("lock", "--new-authority")
    time.sleep(70)
    for tracker in trackers:
        (tracker.data / "admin.token").unlink()
    time.sleep(70)
    pins = {pin_of(admin_token_of(tracker)) for tracker in trackers}
    assert pins == {pin_of(first.token("join"))} != {old_pin}


def test_a_tracker_that_misses_a_new_authority_is_named_before_and_says_so_afterwards(
    computers: list[Computer],
) -> None:
    first, second, one, *_ = computers
    start_fleet(first, one)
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
    assert "newer authority" not in second.printed("status")


def test_a_new_authority_that_cannot_be_saved_is_a_failure(computers: list[Computer]) -> None:
    first, _, one, *_ = computers
    start_fleet(first, one)
    old, saved = authority_of(first), first.data / "tls/ca.pem"
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(HeldCertificate, "save", refuse_to_save)
        assert "is not saved" in first.admin("lock", "--new-authority", code=7)
    time.sleep(5)
    assert saved.read_bytes() != old


def refuse_to_save(holding: HeldCertificate) -> None:
    raise DiskError("cannot write 'tls/ca.pem': Read-only file system")
