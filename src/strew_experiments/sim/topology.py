"""Topology: the zones that machines are in, and the route between two of them.

Zones form a tree, and are named by their path, such as `region1/rack7`. A zone at the top is a
*site*, a zone at the bottom a *rack*; with one level they are the same. Each zone has a *trunk* in
each direction, which all flows across its boundary share. The delay between two machines is that of
the highest boundary between them.

Packets between sites have the size of the Internet's, and those within a site are jumbo frames. So
payload for another site takes more of a machine's link.

Packet loss between sites is not simulated packet by packet. It caps the rate of each connection at
MSS/RTT · sqrt(3/(2p)) (Mathis et al., "The Macroscopic Behavior of the TCP Congestion Avoidance
Algorithm", CCR 1997). That describes Reno, and CUBIC at high loss; BBR loses far less.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

from strew.errors import UsageError

if TYPE_CHECKING:
    from strew_experiments.sim.network import Flow

SITE_RATE_RATIO = 0.1
"""Default rate of a site's link, as a share of a machine's."""

SITE_RTT_S = 0.06
"""Default round trip between sites."""

SITE_QUEUE_S = 0.02
"""How long data waits at a site's link while it is full."""

SEGMENT_BYTES = 1448
"""Payload of a TCP segment on Ethernet."""

FAR_COST = (1514 / SEGMENT_BYTES) / (9014 / 8948)
"""What payload takes of a link in such segments, over what it takes in jumbo frames."""

RACKS_MAX = 1000
RTT_MAX_S = 20.0

LEVEL_NAMES = (("site",), ("region", "rack"), ("region", "site", "rack"))
"""What the zones of each level are called, by the number of levels."""


@dataclass(frozen=True, kw_only=True)
class Sites:
    """A network of sites. Rates are payload in bytes/s each way, `math.inf` if unlimited. The last
    value of a tuple of rates or round trips repeats. Sites count from 0, which has the origin."""

    shape: tuple[int, ...] = ()
    """The number of sites, then of the zones in each zone of the level above. Empty: no sites."""
    rates_bytes_per_s: tuple[float, ...] = ()
    """Of each site's link. Empty: `SITE_RATE_RATIO` of a machine's rate."""
    up_rates_bytes_per_s: tuple[float, ...] = ()
    """Out of each site, where that is less. The bounds of a run do not count these."""
    rtt_s: float | None = None
    """Between machines of two sites. None: `SITE_RTT_S`."""
    inner_rates_bytes_per_s: tuple[float, ...] = ()
    """Of the zones' links on each level below the sites. Empty: unlimited."""
    inner_rtts_s: tuple[float, ...] = ()
    """Across a boundary of each level below the sites. Empty: as within a rack."""
    loss: float = 0.0
    """Share of packets that is lost between sites."""
    nat: bool = False
    """All sites but the first are behind NAT: no connection can be opened into them."""
    zones: Literal["all", "none", "all but origin"] = "all"
    """Which machines are told their zone."""
    order: tuple[int, ...] = ()
    """These sites join first, in this order. Empty: machines hear of a name in random order."""

    @property
    def racks(self) -> int:
        """The number of zones on the lowest level."""
        return math.prod(self.shape)

    def site_of(self, rack: int) -> int:
        """The site that a rack is in."""
        return rack // math.prod(self.shape[1:])

    def turn_of(self, rack: int) -> int:
        """The place of a rack's site in the order of joining."""
        site = self.site_of(rack)
        return self.order.index(site) if site in self.order else len(self.order)

    def rate_of(self, site: int, machine_bytes_per_s: float) -> float:
        """The rate of a site's link."""
        return _repeated(self.rates_bytes_per_s, site, SITE_RATE_RATIO * machine_bytes_per_s)

    @property
    def round_trip_s(self) -> float:
        """Between machines of two sites."""
        return SITE_RTT_S if self.rtt_s is None else self.rtt_s

    @property
    def connection_bytes_per_s(self) -> float:
        """The most that one connection between two sites carries in spite of the loss."""
        if not self.loss or not self.round_trip_s:
            return math.inf
        return SEGMENT_BYTES / self.round_trip_s * math.sqrt(1.5 / self.loss)

    def check(self) -> None:
        """Raises UsageError if a value is out of range."""
        if not self.shape:
            if self != Sites():
                raise UsageError("the network has no sites", hint="give --sites, such as --sites 3")
            return
        shape = "x".join(map(str, self.shape))
        if len(self.shape) > len(LEVEL_NAMES) or min(self.shape) < 1 or self.racks > RACKS_MAX:
            raise UsageError(
                f"sites {shape}: must have at most {len(LEVEL_NAMES)} levels, and from 1 to "
                f"{RACKS_MAX} zones on the lowest"
            )
        if len(self.rates_bytes_per_s) > self.shape[0]:
            raise UsageError(f"sites {shape}: there are more rates than sites")
        if len(self.inner_rates_bytes_per_s) >= len(self.shape):
            raise UsageError(f"sites {shape} have no racks", hint="give a shape such as 3x10")
        rates = self.rates_bytes_per_s + self.up_rates_bytes_per_s + self.inner_rates_bytes_per_s
        if not all(rate > 0.0 for rate in rates):
            raise UsageError("the rate of a link must be above 0")
        for rtt_s in (self.round_trip_s, *self.inner_rtts_s):
            if not 0.0 <= rtt_s <= RTT_MAX_S:
                raise UsageError(f"round trip {rtt_s:g} s: must be from 0 to {RTT_MAX_S:g} s")
        if not 0.0 <= self.loss < 1.0:
            raise UsageError(f"site loss {self.loss:g}: must be at least 0 and below 1")
        if not all(0 <= site < self.shape[0] for site in self.order):
            raise UsageError(f"sites {shape}: the order names a site that does not exist")


def _repeated(values: Sequence[float], position: int, default: float) -> float:
    return values[min(position, len(values) - 1)] if values else default


class Trunk:
    """One direction of a zone's link. No flow gets more than `share`, which the network sets so
    that the flows fill the link (max-min fairness). Rates are counted as those of flows are.

    An `even` trunk is cheaper and less exact. Its share is its rate over the number of flows, and a
    flow keeps its rate until its sender's uplink is divided again.
    """

    __slots__ = ("bytes_per_s", "even", "flows", "load", "queue_s", "share")

    def __init__(self, bytes_per_s: float, queue_s: float, even: bool) -> None:
        self.bytes_per_s = bytes_per_s
        self.queue_s = queue_s
        self.even = even
        self.flows: dict[Flow, None] = {}
        self.load = 0.0
        """The sum of the flows' rates."""
        self.share = math.inf


class Zone:
    """A site, a rack or a zone between them. `level` is 0 for a site."""

    def __init__(
        self, path: str, level: int, bytes_per_s: float, latency_s: float, *, even: bool = False
    ) -> None:
        self.path = path
        self.level = level
        self.bytes_per_s = bytes_per_s
        self.latency_s = latency_s
        """One way, to the other zones of the same parent."""
        queue_s = SITE_QUEUE_S if level == 0 and not even else 0.0
        self.out = Trunk(bytes_per_s, queue_s, even)
        self.into = Trunk(bytes_per_s, queue_s, even)
        self.behind_nat = False
        self.entered_bytes = 0.0
        self.left_bytes = 0.0


@dataclass(frozen=True, slots=True)
class Route:
    """The way from one rack to another. `trunks` are those with a limit, `bytes_per_s` is the limit
    of one connection, and `is_open` says whether a connection can be opened in this direction.
    A route that `is_far` joins two sites."""

    latency_s: float
    leaves: tuple[Zone, ...] = ()
    enters: tuple[Zone, ...] = ()
    trunks: tuple[Trunk, ...] = ()
    bytes_per_s: float = math.inf
    loss: float = 0.0
    is_open: bool = True
    is_far: bool = False

    @property
    def cost(self) -> float:
        """What a byte of payload takes of the links on this route."""
        return FAR_COST if self.is_far else 1.0


class Topology:
    """`paths` has the zones of each rack, from its site down; without zones there is one rack with
    an empty path. `latency_s` is one way within a rack."""

    def __init__(
        self, latency_s: float, paths: Sequence[tuple[Zone, ...]] = ((),), sites: Sites = Sites()
    ) -> None:
        self.paths = paths
        self._sites = sites
        self._local = Route(latency_s)
        self._routes: dict[tuple[int, int], Route] = {}

    @property
    def zones(self) -> list[Zone]:
        """All zones, each before those within it."""
        return list(dict.fromkeys(zone for path in self.paths for zone in path))

    def name_of(self, rack: int) -> str:
        """The path of a rack; empty if there are no zones."""
        return self.paths[rack][-1].path if self.paths[rack] else ""

    def route(self, source: int, target: int) -> Route:
        """The route between two racks."""
        if source == target:
            return self._local
        route = self._routes.get((source, target))
        if route is None:
            route = self._routes[source, target] = self._find_route(source, target)
        return route

    def _find_route(self, source: int, target: int) -> Route:
        leaves = tuple(zone for zone in self.paths[source] if zone not in self.paths[target])
        enters = tuple(zone for zone in self.paths[target] if zone not in self.paths[source])
        trunks = [*(zone.out for zone in leaves), *(zone.into for zone in enters)]
        is_far = enters[0].level == 0 and bool(self._sites.shape)
        return Route(
            enters[0].latency_s,
            leaves,
            enters,
            tuple(trunk for trunk in trunks if trunk.bytes_per_s < math.inf),
            FAR_COST * self._sites.connection_bytes_per_s if is_far else math.inf,
            self._sites.loss if is_far else 0.0,
            not enters[0].behind_nat,
            is_far,
        )


def racks_topology(racks: int, bytes_per_s: float, latency_s: float) -> Topology:
    """Racks on one core switch, which adds no delay."""
    zones = [Zone(f"rack{rack}", 0, bytes_per_s, latency_s, even=True) for rack in range(racks)]
    return Topology(latency_s, [(zone,) for zone in zones])


def sites_topology(sites: Sites, machine_bytes_per_s: float, latency_s: float) -> Topology:
    """The zones of a network of sites."""
    names = LEVEL_NAMES[len(sites.shape) - 1]
    paths: list[tuple[Zone, ...]] = []
    for site in range(sites.shape[0]):
        rate = sites.rate_of(site, machine_bytes_per_s)
        zone = Zone(f"{names[0]}{site}", 0, rate, sites.round_trip_s / 2.0)
        up_rate = min(rate, _repeated(sites.up_rates_bytes_per_s, site, rate))
        zone.into.bytes_per_s, zone.out.bytes_per_s = FAR_COST * rate, FAR_COST * up_rate
        zone.behind_nat = sites.nat and site > 0
        paths.append((zone,))
    for level, count in enumerate(sites.shape[1:], 1):
        rate = _repeated(sites.inner_rates_bytes_per_s, level - 1, math.inf)
        across_s = _repeated(sites.inner_rtts_s, level - 1, 2.0 * latency_s) / 2.0
        paths = [
            (*path, Zone(f"{path[-1].path}/{names[level]}{number}", level, rate, across_s))
            for path, number in itertools.product(paths, range(count))
        ]
    return Topology(latency_s, paths, sites)
