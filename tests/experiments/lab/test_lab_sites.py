"""Machines in sites, and the network between them."""

import asyncio
import os
import socket
from pathlib import Path

import pytest

from strew.errors import UsageError
from strew_experiments.lab import namespaces
from strew_experiments.lab.bystanders import observed
from strew_experiments.lab.config import LabConfig
from strew_experiments.lab.contenders import CONTENDERS
from strew_experiments.lab.network import Host, open_bench
from strew_experiments.lab.routers import check_congestion_control
from strew_experiments.lab.run import unsupported
from strew_experiments.lab.sites import Sites, parse_shape
from tests.experiments.lab.root import left_of, needs_nat, needs_root

MB = 10**6


def config_of(nodes: int, shape: str, **more: object) -> LabConfig:
    sites = Sites(shape=parse_shape(shape), **more)
    return LabConfig(nodes=nodes, rate_bytes_per_s=None, sites=sites)


@pytest.mark.parametrize(
    ("nodes", "shape", "sites"),
    [(6, "3", "0 001122 0"), (8, "3", "0 00111222 0"), (1, "2", "0 1 0"), (4, "2x2", "0 0011 0")],
)
def test_nodes_are_divided_evenly(nodes: int, shape: str, sites: str) -> None:
    """The origin comes first, and the machine outside the fleet last."""
    config = config_of(nodes, shape)
    assert "".join(str(config.site_of(n)) for n in range(nodes + 2)) == sites.replace(" ", "")


def test_a_zone_is_a_path() -> None:
    zones = [config_of(3, "2x2").zone_of(number) for number in range(4)]
    assert zones == ["site0/rack0", "site0/rack1", "site1/rack0", "site1/rack1"]
    assert config_of(3, "3").zone_of(3) == "site2"
    assert config_of(3, "3", zoned=False).zone_of(3) == LabConfig().zone_of(3) == ""


@pytest.mark.parametrize("text", ["", "0", "3x0", "x3", "-3", "2.5", "2x2x2x2", "9" * 5000])
def test_an_invalid_shape_is_refused(text: str) -> None:
    with pytest.raises(UsageError, match="joined by x"):
        parse_shape(text)


def test_the_last_rate_repeats() -> None:
    sites = Sites(shape=(4,), rates_bytes_per_s=(5 * MB, MB))
    assert [sites.rate_of(site) for site in range(4)] == [5 * MB, MB, MB, MB]


@pytest.mark.parametrize("name", ["cubik", "reno\nroute flush all"])
def test_an_unknown_congestion_control_is_refused(name: str) -> None:
    check_congestion_control("reno")
    with pytest.raises(UsageError, match="no such congestion control"):
        check_congestion_control(name)


def test_a_chain_cannot_cross_nat() -> None:
    config = config_of(2, "2", nat=True)
    assert [name for name, entry in CONTENDERS.items() if unsupported(entry, config)] == ["chain"]


def seen_as(source: Host, target: Host, within_s: float) -> str | None:
    """The address from which a connection arrives; None if it does not."""
    with (
        namespaces.tcp_socket(target.namespace) as listener,
        namespaces.tcp_socket(source.namespace) as client,
    ):
        listener.bind((target.address, 0))
        listener.listen()
        listener.settimeout(within_s)
        client.settimeout(within_s)
        if client.connect_ex(listener.getsockname()):
            return None
        accepted, (address, _) = listener.accept()
        accepted.close()
        return address


@pytest.mark.slow
@pytest.mark.system
@needs_nat
async def test_a_site_behind_nat_only_dials_out(tmp_path: Path) -> None:
    config = config_of(6, "3", nat=True, rtt_s=0.002)
    async with open_bench(config, tmp_path) as bench:
        origin, _, _, one, two, other, _ = bench.hosts
        assert seen_as(one, two, 30) == one.address
        assert seen_as(one, origin, 30) == seen_as(two, origin, 30) not in (None, one.address)
        for source in (origin, other):
            assert seen_as(source, one, 0.1) is None
            assert not config.can_connect(source.number, one.number)
        assert config.can_connect(one.number, two.number) and config.can_connect(one.number, 0)
    assert not left_of(os.getpid())


@pytest.mark.slow
@pytest.mark.system
@needs_root
async def test_a_link_limits_and_counts_what_crosses_it(tmp_path: Path) -> None:
    rates, size_bytes = (4 * MB, MB), 200_000
    config = config_of(
        1, "2", rates_bytes_per_s=rates, rtt_s=0.02, congestion_control="reno", competing=True
    )
    loop = asyncio.get_running_loop()
    async with open_bench(config, tmp_path) as bench, observed(bench) as seen:
        origin, far = bench.hosts
        with (
            namespaces.tcp_socket(far.namespace) as listener,
            namespaces.tcp_socket(origin.namespace) as sender,
        ):
            listener.bind((far.address, 9))
            listener.listen()
            await loop.sock_connect(sender, (far.address, 9))
            algorithm = sender.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 16)
            bench.mark()
            began_s, received_bytes = loop.time(), 0
            with (await loop.sock_accept(listener))[0] as receiver:
                sending = asyncio.create_task(loop.sock_sendall(sender, bytes(size_bytes)))
                while received_bytes < size_bytes:
                    received_bytes += len(await loop.sock_recv(receiver, size_bytes))
                await sending
        ended_s, crossed = loop.time(), bench.crossed()
    assert algorithm.rstrip(b"\0") == b"reno"
    assert ended_s - began_s > size_bytes / MB
    assert crossed[1].entered_bytes == pytest.approx(size_bytes, rel=0.2)
    assert crossed[1].left_bytes < size_bytes / 10
    assert seen.round_trips_s(began_s, ended_s)[0] >= 0.02
    assert seen.download_bytes_per_s(began_s, ended_s)
