"""Decides which far neighbours a gateway asks, and for which chunks.

A site is asked only for what no site of a better rank has (`ranking`). So a chunk crosses each
boundary of zones once, and leaves the origin's site once.

Gateways that advance side by side divide the chunks of a worse site among them by index, tell each
other what they have requested, and get the rest from each other. A site that falls behind has no
share any more and finds all that it needs at the others: a slow site becomes a leaf, and nobody has
to measure its link. What a gateway leaves undone for long, another takes, from the far end so that
the two do not meet (work stealing).

Among many sites no gateway knows all others. There the few with the lowest ids are the *feeders*,
which divide the chunks of the origin's site; the others ask it only if they get nothing else.

If the better sites have chunks but send them slowly, all sites are asked for a while (`Probing`).

Some neighbours are *spared*: those without patches if others send them (`bases`), and sites with a
thin uplink (`uplinks`). They have no rank and no share, and are asked only for chunks that no other
neighbour has had for a while.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain

from strew.content.availability import Availability
from strew.content.bitfield import bits_of, indexes_of
from strew.protocol.gateways import Fetching
from strew.protocol.zones import shared_levels
from strew.swarm.sites.bases import Bases
from strew.swarm.sites.ranking import (
    Choice,
    FarSite,
    Lasting,
    Probing,
    Rank,
    SiteKey,
    Taken,
    ranked_sites,
    share_of,
    site_key_of,
    span_of,
)
from strew.swarm.sites.uplinks import Uplinks
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState

SENDERS_MIN, SENDERS_MAX, CHUNKS_PER_SENDER = 8, 24, 32
"""Senders at once: one for this many chunks of the artifact, within these bounds. More spread the
load and make up for lost packets, but each chunk takes longer to pass a site."""

SPAN_MIN, SPAN_RATIO = 32, 5
"""Gateways divide a span of chunks from the first missing one: this many at least, and this
multiple of what all of them have under way. Lower: they take each other's chunks. Higher: a site
receives the file less in order."""

BEHIND_RATIO = 0.33
"""A gateway that is this share of a span behind a better site asks no worse one. The other leaves
it its share until it is a whole span behind, so that the two never fetch the same chunks."""

IN_ORDER_SITES_MAX = 4
"""With more sites than this, chunks are taken at random: not all gateways may know each other, and
each needs chunks that the others lack."""

FEEDERS_MAX = 16
"""The most feeders. Lower: each feeder's link must carry more. Higher: chunks leave the origin's
site more slowly."""


class Sourcing:
    """Chooses the far senders of one swarm, and the chunks to request from each."""

    def __init__(self, state: SwarmState, bases: Bases) -> None:
        self._bases = bases
        self._state = state
        self._imports = state.imports
        chunks = len(state.lengths)
        self._senders_max = min(max(SENDERS_MIN, chunks // CHUNKS_PER_SENDER), SENDERS_MAX)
        self._ranked: list[list[FarSite]] | None = None
        """The sites in groups of equal rank; None after a change of the neighbours."""
        self._site_of: dict[Neighbour, FarSite] = {}
        """The neighbours that are not spared."""
        self.uplinks = Uplinks()
        self._candidates: list[FarSite] = []
        """The sites of `_ranked`, and the thin ones."""
        self._thin: set[SiteKey] = set()
        self._only_spared = Lasting()
        """What spared neighbours have, and no others."""
        self.feeders: list[str] = []
        """The lowest ids of gateways that know many sites and the origin's, in order."""
        self.probing = Probing()
        self._taken = Taken()
        self._passed = 0
        """Chunks of other gateways' shares that this one has passed in its own."""
        self._overdue = Lasting()
        """The chunks of `_passed` that the other gateways have had time for."""
        self._spans = 0
        """The parts of the file in which the other gateways are at work."""
        self._stuck = Lasting()
        """Overdue chunks in `_spans`, for which the other gateways have had that time twice."""
        self._held_twice = Lasting()
        """What better sites have, and worse ones too."""

    # --- the sites -------------------------------------------------------------------------------

    def on_changed(self) -> None:
        """A far neighbour came or left, or its site or reliability has changed."""
        self._ranked = None

    def on_have(self, neighbour: Neighbour) -> None:
        """A far neighbour has more chunks."""
        if self._ranked is not None and neighbour in self._site_of and not neighbour.unreliable:
            self._site_of[neighbour].held |= neighbour.have.bits

    def _groups(self) -> list[list[FarSite]]:
        """The sites that are not spared, in groups of equal rank, the best first. An origin that is
        filled by its sources alone spares none."""
        if self._ranked is None:
            state = self._state
            patching = self._bases.senders() if state.takes_offers else []
            ranked = ranked_sites(patching or state.far.values(), state.zone)
            self._candidates = list(chain.from_iterable(ranked)) if state.takes_offers else []
            self._thin = self.uplinks.thin(self._candidates)
            groups = ([site for site in group if site.key not in self._thin] for group in ranked)
            self._ranked = [group for group in groups if group]
            sites = chain.from_iterable(self._ranked)
            self._site_of = {source: site for site in sites for source in site.sources}
        return self._ranked

    def is_thin(self, neighbour: Neighbour) -> bool:
        """Whether a far neighbour's site had a thin uplink at the last choice."""
        return site_key_of(neighbour) in self._thin

    def spared(self) -> list[Neighbour]:
        """The far neighbours that are only asked as a last resort."""
        self._groups()
        return [n for n in self._state.far.values() if n not in self._site_of]

    def sites(self) -> Iterator[FarSite]:
        """The sites that are not spared, the best first."""
        return chain.from_iterable(self._groups())

    @property
    def held(self) -> int:
        """What reliable far neighbours have, as a bit set."""
        return _held_by(self.sites())

    # --- other gateways --------------------------------------------------------------------------

    def add_feeders(self, nodes: Iterable[str]) -> None:
        """Add gateways that can fetch from the origin's site. The lowest ids become the feeders."""
        self.feeders = sorted({*self.feeders, *nodes})[:FEEDERS_MAX]

    def on_fetching(self, sender: Neighbour, message: Fetching) -> None:
        """Another gateway has requested chunks. Those of a spared site are not left to it."""
        if sender.is_far and self._ranked is not None and sender not in self._site_of:
            return
        chunks = len(self._state.lengths)
        bits = bits_of([index for index in message.indexes if 0 <= index < chunks], chunks)
        self._taken.add((-shared_levels(self._state.zone, message.zone), False), bits)

    def taken(self, rank: Rank) -> int:
        """What better sites have requested from sites of this rank, as a bit set."""
        groups = self._groups()
        is_best = bool(groups) and rank <= groups[0][0].rank
        spares = len(self._site_of) < len(self._state.far)
        return 0 if is_best and spares else self._taken.by_better_than(rank)

    def announce(self, rank: Rank, requested: int) -> None:
        """Tell better sites what this one has requested from sites of a rank. A Have would tell
        them a chunk's time later, when they may have requested it too."""
        state = self._state
        message = Fetching(state.key, list(indexes_of(requested)), state.zone)
        for site in self.sites():
            if site.rank < rank and site.imports and site.held != state.all:
                state.send(max(site.sources, key=lambda n: n.makes_plans), message)

    def look(self, now: float) -> None:
        """Find the chunks that have waited at other sites or for other gateways. To be called
        whenever other gateways have had time to fetch a chunk."""
        state = self._state
        available = twice = 0
        for held in map(_held_by, self._groups()):
            twice |= available & held
            available |= held
        at_spared = 0
        for neighbour in self.spared():
            at_spared |= neighbour.have.bits
        self._only_spared.look(at_spared & ~available)
        self._taken.look()
        self._overdue.look(self._passed)
        self._stuck.look(self._overdue.bits & self._spans)
        self._held_twice.look(twice)
        waiting = self._held_twice.bits & state.lacked_by_site & ~self._imports.in_flight
        noise_bytes = (1 + len(self._imports.senders())) * state.average_bytes
        self.probing.step(now, noise_bytes, is_held_back=bool(waiting))

    # --- the choice ------------------------------------------------------------------------------

    def choose(self, wanted: int, *, only_named: bool) -> dict[Neighbour, Choice]:
        """The neighbours that may be asked, the best first, and for which chunks of `wanted`. With
        `only_named` named sources alone."""
        if self._ranked is not None and self.uplinks.thin(self._candidates) != self._thin:
            self._ranked = None
        state, groups = self._state, self._groups()
        sites = sum(map(len, groups))
        quota = max(1, self._senders_max // max(1, sites))
        asks_all = only_named or (self.probing.is_open and sites <= FEEDERS_MAX)
        count = len(state.lengths) - state.lacked_by_site.bit_count()
        choices: dict[Neighbour, Choice] = {}
        better, most = 0, 0  # what the groups so far have, and the count of their best site
        gateways: list[str] = [state.me]
        self._passed = self._spans = 0
        for group in groups:
            if most - count > BEHIND_RATIO * self._span_chunks(group, len(gateways)):
                break
            choice = self._choice_at(group, wanted, better, gateways, sites)
            sources = self._usable(group, wanted & ~better, quota, only_named)
            choices.update(dict.fromkeys(sources, choice))
            if asks_all or group is groups[-1]:
                continue
            least = count - self._span_chunks(groups[-1], len(gateways) + len(group))
            for site in group:
                better |= site.held
                most = max(most, site.held.bit_count())
                if site.imports and least <= site.held.bit_count() < len(state.lengths):
                    gateways.append(site.gateway)
        return choices | self._last_resort(wanted, only_named)

    def _last_resort(self, wanted: int, only_named: bool) -> dict[Neighbour, Choice]:
        """The spared neighbours that are asked after all."""
        state = self._state
        if not (chunks := wanted & self._only_spared.bits & ~self.held):
            return {}
        sites = list(chain.from_iterable(ranked_sites(self.spared(), state.zone)))
        choice = Choice((0, True), state.all ^ chunks, chunks, chunks, 0, None, None)
        return dict.fromkeys(self._usable(sites, chunks, self._senders_max, only_named), choice)

    def _choice_at(
        self, group: list[FarSite], wanted: int, better: int, gateways: list[str], sites: int
    ) -> Choice:
        """How chunks are chosen at a group of sites whose chunks these `gateways` divide."""
        state, is_shared = self._state, len(gateways) > 1
        span = span_of(wanted & ~better, self._span_chunks(group, len(gateways)))
        if sites > FEEDERS_MAX and is_shared and not group[0].imports:
            self.add_feeders((state.me,))
            gateways = self.feeders
        share = share_of(state.me, gateways, len(state.lengths))
        rng = state.rng if sites > IN_ORDER_SITES_MAX else None
        holders = None
        if rng and group[0].imports:
            holders = Availability()
            for site in group:
                holders.add(site.held)
        undone = self._overdue.bits & ~span | self._stuck.bits
        choice = Choice(group[0].rank, better, share, span, undone, rng, holders)
        self._spans |= span if is_shared else 0
        if share or not self._imports.senders():
            self._passed |= choice.passed(wanted & _held_by(group))
        return choice

    def _span_chunks(self, group: list[FarSite], gateways: int) -> int:
        """The length of the span in which this many gateways divide the chunks of these sites."""
        deliveries = self._imports.from_sender
        under_way = sum(len(deliveries(source)) for site in group for source in site.sources)
        return max(SPAN_MIN, SPAN_RATIO * gateways * (under_way + 1))

    def _usable(
        self, group: list[FarSite], wanted: int, quota: int, only_named: bool
    ) -> list[Neighbour]:
        """The machines of these sites that may be asked: of each site those that are sending, and
        more up to its `quota`. Of too many the slowest get no more requests, which makes room."""
        is_busy = self._imports.senders().__contains__
        usable: list[Neighbour] = []
        for site in group:
            sources = [n for n in site.sources if n.is_named] if only_named else site.willing()
            sources = [n for n in sources if is_busy(n) or n.have.bits & wanted]
            usable += sorted(sources, key=lambda n: (n.unreliable, not is_busy(n)))[:quota]
        usable.sort(key=lambda n: (n.unreliable, n.received_pace))
        sending = sum(is_busy(n) and not n.stalls for site in group for n in site.sources)
        idle = [n for n in usable if not is_busy(n)][: max(0, self._senders_max - sending)]
        return [n for n in usable[: self._senders_max] if is_busy(n) or n in idle]


def _held_by(sites: Iterable[FarSite]) -> int:
    held = 0
    for site in sites:
        held |= site.held
    return held
