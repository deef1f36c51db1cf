"""Sends chunks on a data connection with sendfile(2), in the order of strew.net.payload.send_queue.

The socket is used directly, while the connection's transport goes on reading from it. asyncio's own
sendfile pauses reading: two peers that send to each other would then wait forever.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import select
import socket
from collections.abc import Callable, Container
from typing import NamedTuple

from strew.errors import NotFoundError
from strew.logs import Logger
from strew.net.payload.send_queue import Outgoing, SendQueue, Slicing
from strew.net.sockets.limits import ByteRate, RateBuckets
from strew.net.sockets.linux import SO_BUF_LOCK, TCP_NOTSENT_LOWAT
from strew.protocol.codec import (
    INTERLEAVED_MAX,
    SLICE_BYTES_MAX,
    TYPE_BREAK,
    TYPE_CHUNK,
    ChunkHeader,
    pack_chunk_header,
)
from strew.protocol.messages import Role

_log = Logger(__name__)

TURN_BYTES_MAX = SLICE_BYTES_MAX
"""Maximum number of bytes sent in one iteration of the event loop."""

YIELD_S = 0.0005
"""A connection that has just used up the node's limit wakes this much later than those that wait
for it. Otherwise it could be first each time, and their peers would seem slow."""

UNSENT_BYTES_MAX = 16 << 10
"""TCP_NOTSENT_LOWAT at the end of a chunk. The kernel reports the socket as writable again when
less than half of this is unsent."""

AHEAD_RUNS, AHEAD_S = 4, 0.06
"""A stream keeps its last run in the kernel, and this many more if the node sends them in this
time. Its link then does not idle while the process waits for a processor, and the process need not
wake for the next run. Higher: a slow child is found later."""

STREAM_BUFFER_BYTES = 2 << 20
"""The first send buffer of a stream, which the kernel doubles. Left to itself, it fits the buffer
to the small window, and takes no whole run."""

UNREADABLE_PAUSE_S = 0.5
"""A chunk that cannot be opened, as when the process has no descriptor left, is reported after this
time."""

_UNSENT_BYTES_ANY = (1 << 31) - 1

_READ_ERRORS = (errno.EIO, errno.ESTALE)
"""Errors of sendfile(2) that come from the file and not from the socket."""


class ConnectionRates(NamedTuple):
    """The limits of one link in bytes/s, besides that of the node; None is unlimited."""

    any_chunk: float | None = None
    background: float | None = None
    """The limit for the chunks of background swarms, while no other chunk waits behind them."""


def enlarge_send_buffer(sock: socket.socket) -> None:
    """Give a stream its send buffer, as far as `net.core.wmem_max` allows. The kernel may enlarge
    it further, which a long or fast link needs. Before Linux 5.14 it could not, so nothing is
    done there."""
    with contextlib.suppress(OSError):
        locks = sock.getsockopt(socket.SOL_SOCKET, SO_BUF_LOCK)
        if sock.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) < STREAM_BUFFER_BYTES:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, STREAM_BUFFER_BYTES)
            sock.setsockopt(socket.SOL_SOCKET, SO_BUF_LOCK, locks)


class ChunkSender:
    """Sends queued chunks and reports each with `sent(header, is_complete)`.

    A chunk counts as sent when its last byte was handed to the kernel and the socket is writable
    again. So the next decision is never far ahead of the network. `is_complete` is False for a
    chunk that could not be read completely.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        sock: socket.socket,
        buckets: RateBuckets,
        sent: Callable[[ChunkHeader, bool], None],
        lost: Callable[[str], None],
    ) -> None:
        self._loop = loop
        self.socket = socket.socket(fileno=os.dup(sock.fileno()))
        """The sender's own descriptor, open until `close`."""
        self.socket.setblocking(False)
        self._fd = self.socket.fileno()
        self._poll = select.poll()
        self._poll.register(self._fd, select.POLLOUT)
        self._bucket = buckets.up
        self._sent = sent
        self._lost = lost
        self._rates = ConnectionRates()
        self.pace = ByteRate(None, loop.time, is_paced=True)
        """Keeps the limits of the link. Its lanes share one, and each sets the rate of its own
        chunk before it waits."""
        self._paced_rate: float | None = None
        self.slice_bytes_max = SLICE_BYTES_MAX
        self._unsent_bytes_max = 0
        self._queue = SendQueue()
        self._current: Outgoing | None = None
        """The chunk of which a slice is being sent."""
        self._begun: dict[int, Outgoing] = {}
        """The unfinished chunks, by swarm."""
        self._slicing = Slicing()
        self._short_slice_bytes: int | None = None
        self._slice_left = 0
        self._pending = b""
        """A header, or the rest of a chunk that was broken off, still to be sent."""
        self._broken = self._has_streams = False
        self._last_failure = ""
        self._leaving: ChunkHeader | None = None
        """The chunk that was handed to the kernel and is not reported yet."""
        self._writing = False
        self._pumping = False
        self._timer: asyncio.TimerHandle | None = None
        self._closed = self._has_failed = False
        self.payload_bytes = 0

    def put(self, outgoing: Outgoing) -> None:
        """Queue a chunk."""
        self._prepare_for(outgoing.header)
        self._queue.put(outgoing)
        self.wake()

    def _prepare_for(self, header: ChunkHeader) -> None:
        if header.role == Role.STREAMED and not self._has_streams:
            self._has_streams = True
            enlarge_send_buffer(self.socket)

    def wake(self) -> None:
        """Go on, as there may be more to send."""
        if self._current is None and self._leaving is None and self._timer is None:
            self._pump()
        else:
            self._review_pace()

    def set_background(self, swarms: Container[int]) -> None:
        """Set the keys of background swarms, as a live view."""
        self._queue.background = swarms
        self._review_pace()

    def set_distant(self) -> None:
        """Take the link for slow until its rate is measured."""
        self._slicing = Slicing(is_distant=True)

    def set_rates(self, rates: ConnectionRates) -> None:
        """Change the limits, also for the chunk that is being sent."""
        self._rates = rates
        self._review_pace()

    @property
    def is_sending(self) -> bool:
        """Whether a chunk is being sent. Any thread may ask."""
        return bool(self._begun) or self._leaving is not None

    @property
    def sending_rate(self) -> float:
        """The bytes/s at which data has left lately; infinity if that is not measured. Any thread
        may ask."""
        return self._slicing.bytes_per_s

    def _review_pace(self) -> None:
        """Wake the sender if it sleeps for a rate that no longer applies."""
        is_asleep = self._timer is not None and not self._pumping
        if is_asleep and self._rate_now() != self._paced_rate:
            assert self._timer is not None
            self._timer.cancel()
            self._pump()

    def _rate_now(self) -> float | None:
        """The limit for the current chunk."""
        rate, background = self._rates
        current, queue = self._current, self._queue
        if background is None or current is None or current.header.swarm not in queue.background:
            return rate
        return rate if queue.has_foreground else min(background, rate or background)

    def cancel(self, swarm: int, index: int) -> bool:
        """Remove a chunk from the queue and report it as not sent; False if it is not queued."""
        outgoing = self._queue.cancel(swarm, index)
        if outgoing is not None:
            self._loop.call_soon(self._sent, outgoing.header, False)
        self.wake()
        return outgoing is not None

    def close(self) -> None:
        """Stop, and report nothing more."""
        if self._closed:
            return
        self._closed = True
        self._queue.clear()
        if self._timer is not None:
            self._timer.cancel()
        self._watch(False)
        self.socket.close()
        while self._begun:
            self._begun.popitem()[1].close()

    # --- sending ---------------------------------------------------------------------------------

    def _pump(self) -> None:
        """Send until the socket is full, the rate limit is reached, or the iteration's share is
        sent."""
        if self._pumping or self._closed or self._has_failed:
            return
        self._timer = None
        self._pumping = True
        try:
            self._pump_turn()
        except BlockingIOError:
            self._want_writable(True)
        except OSError as error:
            self._fail(error)
        finally:
            self._pumping = False

    def _fail(self, error: OSError) -> None:
        """Send nothing more: a frame is cut off. On a thread, chunks may come until the main loop
        has heard of it."""
        self._has_failed = True
        self._watch(False)
        self._lost(f"sending failed: {error.strerror}")

    def _pump_turn(self) -> None:
        turn_bytes = 0
        while True:
            if self._must_wait():
                self._want_writable(True)
                return
            if self._closed or (self._current is None and not self._next()):
                break
            wait_s = self._wait_s()
            if wait_s > 0:
                self._want_writable(False)
                self._timer = self._loop.call_later(wait_s + bool(turn_bytes) * YIELD_S, self._pump)
                return
            if turn_bytes >= TURN_BYTES_MAX:
                self._want_writable(False)
                self._timer = self._loop.call_later(0, self._pump)
                return
            turn_bytes += self._send_some()
        self._want_writable(False)

    def _wait_s(self) -> float:
        """Seconds until the limits allow more. A paced or slow connection keeps little in the
        kernel, where neither a lower rate nor another swarm's turn would apply to it."""
        pace, rate = self.pace, self._rate_now()
        self._paced_rate = rate
        if rate != pace.rate_bytes_per_s:
            pace.set_rate(rate)
        if rate is not None:
            self._set_low_watermark(max(UNSENT_BYTES_MAX, 4 * pace.quantum_bytes))
        elif self._short_slice_bytes is not None:
            self._set_low_watermark(2 * self._short_slice_bytes)
        else:
            self._set_low_watermark(_UNSENT_BYTES_ANY)
        return pace.wait_s() or self._bucket.wait_s()

    def _must_wait(self) -> bool:
        """Report the last chunk if it has left. Until then the next one must not begin."""
        while self._leaving is not None and self._has_left():
            header, self._leaving = self._leaving, None
            self._sent(header, True)  # may queue another chunk, or close this sender
        return self._leaving is not None and not self._closed

    def _has_left(self) -> bool:
        self._flush()
        return bool(self._poll.poll(0))

    def _flush(self) -> None:
        """Send what a subclass has kept back. Raises BlockingIOError if some of it remains."""

    def _want_writable(self, wants: bool) -> None:
        if not self._closed:
            self._watch(wants)

    def _watch(self, wants: bool) -> None:
        if wants == self._writing:
            return
        if wants:
            self._loop.add_writer(self._fd, self._pump)
        else:
            self._loop.remove_writer(self._fd)
        self._writing = wants

    def _next(self) -> bool:
        """Begin a slice of the chunk whose turn it is; False if there is none."""
        self._slicing.measure(self.payload_bytes, self._loop.time())
        is_full = len(self._begun) >= INTERLEAVED_MAX
        while outgoing := self._queue.first(self._begun if is_full else None):
            error: Exception | None = None
            if outgoing.is_broken:
                error = NotFoundError("the chunk has not arrived")
            elif outgoing.done_bytes == outgoing.opened_bytes:
                error = self._open(outgoing)
            if error is None:
                self._begin_slice(outgoing)
                return True
            if outgoing.done_bytes:
                self._current = outgoing
                self._break_off(outgoing.header)
                return True
            self._queue.remove(outgoing)
            self._give_up(outgoing.header, error)
        self._slicing.pause()
        return False

    def _open(self, outgoing: Outgoing) -> Exception | None:
        """Open the next piece of a chunk. Returns why that is not possible, whatever the reason."""
        try:
            outgoing.open_next()
        except Exception as error:
            return error
        self._begun[outgoing.header.swarm] = outgoing
        return None

    def _give_up(self, header: ChunkHeader, error: Exception) -> None:
        """Report a chunk that cannot be opened as not sent. The swarm forgets a chunk that the
        store has lost, but sends any other again at once, so that report is delayed."""
        if isinstance(error, NotFoundError):
            self._loop.call_soon(self._sent, header, False)
            return
        if str(error) != self._last_failure:
            self._last_failure = str(error)
            _log.warning("cannot read a chunk for sending", reason=self._last_failure)
        self._loop.call_later(UNREADABLE_PAUSE_S, self._sent, header, False)

    def _begin_slice(self, outgoing: Outgoing) -> None:
        header, done_bytes = outgoing.header, outgoing.done_bytes
        short_bytes = self._slicing.slice_bytes(header)
        self._current, self._short_slice_bytes = outgoing, short_bytes
        self._slice_left = min(outgoing.next_bytes, short_bytes or self.slice_bytes_max)
        self._queue.charge(header.swarm, self._slice_left)
        self._pending = pack_chunk_header(
            header._replace(kind=TYPE_CHUNK, offset=done_bytes, slice_bytes=self._slice_left)
        )

    def _send_some(self) -> int:
        """Make one or two system calls; returns the number of payload bytes sent."""
        current = self._current
        assert current is not None
        if self._broken:
            return self._send_broken(current)
        if current.batches:
            current.batches = current.batches[self._send_bytes(current.batches) :]
            return 0
        assert current.reader is not None
        if current.span >= len(current.reader.spans):
            self._break_off(current.header)  # the file is shorter than the manifest says
            return 0
        fd, offset, length = current.reader.spans[current.span]
        wanted = min(length - current.span_done_bytes, self._slice_left)
        for bucket in (self._bucket, self.pace):
            if bucket.limited:
                wanted = min(wanted, bucket.quantum_bytes)
        count = self._move(current.header, fd, offset + current.span_done_bytes, wanted)
        if count == 0:
            return 0
        self._bucket.take(count)
        self.pace.take(count)
        self.payload_bytes += count
        current.span_done_bytes += count
        current.done_bytes += count
        self._slice_left -= count
        if current.span_done_bytes == length:
            current.span += 1
            current.span_done_bytes = 0
        if self._slice_left == 0:
            self._current = None
            if current.done_bytes == current.header.total:
                self._finish(current)
        return count

    def _move(self, header: ChunkHeader, fd: int, offset: int, wanted: int) -> int:
        """Send the rest of the header, then payload; returns payload bytes. Raises
        BlockingIOError."""
        if self._pending:  # MSG_MORE: on its own it would wake the receiver
            count = self.socket.send(self._pending, socket.MSG_MORE)
            self._pending = self._pending[count:]
            if self._pending:
                return 0
        try:
            count = os.sendfile(self._fd, fd, offset, wanted)
        except OSError as error:
            if error.errno not in _READ_ERRORS:
                raise
            count = 0
        if count == 0:
            self._break_off(header)
        return count

    def _send_broken(self, outgoing: Outgoing) -> int:
        """Send the rest of a chunk that was broken off; returns payload bytes, which is 0."""
        count = self._send_bytes(self._pending)
        self._pending = self._pending[count:]
        if not self._pending:
            self._broken, self._slice_left = False, 0
            self._end(outgoing)
            is_retried = outgoing.header.role == Role.STREAMED and outgoing.passing is None
            self._loop.call_later(
                is_retried * UNREADABLE_PAUSE_S, self._sent, outgoing.header, False
            )
        return 0

    def _send_bytes(self, data: bytes) -> int:
        return self.socket.send(data)

    def _end(self, outgoing: Outgoing) -> None:
        self._current = None
        self._queue.remove(outgoing)
        self._begun.pop(outgoing.header.swarm).close()

    def _finish(self, outgoing: Outgoing) -> None:
        self._end(outgoing)
        self._await_leaving(outgoing.header)

    def _await_leaving(self, header: ChunkHeader) -> None:
        self._leaving, total, ahead_bytes = header, header.total, 0
        if header.role == Role.STREAMED:
            ahead_bytes = total + int(
                min(AHEAD_RUNS * total, AHEAD_S * self._bucket.pace_bytes_per_s)
            )
        self._set_low_watermark(UNSENT_BYTES_MAX + 2 * ahead_bytes)

    def _set_low_watermark(self, unsent_bytes: int) -> None:
        if unsent_bytes != self._unsent_bytes_max:
            self._unsent_bytes_max = unsent_bytes
            self.socket.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, unsent_bytes)

    def _break_off(self, header: ChunkHeader) -> None:
        """Break off a chunk whose file became shorter, or cannot be read: fill the announced slice
        with zeros, which costs less than a new connection, and send a BREAK. After the last slice
        there must be none, as the chunk is complete; the receiver sees a wrong digest."""
        self._pending += bytes(self._slice_left)
        assert self._current is not None
        if self._current.done_bytes + self._slice_left < header.total:
            self._pending += pack_chunk_header(header._replace(kind=TYPE_BREAK, slice_bytes=0))
        self._broken = True
