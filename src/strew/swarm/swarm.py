"""One artifact on one node: which chunk is requested from whom, and sent to whom.

`Swarm` takes events and returns actions. It does no I/O, reads no clock and uses its own random
generator.

| module | job |
|---|---|
| `push`, `backlog`, `routes` | pass chunks on along the trees of a plan |
| `targets`, `upkeep` | keep the trees connected, and report gone and slow machines |
| `assignment`, `planner` | at the origin: send out new chunks, and make the plans |
| `layout` | the trees, by arithmetic that is the same everywhere |
| `pull`, `serving` | request chunks, and serve requests |
| `filling`, `readers` | request in order: for an origin from its sources, and for programs |
| `haves`, `handover`, `misbehaviour` | announce chunks, save last copies, ban peers |
| `state`, `neighbour`, `incoming` | the facts that all of these share |
| `states` | tables of the states of chunks and peers |
| `timing` | how long chunks take, and when a peer is slow |

Nothing is sent that is not verified and stored here, and no chunk waits for one neighbour forever.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from strew.content.bitfield import Bitfield, bits_of
from strew.protocol.messages import (
    Action,
    BadChunk,
    Ban,
    BecameOrigin,
    Cancel,
    CancelSend,
    ChunkAborted,
    ChunkArriving,
    ChunkCorrupt,
    ChunkNotSent,
    ChunkRotten,
    ChunkSent,
    ChunksFound,
    ChunkStored,
    ChunksWanted,
    Close,
    Completed,
    Discard,
    Drop,
    Event,
    Gone,
    Have,
    Leave,
    MembersNamed,
    MessageReceived,
    Nack,
    NeighbourJoined,
    NeighbourLeft,
    Offer,
    Passed,
    PeerId,
    Plan,
    Recheck,
    Renew,
    Request,
    Retiring,
    Role,
    SourceFound,
    Tick,
    Unfit,
)
from strew.swarm.assignment import Assignment
from strew.swarm.filling import Filling
from strew.swarm.handover import HandOver
from strew.swarm.haves import Haves
from strew.swarm.incoming import Incoming
from strew.swarm.misbehaviour import DUPLICATES_CORRECTED, Misbehaviour
from strew.swarm.neighbour import Neighbour
from strew.swarm.planner import Planner
from strew.swarm.pull import CREDIT_DEFAULT, STALL_DEFAULT_S, Pull
from strew.swarm.push import Push
from strew.swarm.routes import Routes
from strew.swarm.serving import Serving
from strew.swarm.slots import UploadSlots
from strew.swarm.state import PUSHING_MAX_S, SwarmState
from strew.swarm.states import ChunkState
from strew.swarm.targets import Targets
from strew.swarm.upkeep import Upkeep
from strew.telemetry.protocol import Downlink
from strew.telemetry.timeline import LinkStates

TICK_S = 0.05
"""How often an active swarm looks for what is late: a fifth of its shortest timeout."""

ANNOUNCED_S = 0.1
"""A node that becomes the origin waits this long before it assigns chunks to its neighbours. They
do not pass on a chunk that overtakes its new Join."""

RECHECK_EVERY_S = 0.5
"""A neighbour can make this node hash a stored chunk again this often."""


class Swarm:
    """See the module.

    `lengths` are the chunks' lengths in bytes, in order. `have` is what is verified and stored
    here; the swarm keeps its own copy. `slots` is shared by all swarms of the node. `fit` is false
    for a node that fetches only from sources that its user named. An origin that `takes_over` from
    another one requests chunks from any neighbour, and not only from its sources.
    """

    def __init__(
        self,
        key: int,
        me: PeerId,
        lengths: Sequence[int],
        have: Bitfield,
        slots: UploadSlots,
        rng: random.Random,
        *,
        zone: str = "",
        origin: bool = False,
        fit: bool = True,
        takes_over: bool = False,
        credit: int = CREDIT_DEFAULT,
        stall_s: float = STALL_DEFAULT_S,
    ) -> None:
        self.key = key
        self.fit = fit
        self._takes_offers = not origin or takes_over or have.complete
        self.earlier_traffic: Mapping[str, int] = {}
        """What `traffic` starts with."""
        state = SwarmState(key, me, zone, lengths, have.copy(), slots, rng, origin)
        self._state = state
        self._routes = Routes(me, lengths)
        self._assignment = Assignment(state, self._routes)
        self._push = Push(state, self._routes)
        self._targets = Targets(state, self._routes)
        self._upkeep: Planner | Upkeep = (
            Planner(state, self._routes, self._targets, self._assignment)
            if origin
            else Upkeep(state, self._routes, self._targets, self._push)
        )
        self._haves = Haves(state)
        self._pull = Pull(state, credit, stall_s)
        self._filling = Filling(state)
        self._serving = Serving(state, self._haves)
        self._handover = HandOver(state)
        self._misbehaviour = Misbehaviour(state)
        self._pushed: dict[int, PeerId | None] = {}
        """Chunks that are arriving by push, each with the peer for which it is passed on; None if
        it is only kept."""
        self._pushers: dict[int, PeerId] = {}
        """By stripe: the neighbour that pushed its last chunk."""
        self._early_bytes: dict[PeerId, int] = {}
        """Bytes from peers whose Join has not arrived yet."""
        self._tick_s: float | None = None
        self._said_complete = have.complete
        self._on_event: dict[type, Callable[[Any, float], None]] = {
            Tick: self._on_tick,
            NeighbourJoined: self._on_joined,
            NeighbourLeft: self._on_left,
            MessageReceived: self._on_message,
            ChunkArriving: self._on_arriving,
            ChunkStored: self._on_stored,
            ChunkCorrupt: self._on_corrupt,
            ChunkAborted: self._on_aborted,
            ChunksFound: self._on_found,
            ChunksWanted: lambda wanted, now: self._pull.readers.move_to(wanted.indexes),
            ChunkRotten: self._on_rotten,
            ChunkSent: self._on_sent,
            ChunkNotSent: self._on_not_sent,
            MembersNamed: self._on_members,
            BecameOrigin: self._on_became_origin,
            SourceFound: self._on_source,
            Retiring: self._on_retiring,
        }
        self._on_wire: dict[type, Callable[[Neighbour, Any, float], None]] = {
            Have: self._on_have,
            Offer: self._on_offer,
            Close: lambda neighbour, close, now: self._pull.end_offer(neighbour),
            Request: self._on_request,
            Renew: self._on_request,
            Nack: self._on_refusal,
            Cancel: self._on_cancel,
            Plan: self._on_plan,
            Passed: self._on_passed,
            Unfit: self._on_unfit,
            Gone: self._on_gone,
            BadChunk: self._on_bad,
        }

    # --- events in, actions out ------------------------------------------------------------------

    def handle(self, event: Event, now: float) -> list[Action]:
        """Something happened. Returns what must be done at once, in order. `decide` must follow,
        once for all events that came together."""
        self._on_event[type(event)](event, now)
        return self._state.take_actions()

    def decide(self, now: float) -> list[Action]:
        """What to send and to request, after all events so far."""
        state = self._state
        if self._handover.begun:
            self._handover.step(now)
        else:
            self._send_and_request(now)
        self._haves.flush(now)
        if not self._said_complete and state.have.complete:
            self._said_complete = self._takes_offers = True
            state.actions.append(Completed(self.key))
        if self._tick_s is None and self._active():
            self._tick_s = now + TICK_S
        return state.take_actions()

    def _send_and_request(self, now: float) -> None:
        """Push first: pass chunks on, then assign new ones. Free slots are offered, and offers
        answered."""
        state, slots = self._state, self._state.slots
        while slots.free_to_push > 0:
            if not (
                self._push.backlog.send_one(now)
                or (state.origin and self._assignment.assign_one(now))
            ):
                break
        if state.neighbours:
            if slots.free > 0 and not (self._push.is_busy or state.withheld):
                self._serving.offer(now)
            else:
                self._serving.close()
            if state.sources:
                self._filling.request(now)
            self._pull.answer_offers(now)

    def set_inviting(self, invites: bool, now: float) -> None:
        """The terms of this node's Joins have changed: whether they are invitations from now on.
        `decide` must follow; the actions come with it."""
        self._state.invites = invites
        self._upkeep.invite_again(now)

    def deadline(self) -> float | None:
        """When the swarm wants its next `Tick`; None while nothing can become late."""
        return self._tick_s

    # --- what others may know --------------------------------------------------------------------

    def snapshot(self) -> dict[str, Any]:
        """Plain data for status, dashboard and checkers."""
        state, incoming = self._state, self._state.incoming
        return {
            "have_chunks": state.have.count,
            "chunk_count": len(state.lengths),
            "complete": state.have.complete,
            "origin": state.origin,
            **self.traffic(),
            "ungiven": self._assignment.unassigned if state.origin else 0,
            "plan_version": self._routes.newest.plan.version,
            "neighbours": [
                neighbour.snapshot(
                    len(incoming.requests(neighbour)), len(incoming.arrivals(neighbour))
                )
                for neighbour in state.neighbours.values()
            ],
        }

    def traffic(self) -> dict[str, int]:
        """Payload in bytes since the swarm was opened, by where it came from and went."""
        state = self._state
        counters = {
            "received_bytes": state.received_bytes,
            "received_origin_bytes": state.received_origin_bytes,
            "duplicate_bytes": state.duplicate_bytes,
            "sent_bytes": state.sent_bytes,
        }
        return {name: count + self.earlier_traffic.get(name, 0) for name, count in counters.items()}

    @property
    def have(self) -> Bitfield:
        """What is verified and stored; to be read only."""
        return self._state.have

    @property
    def neighbours(self) -> dict[PeerId, Neighbour]:
        """To be read only."""
        return self._state.neighbours

    @property
    def incoming(self) -> Incoming:
        """The chunks on their way here; to be read only."""
        return self._state.incoming

    @property
    def owed(self) -> int:
        """The number of chunks that only this node has and a neighbour could take."""
        return self._handover.only_here.bit_count()

    @property
    def unavailable(self) -> int:
        """What neither this node nor any neighbour has, as a bit set."""
        return self._state.unavailable

    def needs(self, peer: PeerId) -> bool:
        """Whether something is missing here that no reliable neighbour but this peer has."""
        state = self._state
        missing = state.missing
        neighbour = state.neighbours.get(peer)
        if neighbour is not None and not neighbour.have.bits & missing:
            return False
        return missing != 0 and not any(
            other.have.bits & missing
            for other in state.neighbours.values()
            if other is not neighbour and not other.unreliable
        )

    def link_states(self, now: float) -> LinkStates:
        """What keeps this node from receiving and sending more (strew.telemetry.protocol). Chunks
        that are expected by push count as unavailable: they are not to be requested."""
        state, up = self._state, self._serving.uplink(now)
        if state.have.complete:
            return LinkStates(Downlink.FINISHING, up)
        elsewhere = state.missing & state.held
        elsewhere ^= elsewhere & (state.incoming.in_flight | state.expected(now))
        awaiting = not elsewhere
        return LinkStates(self._pull.downlink(awaiting), up, self.unavailable.bit_count(), awaiting)

    # --- time ------------------------------------------------------------------------------------

    def _active(self) -> bool:
        """Whether anything can become late."""
        state = self._state
        plan_is_due = isinstance(self._upkeep, Planner) and self._upkeep.is_due
        if not state.neighbours:
            return plan_is_due and state.invites  # all entries have declined
        if not state.have.complete or self._haves.waiting:
            return True
        if plan_is_due or (self._handover.begun and self._handover.only_here):
            return True
        if not self._push.backlog.is_empty or self._assignment.busy:
            return True
        return any(n.sending or not n.have.complete for n in state.neighbours.values())

    def _on_tick(self, event: Tick, now: float) -> None:
        state = self._state
        late_s = now - self._tick_s if self._tick_s is not None else 0.0
        if late_s > TICK_S:
            state.shift_times(late_s)
            self._assignment.shift_times(late_s)
        self._tick_s = now + TICK_S if self._active() else None
        state.update_frontier(now)
        state.pause_slow_receivers(now)
        self._push.tick(now)
        if state.origin:
            self._assignment.tick(now)
        if self.fit:
            self._upkeep.tick(now)
        if not (state.have.complete or self._handover.begun):
            for pusher in self._pull.watch(now):
                self._report_sender(pusher.id, now)

    def _on_retiring(self, event: Retiring, now: float) -> None:
        self._serving.close()
        self._handover.begin()

    # --- neighbours ------------------------------------------------------------------------------

    def _on_joined(self, event: NeighbourJoined, now: float) -> None:
        state = self._state
        known = state.neighbours.get(event.peer)
        if known is not None and event.origin and not known.origin:
            state.add_origin(known)  # `BecameOrigin` there: what is under way goes on
            state.add_claims(known, event.have.bits)
            return
        if known is not None:
            self._forget(known)  # it joined again without leaving
        near = event.zone == state.zone
        neighbour = Neighbour(
            event.peer, event.have, event.zone, near, event.origin, event.fit, now
        )
        self._misbehaviour.on_joined(neighbour)
        state.add_neighbour(neighbour)
        self._haves.on_joined(neighbour)
        self._pull.readers.on_joined(neighbour, now)
        self._push.backlog.look_again()
        self._assignment.look_again()
        early_bytes = self._early_bytes.pop(event.peer, 0)
        if event.origin:
            state.received_origin_bytes += early_bytes
        self._targets.forward_plan(neighbour)

    def _on_source(self, event: SourceFound, now: float) -> None:
        state = self._state
        neighbour = state.neighbours.get(event.peer)
        if neighbour is not None and event.peer not in state.sources:
            self._pull.end_offer(neighbour)
            state.add_source(neighbour)
            self._assignment.on_source()
            self._upkeep.on_left(neighbour, now)

    def _on_left(self, event: NeighbourLeft, now: float) -> None:
        neighbour = self._state.neighbours.get(event.peer)
        if neighbour is not None:
            self._forget(neighbour)
            if neighbour.id == self._routes.newest.plan.origin:
                self._routes.forget()
            self._upkeep.on_left(neighbour, now)

    def _forget(self, neighbour: Neighbour) -> None:
        state = self._state
        self._misbehaviour.on_left(neighbour)
        self._assignment.on_left(neighbour.id)
        self._push.on_left(neighbour.id)
        state.cancel_sends(neighbour)
        self._pull.on_left(neighbour)
        self._filling.on_left(neighbour.id)
        self._serving.on_left(neighbour)
        state.remove_neighbour(neighbour)
        if state.origin:
            if state.member_count:
                self._assignment.find_lost()
            else:
                self._assignment.start_again()

    def _on_message(self, event: MessageReceived, now: float) -> None:
        neighbour = self._state.neighbours.get(event.peer)
        if neighbour is None:
            if type(event.message) is Leave and self._state.invites:
                self._upkeep.on_declined(event.peer, now)
            return
        if type(event.message) is Leave:
            self._on_left(NeighbourLeft(event.peer), now)
            return
        handler = self._on_wire.get(type(event.message))
        if handler is not None:
            handler(neighbour, event.message, now)

    def _on_have(self, neighbour: Neighbour, message: Have, now: float) -> None:
        state = self._state
        try:
            bits = bits_of(message.indexes, len(state.lengths))
        except IndexError:
            state.actions.append(Drop(neighbour.id, Ban.BREACH, "HAVE index out of range"))
            return
        state.add_claims(neighbour, bits)
        self._pull.on_have(neighbour)

    # --- plans -----------------------------------------------------------------------------------

    def _on_became_origin(self, event: BecameOrigin, now: float) -> None:
        state = self._state
        self._takes_offers = self.fit or state.have.complete
        state.origin = self.fit = True
        self._routes.forget()
        state.frontier.on_left_out()
        self._upkeep = Planner(state, self._routes, self._targets, self._assignment)
        is_known = any(not neighbour.have.complete for neighbour in state.neighbours.values())
        spreading = state.have if is_known and self._takes_offers and state.missing else ()
        self._assignment.begin_at(now + ANNOUNCED_S if is_known else now, spreading)

    def _on_members(self, event: MembersNamed, now: float) -> None:
        if isinstance(self._upkeep, Planner):
            self._upkeep.add_members(event.members, now, seen=event.seen)

    def _on_plan(self, neighbour: Neighbour, message: Plan, now: float) -> None:
        if self.fit and isinstance(self._upkeep, Upkeep):  # an origin follows no other plan
            self._upkeep.on_plan(neighbour, message)

    def _on_gone(self, neighbour: Neighbour, message: Gone, now: float) -> None:
        if not self._routes.newest.is_star:
            self._upkeep.on_gone(neighbour, message, now)

    def _on_unfit(self, neighbour: Neighbour, message: Unfit, now: float) -> None:
        if self._routes.newest.is_star:
            return
        if neighbour.id in message.peers:
            neighbour.pause_pushes(now)
        self._upkeep.on_unfit(neighbour, message, now)

    def _report_sender(self, peer: PeerId, now: float) -> None:
        if isinstance(self._upkeep, Upkeep) and not self._routes.newest.is_star:
            self._upkeep.on_failed_sender(peer, now)

    # --- receiving -------------------------------------------------------------------------------

    def _on_offer(self, neighbour: Neighbour, message: Offer, now: float) -> None:
        if neighbour.id in self._state.sources:
            self._filling.on_offer(neighbour)
        elif self._takes_offers:
            self._pull.on_offer(neighbour)

    def _on_refusal(self, neighbour: Neighbour, message: Nack, now: float) -> None:
        self._pull.on_refusal(neighbour, message.index)
        if neighbour.id in self._state.sources:
            self._filling.on_refusal(neighbour)

    def _on_arriving(self, event: ChunkArriving, now: float) -> None:
        state, index = self._state, event.index
        sender = state.neighbours.get(event.peer)
        if not 0 <= index < len(state.lengths):
            self._discard(event.peer, index)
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
        self._state.actions.append(Discard(peer, self.key, index))

    def _on_stored(self, event: ChunkStored, now: float) -> None:
        state = self._state
        sender = state.neighbours.get(event.peer)
        index = event.index
        length_bytes = state.lengths[index]
        self._pull.on_stored(sender, index, now)
        if not state.have.add(index):
            state.duplicate_bytes += length_bytes
            return
        state.received_bytes += length_bytes
        if sender is not None:
            sender.duplicates = 0
            if sender.origin:
                state.received_origin_bytes += length_bytes
        else:
            early_bytes = self._early_bytes.get(event.peer, 0)
            self._early_bytes[event.peer] = early_bytes + length_bytes
        self._on_new_chunk(index, now, from_swarm=event.peer not in state.sources)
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
            self._assignment.on_stored(index, is_spreading=from_swarm and self._takes_offers)

    def _correct_pusher(self, index: int, sender: PeerId) -> None:
        """A chunk did not come from the neighbour that pushes its stripe: announce it to that one,
        which is about to send it."""
        if not self._pushers or not self._routes.current.stripes:
            return
        pusher = self._pushers.get(self._routes.current.stripe_of[index])
        neighbour = self._state.neighbours.get(pusher) if pusher is not None else None
        if neighbour is not None and pusher != sender:
            self._haves.catch_up(neighbour)

    def _on_corrupt(self, event: ChunkCorrupt, now: float) -> None:
        state = self._state
        self._pushed.pop(event.index, None)
        sender = state.neighbours.get(event.peer)
        self._report_sender(event.peer, now)
        self._misbehaviour.on_bad_chunk(event.peer, sender)
        if sender is not None:
            self._pull.on_failed(sender, event.index)
            state.remove_claim(sender, event.index)
            state.send(sender, BadChunk(self.key, event.index))

    def _on_aborted(self, event: ChunkAborted, now: float) -> None:
        sender = self._state.neighbours.get(event.peer)
        self._pushed.pop(event.index, None)
        if sender is not None:
            self._pull.on_failed(sender, event.index)

    def _on_found(self, event: ChunksFound, now: float) -> None:
        for index in event.indexes:
            if self._state.have.add(index):
                self._pull.on_stored(None, index, now)
                self._on_new_chunk(index, now, from_swarm=False)

    def _on_rotten(self, event: ChunkRotten, now: float) -> None:
        if self._state.have.discard(event.index):
            self._said_complete = False
            if self._state.origin:
                self._assignment.on_rotten(event.index)

    # --- sending ---------------------------------------------------------------------------------

    def _on_request(self, neighbour: Neighbour, message: Request | Renew, now: float) -> None:
        """In a tree other machines wait for what this node has to pass on, and requests come
        second. In a star none do."""
        busy = self._push.is_busy and not self._routes.newest.is_star
        busy = busy or self._handover.begun
        renew = isinstance(message, Renew)
        self._serving.on_request(neighbour, message.index, now, renew=renew, busy=busy)

    def _on_passed(self, neighbour: Neighbour, message: Passed, now: float) -> None:
        self._assignment.on_passed(neighbour.id, message.indexes, now)

    def _on_cancel(self, neighbour: Neighbour, message: Cancel, now: float) -> None:
        self._state.actions.append(CancelSend(neighbour.id, self.key, message.index))

    def _on_sent(self, event: ChunkSent, now: float) -> None:
        neighbour = self._state.neighbours.get(event.peer)
        if neighbour is not None:
            self._state.end_send(neighbour, event.index, now, done=True)
            self._push.backlog.on_sent(event.peer)
            self._assignment.look_again()
            self._handover.on_sent(event.index, now)

    def _on_not_sent(self, event: ChunkNotSent, now: float) -> None:
        neighbour = self._state.neighbours.get(event.peer)
        if neighbour is not None:
            self._state.end_send(neighbour, event.index, now, done=False)
            self._push.backlog.look_again()
            self._assignment.on_not_sent(event.peer, event.index)
            self._handover.on_not_sent(event.index)

    def _on_bad(self, neighbour: Neighbour, message: BadChunk, now: float) -> None:
        if now < neighbour.recheck_due_s:
            return
        neighbour.recheck_due_s = now + RECHECK_EVERY_S
        if 0 <= message.index < len(self._state.lengths) and message.index in self._state.have:
            self._state.actions.append(Recheck(self.key, message.index))
