"""Runs: consecutive chunks that are assigned, sent and passed on as one.

On a fast link a chunk takes less time than the decisions about it. So the origin of a star assigns
runs whose length follows the rate of its links, and a source sends runs to an origin that it fills.
Each chunk is still verified by itself, and what fails is repaired chunk by chunk.

Trees have no runs. Each hop waits for a whole run, and a tree has so many hops that its last
machine would be later by more than the decisions cost.
"""

from __future__ import annotations

import math

from strew.content.bitfield import bits_of_run
from strew.protocol.codec import CHUNK_BYTES_MAX, RUN_CHUNKS_MAX
from strew.protocol.messages import PeerId
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState

DELAY_S, DELAY_RATIO = 0.01, 1 / 16
"""Where links are the limit, the last machine is later by the time in which the origin sends a run
to each machine. That is about this time at most, and this share of the file."""

SLOW_RUN_S = 1.0
"""A run that takes longer is on a link that has become slow, as after a change of a rate limit. Its
chunks then count as they arrive, and no more runs are made that would take so long. Lower: a
machine that waits for its processor gets more events."""

RUN_BYTES = 5 << 20
"""The longest run before `evened` adds up to a half, which still fits `CHUNK_BYTES_MAX`."""


def run_length(state: SwarmState, bytes_per_s: float, receivers: int = 1) -> int:
    """The number of chunks in a run, if so many machines each get one at this rate in all."""
    delay_bytes = min(bytes_per_s * DELAY_S, DELAY_RATIO * len(state.lengths) * state.average_bytes)
    chunks = int(min(delay_bytes / receivers, RUN_BYTES) / state.average_bytes)
    return max(1, min(chunks, RUN_CHUNKS_MAX))


def assigned_length(state: SwarmState, places: int) -> int:
    """The `run_length` at the origin of a star, whose machines may not all be connected yet."""
    rates = [each.run_rate for each in state.neighbours.values() if each.fit and _waits(each)]
    return run_length(state, min(rates), max(places, len(rates))) if rates else 1


def evened(length: int, chunk_count: int) -> int:
    """The length near a given one that divides so many chunks evenly. A short rest would cost as
    many decisions as a whole run."""
    return min(math.ceil(chunk_count / max(1, round(chunk_count / length))), RUN_CHUNKS_MAX)


def can_grow(state: SwarmState, run: range, length_max: int) -> bool:
    """Whether the chunk behind a run fits into it."""
    return (
        len(run) < length_max
        and run.stop < len(state.lengths)
        and state.bytes_of(run) + state.lengths[run.stop] <= CHUNK_BYTES_MAX
    )


def split_for(state: SwarmState, run: range) -> set[PeerId]:
    """The machines of a star that get a run chunk by chunk: they take no runs, or have some of
    it."""
    bits = bits_of_run(run)
    return {
        each.id
        for each in state.neighbours.values()
        if _waits(each) and (not each.run_rate or each.have.bits & bits)
    }


def _waits(neighbour: Neighbour) -> bool:
    return not (neighbour.origin or neighbour.have.complete)
