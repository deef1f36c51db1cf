"""The search for a receiver that can take a chunk."""

from __future__ import annotations

import random

import pytest

from strew.content.bitfield import Bitfield
from strew.protocol.messages import PeerId, Role
from strew.swarm.push.backlog import LOOKAHEAD_MAX, Backlog
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.slots import UploadSlots
from strew.swarm.state.state import SwarmState

CHUNKS = 60

EVENTS = ["add"] * 9 + ["sent"] * 12 + ["not sent", "has", "has", "pause", "tick"]

PEERS = [PeerId(name) for name in "abcdef"]


@pytest.mark.parametrize("seed", range(4))
def test_no_free_receiver_waits_for_a_chunk_after_any_events(seed: int) -> None:
    """Only receivers that may have become free are searched: a search of all finds no more."""
    rng = random.Random(seed)
    have = Bitfield.full(CHUNKS)
    state = SwarmState(1, PeerId("me"), "", [10] * CHUNKS, have, UploadSlots(100), rng, False)
    for peer in PEERS:
        state.add_neighbour(Neighbour(peer, Bitfield(CHUNKS), "", True, False, True, 0.0))
    passed: list[int] = []
    backlog = Backlog(state, lambda upstream, run: passed.extend(run))
    unsent, longest = list(range(CHUNKS)), 0
    for step in range(1500):
        now, event = step * 0.01, rng.choice(EVENTS)
        neighbour = state.neighbours[rng.choice(PEERS)]
        if event == "add" and unsent:
            targets = dict.fromkeys(rng.sample(PEERS, 4), Role.COPIED)
            index = unsent.pop()
            backlog.add(range(index, index + 1), targets, PeerId("o"))
        elif event in ("sent", "not sent") and neighbour.sending:
            state.end_send(neighbour, next(iter(neighbour.sending)), now, done=event == "sent")
            backlog.on_sent(neighbour.id)
        elif event == "has":
            state.add_claims(neighbour, 1 << rng.randrange(CHUNKS))
        elif event == "pause" and step % 5 == 0:
            neighbour.no_push_until_s = now + 0.02
            backlog.drop_needless(now)
        elif event == "tick":
            backlog.drop_needless(now)
        while backlog.send_one(now):
            pass
        backlog.look_again()
        assert not backlog.send_one(now), (seed, step, event)
        longest = max(longest, len(backlog))
    assert not unsent and longest > LOOKAHEAD_MAX
    assert sorted(passed) == list(range(CHUNKS)), "each is reported once"
