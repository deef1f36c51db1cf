"""A link to a peer: a control connection for messages, and one or more lanes for chunks.

With one connection for both, requests would wait behind payload in this node's own send queue. Two
connections were 4 % faster (1.24 instead of 1.29 times the theoretical minimum).

Smaller pieces of payload would not help, because the kernel has a queue too. The price is twice the
descriptors and handshakes, and two more cases: half a link, and a chunk that arrives before the
message that explains it.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import socket
from collections.abc import Callable, Container
from typing import Protocol

from strew.errors import ProtocolError
from strew.net.links.lanes import Lanes
from strew.net.payload.lane import Lane
from strew.net.payload.passing import PassingChunk
from strew.net.payload.payload_loops import Lent, PayloadLoops
from strew.net.payload.receiving import SliceBuffer
from strew.net.payload.send_queue import Outgoing, Piece, ReadableChunk
from strew.net.payload.sending import ConnectionRates
from strew.net.sockets.congestion import packets_rtt_s
from strew.net.sockets.limits import (
    LOST_AFTER_S,
    PROBE_AFTER_S,
    RESTING_PROBE_AFTER_S,
    RateBuckets,
    keep_alive,
)
from strew.net.sockets.paths import (
    Stall,
    delivery_rate,
    min_rtt_s,
    sends_small,
    sent_on,
)
from strew.protocol.codec import (
    CONTROL_FRAME_BYTES_MAX,
    ChunkHeader,
    FrameReader,
    Hello,
    decode,
    encode,
)
from strew.protocol.hidden import NarrowPath
from strew.protocol.lanes import LanesGranted, LanesWanted
from strew.protocol.messages import PeerFault, PeerId, Wire
from strew.protocol.paths import Filler
from strew.protocol.sites import EVEN_MAX_S, NEAR_S
from strew.protocol.streams import Backlog
from strew.security.access.wire import on_link
from strew.security.certificates.identity import Certified

CONTROL_BACKLOG_BYTES_MAX = 4 << 20
"""Messages that may wait for a peer. One that does not read them is disconnected above this."""

RTT_FELL_RATIO, RTT_SHORT_S = 0.8, 0.001
"""A round trip is reported again when it has fallen to this share, unless it was shorter than this
time already."""

FILLER_AFTER_S, FILLER_AGE_RATIO = 0.5, 1.5
"""A link that seems to leave the site gets a `Filler` at this age, and again whenever its age has
grown by this factor: 30 of them in its first day."""

TUNNEL_RTT_MIN_S = 2 * EVEN_MAX_S
"""The round trip that a link through a tunnel has at least. That makes it far, so one machine
fetches through it for its whole site."""


class LinkOwner(Protocol):
    """Gets the events of links. `chunk_begins`, `on_slice` and `chunk_broken` are called on the
    event loop of their lane, the others on the main loop."""

    def link_up(self, link: PeerLink) -> None: ...

    def round_trip_fell(self, link: PeerLink) -> None: ...

    def link_lost(self, link: PeerLink, reason: str, fault: PeerFault) -> None: ...

    def on_message(self, link: PeerLink, message: Wire) -> None: ...

    def chunk_begins(self, link: PeerLink, lane: Lane, header: ChunkHeader) -> bool: ...

    def on_slice(
        self, link: PeerLink, lane: Lane, header: ChunkHeader, buffer: SliceBuffer
    ) -> None: ...

    def chunk_broken(self, link: PeerLink, lane: Lane, header: ChunkHeader) -> None: ...

    def chunk_sent(self, link: PeerLink, header: ChunkHeader, done: bool) -> None: ...

    def batches_for(self, header: ChunkHeader) -> bytes:
        """The frame that must precede a chunk or run; empty unless its manifest grows."""


class LaneWatch(Protocol):
    """See strew.net.links.lane_policy.LanePolicy."""

    def on_sent(self, link: PeerLink) -> None: ...

    def on_message(self, link: PeerLink, message: LanesWanted | LanesGranted) -> None: ...


class ControlEncoder:
    """Encodes messages. One that goes to several peers in a row is encoded once."""

    def __init__(self) -> None:
        self._message: Wire | None = None
        self._bytes = b""

    def encode(self, message: Wire) -> bytes:
        if message is not self._message:
            self._bytes = encode(message)
            self._message = message
        return self._bytes


class ControlConnection(asyncio.Protocol):
    """Sends and receives messages. Those sent in one iteration of the event loop leave in one
    write."""

    def __init__(self, link: PeerLink, loops: PayloadLoops) -> None:
        self._link = link
        self._is_machine = link.certified.is_node
        self._loops = loops
        self._loop = asyncio.get_running_loop()
        self._reader = FrameReader(CONTROL_FRAME_BYTES_MAX)
        self._transport: asyncio.Transport | None = None
        self._out: list[bytes] = []

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport

    def connection_lost(self, exc: Exception | None) -> None:
        self._link.lose(f"control connection: {exc}" if exc else "peer closed the connection")

    def data_received(self, data: bytes) -> None:
        # A peer requests the next chunk when one begins to arrive. It would be refused if the node
        # did not know yet that the one before was sent.
        self._loops.catch_up()
        try:
            for kind, body in self._reader.feed(data):
                message = decode(kind, body)
                if type(message) is NarrowPath:
                    self._link.is_narrow = True
                elif type(message) is Filler:
                    pass
                elif type(message) is Backlog:
                    self._link.lanes.first.window.stream.has_backlog = True
                elif type(message) is LanesWanted or type(message) is LanesGranted:
                    if not self._link.closed:
                        self._link.lane_watch.on_message(self._link, message)
                elif on_link(message, is_machine=self._is_machine) and not self._link.closed:
                    self._link.owner.on_message(self._link, message)
        except ProtocolError as error:
            self._link.lose(error.message, PeerFault.BREACH)

    def send(self, data: bytes) -> None:
        if not self._out:
            self._loop.call_soon(self._flush)
        self._out.append(data)

    def _flush(self) -> None:
        out, self._out = self._out, []
        if self._transport is None or self._transport.is_closing():
            return
        self._transport.write(b"".join(out))
        if self._transport.get_write_buffer_size() > CONTROL_BACKLOG_BYTES_MAX:
            self._link.lose("peer is not reading its messages", PeerFault.TOO_SLOW)

    def close(self) -> None:
        if self._transport is not None:
            self._flush()
            self._transport.close()


class PeerLink:
    """The connections to a peer. `close` and `lose` end all."""

    def __init__(
        self,
        hello: Hello,
        certified: Certified,
        host: str,
        dialled: bool,
        owner: LinkOwner,
        lane_watch: LaneWatch,
        encoder: ControlEncoder,
        on_close: Callable[[PeerLink], None],
    ) -> None:
        self.peer = PeerId(hello.node)
        self.epoch = hello.epoch
        self.session = hello.session
        self.zone = hello.zone
        self.host = host
        self.port = hello.port
        self.dialled = dialled
        self.since_s = asyncio.get_running_loop().time()
        self.owner = owner
        self.lane_watch = lane_watch
        self.certified = certified
        """The identity in the peer's certificate."""
        self._is_machine = certified.is_node
        self.may_send: Callable[[Wire], bool] | None = None
        """Set by the owner if the peer may not hear of all artifacts."""
        self.closed = False
        self.is_filling = False
        self.rtt_s = 0.0
        """The shortest round trip, as last reported to the owner; 0 if the kernel tells none."""
        self._filler_age_s = FILLER_AFTER_S
        self.tunnel_rtt_s: float | None = None
        """The tunnel's round trip, set before `attach` if the link leads through a tunnel, of which
        the kernel sees only the beginning."""
        self.rate_limit: float | None = None
        """The limit of this link for all chunks that are sent, in bytes/s."""
        self._is_far = False
        self.is_stretched = False
        """Whether the link leaves the site although the peer has the same zone; set by the
        owner."""
        self._encoder = encoder
        self._on_close = on_close
        self._control: ControlConnection | None = None
        self._lanes: Lanes | None = None
        self.sockets: tuple[socket.socket, socket.socket] | None = None
        """Sockets of the control connection and the first lane."""
        self.is_narrow = False
        """Whether the peer has said that its large packets are lost."""
        self._stall: Stall | None = None
        self._stalled: socket.socket | None = None
        """The socket of the lane that `_stall` is about."""
        self._probe_after_s = PROBE_AFTER_S

    def attach(
        self,
        control: tuple[asyncio.Transport, bytes],
        data: tuple[asyncio.Transport, bytes],
        loops: PayloadLoops,
        buckets: RateBuckets,
    ) -> None:
        """Take over both transports, each with data that was received with its handshake.
        Raises OSError."""
        transport, rest = control
        # The control connection is always read, so its keep-alive detects a lost machine for all.
        keep_alive(transport.get_extra_info("socket"), LOST_AFTER_S)
        self._control = ControlConnection(self, loops)
        self.rtt_s = min(min_rtt_s(end.get_extra_info("socket")) for end, _ in (control, data))
        if self.tunnel_rtt_s is not None:
            self.rtt_s = max(self.tunnel_rtt_s, TUNNEL_RTT_MIN_S)
        self._lanes = Lanes(self, data[0], loops, buckets, self.rtt_s, self._not_sent)
        self.sockets = (transport.get_extra_info("socket"), self._lanes.first.socket)
        transport.set_protocol(self._control)
        self._control.connection_made(transport)
        transport.resume_reading()
        self.owner.link_up(self)
        if rest:
            self._control.data_received(rest)
        if not self.closed:
            self._lanes.first.start(data[1])

    @property
    def is_far(self) -> bool:
        """Whether the peer is in another site; set by the owner."""
        return self._is_far

    @is_far.setter
    def is_far(self, is_far: bool) -> None:
        self._is_far = is_far
        if self._is_open:
            self.lanes.set_far(is_far)

    @property
    def _is_open(self) -> bool:
        return self._lanes is not None and not self.closed

    @property
    def lanes(self) -> Lanes:
        """The data connections, after `attach`."""
        assert self._lanes is not None
        return self._lanes

    @property
    def lacks_bbr(self) -> bool:
        """Whether the link is far, and the kernel has refused BBR for it."""
        return self._lanes is not None and self._lanes.first.congestion_control.is_refused

    @property
    def received_bytes(self) -> int:
        """Bytes received on the lanes. Any thread may ask."""
        return self._lanes.received_bytes if self._lanes is not None else 0

    @property
    def sent_bytes(self) -> int:
        """Payload bytes that were handed to the kernel."""
        return self._lanes.sent_bytes if self._lanes is not None else 0

    @property
    def _sending(self) -> tuple[Lane, ...]:
        return self.lanes.in_use if self._is_open else ()

    @property
    def sends_long(self) -> bool:
        """Whether a whole run of any length leaves in one slice."""
        return self._is_open and all(lane.sends_long for lane in self._sending)

    @property
    def delivery_rate(self) -> int:
        """The kernel's last measure of the rate of the lanes in bytes/s, or 0."""
        return sum(delivery_rate(lane.socket) for lane in self._sending)

    def measure_round_trip(self, now: float) -> None:
        """Tell the owner if the link's round trip has fallen. To be called repeatedly: the first
        packets of a link may have waited in a queue. The kernel measures only with what is sent,
        so an idle link would stay far, and one far link makes a fleet act as several sites."""
        is_final = self.rtt_s < RTT_SHORT_S or self.tunnel_rtt_s is not None
        if is_final or self.sockets is None or self.closed:
            return
        rtt_s = min(map(min_rtt_s, self.sockets))
        if 0.0 < rtt_s < RTT_FELL_RATIO * self.rtt_s:
            self.rtt_s = rtt_s
            self.owner.round_trip_fell(self)
        is_resting = self._probe_after_s == RESTING_PROBE_AFTER_S  # its heartbeats measure
        if self.rtt_s > NEAR_S and now - self.since_s >= self._filler_age_s and not is_resting:
            self._filler_age_s = FILLER_AGE_RATIO * (now - self.since_s)
            self.send(Filler(0))

    def set_resting(self, is_resting: bool) -> None:
        """Send few keep-alive probes, or as many as usual."""
        self._probe_after_s = RESTING_PROBE_AFTER_S if is_resting else PROBE_AFTER_S
        if self.sockets is not None and not self.closed:
            with contextlib.suppress(OSError):  # a connection has just been closed
                keep_alive(self.sockets[0], LOST_AFTER_S, self._probe_after_s)
                keep_alive(self.sockets[1], idle_s=self._probe_after_s)

    @property
    def stalled_s(self) -> float:
        """For how long `loses_large` has seen the same segment retransmitted."""
        return self._stall.seconds if self._stall is not None else 0.0

    def loses_large(self) -> bool:
        """Whether the path loses large packets, while small ones arrive. To be called
        repeatedly."""
        if self.sockets is None or self.closed or not self.sent_bytes:
            return False
        control, used = self.sockets[0], [lane.socket for lane in self.lanes.in_use]
        if self._stalled not in used or self._stall is None:
            self._stall = None
            self._stalled = max(used, key=lambda sock: getattr(sent_on(sock), "retries", 0))
        data = self._stalled
        assert data is not None
        sent = sent_on(data)
        if sent is None or not (sent.retries or self._stall):
            return False
        with contextlib.suppress(OSError):  # a connection has just been closed
            if not sent.retries:
                self._stall = None
                keep_alive(control, LOST_AFTER_S, self._probe_after_s)
            elif not sends_small(data) and (answered := sent_on(control)) is not None:
                # Keep-alive probes make the peer answer on an idle control connection.
                control.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1)
                self._stall = self._stall or Stall(sent)
                return self._stall.is_narrow(answered, sent)
        return False

    # --- sending ---------------------------------------------------------------------------------

    def send(self, message: Wire) -> None:
        """Send a message, unless the peer's certificate does not allow it."""
        is_allowed = self._is_machine or on_link(message, is_machine=False)
        if self.may_send is not None and not self.may_send(message):
            return
        if is_allowed and self._control is not None and not self.closed:
            self._control.send(self._encoder.encode(message))

    def send_chunk(
        self, header: ChunkHeader, opener: Callable[[], ReadableChunk], slices: int = 1
    ) -> None:
        self.send_pieces(header, [Piece(header.total, opener)], slices)

    def send_pieces(self, header: ChunkHeader, pieces: list[Piece], slices: int = 1) -> None:
        if self._is_open:
            self._send(Outgoing(header, pieces, slices))

    def send_passing(self, header: ChunkHeader, chunk: PassingChunk, slices: int) -> None:
        if self._is_open:
            chunk.waiters.append(self.lanes.wake)
            self._send(Outgoing(header, [Piece(header.total, lambda: chunk)], slices, chunk))

    def _send(self, outgoing: Outgoing) -> None:
        outgoing.batches = self.owner.batches_for(outgoing.header)
        self.lanes.send(outgoing)

    def send_at_once(self, header: ChunkHeader, data: Lent) -> bool:
        """See `Lane.send_at_once`."""
        return self._is_open and self.lanes.send_at_once(
            header, data, self.owner.batches_for(header)
        )

    def cancel_chunk(self, swarm: int, index: int) -> None:
        if self._is_open:
            self.lanes.cancel(swarm, index)

    # --- pacing (strew.net.links.pacing) ----------------------------------------------------------

    @property
    def is_sending(self) -> bool:
        """Whether a chunk is being sent."""
        return self._is_open and any(lane.sender.is_sending for lane in self.lanes.all)

    @property
    def sending_rate(self) -> float:
        """See `ChunkSender.sending_rate`."""
        return (
            sum(lane.sender.sending_rate for lane in self._sending) if self._is_open else math.inf
        )

    @property
    def is_receiving(self) -> bool:
        """Whether a chunk is being received."""
        return self._is_open and not all(x.receiver.is_between_chunks for x in self.lanes.all)

    @property
    def arrived_bytes(self) -> int:
        """Bytes that have reached this machine on the lanes, read or not. They are not taken from
        TCP_INFO, where gVisor leaves the count at 0."""
        return self.lanes.arrived_bytes if self._is_open else 0

    @property
    def packets_rtt_s(self) -> float:
        """See strew.net.sockets.congestion.packets_rtt_s."""
        return max((packets_rtt_s(lane.socket) for lane in self._sending), default=0.0)

    def set_background(self, swarms: Container[int]) -> None:
        """Set the keys of background swarms, as a live view."""
        if self._is_open:
            self.lanes.set_background(swarms)

    def set_distant(self) -> None:
        """Take the link for slow until its rate is measured."""
        if self._is_open:
            self.lanes.set_distant()

    def set_rates(self, rates: ConnectionRates) -> None:
        """Limit the rate at which chunks are sent."""
        self.rate_limit = rates.any_chunk
        if self._is_open:
            self.lanes.set_rates(rates)

    def hold_back(self, until_s: float) -> None:
        """Keep the peer from being closed as too slow until this time: it is slow on purpose."""
        if self._is_open:
            self.lanes.hold_back(until_s)

    # --- events of the lanes (LaneOwner) ---------------------------------------------------------

    def chunk_begins(self, lane: Lane, header: ChunkHeader) -> bool:
        return self.owner.chunk_begins(self, lane, header)

    def on_slice(self, lane: Lane, header: ChunkHeader, buffer: SliceBuffer) -> None:
        self.owner.on_slice(self, lane, header, buffer)

    def chunk_broken(self, lane: Lane, header: ChunkHeader) -> None:
        self.owner.chunk_broken(self, lane, header)

    def chunk_sent(self, lane: Lane, header: ChunkHeader, done: bool) -> None:
        if not self.closed:
            self.lane_watch.on_sent(self)
            self.lanes.on_sent(header.swarm)
        if not self.closed:
            self.owner.chunk_sent(self, header, done)

    def _not_sent(self, header: ChunkHeader) -> None:
        if not self.closed:
            self.owner.chunk_sent(self, header, False)

    def lane_ended(self, lane: Lane, reason: str) -> None:
        if lane in self.lanes.receiving:
            self.lanes.remove(lane)
        elif lane in self.lanes.all:
            self.lose(reason)

    # --- closing ---------------------------------------------------------------------------------

    def close(self) -> None:
        """Close all connections without telling the owner."""
        if self.closed:
            return
        self.closed = True
        self._on_close(self)
        if self._lanes is not None:
            self._lanes.close()
        if self._control is not None:
            self._control.close()

    def lose(self, reason: str, fault: PeerFault = PeerFault.NONE) -> None:
        """Close all connections and tell the owner why."""
        if self.closed:
            return
        self.close()
        self.owner.link_lost(self, reason, fault)
