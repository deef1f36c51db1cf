"""Machines install a version while the tracker still flushes its copy."""

import errno
import os
import random
import time

import pytest

from strew.store.target import shape
from tests.end_to_end.access.enrolling import TRACKER, Computer

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

DATA = random.Random(1).randbytes(300_000)
FLUSH_S, SOON_S = 10.0, 5.0


class SlowFlush:
    """A laptop, a node, and a tracker whose first flush is slow."""

    def __init__(self, world, monkeypatch):
        self.tracker, self.laptop, self.node = (Computer(world, f"m{n}", n) for n in (1, 2, 3))
        self.slow, self.fails = {self.tracker}, False
        flush = shape.flush

        def slowly(placement, manifest):
            for it in [it for it in self.slow if placement.root.startswith(str(it.machine.folder))]:
                self.slow.remove(it)
                time.sleep(FLUSH_S)
                if self.fails:
                    raise OSError(errno.EIO, os.strerror(errno.EIO))
            return flush(placement, manifest)

        monkeypatch.setattr(shape, "flush", slowly)
        monkeypatch.setattr("strew.client.push.notice.LARGE_BYTES", len(DATA))
        self.tracker.serve()
        self.laptop.env |= {"STREW_AT": TRACKER, "STREW_TOKEN": self.tracker.token("publish")}
        (self.laptop.home / "app").write_bytes(DATA)

    def push(self, **settings):
        """Start the node and a push, and give the node time."""
        self.node.node(STREW_JOIN_TOKEN=self.tracker.token("join"), **settings)
        pushing = self.laptop.spawn("push", "app", "app:1")
        time.sleep(SOON_S)
        return pushing

    def require_copy_at_tracker(self):
        self.node.service.kill()
        assert self.laptop.run("get", "app:1", "-o", "got").code == 0
        assert (self.laptop.home / "got").read_bytes() == DATA


@pytest.fixture
def fleet(virtual, monkeypatch):
    fleet = SlowFlush(virtual, monkeypatch)
    yield fleet
    assert not any(it.said("Traceback") for it in (fleet.tracker, fleet.laptop, fleet.node))


@pytest.mark.guard("false success")
@pytest.mark.parametrize(("layout", "path"), [("flat", "app"), ("releases", "app/current/app")])
def test_the_node_does_not_wait_for_the_flush_but_the_command_does(fleet, layout, path):
    began_s = time.monotonic()
    pushing = fleet.push(STREW_LAYOUT=layout)
    assert (fleet.node.into / path).read_bytes() == DATA
    assert pushing.wait(2 * FLUSH_S) == 0 and time.monotonic() - began_s > FLUSH_S
    assert not fleet.laptop.said("warning")
    fleet.require_copy_at_tracker()


def test_there_is_no_name_while_no_disk_has_the_files(fleet):
    fleet.slow.add(fleet.node)
    pushing = fleet.push()
    assert fleet.laptop.run("show", "app:1").code == 3
    assert pushing.wait(2 * FLUSH_S) == 0


def test_a_flush_that_fails_after_the_name_is_repeated(fleet):
    fleet.fails = True
    assert fleet.push().wait(2 * FLUSH_S) == 0
    assert fleet.laptop.said("app:1 is published, but origin")
    fleet.require_copy_at_tracker()


@pytest.mark.parametrize("is_publisher_there", [True, False])
def test_a_tracker_that_dies_after_the_name_completes_its_copy(fleet, is_publisher_there):
    pushing = fleet.push()
    if not is_publisher_there:
        pushing.kill()
    fleet.tracker.service.kill()
    fleet.tracker.serve()
    if is_publisher_there:
        assert pushing.wait(60) == 0
    time.sleep(40)
    fleet.require_copy_at_tracker()
