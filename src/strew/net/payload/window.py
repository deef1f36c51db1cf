"""Limits the data in flight to this node with the TCP receive window, to avoid incast congestion.

Two dozen senders to one machine overflow its link together, whatever congestion control each of
them uses. So the receiver divides the data in flight among them (as in H. Wu et al., "ICTCP: Incast
Congestion Control for TCP", CoNEXT 2010). Senders write whole chunks to the socket, so the kernels
keep the link busy while the processes wait for a CPU.

No window is less than twice what its connection delivered in a round trip, so that it never keeps a
distant sender below the rate of the path. The windows of far links are left to the kernel,
unless they carry a stream, or feed this node's streams from close by.

The process sleeps until much of a slice has arrived (SO_RCVLOWAT). Else a link that is slower than
the processor wakes it for every few packets, which costs more than hashing and writing them.
"""

from __future__ import annotations

import fcntl
import math
import socket
import struct
import sys
import termios
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Protocol

from strew.net.payload.stream_window import RTT_MAX_S, StreamWindow
from strew.net.sockets.limits import RECEIVE_QUEUE_LIMITED_BYTES, ByteRate, RateBuckets
from strew.net.sockets.linux import SO_BUF_LOCK, SOCK_RCVBUF_LOCK
from strew.protocol.streams import TREES
from strew.protocol.zones import network_of

WINDOW_BYTES_MIN = 16 << 10
"""Minimum window, approximately. Lower: segments arrive one by one and are acknowledged late;
higher: the windows of two dozen senders overflow a link."""

SLACK_S = 0.002
"""Data in flight allowed in addition to two round trips, in seconds at the node's rate."""

FILLING_SLACK_S = 0.008
"""The slack on connections to and from a filling origin. Both of its links are full, so
acknowledgements wait behind payload, and no other sender fills a gap."""

FILLING_SENDERS_MAX = 2
"""A connection between a filling origin and another node shares its window with at most this many
senders. A reader that passes on the chunks of other readers has more on their way in than out, and
would fall behind."""

FIT_EVERY_BYTES = 128 << 10
"""How often the window of a connection to a source is set again."""

WIDE_BYTES = 128 << 10
"""Windows of this size and above are left to the kernel."""

STREAM_WIDE_BYTES = 192 << 10
"""The same for a stream. It fits the buffer that the usual `net.core.rmem_max` allows."""

ONLY_RATIO = 0.8
"""A connection that brings this share of what the node receives is taken to carry both streams."""

LOCKED_BUFFER_BYTES = 1 << 20
"""The receive buffer beside a narrower window, as far as `net.core.rmem_max` allows. A slice of up
to half of this size arrives with one wake-up. Only what waits there takes memory."""

RATE_MIN_BYTES_PER_S = 100e6 / 8
"""Rate assumed for a node at least. Lower: distant senders start slowly, as the first windows
depend on the rate before."""

FAST_BYTES_PER_S = 64 << 20
"""From this total rate on, a node is limited by its CPU and not by its link: windows are left to
the kernel."""

_UNLIMITED_BYTES = 1 << 30
"""Larger than any window."""

_INT = struct.Struct("=i")

_TCP_INFO = struct.Struct("=6xB121xQ12xI")
"""From TCP_INFO (linux/tcp.h): the window scale in the upper four bits, tcpi_bytes_received, and
tcpi_min_rtt in us."""


def minimum_bytes(segment_bytes: int) -> int | None:
    """The smallest useful window: whole segments, and two at least, because a receiver acknowledges
    every second segment at once but delays the answer to a single one.

    None on loopback, which has larger segments and no link to overflow.
    """
    if segment_bytes > WINDOW_BYTES_MIN:
        return None
    return segment_bytes * max(2, WINDOW_BYTES_MIN // segment_bytes)


def window_bytes(
    node_bytes_per_s: float,
    min_rtt_s: float,
    senders: int,
    minimum: int,
    slack_s: float = SLACK_S,
    own_bytes_per_s: float = 0.0,
) -> int | None:
    """The window for each of `senders`, when the node receives or sends at this total rate, and
    this connection at `own_bytes_per_s`. None: leave it to the kernel."""
    if node_bytes_per_s >= FAST_BYTES_PER_S:
        return None
    rate = max(node_bytes_per_s, RATE_MIN_BYTES_PER_S)
    share = rate * (2 * min_rtt_s + slack_s) / max(1, senders)
    share = max(share, own_bytes_per_s * 2 * min_rtt_s)
    return None if share >= WIDE_BYTES else max(int(share), minimum)


_RELEASED_BUFFER_BYTES = 4 << 20
"""The receive buffer after a download limit has ended, as far as `net.core.rmem_max` allows. Before
Linux 5.14 the kernel cannot be told to fit it again."""


class Senders(Protocol):
    """Counts the connections on which chunks are arriving."""

    @property
    def in_use(self) -> int:
        """Number of receive buffers in use."""


class Window:
    """The receive window of one data connection. Call `fit` at the beginning of each chunk: the
    kernel widens the window again whenever segments grow."""

    def __init__(self, sock: socket.socket, buckets: RateBuckets, senders: Senders) -> None:
        self._sock = sock
        self._low_watermark = 1
        self._low_watermark_max = 1
        self._buckets = buckets
        self._senders = senders
        segment_bytes = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG)
        self._minimum = minimum_bytes(max(1, segment_bytes))
        self._is_buffer_locked: bool | None = None
        """Whether the receive buffer's size is locked. None at first: a connection to a source may
        have had another Window."""
        self._fixed_bytes = 0
        self._rtt_s = math.inf
        """The round trip that was given to `fix_buffer`."""
        self._arrivals = ByteRate(None, buckets.down.clock)
        self._arrived_bytes: int | None = None
        self.stream = StreamWindow()
        with suppress(OSError):  # the connection has just ended
            own, other = network_of(sock.getsockname()[0]), network_of(sock.getpeername()[0])
            self.stream.is_in_network = own == other
        self.is_far = False
        """Whether the sender is in another site."""

    def fix_buffer(self, rtt_s: float) -> None:
        """With a download limit, make the receive buffer small if the round trip allows it. Else
        the kernel fits it to the rate at which it is read."""
        rate, self._rtt_s = self._buckets.down.rate_bytes_per_s, rtt_s
        small_bytes = max(RECEIVE_QUEUE_LIMITED_BYTES, self._buckets.down.quantum_bytes)
        fixed_bytes = (
            small_bytes
            if rate is not None and 2 * rate * rtt_s <= RECEIVE_QUEUE_LIMITED_BYTES
            else 0
        )
        if fixed_bytes != self._fixed_bytes:
            self._sock.setsockopt(
                socket.SOL_SOCKET, socket.SO_RCVBUF, fixed_bytes or _RELEASED_BUFFER_BYTES
            )
            self._fixed_bytes, self._is_buffer_locked = fixed_bytes, None

    @property
    def unread_bytes(self) -> int:
        """Bytes that wait in the kernel."""
        count: int = _INT.unpack(fcntl.ioctl(self._sock, termios.FIONREAD, bytes(_INT.size)))[0]
        return count

    def expect(self, missing_bytes: int) -> None:
        """Have the process woken for no fewer than `missing_bytes`, which are sure to come, as far
        as the buffer allows. Must be called after each read."""
        low_watermark = max(1, min(missing_bytes, self._low_watermark_max))
        if low_watermark != self._low_watermark:
            self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, low_watermark)
            self._low_watermark = low_watermark

    def fit(self, slack_s: float = SLACK_S, senders_max: int = sys.maxsize) -> None:
        """Set the window to this connection's share, and find how much may wait in the kernel.

        Half of a receive buffer is for payload. What waits must leave room there for the window.
        With more than that half the kernel would enlarge the buffer, and forget the clamp.
        """
        self._fit(slack_s, min(self._senders.in_use, senders_max))

    def fit_stream(self, slack_s: float, run_bytes: int) -> None:
        """Like `fit`, for a run of a stream (strew.net.payload.stream_window)."""
        if self._buckets.down.clock() >= self.stream.due_s:
            self.stream.run_bytes = run_bytes
            self._fit(slack_s, None)

    def fit_fast(self) -> None:
        """Like `fit`, for a lane of a fast link, whose window is left to the kernel. Close by it
        needs little of its buffer for that, so whole slices may wait there."""
        if self.is_far or self._buckets.down.limited:
            self._minimum = None
            self._fit(SLACK_S, 1)
        else:
            self._low_watermark_max = _UNLIMITED_BYTES

    def _fit(self, slack_s: float, senders: int | None) -> None:
        self.fix_buffer(self._rtt_s)  # the limit may have changed
        clamp = self._clamp(slack_s, senders)
        if self._buckets.down.limited:
            self._low_watermark_max = 1
        else:
            room_bytes = self._sock.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) // 2
            self._low_watermark_max = min(room_bytes // 2, room_bytes - (clamp or 0))

    def _clamp(self, slack_s: float, senders: int | None) -> int | None:
        """Set the window, without `senders` that of a stream; None if it is left to the kernel.

        It is a multiple of the window scale. Otherwise the kernel rounds up, and the rest beyond
        the last full segment would be sent as a small one.
        """
        if self._minimum is None:
            return None
        info = self._sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
        scales, arrived_bytes, min_rtt_us = _TCP_INFO.unpack(info.ljust(_TCP_INFO.size, b"\0"))
        if not (arrived_bytes or min_rtt_us) or len(info) < _TCP_INFO.size:
            return None  # gVisor and Linux before 4.6 measure neither
        if self._arrived_bytes is not None:
            self._arrivals.take(arrived_bytes - self._arrived_bytes)
        self._arrived_bytes = arrived_bytes
        rate, own = self._buckets.pace_bytes_per_s, self._arrivals.pace_bytes_per_s
        wanted = None
        if senders is None or self._feeds_streams(1e-6 * min_rtt_us):
            now = self._buckets.down.clock()
            self.stream.has_backlog |= senders is not None  # requested chunks are always ready
            self.stream.is_only = own > ONLY_RATIO * self._buckets.down.pace_bytes_per_s
            self.stream.rtt_max_s = math.inf if self.is_far else RTT_MAX_S
            wanted = self.stream.look(
                rate, 1e-6 * min_rtt_us, slack_s, self._minimum, arrived_bytes, now
            )
            wanted = wanted if wanted < STREAM_WIDE_BYTES else None
        elif not self.is_far:
            wanted = window_bytes(rate, 1e-6 * min_rtt_us, senders, self._minimum, slack_s, own)
        scale = scales >> 4
        clamp = _UNLIMITED_BYTES if wanted is None else wanted >> scale << scale
        self._lock_buffer(wanted is not None)
        self._sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP, clamp)
        return wanted

    def _feeds_streams(self, rtt_s: float) -> bool:
        """Whether this node passes on what comes from a close site. The kernel's window would fill
        the queue of its downlink, where the acknowledgements of its children wait too."""
        if not self.is_far or rtt_s > RTT_MAX_S:
            return False
        return 0.0 < self._buckets.down.pace_bytes_per_s < 2 * self._buckets.up.pace_bytes_per_s

    def _lock_buffer(self, lock: bool) -> None:
        """Stop the kernel from resizing the receive buffer, or allow it again. Each time the buffer
        grows, the kernel forgets the clamp."""
        if lock == self._is_buffer_locked or self._fixed_bytes:
            return
        try:
            value = SOCK_RCVBUF_LOCK if lock else 0
            self._sock.setsockopt(socket.SOL_SOCKET, SO_BUF_LOCK, value)
        except OSError:  # older kernels could not unlock it again
            return
        self._is_buffer_locked = lock
        if lock and self._sock.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) < 2 * WIDE_BYTES:
            self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, LOCKED_BUFFER_BYTES)


class SourceWindows:
    """Divides one window among the connections on which a node reads from sources outside the
    fleet. Else these fill the queue of its downlink. The acknowledgements of its peers wait there,
    and with their small windows the node passes on less than half of what it reads."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._buckets = RateBuckets.limited(None, None, clock)
        self.in_use = 0
        """Connections that are being read."""

    @contextmanager
    def reading(self, sock: socket.socket | None) -> Iterator[Callable[[int], None]]:
        """Fit a socket's window while an answer is read from it. The socket may be closed at any
        time, and is None if all has arrived. The yielded function takes the length of each
        piece."""
        window: Window | None = None
        unfitted_bytes = FIT_EVERY_BYTES

        def count(length_bytes: int) -> None:
            nonlocal window, unfitted_bytes
            self._buckets.down.take(length_bytes)
            unfitted_bytes += length_bytes
            if sock is not None and unfitted_bytes >= FIT_EVERY_BYTES:
                unfitted_bytes = 0
                with suppress(OSError):
                    window = window or Window(sock, self._buckets, self)
                    # its queue delays the streams that leave here, so it gets as much as one
                    share = min(1.0, self._buckets.pace_bytes_per_s / RATE_MIN_BYTES_PER_S)
                    window.fit(max(SLACK_S, share * FILLING_SLACK_S / TREES))

        self.in_use += 1
        try:
            count(0)
            yield count
        finally:
            self.in_use -= 1
