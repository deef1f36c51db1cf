"""A lab's sites: which machine is in which, and the links between them.

Each top-level site has one link to the others. Lower levels, such as racks, are only zones: their
machines share the site's switch.
"""

from __future__ import annotations

import math
import re
from dataclasses import dataclass

from strew.errors import UsageError

LEVELS = ("site", "rack", "shelf")
"""The names of the parts of a zone."""

RTT_MAX_S = 2.0
"""Above it the timeouts of a connection's setup decide the result."""

LOSS_MAX = 0.2
"""Above it TCP hardly makes progress."""

_SHAPE = re.compile(r"[1-9][0-9]{0,5}(x[1-9][0-9]{0,5})*")


@dataclass(frozen=True, slots=True, kw_only=True)
class Sites:
    """Sites are numbered from 0. The origin and the machine outside the fleet are in site 0."""

    shape: tuple[int, ...]
    """The number of sites, then the number of parts of each on every lower level."""
    rates_bytes_per_s: tuple[int, ...] = (12_500_000,)
    """The rate of each site's link, each way and with framing. The last one repeats."""
    rtt_s: float = 0.06
    """The round trip between two sites while their queues are empty."""
    loss: float = 0.0
    """The share of packets that is lost between two sites, in each direction."""
    nat: bool = False
    """Whether all sites but the first masquerade and accept no connection."""
    zoned: bool = True
    """Whether machines are told their zones."""
    congestion_control: str = ""
    """The algorithm of TCP connections between sites; empty for the kernel's default."""
    competing: bool = False
    """Whether a plain download from site 0 to site 1 runs beside the contender."""

    @property
    def count(self) -> int:
        """The number of top-level sites."""
        return self.shape[0]

    @property
    def zones(self) -> int:
        """The number of zones on the lowest level."""
        return math.prod(self.shape)

    def check(self, nodes: int) -> None:
        """UsageError if this network is not possible with so many nodes."""
        shape = "x".join(map(str, self.shape))
        if self.count < 2:
            raise UsageError(
                f"--sites {shape}: there must be at least 2 sites",
                hint="without --sites all machines are in one",
            )
        if nodes + 1 < self.zones:
            raise UsageError(
                f"--sites {shape} needs at least {self.zones - 1} nodes, not {nodes}",
                hint="give more --nodes",
            )
        if len(self.rates_bytes_per_s) > self.count:
            raise UsageError(
                f"--site-rate has {len(self.rates_bytes_per_s)} rates for {self.count} sites",
                hint="only top-level sites have a link",
            )
        if not 0 <= self.rtt_s <= RTT_MAX_S:
            raise UsageError(
                f"--site-rtt of {self.rtt_s:g} s: must be at most {RTT_MAX_S:g} s",
                hint="a number without a unit is seconds; write 60ms for milliseconds",
            )
        if not 0 <= self.loss <= LOSS_MAX:
            raise UsageError(
                f"--site-loss {self.loss:g}: must be from 0 to {LOSS_MAX:g}",
                hint="0.005 is half a percent of the packets",
            )

    def rate_of(self, site: int) -> int:
        """The rate of a site's link."""
        return self.rates_bytes_per_s[min(site, len(self.rates_bytes_per_s) - 1)]

    def is_behind_nat(self, site: int) -> bool:
        return self.nat and site > 0

    def path_of(self, number: int, nodes: int) -> tuple[int, ...]:
        """A machine's site, followed by its place on each lower level.

        Nodes fill the zones in order. The first zone has the origin, so it gets no node of a
        remainder. That puts a single node into the second of two sites.
        """
        index = (number * self.zones - 1) // nodes if 1 <= number <= nodes else 0
        path = []
        for parts in reversed(self.shape):
            index, place = divmod(index, parts)
            path.append(place)
        return tuple(reversed(path))


def zone_name(path: tuple[int, ...]) -> str:
    """The zone of a path, such as `site1/rack0`."""
    return "/".join(f"{level}{place}" for level, place in zip(LEVELS, path, strict=False))


def parse_shape(text: str) -> tuple[int, ...]:
    """Parse `3` or `3x2`. UsageError."""
    typed = text.strip().lower()
    if not _SHAPE.fullmatch(typed) or typed.count("x") >= len(LEVELS):
        raise UsageError(
            f"{text[:40]!r}: must be 1 to {len(LEVELS)} positive numbers, joined by x",
            hint="3 is three sites, and 3x2 is three sites of two racks",
        )
    return tuple(map(int, typed.split("x")))
