"""The states of chunks and peers.

`SwarmState.state_of` derives the state of a chunk. `tests/swarm/state/test_states.py` checks that
it changes on each event that is listed here and on no other, and that the classes and attributes in
these tables exist. `tests/laws` check the same events in whole fleets.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import NamedTuple

from strew.protocol.messages import (
    ChunkAborted,
    ChunkArriving,
    ChunkCorrupt,
    ChunkRotten,
    ChunksFound,
    ChunkStored,
    Event,
    NeighbourJoined,
    NeighbourLeft,
)


class ChunkState(Enum):
    """The state of a chunk on one node."""

    MISSING = "missing"
    EXPECTED = "expected"
    REQUESTED = "requested"
    ARRIVING = "arriving"
    STORED = "stored"


class State(NamedTuple):
    """A row of a table."""

    recorded_in: str
    follows: str
    """What the state leads to, for readers."""


CHUNK_STATES: Mapping[ChunkState, State] = {
    ChunkState.MISSING: State("none of the rows below", "requested from a neighbour that offers"),
    ChunkState.EXPECTED: State(
        "`SwarmState.expected`",
        "comes in a stream, and is not requested. Missing again if that stands still",
    ),
    ChunkState.REQUESTED: State("`Incoming`", "arriving; after a refusal or timeout missing"),
    ChunkState.ARRIVING: State(
        "`Incoming`",
        "stored; after a wrong digest or an abort missing. If it is late, also requested elsewhere",
    ),
    ChunkState.STORED: State(
        "`SwarmState.have`",
        "announced, offered, passed on. Missing again if found damaged (`ChunkRotten`)",
    ),
}

ENTERED_ON: Mapping[ChunkState, frozenset[type[Event]]] = {
    ChunkState.ARRIVING: frozenset({ChunkArriving}),
    ChunkState.STORED: frozenset({ChunkStored, ChunksFound}),
}
"""The only events on which a chunk comes into these states. The other states follow from time and
from what peers say, so any event may change them."""

LEFT_ON: Mapping[ChunkState, frozenset[type[Event]]] = {
    ChunkState.ARRIVING: frozenset(
        {ChunkStored, ChunksFound, ChunkCorrupt, ChunkAborted, NeighbourLeft, NeighbourJoined}
    ),
    ChunkState.STORED: frozenset({ChunkRotten}),
}
"""The only events on which a chunk leaves these states. A peer that joins again has left before."""

SENDING_STATES: Mapping[str, State] = {
    "subscribed": State("`Subscriber.wanted`", "sent in its stream as soon as it is here"),
    "being sent": State("`Neighbour.sending`", "`ChunkSent` or `ChunkNotSent`"),
}
"""The states of a stored chunk, for each neighbour that is to get it."""


PEER_STATES: Mapping[str, State] = {
    "known address": State(
        "`PeerBook.known`", "dialled when due; forgotten after repeated failures"
    ),
    "dialling": State("`Dialler`", "linked, or known with one failure more"),
    "linked": State("`Node`", "joins swarms"),
    "neighbour": State("`SwarmState.neighbours`", "exchanges chunks of one artifact"),
    "banned": State("`Bans`", "disconnected, and not linked until the ban expires"),
}

NEIGHBOUR_STATES: Mapping[str, State] = {
    "slow receiver": State("`Neighbour.slot`", "its send goes on without a slot"),
    "late sender": State(
        "`Neighbour.stalls`",
        "asked for one chunk at a time; after three in a row, only for what no other peer has",
    ),
    "unreliable holder": State(
        "`Neighbour.unreliable`", "its chunks may be requested elsewhere too"
    ),
    "far ahead": State("`Neighbour.far_ahead`", "few such peers are asked at once"),
    "left out": State("`PlanMembers`", "no place in the trees for a while"),
}
"""The states of a neighbour, which may be in several at once."""
