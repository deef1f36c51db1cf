"""A lane: one data connection of a link, which sends and receives chunks on one event loop.

If it has TLS, that ends with the handshake. Encrypted slices follow
(strew.net.encryption.slice_cipher), or plain ones if both Hellos allow that.
"""

from __future__ import annotations

import asyncio
import socket
from collections import Counter
from collections.abc import Callable
from typing import Protocol

from strew.net.encryption.secured import SecuredTransport
from strew.net.encryption.slice_cipher import SliceDecryptor, SliceEncryptor
from strew.net.payload.payload_loops import DataLoop, Lent, ThreadLoop
from strew.net.payload.receiving import ChunkReceiver, SliceBuffer
from strew.net.payload.secured_sending import SecuredChunkSender
from strew.net.payload.send_queue import Outgoing
from strew.net.payload.sending import ChunkSender
from strew.net.payload.window import FILLING_SENDERS_MAX, FILLING_SLACK_S, SLACK_S, Senders, Window
from strew.net.sockets.limits import ByteRate, CongestionControl, RateBuckets, keep_alive
from strew.protocol.codec import CHUNK_BYTES_MAX, SLICE_BYTES_MAX, ChunkHeader
from strew.protocol.messages import PeerFault, Role


class LaneOwner(Protocol):
    """Gets the events of a lane. `chunk_begins`, `on_slice` and `chunk_broken` are called on the
    lane's event loop, the others on the main loop."""

    is_filling: bool
    """Whether the last chunk came from a publisher, or from an origin that is being filled."""

    def chunk_begins(self, lane: Lane, header: ChunkHeader) -> bool: ...

    def on_slice(self, lane: Lane, header: ChunkHeader, buffer: SliceBuffer) -> None: ...

    def chunk_broken(self, lane: Lane, header: ChunkHeader) -> None: ...

    def chunk_sent(self, lane: Lane, header: ChunkHeader, done: bool) -> None: ...

    def lane_ended(self, lane: Lane, reason: str) -> None:
        """The peer has closed the lane between two chunks."""

    def lose(self, reason: str, fault: PeerFault = PeerFault.NONE) -> None: ...


class Lane:
    """Takes over a transport whose reading is paused; `start` must follow. Raises OSError. Public
    methods are called on the main loop.

    `pace` is shared by the lanes of a link. A lane that `sends_long` slices must be on a thread."""

    def __init__(
        self,
        owner: LaneOwner,
        transport: asyncio.Transport,
        data_loop: DataLoop,
        buckets: RateBuckets,
        pace: ByteRate,
        senders: Senders,
        rtt_s: float,
        *,
        sends_long: bool = False,
    ) -> None:
        self._owner = owner
        self.data_loop = data_loop
        self.sends_long = sends_long
        self.queued = Counter[int]()
        """By swarm: the chunks and runs that it was given, and has not reported."""
        self._after_tls: bytes | None = None
        """Until `start`, if TLS has ended with the handshake: what was received after it."""
        self._closed = False
        cipher, decryptor = None, None
        if isinstance(transport, SecuredTransport):
            if (secrets := transport.payload_secrets) is not None:
                cipher = SliceEncryptor(secrets.sending)
                decryptor = SliceDecryptor(secrets.receiving)
            self._after_tls, transport = transport.leave(), transport.raw
        self._transport = transport
        sock = transport.get_extra_info("socket")
        keep_alive(sock)
        parts = (data_loop.loop, sock, buckets, self._sent, self._lost)
        self.sender = SecuredChunkSender(*parts, cipher) if cipher else ChunkSender(*parts)
        """Only the lane's loop may change it; see `tell_sender`."""
        self.sender.pace = pace
        self.sender.slice_bytes_max = CHUNK_BYTES_MAX if sends_long else SLICE_BYTES_MAX
        self.socket = self.sender.socket
        try:
            self.window = Window(self.socket, buckets, senders)
            self.window.fix_buffer(rtt_s)
        except OSError:
            self.socket.close()
            raise
        self.congestion_control = CongestionControl(self.socket)
        self.receiver = ChunkReceiver(data_loop.pool, buckets.down, self, self.window, decryptor)

    def start(self, rest: bytes) -> None:
        """Begin to read, after `rest`, which was received with the handshake."""
        if self._after_tls is not None:
            if rest:
                self._owner.lose("data in TLS after the handshake", PeerFault.BREACH)
                return
            rest, self._after_tls = self._after_tls, None
        transport = self._transport
        if isinstance(self.data_loop, ThreadLoop):
            self.data_loop.run(self._enter_thread, self.data_loop, rest)
            transport.set_protocol(asyncio.Protocol())
            transport.abort()
        else:
            self._attach(transport)
            transport.resume_reading()
            self.receiver.feed(rest)

    def send(self, outgoing: Outgoing) -> None:
        self.queued[outgoing.header.swarm] += 1
        self.tell_sender(lambda sender: sender.put(outgoing))

    def send_at_once(self, header: ChunkHeader, data: Lent, batches: bytes) -> bool:
        """Send a chunk or run from memory, in one slice. Returns False if it must go to `send`.
        Only encryption gains by this; sendfile(2) copies nothing."""
        sender = self.sender
        if self.queued or not isinstance(sender, SecuredChunkSender):
            return False
        if not sender.may_send_at_once(header, on_own_loop=self.data_loop.is_main):
            return False
        self.queued[header.swarm] += 1
        data.hold()
        self.data_loop.run(self._send_lent, sender, header, data, batches)
        return True

    def tell_sender(self, call: Callable[[ChunkSender], object]) -> None:
        """Call a function with the sender, on the lane's loop."""
        self.data_loop.run(self._do, call)

    def wake(self) -> None:
        self.tell_sender(ChunkSender.wake)

    @property
    def arrived_bytes(self) -> int:
        """Bytes received, and those that wait in the kernel."""
        return self.receiver.arrived_bytes

    def close(self) -> None:
        """Close the connection. What the kernel has taken is still delivered."""
        self.data_loop.run(self._close)
        self._transport.abort()

    # --- on its own loop -------------------------------------------------------------------------

    def _enter_thread(self, thread: ThreadLoop, rest: bytes) -> None:
        try:
            sock = self.socket.dup()
        except OSError as error:
            self._lost(f"data connection: {error.strerror}")
            return
        connecting = thread.tasks.start(self._connect(sock, rest))
        connecting.add_done_callback(lambda task: sock.close() if task.cancelled() else None)

    async def _connect(self, sock: socket.socket, rest: bytes) -> None:
        """Give the socket a transport on this loop."""
        loop = asyncio.get_running_loop()

        def ready(transport: asyncio.Transport) -> None:
            if self._closed:
                transport.abort()
                return
            self._attach(transport)
            # Before the first read. Not now: Python 3.11.0 ignores a pause in `connection_made`.
            loop.call_soon(self.receiver.feed, rest)

        try:
            await loop.connect_accepted_socket(lambda: _TransportReady(ready), sock)
        except OSError as error:
            sock.close()
            self._lost(f"data connection: {error.strerror or error}")

    def _attach(self, transport: asyncio.Transport) -> None:
        transport.set_protocol(self.receiver)
        self.receiver.connection_made(transport)

    def _do(self, call: Callable[[ChunkSender], object]) -> None:
        if not self._closed:
            call(self.sender)

    def _send_lent(
        self, sender: SecuredChunkSender, header: ChunkHeader, data: Lent, batches: bytes
    ) -> None:
        try:
            if not self._closed:
                sender.send_at_once(header, data.view, batches)
        finally:
            data.release()

    def _close(self) -> None:
        self._closed = True
        self.sender.close()
        self.receiver.stop()

    # --- events (ChunkSink) ----------------------------------------------------------------------

    def chunk_begins(self, header: ChunkHeader) -> bool:
        if not self.data_loop.is_main:
            self.window.fit_fast()
        elif header.role == Role.STREAMED:
            slack_s = FILLING_SLACK_S if self._owner.is_filling else SLACK_S
            self.window.fit_stream(slack_s, header.total)
        elif self._owner.is_filling:
            self.window.fit(FILLING_SLACK_S, FILLING_SENDERS_MAX)
        else:
            self.window.fit()
        return self._owner.chunk_begins(self, header)

    def on_slice(self, header: ChunkHeader, buffer: SliceBuffer) -> None:
        self._owner.on_slice(self, header, buffer)

    def chunk_broken(self, header: ChunkHeader) -> None:
        self._owner.chunk_broken(self, header)

    def data_lost(self, reason: str, fault: PeerFault) -> None:
        if self.receiver.is_finished:
            self.data_loop.run_on_main(self._owner.lane_ended, self, reason)
        else:
            self.data_loop.run_on_main(self._owner.lose, reason, fault)

    def _sent(self, header: ChunkHeader, done: bool) -> None:
        self.data_loop.run_on_main(self._report, header, done)

    def _lost(self, reason: str) -> None:
        self.data_loop.run_on_main(self._owner.lose, reason)

    def _report(self, header: ChunkHeader, done: bool) -> None:
        self.queued[header.swarm] -= 1
        if not self.queued[header.swarm]:
            del self.queued[header.swarm]
        self._owner.chunk_sent(self, header, done)


class _TransportReady(asyncio.Protocol):
    """Passes its transport to `ready` before anything is read from it."""

    def __init__(self, ready: Callable[[asyncio.Transport], None]) -> None:
        self._ready = ready

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._ready(transport)
