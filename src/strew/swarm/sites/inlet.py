"""Notices that chunks reach this node's zone or site through something slow.

A zone behind a slow link with a short round trip must not be in one plan with others, which would
wait for it. It becomes a site of its own (protocol.sites). One machine cannot tell a slow link
from a slow sender, so the machines of a zone tell each other what they see, and the majority
decides.

A slow gateway holds up its whole site, and is replaced.
"""

from __future__ import annotations

from statistics import median_high

from strew.protocol.gateways import Inlet, InletIsSlow
from strew.protocol.messages import PeerId
from strew.swarm.sites.election import Election
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState

LOOK_EVERY_S = 0.25

SLOW_RATIO, SLOW_MIN_S = 8.0, 0.02
"""Senders are slow if they take this many times as long for a chunk as others, and this long at
least: a busy processor is no slow link."""

CHUNKS_MIN = 3
"""The chunks that must have come from senders before a node judges their speed."""


class InletWatch:
    """Compares the senders of one swarm, to find a slow gateway or a slow link into the zone."""

    def __init__(self, state: SwarmState, election: Election) -> None:
        self._state = state
        self._election = election
        self._look_s = 0.0
        self._is_slow: bool | None = None
        self._opinions: dict[PeerId, bool] = {}

    def on_opinion(self, neighbour: Neighbour, message: Inlet, now: float) -> None:
        """Record whether a neighbour of this zone finds the link into the zone slow."""
        if neighbour.near:
            self._opinions[neighbour.id] = message.is_slow

    def on_left(self, peer: PeerId) -> None:
        """A neighbour is gone."""
        self._opinions.pop(peer, None)

    def tick(self, now: float) -> None:
        """Compare the senders."""
        state = self._state
        if now < self._look_s or not (state.zone or state.far):
            return
        self._look_s = now + LOOK_EVERY_S
        senders = [n for n in state.neighbours.values() if n.received_pace > 0.0]
        gateway = [n for n in senders if n.origin and not n.publishes]
        others = [n for n in senders if not n.origin]
        if state.far and self._are_slow(gateway, others):
            self._election.replace_slow(now)
        if state.zone:
            outside = [n for n in senders if not n.near and n not in gateway]
            self._judge_zone(self._are_slow(outside, [n for n in senders if n.near]))

    def _are_slow(self, senders: list[Neighbour], others: list[Neighbour]) -> bool | None:
        """Whether even the quickest of these senders is slow beside others; None if too few chunks
        have come."""
        average_bytes = self._state.average_bytes
        if not others or sum(n.received_bytes for n in senders) < CHUNKS_MIN * average_bytes:
            return None
        usual_pace = median_high(n.received_pace for n in others)
        pace = min(n.received_pace for n in senders)
        return pace > max(SLOW_RATIO * usual_pace, SLOW_MIN_S / average_bytes)

    def _judge_zone(self, is_slow: bool | None) -> None:
        state = self._state
        if is_slow is None:
            return
        if is_slow != self._is_slow:
            self._is_slow = is_slow
            for neighbour in state.neighbours.values():
                if neighbour.near:
                    state.send(neighbour, Inlet(state.key, is_slow))
        if is_slow and 2 * sum(self._opinions.values()) > len(self._opinions):
            state.actions.append(InletIsSlow())
