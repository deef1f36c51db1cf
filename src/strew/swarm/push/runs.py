"""Runs: consecutive chunks that are assigned, sent and passed on as one.

On a fast link a chunk takes less time than the decisions about it. So the origin assigns runs whose
length follows the rate of its links, and a source sends runs to an origin that it fills.
Each chunk is still verified by itself, and what fails is repaired chunk by chunk.

Each hop waits for a whole run, so runs are shorter in a deeper tree. A run goes down the tree of
the entry that gets it, whatever the stripes of its chunks. A plan of several groups has no runs,
because each chunk has its own way from group to group.

A machine whose rate limit falls must first finish the runs that it has begun.
"""

from __future__ import annotations

import math

from strew.content.bitfield import bits_of_run
from strew.protocol.codec import CHUNK_BYTES_MAX, RUN_CHUNKS_MAX
from strew.protocol.messages import PeerId
from strew.swarm.push.routes import Route
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState

DELAY_S, DELAY_RATIO = 0.01, 1 / 16
"""Where links are the limit, the last machine is later by the time of all copies of a run that
are sent before its own. That is about this time at most, and this share of the file."""

SLOW_RUN_S = 1.0
"""A run that takes longer is on a link that has become slow, as after a change of a rate limit. Its
chunks then count as they arrive, and no more runs are made that would take this long. Lower: a
machine that waits for its processor gets more events."""

RUN_BYTES = 5 << 20
"""The longest run before `evened` adds up to a half, which still fits `CHUNK_BYTES_MAX`."""


def run_length(state: SwarmState, receivers: list[Neighbour], copies: int = 1) -> int:
    """The number of chunks in a run for any of these receivers, if it is sent `copies` times in a
    row."""
    bytes_per_s = min([each.run_rate for each in receivers])
    slow_bytes = SLOW_RUN_S * min([each.sending_rate for each in receivers])
    delay_bytes = min(bytes_per_s * DELAY_S, DELAY_RATIO * len(state.lengths) * state.average_bytes)
    chunks = int(min(delay_bytes / copies, slow_bytes, RUN_BYTES) / state.average_bytes)
    return max(1, min(chunks, RUN_CHUNKS_MAX))


def assigned_length(state: SwarmState, route: Route) -> int:
    """The `run_length` at the origin, whose entries may not all be connected yet."""
    owners = [each for each in _receivers(state, route) if each.fit]
    if not owners or len(route.plan.groups) > 1:
        return 1
    return run_length(state, owners, max(route.copies_in_a_row, len(owners)))


def evened(length: int, chunk_count: int) -> int:
    """The length near a given one that divides `chunk_count` chunks evenly. A short rest would cost
    as many decisions as a whole run."""
    return min(math.ceil(chunk_count / max(1, round(chunk_count / length))), RUN_CHUNKS_MAX)


def can_grow(state: SwarmState, run: range, length_max: int) -> bool:
    """Whether the chunk behind a run fits into it."""
    return (
        len(run) < length_max
        and run.stop < len(state.lengths)
        and state.bytes_of(run) + state.lengths[run.stop] <= CHUNK_BYTES_MAX
    )


def split_for(state: SwarmState, route: Route, run: range) -> set[PeerId]:
    """The machines that get a run chunk by chunk: they take no runs, have some of it, or are sent
    to by several machines in turn."""
    bits = bits_of_run(run)
    return {
        each.id
        for each in _receivers(state, route)
        if not each.run_rate or each.have.bits & bits or each.id in route.served_in_phases
    }


def _receivers(state: SwarmState, route: Route) -> list[Neighbour]:
    """The neighbours that wait for pushes of this node. In a star all do."""
    peers = state.neighbours if route.is_star else route.target_ids
    neighbours = [state.neighbours[peer] for peer in peers if peer in state.neighbours]
    return [each for each in neighbours if not (each.origin or each.have.complete)]
