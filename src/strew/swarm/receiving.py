"""What follows from a chunk or a run that begins to arrive, is stored, or fails."""

from __future__ import annotations

from strew.content.bitfield import bits_of, bits_of_run, indexes_of
from strew.protocol.messages import (
    BadChunk,
    ChunkAborted,
    ChunkArriving,
    ChunkCorrupt,
    ChunksFound,
    ChunkStored,
    Discard,
    Passed,
    PeerId,
    Role,
    Send,
)
from strew.swarm.haves import Haves
from strew.swarm.misbehaviour import DUPLICATES_CORRECTED, Misbehaviour
from strew.swarm.pull.filling import Filling
from strew.swarm.pull.pull import Pull
from strew.swarm.push.push import Push
from strew.swarm.sites.importing import Importing
from strew.swarm.sites.plan_role import Planning
from strew.swarm.state.incoming import Incoming
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState
from strew.swarm.state.tables import ChunkState


class Receiving:
    """Tells the parts of a swarm about incoming chunks."""

    def __init__(
        self,
        state: SwarmState,
        planning: Planning,
        push: Push,
        pull: Pull,
        filling: Filling,
        importing: Importing,
        haves: Haves,
        misbehaviour: Misbehaviour,
    ) -> None:
        self._state = state
        self._planning = planning
        self._push = push
        self._pull = pull
        self._filling = filling
        self._importing = importing
        self._haves = haves
        self._misbehaviour = misbehaviour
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
        if index < 0 or index + event.count > len(state.lengths):
            is_wanted = False
        elif state.was_complete and not state.have.complete:
            is_wanted = False  # the sender is not to blame
        elif event.role == Role.STREAMED:
            parent = state.find(event.peer)
            is_wanted = parent is not None and self._on_streamed(parent, event, now)
        elif event.peer in state.far:
            is_wanted = self._on_far(state.far[event.peer], index, now)
        elif sender is None:  # its Join travels on the other connection
            is_wanted = state.state_of(index) not in (ChunkState.STORED, ChunkState.ARRIVING)
        else:
            is_wanted = self._on_near(sender, index, event.role, now)
        if not is_wanted:
            state.actions.append(Discard(event.peer, state.key, index))

    def _on_streamed(self, sender: Neighbour, event: ChunkArriving, now: float) -> bool:
        """A run of a stream begins to arrive. Returns whether it is wanted."""
        run = range(event.index, event.index + event.count)
        if not bits_of_run(run) & self._state.missing:
            self._misbehaviour.on_streamed_duplicate(sender, run)
            return False
        self._push.parents.on_arriving(sender, run, now)
        # slices go on at their sender's pace, which would hide a slow gateway or zone (`inlet`)
        is_inlet = self._state.origin or not sender.near or (sender.origin and not sender.publishes)
        if event.is_passing and not is_inlet:
            self._push.relay.on_passing(event.index, now)
        return True

    def _on_near(self, sender: Neighbour, index: int, role: int, now: float) -> bool:
        """Another chunk begins to arrive from this site. Returns whether it is wanted."""
        state = self._state
        if self._is_wanted(state.incoming, sender, index):
            if sender.id in state.sources:
                self._filling.on_arriving(sender, now)
            self._pull.on_arriving(sender, index, now, pushed=role != Role.SERVED)
            return True
        self._misbehaviour.on_duplicate(sender, range(index, index + 1))
        if sender.duplicates == DUPLICATES_CORRECTED:
            self._haves.catch_up(sender)
        if state.incoming.find(sender, index, arriving=False):
            self._pull.on_refusal(sender, index)
        return False

    def _is_wanted(self, incoming: Incoming, sender: Neighbour, index: int) -> bool:
        """Whether to accept a chunk that begins to arrive. One that is arriving already is taken
        only from a neighbour that was asked for it."""
        chunk = self._state.state_of(index)
        if chunk is ChunkState.ARRIVING:
            return incoming.find(sender, index, arriving=False) is not None
        return chunk is not ChunkState.STORED

    def _on_far(self, sender: Neighbour, index: int, now: float) -> bool:
        """A chunk begins to arrive from another site. Returns whether it is wanted."""
        if self._is_wanted(self._state.imports, sender, index):
            self._importing.on_arriving(sender, index, now)
            return True
        self._misbehaviour.on_duplicate(sender, range(index, index + 1))
        self._importing.cancel(sender, index)
        return False

    def on_stored(self, event: ChunkStored, now: float) -> None:
        state, run = self._state, range(event.index, event.index + event.count)
        sender, far = state.neighbours.get(event.peer), state.far.get(event.peer)
        if event.role == Role.STREAMED:
            sender, far = sender or far, None
            if sender is not None:
                self._push.parents.on_stored(sender, run, now)
        if event.role != Role.STREAMED or state.incoming.senders():
            for index in run:
                self._pull.on_stored(state.neighbours.get(event.peer), index, now)
            if event.role == Role.PROBE:
                state.actions.append(Send(event.peer, Passed(event.swarm, event.index)))
        if state.far:
            for index in run if state.imports.senders() else ():
                self._importing.on_stored(far, index, now)
            self._planning.election.on_stored(now, from_far=far is not None)
        sender, chunks, new_bytes = sender or far, bits_of_run(run), state.bytes_of(run)
        new = state.have.include(chunks)
        if new != chunks:
            twice_bytes = sum([state.lengths[index] for index in indexes_of(chunks ^ new)])
            state.duplicate_bytes += twice_bytes
            new_bytes -= twice_bytes
        self._push.relay.send_all(now, chunks)
        if not new:
            return
        state.received_bytes += new_bytes
        state.received_saved_bytes += event.saved_bytes
        if sender is not None:
            sender.duplicates = 0
            if sender.publishes:
                state.received_origin_bytes += new_bytes
        else:
            self._early_bytes[event.peer] = self._early_bytes.get(event.peer, 0) + new_bytes
        self._haves.add(run if new == chunks else indexes_of(new), now)
        if event.role == Role.PROBE and event.peer == self._push.origin:
            for parent in filter(state.is_free_for, self._push.parents.carrying(new)):
                state.send_chunk(parent, event.index, now)
        self._tell_parents(new, but=sender if event.role == Role.STREAMED else None)

    def _tell_parents(self, chunks: int, but: Neighbour | None = None) -> None:
        """Announce chunks at once to the parents that would else send them too."""
        for parent in self._push.parents.carrying(chunks):
            if parent is not but:
                self._haves.catch_up(parent)

    def on_corrupt(self, event: ChunkCorrupt, now: float) -> None:
        state = self._state
        sender = state.find(event.peer)
        if sender is not None:
            self._push.parents.on_corrupt(sender, event.index, now)
        self._misbehaviour.on_bad_chunk(event.peer, sender)
        if sender is not None:
            self._on_failed(sender, event.index)
            state.remove_claim(sender, event.index)
            state.send(sender, BadChunk(self._state.key, event.index))

    def on_aborted(self, event: ChunkAborted, now: float) -> None:
        sender = self._state.find(event.peer)
        if sender is not None:
            self._on_failed(sender, event.index)

    def _on_failed(self, sender: Neighbour, index: int) -> None:
        self._push.parents.on_failed(sender.id, index)
        (self._importing if sender.is_far else self._pull).on_failed(sender, index)

    def on_found(self, event: ChunksFound, now: float) -> None:
        state = self._state
        new = [index for index in event.indexes if state.have.add(index)]
        for index in new:
            self._pull.on_stored(None, index, now)
            self._importing.on_stored(None, index, now)
        self._haves.add(new, now)
        self._push.relay.send_all(now)
        self._tell_parents(bits_of(new, len(state.lengths)))
