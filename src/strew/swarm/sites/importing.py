"""Requests chunks from other sites, in about the order of the file.

A gateway does this for its site, and so does a node that fetches from named sources. `sourcing`
decides which neighbour is asked for which chunk.

Distance must not cost rate, so each sender has as many requests open as it delivered in the last
few round trips. That grows as TCP's slow start does until a link is full, and shrinks with it. The
requests wait at the sender as indexes, so they take no memory for payload.

A sender is late by its own round trip and pace, and only beside others that deliver or are idle. If
all slow down, this site's link has, and asking again would send the chunks twice.
"""

from __future__ import annotations

import math

from msgspec import Struct, field

from strew.protocol.messages import Cancel, Request
from strew.swarm.sites.bases import Bases
from strew.swarm.sites.ranking import Choice, Rank
from strew.swarm.sites.sourcing import Sourcing
from strew.swarm.state.incoming import Delivery
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.slots import FAR_PIPELINE_MAX
from strew.swarm.state.state import FEW_CHUNKS, SwarmState
from strew.swarm.state.timing import PATIENCE, REQUEST, ChunkTimes

WINDOW_ROUND_TRIPS, WINDOW_SPARE_S = 2.5, 0.05
"""A sender has requests for this time. Lower: the window grows more slowly than TCP's, and busy
processors leave gaps. Higher: sites that share chunks learn later what the other has."""

GAP_S, QUEUED_MAX_S = 0.005, 0.5
"""After such a gap between two chunks, the second one has waited only for its request. That shows
how long queues make the round trip, which counts up to the second time."""

REQUESTS_MAX = FAR_PIPELINE_MAX // 2
"""The most open requests at one sender, which may still count as many that were cancelled."""

START_BYTES, SMALL_BYTES = 512 << 10, 2 << 20
"""The bytes that are requested in all before anything is known of the links. A small artifact is
requested whole."""

DOUBT_RATIO = 8.0
"""A sender is late after this many timeouts even if no other delivers."""

UNTIMED_BYTES = 256 << 10
"""Until chunks were timed, a chunk may take the setting `chunk-stall` once, and once more for each
part of this size."""


class _Sender(Struct):
    """A far neighbour that has been asked."""

    recent_bytes: float = 0.0
    """What it delivered, decaying with the time of its window."""
    recent_s: float = 0.0
    queued_s: float = 0.0
    """By how much the round trip is longer than the shortest."""
    progress_s: float = 0.0
    """When it last began or ended a chunk, or got a request while it had none."""
    stored_then: int = 0
    """The chunks that had come from all senders by then."""
    waiting_bytes: int = 0
    """The bytes that are requested and not yet arriving."""
    _waiting: dict[int, int] = field(default_factory=dict)
    """Their share of each chunk. The length of a provisional chunk may be corrected meanwhile."""
    refused: bool = False
    """It gets no request before the next tick."""

    def add_waiting(self, index: int, length_bytes: int) -> None:
        self.waiting_bytes += length_bytes - self._waiting.get(index, 0)
        self._waiting[index] = length_bytes

    def remove_waiting(self, index: int) -> None:
        self.waiting_bytes -= self._waiting.pop(index, 0)


class Importing:
    """Keeps the windows of far senders full."""

    def __init__(self, state: SwarmState, bases: Bases, stall_s: float) -> None:
        self._state = state
        self._imports = state.imports
        self._stall_s = stall_s
        self.sourcing = Sourcing(state, bases)
        size_bytes = state.average_bytes * len(state.lengths)
        self._start_bytes = size_bytes if size_bytes <= SMALL_BYTES else START_BYTES
        self._senders: dict[Neighbour, _Sender] = {}
        self._choices: dict[Neighbour, Choice] | None = None
        """The neighbours that may be asked. None after a change, and after a tick with `_news`."""
        self._stirred: dict[Neighbour, None] = {}
        """Neighbours whose window or chunks have changed since they were last asked."""
        self._news = False
        self._pace = ChunkTimes()
        self._stored = 0
        """Chunks that have come from other sites."""
        self._look_s = 0.0

    # --- neighbours ------------------------------------------------------------------------------

    def on_changed(self) -> None:
        """A far neighbour came or left, or its site or reliability has changed."""
        self._choices = None
        self.sourcing.on_changed()

    def on_have(self, neighbour: Neighbour) -> None:
        """A far neighbour has more chunks."""
        self._stir(neighbour)
        self.sourcing.on_have(neighbour)

    def on_left(self, neighbour: Neighbour) -> None:
        """Forget a far neighbour that has left, so that its chunks may be requested elsewhere."""
        self._imports.remove_sender(neighbour)
        self._senders.pop(neighbour, None)
        self.on_changed()

    def _stir(self, neighbour: Neighbour) -> None:
        self._stirred[neighbour], self._news = None, True

    # --- requests --------------------------------------------------------------------------------

    def request(self, now: float, *, first: int, least: int, only_named: bool) -> None:
        """Fill the windows of the senders, with the chunks from `first` on before others, and with
        none before `least`. With `only_named` those of named sources alone."""
        if not self._stirred and self._choices is not None:
            return
        state, sourcing = self._state, self.sourcing
        wanted = state.lacked_by_site & ~(state.incoming.in_flight | self._imports.in_flight)
        wanted = wanted >> least << least
        if first and (wanted & sourcing.held) >> first:
            wanted = wanted >> first << first
        stirred, self._stirred = self._stirred, {}
        if self._choices is None:
            self._choices = sourcing.choose(wanted, only_named=only_named)
            stirred = dict.fromkeys(self._choices)
            self._relieve_spared()
        fetching: dict[Rank, int] = {}
        for source in filter(self._choices.__contains__, stirred):
            choice = self._choices[source]
            free = wanted & ~sourcing.taken(choice.rank)
            if source.stalls and wanted.bit_count() <= FEW_CHUNKS and not only_named:
                free &= ~sourcing.held  # the last chunks must not wait for it again
            if requested := self._fill(source, free, choice, now):
                wanted ^= requested
                fetching[choice.rank] = fetching.get(choice.rank, 0) | requested
        for rank, requested in fetching.items() if state.origin else ():
            sourcing.announce(rank, requested)

    def _relieve_spared(self) -> None:
        """Withdraw the requests to spared neighbours for chunks that others have."""
        for source in filter(self._imports.senders().__contains__, self.sourcing.spared()):
            held = self.sourcing.held
            if any(held >> request.index & 1 for request in self._imports.requests(source)):
                self.cancel_all(source)

    def _fill(self, source: Neighbour, wanted: int, choice: Choice, now: float) -> int:
        """Request chunks of `wanted` until the source's window is full. Returns those."""
        state = self._state
        sender = self._senders.setdefault(source, _Sender())
        window_bytes = self._window_bytes(source, sender, now)
        requested = 0
        deliveries_max = 1 if source.stalls else REQUESTS_MAX
        while sender.waiting_bytes < window_bytes and not sender.refused:
            deliveries = len(self._imports.from_sender(source))
            index = choice.next_of((wanted ^ requested) & source.have.bits)
            if index is None or deliveries >= deliveries_max:
                break
            if not deliveries:
                sender.progress_s, sender.stored_then = now, self._stored
            requested |= 1 << index
            sender.add_waiting(index, state.lengths[index])
            self._imports.request(source, index, now)
            state.send(source, Request(state.key, index))
        return requested

    def _window_bytes(self, source: Neighbour, sender: _Sender, now: float) -> float:
        """The bytes that may be requested from a source and not be arriving yet; one chunk at
        least."""
        window_bytes = max(1.0, _recent_bytes(source, sender, now))
        if source.received_bytes >= self._start_bytes:
            return window_bytes
        return max(window_bytes, self._start_bytes / max(1, len(self._choices or ())))

    def cancel(self, source: Neighbour, index: int) -> bool:
        """Forget an open request. False if there was none."""
        if not self._imports.cancel(source, index):
            return False
        self._senders[source].remove_waiting(index)
        self._stir(source)
        return True

    def cancel_all(self, source: Neighbour) -> None:
        """Withdraw the open requests to a source."""
        for request in self._imports.requests(source):
            self.cancel(source, request.index)
            self._state.send(source, Cancel(self._state.key, request.index))

    def on_refusal(self, source: Neighbour, index: int) -> None:
        """The source does not have a chunk after all."""
        if self.cancel(source, index):
            source.have.discard(index)
            self._senders[source].refused = True
            self.on_changed()

    # --- arriving chunks -------------------------------------------------------------------------

    def on_arriving(self, source: Neighbour, index: int, now: float) -> None:
        """A chunk's header came."""
        sender = self._senders.setdefault(source, _Sender())
        is_after_gap = now > sender.recent_s + GAP_S and not self._imports.arrivals(source)
        requested_s = self._imports.begin(source, index, now, pushed=False)
        if requested_s is not None:
            sender.remove_waiting(index)
            queued_s = min(max(0.0, now - requested_s - source.rtt_s), QUEUED_MAX_S)
            # without gaps the window shrinks slowly, until there is one again
            weight, sample_s = (0.5, queued_s) if is_after_gap else (0.01, 0.0)
            sender.queued_s += weight * (sample_s - sender.queued_s)
        sender.progress_s, sender.stored_then = now, self._stored
        self._stir(source)

    def on_stored(self, source: Neighbour | None, index: int, now: float) -> None:
        """A chunk is stored; `source` is None if it did not come from another site."""
        state, at_once = self._state, self._imports.arrival_count
        for request in [d for d in self._imports.for_chunk(index) if not d.arriving]:
            self.cancel(request.sender, index)
            state.send(request.sender, Cancel(state.key, index))
        for arrival in self._imports.in_time(index):
            if arrival.sender is source:
                self.sourcing.uplinks.count(
                    arrival.sender, state.lengths[index], arrival.since_s, now
                )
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
        self.sourcing.probing.count(length_bytes)
        self._stir(source)
        if source.unreliable:
            source.unreliable = False
            self.on_changed()

    def on_failed(self, source: Neighbour, index: int) -> None:
        """Forget the arrival of a chunk that is not kept."""
        self._imports.fail(source, index)
        self.on_changed()

    # --- time ------------------------------------------------------------------------------------

    def tick(self, now: float) -> None:
        """Request elsewhere what is late, and see which chunks other gateways have left undone."""
        for source, sender in self._senders.items():
            if sender.refused:
                sender.refused = False
                self._stir(source)
        for source in list(self._imports.senders()):
            if self._is_late(source, now):
                self._give_up(source, now)
        arrivals = [d for source in self._imports.senders() for d in self._imports.arrivals(source)]
        arrivals = [arrival for arrival in arrivals if not arrival.late]
        self.sourcing.uplinks.tick(arrivals, self._state.lengths, now)
        if arrivals and not self._imports.request_count:
            self._request_twice(arrivals, now)
        if now >= self._look_s:
            self._look(now)
        if self._news:
            self._choices, self._news = None, False

    def _request_twice(self, arrivals: list[Delivery], now: float) -> None:
        """Mark the chunks that are still coming from a thin site as late, so that others may send
        them. Called when nothing else is requested."""
        self._news = True
        for arrival in arrivals:
            if self.sourcing.is_thin(arrival.sender):
                self._imports.mark_late(arrival, now)

    def _look(self, now: float) -> None:
        state = self._state
        rtt_s = max(
            (n.rtt_s + self._senders[n].queued_s for n in self._imports.senders()), default=0.0
        )
        self._look_s = now + PATIENCE.seconds(rtt_s + self._pace.seconds(state.average_bytes))
        self._news = True
        self.sourcing.look(now)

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
        silent_s = now - sender.progress_s
        if silent_s <= timeout_s:
            return False
        is_sure = senders == 1 or others_deliver or self._idle_site_has_chunks_of(source)
        return is_sure or silent_s > DOUBT_RATIO * timeout_s

    def _idle_site_has_chunks_of(self, source: Neighbour) -> bool:
        """Whether a site that sends nothing could send a chunk that is awaited from this source."""
        awaited = sum({1 << delivery.index for delivery in self._imports.from_sender(source)})
        return any(
            site.held & awaited and not any(map(self._imports.from_sender, site.sources))
            for site in self.sourcing.sites()
        )

    def _give_up(self, source: Neighbour, now: float) -> None:
        """Give up on a late source, so that its chunks may be requested from others."""
        sender = self._senders[source]
        sender.progress_s, sender.stored_then, sender.refused = now, self._stored, True
        source.stalls += 1
        source.unreliable = True
        self.cancel_all(source)
        for arrival in self._imports.arrivals(source):
            self._imports.mark_late(arrival, now)
        self.on_changed()

    def shift_times(self, late_s: float) -> None:
        """Move the senders' timeouts by `late_s`, the time for which this process did not run."""
        for sender in self._senders.values():
            sender.progress_s += late_s


def _recent_bytes(source: Neighbour, sender: _Sender, now: float) -> float:
    """The bytes that a source has lately delivered. At a steady rate this is what the source
    delivers in the time of its window."""
    window_s = WINDOW_ROUND_TRIPS * (source.rtt_s + sender.queued_s) + WINDOW_SPARE_S
    return sender.recent_bytes * math.exp(min(0.0, sender.recent_s - now) / window_s)
