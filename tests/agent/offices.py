"""An office behind NAT, and its tracker in a data centre."""

import time

from strew.telemetry.site_map import NOT_SHARING
from tests.support.virtual_hosts import Host
from tests.virtual.machines import Site

NAT, OTHER_NAT = "198.18.0.1", "198.18.0.2"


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
