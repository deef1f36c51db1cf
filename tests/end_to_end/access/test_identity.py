"""A process keeps its identity through wrong clocks, full disks and lost files. All processes start
from strew's entry point, in the virtual world."""

import shutil
import time

import pytest

from strew.security.certificates.holding import HeldCertificate
from tests.end_to_end.access.enrolling import (
    DAY_S,
    Computer,
    computers,
    push,
    readiness,
    skip,
    start_fleet,
)
from tests.support.virtual_hosts import KEY
from tests.virtual.disks import used_bytes

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

__all__ = ["computers"]


def test_a_tracker_with_a_full_disk_renews_from_memory(computers: list[Computer]) -> None:
    tracker, one, *_ = computers
    start_fleet(tracker, one)
    push(tracker, 1, one)
    before = (tracker.data / "tls/own.pem").read_bytes()
    tracker.machine.disk.size_bytes = used_bytes(tracker.machine) // 2
    for _ in range(3):
        skip(5 * DAY_S, computers)
        time.sleep(15)
    assert (tracker.data / "tls/own.pem").read_bytes() == before and one.certified
    assert tracker.said("certificate in trouble") and readiness(tracker, 7300) == 200
    assert "app:1" in tracker.printed("ls")
    tracker.stop()
    tracker.machine.disk.size_bytes = None
    tracker.serve()
    tracker.machine.disk.size_bytes = used_bytes(tracker.machine) // 2
    skip(5 * DAY_S, computers)
    time.sleep(3)
    tracker.machine.disk.size_bytes = None
    time.sleep(3)
    assert HeldCertificate(tracker.data).is_valid() and not HeldCertificate(tracker.data).is_due()


def test_a_node_that_boots_with_an_old_date_works(
    computers: list[Computer],
) -> None:
    tracker, one, *_ = computers
    start_fleet(tracker, one)
    one.stop()
    one.machine.epoch_s -= 400 * DAY_S
    one.node()
    assert readiness(one) == 200
    push(tracker, 1, one)


@pytest.mark.guard("A lock or a revocation keeps whoever came before it")
@pytest.mark.parametrize("credential", ["fleet key", "join token"])
def test_an_ended_credential_keeps_the_machines_of_a_clock_that_was_ahead(
    computers: list[Computer], credential: str
) -> None:
    tracker, one, *_ = computers
    for computer in (tracker, one):
        computer.machine.epoch_s += 7200
    is_key = credential == "fleet key"
    tracker.serve(STREW_FLEET_KEY=KEY.text * is_key)
    token = tracker.token("join", "--uses=9", "--for=1d")
    one.node(**{"STREW_FLEET_KEY": KEY.text} if is_key else {"STREW_JOIN_TOKEN": token})
    for computer in (tracker, one):
        computer.machine.epoch_s -= 7200
    time.sleep(10)
    tracker.admin("lock")
    tracker.admin("token", "revoke", token[:16])
    skip(6 * DAY_S, computers)
    time.sleep(15)
    push(tracker, 1, one)


@pytest.mark.guard("A lock or a revocation keeps whoever came before it")
def test_a_restored_tracker_evicts_whom_it_has_let_in_with_a_revoked_token(
    computers: list[Computer],
) -> None:
    """Its clock is behind, so the dates say that the intruder came before the revocation. The first
    machine that answers it has missed that too."""
    tracker, one, intruder, behind, _ = computers
    start_fleet(tracker, one, behind)
    behind.stop()
    token = tracker.token("join", "--uses=9", "--for=1d")
    tracker.stop()
    backup = shutil.copytree(tracker.data, tracker.data.with_name("backup"))
    tracker.serve()
    skip(100, computers)
    time.sleep(5)
    tracker.admin("token", "revoke", token[:16])
    for computer in (tracker, one):
        computer.stop()
    shutil.rmtree(tracker.data)
    shutil.copytree(backup, tracker.data)
    tracker.machine.epoch_s -= 100
    tracker.serve()
    behind.node()
    intruder.node(STREW_JOIN_TOKEN=token)
    assert intruder.certified
    one.node()
    time.sleep(40)
    assert intruder.said("was evicted") and readiness(intruder) == 503
    push(tracker, 1, one)
    assert not (intruder.into / "app").exists()


def test_an_instance_stays_if_its_tracker_had_an_old_date_for_a_moment(
    computers: list[Computer],
) -> None:
    tracker, one, *_ = computers
    start_fleet(tracker)
    token = tracker.token("join", "--ephemeral")
    one.node(STREW_JOIN_TOKEN=token)
    tracker.admin("token", "revoke", token[:16])
    tracker.machine.epoch_s -= 40 * DAY_S
    tracker.stop()
    tracker.serve()
    time.sleep(15)
    tracker.machine.epoch_s += 40 * DAY_S
    time.sleep(60)
    assert not one.said("away for too long")
    push(tracker, 1, one)


def test_a_node_gets_back_what_it_can_prove_and_names_what_it_cannot(
    computers: list[Computer],
) -> None:
    tracker, one, *_ = computers
    start_fleet(tracker, one)
    peer = one.certified.digits
    shutil.rmtree(one.data / "tls")
    time.sleep(2)
    assert one.certified.digits == peer, "a running node writes its files again"
    for name in ("tls/own.pem", "tls/ca.pem", "node.id"):
        one.stop()
        (one.data / name).write_text("damaged")
        one.node()
        assert one.certified.digits == peer == (one.data / "node.id").read_text().strip()
        assert HeldCertificate(one.data).pem is not None and readiness(one) == 200
    one.stop()
    (one.data / "tls/own.key").unlink()
    assert "tls/own.key" in one.printed(*one.node_words(), code=9)
    one.node(STREW_JOIN_TOKEN=tracker.token("join"))
    push(tracker, 1, one)


@pytest.mark.guard("invariant 15")
def test_a_tracker_that_has_lost_a_secret_names_it_and_does_not_start(
    computers: list[Computer],
) -> None:
    tracker, *_ = computers
    start_fleet(tracker)
    tracker.stop()
    for name in ("authority.key", "publisher.key"):
        (tracker.data / name).rename(tracker.data / "aside")
        assert f"has lost '{tracker.data / name}'" in tracker.admin("serve", code=9)
        (tracker.data / "aside").rename(tracker.data / name)
    tracker.serve()
    (tracker.data / "authority.key").unlink()
    tracker.lines.clear()
    time.sleep(2)
    assert tracker.said("has lost"), "it tells while the file can still be restored"
