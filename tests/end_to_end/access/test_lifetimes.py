"""Whatever expires in a fleet renews itself, or is announced in time. The clocks skip the quiet
days."""

from __future__ import annotations

import time

import pytest

from strew.api.formats.lifetimes import DAY_S
from strew.security.certificates.own import files_in
from strew.security.key_files import publisher_key
from tests.end_to_end.access.hosts import get
from tests.fleets.checkers.views_asking import Metrics
from tests.support.processes import until
from tests.support.virtual_hosts import FIRST, Host, with_key
from tests.virtual.world import World

pytestmark = [pytest.mark.slow, pytest.mark.virtual]


@pytest.fixture
def world(virtual: World) -> World:
    return virtual


def skip(world: World, days: float) -> None:
    """Let days pass, and then some seconds in which the processes notice it."""
    for machine in {id(machine): machine for machine in world.network.machines.values()}.values():
        machine.skip(days * DAY_S)
    time.sleep(20)


def text_of(host: Host, *words: str) -> str:
    done = host.run_plain(*words)
    assert done.code == 0, done.err
    return done.out


def findings(host: Host, check: str) -> list[tuple[str, str]]:
    done = host.run("doctor", f"--data={host.data}", f"--listen={host.machine.host}:7300")
    found = done.final["findings"]
    assert done.code == any(finding["level"] == "failed" for finding in found)
    return [(f["level"], f["detail"]) for f in found if f["check"] == check]


def scraped(first: Host, token: str) -> Metrics:
    status, text = get("/metrics", token, files_in(first.data).ca.read_text())
    assert status == 200, text
    return Metrics(text)


def test_signatures_renew_themselves_after_the_first_tracker_has_died(world: World) -> None:
    """No node installs anything or runs a hook for that. Another publisher's is announced."""
    first = with_key(world, "first").start("serve")
    second = with_key(world, "second")
    second.start("serve", f"--join={FIRST}", f"--sign-with={first.data / 'publisher.key'}")
    at = second.env["STREW_AT"] = f"{second.machine.host}:7300"
    node = with_key(world, "node")
    follow = (f"--join={FIRST},{at}", "--follow=secret-app:*", "--into=in")
    node.start("node", *follow, "--run=echo $STREW_TAG >> hooks")
    time.sleep(5)
    assert [first.push(tag, size=10).code for tag in (1, 2)] == [0, 0]
    first.result("key", "new", "own.key")
    first.result("push", "secret-file", "other:1", "--sign-with=own.key")
    time.sleep(10)
    installed = (node.home / "in/secret-file").stat()

    skip(world, 190)
    first.stop()
    skip(world, 170)
    status = second.result("status")
    [end] = [end for end in status["expiries"] if end["what"] == "signature"]
    assert end["name"] == "other:1" and 4 * DAY_S < end["left_s"] < 5 * DAY_S
    assert "the signature of other:1 expires in 4 days; push" in text_of(second, "status")
    skip(world, 200)

    assert (node.home / "hooks").read_text().split() == ["1", "2"]
    now = (node.home / "in/secret-file").stat()
    assert (now.st_ino, now.st_mtime_ns) == (installed.st_ino, installed.st_mtime_ns)
    new = with_key(world, "new", STREW_AT=at)
    new.machine.epoch_s = second.machine.epoch_s
    new.result("get", "secret-app:1", "-o", "old")
    assert new.run("get", "other:1", "-o", "other").code == 4
    new.start("node", *follow)
    until(lambda: new.has(2), "a new machine to install the newest version")


def test_tokens_and_their_uses_are_announced_and_a_scope_hides_their_names(world: World) -> None:
    first = Host(world, "first").start("serve")
    ci = first.token("publish", "--name=secret-ci")
    assert "secret-ci" not in text_of(first, "status"), "it is new"
    first.token("publish", "--name=job", "--for=1d")
    image = first.token("join", "--name=secret-image", "--uses=2", "--for=90d")
    everything, narrow = (first.token("read", f"--scope={scope}") for scope in ("*", "app:*"))
    for name in ("a", "b"):
        Host(world, name, STREW_JOIN_TOKEN=image).join()
    assert "token secret-image has had 2 of 2 uses" in text_of(first, "status")
    assert [level for level, _ in findings(first, "quota")] == ["warning"]
    assert scraped(first, everything).value("strew_quota_used_ratio", what="uses") == 1
    successor = first.token("join", "--name=secret-image", "--uses=2", "--for=90d")
    assert scraped(first, everything).fires("StrewQuotaNearlySpent")
    Host(world, "c", STREW_JOIN_TOKEN=successor).join()
    assert not scraped(first, everything).fires("StrewQuotaNearlySpent")
    skip(world, 23)

    said = text_of(first, "status")
    assert "token secret-ci expires in 6 days; make a new one" in said
    assert "job" not in said and "certificate" not in said
    assert findings(first, "lifetime") == [
        ("warning", f"{FIRST}: token secret-ci expires in 6 days")
    ]
    metrics = scraped(first, everything)
    assert 6 * DAY_S < metrics.value("strew_expiry_seconds", name=ci[:16]) < 7 * DAY_S
    assert metrics.value("strew_quota_used_ratio", what="tokens") == 0.004  # without admin.token
    assert metrics.value("strew_certificate_trouble") == 0
    own = scraped(first, narrow).samples("strew_expiry_seconds", what="token")
    assert [labels["name"] for labels, _ in own] == [narrow[:16]]
    authority = files_in(first.data).ca.read_text()
    for token in (everything, narrow):
        for path in ("/metrics", "/api/v1/state"):
            assert "secret-" not in get(path, token, authority)[1]

    successor = first.token("publish", "--name=secret-ci", "--for=90d")
    assert scraped(first, everything).fires("StrewEndsSoon"), "the job still has the old token"
    (first.home / "secret-file").write_text("1")
    first.result("push", "secret-file", "secret-app:1", f"--token={successor}")
    time.sleep(3)
    assert "token" not in text_of(first, "status")


def test_an_evicted_machine_says_why_it_cannot_take_part(world: World) -> None:
    first = Host(world, "first").start("serve")
    token = first.token("join", "--uses=3")
    evicted = Host(world, "evicted", STREW_JOIN_TOKEN=token).join()

    def ready(host: Host) -> tuple[int, str]:
        return get("/readyz", at=f"{host.machine.host}:7300")

    time.sleep(5)
    assert {ready(host) for host in (first, evicted)} == {(200, "ready\n")}
    first.result("evict", evicted.machine.host)
    time.sleep(40)
    assert ready(evicted) == (503, "no usable certificate\n")
    [(level, detail)] = findings(evicted, "ready")
    assert level == "failed" and "evicted" in detail


def test_a_tracker_with_a_full_disk_is_ready_and_announces_its_trouble(world: World) -> None:
    first = Host(world, "first").start("serve")
    read = first.token("read", "--scope=*")
    first.machine.disk.failing = 1.0
    skip(world, 5)
    assert get("/readyz") == (200, "ready\n")
    assert scraped(first, read).fires("StrewCertificateTrouble")
    assert "certificate trouble on 1 machine (first)" in text_of(first, "status")
    first.machine.disk.failing = 0.0
    until(lambda: not scraped(first, read).fires("StrewCertificateTrouble"), "no trouble", 600)


def test_a_hand_made_certificate_and_its_ca_are_announced(world: World) -> None:
    first, node = with_key(world, "first"), with_key(world, "node")
    first.result("key", "ca", "ca")
    skip(world, 3625)
    for host, name, days in ((first, "first", 20), (node, "node", 24)):
        flags = ("--ca=ca", f"--host={host.machine.host}", f"--for={days}d")
        first.result("key", "issue", name, *flags)
        files = {"CA": "ca/ca.pem", "CERT": f"{name}.pem", "KEY": f"{name}.key"}
        host.env |= {f"STREW_TLS_{key}": str(first.home / file) for key, file in files.items()}
    first.start("serve")
    node.join(f"--trust={publisher_key(first.data).public.text}")
    skip(world, 14)
    said = text_of(first, "status")
    assert "hand-made certificate on 2 machines (first, node): the first expires in 5 days" in said
    assert "the hand-made authority expires in 10 days" in said
    assert [level for level, _ in findings(first, "lifetime")] == ["warning", "ok"]

    first.result("evict", "node")
    time.sleep(10)
    assert [level for level, _ in findings(node, "ready")] == ["failed", "failed"]
    assert "evicted from its fleet" in "".join(node.service.stderr.lines)
    node.stop()
    words = ("node", f"--join={FIRST}", f"--data={node.data}", "--listen=0.0.0.0:7300")
    trust = f"--trust={publisher_key(first.data).public.text}"
    said = node.printed(*words, trust, "--follow=secret-app:*", "--into=in", code=6)
    assert "evicted from its fleet" in said
    time.sleep(40)
    assert first.result("status")["away_nodes"] == []
