"""What follows from a chunk that begins to arrive, is stored, or fails."""

from __future__ import annotations

from strew.protocol.messages import (
    BadChunk,
    ChunkAborted,
    ChunkArriving,
    ChunkCorrupt,
    ChunksFound,
    ChunkStored,
    Discard,
    PeerId,
    Role,
)
from strew.swarm.filling import Filling
from strew.swarm.haves import Haves
from strew.swarm.misbehaviour import DUPLICATES_CORRECTED, Misbehaviour
from strew.swarm.neighbour import Neighbour
from strew.swarm.planning import Planning
from strew.swarm.pull import Pull
from strew.swarm.push import Forwarding
from strew.swarm.routes import Routes
from strew.swarm.sites.importing import Importing
from strew.swarm.state import PUSHING_MAX_S, SwarmState
from strew.swarm.states import ChunkState


class Receiving:
    """Tells the parts of a swarm about incoming chunks."""

    def __init__(
        self,
        state: SwarmState,
        routes: Routes,
        planning: Planning,
        push: Forwarding,
        pull: Pull,
        filling: Filling,
        importing: Importing,
        haves: Haves,
        misbehaviour: Misbehaviour,
    ) -> None:
        self._state = state
        self._routes = routes
        self._planning = planning
        self._push = push
        self._pull = pull
        self._filling = filling
        self._importing = importing
        self._haves = haves
        self._misbehaviour = misbehaviour
        self._pushed: dict[int, PeerId | None] = {}
        """Chunks that are arriving by push, each with the peer for which it is passed on; None if
        it is only kept."""
        self._pushers: dict[int, PeerId] = {}
        """By stripe: the neighbour that pushed its last chunk."""
        self._early_bytes: dict[PeerId, int] = {}
        """Bytes from peers whose Join has not arrived yet."""

    def on_joined(self, neighbour: Neighbour) -> None:
        """A neighbour came, perhaps after its first chunks."""
        early_bytes = self._early_bytes.pop(neighbour.id, 0)
        if neighbour.publishes:
            self._state.received_origin_bytes += early_bytes

    def on_arriving(self, event: ChunkArriving, now: float) -> None:
        state, index = self._state, event.index
        sender = state.neighbours.get(event.peer)
        if not 0 <= index < len(state.lengths):
            self._discard(event.peer, index)
            return
        if event.peer in state.far:
            self._on_far(state.far[event.peer], index, now)
            return
        if sender is None:
            self._on_early(event, now)
            return
        pushed = event.role != Role.SERVED
        to_pass_on = event.role == Role.OWNED and self._push.obeys(sender)
        chunk = state.state_of(index, now)
        if chunk is ChunkState.STORED or (
            chunk is ChunkState.ARRIVING and not state.incoming.find(sender, index, arriving=False)
        ):
            self._on_duplicate(sender, event, pushed, to_pass_on)
            return
        if pushed:
            state.on_push(index, now)
            if self._routes.current.stripes:
                self._pushers[self._routes.current.stripe_of[index]] = sender.id
            self._pushed[index] = sender.id if to_pass_on else None
        elif sender.id in state.sources:
            self._filling.on_arriving(sender, now)
        elif sender.origin and sender.have.complete:
            state.served_until_s = now + PUSHING_MAX_S
        self._pull.on_arriving(sender, index, now, pushed)

    def _on_far(self, sender: Neighbour, index: int, now: float) -> None:
        """A chunk from another site is kept, and assigned by a gateway, whatever its role."""
        state = self._state
        chunk = state.state_of(index, now)
        if chunk is ChunkState.STORED or (
            chunk is ChunkState.ARRIVING and not state.imports.find(sender, index, arriving=False)
        ):
            self._discard(sender.id, index)
            self._misbehaviour.on_duplicate(sender, index)
            self._importing.cancel(sender, index)
        else:
            self._importing.on_arriving(sender, index, now)

    def _on_early(self, event: ChunkArriving, now: float) -> None:
        """A chunk arrives before its sender's Join, which travels on the other connection."""
        chunk = self._state.state_of(event.index, now)
        if chunk in (ChunkState.STORED, ChunkState.ARRIVING):
            self._discard(event.peer, event.index)
        elif event.role != Role.SERVED:
            self._pushed[event.index] = event.peer if event.role == Role.OWNED else None

    def _on_duplicate(
        self, sender: Neighbour, event: ChunkArriving, pushed: bool, to_pass_on: bool
    ) -> None:
        """A chunk that is here, or arriving from another neighbour. It may have to be passed on all
        the same."""
        index = event.index
        self._discard(sender.id, index)
        self._misbehaviour.on_duplicate(sender, index)
        if sender.duplicates == DUPLICATES_CORRECTED:
            self._haves.catch_up(sender)
        if self._state.incoming.find(sender, index, arriving=False):
            self._pull.on_refusal(sender, index)
        elif pushed:
            self._state.frontier.on_late_push(index)
        if to_pass_on and index in self._state.have:
            self._push.on_received_again(sender.id, index)
        elif to_pass_on:
            self._pushed[index] = sender.id

    def _discard(self, peer: PeerId, index: int) -> None:
        self._state.actions.append(Discard(peer, self._state.key, index))

    def on_stored(self, event: ChunkStored, now: float) -> None:
        state = self._state
        sender = state.neighbours.get(event.peer)
        index = event.index
        length_bytes = state.lengths[index]
        self._pull.on_stored(sender, index, now)
        from_swarm = event.peer not in state.sources
        if state.far:
            far = state.far.get(event.peer)
            self._importing.on_stored(far, index, now)
            self._planning.election.on_stored(now, from_far=far is not None)
            sender, from_swarm = sender or far, from_swarm and far is None
        if not state.have.add(index):
            state.duplicate_bytes += length_bytes
            return
        state.received_bytes += length_bytes
        state.received_saved_bytes += event.saved_bytes
        if sender is not None:
            sender.duplicates = 0
            if sender.publishes:
                state.received_origin_bytes += length_bytes
        else:
            early_bytes = self._early_bytes.get(event.peer, 0)
            self._early_bytes[event.peer] = early_bytes + length_bytes
        self._on_new_chunk(index, now, from_swarm=from_swarm)
        self._correct_pusher(index, event.peer)
        if index not in self._pushed:
            self._push.on_fetched(index)
            return
        self._push.last_pusher = event.peer
        upstream = self._pushed.pop(index)
        if upstream is not None:
            self._push.on_received(upstream, index)

    def _on_new_chunk(self, index: int, now: float, *, from_swarm: bool) -> None:
        self._haves.add(index, now)
        if self._state.origin:
            is_spreading = from_swarm and self._state.takes_offers
            self._planning.assignment.on_stored(index, is_spreading=is_spreading)

    def _correct_pusher(self, index: int, sender: PeerId) -> None:
        """A chunk did not come from the neighbour that pushes its stripe: announce it to that one,
        which is about to send it."""
        if not self._pushers or not self._routes.current.stripes:
            return
        pusher = self._pushers.get(self._routes.current.stripe_of[index])
        neighbour = self._state.neighbours.get(pusher) if pusher is not None else None
        if neighbour is not None and pusher != sender:
            self._haves.catch_up(neighbour)

    def on_corrupt(self, event: ChunkCorrupt, now: float) -> None:
        state = self._state
        self._pushed.pop(event.index, None)
        sender = state.find(event.peer)
        if sender is None or not sender.is_far:
            self._planning.report_sender(event.peer, now)
        self._misbehaviour.on_bad_chunk(event.peer, sender)
        if sender is not None:
            self._on_failed(sender, event.index)
            state.remove_claim(sender, event.index)
            state.send(sender, BadChunk(self._state.key, event.index))

    def on_aborted(self, event: ChunkAborted, now: float) -> None:
        sender = self._state.find(event.peer)
        self._pushed.pop(event.index, None)
        if sender is not None:
            self._on_failed(sender, event.index)

    def _on_failed(self, sender: Neighbour, index: int) -> None:
        (self._importing if sender.is_far else self._pull).on_failed(sender, index)

    def on_found(self, event: ChunksFound, now: float) -> None:
        for index in event.indexes:
            if self._state.have.add(index):
                self._pull.on_stored(None, index, now)
                self._importing.on_stored(None, index, now)
                self._on_new_chunk(index, now, from_swarm=False)
