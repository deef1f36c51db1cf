"""Paths that drop full packets and tell nobody, as many tunnels do, routes that change, and queues
that make a path seem long."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path

import pytest

from strew.protocol.sites import NEAR_S
from strew_experiments.lab import namespaces
from strew_experiments.lab.network import CARD
from tests.experiments.lab.root import needs_root
from tests.faults.hosts import Machines, bench_of
from tests.net import ends
from tests.support.machines import Machine
from tests.support.processes import until
from tests.support.trees import make_file

pytestmark = [pytest.mark.system, pytest.mark.slow]

SIZE_BYTES = 4_000_000
WITHIN_S = 30.0


@needs_root
def test_files_come_and_go_over_a_path_that_drops_full_packets(tmp_path: Path) -> None:
    with bench_of(3, tmp_path / "bench") as bench:
        for host in bench.hosts:  # packets are handed on one by one, so that each is measured
            namespaces.run_batch("ip", [f"link set {CARD} gso_max_segs 1"], host.namespace)
        folder = tmp_path / "fleet"
        folder.mkdir()
        with Machines(folder, bench) as machines:
            narrow = [f"link set {bench.hosts[1].port} mtu 1400"]
            namespaces.run_batch("ip", narrow, machines._switch)
            tracker = machines.tracker("tracker", **machines.on(0))
            behind = machines.member("behind", by=[tracker.at], follow="app:*", **machines.on(1))
            beside = machines.member("beside", by=[tracker.at], follow="app:*", **machines.on(2))
            machines.all_know()
            first = make_file(folder / "published/first", SIZE_BYTES)
            artifact = machines.publish(first, "app:1", tracker)
            behind.has(first, artifact, within_s=WITHIN_S)
            second = make_file(folder / "published/second", SIZE_BYTES, seed=2)
            artifact = machines.publish(second, "app:2", behind)
            beside.has(second, artifact, within_s=WITHIN_S)


@needs_root
def test_a_node_leaves_its_modem_when_the_cable_is_back(tmp_path: Path, monkeypatch) -> None:
    modem, carrier = "10.214.0.2", "10.214.0.1"
    folder = tmp_path / "fleet"
    folder.mkdir()
    with bench_of(2, tmp_path / "bench") as bench, Machines(folder, bench) as machines:
        centre, shop = bench.hosts
        pair = f"link add wwan0 type veth peer name wwan0 netns {centre.namespace}"
        namespaces.run_batch("ip", [pair], shop.namespace)
        for host, address in ((centre, carrier), (shop, modem)):
            lines = [f"address add {address}/24 dev wwan0", "link set wwan0 up"]
            namespaces.run_batch("ip", lines, host.namespace)
        only_address = f"route add {modem} dev wwan0 src {centre.address}"
        namespaces.run_batch("ip", [only_address], centre.namespace)
        fallback = f"{centre.address} via {carrier}"
        lines = [f"rule add from {modem} table 7", f"route add {fallback} table 7"]
        namespaces.run_batch("ip", [*lines, f"route add {fallback}"], shop.namespace)
        tracker = machines.tracker("tracker", **machines.on(0))
        joined = [tracker.at]
        with monkeypatch.context() as patch:
            patch.setattr(Machine, "at", property(lambda process: f"0.0.0.0:{process.port}"))
            node = machines.member("node", by=joined, follow="app:*", **machines.on(1))

        def copies_over_modem(number: int) -> float:
            before = namespaces.traffic(shop.namespace)["wwan0"].received_bytes
            file = make_file(folder / f"published/{number}", SIZE_BYTES, seed=number)
            node.has(file, machines.publish(file, f"app:{number}", tracker), within_s=WITHIN_S)
            return (
                namespaces.traffic(shop.namespace)["wwan0"].received_bytes - before
            ) / SIZE_BYTES

        assert copies_over_modem(1) > 1
        namespaces.run_batch("ip", [f"route del {fallback}"], shop.namespace)
        until(lambda: "moved to a new route" in node.running.errors, "the link to move", WITHIN_S)
        dialled = f"ss -N {shop.namespace} -Htn state established src {modem} dst {tracker.at}"
        until(lambda: not namespaces.run(dialled.split()), "the event stream to move", WITHIN_S)
        assert copies_over_modem(2) < 0.01


async def fill_queue() -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 10_000)
        sock.setblocking(False)
        sock.bind(("127.0.0.1", 0))
        while True:
            await asyncio.get_running_loop().sock_sendto(sock, bytes(1400), sock.getsockname())


async def linked_through_a_queue() -> tuple[ends.Station, ends.Station]:
    """A busy machine may let the queue run empty, so this can take several tries."""
    filling = asyncio.create_task(fill_queue())
    while True:
        await ends.loop_turns()
        stations = await ends.two_linked()
        if min(station.link.rtt_s for station in stations) > NEAR_S:
            filling.cancel()
            return stations
        for station in stations:
            await station.port.close()


@needs_root
def test_an_idle_link_that_began_in_a_queue_finds_its_short_round_trip(tmp_path: Path) -> None:
    async def link_and_wait() -> None:
        async with asyncio.timeout(ends.WITHIN_S):
            stations = await linked_through_a_queue()
        await ends.until(lambda: all(station.link.rtt_s < NEAR_S for station in stations))
        for station in stations:
            assert station.owner.messages == []
            await station.port.close()

    with bench_of(2, tmp_path / "bench") as bench:
        slow = "qdisc add dev lo root tbf rate 1mbit burst 2k limit 100k"
        namespaces.run_batch("tc", [slow], bench.origin.namespace)
        with namespaces.within(bench.origin.namespace):
            asyncio.run(link_and_wait())
