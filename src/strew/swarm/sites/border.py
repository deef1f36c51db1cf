"""The neighbours in other sites, and the messages that are exchanged with them.

They can be parents and children in the origin's plan, but pull does not see them: what they have
counts for nothing in this site until a stream or the gateway has brought it (`election`,
`importing`). Any machine serves their requests (`exporting`).
"""

from __future__ import annotations

import math

from strew.content.bitfield import bits_of, lowest_index
from strew.protocol.gateways import Feeders, Fetching, Gateway
from strew.protocol.messages import (
    Ban,
    Cancel,
    CancelSend,
    Close,
    Drop,
    Have,
    Nack,
    Offer,
    Renew,
    Request,
    Wire,
)
from strew.protocol.packing import BasesKnown
from strew.swarm.haves import Haves
from strew.swarm.sites.exporting import Exporting
from strew.swarm.sites.importing import Importing
from strew.swarm.sites.plan_role import Planning
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState

DRAINING_S, DRAINING_BYTES = 1.0, 1 << 20
"""Streams from another site may bring this much in this time after they were ended."""

DRAINED_S = 0.2
"""Those streams are drained after this time without a chunk. The neighbours have then announced the
chunks that they got."""


class Border:
    """Handles the far neighbours of one swarm. It does nothing while there are none."""

    def __init__(self, state: SwarmState, haves: Haves, planning: Planning, stall_s: float) -> None:
        self._state = state
        self._planning = planning
        self.bases = planning.election.bases
        self.importing = Importing(state, self.bases, stall_s)
        self.exporting = Exporting(state, haves, planning.has_place_for)
        self._feeders = Feeders(state.key, [])
        """The feeders, as last sent to all far neighbours."""
        self._fetches = False
        """Whether this node requested chunks from far neighbours at the last decision."""
        self._streamed = (0, -math.inf)
        """The bytes that streams have brought, and when that number has last changed."""
        self._was_draining = False

    @property
    def is_active(self) -> bool:
        """Whether a far neighbour may need an offer."""
        state = self._state
        return state.origin and any(not neighbour.have.complete for neighbour in state.far.values())

    @property
    def held(self) -> int:
        """What far neighbours have, as a bit set."""
        bits = 0
        for neighbour in self._state.far.values():
            bits |= neighbour.have.bits
        return bits

    @property
    def only_here(self) -> int:
        """What only this node has and far neighbours are fetching, as a bit set."""
        state = self._state
        if not any(n.imports and not n.have.complete for n in state.far.values()):
            return 0
        return state.availability.held_by(0, state.have.bits & ~self.held)

    def add(self, neighbour: Neighbour, now: float) -> None:
        """Add a far neighbour."""
        self._state.far[neighbour.id] = neighbour
        self._planning.on_joined(neighbour, now)
        self.importing.on_changed()
        self.exporting.on_joined(neighbour)
        if self._feeders.nodes:
            self._state.send(neighbour, self._feeders)

    def remove(self, neighbour: Neighbour) -> None:
        """Remove a far neighbour that is gone, or is near from now on."""
        state = self._state
        del state.far[neighbour.id]
        state.actions += [CancelSend(neighbour.id, state.key, i) for i in neighbour.sending]
        self.importing.on_left(neighbour)

    def on_message(self, neighbour: Neighbour, message: Wire, now: float) -> None:
        """Handle a message of a far neighbour."""
        state = self._state
        match message:
            case Have():
                try:
                    neighbour.have.include(bits_of(message.indexes, len(state.lengths)))
                except IndexError:
                    state.actions.append(Drop(neighbour.id, Ban.BREACH, "HAVE index out of range"))
                self.importing.on_have(neighbour)
            case Request() | Renew():
                self.exporting.on_request(neighbour, message.index, now)
            case Cancel() if self.importing.cancel(neighbour, message.index):
                pass  # it leaves out a chunk that it was asked for
            case Cancel():
                state.actions.append(CancelSend(neighbour.id, state.key, message.index))
            case Nack():
                self.importing.on_refusal(neighbour, message.index)
            case Offer() | Close():
                neighbour.offers = type(message) is Offer
                self.importing.on_changed()
            case Fetching():
                self.on_fetching(neighbour, message, now)
            case Feeders():
                self.importing.sourcing.add_feeders(message.nodes)
            case Gateway():
                neighbour.gateway = message
                neighbour.imports = message.node == neighbour.id and not message.is_origin
                if not (message.is_origin or neighbour.is_apart):
                    neighbour.is_apart = True
                    self._planning.review(neighbour)
                self.importing.on_changed()

    def on_bases(self, event: BasesKnown, now: float) -> None:
        """There is news of who has a base, or sends patches."""
        self.bases.on_known(event)
        self.importing.on_changed()

    def on_fetching(self, sender: Neighbour, message: Fetching, now: float) -> None:
        """Another gateway says what it has requested. The message takes at most two steps in this
        site."""
        self.importing.sourcing.on_fetching(sender, message)
        towards = self._planning.election.towards
        if towards is not None and (sender.is_far or towards.origin):
            self._state.send(towards, message)

    def decide(self, now: float, *, is_fit: bool, only_named: bool, first: int) -> None:
        """Request chunks from other sites, if that is this node's part. One that is not fit fetches
        for itself. `only_named` and `first`: see `Importing.request`."""
        state = self._state
        fetches = state.origin or not is_fit or self._planning.election.is_starved(now)
        if state.is_gateway and not self.bases.may_begin(now):
            return
        if fetches:
            after = self._after_streams(now)
            is_draining = after > 0 and self._are_draining(now)
            if not self._fetches or is_draining != self._was_draining:
                self.importing.on_changed()
            self._was_draining = is_draining
            least = after * is_draining
            self.importing.request(now, first=first or after, least=least, only_named=only_named)
        elif self._fetches:
            for source in list(state.imports.senders()):
                self.importing.cancel_all(source)
        self._fetches = fetches

    def _after_streams(self, now: float) -> int:
        """The chunk at which a gateway begins whose site has just left the origin's plan. Those
        before it may still be on their way."""
        state = self._state
        if now > self._planning.left_s + DRAINING_S:
            return 0
        return lowest_index(state.missing) + math.ceil(DRAINING_BYTES / state.average_bytes)

    def _are_draining(self, now: float) -> bool:
        """Whether the streams that this site has ended still bring chunks."""
        if self._streamed[0] != self._state.streamed_bytes:
            self._streamed = self._state.streamed_bytes, now
        return now < self._streamed[1] + DRAINED_S

    def tick(self, now: float, *, is_fit: bool) -> None:
        """Look at what is late, and at whether this site needs a gateway."""
        state = self._state
        if state.origin or any(neighbour.offered for neighbour in state.far.values()):
            self.exporting.tick()
        if self.importing.sourcing.feeders != self._feeders.nodes:
            self._feeders = Feeders(state.key, self.importing.sourcing.feeders)
            for neighbour in state.far.values():
                state.send(neighbour, self._feeders)
        if state.have.complete:
            return
        if self._fetches or state.imports.senders():
            self.importing.tick(now)
        if is_fit:
            self.consider_claim(now)

    def consider_claim(self, now: float) -> None:
        """Let the election decide whether this node becomes the gateway. A site without gateway and
        origin needs one as soon as it meets the origin's site."""
        state, planning = self._state, self._planning
        knows_origin = planning.knows_origin
        lacked = state.lacked_by_site
        is_needed = bool(lacked & self.held)
        if lacked and not (is_needed or knows_origin or planning.election.gateway.node):
            is_needed = any(neighbour.is_with_origin for neighbour in state.far.values())
        is_needed = is_needed and not planning.awaits_origin(now)
        planning.election.step(now, is_needed=is_needed, knows_origin=knows_origin)
