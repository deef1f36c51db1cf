"""A swarm survives any order of events, while its neighbours change between near and far."""

from __future__ import annotations

import random

import pytest

from strew.protocol.gateways import Gateway, Inlet
from strew.protocol.messages import Role
from strew.protocol.streams import Unroute
from tests.swarm.board import ALL, KEY, Board
from tests.swarm.sites.neighbours import joins

NAMES = ("origin", "p", "q", "a")
CHUNKS, STEPS = 60, 150


def step(board: Board, rng: random.Random, version: int) -> None:
    name, index, tree = rng.choice(NAMES), rng.randrange(CHUNKS), rng.randrange(2)
    is_origin, other = name == "origin", rng.choice(NAMES[1:])

    known = board.swarm.find(name)

    def moves():
        have = ALL if is_origin else list(known.have) if known else ()
        joins(board, name, have, far=rng.random() < 0.5, origin=is_origin, apart=rng.random() < 0.1)

    def brings():
        role = rng.choice(list(Role))
        if not any(line.startswith("discard") for line in board.begins(name, index, role)):
            if rng.random() < 0.2:
                moves()
            board.stores(name, index, role=role) if rng.random() < 0.9 else board.aborts(
                name, index
            )

    events = {
        moves: 4,
        brings: 8,
        lambda: board.routes(name, tree, [other] * (other != name), version=version): 3,
        lambda: board.subscribes(name): 2,
        lambda: board.queued.get(name) and board.takes(name): 4,
        lambda: known and known.sending and board.sent(name, next(iter(known.sending))): 4,
        lambda: board.requests(name, index): 2,
        lambda: board.has(name, index): 2,
        lambda: board.offers(name): 1,
        lambda: board.leaves(name): 0.5,
        lambda: board.receives(name, Unroute(KEY, tree)): 0.3,
        lambda: board.receives(name, Inlet(KEY, True)): 0.3,
        lambda: board.receives(name, Gateway(KEY, rng.randrange(4), is_origin, name)): 0.3,
        lambda: board.wait(rng.choice([0.06, 0.06, 1.0])): 3,
    }
    rng.choices(list(events), list(events.values()))[0]()


@pytest.mark.parametrize("seed", range(40))
def test_nothing_fails_and_no_slot_stays_taken(seed: int) -> None:
    board, rng = Board(CHUNKS), random.Random(seed)
    for version in range(1, STEPS):
        step(board, rng, version)
    for name in NAMES:
        board.leaves(name)
    board.wait(1.0)
    assert (board.slots.serving, board.slots.detached) == (0, 0)
