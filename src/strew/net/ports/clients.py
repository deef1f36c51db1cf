"""Limits for the number of client connections at a port, in total and for each address.

Client connections are all that are not links to peers: HTTP, and peers that have not finished their
handshake. So a flood of them cannot displace peers, whose number the node limits itself, and a
large fleet does not use up the connections for HTTP. When the limit is reached, a new connection
replaces the one that has been idle for longest.
"""

from __future__ import annotations

import asyncio

from strew.protocol.addresses import is_loopback

CLIENTS_MAX = 512
"""Maximum number of client connections. Lower: bursts of requests are refused; higher: a flood
takes more descriptors and memory."""

CLIENTS_TRACKER_MAX = 65_536
"""The maximum of a tracker: each of 20,000 nodes has an event stream and sends announces."""

CLIENTS_PER_HOST_MAX = 16
"""The maximum for one address. Lower: aria2 with 16 connections is refused; higher: fewer addresses
are enough to fill the port. It does not apply to loopback, where hundreds of nodes on one machine
may connect, nor to trackers, as a whole site may be behind one address."""

SWEEP_MIN = 64
"""Closed connections are removed when the number of connections has doubled, and not below this."""


class ClientConnections:
    """Counts the client connections of one port. Without `per_host_max` an address may have any
    number."""

    def __init__(self, total_max: int = CLIENTS_MAX, per_host_max: int | None = None) -> None:
        self._max = total_max
        self._per_host_max = per_host_max
        self._hosts: dict[asyncio.Transport, str] = {}
        self._idle: dict[asyncio.Transport, str] = {}
        """Connections without a request in progress, longest idle first."""
        self._sweep_at = 0
        self._count_by_host: dict[str, int] = {}

    def __len__(self) -> int:
        return sum(not transport.is_closing() for transport in self._hosts)

    def admit(self, transport: asyncio.Transport) -> bool:
        """Add an accepted connection; False if a limit is reached and no connection is idle."""
        host = str((transport.get_extra_info("peername") or ("",))[0])
        if self._is_host_full(host):
            self._sweep()
        if len(self._hosts) >= self._sweep_at:
            # a sweep of 65,536 connections takes long: during a flood, replace an idle one instead
            is_costly = len(self._hosts) >= self._max > CLIENTS_MAX
            if not (is_costly and self.close_idlest()):
                self._sweep()
        is_host_full = self._is_host_full(host) and not self.close_idlest(host)
        if is_host_full or (len(self._hosts) >= self._max and not self.close_idlest()):
            return False
        self._hosts[transport] = self._idle[transport] = host
        self._count_by_host[host] = self._count_by_host.get(host, 0) + 1
        return True

    def _is_host_full(self, host: str) -> bool:
        limit = self._per_host_max
        return (
            limit is not None
            and self._count_by_host.get(host, 0) >= limit
            and not is_loopback(host)
        )

    def close_idlest(self, host: str | None = None) -> bool:
        """Close the connection that has been idle for longest, of one address or of all. False if
        none is idle."""
        candidates = (t for t, idle_host in self._idle.items() if host is None or idle_host == host)
        transport = next(candidates, None)
        if transport is None:
            return False
        self.remove(transport)
        transport.abort()
        return True

    def request_started(self, transport: asyncio.Transport) -> None:
        """Mark a connection as busy, so that it cannot be replaced."""
        self._idle.pop(transport, None)

    def request_finished(self, transport: asyncio.Transport) -> None:
        """Mark a connection as idle again."""
        host = self._hosts.get(transport)
        if host is not None:
            self._idle[transport] = host

    def remove(self, transport: asyncio.Transport) -> None:
        """Stop counting a connection, which is closed or belongs to a link now."""
        self._idle.pop(transport, None)
        host = self._hosts.pop(transport, None)
        if host is None:
            return
        left = self._count_by_host[host] - 1
        if left:
            self._count_by_host[host] = left
        else:
            del self._count_by_host[host]

    def clear(self) -> None:
        """Close all client connections."""
        for transport in self._hosts:
            transport.abort()
        self._hosts.clear()
        self._idle.clear()
        self._count_by_host.clear()

    def _sweep(self) -> None:
        """Remove closed connections."""
        for transport in [t for t in self._hosts if t.is_closing()]:
            self.remove(transport)
        self._sweep_at = min(max(2 * len(self._hosts), SWEEP_MIN), self._max)
