"""Machines that join through tunnels share over their switch, or are told that they do not."""

import dataclasses
import json
import random
import socket
import sys
import time
from collections import Counter

import pytest

from strew.agent.links import zone_check
from strew.net.sockets import hosts, switches
from strew.telemetry.site_map import STRETCHED_ZONE
from tests.agent.offices import Office
from tests.virtual.machines import Site
from tests.virtual.network import Endpoint

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

SIZE_BYTES = 2_000_000
SWITCH = "192.168.1."
ZONE = "--zone office/all"


def digits(host):
    return f"{int.from_bytes(socket.inet_aton(host), sys.byteorder):08X}"


class TunnelOffice(Office):
    """Each desk has a tunnel to the tracker, and a card on the office's switch. To the virtual
    network a card is a second machine with the same sockets."""

    def __init__(self, world, patch):
        self.world, self._hosts, self.switch = world, {}, Site("switch")
        self.head = self.add("head", "100.64.0.254", Site("centre"))
        self.desks, self.cards, self.routers = [], {}, {}
        self.attempts = Counter()
        """The connections that were begun to each host."""
        self.versions = 0
        connect = Endpoint.connect

        def connect_by_card(end, address, retries=0):
            self.attempts[address[0]] += not retries
            if str(address[0]).startswith(SWITCH) and end.machine in self.cards:
                end.machine = self.cards[end.machine]
                end.address = end.machine.host, end.address[1]
            connect(end, address, retries)

        patch.setattr(Endpoint, "connect", connect_by_card)
        patch.setattr(hosts, "interfaces", self._interfaces)
        patch.setattr(switches, "_table", self._table)
        patch.setattr(switches, "_driver_of", {"vpn0": "wireguard", "eth0": "e1000"}.get)

    def _interfaces(self):
        machine = self.world.scheduler.current.process.machine
        cards = [hosts.Interface("eth0", self.cards[machine].host)] if machine in self.cards else []
        return [hosts.Interface("vpn0", machine.host), *cards]

    def _table(self, name):
        router = self.routers.get(self.world.scheduler.current.process.machine)
        routes = [
            f"eth0 00000000 {digits(SWITCH + '254')} 0003 0 0 0 00000000 0 0 0",
            f"eth0 {digits(SWITCH + '0')} 00000000 0001 0 0 0 {digits('255.255.255.0')} 0 0 0",
            f"vpn0 {digits('100.64.0.0')} 00000000 0001 0 0 0 {digits('255.255.255.0')} 0 0 0",
        ]
        rows = routes if name == "route" else [f"{SWITCH}254 0x1 0x2 {router} * eth0"]
        return [row.split() for row in rows]

    def add_desks(self, count, *, is_plugged=True):
        for number in range(1, count + 1):
            tunnel = Site(f"tunnel{number}", 0.01)
            tunnel.down.bytes_per_s = tunnel.up.bytes_per_s = 2e6
            self.desks.append(self.add(f"desk{number}", f"100.64.0.{number}", tunnel))
            if is_plugged:
                self.plug(self.desks[-1])
        return self.desks

    def plug(self, desk):
        host = SWITCH + desk.host.rpartition(".")[2]
        card = dataclasses.replace(desk, name=f"{desk.name}-card", host=host, site=self.switch)
        self.cards[desk] = self.world.network.machines[host] = card
        self.routers[desk] = "3c:a6:2f:00:00:01"

    def isolate_cards(self, *, is_isolated):
        cards, network = self.cards.values(), self.world.network
        network.cuts = [(one, other) for one in cards for other in cards if is_isolated]
        network.changed()

    def open(self, flags=ZONE, first_listens="0.0.0.0"):
        self.start(self.head, "serve --listen 0.0.0.0")
        time.sleep(2)
        words = f"node --join head --follow app:* --into srv {flags} --listen "
        self.nodes = [self.start(self.desks[0], words + first_listens)]
        self.nodes += [self.start(desk, words + "0.0.0.0") for desk in self.desks[1:]]
        time.sleep(22)

    def crossed(self, machine, words):
        """The copies that enter and leave the office while a command runs."""
        copies = [0.0, 0.0]

        def count(end, peer, length_bytes):
            copies[0] += (peer.machine in self.desks) * length_bytes / SIZE_BYTES
            copies[1] += (end.machine in self.desks) * length_bytes / SIZE_BYTES

        self.world.network.on_sent = count
        self.run(machine, words)
        return tuple(copies)

    def push(self, size_bytes=SIZE_BYTES):
        self.versions += 1
        (self.head.folder / "app").write_bytes(random.Random(self.versions).randbytes(size_bytes))
        words = f"push app app:{self.versions} --wait --expect {len(self.nodes)}"
        return self.crossed(self.head, words)

    def shown(self):
        """The same for the last push, according to `strew status`."""
        time.sleep(5)
        text = self.run(self.head, f"status app:{self.versions} --json")
        (site,) = [s for s in json.loads(text.splitlines()[-1])["sites"] if not s["has_origin"]]
        return site["entered_bytes"] / SIZE_BYTES, site["exited_bytes"] / SIZE_BYTES

    def is_warned(self):
        return STRETCHED_ZONE[0] in self.run(self.head, "status")

    def tried_switch(self):
        return sum(self.attempts[card.host] for card in self.cards.values())


@pytest.fixture
def patch(virtual):
    """Undone before the virtual world undoes its own replacements."""
    with pytest.MonkeyPatch.context() as context:
        yield context


@pytest.fixture
def office(virtual, patch):
    return TunnelOffice(virtual, patch)


@pytest.mark.parametrize(("count", "flags"), [(6, ZONE), (3, "")])
def test_one_copy_crosses_the_link_of_an_office_with_tunnels(office, count, flags):
    office.add_desks(count)
    office.open(flags)
    assert 1.0 < sum(office.push()) < 1.2
    assert office.shown() == pytest.approx((1.0, 0.0), abs=0.05)
    assert not office.is_warned()


def test_a_tracker_is_dialled_where_it_was_joined(office, patch):
    """Its first address is outside the tunnel, and a firewall drops what is sent there."""
    own_host = hosts.own_host

    def first_host(*given, **more):
        return "10.1.0.1" if (host := own_host(*given, **more)) == office.head.host else host

    patch.setattr(hosts, "own_host", first_host)
    office.add_desks(2)
    office.open()
    began_s = office.world.now
    office.push(100_000)
    assert office.world.now - began_s < 3.0


@pytest.mark.guard("Chunks")
def test_plain_payload_stays_in_the_tunnel(office):
    office.add_desks(2)
    office.open(f"{ZONE} --plain-payload")
    assert office.tried_switch() == 0


def test_a_command_downloads_over_the_switch(office):
    """It has requested the first chunks from the tracker before its link moves."""
    late = office.add_desks(2).pop()
    office.open("")
    office.push(4 * SIZE_BYTES)
    office.desks.append(late)
    assert sum(office.crossed(late, "get app:1 --at head")) / 4 < 0.25


def test_a_zone_has_a_warning_and_true_counts_until_its_machines_are_plugged_in(office):
    desks = office.add_desks(2, is_plugged=False)
    office.open()
    assert office.is_warned()
    assert STRETCHED_ZONE[0] in office.run(desks[0], "doctor --join head --listen 0.0.0.0")
    crossed = office.push()
    assert sum(crossed) > 2.5
    assert office.shown() == pytest.approx(crossed, abs=0.1)
    for desk in desks:
        office.plug(desk)
    time.sleep(15)
    assert not office.is_warned()
    assert sum(office.push()) < 1.2
    office.nodes[0].terminate()
    assert office.nodes[0].stderr.read().count(STRETCHED_ZONE[0]) == 1


def test_a_failed_switch_is_left_and_is_tried_again_only_when_chunks_travel(office):
    office.add_desks(2)
    office.open()
    office.isolate_cards(is_isolated=True)
    time.sleep(80)
    office.attempts.clear()
    time.sleep(35)
    assert not office.tried_switch()
    office.isolate_cards(is_isolated=False)
    assert sum(office.push()) > 1.2
    time.sleep(5)
    assert sum(office.push()) < 1.2


def test_the_same_range_behind_another_router_is_not_tried(office):
    _, laptop = office.add_desks(2)
    office.routers[laptop] = "3c:a6:2f:00:00:02"
    office.open()
    office.push()
    assert not office.tried_switch()


def test_a_node_that_listens_at_one_address_stays_there(office):
    first, _ = office.add_desks(2)
    office.open(first_listens=first.host)
    assert not office.tried_switch()


def test_a_queue_on_the_switch_of_the_fleet_moves_no_link_and_causes_no_warning(office, patch):
    patch.setattr(switches, "_driver_of", lambda _: "mlx5_core")
    office.add_desks(2)
    office.open()
    assert not office.tried_switch() and not office.is_warned()


def test_a_queue_at_a_router_causes_no_warning_and_few_measurements(office, patch):
    rng, rtts_s = random.Random(1), []

    async def queued(*_):
        rtts_s.append(rng.uniform(0.02, 0.08))
        return rtts_s[-1]

    patch.setattr(zone_check, "probed_rtt_s", queued)
    patch.setattr(zone_check, "AGAIN_AFTER_S", 1.0)
    office.add_desks(2, is_plugged=False)
    office.open()
    time.sleep(10)
    assert len(rtts_s) == zone_check.PROBES_MAX and not office.is_warned()
