"""Two whole trackers without a database give the same rows, and one that is cut off steps back."""

import signal
import sys
import time
from functools import partial

import pytest

from strew.api.client import snapshots
from tests.support.virtual_fleet import Shape, VirtualFleet

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

BOTH = ("tracker1", "tracker2")


class Pair(VirtualFleet):
    """Each of the two nodes prefers another tracker. The hook of node2 fails for the tag `bad`."""

    def __init__(self, world, join=("10.1.0.2:7300", "10.1.0.1:7300")):
        second = {"join": list(join), "run": ["sh", "-c", 'test "$STREW_TAG" != bad']}
        super().__init__(
            world,
            Shape(trackers=2, layout="releases", settings={"node2": second}),
            partial(print, file=sys.stdout),
        )
        self.boot(with_read_token=False)
        time.sleep(35)
        self.push("1")

    def run(self, line, *at, **more):
        return self.command(line.split()[0], {"at": at or BOTH}, line.split(), **more)

    def push(self, tag, *at, flags=""):
        (source := self.world.folder / "app").write_text(tag)
        assert self.run(f"push {source} app:{tag} --wait {flags}", *at).code == 0

    def stop(self, name):
        self.hosts[name].service.terminate()
        self.hosts[name].service.wait(60)

    def cut_off(self, *names):
        inside = [self.hosts[name].machine for name in names]
        others = [host.machine for host in self.servers if host.name not in names]
        network = self.world.network
        network.cuts = [cut for a in inside for b in others for cut in ((a, b), (b, a))]
        network.changed()

    def active(self):
        return [(node.into / "app/current").resolve().name for node in self.nodes]

    def away(self, at):
        return [node["name"] for node in self.run("status", at).last["away_nodes"]]


@pytest.mark.guard("false success")
def test_a_busy_machine_of_the_other_tracker_counts_and_is_not_asked(virtual, monkeypatch):
    fleet = Pair(virtual)
    monkeypatch.delattr(snapshots, "snapshot_of")
    fleet.push("bad", flags="--stage")
    (busy := fleet.hosts["node2"].service).send_signal(signal.SIGSTOP)
    virtual.scheduler.after(12, busy.send_signal, signal.SIGCONT)
    done = fleet.run("activate app:bad --rollback-on-failure")
    assert done.code == 8 and "hook" in done.last["waves"][0]["failed"][0]["why"]
    assert fleet.active() == ["1", "1"]
    time.sleep(100)
    ages_s = [node["heard_s"] for node in fleet.run("status").last["nodes"]]
    assert len(ages_s) == 4 and all(0 < age_s <= 31 for age_s in ages_s)


@pytest.mark.guard("false success")
@pytest.mark.parametrize("is_repaired", [False, True])
def test_a_tracker_that_has_missed_a_release_does_not_roll_back_too_far(virtual, is_repaired):
    fleet = Pair(virtual)
    fleet.push("2")
    fleet.cut_off("tracker1")
    fleet.push("3", "tracker2")
    if is_repaired:
        assert fleet.run("rollback app", "tracker1").code == 5
        assert fleet.run("show app --history", "tracker1").code == 0
        fleet.cut_off()
    assert fleet.run("rollback app").last["active"] == 2
    fleet.cut_off()
    time.sleep(60)
    assert fleet.active() == ["2", "2"]


@pytest.mark.parametrize("way", ["cut off", "stopped"])
def test_a_tracker_learns_what_a_machine_ran_that_left_in_its_absence(virtual, way):
    fleet = Pair(virtual)
    (fleet.cut_off if way == "cut off" else fleet.stop)("tracker2")
    fleet.push("2", "tracker1")
    fleet.stop("node2")
    fleet.push("3", "tracker1")
    fleet.cut_off()
    fleet.start_service(fleet.hosts["tracker2"])
    time.sleep(100)
    for at in BOTH:
        (row,) = fleet.run("status", at).last["troubles"]
        assert (row["host_name"], row["is_away"], row["active_tag"]) == ("node2", True, "2")


def test_a_node_whose_only_tracker_has_died_is_still_reached(virtual):
    fleet = Pair(virtual, join=["10.1.0.2:7300"])
    virtual.switch_off(fleet.hosts["tracker2"].machine)
    fleet.push("2")
    assert fleet.active() == ["2", "2"]


def test_a_missing_tracker_is_listed_until_it_is_forgotten(virtual):
    fleet = Pair(virtual)
    fleet.stop("tracker2")
    time.sleep(15)
    assert fleet.away("tracker1") == ["tracker2"]
    for name in ("node1", "node2", "tracker1"):
        fleet.stop(name)
    fleet.start_service(fleet.hosts["tracker1"])
    time.sleep(35)
    assert "tracker2" in fleet.away("tracker1") and fleet.run("activate app:1").code == 5
    assert fleet.run("forget tracker2").code == 5, "no machine has confirmed the laptop's rights"
    assert fleet.run("forget tracker2", "tracker1", machine="tracker1").code == 0
    assert sorted(fleet.away("tracker1")) == ["node1", "node2"]
    assert fleet.run("activate app:1", "tracker1", machine="tracker1").code == 8


@pytest.mark.parametrize("at", BOTH)
def test_a_canary_that_loses_its_power_in_the_pause_stops_the_rollout(virtual, at):
    fleet = Pair(virtual)
    fleet.push("2", flags="--stage")
    virtual.scheduler.after(5, virtual.switch_off, fleet.hosts["node1"].machine)
    assert fleet.run("activate app:2 --waves canary,100% --pause 15s", at).code == 8
    assert fleet.active()[1] == "1"
