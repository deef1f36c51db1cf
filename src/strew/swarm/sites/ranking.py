"""The other sites as a gateway sees them, and the sets of chunks with which `sourcing` chooses.

Sites are ranked: first those whose zone shares more levels with this one, and among equals the
origin's last.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import groupby
from typing import NamedTuple

from msgspec import Struct, field

from strew.content.availability import Availability
from strew.content.bitfield import lowest_index, random_index
from strew.protocol.zones import shared_levels
from strew.swarm.state.neighbour import Neighbour

PROBE_MIN_S, PROBE_MAX_S = 2.0, 64.0
"""All sites are asked for `PROBE_MIN_S` at least, and twice as long each time that it helped."""

SLOWER_RATIO = 0.75
"""The better sites hold this one back if they bring less than this share of what all did."""

Rank = tuple[int, bool]
"""Minus the levels that a site's zone shares with this one, and whether it is the origin's. The
lower, the better."""

SiteKey = tuple[str, str]
"""The id of a site's gateway or origin, or else its zone."""


class FarSite(Struct, eq=False):
    """The neighbours in one other site."""

    key: SiteKey
    rank: Rank
    sources: list[Neighbour] = field(default_factory=list)
    held: int = 0
    """What its reliable machines have, as a bit set."""

    @property
    def gateway(self) -> str:
        """The id of its gateway or origin; empty if it has none."""
        return self.key[0]

    @property
    def is_whole(self) -> bool:
        """Whether it has all chunks, or will have them without another site."""
        return any((n.is_with_origin or n.have.complete) and not n.unreliable for n in self.sources)

    @property
    def imports(self) -> bool:
        """Whether it requests chunks from other sites too."""
        return not self.rank[1]

    def willing(self) -> list[Neighbour]:
        """Its machines that may be asked. The one that makes the plan is spared, unless it offers
        or no other can send any."""
        if all(n.makes_plans or n.unreliable or not n.have.count for n in self.sources):
            return self.sources
        return [n for n in self.sources if n.offers or n.is_named or not n.makes_plans]


class Lasting:
    """The chunks that have been in some state for a while: at the last two looks."""

    __slots__ = ("_last", "bits")

    def __init__(self) -> None:
        self.bits = 0
        self._last = 0

    def look(self, bits: int) -> None:
        """Record the chunks that are in the state now."""
        self.bits, self._last = self._last, bits


class Taken:
    """The chunks that other gateways have requested since the look before the last."""

    __slots__ = ("_earlier", "_recent")

    def __init__(self) -> None:
        self._recent: dict[Rank, int] = {}
        self._earlier: dict[Rank, int] = {}

    def add(self, rank: Rank, bits: int) -> None:
        """Record chunks that the gateway of a site of this rank has requested."""
        self._recent[rank] = self._recent.get(rank, 0) | bits

    def look(self) -> None:
        """Forget the older requests: their chunks have arrived, or will not."""
        self._recent, self._earlier = {}, self._recent

    def by_better_than(self, rank: Rank) -> int:
        """What sites of a better rank have requested, as a bit set."""
        taken = 0
        for other, bits in (*self._recent.items(), *self._earlier.items()):
            taken |= bits if other < rank else 0
        return taken


class Choice(NamedTuple):
    """How chunks are chosen at the sites of one rank. Sets of chunks are bit sets."""

    rank: Rank
    better: int
    """What better sites have."""
    share: int
    """What this gateway fetches there."""
    span: int
    """The part of the file in which the gateways are at work."""
    undone: int
    """Chunks of other gateways' shares that this one may take."""
    rng: random.Random | None
    """The generator for a random choice; None to choose in the order of the file."""
    holders: Availability | None
    """With `rng`: the number of sites that have each chunk, if the rarest is to be taken."""

    def next_of(self, chunks: int) -> int | None:
        """The chunk to request of these, if any: the first of this gateway's share within the span;
        else one that another has left undone, where that is not at work; else the next own one."""
        chunks ^= chunks & self.better
        own = chunks & self.share
        if own and self.rng and self.holders:
            return random_index(self.holders.rarest(own), self.rng)
        if first := own & self.span:
            return random_index(first, self.rng) if self.rng else lowest_index(first)
        if undone := chunks & self.undone:
            return random_index(undone, self.rng) if self.rng else undone.bit_length() - 1
        return lowest_index(own) if own else None

    def passed(self, chunks: int) -> int:
        """Those of these chunks that come before all of this gateway's share among them."""
        chunks ^= chunks & self.better
        own = chunks & self.share
        return chunks & (own & -own) - 1


def site_key_of(neighbour: Neighbour) -> SiteKey:
    """The site of a far neighbour."""
    gateway = neighbour.gateway.node if neighbour.gateway is not None else ""
    return gateway, "" if gateway else neighbour.zone


def ranked_sites(neighbours: Iterable[Neighbour], zone: str) -> list[list[FarSite]]:
    """The sites of these neighbours in groups of equal rank, the best first. A site is known by its
    gateway. Machines that name none are grouped by zone, and ranked like the origin's site."""
    sites: dict[SiteKey, FarSite] = {}
    for neighbour in neighbours:
        claim, key = neighbour.gateway, site_key_of(neighbour)
        is_last = claim is None or claim.is_origin or neighbour.publishes
        rank = (-shared_levels(zone, neighbour.zone), is_last)
        site = sites.setdefault(key, FarSite(key, rank))
        site.rank = min(site.rank, rank)
        site.sources.append(neighbour)
        if not neighbour.unreliable:
            site.held |= neighbour.have.bits
    ordered = sorted(sites.values(), key=lambda site: site.rank)
    return [list(group) for _, group in groupby(ordered, key=lambda site: site.rank)]


def share_of(gateway: str, gateways: Sequence[str], chunks: int) -> int:
    """The chunks that a gateway fetches when `gateways` divide them, as a bit set; it may have
    higher bits. It has none if it is not among them."""
    if gateway not in gateways:
        return 0
    return _every(sorted(gateways).index(gateway), len(gateways), chunks)


@lru_cache(maxsize=64)
def _every(turn: int, turns: int, chunks: int) -> int:
    bits, width = 1 << turn, turns
    while width < chunks:
        bits |= bits << width
        width *= 2
    return bits


def span_of(wanted: int, chunks: int) -> int:
    """The range of the file that has about the first `chunks` chunks of `wanted`, as a bit set. An
    update lacks only some."""
    head = lowest_index(wanted) if wanted else 0
    width = chunks * (wanted.bit_length() - head) // max(1, wanted.bit_count())
    return (1 << min(width, wanted.bit_length())) - 1 << head


class Probing:
    """Finds out whether this site's own link limits it, or the links of the better sites.

    In both cases chunks wait at those sites. But only in the second does the rate rise when all
    sites are asked; in the first that would take the origin's link from others for nothing.
    """

    def __init__(self) -> None:
        self.is_open = False
        """Whether all sites are asked, whatever better ones have."""
        self._since_s = 0.0
        self._bytes = 0
        """The bytes received since `_since_s`."""
        self._open_s = PROBE_MIN_S / 2
        self._open_bytes_per_s: float | None = None
        """The rate while all sites were last asked."""
        self._shortfall_bytes = 0.0
        """By how much the better sites have stayed behind that rate since (a cumulative sum: Page,
        Biometrika 1954)."""

    def count(self, length_bytes: int) -> None:
        """Count a chunk that has come from another site."""
        self._bytes += length_bytes

    def step(self, now: float, noise_bytes: float, *, is_held_back: bool) -> None:
        """Decide whether all sites are asked. To be called regularly. `noise_bytes` may be arriving
        at once: less than that says nothing of a rate. `is_held_back`: chunks have waited at better
        sites for long, and worse ones have them too."""
        seconds = now - self._since_s
        if self.is_open:
            if seconds < self._open_s or self._bytes < 2 * noise_bytes:
                return
            self.is_open, self._open_bytes_per_s = False, self._bytes / seconds
        elif not is_held_back:
            self._shortfall_bytes, self._open_s = 0.0, PROBE_MIN_S / 2
        elif (
            self._open_bytes_per_s is None
            or self._shortfall(self._open_bytes_per_s, seconds) > noise_bytes
        ):
            self.is_open, self._shortfall_bytes = True, 0.0
            self._open_s = min(2 * self._open_s, PROBE_MAX_S)
        self._since_s, self._bytes = now, 0

    def _shortfall(self, bytes_per_s: float, seconds: float) -> float:
        expected_bytes = SLOWER_RATIO * bytes_per_s * seconds
        self._shortfall_bytes = max(0.0, self._shortfall_bytes + expected_bytes - self._bytes)
        return self._shortfall_bytes
