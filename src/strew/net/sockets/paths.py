"""Detection of paths that lose large packets (path MTU black holes, for example behind a tunnel).

On such a path connections open and small messages arrive, but full-size packets do not. Control and
HTTP connections use small segments from the start (TCP_MAXSEG, which applies to both sides). For
chunks this would be slower, so data connections start with large segments. If these are
retransmitted repeatedly while the control connection still works, the link is replaced by one with
small segments. A route can change at any time, so this is checked for as long as a link lives.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import math
import socket
import struct
import weakref
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from strew.limits.bounded import BoundedMap
from strew.protocol.addresses import is_dialable, is_loopback, is_same_machine, parse_ip

SEGMENT_BYTES = 1220
"""Fits into 1280 bytes, the minimum MTU of IPv6."""

RETRIES_MIN = 3
"""Retransmissions of one segment that are not accidental loss any more: 1.5 s on a fast path."""

RETRIED_MS = 1300
"""A little less than RETRIES_MIN retransmissions take. An older answer on the control connection
may be from before a firewall began to drop everything."""

PASSED_BYTES = 8 << 10
"""After this many acknowledged bytes large packets evidently have arrived."""

WITNESSED_RETRIES = 2
"""On a path that has carried large packets, this many more retransmissions must take place while
the control connection answers. Lower: the end of an outage looks like a narrow path, because the
data connection still waits for its next retransmission."""

ANSWERING_MS = 2000
"""A control connection that is probed each second works if its last answer is not older."""

QUEUE_MIN_S, QUEUES, QUEUED_MAX_S = 0.25, 16, 40.0
"""Where packets wait in queues for `QUEUE_MIN_S` or longer, a stall must last `QUEUES` times as
long, up to `QUEUED_MAX_S`. Lower: links are replaced just when the network is fullest."""

REMEMBERED_S = 3600.0
"""How long new connections to such a host use small segments. Lower: each new link first stalls for
seconds; higher: a repaired path stays 2 % slower."""

HOSTS_MAX = 4096

PROBES = 4
"""Connections that measure a round trip. One alone may wait for ARP, or for Wi-Fi."""

PROBE_S = 2.0
"""Timeout of a connection that measures a round trip. It allows for one lost SYN."""

ROUTE_LOOKUPS = 64
"""Lookups that must all miss the address of a connection. A route with several next hops (ECMP) may
give another address each time."""

_TCP_INFO = struct.Struct("=2xB49xII60xQ")
"""From TCP_INFO (linux/tcp.h): tcpi_retransmits, tcpi_last_data_recv and tcpi_last_ack_recv in
ms, tcpi_bytes_acked."""

_MIN_RTT = struct.Struct("=148xI")
"""From TCP_INFO: tcpi_min_rtt in us, with all bits set before the first sample."""


def _counter(sock: socket.socket, field: struct.Struct) -> int:
    """One field of TCP_INFO; 0 if the connection is closed or the kernel lacks the field."""
    try:
        info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, field.size)
    except OSError:
        return 0
    value: int = field.unpack(info)[0] if len(info) == field.size else 0
    return value


def min_rtt_s(sock: socket.socket) -> float:
    """The shortest round trip that the kernel has measured, which a busy process does not lengthen.
    0 if there is none: for a closed connection, and on Linux before 4.6."""
    rtt_us = _counter(sock, _MIN_RTT)
    return 0.0 if rtt_us == 0xFFFF_FFFF else 1e-6 * rtt_us


_DELIVERY_RATE = struct.Struct("=160xQ")
"""From TCP_INFO: tcpi_delivery_rate in bytes/s."""


def delivery_rate(sock: socket.socket) -> int:
    """The rate at which the last data was acknowledged, in bytes/s. 0 if there is none: for a
    closed connection, and on Linux before 4.9."""
    return _counter(sock, _DELIVERY_RATE)


class SendStatistics(NamedTuple):
    """TCP statistics of the sending side of a connection."""

    retries: int
    """Consecutive retransmissions of the oldest segment."""
    answered_ms: int
    """Time since the last data or acknowledgement came."""
    acked_bytes: int


def sent_on(sock: socket.socket) -> SendStatistics | None:
    """The kernel's statistics; None for a closed connection, and on Linux before 4.1."""
    try:
        info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    except OSError:
        return None
    if len(info) != _TCP_INFO.size:
        return None
    retries, data_ms, ack_ms, acked_bytes = _TCP_INFO.unpack(info)
    return SendStatistics(retries, min(data_ms, ack_ms), acked_bytes)


def loses_large(control: SendStatistics, data: SendStatistics) -> bool:
    """Whether the path has lost chunks from the start, but not messages."""
    return (
        data.retries >= RETRIES_MIN
        and data.acked_bytes < PASSED_BYTES
        and control.answered_ms < min(data.answered_ms, RETRIED_MS)
    )


def outlasts_queue(stalled_s: float, queue_s: float) -> bool:
    """Whether a stall is too long to be explained by a queue of this length."""
    return queue_s < QUEUE_MIN_S or stalled_s >= min(QUEUES * queue_s, QUEUED_MAX_S)


class Stall:
    """A time in which a data connection retransmits one segment."""

    def __init__(self, data: SendStatistics) -> None:
        self._since = data
        """The data connection when the control connection began to answer without a pause."""
        self._is_answered = False
        self.seconds = 0.0
        """The calls of `is_narrow` since a byte was last acknowledged."""

    def is_narrow(self, control: SendStatistics, data: SendStatistics) -> bool:
        """Whether the size of the packets is the cause. To be called each second."""
        self.seconds = self.seconds + 1.0 if data.acked_bytes == self._since.acked_bytes else 0.0
        if not self._is_answered or data.acked_bytes != self._since.acked_bytes:
            self._since = data
        self._is_answered = control.answered_ms <= ANSWERING_MS
        enough = max(self._since.retries + WITNESSED_RETRIES, RETRIES_MIN + 1)
        return loses_large(control, data) or (self._is_answered and data.retries >= enough)


def sends_small(sock: socket.socket) -> bool:
    """Whether an open connection has small segments."""
    return sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= SEGMENT_BYTES


def send_small(sock: socket.socket, host: str) -> None:
    """Make both sides of a connection to `host` send small segments. Must be called before
    connecting. Loopback is left alone."""
    if not is_loopback(host):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT_BYTES)


def write_small(transport: asyncio.Transport, data: bytes) -> None:
    """Send data in small segments over an idle connection that may have large ones. A handshake
    with certificates must pass a narrow path, because only a complete link detects one."""
    for start in range(0, len(data), SEGMENT_BYTES):
        if start and (sock := transport.get_extra_info("socket")) is not None:
            with contextlib.suppress(OSError):  # this sends what the kernel has held back
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        transport.write(data[start : start + SEGMENT_BYTES])


class Paths:
    """Hosts that large packets do not reach."""

    def __init__(self) -> None:
        self._until_s: BoundedMap[str, float] = BoundedMap(HOSTS_MAX)

    def note(self, host: str, now: float) -> None:
        """Remember that large packets to this host are lost."""
        self._until_s[host] = now + REMEMBERED_S

    def are_narrow(self, host: str, now: float) -> bool:
        """Whether connections to this host must use small segments."""
        return self._until_s.get(host, 0.0) > now

    def socket_for(self, entry: tuple[Any, ...], now: float) -> socket.socket:
        """A socket for a data connection; takes the same argument as `small_socket`."""
        if self.are_narrow(str(entry[4][0]), now):
            return small_socket(entry)
        return socket.socket(*entry[:3])


_small_sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()
"""Open sockets made by `small_socket`."""


def small_socket(entry: tuple[int, int, int, str, tuple[Any, ...]]) -> socket.socket:
    """A socket with small segments for an entry of getaddrinfo(3). aiohttp's connector takes this
    function as its `socket_factory`."""
    family, kind, protocol, _, address = entry
    sock = socket.socket(family, kind, protocol)
    send_small(sock, str(address[0]))
    _small_sockets.add(sock)
    return sock


def has_our_address(connected: socket.socket) -> bool:
    """Whether this machine still has the local address of a connection."""
    try:
        host, _, *scope = connected.getsockname()
        with socket.socket(connected.family, socket.SOCK_DGRAM) as probe:
            probe.bind((host, 0, *scope))
    except OSError as error:
        return error.errno != errno.EADDRNOTAVAIL
    return True


def _source_towards(family: int, address: tuple[Any, ...]) -> str:
    """The local address that a new connection would have; nothing is sent. Raises OSError."""
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.connect(address)
        return str(probe.getsockname()[0])


def is_off_route(connected: socket.socket) -> bool:
    """Whether a new connection to the same peer would have another local address. False if there is
    no route, or the connection is closed."""
    try:
        host, peer = connected.getsockname()[0], connected.getpeername()
        return all(_source_towards(connected.family, peer) != host for _ in range(ROUTE_LOOKUPS))
    except OSError:
        return False


def is_own_address(host: str) -> bool:
    """Whether an IP address is one of this machine, by the route to it; nothing is sent. Binding to
    it would prove nothing: with `ip_nonlocal_bind`, as on load balancers, that always succeeds."""
    if not is_dialable(host):
        return False
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return is_same_machine(host, _source_towards(family, (host, 9)))
    except OSError:
        return False


def close_stale_sockets(spared: Iterable[socket.socket] = ()) -> None:
    """Shut down connections of `small_socket` whose local address this machine no longer has or
    no longer prefers, so that callers retry over the present route."""
    skipped = {-1, *(sock.fileno() for sock in spared)}
    for sock in list(_small_sockets):
        if sock.fileno() not in skipped and (not has_our_address(sock) or is_off_route(sock)):
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)


async def connected(
    host: str, port: int, socket_for: Callable[[tuple[Any, ...]], socket.socket]
) -> socket.socket:
    """Connect to the first address of `host` that accepts. Raises OSError."""
    loop = asyncio.get_running_loop()
    if parse_ip(host) is not None:  # no DNS lookup, so no thread is needed
        entries = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    else:
        entries = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    last_error: OSError | None = None
    for entry in entries:
        sock = socket_for(entry)
        try:
            sock.setblocking(False)
            await loop.sock_connect(sock, entry[4])
        except OSError as error:
            sock.close()
            last_error = error
        except BaseException:
            sock.close()
            raise
        else:
            return sock
    raise last_error or OSError(f"no address found for {host}")


async def probed_rtt_s(host: str, port: int, short_s: float) -> float:
    """The shortest round trip of a few new connections, which carry nothing. One of at most
    `short_s` is enough. It is infinite if there is no answer, or if the kernel tells none."""
    rtt_s = math.inf
    with contextlib.suppress(OSError):
        for _ in range(PROBES):
            async with asyncio.timeout(PROBE_S):
                with await connected(host, port, small_socket) as sock:
                    rtt_s = min(rtt_s, min_rtt_s(sock) or math.inf)
            if rtt_s <= short_s:
                break
    return rtt_s
