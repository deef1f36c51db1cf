"""What the users of a fleet are told when something is refused, lost or left open."""

from __future__ import annotations

import shutil
import ssl
import time
import urllib.request

import pytest

from strew.agent.fleet.saved_names import NAMES_FILE
from tests.end_to_end.access.hosts import get, joined, serving
from tests.support.processes import until
from tests.support.virtual_hosts import FIRST, Host, started, with_key
from tests.virtual.world import World

pytestmark = pytest.mark.virtual


def failed_checks(host: Host) -> str:
    done = host.run("doctor")
    assert done.code == 1, done.out
    return str([finding for finding in done.final["findings"] if finding["level"] == "failed"])


@pytest.mark.slow
def test_a_script_that_still_has_the_fleet_key_downloads_with_its_token(virtual: World) -> None:
    tracker = serving(virtual)
    joined(tracker, "node")
    assert tracker.push(1).code == 0
    reader = with_key(virtual, "reader", STREW_TOKEN=tracker.token("read", "--scope=*"))
    done = reader.run("get", "secret-app:1")
    assert done.code == 0, done.out


def test_a_mistyped_join_token_is_named(virtual: World) -> None:
    mistyped = serving(virtual).token("join")[:-1] + "_"
    done = Host(virtual, "new", STREW_JOIN_TOKEN=mistyped).run("node", f"--join={FIRST}")
    assert done.code == 6 and "mistyped" in done.out


@pytest.mark.slow
def test_only_a_node_that_has_joined_starts_without_its_token_file(virtual: World) -> None:
    tracker, host = serving(virtual), Host(virtual, "a")
    file = host.home / "join.token"
    flag = "--join-token=./join.token"
    assert "does not exist" in host.run("node", f"--join={FIRST}", flag).out
    file.write_text(tracker.token("join"))
    host.join(flag).stop()
    file.unlink()
    host.start()
    time.sleep(5)
    assert tracker.push(1).code == 0 and host.has(1)


@pytest.mark.slow
def test_those_who_were_shut_out_are_told_so(virtual: World) -> None:
    tracker = serving(virtual)
    host, token = joined(tracker, "a"), tracker.token("publish")
    builder = Host(virtual, "builder", STREW_TOKEN=token)
    assert builder.push(1).code == 0
    tracker.result("token", "revoke", token[:16])
    tracker.result("evict", "10.1.0.2")
    time.sleep(3)
    refused = builder.push(2)
    assert refused.code == 6 and "revoked" in refused.out, refused.out
    assert "evicted" in failed_checks(host)


@pytest.mark.slow
def test_an_eviction_names_earlier_installations(virtual: World) -> None:
    tracker = serving(virtual)
    host = joined(tracker, "a")
    joined(tracker, "b")
    earlier = (host.data / "node.id").read_text().strip()
    host.stop()
    shutil.rmtree(host.data)
    host.env["STREW_JOIN_TOKEN"] = tracker.token("join")
    host.start()
    time.sleep(5)
    assert tracker.result("evict", "10.1.0.2")["earlier"] == [earlier]
    assert tracker.result("evict", "--off", earlier)["earlier"] == []


@pytest.mark.slow
def test_a_copied_data_folder_gets_the_right_advice(virtual: World) -> None:
    host, clone = joined(serving(virtual), "a"), Host(virtual, "clone")
    host.stop()
    shutil.copytree(host.data, clone.data)
    host.start()
    time.sleep(2)
    clone.join()
    log = clone.service.stderr.lines
    [line, *_] = until(lambda: [x for x in log if "access denied" in x], "the warning", 120)
    assert "folder of its own" in line and "folder of its own" in failed_checks(clone)


@pytest.mark.slow
def test_plain_payload_is_shown(virtual: World) -> None:
    tracker = with_key(virtual, "tracker").start("serve")
    plain = with_key(virtual, "a").join("--plain-payload")
    with_key(virtual, "b").join()
    time.sleep(5)
    found = plain.run("doctor").out
    assert "plain-payload" in found and "traffic is encrypted" not in found
    status = tracker.spawn("status")
    assert status.wait(60) == 0
    [line] = [line for line in status.stdout.read().splitlines() if "in clear" in line]
    assert "1 machine" in line and "plain-payload" in line


def test_the_names_in_a_certificate_are_accepted_as_hosts(virtual: World) -> None:
    serving(virtual)
    context = ssl.create_default_context(cadata=get("/api/v1/authority")[1])
    for name in ("node.strew.internal", "tracker.strew.internal"):
        request = urllib.request.Request(f"https://{FIRST}/healthz", headers={"Host": name})
        with urllib.request.urlopen(request, timeout=10, context=context) as answer:
            assert answer.status == 200


@pytest.mark.slow
@pytest.mark.guard("Secrets stay private")
def test_a_push_at_the_tracker_is_credited_to_it_and_hooks_get_no_join_token(
    virtual: World,
) -> None:
    tracker = serving(virtual)
    seen = tracker.home / "environment"
    joined(tracker, "a", f"--run=env > {seen}")
    assert tracker.push(1).code == 0
    until(lambda: seen.exists() and "STREW_TAG" in seen.read_text(), "the hook", 10)
    assert "STREW_JOIN_TOKEN" not in seen.read_text()
    [change] = tracker.result("show", "secret-app", "--history")["changes"]
    assert (change["token"], change["token_name"]) == ("", "tracker")


@pytest.mark.slow
@pytest.mark.guard("An eviction revokes a certificate")
def test_an_evicted_node_that_restarts_at_once_is_not_listed_again(virtual: World) -> None:
    tracker, one, gone = started(virtual, "serve")
    peer = (gone.data / "node.id").read_text().strip()
    tracker.result("lock")
    time.sleep(6)
    gone.stop()
    tracker.result("evict", peer)
    gone.start()  # its key for UDP is still accepted
    time.sleep(60)
    for host in (tracker, one):
        assert peer not in str(host.result("status", f"--at={host.machine.host}:7300"))


@pytest.mark.slow
@pytest.mark.guard("Signed versions")
def test_a_version_from_the_future_ends_with_the_trust_in_its_key(virtual: World) -> None:
    tracker, one, ahead = started(virtual, "serve")
    ahead.machine.epoch_s += 86_400
    assert ahead.push(1, f"--at={ahead.machine.host}:7300").code == 0 and one.has(1)
    ahead.stop()
    tracker.result("lock", "--force")
    time.sleep(5)
    one.stop()
    one.start()
    time.sleep(5)
    assert tracker.push(2).code == 0
    assert (one.home / "in/secret-file").read_bytes() == (tracker.home / "secret-file").read_bytes()


@pytest.mark.slow
@pytest.mark.guard("No replay")
def test_a_node_refuses_older_versions_and_says_so(virtual: World) -> None:
    tracker, one = with_key(virtual, "tracker").start("serve"), with_key(virtual, "a").join()
    time.sleep(5)
    assert tracker.push(1).code == 0
    tracker.stop()
    backup = shutil.copytree(tracker.data, tracker.home / "backup")
    tracker.start()
    time.sleep(5)
    assert tracker.push(2).code == 0
    time.sleep(5)
    for host in (one, tracker):
        host.stop()
    (one.data / NAMES_FILE).unlink()
    tracker.data = backup
    tracker.start("serve")
    log = one.start().service.stderr.lines
    time.sleep(30)
    assert one.has(2) and any("has a later date" in line for line in log), log
    one.stop()
    (one.home / "in/secret-file").unlink()  # as the hint says
    one.start()
    until(lambda: one.has(1), "the older version", 60)
