"""A fleet is encrypted from its start, and one command locks it. Each process has a machine of its
own, as what a command may do depends on the data folders that it can read."""

from __future__ import annotations

import http.client
import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from strew.agent.trust.locking import Locking
from strew.agent.trust.protection import Protection
from strew.api.formats.values import StateReport, StateRequest
from strew.api.server import gate
from strew.protocol.records import Lock
from strew.security.fleet_state import STATE_FILE
from strew.security.key_files import publisher_key
from tests.end_to_end.access.locking import get
from tests.support.processes import until
from tests.support.virtual_hosts import CONTENT, FIRST, KEY, Host, started, with_key
from tests.virtual.network import Endpoint
from tests.virtual.world import World

pytestmark = pytest.mark.virtual


@pytest.fixture
def captured(virtual: World, monkeypatch: pytest.MonkeyPatch) -> bytearray:
    """All that TCP and UDP carry."""
    seen, receive, send = bytearray(), Endpoint._receive, virtual.network.send_datagram
    monkeypatch.setattr(Endpoint, "_receive", lambda e, data: (seen.extend(data), receive(e, data)))
    virtual.network.send_datagram = lambda e, data, to: (seen.extend(data), send(e, data, to))
    return seen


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
    status = laptop.result("status")
    assert (status["fleet_state"], status["nodes_in_clear"]) == ("encrypted", [])
    assert status["clients_in_clear"] == []
    assert len(captured) > 5 * 300_000
    secrets = [*(part for token in tokens for part in token.split(".")), KEY.viewer_token()]
    for text in (CONTENT.decode(), "secret-app", "secret-file", "/api/v1", *secrets):
        assert text.encode() not in captured, text


@pytest.mark.slow
@pytest.mark.guard("A new fleet encrypts")
@pytest.mark.parametrize("first", ["serve", "node"])
def test_a_fleet_whose_data_folders_have_no_state_encrypts_from_its_start(
    virtual: World, captured: bytearray, first: str
) -> None:
    hosts = with_key(virtual, "first"), with_key(virtual, "a"), with_key(virtual, "b")
    for host in hosts:
        host.with_only_an_id()
        host.join() if host is not hosts[0] else host.start(first)
    time.sleep(5)
    laptop = with_key(virtual, "laptop")
    assert laptop.push(1).code == 0
    until(lambda: hosts[1].has(1) and hosts[2].has(1), "the version")
    assert CONTENT not in captured and [host.state for host in hosts] == ["encrypted"] * 3
    assert laptop.result("status")["fleet_state"] == "encrypted"


def test_serve_says_what_is_open(virtual: World) -> None:
    host = Host(virtual, "tracker")
    serve = host.spawn("serve")
    [line] = until(lambda: [x for x in serve.stderr.lines if "not locked" in x], "the line", 10)
    assert "can publish" in line and "'strew lock'" in line


@pytest.mark.slow
def test_a_lock_lists_what_it_would_shut_out_and_refuses(virtual: World) -> None:
    tracker, one, _ = started(virtual, "serve")
    [finding] = [f for f in one.run("doctor").final["findings"] if f["check"] == "access"]
    assert finding["level"] == "warning" and "strew lock" in finding["remedy"]
    laptop = with_key(virtual, "laptop")
    assert laptop.push(1).code == 0 and get("/metrics", KEY.viewer_token())[0] == 200
    assert laptop.result("status")["clients_in_clear"] == ["Python-urllib at 10.0.0.250"]

    refused = tracker.run("lock")
    listed = {(e["host"], e["reason"][:9]) for e in refused.events if e["type"] == "shut-out"}
    assert refused.code == 9 and tracker.state == "encrypted"
    assert listed == {
        ("10.0.0.250", "sends req"),
        ("10.1.0.4", "publishes"),
        ("10.1.0.4", "has only "),
    }

    assert laptop.push(2, STREW_TOKEN=tracker.token("publish")).code == 0
    assert get("/metrics", tracker.token("read"), get("/api/v1/authority")[1])[0] == 200
    tried = tracker.result("lock", "--dry-run")
    assert (tried["state"], tried["shut_out"]) == ("encrypted", [])
    assert tracker.result("lock")["state"] == "locked"


@pytest.mark.slow
@pytest.mark.parametrize("is_ephemeral", [False, True])
def test_a_machine_that_is_gone_is_no_client_that_a_lock_would_shut_out(
    virtual: World, is_ephemeral: bool
) -> None:
    tracker = with_key(virtual, "first").start("serve")
    token = tracker.token("join", *["--ephemeral"] * is_ephemeral)
    gone = Host(virtual, "gone", STREW_JOIN_TOKEN=token).join()
    time.sleep(5)
    gone.stop()
    time.sleep(5)
    if not is_ephemeral:
        tracker.result("forget", "gone")
    assert tracker.result("lock", "--dry-run")["shut_out"] == []

    with_key(virtual, "laptop").result("ls")
    gone.result("ls", STREW_FLEET_KEY=KEY.text, STREW_JOIN_TOKEN="")
    listed = tracker.result("lock", "--dry-run")["shut_out"]
    assert {client["host"] for client in listed} == {"10.1.0.2", "10.1.0.3"}


def test_a_fleet_without_a_tracker_cannot_be_locked(virtual: World) -> None:
    first = with_key(virtual, "first").start("node")
    refused = first.run("lock", "--force")
    assert refused.code == 2 and "only a tracker" in refused.out and first.state == "encrypted"


@pytest.mark.slow
@pytest.mark.parametrize("pusher", ["operator", "token"])
def test_a_lock_fails_no_push(virtual: World, pusher: str) -> None:
    tracker, one, other = started(virtual, "serve")
    builder = with_key(virtual, "builder", STREW_TOKEN=tracker.token("publish"))
    host = tracker if pusher == "operator" else builder
    with ThreadPoolExecutor() as pool:
        pushed = pool.submit(host.push, 1, "--rate-up=250kB", size=2_000_000)
        time.sleep(3)
        assert not pushed.done() and tracker.result("lock")["state"] == "locked"
        assert pushed.result().code == 0, pushed.result().final
    assert one.has(1) and other.has(1)


@pytest.mark.slow
@pytest.mark.guard("The fleet key is not enough", "A machine cannot publish")
def test_in_a_locked_fleet_the_fleet_key_is_not_enough(virtual: World) -> None:
    tracker, one, away = started(virtual, "serve")
    publish, read = tracker.token("publish"), tracker.token("read", "--scope=*")
    away.stop()
    tracker.result("lock")
    until(lambda: one.state == "locked", "the node to hear of it", 5)
    for host in (tracker, one):
        host.stop()
        host.start()
    away.start()
    until(lambda: away.state == "locked", "the node that was off to hear of it", 10)
    time.sleep(5)
    assert tracker.push(1).code == 0 and one.has(1) and away.has(1)

    # a machine reads with its certificate, and cannot publish: neither there nor at itself
    one.result("get", "secret-app:1", "-o", "got/")
    for at in (FIRST, "10.1.0.2:7300"):
        assert "needs a token" in one.push(2, f"--at={at}").out
    itself = "--at=10.1.0.2:7300"
    assert "not trusted" in one.push(2, itself, STREW_TOKEN=one.token("publish", itself)).out
    stranger = with_key(virtual, "stranger")
    for done in (stranger.run("ls"), stranger.push(2), stranger.run("node", f"--join={FIRST}")):
        assert done.code == 6 and "locked" in done.out, done.out
    assert stranger.push(3, STREW_TOKEN=publish).code == 0 and one.has(3)
    assert stranger.result("ls", STREW_TOKEN=read)
    assert stranger.result("token", "ls", STREW_TOKEN=tracker.token("admin"))
    Host(virtual, "reader", STREW_TOKEN=read).result("get", "secret-app:3", "-o", "got/")

    authority = get("/api/v1/authority")[1]
    assert get("/healthz")[0] == get("/readyz")[0] == get("/metrics", read, authority)[0] == 200
    artifact = json.loads(get("/api/v1/names/secret-app/3", read, authority)[1])["artifact"]
    files = f"/files/{artifact}/?token={KEY.read_token(artifact)}"
    assert get("/metrics", read, authority, "10.1.0.2:7300")[0] == 200
    assert get("/metrics", read)[0] == get(files)[0] == 403
    for token in (KEY.viewer_token(), KEY.node_token(), KEY.publish_token()):
        assert get("/metrics", token, authority)[0] == get(files, token, authority)[0] == 403


@pytest.mark.slow
@pytest.mark.guard("A token pins its tracker")
def test_a_machine_cannot_answer_in_the_place_of_the_tracker(virtual: World) -> None:
    tracker, one, _ = started(virtual, "serve")
    reader = Host(virtual, "reader", STREW_TOKEN=tracker.token("read", "--scope=*"))
    tracker.result("lock")
    assert reader.run("get", "secret-app:1").code == 3
    tracker.stop()
    one.stop()
    one.take_first_address().start("node")
    refused = reader.run("get", "secret-app:1")
    assert refused.code == 6 and "a node at another address" in refused.out


@pytest.mark.slow
@pytest.mark.guard("A token pins its tracker")
def test_the_fleet_key_cannot_answer_a_command_with_a_token(virtual: World) -> None:
    tracker = with_key(virtual, "first").start("serve")
    laptop = with_key(virtual, "laptop", STREW_TOKEN=tracker.token("read", "--scope=*"))
    admin, other = tracker.token("admin"), with_key(virtual, "other")
    laptop.result("ls")
    tracker.result("lock", "--force")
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
@pytest.mark.guard("No downgrade")
def test_a_node_that_takes_no_signatures_gets_no_token(
    virtual: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    tracker, one, _ = started(virtual, "serve")
    laptop = Host(virtual, "laptop", STREW_TOKEN=tracker.token("admin"))
    monkeypatch.setattr(gate, "REPLAY_NONCE", "Other")
    refused = laptop.run("token", "ls", f"--at={one.machine.host}:7300")
    assert refused.code == 1 and "takes no signed requests" in refused.out


@pytest.mark.slow
@pytest.mark.story
def test_two_commands_and_one_on_each_machine_make_a_locked_fleet(virtual: World) -> None:
    tracker = Host(virtual, "tracker").start("serve", "--profile=strict")
    token = tracker.token("join", "--uses=2")
    one, other = (Host(virtual, name, STREW_JOIN_TOKEN=token).join() for name in ("a", "b"))
    until(lambda: one.state == other.state == "locked", "the nodes to hear of it", 5)
    assert tracker.push(1).code == 0 and one.has(1) and other.has(1)
    assert "needs a token" in one.push(2).out
    assert Path(tracker.data / STATE_FILE).read_text() == "locked\n"


@pytest.mark.slow
@pytest.mark.guard("Only the tracker locks")
@pytest.mark.parametrize("whose", ["member", "tracker"])
def test_the_fleet_key_neither_locks_nor_prevents_a_lock(
    virtual: World, monkeypatch: pytest.MonkeyPatch, whose: str
) -> None:
    tracker, one, member = started(virtual, "serve")
    key = publisher_key((member if whose == "member" else tracker).data).public
    with monkeypatch.context() as patch:

        async def publish_lock(self: Locking, _: StateRequest) -> StateReport:
            await self.publish(Lock(key.raw.hex()))
            return self.report()

        patch.setattr(Locking, "change", publish_lock)
        patch.setattr(Protection, "is_false_lock", lambda p, r: _is_false_elsewhere(p, r, member))
        member.result("lock", "--dry-run", f"--at={member.machine.host}:7300")
        time.sleep(5)
    assert tracker.state == one.state == "encrypted"
    member.stop()
    tracker.result("lock", "--force")
    until(lambda: one.state == "locked", "the node to hear of it", 5)
    assert publisher_key(tracker.data).public.text in (one.data / "trust.json").read_text()


def _is_false_elsewhere(
    protection: Protection, record: Any, forger: Host, check: Any = Protection.is_false_lock
) -> bool:
    return protection._folder != forger.data and check(protection, record)


@pytest.mark.slow
@pytest.mark.guard("Only the tracker locks")
def test_a_tracker_without_the_authority_cannot_lock(virtual: World) -> None:
    tracker = with_key(virtual, "first").start("serve")
    second = with_key(virtual, "second").start("serve", f"--join={FIRST}")
    time.sleep(5)
    for flags in ((), ("--dry-run",), ("--force",)):
        refused = second.run("lock", *flags, f"--at={second.machine.host}:7300")
        assert refused.code == 2 and "the first tracker" in refused.out, refused.out
    assert tracker.state == second.state == "encrypted"


@pytest.mark.slow
def test_a_lock_asks_the_nodes_of_another_tracker_what_they_lack(virtual: World) -> None:
    tracker = with_key(virtual, "first").start("serve")
    second = with_key(virtual, "second").start("serve", f"--join={FIRST}")
    with_key(virtual, "a").start("node", f"--join={second.machine.host}:7300")
    time.sleep(5)
    [listed] = tracker.result("lock", "--dry-run")["shut_out"]
    assert "has no certificate" in listed["reason"]


@pytest.mark.slow
@pytest.mark.guard("Only the tracker locks")
def test_a_node_that_trusts_the_tracker_for_some_names_follows_its_lock(virtual: World) -> None:
    tracker = with_key(virtual, "first").start("serve")
    one = with_key(virtual, "a").join(f"--trust={publisher_key(tracker.data).public.text}=other:*")
    gone = with_key(virtual, "b").join()
    time.sleep(5)
    tracker.result("lock")
    until(lambda: one.state == "locked", "the node to hear of it", 5)
    tracker.result("evict", gone.machine.host)
    until(lambda: any("evicted" in line for line in one.service.stderr.lines), "the eviction", 5)
    assert tracker.push(1).code != 0 and not (one.home / "in/secret-file").exists()


def test_a_lock_refuses_a_request_whose_body_comes_after_it(virtual: World) -> None:
    tracker = with_key(virtual, "first").start("serve")
    with closing(http.client.HTTPConnection(FIRST, timeout=10)) as connection:
        headers = {"Authorization": f"Bearer {KEY.publish_token()}", "Content-Length": "2"}
        connection.request("PUT", "/api/v1/names/app/1", b"{", headers)
        time.sleep(0.5)
        tracker.result("lock", "--force")
        connection.send(b"}")
        assert "is locked" in connection.getresponse().read().decode()
