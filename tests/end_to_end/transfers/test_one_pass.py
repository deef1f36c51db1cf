"""A large file travels while `strew push` still hashes it."""

import random
import time

import pytest

from strew.store.ingest.cutting import Cutting
from strew.store.system.reserve import RESERVE_BYTES
from tests.end_to_end.access.enrolling import TRACKER, Computer
from tests.virtual.disks import used_bytes

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

SIZE, RATE, HASHING_S = 6_000_000, 5e5, 6.0
DATA = random.Random(1).randbytes(SIZE)


class Pushing:
    """A laptop with a large file, a tracker and two nodes, all on slow links."""

    def __init__(self, world):
        computers = [Computer(world, f"m{number}", number) for number in range(1, 5)]
        self.tracker, self.laptop, *self.nodes = computers
        self.hashing_s = HASHING_S
        self.tracker.serve()
        token = self.tracker.token("join", "--uses=2")
        for node in self.nodes:
            node.node(STREW_JOIN_TOKEN=token)
        for computer in computers:
            computer.machine.up.bytes_per_s = RATE
        self.laptop.env |= {"STREW_AT": TRACKER, "STREW_TOKEN": self.tracker.token("publish")}
        self.file = self.laptop.home / "big"
        self.file.write_bytes(DATA)

    def push(self, name="app:1"):
        began_s = time.monotonic()
        done = self.laptop.run("push", self.file.name, name, "--wait")
        said = done.out + done.err
        assert done.code == 0 and "warning" not in said and "Traceback" not in said
        for node in self.nodes:
            assert (node.into / self.file.name).read_bytes() == self.file.read_bytes()
        return done.final | {"took_s": time.monotonic() - began_s}

    def copies(self):
        """On the tracker and each node."""
        machines = (it.machine for it in (self.tracker, *self.nodes))
        return [round((used_bytes(machine) - RESERVE_BYTES) / SIZE - 0.1) for machine in machines]


@pytest.fixture
def fleet(virtual, monkeypatch):
    def slowly(cutting, found):
        """All chunks are found at once, but the reading ends late."""
        report(cutting, found)
        if found.ends[-1] >= SIZE and cutting not in slowed:
            slowed.add(cutting)
            time.sleep(fleet.hashing_s)

    report, slowed, fleet = Cutting._report, set(), Pushing(virtual)
    for name in ("growth.LARGE_BYTES", "growth.SLOW_BYTES", "notice.LARGE_BYTES"):
        monkeypatch.setattr(f"strew.client.push.{name}", SIZE)
    monkeypatch.setattr(Cutting, "_report", slowly)
    yield fleet
    assert not any(it.said("Traceback") for it in (fleet.tracker, fleet.laptop, *fleet.nodes))


@pytest.mark.story
def test_hashing_costs_no_time_and_later_pushes_reuse_the_file(fleet):
    first = fleet.push()
    assert 1 < first["took_s"] * RATE / SIZE < 1.2 and first["new_bytes"] == SIZE
    assert fleet.copies() == [1, 1, 1] and 0.99 < first["origin_sent_ratio"] < 1.1
    fleet.file = fleet.file.rename(fleet.file.with_name("renamed"))
    assert fleet.push("other:1")["new_bytes"] == 0
    fleet.file = fleet.file.with_name("next")
    fleet.file.write_bytes(DATA + b"more")
    assert fleet.push("app:2")["new_bytes"] < SIZE / 20


def test_all_arrives_long_before_the_hashing_ends(fleet):
    fleet.hashing_s = 60.0
    assert fleet.push()["took_s"] < 63.0


@pytest.mark.parametrize("pause_s", [0, 60])
def test_a_push_that_was_killed_goes_on_with_what_has_arrived(fleet, pause_s):
    pushing = fleet.laptop.spawn("push", "big", "app:1")
    time.sleep(HASHING_S - 1)
    pushing.kill()
    time.sleep(pause_s)
    fleet.file.write_bytes(b"edited" + DATA[6:])
    assert fleet.push()["took_s"] < HASHING_S + 0.8 * SIZE / RATE
    assert fleet.copies() == [1, 1, 1]


def test_the_part_of_a_killed_push_goes_when_another_version_is_there(fleet):
    pushing = fleet.laptop.spawn("push", "big", "app:1")
    time.sleep(HASHING_S - 1)
    pushing.kill()
    time.sleep(60)
    fleet.file.write_bytes(random.Random(2).randbytes(SIZE))
    fleet.push()
    fleet.file.write_bytes(random.Random(3).randbytes(SIZE))
    assert fleet.push("app:2")["took_s"] < 1.2 * SIZE / RATE


@pytest.mark.guard("false success")
def test_a_file_that_is_cut_off_meanwhile_leaves_only_what_has_arrived(fleet):
    pushing = fleet.laptop.spawn("push", "big", "app:1")
    time.sleep(3)
    assert fleet.copies() == [1, 1, 1]
    fleet.file.write_bytes(b"short")
    assert pushing.wait(60) and fleet.laptop.said("changed")
    time.sleep(50)
    assert fleet.copies() == [0, 0, 0] and fleet.file.read_bytes() == b"short"
    assert all(path.name.startswith(".") for node in fleet.nodes for path in node.into.iterdir())
