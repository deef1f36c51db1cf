"""What is not in effect is logged once, and `strew doctor` shows it until it is mended."""

import asyncio
import errno
import time
from types import SimpleNamespace

import msgspec
import pytest
from msgspec.structs import replace

from strew.agent.fallbacks import NO_SENDER, SUBJECTS_MAX, Fallbacks
from strew.agent.links.watch import NO_BBR, ONE_SITE
from strew.agent.rates import UNLIMITED_SOURCE
from strew.security.access.reading import Limit
from tests.agent.gossiping_fleet import content, member, publish, until, write
from tests.mirrors.urls import MIRROR, read
from tests.mirrors.web_server import Source
from tests.packing.contents import version
from tests.support import processes
from tests.support.machines import Fleet
from tests.support.trees import make_file
from tests.support.virtual_hosts import Host, with_key
from tests.virtual import sockets

pytestmark = pytest.mark.virtual


def test_a_fallback_is_logged_once_for_each_subject(monkeypatch):
    lines, fallbacks = [], Fallbacks()
    log = SimpleNamespace(warning=lambda event, name, remedy: lines.append(name))
    monkeypatch.setattr("strew.agent.fallbacks._log", log)
    for name in "abab":
        fallbacks.begin(NO_SENDER, name)
    assert lines == ["a", "b"]
    fallbacks.end(NO_SENDER, "a")
    assert [each.cause for each in fallbacks] == [f"b: {NO_SENDER.cause}"]
    for number in range(1000):
        fallbacks.begin(NO_SENDER, f"file{number}")
    assert next(iter(fallbacks)).cause.count("file") == SUBJECTS_MAX


async def after_a_push(folder, zones, **settings):
    """The fallbacks of a node with these settings, and those that remain without its limit."""
    into = write(folder / "into/other", b"").parent
    async with (
        member(folder / "origin", zone=zones[0]) as origin,
        member(folder / "node", origin, into=into, zone=zones[1], **settings) as node,
    ):
        publish(origin, write(folder / "app", b"one"), "app:1")
        await until(lambda: content(into / "app") == b"one")
        await asyncio.sleep(3.0)
        found = list(node.fallbacks)
        node.rates.apply(replace(node.settings, site_rate_bytes_per_s=None))
        await asyncio.sleep(3.0)
        return found, list(node.fallbacks)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("zones", "expected"),
    [
        (("", ""), [ONE_SITE]),
        (("dc", "office"), [ONE_SITE]),
        (("dc/all", "DC/all"), []),
        (("dc/all", "office/all"), []),
    ],
)
async def test_a_site_rate_that_limits_nothing_is_named(tmp_path, zones, expected):
    assert await after_a_push(tmp_path, zones, site_rate_bytes_per_s=10**6) == (expected, [])


@pytest.mark.slow
def test_doctor_names_a_refused_bbr_and_a_source_without_the_limit(tmp_path, monkeypatch):
    set_option = sockets.Socket.setsockopt

    def without_bbr(sock, level, name, value):
        if value == b"bbr":
            raise OSError(errno.ENOENT, "No such file or directory")
        set_option(sock, level, name, value)

    monkeypatch.setattr(sockets.Socket, "setsockopt", without_bbr)
    with Fleet(tmp_path, empty=True) as fleet, Source({"/file": b"one"}) as source:
        tracker = fleet.tracker("tracker", "--zone", "dc/all")
        flags = (*MIRROR, "--zone", "office/all", "--site-rate", "1M")
        node = fleet.member("node", *flags, by=[tracker.at], follow="app:*")
        fleet.publish(make_file(tmp_path / "app", 1000), "app:1", tracker)
        assert read(node, source.url("/file")) == b"one"
        processes.until(lambda: NO_BBR.cause in node.running.errors, "the warning", 30.0)
        findings = fleet.call("doctor", "--at", node.at).final["findings"]
        for fallback in (NO_BBR, UNLIMITED_SOURCE):
            [found] = [each for each in findings if each["check"] == fallback.check]
            assert (found["level"], found["detail"]) == ("warning", f"{node.at}: {fallback.cause}")
            assert node.running.errors.count(fallback.cause) == 1


@pytest.mark.slow
@pytest.mark.parametrize("has_key", [True, False], ids=["from peers", "over HTTP"])
def test_get_says_when_the_fleet_no_longer_has_its_base(virtual, has_key):
    def push(number):
        (first.home / "app").write_bytes(version(number))
        first.result("push", "app", f"app:{number}")

    def warns(number):
        done = laptop.run("get", f"app:{number}", "--pack=always", STREW_ZONE="home/all")
        assert (laptop.home / "app").read_bytes() == version(number)
        return NO_SENDER.cause in done.out

    first = with_key(virtual, "first").start("serve", "--zone=dc/all")
    token = first.token("read", "--scope=app:*", f"--data={first.data}")
    laptop = with_key(virtual, "laptop") if has_key else Host(virtual, "laptop", STREW_TOKEN=token)
    for number in (1, 2):
        push(number)
        assert not warns(number)
    push(3)
    first.result("rm", "app:2")
    time.sleep(150)
    assert warns(3)


@pytest.mark.guard("security hole")
def test_a_limited_token_learns_no_file_name_from_fallbacks():
    fallbacks = Fallbacks()
    fallbacks.begin(NO_SENDER, "secret.bin")
    body = msgspec.json.encode({"fallbacks": list(fallbacks)})
    assert Limit((("app:*",),), list).cut_body("node", body) == b'{"fallbacks":[]}'
