"""`strew push --wait --deadline` outlasts a link that is away, wherever that link is."""

import threading
import time

import pytest

from tests.cli.processes import until
from tests.test_locking import FIRST, with_key
from tests.virtual.machines import Site

pytestmark = pytest.mark.virtual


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


@pytest.mark.parametrize("source", ["file", "oci://registry.test/app:1"])
@pytest.mark.parametrize("at", [FIRST, f"10.1.0.99:7300,{FIRST}"])
def test_each_kind_of_push_waits_for_its_first_answer(virtual, source, at):
    publisher = with_key(virtual, "first")
    (publisher.home / "file").write_text("content")
    words = ("push", source, "app:1", "--wait", f"--at={at}")
    assert publisher.run(*words).code == 5
    done = publisher.run(*words, "--deadline=90s")
    assert (done.code, done.out.count("trying again until the deadline")) == (10, 1)


def test_a_push_finds_the_tracker_that_returns(virtual):
    first, publisher = with_key(virtual, "first"), with_key(virtual, "publisher")
    threading.Timer(60.0, first.start, ["serve"]).start()
    assert publisher.push(1, "--deadline=100s", f"--at=10.1.0.99:7300,{FIRST}").code == 0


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
