"""Configuration of a lab: machines, links, sites, late starts and failures."""

from __future__ import annotations

from dataclasses import dataclass

import msgspec

from strew.errors import UsageError
from strew.settings.quantity import GIB, MIB
from strew_experiments.demo.source import check_limits
from strew_experiments.lab.sites import Sites, zone_name
from strew_experiments.lab.ways import PUBLISHED, Way

SIZE_MAX_BYTES = 16 * GIB
"""All copies are in the memory of one machine, or on its disk."""

NODES_WITH_SITES_MAX = 200
"""With sites, the numbers of all hosts and routers must fit in the last byte of an address."""

RATE_MIN_BYTES_PER_S = 125_000
"""1 Mbit/s. On slower links a single frame distorts the times."""

MTU_BYTES = 9000
"""With an MTU of 1500 the kernel's work per packet would fill the cores before the links are
full."""

SITE_MTU_BYTES = 1500
"""The MTU between sites. It is the Internet's, because the effect of loss depends on it."""

HEADERS_BYTES = 52
"""IPv4 (20), TCP (20) and TCP timestamps (12), which the MTU includes (RFC 791, 9293, 7323)."""

ETHERNET_BYTES = 14
"""Source, target and type, which a token bucket counts in addition to the MTU."""

CORE_CARRIES_BYTES_PER_S = 50_000_000
"""Sum of all links that one core can serve, 400 Mbit/s. Above it the lab measures the CPU and not
the links."""

DELAY_LINE_CARRIES_BYTES_PER_S = 31_250_000
"""Traffic between all sites that the delay line can carry on its one core, 250 Mbit/s."""


@dataclass(frozen=True, slots=True)
class Slow:
    """A share of the machines has another rate, in both directions."""

    fraction: float
    rate_bytes_per_s: int


@dataclass(frozen=True, slots=True)
class Late:
    """A share of the machines is started `after_s` after the clock starts. `in_turn`: each of them
    that long after the one before."""

    fraction: float
    after_s: float
    in_turn: bool = False


@dataclass(frozen=True, slots=True)
class Kill:
    """One machine's process is killed with SIGKILL, and restarted at once."""

    number: int
    after_s: float


class LabConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Rates are those of the links, framing included; None is unlimited. Machine 0 is the
    origin."""

    nodes: int = 8
    size_bytes: int = 128 * MIB
    rate_bytes_per_s: int | None = 12_500_000
    slow: Slow | None = None
    late: Late | None = None
    kill: Kill | None = None
    kills_reader: bool = False
    """Whether the node that reads the source is killed at half of the file. It stays dead."""
    way: Way = PUBLISHED
    neighbours: int | None = None
    on_disk: bool = False
    """Whether machines write to the disk, and not to memory."""
    recorded: bool = False
    """Whether contenders record where the time went, if they can."""
    sites: Sites | None = None
    """None if all machines are on one switch."""
    node_flags: tuple[str, ...] = ()
    """Further words for `strew node` on each machine but the origin."""
    push_flags: tuple[str, ...] = ()
    """Further words for `strew push`."""

    def check(self) -> None:
        """UsageError if the configuration is not possible."""
        check_limits(self.nodes, self.size_bytes, SIZE_MAX_BYTES)
        if self.sites is not None and self.nodes > NODES_WITH_SITES_MAX:
            raise UsageError(f"{self.nodes} nodes: --sites allows at most {NODES_WITH_SITES_MAX}")
        if self.slow is not None and self.rate_bytes_per_s is None:
            raise UsageError("--slow needs a --rate")
        slow_rate = None if self.slow is None else self.slow.rate_bytes_per_s
        site_rates = () if self.sites is None else self.sites.rates_bytes_per_s
        for rate in (self.rate_bytes_per_s, slow_rate, *site_rates):
            if rate is not None and rate < RATE_MIN_BYTES_PER_S:
                raise UsageError(f"a rate of {rate} bytes/s: must be at least 1Mbit")
        for share in (self.slow, self.late):
            if share is not None and not 0 < share.fraction < 1:
                raise UsageError(
                    f"a share of {share.fraction:g}: must be above 0 and below 1",
                    hint="0.25 is a quarter of the nodes",
                )
        if self.kill is not None and not 1 <= self.kill.number <= self.nodes:
            raise UsageError(
                f"--kill {self.kill.number}: nodes have numbers from 1 to {self.nodes}"
            )
        if self.kill is not None and not self.way.is_push:
            raise UsageError(
                f"--kill NODE@TIME needs a push, not --way {self.way.name}",
                hint="--kill reader kills the node that reads for the mirrors",
            )
        if self.kills_reader and not (self.way.mirror and self.nodes > 1):
            raise UsageError(
                "--kill reader needs mirrors on at least 2 nodes", hint="add --way mirror-url"
            )
        if self.neighbours is not None and self.neighbours < 1:
            raise UsageError(f"{self.neighbours} neighbours: must be at least 1")
        if self.push_flags and not self.way.is_push:
            raise UsageError(f"--push-flags needs a push, not --way {self.way.name}")
        if self.sites is not None:
            self.sites.check(self.nodes)
        if self.way.runs_on == "node" and self.site_of(1):
            raise UsageError(
                f"--way {self.way.name} needs a node in the first site", hint="give more --nodes"
            )

    def site_of(self, number: int) -> int:
        """The number of a machine's top-level site; 0 without sites."""
        return 0 if self.sites is None else self.sites.path_of(number, self.nodes)[0]

    def zone_of(self, number: int) -> str:
        """The zone that a machine is told; empty if it is told none."""
        if self.sites is None or not self.sites.zoned:
            return ""
        return zone_name(self.sites.path_of(number, self.nodes))

    def can_connect(self, source: int, target: int) -> bool:
        """Whether one machine can open a connection to another."""
        site = self.site_of(target)
        is_hidden = self.sites is not None and self.sites.is_behind_nat(site)
        return not is_hidden or site == self.site_of(source)

    @property
    def line_bytes_per_s(self) -> float | None:
        """B: the goodput of the origin's link, or of the slowest link of a site if that is less.
        None if no link has a limit."""
        links = [] if self.rate_bytes_per_s is None else [goodput(self.rate_bytes_per_s)]
        if self.sites is not None:
            links += map(site_goodput, self.sites.rates_bytes_per_s)
        return min(links, default=None)

    def rate_of(self, number: int) -> int | None:
        """The rate of a machine's link, each way."""
        if self.slow is not None and number in self.slow_numbers:
            return self.slow.rate_bytes_per_s
        return self.rate_bytes_per_s

    def late_s_of(self, number: int) -> float:
        """How long after the clock a machine is started; 0 if it is started before the clock."""
        if self.late is None or number not in self.late_numbers:
            return 0.0
        return self.late.after_s * (1 + self.late_numbers.index(number) if self.late.in_turn else 1)

    @property
    def slow_numbers(self) -> range:
        """Numbers of the slow machines: the last ones, and at least one with `slow`."""
        return self._last(self.slow.fraction if self.slow is not None else 0.0)

    @property
    def late_numbers(self) -> range:
        """Numbers of the late machines: the last ones, and at least one with `late`."""
        return self._last(self.late.fraction if self.late is not None else 0.0)

    def _last(self, fraction: float) -> range:
        count = max(1, round(fraction * self.nodes)) if fraction else 0
        return range(self.nodes + 1 - count, self.nodes + 1)

    def overload(self, cores: int) -> float | None:
        """The sum of all links as a multiple of what the cores can serve; None without rates."""
        if self.rate_bytes_per_s is None:
            return None
        rates = (self.rate_of(number) or 0 for number in range(1, self.nodes + 1))
        return sum(rates) / (CORE_CARRIES_BYTES_PER_S * cores)


def goodput(rate_bytes_per_s: int, mtu_bytes: int = MTU_BYTES) -> float:
    """TCP payload that a link carries: B = rate · (MTU - 52)/(MTU + 14)."""
    return rate_bytes_per_s * (mtu_bytes - HEADERS_BYTES) / (mtu_bytes + ETHERNET_BYTES)


def site_goodput(rate_bytes_per_s: int) -> float:
    """TCP payload that a site's link carries."""
    return goodput(rate_bytes_per_s, SITE_MTU_BYTES)


def payload_bytes(link_bytes: int, rate_bytes_per_s: int | None) -> int:
    """TCP payload in this much traffic on a link. The frames of an unshaped one are so large that
    their headers do not matter."""
    return link_bytes if rate_bytes_per_s is None else round(goodput(link_bytes))
