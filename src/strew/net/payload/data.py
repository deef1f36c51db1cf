"""The data connection of a link: sends and receives chunks.

If it has TLS, that ends with the handshake. Encrypted slices follow
(strew.net.encryption.slice_cipher), or plain ones if both Hellos allow that.

It begins on the main loop, and may move to a thread between two incoming chunks. The socket then
gets a new transport there, and a chunk that is being sent continues where it was.
"""

from __future__ import annotations

import asyncio
import math
import socket
from collections.abc import Callable, Container
from typing import Protocol

from strew.logs import Logger
from strew.net.encryption.secured import SecuredTransport
from strew.net.encryption.slice_cipher import SliceDecryptor, SliceEncryptor
from strew.net.payload.payload_loops import DataLoop, PayloadLoops, ThreadLoop
from strew.net.payload.receiving import ChunkReceiver, SliceBuffer
from strew.net.payload.secured_sending import SecuredChunkSender
from strew.net.payload.send_queue import Outgoing
from strew.net.payload.sending import ChunkSender, ConnectionRates
from strew.net.payload.subflows import Subflows
from strew.net.payload.window import FILLING_SENDERS_MAX, FILLING_SLACK_S, SLACK_S, Window
from strew.net.sockets.limits import RateBuckets
from strew.protocol.codec import ChunkHeader
from strew.protocol.messages import PeerFault, Role
from strew.tasks import Tasks

_log = Logger(__name__)


class DataOwner(Protocol):
    """Gets the events of a data connection. `chunk_begins`, `on_slice` and `chunk_broken` are
    called on its own event loop, the others on the main loop."""

    is_filling: bool
    """Whether the last chunk came from a publisher, or from an origin that is being filled."""

    def chunk_begins(self, header: ChunkHeader) -> bool: ...

    def on_slice(self, header: ChunkHeader, buffer: SliceBuffer) -> None: ...

    def chunk_broken(self, header: ChunkHeader) -> None: ...

    def chunk_sent(self, header: ChunkHeader, done: bool) -> None: ...

    def lose(self, reason: str, fault: PeerFault = PeerFault.NONE) -> None: ...


class DataConnection:
    """Sends and receives the chunks of one link. Public methods are called on the main loop."""

    def __init__(self, owner: DataOwner, loops: PayloadLoops, buckets: RateBuckets) -> None:
        self._owner = owner
        self._loops = loops
        self._buckets = buckets
        self.data_loop: DataLoop = loops.main
        self._transport: asyncio.Transport | None = None
        """The transport on the main loop."""
        self._receiver: ChunkReceiver | None = None
        self._sender: ChunkSender | None = None
        self._window: Window | None = None
        self._subflows: Subflows | None = None
        self._new_subflows: list[socket.socket] = []
        """The sockets of subflows that are on their way to its loop."""
        self._after_tls: bytes | None = None
        """Until `start`, if TLS has ended with the handshake: what was received after it."""
        self._may_move = True
        """Whether the connection may still move to a thread. It tries that once."""
        self._moved_to_receive = False
        self._early: list[Callable[[ChunkSender], object]] | None = None
        """While the connection moves: calls that wait until it is on its thread."""
        self._closed = False

    def open(self, transport: asyncio.Transport, rtt_s: float) -> socket.socket:
        """Take over a transport whose reading is paused. Returns a socket that stays the same on
        any loop. Raises OSError."""
        cipher, decryptor = None, None
        if isinstance(transport, SecuredTransport):
            if (secrets := transport.payload_secrets) is not None:
                cipher = SliceEncryptor(secrets.sending)
                decryptor = SliceDecryptor(secrets.receiving)
            self._after_tls, transport = transport.leave(), transport.raw
        self._transport = transport
        loop, buckets = asyncio.get_running_loop(), self._buckets
        sock, sent, lost = transport.get_extra_info("socket"), self._sent, self._lost
        if cipher is not None:
            self._sender = SecuredChunkSender(loop, sock, buckets, sent, lost, cipher)
        else:
            self._sender = ChunkSender(loop, sock, buckets, sent, lost)
        self._window = Window(self._sender.socket, buckets, self._loops)
        self._window.fix_buffer(rtt_s)
        self._receiver = ChunkReceiver(
            self.data_loop.pool, buckets.down, self, self._window, decryptor
        )
        self._receiver.before_chunk = lambda header: self._consider_move(header, receives=True)
        transport.set_protocol(self._receiver)
        self._receiver.connection_made(transport)
        transport.resume_reading()
        return self._sender.socket

    def start(self, rest: bytes) -> None:
        """Process `rest`, which was received with the handshake."""
        if self._after_tls is not None:
            if rest:
                self._owner.lose("data in TLS after the handshake", PeerFault.BREACH)
                return
            rest, self._after_tls = self._after_tls, None
        if rest and self._receiver is not None:
            self._receiver.feed(rest)

    def send(self, outgoing: Outgoing) -> None:
        if self._may_move and self._receiver is not None and self._receiver.is_between_chunks:
            self._consider_move(outgoing.header, receives=False)
        self.data_loop.run(self._do, lambda sender: sender.put(outgoing))

    def allow_trial(self) -> None:
        """Let the window of a stream try to widen, as its sender has a backlog."""
        if self._window is not None:
            self._window.stream.has_backlog = True

    def send_at_once(self, header: ChunkHeader, data: memoryview) -> bool:
        """See `ChunkSender.send_at_once`."""
        sender = self._sender
        return self.data_loop.is_main and sender is not None and sender.send_at_once(header, data)

    def wake(self) -> None:
        self.data_loop.run(self._do, ChunkSender.wake)

    def cancel(self, swarm: int, index: int) -> None:
        self.data_loop.run(self._do, lambda sender: sender.cancel(swarm, index))

    def set_background(self, swarms: Container[int]) -> None:
        self.data_loop.run(self._do, lambda sender: sender.set_background(swarms))

    def set_distant(self) -> None:
        self.data_loop.run(self._do, ChunkSender.set_distant)

    def set_rates(self, rates: ConnectionRates) -> None:
        self.data_loop.run(self._do, lambda sender: sender.set_rates(rates))

    def add_subflow(self, sock: socket.socket, *, dialled: bool) -> None:
        """Take over the socket of a subflow. The connection then stays on its event loop."""
        self._may_move = False
        self._new_subflows.append(sock)
        self.data_loop.run(self._do, lambda sender: self._add_subflow(sender, dialled=dialled))

    def prefer_subflows(self) -> None:
        self.data_loop.run(self._do, lambda sender: sender.prefer_subflows())

    @property
    def arrived_bytes(self) -> int:
        """Bytes received, and those that wait in the kernel. Any thread may ask."""
        try:
            return self._receiver.arrived_bytes if self._receiver is not None else 0
        except (OSError, ValueError):  # the connection's thread has just closed the socket
            return self.received_bytes

    def set_far(self, is_far: bool) -> None:
        if self._window is not None:
            self._window.is_far = is_far

    def hold_back(self, until_s: float) -> None:
        if self._receiver is not None:
            self._receiver.held_back_until_s = until_s

    @property
    def is_sending(self) -> bool:
        return self._sender is not None and self._sender.is_sending

    @property
    def sending_rate(self) -> float:
        return self._sender.sending_rate if self._sender is not None else math.inf

    @property
    def is_receiving(self) -> bool:
        return self._receiver is not None and not self._receiver.is_between_chunks

    def close(self) -> None:
        if isinstance(self.data_loop, ThreadLoop):
            self.data_loop.count(-1, receives=self._moved_to_receive)
        self.data_loop.run(self._close)

    @property
    def received_bytes(self) -> int:
        """Bytes received, headers included."""
        return self._receiver.received_bytes if self._receiver is not None else 0

    @property
    def sent_bytes(self) -> int:
        """Payload bytes that were handed to the kernel."""
        return self._sender.payload_bytes if self._sender is not None else 0

    # --- moving: on the main loop ----------------------------------------------------------------

    def _consider_move(self, header: ChunkHeader, *, receives: bool) -> None:
        """Stop reading if this chunk is to be handled on a thread. The move follows when no call of
        receiver or sender is in progress."""
        if not (self._may_move and self._loops.wants_thread(header.total)):
            return
        assert self._transport is not None and self._receiver is not None
        if self._transport.get_write_buffer_size():  # the rest of the handshake
            return
        self._may_move, self._moved_to_receive = False, receives
        self._receiver.pause()
        asyncio.get_running_loop().call_soon(self._leave_main)

    def _leave_main(self) -> None:
        transport, receiver, sender = self._transport, self._receiver, self._sender
        assert transport is not None and receiver is not None and sender is not None
        if self._closed or transport.is_closing():
            return
        if self._subflows is not None:
            receiver.resume()
            return
        sock = None
        try:
            sock = sender.socket.dup()
            thread = self._loops.choose(receives=self._moved_to_receive)
        except (OSError, RuntimeError) as error:
            _log.warning("cannot move a connection to a payload thread", reason=str(error))
            if sock is not None:
                sock.close()
            receiver.resume()
            return
        transport.set_protocol(asyncio.Protocol())
        transport.abort()
        receiver.leave_loop(thread.pool)
        sender.leave_loop()
        self.data_loop, self._early = thread, []
        thread.run(self._enter_thread, thread.tasks, sock)

    # --- on its own loop -------------------------------------------------------------------------

    def _enter_thread(self, tasks: Tasks, sock: socket.socket) -> None:
        connecting = tasks.start(self._connect(sock))
        connecting.add_done_callback(lambda task: sock.close() if task.cancelled() else None)

    async def _connect(self, sock: socket.socket) -> None:
        """Give the socket a transport on this loop."""
        loop = asyncio.get_running_loop()
        try:
            await loop.connect_accepted_socket(lambda: _TransportReady(self._on_moved), sock)
        except OSError as error:
            sock.close()
            self._lost(f"data connection: {error.strerror or error}")

    def _on_moved(self, transport: asyncio.Transport) -> None:
        if self._closed:
            transport.abort()
            return
        assert self._receiver is not None
        transport.set_protocol(self._receiver)
        self._receiver.connection_made(transport)
        # Before the first read. Not now: Python 3.11.0 ignores a pause in `connection_made`.
        asyncio.get_running_loop().call_soon(self._continue)

    def _continue(self) -> None:
        if self._closed:
            return
        assert self._receiver is not None and self._sender is not None
        early, self._early = self._early, None
        self._sender.enter_loop(asyncio.get_running_loop())
        for call in early or ():
            call(self._sender)
        self._receiver.resume()

    def _do(self, call: Callable[[ChunkSender], object]) -> None:
        if self._closed or self._sender is None:
            return
        if self._early is not None:
            self._early.append(call)
        else:
            call(self._sender)

    def _add_subflow(self, sender: ChunkSender, *, dialled: bool) -> None:
        assert self._receiver is not None
        if self._subflows is None:
            self._subflows = sender.subflows = Subflows(self._receiver, self._lost)
        self._subflows.add(self._new_subflows.pop(0), dialled=dialled)

    def _close(self) -> None:
        self._closed = True
        self._early = None
        if self._sender is not None:
            self._sender.close()
        if self._receiver is not None:
            self._receiver.stop()
        if self._subflows is not None:
            self._subflows.close()
        while self._new_subflows:
            self._new_subflows.pop().close()

    # --- events (ChunkSink) ----------------------------------------------------------------------

    def chunk_begins(self, header: ChunkHeader) -> bool:
        if self._window is not None and header.role == Role.STREAMED:
            slack_s = FILLING_SLACK_S if self._owner.is_filling else SLACK_S
            self._window.fit_stream(slack_s, header.total)
        elif self._window is not None and self._owner.is_filling:
            self._window.fit(FILLING_SLACK_S, FILLING_SENDERS_MAX)
        elif self._window is not None:
            self._window.fit()
        return self._owner.chunk_begins(header)

    def on_slice(self, header: ChunkHeader, buffer: SliceBuffer) -> None:
        self._owner.on_slice(header, buffer)

    def chunk_broken(self, header: ChunkHeader) -> None:
        self._owner.chunk_broken(header)

    def data_lost(self, reason: str, fault: PeerFault) -> None:
        self.data_loop.run_on_main(self._owner.lose, reason, fault)

    def _sent(self, header: ChunkHeader, done: bool) -> None:
        self.data_loop.run_on_main(self._owner.chunk_sent, header, done)

    def _lost(self, reason: str) -> None:
        self.data_loop.run_on_main(self._owner.lose, reason)


class _TransportReady(asyncio.Protocol):
    """Passes its transport to `ready` before anything is read from it."""

    def __init__(self, ready: Callable[[asyncio.Transport], None]) -> None:
        self._ready = ready

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._ready(transport)
