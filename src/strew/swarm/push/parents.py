"""The streams that enter this node: it subscribes at its parents, and finds what they will bring.

A chunk that a stream will bring is *expected*, and is not requested. It is left to pull when its
stream stands still although neighbours have it, or when the stream is far from it and many
neighbours are done. A parent in another zone of this site that is done counts like many neighbours.
So a transfer completes without any plan, as long as the chunks exist.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import NamedTuple

from msgspec import Struct

from strew.content.bitfield import bits_of_run
from strew.protocol.messages import PeerId
from strew.protocol.streams import NO_PLAN, TREES, Finding, Route, Subscribe, Unroute, Unsubscribe
from strew.swarm.push.relay import Relay
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState
from strew.swarm.state.timing import UNTIMED_S

SOURCE = TREES
"""Stands for a tree, for the stream that fills an origin."""

SILENT_S, ORPHANED_S = 1.0, 0.1
"""A stream may stand still for this long, and be without a parent for this long, besides the time
of its hops. Lower: chunks are requested while the plan is being repaired, and come twice."""

NEXT_RATIO, NEXT_CHUNKS, NEXT_S = 0.06, 16, 0.3
"""A stream brings *next* this share of the file, this many chunks, and what flows in this time."""

BEGINS_S, BEGINS_RATIO = 30.0, 0.15
"""Routes need time to get down the trees. A node waits this long for a stream to begin, unless a
neighbour is this share of the file ahead of it. Lower: requests delay the start of a busy fleet."""

DONE_RATIO = 0.25
"""If this share of the neighbours is complete, they have uplinks to spare."""

AHEAD_CHUNKS = 4
"""A child that lacks this many chunks fewer than its parent is ahead of it."""

_LAST_VERSION = (1 << 63) - 1


class _Stream(Struct, eq=False):
    chunks: int
    heard_s: float
    """When it last brought a chunk, or had none to bring."""
    parent: Neighbour | None = None
    former: PeerId | None = None
    """The parent that has dismissed this node."""
    version: int = 0
    cursor: int = 0
    """The chunk after the last one that it has brought."""
    first: int = 0
    began_s: float = math.inf
    """When its first run was stored."""
    wrong: int = 0
    """Chunks that its parent has sent wrongly. They are left to pull."""
    is_stalled: bool = False
    excused_s: float = math.inf
    """When its parent was last not to blame for a silence."""


class _Arrival(NamedTuple):
    chunks: int
    since_s: float


class Parents:
    """The parents of this node. `report` takes a `Finding` and its machines."""

    def __init__(
        self,
        state: SwarmState,
        relay: Relay,
        report: Callable[[int, tuple[PeerId, ...], float], None],
    ) -> None:
        self._state = state
        self._relay = relay
        self._report = report
        self._streams: dict[int, _Stream] = {}
        self._arrivals: dict[tuple[PeerId, int], _Arrival] = {}
        """By sender and first chunk."""
        self._unasked = 0
        """Chunks that no parent is going to send: they have failed, or were on their way from
        elsewhere."""
        self._looked = (0.0, 0)
        """The time of the last tick, and the number of chunks then."""
        self._chunks_per_s = 0.0
        self._begins_s: float | None = None

    def of(self, tree: int) -> Neighbour | None:
        """The parent in a tree."""
        stream = self._streams.get(tree)
        return stream.parent if stream is not None else None

    def towards(self, tree: int) -> Neighbour | None:
        """The parent in a tree, or else the last one."""
        stream = self._streams.get(tree)
        if stream is not None and stream.former is not None:
            return self._state.find(stream.former)
        return self.of(tree)

    def carrying(self, chunks: int) -> list[Neighbour]:
        """The parents whose streams have any of these chunks."""
        return [s.parent for s in self._streams.values() if s.parent and s.chunks & chunks]

    @property
    def version(self) -> int:
        return max([stream.version for stream in self._streams.values()], default=0)

    @property
    def is_fed(self) -> bool:
        """Whether this node has streams, and all of them work."""
        return bool(self._streams) and not any(s.is_stalled for s in self._streams.values())

    @property
    def arriving(self) -> int:
        """The chunks that are arriving, as a bit set."""
        bits = 0
        for arrival in self._arrivals.values():
            bits |= arrival.chunks
        return bits

    def arriving_from(self, sender: Neighbour) -> int:
        """The number of chunks that are arriving from a neighbour."""
        return sum(
            [a.chunks.bit_count() for key, a in self._arrivals.items() if key[0] == sender.id]
        )

    # --- subscriptions ---------------------------------------------------------------------------

    def on_route(self, sender: Neighbour, route: Route, chunks: int, now: float) -> bool:
        """Subscribe at the sender of a route. Returns False if a newer route has come before."""
        state, stream = self._state, self._streams.get(route.tree)
        if stream is not None and route.version < stream.version:
            state.send(sender, Unsubscribe(state.key, route.tree, route.plan, stream.version))
            return False
        if stream is not None and stream.parent is sender:
            stream.version = route.version
            self._subscribe(sender, 0)
            return True
        if stream is not None and stream.parent is not None:
            state.send(stream.parent, Unsubscribe(state.key, route.tree, route.plan, route.version))
        if not self._streams:  # the other route is on its way
            self._streams[1 - route.tree] = _Stream(state.all ^ chunks, now)
            state.expected = state.imminent = state.missing
        self._begin(route.tree, _Stream(chunks, now, sender, version=route.version), now)
        return True

    def on_source(self, source: Neighbour, now: float) -> None:
        """Subscribe at a source of this origin, unless another one fills it."""
        stream = self._streams.get(SOURCE)
        is_needed = stream is None or stream.parent is None
        is_needed |= stream is not None and stream.is_stalled and stream.parent is not source
        if is_needed:
            if stream is not None and stream.parent is not None:
                self._state.send(stream.parent, Unsubscribe(self._state.key, 0, NO_PLAN, 0))
            self._begin(SOURCE, _Stream(self._state.all, now, source), now)

    def _begin(self, tree: int, stream: _Stream, now: float) -> None:
        state = self._state
        assert stream.parent is not None
        self._streams[tree] = stream
        self._drop_stale(now)
        wanted = 0 if state.was_complete else stream.chunks & state.missing
        under_way = wanted & (state.incoming.in_flight | self.arriving)
        self._unasked = self._unasked & ~wanted | under_way
        stream.first = self._first_of(stream)
        self._subscribe(stream.parent, wanted ^ under_way)
        state.expected |= wanted
        state.imminent |= wanted

    def _subscribe(self, parent: Neighbour, chunks: int) -> None:
        state, first = self._state, 0
        for stream in self._streams.values():
            first |= stream.first if stream.parent is parent else 0
        state.send(parent, Subscribe(state.key, state.to_wire(chunks), state.to_wire(first)))

    def on_subscribers_changed(self) -> None:
        """Ask first for what a child needs that is ahead of this node, as it came earlier or has an
        earlier version. It would else wait while this node gets what only it lacks."""
        for stream in self._streams.values():
            first = self._first_of(stream)
            if stream.parent is not None and first != stream.first & self._state.missing:
                stream.first = first
                self._subscribe(stream.parent, 0)

    def _first_of(self, stream: _Stream) -> int:
        missing = 0 if self._state.origin else stream.chunks & self._state.missing
        needs = [
            each.wanted & missing & each.first or each.wanted & missing
            for each in self._relay.subscribers.values()
        ]
        least = min(filter(None, needs), key=int.bit_count, default=0)
        return least if least.bit_count() + AHEAD_CHUNKS <= missing.bit_count() else 0

    def on_unroute(self, sender: Neighbour, message: Unroute, now: float) -> None:
        """A parent has ended its stream."""
        if self.of(message.tree) is sender:
            stream = self._streams[message.tree]
            stream.parent, stream.former = None, sender.id
            if not self._state.was_complete:  # if it was left out, it may only have been frozen
                self._report(Finding.BACK, (self._state.me,), now)

    def on_left(self, neighbour: Neighbour) -> None:
        """A neighbour is gone."""
        for stream in self._streams.values():
            if stream.parent is neighbour:
                stream.parent = None
        for key in [key for key in self._arrivals if key[0] == neighbour.id]:
            self.on_failed(*key)

    def leave_plan(self, plan: int) -> None:
        """End the subscriptions in both trees."""
        state = self._state
        for tree in range(TREES):
            if (parent := self.of(tree)) is not None:
                state.send(parent, Unsubscribe(state.key, tree, plan, _LAST_VERSION))
            self._streams.pop(tree, None)
        if not self._streams:
            state.expected = state.imminent = 0

    # --- chunks ----------------------------------------------------------------------------------

    def on_arriving(self, sender: Neighbour, run: range, now: float) -> None:
        """A wanted run of a stream begins to arrive."""
        self._arrivals[sender.id, run.start] = _Arrival(bits_of_run(run), now)

    def on_stored(self, sender: Neighbour, run: range, now: float) -> None:
        """A run of a stream is stored, or its first chunks are."""
        state, chunks, length_bytes = self._state, bits_of_run(run), self._state.bytes_of(run)
        arrival = self._arrivals.pop((sender.id, run.start), None)
        if arrival is not None:
            sender.count_received(length_bytes, now - arrival.since_s)
            if arrival.chunks != chunks:
                self._arrivals[sender.id, run.stop] = _Arrival(arrival.chunks & ~chunks, now)
        for stream in self._streams.values():
            if stream.parent is sender and stream.chunks & chunks:
                stream.heard_s, stream.cursor = now, run.stop
                stream.began_s = min(stream.began_s, now)
                if now < stream.began_s + sender.starts_s:
                    sender.received_pace = 0.0
        self._relay.on_passed(chunks)
        state.streamed_bytes += length_bytes
        if not state.origin:
            state.hop.on_push(now)

    def on_failed(self, sender: PeerId, index: int) -> None:
        """Forget the arrival that begins with this chunk, and ask for it again later."""
        arrival = self._arrivals.pop((sender, index), None)
        if arrival is not None:
            self._unasked |= arrival.chunks
            self._relay.on_broken(arrival.chunks)

    def on_corrupt(self, sender: Neighbour, index: int, now: float) -> None:
        """A chunk is wrong. Its sender is not asked again, as one rotten chunk must not ban it."""
        for stream in self._streams.values():
            if stream.parent is sender:
                stream.wrong |= 1 << index
                self._report(Finding.WRONG, (sender.id,), now)

    def _drop_stale(self, now: float) -> None:
        """Stop waiting for late chunks from former parents or stalled streams, and for those that
        have come from elsewhere."""
        before_s = now - ORPHANED_S - self._state.hop.seconds
        for key, arrival in list(self._arrivals.items()):
            if arrival.since_s < before_s and not any(
                s.parent and s.parent.id == key[0] and s.chunks & arrival.chunks
                for s in self._streams.values()
                if not s.is_stalled and arrival.chunks & self._state.missing
            ):
                self.on_failed(*key)

    # --- what will come --------------------------------------------------------------------------

    def await_plan(self, now: float) -> None:
        """Before the first route: expect everything if a push is just beginning."""
        if not self._streams:
            state = self._state
            state.expected = state.missing if self._is_beginning(now) else 0

    def _is_beginning(self, now: float) -> bool:
        state, neighbours = self._state, self._state.neighbours.values()
        if self._begins_s is None:
            self._begins_s = now + BEGINS_S
        ahead = state.most_held - state.have.count
        if (
            state.origin
            or now > self._begins_s
            or ahead > BEGINS_RATIO * (len(state.lengths) - state.have.count)
            or any(n.offers and (n.origin or n.have.complete) for n in neighbours)
        ):
            self._begins_s = -math.inf
        return now <= self._begins_s

    def shift_times(self, late_s: float) -> None:
        """Leave out `late_s`, the time for which this process did not run."""
        for stream in self._streams.values():
            stream.heard_s += late_s

    def tick(self, now: float) -> None:
        """Find the streams that stand still, ask again for what has failed, and update what is
        expected."""
        state = self._state
        self._drop_stale(now)
        state.expected = state.imminent = 0
        if state.was_complete or not self._streams:
            return
        missing, arriving = state.missing, self.arriving
        again = self._unasked & missing & ~(arriving | state.incoming.in_flight)
        self._unasked &= missing ^ again
        elsewhere = state.obtainable
        next_count = self._next_count(now)
        is_left_out = state.hop.known and all(s.former for s in self._streams.values())
        for stream in self._streams.values():
            wanted = stream.chunks & missing & ~stream.wrong
            above = stream.parent.have.bits if stream.parent and stream.parent.is_far else 0
            is_due = wanted and (wanted & (elsewhere | above) or stream.is_stalled or is_left_out)
            if state.origin and wanted & arriving:  # a request to a slow source would only queue
                others = [n for n in state.neighbours.values() if n is not stream.parent]
                is_due = any(n.have.bits & wanted for n in others)
            if not is_due or (not (stream.cursor or stream.former) and self._is_beginning(now)):
                stream.heard_s = now
            stream.is_stalled = now - stream.heard_s > self._patience_s(stream, arriving)
            parent = stream.parent
            if not stream.is_stalled:
                imminent = _next_of(wanted, stream.cursor, next_count)
                is_overtaken = (
                    parent
                    and parent.have.complete
                    and not (parent.near or parent.origin or parent.is_far)
                )
                state.expected |= imminent if is_overtaken and not state.origin else wanted
                state.imminent |= imminent
            if parent is None or not (stream.is_stalled and parent.have.bits & wanted):
                stream.excused_s = now
            elif now - stream.excused_s > self._patience_s(stream, arriving):
                self._report(Finding.WRONG, (parent.id,), now)
            if parent is not None and again & wanted and not stream.is_stalled:
                self._subscribe(parent, again & wanted)
            else:
                self._unasked |= again & wanted
        if not state.origin and state.complete_ratio >= DONE_RATIO:
            state.expected = state.imminent | state.expected & ~state.held_near

    def _next_count(self, now: float) -> int:
        """The number of chunks that each stream brings next."""
        state, (looked_s, count) = self._state, self._looked
        if now - looked_s >= NEXT_S:
            self._chunks_per_s = (state.have.count - count) / (now - looked_s) if looked_s else 0.0
            self._looked = now, state.have.count
        both = max(NEXT_RATIO * len(state.lengths), NEXT_CHUNKS, NEXT_S * self._chunks_per_s)
        return int(both / TREES)

    def _patience_s(self, stream: _Stream, arriving: int) -> float:
        hop = self._state.hop
        if stream.parent is None and (stream.version or self._state.origin):
            return ORPHANED_S + 2 * hop.seconds
        is_untimed = arriving and not hop.known
        starts_s = stream.parent.starts_s if stream.parent is not None else 0.0
        return max(UNTIMED_S if is_untimed else SILENT_S, hop.silence_s) + starts_s


def _next_of(chunks: int, cursor: int, count: int) -> int:
    """About `count` chunks of a bit set from a cursor on, and then from its beginning."""
    ahead, width = chunks >> cursor, TREES * count
    if ahead.bit_count() <= count:
        rest = chunks ^ ahead << cursor
        return ahead << cursor | (_next_of(rest, 0, count) if rest else 0)
    while (ahead & (1 << width) - 1).bit_count() < count:
        width += 1 + width // 4
    return (ahead & (1 << width) - 1) << cursor
