"""What follows from a chunk or a run that begins to arrive, is stored, or fails."""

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
from strew.swarm.haves import Haves
from strew.swarm.misbehaviour import DUPLICATES_CORRECTED, Misbehaviour
from strew.swarm.pull.filling import Filling
from strew.swarm.pull.pull import Pull
from strew.swarm.push.push import Forwarding
from strew.swarm.push.routes import Routes
from strew.swarm.sites.importing import Importing
from strew.swarm.sites.plan_role import Planning
from strew.swarm.state.incoming import Incoming
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import PUSHING_MAX_S, SwarmState
from strew.swarm.state.tables import ChunkState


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
        state, run = self._state, range(event.index, event.index + event.count)
        sender = state.neighbours.get(event.peer)
        wanted: list[int]
        if run.start < 0 or run.stop > len(state.lengths):
            wanted = []
        elif state.was_complete and not state.have.complete:
            wanted = []  # the sender is not to blame
        elif event.peer in state.far:
            wanted = [index for index in run if self._on_far(state.far[event.peer], index, now)]
        elif sender is None:
            wanted = [index for index in run if self._on_early(event, index, now)]
        else:
            wanted = self._on_near(sender, run, event.role, now)
        if not wanted:
            state.actions.append(Discard(event.peer, state.key, event.index))

    def _on_near(self, sender: Neighbour, run: range, role: int, now: float) -> list[int]:
        """Handle a run that begins to arrive from this site. Returns the chunks that are wanted."""
        state, pushed = self._state, role != Role.SERVED
        upstream = sender.id if role == Role.OWNED and self._push.obeys(sender) else None
        wanted = [index for index in run if self._is_wanted(state.incoming, sender, index, now)]
        if not wanted:
            self._on_discarded(sender, run, pushed)
        if upstream is not None and len(wanted) < len(run):
            for index in run:
                if index not in wanted:
                    self._pass_on_duplicate(upstream, index)
        if not wanted:
            return wanted
        if pushed:
            state.on_push(run, now)
            if self._routes.current.stripes and len(run) == 1:
                self._pushers[self._routes.current.stripe_of[run.start]] = sender.id
        elif sender.id in state.sources:
            self._filling.on_arriving(sender, now)
        elif sender.origin and sender.have.complete:
            state.served_until_s = now + PUSHING_MAX_S
        if not (pushed or state.origin or state.expected(now)):
            state.hop.on_pause(now)
        for index in wanted:
            if pushed:
                self._pushed[index] = upstream
            self._pull.on_arriving(sender, index, now, pushed)
        return wanted

    def _is_wanted(self, incoming: Incoming, sender: Neighbour, index: int, now: float) -> bool:
        """Whether to accept a chunk that begins to arrive. One that is arriving already is taken
        only from a neighbour that was asked for it."""
        chunk = self._state.state_of(index, now)
        if chunk is ChunkState.ARRIVING:
            return incoming.find(sender, index, arriving=False) is not None
        return chunk is not ChunkState.STORED

    def _on_far(self, sender: Neighbour, index: int, now: float) -> bool:
        """A chunk from another site is kept, and assigned by a gateway, whatever its role. Returns
        whether it is wanted."""
        if self._is_wanted(self._state.imports, sender, index, now):
            self._importing.on_arriving(sender, index, now)
            return True
        self._misbehaviour.on_duplicate(sender, range(index, index + 1))
        self._importing.cancel(sender, index)
        return False

    def _on_early(self, event: ChunkArriving, index: int, now: float) -> bool:
        """A chunk arrives before its sender's Join, which travels on the other connection. Returns
        whether it is wanted."""
        if self._state.state_of(index, now) in (ChunkState.STORED, ChunkState.ARRIVING):
            return False
        if event.role != Role.SERVED:
            self._pushed[index] = event.peer if event.role == Role.OWNED else None
        return True

    def _on_discarded(self, sender: Neighbour, run: range, pushed: bool) -> None:
        """Count a run as a duplicate: all its chunks are here, or arriving from another
        neighbour."""
        self._misbehaviour.on_duplicate(sender, run)
        if sender.duplicates == DUPLICATES_CORRECTED:
            self._haves.catch_up(sender)
        for index in run:
            if self._state.incoming.find(sender, index, arriving=False):
                self._pull.on_refusal(sender, index)
            elif pushed:
                self._state.frontier.on_late_push(index)

    def _pass_on_duplicate(self, upstream: PeerId, index: int) -> None:
        if index in self._state.have:
            self._push.on_received_again(upstream, index)
        else:
            self._pushed[index] = upstream

    def on_stored(self, event: ChunkStored, now: float) -> None:
        state, run = self._state, range(event.index, event.index + event.count)
        sender = state.neighbours.get(event.peer)
        self._pull.on_stored(sender, run, now)
        from_swarm = event.peer not in state.sources
        if state.far:
            far = state.far.get(event.peer)
            for index in run:
                self._importing.on_stored(far, index, now)
            self._planning.election.on_stored(now, from_far=far is not None)
            sender, from_swarm = sender or far, from_swarm and far is None
        new = [index for index in run if state.have.add(index)]
        new_bytes = sum([state.lengths[index] for index in new])
        state.duplicate_bytes += state.bytes_of(run) - new_bytes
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
        for index in new:
            self._on_new_chunk(index, now, from_swarm=from_swarm)
        if len(run) == 1:
            self._correct_pusher(event.index, event.peer)
        self._pass_on(event.peer, run, new, now)

    def _pass_on(self, sender: PeerId, run: range, new: list[int], now: float) -> None:
        """Tell `Forwarding` of the new chunks of a run, at once if all came to be passed on."""
        is_whole = len(new) == len(run) and all(self._pushed.get(i) == sender for i in run)
        for index in new:
            if index not in self._pushed:
                self._push.on_fetched(index, now)
                continue
            self._push.last_pusher = sender
            upstream = self._pushed.pop(index)
            if upstream is not None and not is_whole:
                self._push.on_received(upstream, range(index, index + 1))
        if is_whole:
            self._push.on_received(sender, run)

    def _on_new_chunk(self, index: int, now: float, *, from_swarm: bool) -> None:
        self._haves.add(index, now)
        if self._state.origin:
            is_spreading = from_swarm and self._state.takes_offers
            self._planning.assignment.on_stored(index, is_spreading=is_spreading)

    def _correct_pusher(self, index: int, sender: PeerId) -> None:
        """Announce a chunk to the neighbour that pushes its stripe, if it came from another one.
        That neighbour is about to send it."""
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
                self._pull.on_stored(None, range(index, index + 1), now)
                self._importing.on_stored(None, index, now)
                self._on_new_chunk(index, now, from_swarm=False)
