"""A data centre with offices, and a meter of what crosses the link of an office."""

import time
from collections import Counter
from collections.abc import Sequence

from strew.net.ports.datagram import Label
from tests.support.virtual_fleet import Command, Member, Shape, VirtualFleet
from tests.virtual.machines import Site
from tests.virtual.network import KEEPALIVE, KEEPALIVE_IDLE, PACKET_BYTES, Endpoint
from tests.virtual.world import World

TCP_HEADERS_BYTES, UDP_HEADERS_BYTES = 66, 42
"""With those of IPv4 and Ethernet."""


class Offices(VirtualFleet):
    """The last nodes stand in the sites of `placed`, one for each entry. `strays` are the machines
    that have sent something to a private address of another site, with that address."""

    def __init__(self, world: World, shape: Shape, placed: Sequence[Site]) -> None:
        self._placed = dict(zip(shape.node_names[-len(placed) :], placed, strict=True))
        self.lines: list[str] = []
        super().__init__(world, shape, self.lines.append)
        self.strays: set[tuple[str, str]] = set()
        network, route = world.network, world.network.route

        def watched(source, host):
            target = route(source, host)
            if target is None and host in network.machines:
                self.strays.add((source.name, host))
            return target

        network.route = watched

    def add(self, name: str, address: str, site: Site, role: str) -> None:
        if name in self._placed:
            address, site = address.replace("10.1.", "192.168.", 1), self._placed[name]
        super().add(name, address, site, role)

    def push(self, tag: str, *flags: str, at: str = "tracker1") -> Command:
        """Publish a file that contains its tag."""
        source = self.hosts[at].machine.folder / "app"
        source.write_text(tag)
        words = ["push", str(source), f"app:{tag}", *flags]
        signer = {"STREW_SIGN_WITH": str(self._signer)}
        pushed = self.command("push", {"at": [at]}, words, machine=at, env=signer)
        assert pushed.code == 0, "\n".join(self.lines[-30:])
        return pushed

    def has(self, host: Member, tag: str) -> bool:
        return (host.into / "app").exists() and (host.into / "app").read_text() == tag

    def idle_bytes_per_s(self, site: Site, for_s: float) -> Counter[str]:
        """Wait, and return the traffic of a site's link by kind. The virtual network sends no
        headers, acknowledgements and keep-alive probes, so these are calculated."""
        network, began_s, counted = self.world.network, self.now, Counter[str]()
        used_s = dict.fromkeys(network.streams, began_s)
        send_datagram = network.send_datagram

        def crosses(end: Endpoint) -> bool:
            return (end.machine.site is site) != (end.peer.machine.site is site)

        def count_probes(end: Endpoint) -> None:
            if end.options.get(KEEPALIVE):
                idle_s = self.now - used_s.get(end, self.now)
                probes = idle_s // end.options.get(KEEPALIVE_IDLE, 7200)
                counted["keep-alive"] += probes * 2 * TCP_HEADERS_BYTES
            used_s[end] = self.now

        def on_segment(end: Endpoint, other: Endpoint, length: int) -> None:
            if crosses(end):
                packets = 2 * (1 + length // PACKET_BYTES) + 3 * (end not in used_s)
                kind = "open connections" if end in lasting else "new connections"
                counted[kind] += length + packets * TCP_HEADERS_BYTES
                count_probes(end)
                count_probes(other)

        def on_datagram(sender: Endpoint, data: bytes, address: tuple[str, int]) -> None:
            target = network.machines.get(address[0])
            enters = address[0] == site.nat or (target is not None and target.site is site)
            if enters != (sender.machine.site is site):
                kind = "gossip" if data[0] == Label.GOSSIP else "hash table"
                counted[kind] += len(data) + UDP_HEADERS_BYTES
            send_datagram(sender, data, address)

        lasting = set(used_s)
        network.send_datagram = on_datagram
        self.on_sent.append(on_segment)
        time.sleep(for_s)
        self.on_sent.remove(on_segment)
        del network.send_datagram
        for end in filter(crosses, network.streams):
            count_probes(end)
        return Counter({kind: count / for_s for kind, count in counted.items()})
