"""Divides among the machines of a zone what they pull from other zones of their site.

Push crosses the boundary of a zone once. A zone that comes late has to pull, and its machines would
request the same chunks outside before they hear of each other's. So each takes its share by index,
as the gateways of sites do (`sites.sourcing`), and the rest from the others.
"""

from __future__ import annotations

from statistics import median

from strew.swarm.sites.ranking import share_of
from strew.swarm.state.state import FEW_CHUNKS, SwarmState
from strew.swarm.state.timing import PATIENCE

BEHIND_RATIO = 0.5
"""A machine with less than this part of the median machine's chunks has no share."""


class ZoneShare:
    """Finds the chunks of one swarm that this node leaves to the others of its zone."""

    def __init__(self, state: SwarmState) -> None:
        self._state = state
        self.left_to_others = 0
        """The chunks that this node does not request from other zones, as a bit set."""
        self.is_origin_outside = False
        self._busy_s = 0.0
        """When this node last had enough to fetch: its share, or chunks of its own zone."""

    def update(self, now: float) -> None:
        """Compute `left_to_others` again. Dividing begins when more than a few chunks lack in the
        zone, and ends when this node has waited for the others for long."""
        state = self._state
        if not state.zone:
            return
        outside = state.missing & ~(state.held_near | state.expected)
        if not self.left_to_others and outside.bit_count() <= FEW_CHUNKS:
            return
        neighbours = state.neighbours.values()
        mates = [n for n in neighbours if n.near and n.fit and not (n.unreliable or n.origin)]
        least = BEHIND_RATIO * median([n.have.count for n in mates] or [0]) - FEW_CHUNKS
        sharing = [n.id for n in mates if n.have.count >= least]
        share = share_of(state.me, [state.me, *sharing], len(state.lengths))
        if outside & share or (state.missing & state.held_near).bit_count() > FEW_CHUNKS:
            self._busy_s = now
        chunk_s = state.arrival_pace.seconds(state.average_bytes)
        is_patient = now < self._busy_s + PATIENCE.seconds(chunk_s)
        self.left_to_others = state.all & ~share if is_patient else 0
        self.is_origin_outside = any(n.origin and not n.near for n in neighbours)
