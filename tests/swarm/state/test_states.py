"""The tables of strew.swarm.state.tables say what a swarm does, and name what exists."""

from __future__ import annotations

import ast
import random
import re
from pathlib import Path

import pytest

import strew
from strew.protocol.messages import (
    ChunkAborted,
    ChunkArriving,
    ChunkCorrupt,
    ChunkRotten,
    ChunksFound,
    ChunkStored,
    Event,
    MessageReceived,
    Nack,
    NeighbourJoined,
    NeighbourLeft,
    Offer,
    PeerId,
    Role,
    Tick,
)
from strew.swarm.state import tables
from strew.swarm.state.tables import ENTERED_ON, LEFT_ON, ChunkState
from tests.swarm.board import ALL, KEY, Board

TABLES = {
    "chunks": tables.CHUNK_STATES,
    "sending": tables.SENDING_STATES,
    "peers": tables.PEER_STATES,
    "neighbours": tables.NEIGHBOUR_STATES,
}


@pytest.fixture(scope="module")
def defined() -> set[str]:
    """The classes of the scheduling code, alone and as `Class.attribute`."""
    found = set()
    top = Path(strew.__file__).parent
    for path in (*top.glob("swarm/**/*.py"), *top.glob("node/*.py"), top / "protocol/messages.py"):
        for kind in ast.parse(path.read_text()).body:
            if isinstance(kind, ast.ClassDef):
                members = re.findall(r"(?:self\.|def |^    )(\w+)", ast.unparse(kind), re.MULTILINE)
                found |= {kind.name, *(f"{kind.name}.{member}" for member in members)}
    return found


@pytest.mark.parametrize("name", TABLES)
def test_what_a_table_names_exists(name: str, defined: set[str]) -> None:
    cells = [cell for row in TABLES[name].values() for cell in row]
    named = {span for cell in cells for span in re.findall(r"`([\w.]+)`", cell)}
    assert named and not named - defined


CHUNKS = 12


def state_of(board: Board, index: int) -> ChunkState:
    """As others can see it. Without a plan no chunk is expected."""
    incoming = board.swarm.incoming
    if index in board.swarm.have:
        return ChunkState.STORED
    if incoming.is_arriving(index):
        return ChunkState.ARRIVING
    return ChunkState.REQUESTED if incoming.for_chunk(index) else ChunkState.MISSING


def next_event(board: Board, rng: random.Random) -> Event:
    """Any event that a neighbour, the store or the clock could cause now."""
    peer, index = PeerId(rng.choice("ab")), rng.randrange(CHUNKS)
    events: list[Event] = [NeighbourJoined(peer, board.bits(ALL), "", False, True)]
    if peer not in board.swarm.neighbours:
        return events[0]
    events += [Tick(), NeighbourLeft(peer), ChunksFound(KEY, (index,))]
    events += 2 * [ChunkRotten(KEY, index), MessageReceived(peer, Offer(KEY))]
    for arrival in board.swarm.incoming.arrivals(board.neighbour(peer)):
        ends = (ChunkStored, ChunkStored, ChunkCorrupt, ChunkAborted)
        return rng.choice([*events, *(end(peer, KEY, arrival.index) for end in ends)])
    for requested in board.requested(peer)[:1]:
        events += 4 * [ChunkArriving(peer, KEY, requested, Role.SERVED)]
        events.append(MessageReceived(peer, Nack(KEY, requested)))
    return rng.choice([*events, ChunkArriving(peer, KEY, index, Role.PROBE)])


def test_chunks_change_their_states_on_the_events_of_the_tables_and_on_no_others() -> None:
    entered_on: dict[ChunkState, set[type]] = {state: set() for state in ChunkState}
    left_on: dict[ChunkState, set[type]] = {state: set() for state in ChunkState}
    for seed in range(10):
        board, rng = Board(CHUNKS), random.Random(seed)
        before = [ChunkState.MISSING] * CHUNKS
        for _ in range(200):
            board.now += 0.05
            lines = board.play(event := next_event(board, rng))
            after = [state_of(board, index) for index in range(CHUNKS)]
            for index, (old, new) in enumerate(zip(before, after, strict=True)):
                if old is not new:
                    left_on[old].add(type(event))
                    entered_on[new].add(type(event))
                if old is not new is ChunkState.REQUESTED and old is not ChunkState.ARRIVING:
                    assert any(
                        line.endswith((f"Request {index}", f"Renew {index}")) for line in lines
                    )
            before = after
    assert {state: entered_on[state] for state in ENTERED_ON} == ENTERED_ON
    assert {state: left_on[state] for state in LEFT_ON} == LEFT_ON
