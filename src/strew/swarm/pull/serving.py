"""Pull, the sending side: a free slot is offered to all neighbours that lack something.

An offer names no chunk: the receiver chooses (`pull`). It stands until it is used or withdrawn.
"""

from __future__ import annotations

from strew.protocol.messages import Close, Nack, Offer, PeerId
from strew.swarm.haves import Haves
from strew.swarm.state.neighbour import Neighbour, by_joining
from strew.swarm.state.slots import FAR_PIPELINE_MAX, PIPELINE_MAX, SOURCE_PIPELINE_MAX, Slot
from strew.swarm.state.state import SwarmState
from strew.telemetry.protocol import Uplink

STREAK_MAX = 64
"""Chunks in a row for one neighbour while others wait."""

NO_OFFER_S = 0.05
"""After a refusal no offer is made for this time, so that the two do not repeat it endlessly."""


def queue_max(requester: Neighbour) -> int:
    """The requested chunks that may be on the connection to a neighbour. One that has no other
    senders to request from gets more."""
    if requester.is_far:
        return FAR_PIPELINE_MAX
    return SOURCE_PIPELINE_MAX if requester.publishes or not requester.fit else PIPELINE_MAX


class RequestServing:
    """Makes offers and answers requests."""

    def __init__(self, state: SwarmState, haves: Haves) -> None:
        self._state = state
        self._haves = haves
        self._open: dict[PeerId, Neighbour] = {}
        """Neighbours with an offer of this node."""
        self._offerable_before = 0

    def offer(self, now: float) -> None:
        """While a slot is free, make an offer to each neighbour that lacks something offerable."""
        state = self._state
        if state.slots.free <= 0:
            return
        offerable = state.offerable
        if offerable != self._offerable_before:
            fresh = offerable ^ (offerable & self._offerable_before)
            self._offerable_before = offerable
            if fresh and fresh != state.availability.held_by(state.member_count, fresh):
                state.unoffered.update(state.neighbours)
        if not state.unoffered:
            return
        for neighbour in sorted(state.unoffered.values(), key=by_joining):
            if neighbour.offered or neighbour.slot is not Slot.NONE:
                del state.unoffered[neighbour.id]
            elif neighbour.no_offer_until_s <= now:
                del state.unoffered[neighbour.id]
                if neighbour.have.bits | offerable != neighbour.have.bits:
                    neighbour.offered = True
                    self._open[neighbour.id] = neighbour
                    self._haves.catch_up(neighbour)
                    state.send(neighbour, Offer(state.key))

    def uplink(self) -> Uplink:
        """What the uplink does, for reports."""
        state = self._state
        neighbours = state.neighbours
        if state.streaming_bytes or any(n.sending for n in neighbours.values()):
            return Uplink.SENDING
        offerable = state.offerable
        wanted = offerable ^ state.availability.held_by(state.member_count, offerable)
        return Uplink.UNANSWERED if state.member_count and wanted else Uplink.UNWANTED

    def close(self) -> None:
        """Withdraw all open offers: no slot is free, or none is to be taken."""
        state = self._state
        if not self._open:
            return
        for neighbour in sorted(self._open.values(), key=by_joining):
            neighbour.offered = False
            state.send(neighbour, Close(state.key))
        state.unoffered.update(self._open)
        self._open.clear()

    def on_request(
        self, requester: Neighbour, index: int, now: float, *, renew: bool, busy: bool
    ) -> None:
        """A neighbour requests a chunk: send it now, after the one it is being sent, or refuse.
        With `busy` this node has no time for requests."""
        state = self._state
        requester.requested_s = now
        requester.offered = False
        self._open.pop(requester.id, None)
        state.unoffered[requester.id] = requester
        if not 0 <= index < len(state.lengths) or index not in state.have:
            self._refuse(requester, index, now)
            return
        if busy or (requester.fit and state.withheld >> index & 1):
            self._refuse(requester, index, now)
            return
        if index in requester.sending:
            return
        requester.streak = requester.streak + 1 if renew else 0
        if requester.sending:
            has_room = len(requester.sending) < queue_max(requester) and (
                requester.streak < STREAK_MAX or not self._others_wait(requester)
            )
        else:
            has_room = state.slots.free > 0
        if has_room:
            self._haves.catch_up(requester)
            state.send_chunk(requester, index, now)
        else:
            requester.streak = 0
            self._refuse(requester, index, now)

    def _refuse(self, requester: Neighbour, index: int, now: float) -> None:
        requester.no_offer_until_s = now + NO_OFFER_S
        self._state.send(requester, Nack(self._state.key, index))

    def _others_wait(self, served: Neighbour) -> bool:
        state = self._state
        offerable = state.offerable
        return any(
            n is not served and n.slot is Slot.NONE and offerable & ~n.have.bits
            for n in state.neighbours.values()
        )

    def on_left(self, neighbour: Neighbour) -> None:
        """A neighbour is gone, and its offer with it."""
        self._open.pop(neighbour.id, None)
