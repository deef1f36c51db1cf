"""Finds the children that do not keep up. A tree has no spare capacity, so all machines below such
a child are late by as much.

What a child takes less than its share is added up for as long as chunks wait for it (a cumulative
sum: Page, "Continuous inspection schemes", Biometrika 1954). So a frozen child is found at once, a
slightly slow one in time, and a short delay does not count.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from msgspec import Struct

from strew.protocol.messages import PeerId
from strew.protocol.streams import TREES, Backlog, Finding
from strew.swarm.push.relay import RUN_S, Relay, Subscriber
from strew.swarm.state.state import SwarmState
from strew.swarm.state.timing import UNTIMED_S

INFLOW_RATIO, SIBLING_RATIO = 0.7, 0.45
"""A child must take this share of a stream that enters this node, or this share of what its sibling
takes if the chunks come from the file. Higher: an uneven division of the uplink seems a fault."""

LAG_S, LAG_RUNS, LAG_RATIO = 0.12, 2.0, 0.005
"""A child may lag for this time, by this many runs, and by this share of the file. Lower: a lost
packet costs a machine its place."""

BUSY_S, BUSY_BYTES_PER_S, BUSY_LAG_S = 0.012, 8 << 20, 1.0
"""Processors are the limit if processes wait this long for one, while a child is due this rate.
Machines then advance in bursts, and another child would be no faster. So a lag may be this much
longer."""

UNEVEN_BYTES = 320 << 10
"""Up to this much, the runs and the share add up. On a slow link TCP alone causes such a lag."""

ZONES_UNEVEN_BYTES = 1 << 20
"""Streams with different round trips share a link so unevenly that a child may lag this much."""

LAGGING_RATIO = 0.4
"""A child that has this share of the lag that is allowed is falling behind."""

STILL_S = 2.0
"""A child that takes nothing for this long is behind, even if nothing can be compared with it."""

BACKLOG_S, BACKLOG_EVERY_S = 1.0, 0.25
"""A subscriber has a backlog if chunks wait that will take it the first time, and it is falling
behind or is fed from the whole file. The second time is the interval at which it is told so. With a
lower first time, slow links have more trials."""


class _Lag(Struct):
    since_s: float
    sent_bytes: int
    waiting: int = 0
    """The chunks that waited for it at the last look."""
    lag_bytes: float = 0.0
    due_bytes: float = 0.0
    """What it should have taken since it began to lag."""


class LagWatch:
    """Compares what the children of this node take."""

    def __init__(self, state: SwarmState, relay: Relay) -> None:
        self._state = state
        self._relay = relay
        self._lags: dict[Subscriber, _Lag] = {}
        self._inflow_bytes = 0
        self._spans_zones = False
        self._backlogs_s = -math.inf

    def look(self, streams: Mapping[PeerId, int], now: float) -> tuple[int, tuple[PeerId, ...]]:
        """The children that lag, and the `Finding`. `streams` says how many each child gets."""
        state, relay = self._state, self._relay
        self._lags = lags = {
            each: self._lags.get(each) or _Lag(now, each.sent_bytes)
            for peer, each in relay.subscribers.items()
            if peer in streams
        }
        self._spans_zones = bool(state.far) or not all(n.near for n in state.neighbours.values())
        # chunks that were served on request took the children's share of the uplink
        inflow_bytes = state.streamed_bytes - (state.sent_bytes - relay.sent_bytes)
        due_bytes = INFLOW_RATIO * (inflow_bytes - self._inflow_bytes) / TREES
        self._inflow_bytes = inflow_bytes
        taken = {
            each: (each.sent_bytes - lag.sent_bytes) / streams[each.neighbour.id]
            for each, lag in lags.items()
        }
        if state.origin or state.have.complete:
            due_bytes = SIBLING_RATIO * max(taken.values(), default=0)
        excess = {each: self._add(each, due_bytes, taken[each], now) for each in lags}
        if now >= self._backlogs_s + BACKLOG_EVERY_S:
            self._backlogs_s = now
            self._tell_backlogs(excess)
        if max(excess.values(), default=0.0) < 1.0:
            return Finding.BEHIND, ()
        behind = tuple([each.neighbour.id for each in lags if excess[each] > LAGGING_RATIO])
        return Finding.SLOW if len(behind) < len(lags) else Finding.BEHIND, behind[:TREES]

    def _tell_backlogs(self, excess: Mapping[Subscriber, float]) -> None:
        """Tell the subscribers whose streams may be held back by their windows."""
        state = self._state
        is_source = state.origin or state.have.complete
        for each in self._relay.subscribers.values():
            if each.sending and (is_source or excess.get(each, 0.0) > LAGGING_RATIO):
                waiting_bytes = (each.wanted & state.have.bits).bit_count() * state.average_bytes
                if waiting_bytes * RUN_S > each.recent_bytes * BACKLOG_S > 0.0:
                    state.send(each.neighbour, Backlog(state.key))

    def _add(
        self, subscriber: Subscriber, due_bytes: float, taken_bytes: float, now: float
    ) -> float:
        """Add to a child's lag. Returns it as a multiple of what is allowed."""
        state, lag = self._state, self._lags[subscriber]
        waiting = (subscriber.wanted | subscriber.sending) & state.have.bits
        lag.lag_bytes += due_bytes - taken_bytes
        lag.due_bytes += due_bytes
        if lag.lag_bytes < 0.0 or not lag.waiting & waiting:
            lag.lag_bytes, lag.due_bytes, lag.since_s = 0.0, 0.0, now
        lag.waiting, lag.sent_bytes = waiting, subscriber.sent_bytes
        runs_bytes = LAG_RUNS * max(  # what a sibling's lanes take at once seems to be due here too
            each.lanes * self._relay.run_bytes(each)
            for each in self._lags
            if each is subscriber or each.are_lanes_long
        )
        share_bytes = LAG_RATIO * state.average_bytes * len(state.lengths)
        allowed_bytes = max(runs_bytes, share_bytes, min(runs_bytes + share_bytes, UNEVEN_BYTES))
        if self._spans_zones:
            allowed_bytes = max(allowed_bytes, ZONES_UNEVEN_BYTES)
        lag_s = (now - lag.since_s) * lag.lag_bytes / max(lag.due_bytes, lag.lag_bytes, 1.0)
        still_s = now - max(lag.since_s, subscriber.moved_s)
        still_max_s = max(STILL_S, 2 * state.hop.silence_s) if state.hop.known else 2 * UNTIMED_S
        allowed_s = LAG_S + state.hop.busy_s + subscriber.neighbour.starts_s
        if state.hop.busy_s > BUSY_S and lag.due_bytes > BUSY_BYTES_PER_S * (now - lag.since_s):
            allowed_s += BUSY_LAG_S
        excess = min(lag.lag_bytes / allowed_bytes, lag_s / allowed_s)
        return max(excess, still_s / still_max_s)
