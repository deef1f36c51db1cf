"""Bans for peers that send wrong chunks, or again and again what is here already.

A peer's other claims are believed, because proving each would take a round trip. Their effects are
bounded instead: a report can only cost a machine its place in the plan, and a node that gets
nothing ignores what its neighbours claim.

A ban is of a node id. A new id needs a join token or the fleet key.
"""

from __future__ import annotations

from strew.content.bitfield import bits_of_run
from strew.limits.bounded import BoundedMap
from strew.protocol.messages import Ban, Drop, PeerId
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState

BAD_CHUNKS_MAX = 2
"""A peer is banned at its second chunk with a wrong digest."""

DUPLICATES_MAX = 256
"""A peer is banned after more pushed chunks than this in a row that were here already. A run counts
as one, because its sender decided once."""

DUPLICATES_CORRECTED = 4
"""After this many duplicates a peer gets a Have for all that is here. Lower: chance costs more
messages. Higher: more chunks come twice."""

REMEMBERED_MAX = 4096
"""The most disconnected peers whose bad chunks are remembered. The oldest are forgotten first."""


class Misbehaviour:
    """Counts what peers of one swarm do wrong. A peer that reconnects keeps its bad chunks."""

    def __init__(self, state: SwarmState) -> None:
        self._state = state
        self._bad: BoundedMap[PeerId, int] = BoundedMap(REMEMBERED_MAX)
        """Bad chunks of peers that are no neighbours at the moment."""

    def on_joined(self, neighbour: Neighbour) -> None:
        neighbour.bad_chunks = self._bad.pop(neighbour.id, 0)

    def on_left(self, neighbour: Neighbour) -> None:
        if 0 < neighbour.bad_chunks < BAD_CHUNKS_MAX:  # with more it was banned
            self._bad[neighbour.id] = neighbour.bad_chunks

    def on_bad_chunk(self, peer: PeerId, neighbour: Neighbour | None) -> None:
        """Count a chunk with a wrong digest, and ban its sender at `BAD_CHUNKS_MAX`. `neighbour` is
        None if it came before its sender's Join."""
        bad_chunks = self._bad.pop(peer, 0) if neighbour is None else neighbour.bad_chunks
        bad_chunks += 1
        if neighbour is not None:
            neighbour.bad_chunks = bad_chunks
        if bad_chunks >= BAD_CHUNKS_MAX:
            reason = "sent two chunks with wrong digests"
            self._state.actions.append(Drop(peer, Ban.BAD_CHUNKS, reason))
        elif neighbour is None:
            self._bad[peer] = bad_chunks

    def on_duplicate(self, neighbour: Neighbour, run: range) -> None:
        """Count unrequested chunks that are here or arriving already. Too many ban their sender."""
        self._state.duplicate_bytes += self._state.bytes_of(run)
        neighbour.duplicates += 1
        if neighbour.duplicates > DUPLICATES_MAX:
            neighbour.duplicates = 0
            reason = "keeps sending chunks that are here already"
            self._state.actions.append(Drop(neighbour.id, Ban.DUPLICATES, reason))

    def on_streamed_duplicate(self, neighbour: Neighbour, run: range) -> None:
        """Count a run of a stream that is here already. Its sender is blamed only if it repeats a
        chunk, because thousands of packed chunks may have left before a Have reaches it."""
        chunks = bits_of_run(run)
        if neighbour.excused & chunks:
            self.on_duplicate(neighbour, run)
        else:
            self._state.duplicate_bytes += self._state.bytes_of(run)
        neighbour.excused |= chunks
