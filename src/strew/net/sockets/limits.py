"""Rate limits (token buckets), and the options of TCP for keep-alive and congestion control."""

from __future__ import annotations

import contextlib
import math
import socket
import threading
from collections.abc import Callable

from msgspec import Struct

from strew.limits.token_bucket import TokenBucket
from strew.net.sockets.linux import TCP_CONGESTION, TCP_USER_TIMEOUT

QUANTUM_S, PACED_QUANTUM_S = 0.04, 0.004
"""Interval at which a rate-limited sender wakes up, and one on a paced link. Lower: more wake-ups,
and a process that wakes late stays below its limit; higher: bursts."""

QUANTUM_BYTES_MIN = 16 << 10
QUANTUM_BYTES_MAX = 512 << 10

PACED_QUANTUM_BYTES_MIN = 2800
"""The least quantum on a paced link: about two segments. A larger burst would be a queue of its own
on a slow link."""

MEASURE_S = 0.25
"""Minimum interval over which a node's rate is measured."""

RECEIVE_QUEUE_LIMITED_BYTES = 64 << 10
"""Receive buffer with a download limit, unless a quantum is more. It is small, so that senders slow
down quickly. It is not used where the limit needs more in two round trips."""


class ByteRate:
    """A rate limit in bytes/s; None is unlimited. The balance may be negative, then callers wait.

    The bucket stores QUANTUM_S at most, so there is no burst after a pause. Several threads may
    use it: a limit can begin while connections are on payload threads.
    """

    __slots__ = (
        "_bucket",
        "_lock",
        "_measured_s",
        "_moved_bytes",
        "_pace_bytes_per_s",
        "_quantum_bytes_min",
        "_quantum_s",
        "clock",
        "quantum_bytes",
        "rate_bytes_per_s",
        "waited_s",
    )

    def __init__(
        self,
        rate_bytes_per_s: float | None,
        clock: Callable[[], float],
        *,
        is_paced: bool = False,
    ) -> None:
        self._quantum_bytes_min = PACED_QUANTUM_BYTES_MIN if is_paced else QUANTUM_BYTES_MIN
        self._quantum_s = PACED_QUANTUM_S if is_paced else QUANTUM_S
        self.clock = clock
        self._lock = threading.Lock()
        self.waited_s = 0.0
        self._measured_s = clock()
        self._moved_bytes = 0
        self._pace_bytes_per_s = 0.0
        self._bucket = TokenBucket.full(0.0, math.inf, clock())
        self.set_rate(rate_bytes_per_s)

    def set_rate(self, rate_bytes_per_s: float | None) -> None:
        """Change the limit. What was moved in advance remains to be waited for."""
        burst = max((rate_bytes_per_s or 0.0) * self._quantum_s, self._quantum_bytes_min)
        with self._lock:
            self.rate_bytes_per_s = rate_bytes_per_s
            self.quantum_bytes = QUANTUM_BYTES_MAX
            if rate_bytes_per_s is not None:
                self.quantum_bytes = min(int(burst), QUANTUM_BYTES_MAX)
            now = self.clock()
            tokens = min(burst, self._bucket.balance(now))
            self._bucket = TokenBucket(rate_bytes_per_s or 0.0, burst, tokens, now)

    @property
    def limited(self) -> bool:
        return self.rate_bytes_per_s is not None

    def wait_s(self) -> float:
        """Seconds until more bytes may be moved; 0 if they may be now."""
        rate_bytes_per_s = self.rate_bytes_per_s
        if rate_bytes_per_s is None:
            return 0.0
        with self._lock:
            self._bucket = self._bucket.spent(self.clock(), 0)
            if self._bucket.tokens > 0:
                return 0.0
            wait_s = -self._bucket.tokens / rate_bytes_per_s + 1e-6
            self.waited_s += wait_s
        return wait_s

    def take(self, count_bytes: int) -> None:
        """Count moved bytes."""
        with self._lock:
            self._moved_bytes += count_bytes
            if self.rate_bytes_per_s is not None:
                self._bucket = self._bucket.spent(self._bucket.at_s, count_bytes)

    @property
    def pace_bytes_per_s(self) -> float:
        """Total rate of all users of the bucket, measured over at least MEASURE_S."""
        now = self.clock()
        seconds = now - self._measured_s
        if seconds >= MEASURE_S:
            with self._lock:
                moved_bytes, self._moved_bytes = self._moved_bytes, 0
            self._pace_bytes_per_s = moved_bytes / seconds
            self._measured_s = now
        return self._pace_bytes_per_s


class RateBuckets(Struct, frozen=True):
    """The upload and the download limit of a node."""

    up: ByteRate
    down: ByteRate

    @classmethod
    def limited(
        cls,
        up_bytes_per_s: float | None,
        down_bytes_per_s: float | None,
        clock: Callable[[], float],
    ) -> RateBuckets:
        """Make both limits with these rates; None is unlimited."""
        return cls(ByteRate(up_bytes_per_s, clock), ByteRate(down_bytes_per_s, clock))

    @property
    def has_limit(self) -> bool:
        """Whether either direction is limited."""
        return self.up.limited or self.down.limited

    @property
    def pace_bytes_per_s(self) -> float:
        """Rate of the busier direction: a node that receives fast has a fast link, even while it
        sends little."""
        return max(self.up.pace_bytes_per_s, self.down.pace_bytes_per_s)


LOST_AFTER_S = 20.0
"""After this time without an answer the other machine counts as lost."""

STANDS_STILL_S = 120.0
"""How long a receiver may accept no data, for example because its disk hangs. Linux applies
TCP_USER_TIMEOUT also to a closed window, although the receiver answers probes. Lower: links to
working machines end; higher: such receivers keep upload slots longer."""

PROBE_AFTER_S, RESTING_PROBE_AFTER_S = 10, 55
"""Idle time before a keep-alive probe. On a resting link, heartbeats show that the peer lives, and
probes only keep a NAT from forgetting the data connection."""


def keep_alive(
    sock: socket.socket, user_timeout_s: float = STANDS_STILL_S, idle_s: int = PROBE_AFTER_S
) -> None:
    """Close the connection if sent data is not accepted for `user_timeout_s`, or if it is idle and
    the other machine is lost."""
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in (("TCP_KEEPIDLE", idle_s), ("TCP_KEEPINTVL", 3), ("TCP_KEEPCNT", 3)):
        if hasattr(socket, option):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
    sock.setsockopt(socket.IPPROTO_TCP, TCP_USER_TIMEOUT, int(user_timeout_s * 1000))


class CongestionControl:
    """The congestion control of one connection. A far link gets BBR, because CUBIC takes every lost
    packet for congestion: at 60 ms and 0.5 % loss it sends less than 3 Mbit/s. Where the kernel
    lacks BBR or does not allow it, the default stays."""

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock
        self._replaced: bytes | None = None
        self.is_refused = False
        """Whether the kernel has refused BBR at the last choice."""

    def choose(self, *, is_far: bool) -> None:
        """Ask for BBR, or go back to what the connection had."""
        self.is_refused = False
        with contextlib.suppress(OSError):
            present = self._sock.getsockopt(socket.IPPROTO_TCP, TCP_CONGESTION, 16).rstrip(b"\0")
            if is_far and not present.startswith(b"bbr"):
                self.is_refused = True
                self._sock.setsockopt(socket.IPPROTO_TCP, TCP_CONGESTION, b"bbr")
                self._replaced, self.is_refused = present, False
            elif not is_far and self._replaced is not None:
                self._sock.setsockopt(socket.IPPROTO_TCP, TCP_CONGESTION, self._replaced)
                self._replaced = None
