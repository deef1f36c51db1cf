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
from tests.support.virtual_hosts import Host
from tests.virtual.machines import Site

NAT, OTHER_NAT = "198.18.0.1", "198.18.0.2"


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


class Office:
    """Two nodes behind NAT, which join a tracker by its name. No datagram arrives anywhere."""

    def __init__(self, world):
        self.world, self._hosts = world, {}
        world.network.send_datagram = lambda *_: None
        site = Site("office", 0.01, NAT)
        site.down.bytes_per_s = 1e6
        self.head = self.add("head", "10.1.0.1", Site("centre"))
        self.desks = [self.add(f"desk{n}", f"10.2.0.{n}", site) for n in (1, 2)]

    def open(self):
        self.start(self.head, "serve --listen 0.0.0.0")
        time.sleep(2)
        words = "node --join head --listen 0.0.0.0 --follow app:* --into srv"
        self.nodes = [self.start(desk, words) for desk in self.desks]

    def add(self, name, address, site):
        host = Host(self.world, name, address, site, STREW_FLEET_KEY="ab" * 32, STREW_AT="")
        self._hosts[host.machine] = host
        return host.machine

    def start(self, machine, words):
        return self._hosts[machine].spawn(*words.split())

    def run(self, machine, words):
        done = self._hosts[machine].run_plain(*words.split())
        assert done.code == 0, done.out + done.err
        return done.out

    def warnings(self):
        self.nodes[0].terminate()
        return self.nodes[0].stderr.read().count(NOT_SHARING[0])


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
