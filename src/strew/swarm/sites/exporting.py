"""Serves the requests of other sites.

They need no offer and take no slot: the machine that requests keeps as many open as the distance
needs (`importing`), and the link between the sites sets the pace. Nothing in this site waits for
them.

Only an origin or gateway makes offers, which stand until they are withdrawn: it is asked while its
uplink has room, because its own site waits for each chunk that it sends.
"""

from __future__ import annotations

from collections.abc import Callable

from strew.protocol.messages import Cancel, Close, Nack, Offer
from strew.swarm.haves import Haves
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.slots import FAR_PIPELINE_MAX
from strew.swarm.state.state import SwarmState
from strew.swarm.state.timing import MEMORY

IDLE_RATIO = 0.5
"""An origin that pushes nothing for more than this share of the time has room for other sites."""


class Exporting:
    """Sends chunks to far neighbours."""

    def __init__(
        self, state: SwarmState, haves: Haves, is_planned: Callable[[Neighbour], bool]
    ) -> None:
        self._state = state
        self._haves = haves
        self._is_planned = is_planned
        self._new: list[Neighbour] = []
        self._idle = 0.0
        """The share of the last ticks at which nothing was pushed."""

    def on_joined(self, neighbour: Neighbour) -> None:
        self._new.append(neighbour)

    def greet(self) -> None:
        """Make offers to new neighbours, once it is known whether the plan has a place for them."""
        while self._new:
            if (neighbour := self._new.pop()) is self._state.far.get(neighbour.id):
                self.offer(neighbour)

    def tick(self) -> None:
        """Make or withdraw the offers of an origin."""
        self._idle += MEMORY * ((not self._state.streaming_bytes) - self._idle)
        for neighbour in self._state.far.values():
            self.offer(neighbour)

    def offer(self, neighbour: Neighbour) -> None:
        """Tell a far neighbour if this node has begun or ceased to have room."""
        state = self._state
        has_room = state.origin and (state.withheld != state.all or self._idle > IDLE_RATIO)
        has_room = has_room and not self._is_planned(neighbour)
        if neighbour.offered != has_room and not neighbour.have.complete:
            neighbour.offered = has_room
            state.send(neighbour, Offer(state.key) if has_room else Close(state.key))

    def on_request(self, requester: Neighbour, index: int, now: float) -> None:
        """Send a chunk after those that were requested before it, or refuse."""
        state = self._state
        if not requester.imports:
            requester.imports = True
            self._haves.catch_up(requester)
        is_here = 0 <= index < len(state.lengths) and index in state.have
        if not is_here or len(requester.sending) >= FAR_PIPELINE_MAX:
            state.send(requester, Nack(state.key, index))
        elif index not in requester.sending:
            state.send_chunk(requester, index, now)

    def on_sent(self, receiver: Neighbour, index: int, now: float, *, done: bool) -> None:
        """A chunk was sent, or will not be. Chunks overtake each other on lanes, so the receiver
        must be told of one that is left out."""
        started_s = receiver.sending.pop(index, None)
        if started_s is None:
            return
        if not done:
            self._state.send(receiver, Cancel(self._state.key, index))
            return
        length_bytes = self._state.lengths[index]
        self._state.sent_bytes += length_bytes
        receiver.count_sent(length_bytes, now - started_s)
        for following in receiver.sending:
            receiver.sending[following] = now
            break
