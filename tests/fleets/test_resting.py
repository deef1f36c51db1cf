"""The link of a site is quiet while nothing is published, and nothing is missed for that."""

import signal
import time

import pytest

from strew.node import resting
from tests.fleets.offices import Offices
from tests.support.virtual_fleet import Shape
from tests.virtual.machines import Site

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

QUIET_BYTES_PER_S = 50


def shop(number=1, *, nat=True):
    return Site(f"shop{number}", 0.02, f"10.9.0.{number}" * nat)


def at_rest(world, placed, *, at_home=0, has_zones=True):
    fleet = Offices(world, Shape(nodes=at_home + len(placed), has_zones=has_zones), placed)
    fleet.boot(with_read_token=False)
    time.sleep(10)
    return fleet


def wait_until(fleet, condition, within_s):
    until_s = fleet.now + within_s
    while not condition():
        assert fleet.now < until_s, "\n".join(fleet.lines[-30:])
        time.sleep(0.5)


def status(fleet, *words, at="tracker1"):
    return fleet.command("status", {"at": [at]}, ["status", *words], machine=at).last


def test_a_till_is_quiet_for_a_whole_lease_and_gets_a_version_at_once(virtual):
    fleet = at_rest(virtual, [site := shop()])
    assert fleet.idle_bytes_per_s(site, 620).total() < QUIET_BYTES_PER_S
    assert fleet.push("1", "--wait").last["seconds_last"] < 1
    assert not [line for line in fleet.lines if '"warning"' in line]


@pytest.mark.guard("false success")
def test_a_till_that_follows_a_series_is_activated_and_rolled_back(virtual):
    series = {"node1": {"follow": ["app:1.*"]}}
    shape = Shape(nodes=1, has_zones=True, layout="releases", settings=series)
    fleet = Offices(virtual, shape, [shop()])
    fleet.boot(with_read_token=False)
    time.sleep(10)
    link = fleet.nodes[0].into / "app/current"

    def leads_to(tag, *words):
        assert fleet.command(words[0], {"at": ["tracker1"]}, words, machine="tracker1").code == 0
        wait_until(fleet, lambda: link.resolve().name == tag, 5)

    for tag in ("1.0", "1.1"):
        fleet.push(tag, "--stage", "--wait")
        leads_to(tag, "activate", f"app:{tag}")
    leads_to("1.0", "rollback", "app:1.1")
    assert not [line for line in fleet.lines if "keep their version" in line]


@pytest.mark.parametrize("nat", [True, False])
def test_offices_without_zones_are_quiet_again_after_a_push(virtual, nat):
    office = shop(nat=nat)
    fleet = at_rest(virtual, [office, office, shop(2, nat=nat)], at_home=1, has_zones=False)
    assert fleet.push("1", "--wait").last["nodes_done"] == 4
    time.sleep(60)  # until the connections of the start and of the push are closed
    traffic = fleet.idle_bytes_per_s(office, 60)
    assert traffic.total() < 2 * QUIET_BYTES_PER_S, traffic
    assert set(traffic) == {"open connections", "keep-alive"}
    assert not fleet.strays


def test_shops_behind_the_nat_of_one_carrier_do_not_try_each_other(virtual):
    one, other = shop(), shop(2)
    other.nat = one.nat
    fleet = at_rest(virtual, [one, other])
    assert fleet.push("1", "--wait").last["nodes_done"] == 2
    assert not fleet.strays


def test_a_version_from_a_new_node_arrives_at_once_and_within_a_minute_without_the_tracker(virtual):
    fleet = at_rest(virtual, [shop(), shop(2)])
    tills = fleet.nodes
    fleet.join("node9")
    time.sleep(5)
    fleet.push("1", at="node9")
    wait_until(fleet, lambda: all(fleet.has(till, "1") for till in tills), 3)
    time.sleep(12)  # until just after a heartbeat, which is the worst moment
    virtual.switch_off(fleet.hosts["tracker1"].machine)
    fleet.push("2", at="node9")
    wait_until(fleet, lambda: all(fleet.has(till, "2") for till in tills), 55)
    assert not fleet.strays


@pytest.mark.parametrize("fault", ["off", "frozen"])
def test_a_resting_machine_that_dies_is_soon_away(virtual, fault):
    fleet = at_rest(virtual, [shop(), shop(2)])
    till = fleet.nodes[0]
    if fault == "off":
        virtual.switch_off(till.machine)
    else:
        till.service.send_signal(signal.SIGSTOP)
    time.sleep(75)
    assert [machine["name"] for machine in status(fleet)["away_nodes"]] == [till.name]


def test_a_till_rests_again_when_its_router_has_forgotten_all_and_has_a_new_address(virtual):
    fleet = at_rest(virtual, [site := shop()])
    till, site.nat = fleet.nodes[0], "10.9.0.77"
    for end in [end for end in virtual.network.streams if end.machine is till.machine]:
        end.reset()
    time.sleep(20)
    assert "10.9.0.77" in [node["host"] for node in status(fleet)["nodes"]]
    assert fleet.push("1", "--wait").last["seconds_last"] < 1
    time.sleep(35)
    assert fleet.idle_bytes_per_s(site, 60).total() < QUIET_BYTES_PER_S


def test_a_full_tracker_refers_a_till_to_another_sponsor(virtual, monkeypatch):
    monkeypatch.setattr(resting, "SPONSORED_MAX", 1)
    fleet = at_rest(virtual, sites := [shop(), shop(2)], at_home=1)
    time.sleep(40)
    for site in sites:
        assert fleet.idle_bytes_per_s(site, 30).total() < QUIET_BYTES_PER_S
    assert fleet.push("1", "--wait").last["nodes_done"] == 3


def test_a_node_that_has_rested_for_long_knows_the_fleet_when_it_is_asked(virtual, monkeypatch):
    monkeypatch.setattr(resting, "TOMBSTONE_S", 2.0)
    fleet = at_rest(virtual, [shop(nat=False), shop(2, nat=False)])
    fleet.join("node9")
    time.sleep(2)
    fleet.push("1", "--wait")
    time.sleep(3)
    assert status(fleet, "app:1", at="node1")["following_done"] == 3
