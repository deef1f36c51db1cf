"""Tells a slow origin from slow first machines. If both of these are slow, none has a sibling that
shows it, and the whole fleet waits.

The origin sends one of the last chunks to a machine of the second level, which hands it up to its
parent. So nothing is sent twice. If that chunk travels faster than both streams together, the
origin's uplink is not the limit.

The probe misses two first machines that both have half of the origin's rate or more. All machines
then advance at their rate.
"""

from __future__ import annotations

from typing import NamedTuple

from strew.protocol.messages import Passed, PeerId, Role
from strew.swarm.push.relay import Relay
from strew.swarm.push.trees import Trees
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState

MEASURE_S, MEASURE_CHUNKS = 0.25, 8
"""The streams are measured over this time and this many chunks before each probe."""

LEFT_S, LEFT_CHUNKS = 2.0, 32
"""A probe is worth it if the chunks that wait will take this long, and are this many."""

PROBES_MAX = 3
"""The probes for the same first machines. Their children may be slow too."""

FASTER_RATIO = 1.3
"""A probe must be this much faster than the streams."""


class _Probe(NamedTuple):
    peer: PeerId
    chunk: int
    due_s: float


class UplinkProbe:
    """Sends the probes of one origin."""

    def __init__(self, state: SwarmState, relay: Relay) -> None:
        self._state = state
        self._relay = relay
        self._roots: list[str] = []
        self._tried: set[PeerId] = set()
        self._since_s, self._since_bytes = 0.0, 0
        self._probe: _Probe | None = None

    def step(self, trees: Trees, now: float) -> None:
        """Send a probe, if one is due."""
        state, relay, roots = self._state, self._relay, trees.children_of(self._state.me)
        waiting = (relay.wanted & state.have.bits).bit_count()
        if roots != self._roots or relay.gives_way(now):
            self._roots, self._tried, self._probe = roots, set(), None
        elif waiting >= LEFT_CHUNKS and len(self._tried) < PROBES_MAX:
            seconds, sent_bytes = now - self._since_s, relay.sent_bytes - self._since_bytes
            if seconds < MEASURE_S or sent_bytes < MEASURE_CHUNKS * state.average_bytes:
                return
            if waiting * state.average_bytes > LEFT_S * sent_bytes / seconds:
                self._send(trees, sent_bytes / seconds, now)
        self._since_s, self._since_bytes = now, relay.sent_bytes

    def _send(self, trees: Trees, bytes_per_s: float, now: float) -> None:
        state = self._state
        for root in self._relay.subscribers.values():
            peers = [p for p in trees.children_of(root.neighbour.id) if p not in self._roots]
            children = list(filter(None, [state.find(PeerId(peer)) for peer in peers]))
            beside = [n for n in children if n.zone == root.neighbour.zone and not n.is_far]
            for child in beside or children:  # the link between zones would slow a probe down
                if child.id in self._tried:
                    continue
                index = (root.wanted & state.have.bits & ~child.have.bits).bit_length() - 1
                if index >= 0 and state.is_free_for(child):
                    due_s = now + state.lengths[index] / (FASTER_RATIO * bytes_per_s)
                    due_s += child.rtt_s if child.is_far else 0.0
                    self._probe = _Probe(child.id, index, due_s)
                    self._tried.add(child.id)
                    state.send_chunk(child, index, now, Role.PROBE)
                    return

    def slow_roots(self, sender: Neighbour, message: Passed, now: float) -> list[str]:
        """The first machines, if this answer to a probe shows that they are slow."""
        probe = self._probe
        is_answer = probe is not None and (probe.peer, probe.chunk) == (sender.id, message.index)
        return self._roots if probe is not None and is_answer and now < probe.due_s else []
