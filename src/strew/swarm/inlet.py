"""Notices that this node's zone is behind a slow link, although its round trip is short.

Such a zone must not be in one plan with others, which would wait for it. It becomes a site of its
own (strew.node.sites). One machine cannot tell a slow link from a slow sender, so the machines of a
zone tell each other what they see, and the majority decides.
"""

from __future__ import annotations

from strew.protocol.gateways import Inlet, InletIsSlow
from strew.protocol.messages import PeerId
from strew.swarm.neighbour import Neighbour
from strew.swarm.state import SwarmState

LOOK_EVERY_S = 0.25

SLOW_RATIO, SLOW_MIN_S = 8.0, 0.02
"""The link is slow if the quickest sender of another zone takes this many times as long for a chunk
as the quickest of this zone, and this long at least: a busy processor is no slow link."""

CHUNKS_MIN = 3
"""Chunks from other zones before a node has an opinion."""


class InletWatch:
    """One for each swarm."""

    def __init__(self, state: SwarmState) -> None:
        self._state = state
        self._look_s = 0.0
        self._is_slow: bool | None = None
        self._opinions: dict[PeerId, bool] = {}

    def on_opinion(self, neighbour: Neighbour, message: Inlet, now: float) -> None:
        """A neighbour says what it sees."""
        if neighbour.near:
            self._opinions[neighbour.id] = message.is_slow

    def on_left(self, peer: PeerId) -> None:
        """A neighbour is gone."""
        self._opinions.pop(peer, None)

    def tick(self, now: float) -> None:
        """Compare the senders of other zones with those of this one."""
        state = self._state
        if not state.zone or now < self._look_s:
            return
        self._look_s = now + LOOK_EVERY_S
        senders = [n for n in state.neighbours.values() if n.received_pace > 0.0]
        inside = [n.received_pace for n in senders if n.near]
        outside = [n for n in senders if not n.near]
        if not inside or sum(n.received_bytes for n in outside) < CHUNKS_MIN * state.average_bytes:
            return
        pace = min(n.received_pace for n in outside)
        is_slow = pace > max(SLOW_RATIO * min(inside), SLOW_MIN_S / state.average_bytes)
        if is_slow != self._is_slow:
            self._is_slow = is_slow
            for neighbour in state.neighbours.values():
                if neighbour.near:
                    state.send(neighbour, Inlet(state.key, is_slow))
        if is_slow and 2 * sum(self._opinions.values()) > len(self._opinions):
            state.actions.append(InletIsSlow())
