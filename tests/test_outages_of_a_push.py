"""`strew push --wait --deadline` outlasts a link that is away, wherever that link is."""

import threading

import pytest

from tests.test_locking import with_key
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
