"""One artifact on one node: which chunk is requested from whom, and sent to whom.

`Swarm` takes events and returns actions. It does no I/O, reads no clock and uses its own random
generator.

| module | job |
|---|---|
| `push.planner`, `push.members`, `push.trees` | at the origin: who is in the plan, and where |
| `push.push`, `push.parents`, `push.children`, `push.lag` | follow routes, and report failures |
| `push.relay` | send subscribers their streams |
| `sites` | elect the gateway of a site, and exchange chunks with other sites |
| `receiving` | tell all of these about incoming chunks |
| `pull.pull`, `pull.zone_share`, `pull.serving` | request chunks, and serve requests |
| `pull.slow_holders` | ask the origin for what only a slow neighbour has |
| `pull.filling`, `pull.readers` | request in order: for a filling origin, and for programs |
| `haves`, `handover`, `misbehaviour` | announce chunks, save last copies, ban peers |
| `state.state`, `state.neighbour`, `state.incoming` | the facts that all of these share |
| `state.tables` | tables of the states of chunks and peers |
| `state.timing` | how long chunks take, and when a peer is slow |

No chunk is sent to its end before it is verified, and none waits for one neighbour forever.
"""

from __future__ import annotations

import random
from collections import ChainMap
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from strew.content.bitfield import Bitfield, bits_of
from strew.errors import ProtocolError
from strew.protocol.gateways import Enrol, Fetching, Gateway, Inlet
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
    DialFailed,
    Drop,
    Event,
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
    Recheck,
    Renew,
    Request,
    Retiring,
    Role,
    SourceFound,
    Tick,
)
from strew.protocol.packing import BasesKnown
from strew.protocol.streams import Report, Route, Subscribe, Unroute, Unsubscribe
from strew.swarm.handover import HandOver
from strew.swarm.haves import Haves
from strew.swarm.misbehaviour import Misbehaviour
from strew.swarm.pull.filling import Filling
from strew.swarm.pull.pull import CREDIT_DEFAULT, STALL_DEFAULT_S, STALLS_MAX, Pull
from strew.swarm.pull.serving import RequestServing
from strew.swarm.push.push import Push
from strew.swarm.receiving import Receiving
from strew.swarm.sites.border import Border
from strew.swarm.sites.inlet import InletWatch
from strew.swarm.sites.plan_role import Planning
from strew.swarm.state.incoming import Incoming
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.slots import UploadSlots
from strew.swarm.state.state import SwarmState
from strew.swarm.state.timing import PAUSE_S, TICK_MAX_S, TICK_S
from strew.telemetry.protocol import Downlink, Uplink
from strew.telemetry.timeline import LinkStates

RECHECK_EVERY_S = 0.5
"""A neighbour can make this node hash a stored chunk again this often."""

BETWEEN_RUNS_S = 0.05
"""A node counts as receiving for this long after a run, because a rate limit sends in bursts."""

STREAM_TICK_S, STREAM_TICK_MAX_S = 0.1, 1.0
"""A node that gets everything by streams has a tick after four hops, within these bounds. Until
it has timed a hop, the pauses grow with the time that it has waited."""


_OF_PLANS = frozenset((Route, Unroute, Subscribe, Unsubscribe, Report, Passed, Enrol, Inlet))
"""The messages that mean the same from a neighbour of any site."""


class Swarm:
    """Decides which chunks of one artifact this node requests and sends.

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
        self.earlier_traffic: Mapping[str, int] = {}
        """What `traffic` starts with."""
        state = SwarmState(key, me, zone, lengths, have.copy(), slots, rng, origin)
        self._state = state
        state.takes_offers = not origin or takes_over or have.complete
        self._push = Push(state)
        self._planning = Planning(state, self._push)
        self._haves = Haves(state)
        self._pull = Pull(state, credit, stall_s)
        self._filling = Filling(state)
        self._serving = RequestServing(state, self._haves)
        self._border = Border(state, self._haves, self._planning, stall_s)
        self._inlet = InletWatch(state, self._planning.election, self._push.parents)
        self._handover = HandOver(state)
        self._misbehaviour = Misbehaviour(state)
        self._receiving = Receiving(
            *(state, self._planning, self._push, self._pull, self._filling),
            *(self._border.importing, self._haves, self._misbehaviour),
        )
        self._tick_s: float | None = None
        self._first_tick_s = 0.0
        self._on_event = self._event_handlers()
        self._on_wire = self._message_handlers()

    def _event_handlers(self) -> dict[type, Callable[[Any, float], None]]:
        return {
            Tick: self._on_tick,
            NeighbourJoined: self._on_joined,
            NeighbourLeft: self._on_left,
            MessageReceived: self._on_message,
            ChunkArriving: self._receiving.on_arriving,
            ChunkStored: self._receiving.on_stored,
            ChunkCorrupt: self._receiving.on_corrupt,
            ChunkAborted: self._receiving.on_aborted,
            ChunksFound: self._receiving.on_found,
            ChunksWanted: lambda wanted, now: self._pull.readers.move_to(wanted.indexes),
            ChunkRotten: self._on_rotten,
            ChunkSent: self._on_sent,
            ChunkNotSent: self._on_not_sent,
            MembersNamed: self._planning.on_members,
            BasesKnown: self._on_bases,
            BecameOrigin: self._on_became_origin,
            SourceFound: self._on_source,
            DialFailed: self._push.children.on_dial_failed,
            Retiring: self._on_retiring,
        }

    def _message_handlers(self) -> dict[type, Callable[[Neighbour, Any, float], None]]:
        """The handlers for messages of neighbours in this site, by type."""
        return {
            Have: self._on_have,
            Offer: self._on_offer,
            Close: lambda neighbour, close, now: self._pull.end_offer(neighbour),
            Request: self._on_request,
            Renew: self._on_request,
            Nack: self._on_refusal,
            Cancel: self._on_cancel,
            Route: self._on_route,
            Unroute: self._push.parents.on_unroute,
            Subscribe: self._push.on_subscribe,
            Unsubscribe: self._push.children.on_unsubscribe,
            Passed: self._on_passed,
            Report: self._push.on_report,
            BadChunk: self._on_bad,
            Gateway: self._planning.election.on_claim,
            Enrol: self._planning.election.on_enrol,
            Fetching: self._border.on_fetching,
            Inlet: self._inlet.on_opinion,
        }

    # --- events in, actions out ------------------------------------------------------------------

    def handle(self, event: Event, now: float) -> list[Action]:
        """Apply an event. Returns what must be done at once, in order. `decide` must follow, once
        for all events that came together."""
        if self._tick_s is not None and now - self._tick_s > PAUSE_S:
            self._leave_out_lateness(now)
        self._on_event[type(event)](event, now)
        return self._state.take_actions()

    @property
    def relays_alone(self) -> bool:
        """Whether `decide` may be left out after an event of a stream. The next tick then takes
        care of all that has come since the last."""
        state = self._state
        return self._tick_s is not None and state.was_complete == state.have.complete

    def decide(self, now: float) -> list[Action]:
        """What to send and to request, after all events so far."""
        state = self._state
        if state.is_leaving:
            self._handover.step(now)
        else:
            self._send_and_request(now)
        self._haves.flush(now)
        if not state.was_complete and state.have.complete:
            state.was_complete = state.takes_offers = True
            state.actions.append(Completed(self.key))
        if self._tick_s is None and self._active():
            self._first_tick_s = now
            self._tick_s = now + self._tick_every_s(now)
        return state.take_actions()

    def _send_and_request(self, now: float) -> None:
        """Free slots are offered, and offers answered. A swarm that was complete asks for nothing,
        even if it has lost chunks: the store's copy takes none until a repair has opened it, and
        that repair opens a new swarm."""
        state = self._state
        if self._push.planner is not None:
            self._push.planner.decide(now)
        self._border.exporting.greet()
        if state.neighbours:
            if state.slots.free <= 0 or state.withheld:
                self._serving.close()
            elif not self._push.children.need_uplink(now):
                self._serving.offer(now)
        if state.was_complete:
            return
        if state.neighbours:
            was_waiting = state.expected
            if self.fit:
                self._push.parents.await_plan(now)
            if was_waiting and not state.expected:
                self._pull.watch(now)
            if state.sources:
                self._filling.request(now)
            self._pull.answer_offers(now)
        if state.far and not state.have.complete:
            first = min(self._pull.readers.positions, default=0)
            self._border.decide(
                now, is_fit=self.fit, only_named=not state.takes_offers, first=first
            )

    def set_inviting(self, invites: bool, now: float) -> None:
        """Set whether this node's Joins are invitations, after their terms have changed. `decide`
        must follow; the actions come with it."""
        self._state.invites = invites
        if self._push.planner is not None:
            self._push.planner.invite_again()

    def deadline(self) -> float | None:
        """When the swarm wants its next `Tick`; None while nothing can become late."""
        return self._tick_s

    # --- what others may know --------------------------------------------------------------------

    def snapshot(self) -> dict[str, Any]:
        """Plain data for status, dashboard and checkers."""
        state, push = self._state, self._push
        return {
            "have_chunks": state.have.count,
            "chunk_count": len(state.lengths),
            "complete": state.have.complete,
            "origin": state.publishes,
            "gateway": self._planning.election.gateway.node,
            **self.traffic(),
            "ungiven": (push.relay.wanted & state.have.bits).bit_count() if state.origin else 0,
            "plan_version": (push.planner or push.parents).version,
            "neighbours": [self._snapshot_of(n) for n in state.of_all_sites()],
        }

    def _snapshot_of(self, neighbour: Neighbour) -> dict[str, Any]:
        incoming = self._state.imports if neighbour.is_far else self._state.incoming
        arriving = len(incoming.arrivals(neighbour)) + self._push.parents.arriving_from(neighbour)
        found = neighbour.snapshot(len(incoming.requests(neighbour)), arriving)
        if subscriber := self._push.relay.subscribers.get(neighbour.id):
            found["sending"] += subscriber.sending.bit_count()
        return found

    def traffic(self) -> dict[str, int]:
        """Payload in bytes since the swarm was opened, by where it came from and went."""
        state = self._state
        counters = {
            "received_bytes": state.received_bytes,
            "received_origin_bytes": state.received_origin_bytes,
            "duplicate_bytes": state.duplicate_bytes,
            "sent_bytes": state.sent_bytes,
            "received_saved_bytes": state.received_saved_bytes,
            "sent_saved_bytes": state.sent_saved_bytes,
        }
        return {name: count + self.earlier_traffic.get(name, 0) for name, count in counters.items()}

    @property
    def have(self) -> Bitfield:
        """What is verified and stored; to be read only."""
        return self._state.have

    @property
    def average_bytes(self) -> float:
        """The length of the average chunk."""
        return self._state.average_bytes

    @property
    def neighbours(self) -> Mapping[PeerId, Neighbour]:
        """The neighbours of all sites; to be read only."""
        state = self._state
        return ChainMap(state.far, state.neighbours) if state.far else state.neighbours

    def find(self, peer: PeerId) -> Neighbour | None:
        """A neighbour of any site. Any thread may ask."""
        return self._state.find(peer)

    @property
    def incoming(self) -> Incoming:
        """The chunks on their way here; to be read only."""
        return self._state.incoming

    @property
    def owed(self) -> int:
        """The number of chunks that only this node has and a neighbour could take."""
        return (self._handover.only_here | self._border.only_here).bit_count()

    @property
    def unavailable(self) -> int:
        """What neither this node nor any neighbour has, as a bit set."""
        unavailable = self._state.unavailable
        return unavailable ^ (unavailable & self._border.held)

    @property
    def is_pushed_to(self) -> bool:
        """Whether this node gets the streams of another one's plan."""
        return self._planning.has_plan and bool(self._state.expected)

    @property
    def awaited(self) -> list[PeerId]:
        """The machines to which a plan has this node send, and that have not subscribed yet."""
        return self._push.children.awaited

    @property
    def subscribed(self) -> int:
        """The chunks that subscribers wait for, as a bit set. Any thread may ask."""
        return self._push.relay.wanted

    @property
    def silence_s(self) -> float:
        """The time for which chunks may stay away although nothing has failed."""
        return self._state.hop.silence_s

    @property
    def is_beginning(self) -> bool:
        """Whether no neighbour has much more than this node, as a push is just beginning."""
        return self._state.is_beginning or bool(self._state.expected and not self.is_pushed_to)

    @property
    def shunned_count(self) -> int:
        """The number of neighbours that have been late again and again."""
        return len([n for n in self._state.neighbours.values() if n.stalls >= STALLS_MAX])

    @property
    def links_sites(self) -> bool:
        """Whether this node may have to link its site with others. It need not while the origin's
        plan covers all sites that it knows."""
        return self._planning.election.has_own or any(n.is_apart for n in self._state.far.values())

    def needs(self, peer: PeerId) -> bool:
        """Whether something is missing here that no reliable neighbour but this peer has."""
        state = self._state
        missing = state.missing
        neighbour = state.find(peer)
        if neighbour is not None and not neighbour.have.bits & missing:
            return False
        return missing != 0 and not any(
            other.have.bits & missing
            for other in self.neighbours.values()
            if other is not neighbour and not other.unreliable
        )

    def link_states(self, now: float) -> LinkStates:
        """What keeps this node from receiving and sending more (strew.telemetry.protocol). Chunks
        that are expected by push count as unavailable: they are not to be requested."""
        state, up = self._state, self._serving.uplink()
        if now < self._push.relay.moved_s + 2 * state.hop.seconds:
            up = Uplink.SENDING  # the last run of a stream is still leaving the kernel
        elif up is Uplink.UNANSWERED and (state.is_flowing(now) or state.expected):
            up = Uplink.UNWANTED  # the neighbours wait for their own streams
        if state.have.complete:
            return LinkStates(Downlink.FINISHING, up)
        elsewhere = state.missing & state.held
        elsewhere ^= elsewhere & (state.incoming.in_flight | state.expected)
        awaiting = not elsewhere
        down = self._pull.downlink(awaiting, now)
        is_between_runs = not state.origin and now < state.hop.pushed_s + BETWEEN_RUNS_S
        if self._push.parents.arriving or is_between_runs:
            down = Downlink.RECEIVING
        return LinkStates(down, up, self.unavailable.bit_count(), awaiting)

    # --- time ------------------------------------------------------------------------------------

    def _active(self) -> bool:
        """Whether anything can become late."""
        state = self._state
        if not (state.neighbours or state.far):
            return self._push.is_active
        if not state.have.complete or self._haves.waiting or self._push.is_active:
            return True
        if state.is_leaving and self._handover.only_here:
            return True
        if self._planning.election.is_busy or self._border.is_active:
            return True
        return any(n.sending or not n.have.complete for n in state.neighbours.values())

    def _tick_every_s(self, now: float) -> float:
        """The time between two ticks. The timeouts of chunks grow with the time that a chunk takes.
        Those of plans, gateways, readers and a hand-over do not."""
        state, planner = self._state, self._push.planner
        if state.far or state.is_leaving or self._planning.election.is_busy:
            return TICK_S
        if planner is not None:
            return TICK_S if planner.is_due else min(max(TICK_S, state.hop.gap_s), TICK_MAX_S)
        if state.expected and not state.incoming.senders():
            every_s = state.hop.silence_s if state.hop.known else (now - self._first_tick_s) / 2
            if state.streaming_bytes:  # a child may be falling behind
                every_s = min(every_s, state.hop.seconds)
            return min(max(STREAM_TICK_S, every_s), STREAM_TICK_MAX_S)
        return TICK_S if self._pull.readers.positions else state.tick_s

    def _leave_out_lateness(self, now: float) -> None:
        """Let the time by which the tick is late count towards no timeout. The tick stays due."""
        state = self._state
        late_s = now - self._tick_s if self._tick_s is not None else 0.0
        state.hop.on_tick(late_s, now)
        if late_s > TICK_S:
            state.shift_times(late_s)
            self._push.parents.shift_times(late_s)
            self._border.importing.shift_times(late_s)
            self._planning.election.shift_times(late_s)
        self._tick_s = now

    def _on_tick(self, event: Tick, now: float) -> None:
        state = self._state
        self._leave_out_lateness(now)
        self._tick_s = now + self._tick_every_s(now) if self._active() else None
        state.detach_slow_receivers(now)
        self._push.tick(now)
        if self.fit and state.neighbours:
            self._push.parents.await_plan(now)
        if self.fit:
            self._planning.tick(now)
        if state.far and not state.is_leaving:
            self._border.tick(now, is_fit=self.fit)
        if not (state.have.complete or state.is_leaving):
            self._pull.watch(now)
            if self.fit:
                self._inlet.tick(now)

    def _on_retiring(self, event: Retiring, now: float) -> None:
        self._serving.close()
        self._state.is_leaving = True
        self._push.leave_plan(now)

    # --- neighbours ------------------------------------------------------------------------------

    def _on_joined(self, event: NeighbourJoined, now: float) -> None:
        state = self._state
        known = state.find(event.peer)
        has_moved = known is not None and known.is_far != event.is_far
        if known is not None and event.origin and not (known.publishes or has_moved):
            self._on_new_origin(known, event)
            return
        if known is not None and has_moved and known.is_far:
            self._on_near(known, now)
            return
        if known is not None and has_moved:
            self._haves.catch_up(known)
            self._on_left(NeighbourLeft(event.peer), now)
        elif known is not None:
            self._forget(known)  # it joined again without leaving
        near = event.zone == state.zone and not event.is_far
        neighbour = Neighbour(
            *(event.peer, event.have, event.zone, near, event.origin, event.fit, now),
            publishes=event.origin,
            host=event.host,
            port=event.port,
            is_far=event.is_far,
            is_apart=event.is_apart,
            rtt_s=event.rtt_s,
        )
        self._misbehaviour.on_joined(neighbour)
        self._haves.on_joined(neighbour)
        self._receiving.on_joined(neighbour)
        if event.is_far:
            self._border.add(neighbour, now)
            if self.fit:
                self._border.consider_claim(now)
        else:
            state.add_neighbour(neighbour)
            self._pull.readers.on_joined(neighbour, now)
            self._planning.on_joined(neighbour, now)
        self._push.children.on_joined(neighbour, now)

    def _on_near(self, neighbour: Neighbour, now: float) -> None:
        """A far neighbour has turned out to be in this site. Its streams go on."""
        self._border.remove(neighbour)
        neighbour.move_near(self._state.zone)
        self._state.add_neighbour(neighbour)
        self._haves.catch_up(neighbour)
        self._pull.readers.on_joined(neighbour, now)
        self._planning.on_joined(neighbour, now)

    def _on_new_origin(self, neighbour: Neighbour, event: NeighbourJoined) -> None:
        """Note that a neighbour has become the origin (`BecameOrigin`). What is under way goes
        on."""
        neighbour.publishes = True
        if neighbour.is_far:
            neighbour.have.include(event.have.bits)
            self._border.importing.on_changed()
        else:
            self._state.set_origin(neighbour, True)
            self._state.add_claims(neighbour, event.have.bits)

    def _on_source(self, event: SourceFound, now: float) -> None:
        state = self._state
        neighbour = state.neighbours.get(event.peer)
        if event.peer in state.far:
            state.far[event.peer].is_named = True
            self._border.importing.on_changed()
        elif neighbour is not None and event.peer not in state.sources:
            self._pull.end_offer(neighbour)
            state.add_source(neighbour)
            self._planning.remove(neighbour.id)
            self._push.parents.on_source(neighbour, now)

    def _on_left(self, event: NeighbourLeft, now: float) -> None:
        neighbour = self._state.find(event.peer)
        if neighbour is not None:
            self._forget(neighbour)
            self._planning.on_left(neighbour, now)
            for source in self._state.sources.values():
                self._push.parents.on_source(source, now)

    def _forget(self, neighbour: Neighbour) -> None:
        state = self._state
        self._misbehaviour.on_left(neighbour)
        self._push.relay.on_left(neighbour.id)
        self._push.parents.on_left(neighbour)
        if neighbour.is_far:
            self._border.remove(neighbour)
            return
        self._inlet.on_left(neighbour.id)
        state.cancel_sends(neighbour)
        self._pull.on_left(neighbour)
        self._filling.on_left(neighbour.id)
        self._serving.on_left(neighbour)
        state.remove_neighbour(neighbour)

    def _on_message(self, event: MessageReceived, now: float) -> None:
        if type(event.message) is Leave:
            self._border.bases.on_leave(event.peer)
        neighbour = self._state.find(event.peer)
        if neighbour is None or (neighbour.is_far and type(event.message) not in _OF_PLANS):
            self._on_other_message(event, now)
            return
        if type(event.message) is Leave:
            self._on_left(NeighbourLeft(event.peer), now)
            return
        handler = self._on_wire.get(type(event.message))
        try:
            if handler is not None:
                handler(neighbour, event.message, now)
        except ProtocolError as error:
            self._state.actions.append(Drop(neighbour.id, Ban.BREACH, error.message))

    def _on_other_message(self, event: MessageReceived, now: float) -> None:
        """Handle a message whose sender is in another site, or is no neighbour."""
        far, message = self._state.far.get(event.peer), event.message
        if far is None:
            if type(message) is Leave and self._state.invites:
                self._planning.remove(event.peer)
                self._push.children.on_gone(event.peer, now)
        elif type(message) is Leave:
            self._on_left(NeighbourLeft(event.peer), now)
        elif type(message) is BadChunk:
            self._on_bad(far, message, now)
        else:
            self._border.on_message(far, message, now)
            if type(message) is Have or type(message) is Gateway:
                self._push.relay.unsubscribe(far.id, far.have.bits)
                self._inlet.on_news(far, now)

    def _on_bases(self, event: BasesKnown, now: float) -> None:
        self._border.on_bases(event, now)
        self._inlet.on_bases(event.peer, now)

    def _on_have(self, neighbour: Neighbour, message: Have, now: float) -> None:
        state = self._state
        try:
            bits = bits_of(message.indexes, len(state.lengths))
        except IndexError:
            state.actions.append(Drop(neighbour.id, Ban.BREACH, "HAVE index out of range"))
            return
        state.add_claims(neighbour, bits)
        self._push.relay.unsubscribe(neighbour.id, bits)
        self._pull.on_have(neighbour)

    # --- plans -----------------------------------------------------------------------------------

    def _on_became_origin(self, event: BecameOrigin, now: float) -> None:
        state = self._state
        state.takes_offers = self.fit or state.have.complete
        self.fit = True
        self._planning.become_origin(now)

    def _on_passed(self, neighbour: Neighbour, message: Passed, now: float) -> None:
        if self._push.planner is not None:
            self._push.planner.on_passed(neighbour, message, now)

    def _on_route(self, neighbour: Neighbour, message: Route, now: float) -> None:
        if self.fit:
            self._planning.on_route(neighbour, message, now)

    # --- receiving -------------------------------------------------------------------------------

    def _on_offer(self, neighbour: Neighbour, message: Offer, now: float) -> None:
        if neighbour.id in self._state.sources:
            self._filling.on_offer(neighbour)
        elif self._state.takes_offers:
            self._pull.on_offer(neighbour)

    def _on_refusal(self, neighbour: Neighbour, message: Nack, now: float) -> None:
        self._pull.on_refusal(neighbour, message.index)
        if neighbour.id in self._state.sources:
            self._filling.on_refusal(neighbour)

    def _on_rotten(self, event: ChunkRotten, now: float) -> None:
        self._state.have.discard(event.index)

    # --- sending ---------------------------------------------------------------------------------

    def _on_request(self, neighbour: Neighbour, message: Request | Renew, now: float) -> None:
        """Serve a request, unless the machines below this one need its uplink."""
        busy = self._state.is_leaving or (neighbour.fit and self._push.children.need_uplink(now))
        renew = isinstance(message, Renew)
        self._serving.on_request(neighbour, message.index, now, renew=renew, busy=busy)

    def _on_cancel(self, neighbour: Neighbour, message: Cancel, now: float) -> None:
        self._state.actions.append(CancelSend(neighbour.id, self.key, message.index))

    def _on_sent(self, event: ChunkSent, now: float) -> None:
        if event.role == Role.STREAMED:
            self._push.relay.on_sent(event, now)
            return
        neighbour, counted_bytes = self._state.neighbours.get(event.peer), self._state.sent_bytes
        if neighbour is not None:
            self._state.end_send(neighbour, event.index, now, done=True)
            self._handover.on_sent(event.index, now)
        elif (far := self._state.far.get(event.peer)) is not None:
            self._border.exporting.on_sent(far, event.index, now, done=True)
        if self._state.sent_bytes > counted_bytes:  # a send that was cancelled is not counted
            self._state.sent_saved_bytes += event.saved_bytes

    def _on_not_sent(self, event: ChunkNotSent, now: float) -> None:
        neighbour = self._state.neighbours.get(event.peer)
        if event.role == Role.STREAMED:
            self._push.relay.on_sent(event, now)
        elif neighbour is not None:
            self._state.end_send(neighbour, event.index, now, done=False)
            self._handover.on_not_sent(event.index)
        elif (far := self._state.far.get(event.peer)) is not None:
            self._border.exporting.on_sent(far, event.index, now, done=False)

    def _on_bad(self, neighbour: Neighbour, message: BadChunk, now: float) -> None:
        if now < neighbour.recheck_due_s:
            return
        neighbour.recheck_due_s = now + RECHECK_EVERY_S
        if 0 <= message.index < len(self._state.lengths) and message.index in self._state.have:
            self._state.actions.append(Recheck(self.key, message.index))
