"""Finds the chunks that only a slow neighbour has, besides the origin.

An origin is asked only for what no other neighbour has. In a small fleet that may leave one or two
machines to send everything, and no other sender shows that they are slow. So the origin is asked
for a few of their chunks, and for more while it is much faster.
"""

from __future__ import annotations

from strew.swarm.state.state import SwarmState

HOLDERS_MAX = 2
"""Among more complete neighbours than this, a fast one is likely."""

LEFT_S = 2.0
"""The origin is tried if the holders would need longer than this."""

TRIED_CHUNKS = 4
"""The origin's pace is believed after this many chunks."""

FASTER_RATIO = 2.5
"""Lower: the origin sends a second copy only because TCP divides a downlink unevenly."""


def only_at_slow_holders(state: SwarmState) -> int:
    """The chunks that may be requested from an origin although a neighbour has them, or is going to
    send them in a stream."""
    if state.origin or not state.complete_ratio:
        return 0
    origins = [n for n in state.neighbours.values() if n.origin and n.have.complete]
    others = [n for n in state.neighbours.values() if not n.origin]
    holders = [n for n in others if n.have.complete]
    if not origins or not 0 < len(holders) <= HOLDERS_MAX:
        return 0
    chunks = state.missing
    for neighbour in others:
        if not neighbour.have.complete:
            chunks &= ~neighbour.have.bits
    pace = min([holder.received_pace for holder in holders])
    if pace * chunks.bit_count() * state.average_bytes < LEFT_S:
        return 0
    origin = max(origins, key=lambda n: n.received_bytes)
    if origin.received_bytes < TRIED_CHUNKS * state.average_bytes:
        return 0 if state.incoming.from_sender(origin) else chunks & ~state.expected
    return chunks if pace > FASTER_RATIO * origin.received_pace else 0
