"""Requests chunks from other sites, in about the order of the file.

A gateway does this for its site, and so does a node that fetches from named sources. `far_sites`
has the rules for which site is asked for which chunk.

Distance must not cost rate, so each sender has as many requests open as it delivered in the last
few round trips. That grows as TCP's slow start does until a link is full, and shrinks with it. The
requests wait at the sender as indexes, so they take no memory for payload.

A sender is late by its own round trip and pace, and only beside others that deliver: if all slow
down, this site's link has, and asking again would send the chunks twice.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

from strew.protocol.messages import Cancel, PeerId, Request
from strew.swarm.far_sites import FarSite, Probing, ranked_sites, share_of
from strew.swarm.neighbour import Neighbour
from strew.swarm.slots import FAR_PIPELINE_MAX
from strew.swarm.state import SwarmState
from strew.swarm.timing import REQUEST, Pace, Timeout

WINDOW_ROUND_TRIPS, WINDOW_SPARE_S = 2.5, 0.05
"""A sender has requests for this time. Lower: the window grows more slowly than TCP's, and busy
processors leave gaps. Higher: sites that share chunks learn later what the other has."""

START_BYTES = 512 << 10
"""Requested in all before anything is known of the links."""

SENDERS_MIN, SENDERS_MAX, CHUNKS_PER_SENDER = 8, 24, 32
"""Senders at once: one for so many chunks of the artifact, within these bounds. More spread the
load and make up for lost packets, but each chunk takes longer to pass a site."""

PATIENCE = Timeout(4.0, 0.5)
"""Another gateway has this long to fetch a chunk of its share, and to announce it."""

SPAN_MIN, SPAN_RATIO = 32, 3
"""Gateways divide a span of chunks from the first missing one: so many at least, and this multiple
of what all of them have under way. Lower: they take each other's chunks. Higher: a site receives
the file less in order."""

DOUBT_RATIO = 8.0
"""A sender is late after this many timeouts even if no other delivers."""

UNTIMED_BYTES = 256 << 10
"""Until chunks were timed, one may take the setting `chunk-stall` once more for so many bytes."""


@dataclass(slots=True)
class _Sender:
    """A far neighbour that has been asked."""

    recent_bytes: float = 0.0
    """What it delivered, decaying with the time of its window."""
    recent_s: float = 0.0
    progress_s: float = 0.0
    """When it last began or ended a chunk, or got a request while it had none."""
    stored_then: int = 0
    """The chunks that had come from all senders by then."""
    waiting_bytes: int = 0
    """Requested and not yet arriving."""
    refused: bool = False
    """It gets no request before the next tick."""


class Importing:
    """Decides which chunk is requested from which far neighbour."""

    def __init__(self, state: SwarmState, stall_s: float) -> None:
        self._state = state
        self._imports = state.imports
        self._stall_s = stall_s
        chunks = len(state.lengths)
        self._senders_max = min(max(SENDERS_MIN, chunks // CHUNKS_PER_SENDER), SENDERS_MAX)
        self._senders: dict[Neighbour, _Sender] = {}
        self._ranked: list[list[FarSite]] | None = None
        """None after a change of the neighbours."""
        self._site_of: dict[Neighbour, FarSite] = {}
        self._is_stirred = False
        """Something has happened that may allow a request."""
        self._pace = Pace()
        self._probing = Probing(self._senders_max * state.average_bytes)
        self._stored = 0

        # one look for each time of patience
        self._look_s = 0.0
        self._available = 0
        self._overdue = 0
        """What other sites had at the look before the last."""
        self._held_better = 0
        self._held_better_long = 0
        """The same for what better sites had, and worse ones too."""

    # --- neighbours ------------------------------------------------------------------------------

    def on_changed(self) -> None:
        """A far neighbour came or left, or its site or reliability has changed."""
        self._ranked, self._is_stirred = None, True

    def on_have(self, neighbour: Neighbour) -> None:
        """A far neighbour has more chunks."""
        self._is_stirred = True
        if self._ranked is not None and not neighbour.unreliable:
            self._site_of[neighbour].held |= neighbour.have.bits

    def on_left(self, neighbour: Neighbour) -> None:
        """What a far neighbour was to send may be requested elsewhere."""
        self._imports.remove_sender(neighbour)
        self._senders.pop(neighbour, None)
        self.on_changed()

    def _sites(self) -> list[list[FarSite]]:
        if self._ranked is None:
            self._ranked = ranked_sites(self._state.far.values(), self._state.zone)
            sites = (site for group in self._ranked for site in group)
            self._site_of = {source: site for site in sites for source in site.sources}
        return self._ranked

    # --- requests --------------------------------------------------------------------------------

    def request(self, now: float, *, first: int, only_named: bool) -> None:
        """Fill the windows of the senders, from chunk `first` on. With `only_named` those of named
        sources alone."""
        if not self._is_stirred:
            return
        self._is_stirred = False
        state, groups = self._state, self._sites()
        quota = max(1, self._senders_max // max(1, sum(map(len, groups))))
        wanted = state.lacked_by_site
        wanted ^= wanted & (state.incoming.in_flight | self._imports.in_flight)
        wanted = (wanted >> first << first) or wanted
        if not wanted:
            return
        better, peers = 0, [state.me]
        for group in groups:
            share = share_of(sorted(peers).index(state.me), len(peers), len(state.lengths))
            span_chunks = self._span_chunks(group, len(peers))
            if (wanted & better).bit_count() > span_chunks:
                return  # the better sites are far ahead
            span = _span(wanted ^ (wanted & better), span_chunks)
            for site in group:
                for source in self._usable(site, quota, only_named):
                    wanted = self._fill(source, wanted, better, share, span, now)
            if only_named or self._probing.is_open or group is groups[-1] or not wanted:
                continue
            least = state.have.count - self._span_chunks(groups[-1], len(peers) + len(group))
            for site in group:
                better |= site.held
                if site.imports and least <= site.held.bit_count() < len(state.lengths):
                    peers.append(PeerId(site.gateway))

    def _span_chunks(self, group: list[FarSite], gateways: int) -> int:
        """The length of the span in which so many gateways divide the chunks of these sites."""
        deliveries = self._imports.from_sender
        under_way = sum(len(deliveries(source)) for site in group for source in site.sources)
        return max(SPAN_MIN, SPAN_RATIO * gateways * (under_way + 1))

    def _usable(self, site: FarSite, quota: int, only_named: bool) -> list[Neighbour]:
        """The machines of a site that may be asked: those that are sending, and as many more as its
        `quota` allows. One that assigns chunks is spared unless it offers, or is the only one."""
        sources = [n for n in site.sources if n.is_named] if only_named else site.sources
        is_busy = self._imports.senders().__contains__
        if any(not (n.assigns or n.unreliable) and n.have.count for n in sources):
            sources = [n for n in sources if n.offers or n.is_named or not n.assigns]
        busy = [n for n in sources if is_busy(n)]
        room = min(
            quota - sum(not n.stalls for n in busy),
            SENDERS_MAX - len(self._imports.senders()),
        )
        if room <= 0:
            return busy
        missing = self._state.missing
        idle = [n for n in sources if not is_busy(n) and n.have.bits & missing]
        idle.sort(key=lambda n: (n.unreliable, n.refusals, -n.have.count))
        return busy + idle[:room]

    def _fill(
        self, source: Neighbour, wanted: int, better: int, share: int, span: int, now: float
    ) -> int:
        """Request chunks of `wanted` until the source's window is full. Returns the rest."""
        state = self._state
        sender = self._senders.setdefault(source, _Sender())
        window_bytes = self._window_bytes(source, sender, now)
        if sender.refused or sender.waiting_bytes >= window_bytes:
            return wanted
        if source.stalls and self._imports.from_sender(source):
            return wanted  # it was late: one chunk at a time
        at_source = wanted & source.have.bits
        at_source ^= at_source & better
        while at_source and sender.waiting_bytes < window_bytes:
            index = self._choose(at_source, share, span)
            deliveries = len(self._imports.from_sender(source))
            if index is None or deliveries >= (1 if source.stalls else FAR_PIPELINE_MAX):
                break
            if not deliveries:
                sender.progress_s, sender.stored_then = now, self._stored
            at_source ^= 1 << index
            wanted ^= 1 << index
            sender.waiting_bytes += state.lengths[index]
            self._imports.request(source, index, now)
            state.send(source, Request(state.key, index))
        return wanted

    def _choose(self, at_source: int, share: int, span: int) -> int | None:
        """The first chunk of this gateway's share within the span, else the last overdue one in it,
        else the first of its share beyond."""
        if own := at_source & share & span:
            return _lowest(own)
        if overdue := at_source & span & self._overdue:
            return overdue.bit_length() - 1
        own = at_source & share
        return _lowest(own) if own else None

    def _window_bytes(self, source: Neighbour, sender: _Sender, now: float) -> float:
        """The bytes that may be requested from a source and not be arriving yet; one chunk at
        least."""
        window_bytes = max(1.0, _recent_bytes(source, sender, now))
        if source.received_bytes >= START_BYTES:
            return window_bytes
        return max(window_bytes, START_BYTES / min(len(self._site_of), self._senders_max))

    def cancel(self, source: Neighbour, index: int) -> bool:
        """A request is no longer open. False if it was not."""
        if not self._imports.cancel(source, index):
            return False
        self._senders[source].waiting_bytes -= self._state.lengths[index]
        self._is_stirred = True
        return True

    def cancel_all(self, source: Neighbour) -> None:
        """Withdraw the open requests to a source."""
        for request in self._imports.requests(source):
            self.cancel(source, request.index)
            self._state.send(source, Cancel(self._state.key, request.index))

    def on_refusal(self, source: Neighbour, index: int) -> None:
        """The source does not have a chunk after all."""
        if self.cancel(source, index):
            source.refusals += 1
            source.have.discard(index)
            self._senders[source].refused = True
            self.on_changed()

    # --- arriving chunks -------------------------------------------------------------------------

    def on_arriving(self, source: Neighbour, index: int, now: float) -> None:
        """A chunk's header came."""
        sender = self._senders.setdefault(source, _Sender())
        if self._imports.begin(source, index, now, pushed=False) is not None:
            sender.waiting_bytes -= self._state.lengths[index]
        sender.progress_s, sender.stored_then = now, self._stored
        self._is_stirred = True

    def on_stored(self, source: Neighbour | None, index: int, now: float) -> None:
        """A chunk is stored; `source` is None if it did not come from another site."""
        state, at_once = self._state, self._imports.arrival_count
        for request in [d for d in self._imports.for_chunk(index) if not d.arriving]:
            self.cancel(request.sender, index)
            state.send(request.sender, Cancel(state.key, index))
        started_s = self._imports.complete(source, index)
        if source is None or started_s is None:
            return
        length_bytes, seconds = state.lengths[index], max(now - started_s, 1e-6)
        sender = self._senders[source]
        sender.recent_bytes = _recent_bytes(source, sender, now) + length_bytes
        sender.recent_s = sender.progress_s = now
        sender.stored_then = self._stored = self._stored + 1
        source.count_received(length_bytes, seconds)
        self._pace.add_sample(length_bytes, seconds, at_once)
        self._probing.count(length_bytes)
        self._is_stirred = True
        if source.unreliable:
            source.unreliable = False
            self.on_changed()

    def on_failed(self, source: Neighbour, index: int) -> None:
        """What was arriving is not kept."""
        self._imports.fail(source, index)
        self.on_changed()

    # --- time ------------------------------------------------------------------------------------

    def tick(self, now: float) -> None:
        """Request elsewhere what is late, and see which chunks other gateways have left undone."""
        self._is_stirred = True
        for sender in self._senders.values():
            sender.refused = False
        for source in list(self._imports.senders()):
            if self._is_late(source, now):
                self._give_up(source, now)
        if now >= self._look_s:
            self._look(now)

    def _look(self, now: float) -> None:
        state = self._state
        rtt_s = max((source.rtt_s for source in self._imports.senders()), default=0.0)
        self._look_s = now + PATIENCE.seconds(rtt_s + self._pace.seconds(state.average_bytes))
        available = twice = 0
        for group in self._sites():
            held = 0
            for site in group:
                held |= site.held
            twice |= available & held
            available |= held
        self._overdue, self._available = self._available, available
        self._held_better_long, self._held_better = self._held_better, twice
        waiting = self._held_better_long & state.lacked_by_site
        self._probing.step(now, is_held_back=bool(waiting & ~self._imports.in_flight))

    def _is_late(self, source: Neighbour, now: float) -> bool:
        state, sender = self._state, self._senders[source]
        senders = len(self._imports.senders())
        length_bytes = max(
            (state.lengths[arrival.index] for arrival in self._imports.arrivals(source)),
            default=state.average_bytes,
        )
        expected_s = source.received_pace * length_bytes
        expected_s = max(expected_s, self._pace.seconds(length_bytes, senders))
        timeout_s = REQUEST.seconds(source.rtt_s + expected_s)
        if not self._pace.known:
            timeout_s = max(timeout_s, self._stall_s * (1 + length_bytes / UNTIMED_BYTES))
        others_deliver = self._stored - sender.stored_then >= 2 * senders
        if senders > 1 and not others_deliver:
            timeout_s *= DOUBT_RATIO
        return now - sender.progress_s > timeout_s

    def _give_up(self, source: Neighbour, now: float) -> None:
        """What a late source was to send may be requested from others."""
        sender = self._senders[source]
        sender.progress_s, sender.stored_then, sender.refused = now, self._stored, True
        source.stalls += 1
        source.unreliable = True
        self.cancel_all(source)
        for arrival in self._imports.arrivals(source):
            self._imports.mark_late(arrival, now)
        self.on_changed()

    def shift_times(self, late_s: float) -> None:
        """This process did not run for `late_s`: no sender is later for that."""
        for sender in self._senders.values():
            sender.progress_s += late_s


def _recent_bytes(source: Neighbour, sender: _Sender, now: float) -> float:
    """At a steady rate this is what the source delivers in the time of its window."""
    window_s = WINDOW_ROUND_TRIPS * source.rtt_s + WINDOW_SPARE_S
    return sender.recent_bytes * math.exp(min(0.0, sender.recent_s - now) / window_s)


def _span(wanted: int, chunks: int) -> int:
    """The range of the file that has about the first so many chunks of `wanted`, as a bit set. An
    update lacks only some."""
    head = _lowest(wanted) if wanted else 0
    width = chunks * (wanted.bit_length() - head) // max(1, wanted.bit_count())
    return (1 << min(width, wanted.bit_length())) - 1 << head


def _lowest(bits: int) -> int:
    """The first chunk of a bit set that is not empty."""
    return (bits & -bits).bit_length() - 1
