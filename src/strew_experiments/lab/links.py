"""Measures the rate of all links with iperf3, at the same time: each host sends to the next one."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path

import msgspec

from strew.errors import ConfigurationError
from strew.tasks import together
from strew_experiments.lab.config import LabConfig
from strew_experiments.lab.network import Bench, Host, open_bench

FOR_S = 8
"""Duration of the measurement. Lower: TCP's slow start distorts it."""

SETTLE_S = 1.0
"""Time at the beginning that is not counted, for the same reason."""

END_WITHIN_S = 30.0
AGAIN_AFTER_S = 0.1

TOLERANCE = 0.02
"""Largest acceptable error of a link's goodput. The lab measures differences of a few percent."""


class LinkCheck(msgspec.Struct, frozen=True, kw_only=True):
    """The rate from one host to the next. `promised` is the goodput of the slower of their links,
    `ratio` the measured goodput over it."""

    source: int
    target: int
    goodput_bytes_per_s: float
    promised_bytes_per_s: float | None
    ratio: float | None


class LinksCheck(msgspec.Struct, frozen=True, kw_only=True):
    """All links, with traffic in both directions. Full queues dropped `dropped_packets`."""

    links: tuple[LinkCheck, ...]
    dropped_packets: int

    @property
    def worst(self) -> float | None:
        """The ratio with the largest error."""
        ratios = [link.ratio for link in self.links if link.ratio is not None]
        return max(ratios, key=lambda ratio: abs(ratio - 1), default=None)


async def check_links(config: LabConfig, folder: Path) -> LinksCheck:
    """Every host sends to the next one, the last to the origin. ConfigurationError."""
    async with open_bench(config, folder) as bench:
        ring = list(zip(bench.hosts, [*bench.hosts[1:], bench.hosts[0]], strict=True))
        for host in bench.hosts:
            await bench.spawn(host, ["iperf3", "--server", "--one-off"])
        checks = await together(_check(bench, source, target) for source, target in ring)
        return LinksCheck(links=tuple(checks), dropped_packets=bench.dropped_packets())


async def _check(bench: Bench, source: Host, target: Host) -> LinkCheck:
    words = ["iperf3", "--client", target.address, "--time", str(FOR_S), "--json"]
    words += ["--omit", f"{SETTLE_S:g}"]
    end_s = asyncio.get_running_loop().time() + END_WITHIN_S
    while True:
        process = await bench.spawn(source, words, stdout=asyncio.subprocess.PIPE)
        output, _ = await process.communicate()
        goodput = _goodput(output)
        if goodput is not None:
            return _link(source, target, goodput)
        if asyncio.get_running_loop().time() > end_s:
            raise ConfigurationError(f"iperf3 does not work here: {_complaint(output)}")
        await asyncio.sleep(AGAIN_AFTER_S)  # the server has not started yet


def _link(source: Host, target: Host, goodput: float) -> LinkCheck:
    both: Sequence[float | None] = (source.goodput_bytes_per_s, target.goodput_bytes_per_s)
    promised = min((rate for rate in both if rate is not None), default=None)
    return LinkCheck(
        source=source.number,
        target=target.number,
        goodput_bytes_per_s=goodput,
        promised_bytes_per_s=promised,
        ratio=None if promised is None else goodput / promised,
    )


class _Sum(msgspec.Struct):
    bits_per_second: float


class _End(msgspec.Struct):
    sum_received: _Sum


class _Report(msgspec.Struct):
    """What iperf3 --json prints, in part."""

    end: _End


class _Failure(msgspec.Struct):
    error: str = ""


def _goodput(output: bytes) -> float | None:
    """The rate at which the other end received, in bytes/s; None if iperf3 failed."""
    try:
        return msgspec.json.decode(output, type=_Report).end.sum_received.bits_per_second / 8
    except msgspec.DecodeError:
        return None


def _complaint(output: bytes) -> str:
    try:
        return msgspec.json.decode(output, type=_Failure).error
    except msgspec.DecodeError:
        return "it failed"
