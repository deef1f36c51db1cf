"""What the kernel tells of the queues and the lost packets on the path of a connection."""

from __future__ import annotations

import fcntl
import socket
import struct
import termios

from strew.net.sockets.linux import TCP_CONGESTION

QUEUED_RATIO = 1.5
"""A round trip above this multiple of the shortest shows a queue, so the link is full."""

SLOW_BYTES_PER_S = 8 << 20
"""A faster connection does not count as slowed down."""

_SENDING = struct.Struct("=16xI48xI8xI16xI40xII")
"""From TCP_INFO (linux/tcp.h): tcpi_snd_mss, tcpi_rtt in us, tcpi_snd_cwnd, tcpi_total_retrans,
tcpi_notsent_bytes and tcpi_min_rtt in us."""

RECENT_MS = 500
"""An older measurement does not tell the present round trip."""

_ROUND_TRIP = struct.Struct("=44xI20xII")
"""From TCP_INFO: tcpi_last_data_sent in ms, and tcpi_rtt and tcpi_rttvar in us."""


def _option(sock: socket.socket, option: int, size_bytes: int) -> bytes:
    """A TCP option, with zeros for what the kernel lacks, and for a closed connection."""
    try:
        return sock.getsockopt(socket.IPPROTO_TCP, option, size_bytes).ljust(size_bytes, b"\0")
    except OSError:
        return bytes(size_bytes)


def packets_rtt_s(sock: socket.socket) -> float:
    """About the longest round trip of the last packets, which a busy process does not lengthen. It
    is 0 if none was sent lately."""
    idle_ms, rtt_us, deviation_us = _ROUND_TRIP.unpack(
        _option(sock, socket.TCP_INFO, _ROUND_TRIP.size)
    )
    return 1e-6 * (rtt_us + deviation_us) if idle_ms < RECENT_MS else 0.0


def unacknowledged_bytes(sock: socket.socket) -> int:
    """The bytes that the kernel has taken and not delivered; 0 for a closed connection."""
    try:
        count: int = struct.unpack("=i", fcntl.ioctl(sock, termios.TIOCOUTQ, bytes(4)))[0]
    except (OSError, ValueError):
        return 0
    return count


def is_slowed_by_loss(sock: socket.socket) -> bool:
    """Whether a connection without BBR has lost packets, and now holds data back although its path
    has no queue."""
    info = _SENDING.unpack(_option(sock, socket.TCP_INFO, _SENDING.size))
    segment_bytes, rtt_us, window, retransmitted, unsent_bytes, min_rtt_us = info
    return bool(
        retransmitted
        and unsent_bytes
        and rtt_us < QUEUED_RATIO * min_rtt_us
        and window * segment_bytes < SLOW_BYTES_PER_S * 1e-6 * rtt_us
        and not _option(sock, TCP_CONGESTION, 16).startswith(b"bbr")
    )
