"""An administrator sees who can get in, and what an eviction ends."""

from __future__ import annotations

import json
import time
from typing import Any

import pytest

from strew.security.certificates.holders import CertificateHolders, Holder
from strew.security.issuers import eviction
from tests.end_to_end.access.hosts import get, joined, serving
from tests.support.virtual_hosts import FIRST, Host
from tests.virtual.world import World

pytestmark = [pytest.mark.slow, pytest.mark.virtual]


def machines(tracker: Host) -> dict[str, dict[str, Any]]:
    return {machine["name"]: machine for machine in tracker.result("access")["machines"]}


def token_names(tracker: Host) -> set[str]:
    return {token["name"] for token in tracker.result("access")["tokens"]} - {""}


def instance(tracker: Host, name: str, token: str) -> Host:
    return Host(tracker.world, name, STREW_JOIN_TOKEN=token).join()


@pytest.mark.guard("An eviction revokes a certificate")
def test_a_forgotten_machine_is_listed_with_its_token_until_it_is_evicted(virtual: World) -> None:
    tracker = serving(virtual)
    alice = tracker.token("admin", "--name=alice")
    once = tracker.token("join", "--name=rack7", f"--token={alice}")
    retired, _ = instance(tracker, "web3", once), joined(tracker, "web4", "--zone=eu")
    time.sleep(5)
    retired.stop()
    time.sleep(5)
    tracker.result("forget", "web3")
    listed = machines(tracker)
    assert {name: (each["tracker"], each["connected"]) for name, each in listed.items()} == {
        "tracker": (True, True),
        "web3": (False, False),
        "web4": (False, True),
    }
    assert (listed["web4"]["zone"], listed["web4"]["token_maker"]) == ("eu", "admin.token")
    [key] = tracker.result("access")["keys"]
    assert key["is_own"] and key["names"] == "*"

    for machine in virtual.network.machines.values():
        machine.skip(9 * 86_400.0)
    time.sleep(10)
    tracker.token("read")  # the records of ended tokens are dropped now
    assert once[:16] not in str(tracker.result("token", "ls"))
    [row] = [line.split() for line in tracker.printed("access").splitlines() if "web3" in line]
    assert row[2] == retired.machine.host and row[-5:] == ["00h", "ago", "never", "rack7", "alice"]
    assert tracker.result("evict", "web3")["machines"] == [listed["web3"]["id"]]
    assert set(machines(tracker)) == {"tracker", "web4"}

    mistyped = ("evict", "--off", "0123456789abcdef" * 2)
    assert "no machine has enrolled" in tracker.printed(*mistyped, code=3)
    tracker.result(*mistyped, "--force")
    tracker.result("evict", "--off", listed["web3"]["id"])  # a script may repeat an eviction
    assert tracker.run("token", "new", "--role=publish", "--scope=").code == 2


@pytest.mark.guard("An eviction revokes a certificate")
def test_an_eviction_first_names_the_tokens_that_end_with_it(virtual: World) -> None:
    tracker = serving(virtual)
    laptop, stolen = (tracker.token("admin", f"--name={name}") for name in ("laptop", "stolen"))
    tracker.token("publish", "--name=ci", f"--token={laptop}")
    image = tracker.token("join", "--name=image", "--uses=9", f"--token={laptop}")
    thief = tracker.token("read", "--name=thief", f"--token={stolen}")
    for name in ("web1", "web2"):
        instance(tracker, name, image)
    before = tracker.result("access")["tokens"]
    text = tracker.printed("evict", "laptop", "--dry-run")
    assert "publish token ci (" in text and "join token image (" in text
    assert "join token image (" in tracker.printed("evict", "web1", "--dry-run")
    assert tracker.result("access")["tokens"] == before and len(machines(tracker)) == 3

    assert tracker.result("evict", "laptop", "--alone")["revoked"] == [laptop[:16]]
    evicted = tracker.run("evict", "stolen")
    assert [event["name"] for event in evicted.events if event["type"] == "ends"] == ["thief"]
    assert evicted.final["revoked"] == [stolen[:16], thief[:16]]
    assert "could come back" in tracker.printed("evict", "web1", "--alone")
    assert token_names(tracker) == {"ci", "image"}
    first, second, *_ = tracker.printed("evict", "web2").splitlines()
    assert first.startswith("join token image (") and second.startswith("web2 is evicted")
    assert token_names(tracker) == {"ci"}

    authority = get("/api/v1/authority")[1]
    for token in (thief, f"{thief[:17]}{'A' * 43}"):
        assert get("/api/v1/nodes", token, authority)[0] == 401
    *_, right, wrong = map(json.loads, (tracker.data / "audit.log").read_text().splitlines())
    assert (right["token"], right["token_name"]) == (thief[:16], "thief") and "token" not in wrong


@pytest.mark.guard("An eviction revokes a certificate")
def test_one_command_evicts_all_that_a_leaked_join_token_has_let_in(
    virtual: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(eviction, "EVICTED_AT_ONCE", 2)
    tracker = serving(virtual)
    leaked = tracker.token("join", "--name=leaked", "--uses=9")
    intruder, own = instance(tracker, "intruder", leaked), joined(tracker, "own")
    tracker.stop()
    holders = CertificateHolders(tracker.data)
    for number in range(4):  # they have enrolled, and never run
        holders.claim(Holder(f"{number:032x}", b"key", "", 0, leaked[:16], name=f"n{number}"))
    tracker.start()
    time.sleep(35)
    refused = tracker.run("evict", "leaked")
    assert refused.code == 9 and len(machines(tracker)) == 7
    named = {event["name"] for event in refused.events if event["type"] == "ends"}
    assert named == {"intruder", "n0", "n1", "n2", "n3"}
    done = tracker.result("evict", "leaked", "--force")
    assert len(done["machines"]) == 5 and done["revoked"] == [leaked[:16]]
    assert set(machines(tracker)) == {"tracker", "own"}
    assert tracker.push(1).code == 0 and own.has(1) and not intruder.has(1)


def test_instances_of_an_image_come_and_go_without_warnings(virtual: World) -> None:
    tracker = serving(virtual)
    image = tracker.token("join", "--name=image", "--uses=9", "--ephemeral")
    reader, authority = tracker.token("read"), get("/api/v1/authority")[1]
    stays, leaves, dies, evicted = (instance(tracker, name, image) for name in "abcd")
    lasting = joined(tracker, "lasting")
    time.sleep(5)
    leaves.stop()
    lasting.stop()
    dies.service.kill()
    done = tracker.run("evict", "d")
    assert done.final["kept"] == [image[:16]] and "warning" not in done.out
    new = instance(tracker, "e", image)

    def away() -> list[str]:
        pushed = tracker.push(1)
        assert pushed.code == 0, pushed.out
        assert "\nstrew_tracker_nodes_away 1.0\n" in get("/metrics", reader, authority)[1]
        return [machine["name"] for machine in pushed.final["away"]]

    assert away() == ["lasting"] and stays.has(1) and new.has(1) and not evicted.has(1)
    time.sleep(30)  # an alert comes after two minutes
    assert dies.machine.host not in get("/api/v1/targets", reader, authority)[1]
    time.sleep(70)  # until its lease has ended
    assert dies.machine.host not in tracker.printed("status")
    assert machines(tracker)["c"]["ends_s"] and machines(tracker)["lasting"]["ends_s"] is None

    tracker.stop()
    new.stop()
    tracker.start()
    time.sleep(60)
    assert away() == ["lasting"]
    assert tracker.run("token", "new", "--role=read", "--ephemeral").code == 2


def test_an_evicted_tracker_is_said_to_keep_the_secrets(virtual: World) -> None:
    first = serving(virtual)
    second = Host(virtual, "second", STREW_JOIN_TOKEN=first.token("join", "--tracker"))
    second.start("serve", f"--join={FIRST}")
    time.sleep(5)
    assert machines(first)["second"]["tracker"]
    text = first.printed("evict", "second")
    assert "still has the authority" in text and "strew lock --new-authority" in text
    assert second.service.wait(10) == 6 and second.said("evicted from its fleet")
    assert "evicted" in second.printed("serve", f"--data={second.data}", code=6)


def test_a_tracker_that_was_off_at_its_eviction_says_so(virtual: World) -> None:
    first = serving(virtual)
    second = Host(virtual, "second", STREW_JOIN_TOKEN=first.token("join", "--tracker"))
    second.start("serve", f"--join={FIRST}")
    time.sleep(5)
    second.stop()
    first.result("evict", "second")
    second.start()
    time.sleep(10)
    assert second.said("this tracker was evicted from its fleet")
