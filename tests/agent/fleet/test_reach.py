"""Machines of an office find a way to each other through the tracker, or say that there is none."""

import random
import time

import pytest

from strew.discovery.announce.address import hosts_for
from strew.discovery.announce.nearby import SiteOrder
from strew.discovery.announce.protocol import Announce, MachineFacts
from strew.discovery.announce.registry import record_after
from strew.net.sockets import hosts
from strew.telemetry.site_map import NOT_SHARING
from tests.agent.offices import NAT, OTHER_NAT, Office


def record(number, seen, *own, zone=""):
    facts = MachineFacts(addresses=own)
    announce = Announce(node=f"{number:032x}", port=7301, zone=zone, follows=("*",), machine=facts)
    return record_after(announce, seen, None, frozenset(), 0.0, lease_s=90.0, has_news=False)


@pytest.mark.parametrize(
    ("node", "expected"),
    [
        (record(2, NAT, "10.0.0.2"), ("10.0.0.2", NAT)),
        (record(2, OTHER_NAT, "10.0.0.2"), (OTHER_NAT,)),
        (record(2, OTHER_NAT, "10.0.0.2", zone="Office"), (OTHER_NAT, "10.0.0.2")),
        (record(2, "10.1.0.2", "fd00::2", "10.1.0.2"), ("10.1.0.2", "fd00::2")),
        (record(2, NAT, "127.0.0.1", "169.254.0.9", "a.example", "10.0.0.1"), (NAT,)),
    ],
)
def test_a_node_gets_the_addresses_that_may_lead_to_its_peer(node, expected):
    assert hosts_for(record(1, NAT, "10.0.0.1", zone="office"), node, "") == expected


def test_nearby_machines_are_the_next_ones_behind_the_same_nat():
    order, office = SiteOrder(), [record(n, NAT, f"10.0.0.{n}") for n in range(7)]
    for each in (*office, record(9, OTHER_NAT, "10.0.0.5")):
        order.put(each)
    order.discard(office[4].peer.id)
    assert order.around(office[5]) == [office[n].peer.id for n in (2, 3, 6)]


@pytest.mark.slow
@pytest.mark.virtual
def test_one_copy_enters_an_office_whose_machines_meet_only_at_their_second_addresses(
    virtual, tmp_path
):
    office, network, entered = Office(virtual), virtual.network, []
    for desk in office.desks:
        network.machines[desk.host + "0"] = network.machines.pop(desk.host)
    (path := tmp_path / "app").write_bytes(random.Random(1).randbytes(2_000_000))
    with pytest.MonkeyPatch.context() as patch:
        first = hosts.interfaces
        patch.setattr(hosts, "interfaces", lambda: [hosts.Interface("eth1", first()[0].host + "0")])
        office.open()
        time.sleep(15)
        network.on_sent = lambda end, _, count: entered.append(count * (end.machine is office.head))
        office.run(office.head, f"push {path} app:1 --wait --expect 2")
    assert 2_000_000 < sum(entered) < 2_200_000


@pytest.mark.slow
@pytest.mark.virtual
def test_machines_that_cannot_reach_each_other_say_so_until_they_can(virtual):
    office = Office(virtual)
    one, other = office.desks
    virtual.network.cuts = [(one, other), (other, one)]
    office.open()
    time.sleep(100)
    assert "no sharing on 2 machines" in office.run(office.head, "status")
    report = office.run(one, "doctor --join head --listen 0.0.0.0")
    assert NOT_SHARING[0] in report and "behind NAT" in report
    virtual.network.cuts = []
    time.sleep(60)
    assert "no sharing" not in office.run(office.head, "status")
    assert office.warnings() == 1


@pytest.mark.slow
@pytest.mark.virtual
def test_a_machine_that_is_switched_off_causes_no_warning(virtual):
    office = Office(virtual)
    office.open()
    time.sleep(15)
    virtual.switch_off(office.desks[1])
    time.sleep(120)
    assert office.warnings() == 0
