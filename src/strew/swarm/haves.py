"""Announces the chunks that were stored here to the neighbours.

A neighbour that gets an offer or a requested chunk first gets a Have: it chooses among the chunks
that it knows to be here. All others only count holders, and get Haves in batches, because these
messages must cost less than the chunks.

While streams flow, only neighbours that request chunks need them. The others take turns, one in
each batch, so that each can tell if its own stream stands still. These messages therefore do not
grow with the number of neighbours.
"""

from __future__ import annotations

from collections.abc import Iterable

from strew.protocol.messages import Have
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState

BATCH_S, BATCH_S_PER_NEIGHBOUR = 0.1, 0.01
"""New chunks are collected for this time, or for this time for each neighbour if that is longer.
Lower: messages cost more than chunks. Higher: peers choose from old lists."""

TURN_S, REQUESTING_S = 0.4, 3.0
"""While streams flow, one neighbour has its turn this often. A neighbour gets every batch for this
long after its last request."""

BATCH_S_MAX = 1.0
"""The longest time of a batch. No time of this module is shorter than a hop,
though: on a slow link or a busy machine each chunk would cost a message to every neighbour."""

BATCH_MAX = 256
"""Chunks after which a batch is sent at once."""

TO_SEED_S = 1.0
"""Complete neighbours get Haves this rarely: so that they stop offering, and an origin sees its
chunks spread."""

TO_GATEWAY_S, TO_GATEWAY_S_EACH = 0.05, 0.005
"""Gateways of other sites get Haves this often, or once in this time for each of them: their sites
wait for these chunks. Other far neighbours get them as rarely as complete ones."""

INDEXES_MAX = 8192
"""Chunks named in one message, which has then at most 40 kB."""


class Haves:
    """The chunks stored here, in the order in which they came, and what was announced of them."""

    def __init__(self, state: SwarmState) -> None:
        self._state = state
        self._stored: list[int] = []
        self._sent = 0
        """The chunks that all incomplete neighbours have heard of."""
        self._batched = 0
        """The chunks that were here at the last batch."""
        self._since_s = 0.0
        self._sent_to_seeds = 0
        self._seeds_since_s = 0.0
        self._gateways_due_s = self._turn_s = 0.0

    @property
    def waiting(self) -> bool:
        """Whether there is something to announce."""
        return min(self._sent, self._sent_to_seeds) < len(self._stored)

    def on_joined(self, neighbour: Neighbour) -> None:
        """A neighbour came. Its Join was answered with everything that is here."""
        neighbour.haves_sent = len(self._stored)

    def add(self, indexes: Iterable[int], now: float) -> None:
        """Queue stored chunks for the next announcement."""
        if self._sent == len(self._stored):
            self._since_s = now
        if self._sent_to_seeds == len(self._stored):
            self._seeds_since_s = now
        self._stored += indexes

    def catch_up(self, neighbour: Neighbour) -> None:
        """Announce everything new to this neighbour now."""
        stored, start = self._stored, neighbour.haves_sent
        while start < len(stored):
            indexes = stored[start : start + INDEXES_MAX]
            self._state.send(neighbour, Have(self._state.key, indexes))
            start += len(indexes)
        neighbour.haves_sent = start

    def flush(self, now: float) -> None:
        """Send the batches that are due; all of them once this node is complete."""
        stored = len(self._stored)
        if min(self._sent, self._sent_to_seeds) == stored:
            return
        done = self._state.have.complete
        if self._state.far and now >= self._gateways_due_s:
            self._send_to_gateways(now)
        is_full = done or stored - self._batched >= BATCH_MAX
        if self._sent < stored and (is_full or now - self._since_s >= self._batch_s()):
            self._batched, self._since_s = stored, now
            if done or self._state.is_brief or not self._state.is_flowing(now):
                self._sent = stored
                self._send(seeds=False)
            else:
                self._send_in_turns(now)
        to_seed_s = max(TO_SEED_S, 2 * self._state.hop.silence_s)
        if self._sent_to_seeds < stored and (done or now - self._seeds_since_s >= to_seed_s):
            self._sent_to_seeds = stored
            self._send(seeds=True)
            for neighbour in self._state.far.values():
                self.catch_up(neighbour)

    def _send_in_turns(self, now: float) -> None:
        """Announce to the neighbours that request chunks, and to one whose turn it is."""
        state = self._state
        lacking = [n for n in state.neighbours.values() if not n.have.complete]
        since_s = now - REQUESTING_S - state.hop.silence_s
        for neighbour in lacking:
            if neighbour.requested_s > since_s or not neighbour.fit:
                self.catch_up(neighbour)
        if lacking and now >= self._turn_s:
            self._turn_s = now + max(TURN_S, state.hop.silence_s)
            waited = min([n.haves_sent for n in lacking])
            self.catch_up(state.rng.choice([n for n in lacking if n.haves_sent == waited]))

    def _send_to_gateways(self, now: float) -> None:
        stored = len(self._stored)
        waiting = [n for n in self._state.far.values() if n.imports and n.haves_sent < stored]
        for neighbour in waiting:
            self.catch_up(neighbour)
        if waiting:
            self._gateways_due_s = now + max(TO_GATEWAY_S, TO_GATEWAY_S_EACH * len(waiting))

    def _batch_s(self) -> float:
        """How long new chunks are collected."""
        state = self._state
        if state.is_brief:
            return 0.0
        batch_s = min(max(BATCH_S, BATCH_S_PER_NEIGHBOUR * len(state.neighbours)), BATCH_S_MAX)
        return max(batch_s, state.hop.seconds)

    def _send(self, seeds: bool) -> None:
        for neighbour in self._state.neighbours.values():
            if neighbour.have.complete == seeds:
                self.catch_up(neighbour)
