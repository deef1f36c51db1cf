"""Finds the sites whose uplinks are too thin to be worth asking.

A site with an asymmetric line keeps up with the others, so it never becomes a leaf by falling
behind (`sourcing`). But whatever is left to it arrives late, and a full uplink also delays its own
requests and acknowledgements.

Sites are timed only while a chunk of theirs is arriving, so one that waits for chunks itself is not
slow. They are judged together, because many slow sites may bring more than one quick one. A thin
site keeps its last rate, and is asked again when the quick site slows down, or after a while.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec import Struct

from strew.swarm.sites.ranking import FarSite, SiteKey, site_key_of
from strew.swarm.state.incoming import Delivery
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.timing import MEMORY, Timeout

THIN_RATIO = 3.0
"""Sites are thin if one that has everything sends this many times faster than all of them together.
Lower: more copies leave the origin's site. Higher: thin uplinks delay other sites."""

CONNECTION_RATIO = 2.0
"""Each connection of a thin site must also be this many times slower. If this site's own link is
the limit, all connections are about equally quick, and a site with few of them only seems slow."""

RETRY_RATIO = 30.0
"""A thin site is tried again after this multiple of the time that its last chunks took. Lower: its
uplink is full more often. Higher: a short stall costs the origin's site more."""

TIMED = Timeout(8.0, 0.3)
"""A site must have sent for this many round trips before it is thin: TCP begins slowly."""


class _Timing(Struct):
    """What a site has sent. The first three sums decay with each chunk."""

    length_bytes: float = 0.0
    busy_s: float = 0.0
    """The time in which any of its chunks was arriving."""
    chunks_s: float = 0.0
    """The times of all its chunks, which may overlap."""
    total_s: float = 0.0
    stored_s: float = 0.0
    is_sure: bool = False

    def add(self, length_bytes: int, started_s: float, now: float, rtt_s: float) -> None:
        busy_s, kept = max(now - max(started_s, self.stored_s), 1e-6), 1.0 - MEMORY
        self.length_bytes = kept * self.length_bytes + length_bytes
        self.busy_s = kept * self.busy_s + busy_s
        self.chunks_s = kept * self.chunks_s + max(now - started_s, 1e-6)
        self.total_s += busy_s
        self.stored_s, self.is_sure = now, self.total_s >= TIMED.seconds(rtt_s)

    @property
    def rate(self) -> float:
        return self.length_bytes / self.busy_s

    @property
    def connection_rate(self) -> float:
        return self.length_bytes / self.chunks_s


class Uplinks:
    """Times the far sites of one swarm, to find the thin ones."""

    def __init__(self) -> None:
        self._timings: dict[SiteKey, _Timing] = {}
        self._estimates: dict[SiteKey, _Timing] = {}
        """The timings of sites whose first chunks are still arriving, as if these ended now."""
        self._thin: dict[SiteKey, _Timing] = {}

    def count(self, source: Neighbour, length_bytes: int, started_s: float, now: float) -> None:
        """Time a stored chunk from another site, whose header came at `started_s`."""
        timing = self._timings.setdefault(site_key_of(source), _Timing())
        timing.add(length_bytes, started_s, now, source.rtt_s)

    def tick(self, arrivals: Iterable[Delivery], lengths: Sequence[int], now: float) -> None:
        """Try thin sites again when that is due, and estimate untimed sites from their arriving
        chunks. On a thin uplink the first chunks may take many seconds."""
        for key, timing in self._thin.items():
            if now > timing.stored_s + RETRY_RATIO * timing.busy_s:
                self._timings.pop(key, None)
                self._estimates.pop(key, None)
        estimates: dict[SiteKey, _Timing] = {}
        for arrival in arrivals:
            source, key = arrival.sender, site_key_of(arrival.sender)
            if key not in self._timings and now - arrival.since_s >= TIMED.seconds(source.rtt_s):
                timing = estimates.setdefault(key, _Timing())
                timing.add(lengths[arrival.index], arrival.since_s, now, source.rtt_s)
        self._estimates |= estimates

    def thin(self, sites: Sequence[FarSite]) -> set[SiteKey]:
        """Those of these sites that are not to be asked. All other sites are forgotten."""
        keys = {site.key for site in sites}
        timings = self._timings = {key: t for key, t in self._timings.items() if key in keys}
        self._estimates = {key: t for key, t in self._estimates.items() if key in keys}
        whole = (timings[site.key] for site in sites if site.key in timings and site.is_whole)
        quick = max(whole, key=lambda timing: timing.rate, default=None)
        self._thin = {}
        if quick is None:
            return set()
        together = 0.0
        for key, timing in sorted(
            (self._estimates | timings).items(), key=lambda item: item[1].rate
        ):
            together += timing.rate
            if THIN_RATIO * together > quick.rate:
                break
            if timing.is_sure and CONNECTION_RATIO * timing.connection_rate < quick.connection_rate:
                self._thin[key] = timing
        return set(self._thin)
