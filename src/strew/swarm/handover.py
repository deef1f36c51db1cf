"""Before a node stops, it sends the chunks that only it has.

Such a chunk is stored here and no neighbour has it: the origin sent it here a moment ago,
or this is a publisher whose file is half sent. Once it is leaving, nothing else is requested,
offered or passed on. Each of these chunks goes to one neighbour, unrequested, which serves others.
"""

from __future__ import annotations

from strew.content.bitfield import indexes_of
from strew.protocol.messages import PeerId
from strew.swarm.haves import TO_SEED_S
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState

CONFIRMED_WITHIN_S = 2 * TO_SEED_S
"""A chunk that was sent must be announced by its receiver within this time, or another one gets
it."""


class HandOver:
    """Sends the chunks that only this node has to its neighbours."""

    def __init__(self, state: SwarmState) -> None:
        self._state = state
        self._sent: dict[int, tuple[PeerId, float]] = {}
        """By chunk: its receiver, and the time by which that must have announced it."""

    @property
    def only_here(self) -> int:
        """What only this node has, as a bit set; nothing if no neighbour can take it."""
        state = self._state
        if all(neighbour.have.complete for neighbour in state.neighbours.values()):
            return 0
        return state.availability.held_by(0, state.have.bits)

    def step(self, now: float) -> None:
        """Send the chunks that only this node has to neighbours that can take one."""
        state = self._state
        only_here = self.only_here
        self._sent = {
            index: (peer, until_s)
            for index, (peer, until_s) in self._sent.items()
            if only_here >> index & 1 and peer in state.neighbours and now < until_s
        }
        waiting = [index for index in indexes_of(only_here) if index not in self._sent]
        waiting.reverse()
        sending = sum(bool(neighbour.sending) for neighbour in state.neighbours.values())
        for neighbour in sorted(state.neighbours.values(), key=_quickest):
            if not waiting or sending >= state.slots.limit:
                return
            if neighbour.sending or neighbour.have.complete:
                continue
            index = waiting.pop()
            sending += 1
            timeout_s = state.send_timeout_s(state.lengths[index])
            self._sent[index] = (neighbour.id, now + timeout_s + CONFIRMED_WITHIN_S)
            state.send_chunk(neighbour, index, now)

    def on_sent(self, index: int, now: float) -> None:
        """All of a chunk was sent."""
        sent = self._sent.get(index)
        if sent is not None:
            self._sent[index] = (sent[0], now + CONFIRMED_WITHIN_S)

    def on_not_sent(self, index: int) -> None:
        """A chunk was not sent: another neighbour may get it."""
        self._sent.pop(index, None)


def _quickest(neighbour: Neighbour) -> tuple[float, int]:
    """A sort key: receivers that took their last chunks quickly first, untried ones last."""
    return (neighbour.sent_pace or 1e9, neighbour.join_number)
