"""`strew push --wait --deadline` outlasts a link that is away, wherever that link is, and any
push the restart of its tracker."""

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.processes import until
from tests.support.virtual_hosts import FIRST, Host, with_key
from tests.virtual.machines import Site

pytestmark = pytest.mark.virtual


@pytest.mark.slow
@pytest.mark.parametrize("away", ["publisher", "publisher at first", "node", "node behind NAT"])
def test_a_push_goes_on_when_the_link_is_back(virtual, away):
    def connect(is_on):
        hosts[away.split()[0]].machine.is_on = is_on
        virtual.network.changed()

    with_key(virtual, "first").start("serve")
    hosts = {"node": with_key(virtual, "node"), "publisher": with_key(virtual, "publisher")}
    if "NAT" in away:  # its router stays, and refuses connections
        hosts["node"].machine.site = Site("office", nat=with_key(virtual, "router").machine.host)
    hosts["node"].join()
    threading.Timer(0.0 if "first" in away else 5.0, connect, [False]).start()
    threading.Timer(75.0, connect, [True]).start()
    done = hosts["publisher"].push(1, "--rate=200K", "--expect=1", "--deadline=3m", size=2_000_000)
    assert done.code == 0, done.out
    assert hosts["node"].has(1)
    assert done.out.count("trying again until the deadline") == ("publisher" in away)


@pytest.mark.slow
@pytest.mark.parametrize("source", ["file", "oci://registry.test/app:1"])
@pytest.mark.parametrize("at", [FIRST, f"10.1.0.99:7300,{FIRST}"])
def test_each_kind_of_push_waits_for_its_first_answer(virtual, source, at):
    publisher = with_key(virtual, "first")
    (publisher.home / "file").write_text("content")
    words = ("push", source, "app:1", "--wait", f"--at={at}")
    assert publisher.run(*words).code == 5
    done = publisher.run(*words, "--deadline=90s")
    assert (done.code, done.out.count("trying again until the deadline")) == (10, 1)


@pytest.mark.slow
@pytest.mark.story
def test_a_push_finds_the_tracker_that_returns(virtual):
    first, publisher = with_key(virtual, "first"), with_key(virtual, "publisher")
    threading.Timer(60.0, first.start, ["serve"]).start()
    assert publisher.push(1, "--deadline=100s", f"--at=10.1.0.99:7300,{FIRST}").code == 0


@pytest.mark.slow
@pytest.mark.parametrize("layout", ["flat", "releases"])
@pytest.mark.parametrize("has_deadline", [True, False])
@pytest.mark.parametrize("hook_code", [0, 1])
def test_a_link_may_go_while_the_hook_runs(virtual, layout, has_deadline, hook_code):
    def cut_during_the_hook():
        until(lambda: list(node.home.glob("in/**/secret-file")), "the download")
        for is_on, after_s in ((False, 3.0), (True, 80.0)):
            time.sleep(after_s)
            node.machine.is_on = is_on
            virtual.network.changed()

    first = with_key(virtual, "first").start("serve")
    virtual.programs["hook"] = lambda _: time.sleep(10) or hook_code
    node = with_key(virtual, "node").join(f"--layout={layout}", "--run=hook")
    time.sleep(5)
    threading.Thread(target=cut_during_the_hook).start()
    began_s = time.monotonic()
    done = first.push(1, "--expect=1", *["--deadline=3m"] * has_deadline)
    assert done.code == (0 if has_deadline and not hook_code else 8), done.final
    assert (time.monotonic() - began_s > 80) == has_deadline


@pytest.mark.slow
def test_no_push_fails_while_the_only_tracker_restarts(virtual):
    """Each upload takes 2 s. The tracker stops 4 s after the first has begun, for 12 s."""

    def push(number, after_s):
        time.sleep(after_s)
        (builder.home / f"file-{number}").write_bytes(random.Random(number).randbytes(100_000))
        flags = ["--rate-up=50kB", "--pack=never", *["--wait"] * (number % 2)]
        return builder.run("push", f"file-{number}", f"secret-app:{number}", *flags)

    tracker = Host(virtual, "tracker").start("serve")
    Host(virtual, "node", STREW_JOIN_TOKEN=tracker.token("join")).join()
    builder = Host(virtual, "builder", STREW_TOKEN=tracker.token("publish"))
    moments_s = (0, 1.5, 2, 2.5, 3, 3.9, 3.99, 4, 4.01, 5, 10, 15.9, 16.01, 17)
    with ThreadPoolExecutor(len(moments_s)) as pool:
        pushes = [pool.submit(push, *each) for each in enumerate(moments_s)]
        time.sleep(4)
        tracker.stop()
        time.sleep(12)
        tracker.start()
        ended = [each.result() for each in pushes]
    assert [done.final for done in ended if done.code] == []
    assert "trying again for 60 s" in ended[4].out and "trying again for 20 s" in ended[9].out
    assert len(builder.result("ls")["names"]) == len(moments_s)


@pytest.mark.parametrize("command", ["push file", "activate", "rollback", "rm", "forget"])
def test_a_command_that_changes_something_waits_only_for_the_time_of_a_restart(virtual, command):
    host = with_key(virtual, "first")
    (host.home / "file").write_text("content")
    for at, waits_s in ((FIRST, 20), ("127.0.0.1:7399", 0)):
        began_s = time.monotonic()
        done = host.run(*command.split(), "app:1", f"--at={at}")
        assert (done.code, done.out.count("trying again for 20 s")) == (5, bool(waits_s))
        assert waits_s <= time.monotonic() - began_s < waits_s + 2
