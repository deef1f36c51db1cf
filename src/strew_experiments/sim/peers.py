"""SimPeer: carries out a node's actions in the virtual network, as an agent does in the real one.

The node is the product's. Modelled here is what lies between its decisions and their effect:
connections, payload that waits in a sender's kernel, the time to verify and store, and a busy
processor (sim.processor). With every chunk the node's invariants are checked: it sends only what it
has, keeps its limits and loses no chunk.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, NamedTuple

from strew.net.payload.sending import UNSENT_BYTES_MAX
from strew.node import Node
from strew.node.peers import Address
from strew.protocol.codec import SLICE_BYTES_MAX
from strew.protocol.messages import (
    Action,
    Banned,
    CancelSend,
    ChunkAborted,
    ChunkArriving,
    ChunkCorrupt,
    ChunkSent,
    ChunkStored,
    Dial,
    DialDone,
    DialFailed,
    Discard,
    Disconnect,
    DistanceChanged,
    Event,
    Have,
    Join,
    LinkLost,
    LinkUp,
    MessageReceived,
    PeerId,
    Recheck,
    Role,
    Send,
    SendChunk,
    Tick,
)
from strew.protocol.streams import Route, Subscribe
from strew.swarm.pull.serving import queue_max
from strew.swarm.state.slots import DETACHED_MAX_RATIO, PIPELINE_MAX
from strew_experiments.sim.network import Flow, Host, Network
from strew_experiments.sim.processor import Costs, Processor, charge_flow

DIAL_ROUND_TRIPS = 2.5
"""TCP connection, hello and proof; the two connections of a link are opened at the same time."""

HANDSHAKE_S = 0.002
"""CPU time of both processes for a link: HMAC proofs, sockets, tasks (measured on loopback)."""

PROCESS_S = 0.0002
"""A turn of a node's event loop: decoding a message and deciding on it."""

VERIFY_BYTES_PER_S = 1.5e9
"""BLAKE3 and the write into the page cache; slices are verified while the next ones arrive."""

DIAL_GIVEN_UP_S = 5.0
"""Connect timeout."""

LOST_AFTER_S = 20.0
"""TCP_USER_TIMEOUT: until the peers of a dead machine notice. A dead process closes its sockets."""

FAR_UNSENT_BYTES = UNSENT_BYTES_MAX / 2
"""Between sites, a chunk counts as sent when this much of it is left in the socket. A host's
`queue_bytes` suit its own link, and would take a far connection tenths of a second."""

MESSAGE_BYTES = 24
MEMBER_BYTES = 58
"""One machine in a plan: its id, address and port in msgpack."""

FRAME_BYTES_MAX = 16 << 10
"""Longer messages are flows of their own and compete with payload for the link."""

# kinds of trace records
STORED, SENT, LINKED, LOST, DONE = 1, 2, 3, 4, 5


@dataclass(slots=True, eq=False)
class Sending:
    """A chunk or a run on a link. With a `source` it is sent on while it arrives by that."""

    action: SendChunk
    length_bytes: int
    slices: int
    source: Sending | None
    written: int = 0
    """The slices that were given to the kernel."""
    arrived: int = 0
    """The slices that the receiver may send on."""
    is_broken: bool = False
    is_discarded: bool = False
    is_counted: bool = True


class Slice(NamedTuple):
    """A slice in a sender's kernel. One without bytes is a BREAK."""

    sending: Sending
    number: int
    length_bytes: int


class Link:
    """One end of a link between two peers, and what it sends. The queues are lists, because a fleet
    has hundreds of thousands of links, and an empty deque takes 760 bytes."""

    __slots__ = (
        "control_s",
        "data_s",
        "far",
        "flow",
        "handing",
        "kernel",
        "peer",
        "queue",
        "twin",
        "undecided",
        "up",
    )

    def __init__(self, peer: SimPeer, far: SimPeer) -> None:
        self.peer = peer
        self.far = far
        self.twin: Link
        self.queue: list[Sending] = []
        self.undecided = 0
        """So many chunks at the end of the queue wait for the main thread."""
        self.handing = False
        self.kernel: list[Slice] = []
        self.flow: Flow | None = None
        self.control_s = 0.0
        self.data_s = -math.inf
        self.up = True


Services = dict[type[Action], Callable[["SimPeer", Any], None]]
"""The handlers of actions that are not about links."""


@dataclass(frozen=True, slots=True)
class Shared:
    """What all machines of a fleet share: the network, the lengths of the artifact's chunks, the
    costs of a processor, the peers by address, and the handlers of actions that are not about
    links."""

    network: Network
    lengths: Sequence[int]
    costs: Costs
    peers: dict[Address, SimPeer] = field(default_factory=dict)
    services: Services = field(default_factory=dict)


class SimPeer:
    """One machine. One that `corrupts` sends wrong bytes, a `stalled` one only begins to send."""

    def __init__(self, shared: Shared, node: Node, host: Host, address: Address) -> None:
        self.network = shared.network
        self.world = shared.network.world
        self.node = node
        self.id: PeerId = node.me
        self.host = host
        self.address = address
        self.processor = Processor(shared.costs)
        self.links: dict[PeerId, Link] = {}
        self.alive = True
        self.corrupts = False
        self.stalled = False
        self.on_stored: Callable[[SimPeer], None] | None = None
        self.done_s: float | None = None
        self.started_s = 0.0
        self.sent_bytes = 0
        self.received_bytes = 0
        self.duplicate_bytes = 0
        self.control_bytes = 0
        self._lengths = shared.lengths
        self._is_charged = not shared.costs.is_free
        self._peers = shared.peers
        self._passing: dict[int, Sending] = {}
        """By index: the chunks that arrive in slices."""
        self._had = 0
        self._arriving: Sending | None = None
        """What the node is being asked about."""
        self._tick_s: float | None = None
        self._execute: dict[type[Action], Callable[[Any], None]] = {
            Send: self._send,
            SendChunk: self._send_chunk,
            CancelSend: self._cancel_send,
            Discard: self._discard,
            Dial: self._dial,
            Disconnect: self._disconnect,
            DistanceChanged: lambda action: None,
            Banned: lambda action: None,
            Recheck: lambda action: None,  # no disk fails here
        }
        for kind, service in shared.services.items():
            self._execute[kind] = partial(service, self)

    # --- events and actions ----------------------------------------------------------------------

    def handle(self, event: Event) -> None:
        """Hand an event to the node and carry out its actions."""
        if self.alive:
            now = self.world.now
            actions = self.node.handle(event, now)
            self.carry_out(actions + self.node.decide(now) if self.node.needs_decision else actions)

    def carry_out(self, actions: list[Action]) -> None:
        """Carry out the node's actions, and set its timer."""
        execute = self._execute
        for action in actions:
            execute[type(action)](action)
        due_s = self.node.deadline()
        if due_s is not None and due_s != self._tick_s:
            self._tick_s = due_s
            self.world.at(due_s, self._ring, due_s)

    def _ring(self, due_s: float) -> None:
        if self._tick_s == due_s:
            self._tick_s = None
            if self.node.deadline() == due_s:
                self.handle(Tick())
            else:
                self.carry_out([])

    # --- control ---------------------------------------------------------------------------------

    def _send(self, action: Send) -> None:
        link = self.links.get(action.peer)
        if link is None:
            return
        message = action.message
        size_bytes = MESSAGE_BYTES
        if isinstance(message, Have):
            size_bytes += 3 * len(message.indexes)
        elif isinstance(message, Join):
            size_bytes += 90 + len(message.have) + len(message.notice)
        elif isinstance(message, Route):
            size_bytes += MEMBER_BYTES * (1 + len(message.below)) + len(message.chunks)
        elif isinstance(message, Subscribe):
            size_bytes += len(message.chunks) + len(message.first)
        self.control_bytes += size_bytes
        far = link.far
        if size_bytes > FRAME_BYTES_MAX:
            self.network.start(
                self.host, far.host, size_bytes, lambda flow: self._sent_long(link, message)
            )
            return
        delay_s = self.network.control_delay_s(self.host, far.host, size_bytes)
        arrives_s = self.world.now + delay_s + PROCESS_S
        if arrives_s < far.processor.main_free_s:
            arrives_s = far.processor.main_free_s
        if arrives_s < link.control_s:
            arrives_s = link.control_s
        link.control_s = arrives_s
        self.world.at(arrives_s, far.on_message, link.twin, MessageReceived(self.id, message))

    def _sent_long(self, link: Link, message: Any) -> None:
        transit_s = self.network.transit_s(self.host, link.far.host)
        arrives_s = max(self.world.now + transit_s + PROCESS_S, link.control_s)
        event = MessageReceived(self.id, message)
        self.world.at(arrives_s, link.far.on_message, link.twin, event)

    def on_message(self, link: Link, event: MessageReceived) -> None:
        if link.up:
            self.handle(event)

    # --- chunks out ------------------------------------------------------------------------------

    def _send_chunk(self, action: SendChunk) -> None:
        link = self.links.get(action.peer)
        if link is None:
            return  # the link was lost, and the node is about to hear of it
        source = None
        if action.index not in self.node.participations[action.swarm].swarm.have:
            source = self._passing.get(action.index)
            if source is None or action.role != Role.STREAMED:
                raise self._violation(f"sends chunk {action.index}, which it lacks")
        length_bytes = sum(self._lengths[action.index : action.index + action.count])
        link.queue.append(Sending(action, length_bytes, (source or action).slices, source))
        if action.role != Role.STREAMED:
            self._check_queue(link, action)
        if self._is_charged:
            link.undecided += 1
            self.world.at(self.processor.charge_chunk(self.world.now), self._decided, link)
        else:
            self._go_on(link)

    def _decided(self, link: Link) -> None:
        link.undecided -= 1
        self._go_on(link)

    def _check_queue(self, link: Link, action: SendChunk) -> None:
        slots, part = self.node.slots, self.node.participations[action.swarm]
        receiver = part.swarm.neighbours.get(action.peer)
        limit = queue_max(receiver) if receiver else PIPELINE_MAX
        if (
            len(link.queue) > limit
            and sum(s.action.role == Role.SERVED for s in link.queue) > limit
        ):
            raise self._violation(f"has {len(link.queue)} chunks on one connection")
        if not 0 <= slots.serving <= slots.limit:
            raise self._violation(f"serves {slots.serving} others")
        if not 0 <= slots.detached <= slots.limit * DETACHED_MAX_RATIO:
            raise self._violation(f"has {slots.detached} detached sends")

    def _violation(self, what: str) -> AssertionError:
        return AssertionError(f"node {self.host.number} {what} (seed {self.world.seed})")

    def _go_on(self, link: Link) -> None:
        """Begin to write the next slice, behind what the kernel still has to send."""
        if len(link.queue) <= link.undecided or link.handing or not link.up:
            return
        sending = link.queue[0]
        source, number, slices = sending.source, sending.written, sending.slices
        if source is not None and source.is_broken:
            self._break_off(link, sending)
        elif source is None or source.arrived > number:
            link.handing = True
            sending.written += 1
            if self.stalled:
                self._begins(link, sending)
                return
            self._write(link, Slice(sending, number, (sending.length_bytes + number) // slices))
            self._await_buffer(link)

    def _write(self, link: Link, piece: Slice) -> None:
        link.kernel.append(piece)
        if link.flow is None:
            self._flow(link)

    def _break_off(self, link: Link, sending: Sending) -> None:
        link.queue.remove(sending)
        if sending.written:
            self._write(link, Slice(sending, sending.written, 0))
        self.world.at(self.world.now, self.handle, sending.action.not_sent())
        self._go_on(link)

    def _flow(self, link: Link) -> None:
        """The first slice in the kernel begins to flow; its header arrives first."""
        sending, number, length_bytes = link.kernel[0]
        if not number:
            self._begins(link, sending)
        rate_max = math.inf
        if self._is_charged and length_bytes:
            rate_max = charge_flow(self.processor, link.far.processor, self.world.now, length_bytes)
        link.flow = self.network.start(
            self.host, link.far.host, length_bytes, lambda flow: self._left(link), rate_max
        )

    def _begins(self, link: Link, sending: Sending) -> None:
        begins_s = self._data_arrives_s(link) + PROCESS_S / 2
        begins_s += self.network.severed_s(self.host, link.far.host)
        self.world.at(begins_s, link.far.on_header, link.twin, sending)

    def _data_arrives_s(self, link: Link) -> float:
        """When payload that leaves now arrives. It does not overtake what left before."""
        arrives_s = self.world.now + self.network.transit_s(self.host, link.far.host)
        link.data_s = max(link.data_s, arrives_s)
        return link.data_s

    def _await_buffer(self, link: Link) -> None:
        """The slice is written when the kernel has room for all of it."""
        flow = link.flow
        assert flow is not None
        room_bytes = FAR_UNSENT_BYTES if flow.route.is_far else self.host.queue_bytes
        for position in range(1, len(link.kernel)):
            room_bytes -= link.kernel[position].length_bytes
        if room_bytes >= 0.0:
            self.network.mark(flow, room_bytes, lambda: self._handed_over(link))

    def _handed_over(self, link: Link) -> None:
        """The kernel has taken a whole slice. After the last one, the chunk counts as sent."""
        link.handing = False
        if link.queue[0].written == link.queue[0].slices:
            link.queue[0].source = None
            sent = link.queue.pop(0).action
            self.handle(ChunkSent(sent.peer, sent.swarm, sent.index, 0, sent.count, sent.role))
        self._go_on(link)

    def count_anew(self) -> None:
        """Let `sent_bytes` count only the chunks that the node decides to send from now on."""
        self.sent_bytes = 0
        for link in self.links.values():
            for sending in (*link.queue, *(piece.sending for piece in link.kernel)):
                sending.is_counted = False

    def _left(self, link: Link) -> None:
        """The last byte of the first slice in the kernel was sent."""
        sending, _, length_bytes = piece = link.kernel.pop(0)
        link.flow = None
        self.sent_bytes += length_bytes * sending.is_counted
        self.world.trace(SENT, self.host.number, link.far.host.number, sending.action.index)
        verify_s = min(sending.length_bytes / sending.slices, SLICE_BYTES_MAX) / VERIFY_BYTES_PER_S
        stored_s = self._data_arrives_s(link) + verify_s + PROCESS_S
        self.world.at(stored_s, link.far.on_slice, link.twin, piece)
        if link.kernel:
            self._flow(link)
            if link.handing:
                self._await_buffer(link)

    def _cancel_send(self, action: CancelSend) -> None:
        link = self.links.get(action.peer)
        if link is None:
            return
        for sending in [each for each in link.queue if each.action.index == action.index]:
            source = sending.source
            if source is not None and source.arrived < source.slices and sending.written:
                sending.source = replace(source, is_broken=True)
                self._go_on(link)
            elif not sending.written and sending in link.queue:
                self._break_off(link, sending)

    # --- chunks in -------------------------------------------------------------------------------

    def on_header(self, link: Link, sending: Sending) -> None:
        """The first header of a chunk has arrived."""
        if link.up:
            sent, is_passing = sending.action, sending.slices > 1
            self._arriving = sending
            if is_passing:
                self._passing[sent.index] = sending
            self.handle(
                ChunkArriving(
                    link.far.id, sent.swarm, sent.index, sent.role, sent.count, is_passing
                )
            )

    def _discard(self, action: Discard) -> None:
        assert self._arriving is not None
        self._arriving.is_discarded = True

    def on_slice(self, link: Link, piece: Slice) -> None:
        """A slice was received, hashed and written. The last one waits for the main thread."""
        if self._is_charged and piece.number + 1 == piece.sending.slices:
            self.world.at(self.processor.charge_chunk(self.world.now), self._written, link, piece)
        else:
            self._written(link, piece)

    def _written(self, link: Link, piece: Slice) -> None:
        if not self.alive or not link.up:
            return
        sending, number, length_bytes = piece
        action, is_last = sending.action, number + 1 == sending.slices
        self.received_bytes += length_bytes
        sending.is_broken = not length_bytes or (is_last and link.far.corrupts)
        sending.arrived += not sending.is_broken
        if sending.is_discarded:
            self.duplicate_bytes += length_bytes
        elif not length_bytes:
            self.handle(ChunkAborted(link.far.id, action.swarm, action.index))
        elif sending.is_broken:
            self.handle(ChunkCorrupt(link.far.id, action.swarm, action.index))
        elif is_last:
            self._stored(link.far, action)
        if sending.slices > 1:
            if (is_last or sending.is_broken) and self._passing.get(action.index) is sending:
                del self._passing[action.index]
            for other in [each for each in self.links.values() if each.queue]:
                self._go_on(other)

    def _stored(self, sender: SimPeer, action: SendChunk) -> None:
        self.world.trace(STORED, self.host.number, sender.host.number, action.index)
        self.handle(
            ChunkStored(sender.id, action.swarm, action.index, 0, action.count, action.role)
        )
        part = self.node.participations.get(action.swarm)
        if part is not None:
            had, self._had = self._had, part.swarm.have.count
            if self._had < had:
                raise self._violation(f"had {had} chunks and has {self._had}")
        if self.on_stored is not None:
            self.on_stored(self)

    # --- links -----------------------------------------------------------------------------------

    def _dial(self, action: Dial) -> None:
        far = self._peers.get((action.host, action.port))
        now = self.world.now
        if far is None or not far.host.alive or not self.network.can_dial(self.host, far.host):
            self.world.at(now + DIAL_GIVEN_UP_S, self._dial_failed, action)
            return
        latency_s = self._latency_s(far)
        if not far.alive:
            self.world.at(now + 2.0 * latency_s, self._dial_failed, action)
            return
        queue_s = self.network.control_delay_s(self.host, far.host, MESSAGE_BYTES) - latency_s
        queue_s += self.network.control_delay_s(far.host, self.host, MESSAGE_BYTES) - latency_s
        takes_s = DIAL_ROUND_TRIPS * (2.0 * latency_s + queue_s) + HANDSHAKE_S
        self.world.at(now + takes_s, self._dialled, action, far)

    def _latency_s(self, far: SimPeer) -> float:
        return self.network.route(self.host, far.host).latency_s

    def _dial_failed(self, action: Dial) -> None:
        self.handle(DialFailed(action.host, action.port, "no answer"))

    def _dialled(self, action: Dial, far: SimPeer) -> None:
        if not self.alive:
            return
        if not far.alive or far is self:
            self._dial_failed(action)
            return
        if far.id not in self.links:
            mine, theirs = Link(self, far), Link(far, self)
            mine.twin, theirs.twin = theirs, mine
            self.links[far.id], far.links[self.id] = mine, theirs
            self.world.trace(LINKED, self.host.number, far.host.number, 0)
            zone, rtt_s = self.node.zone, 2.0 * self._latency_s(far)
            far.handle(LinkUp(self.id, *self.address, zone, dialled=False, rtt_s=rtt_s))
            if self.id in far.links:
                self.handle(LinkUp(far.id, *far.address, far.node.zone, dialled=True, rtt_s=rtt_s))
        self.handle(DialDone(action.host, action.port, far.id))

    def _disconnect(self, action: Disconnect) -> None:
        self._part(action.peer, action.reason)

    def _part(self, peer: PeerId, reason: str, noticed_s: float | None = None) -> None:
        """Close a link; the other end notices after `noticed_s`, by default half a round trip."""
        link = self.links.pop(peer, None)
        if link is None:
            return
        for end in (link, link.twin):
            end.up = False
            end.queue.clear()
            end.kernel.clear()
            if end.flow is not None:
                self.network.stop(end.flow)
                end.flow = None
        far = link.far
        far.links.pop(self.id, None)
        now = self.world.now
        if noticed_s is None:
            noticed_s = self._latency_s(far)
        self.world.trace(LOST, self.host.number, far.host.number, 0)
        self.world.at(now, self.handle, LinkLost(peer, reason))
        self.world.at(now + noticed_s, far.handle, LinkLost(self.id, reason))

    def time_out(self) -> None:
        """Close the links that a partition has interrupted for too long."""
        for peer, link in list(self.links.items()):
            if self.network.severed_s(self.host, link.far.host) > 0.0:
                self._part(peer, "timed out", 0.0)

    def kill(self, *, machine: bool = False) -> None:
        """End the process at once. With `machine` its kernel ends too, so no socket is closed."""
        if machine:
            self.host.alive = False
        for peer in list(self.links):
            self._part(peer, "died", LOST_AFTER_S if machine else None)
        self.alive = False
