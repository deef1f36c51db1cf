"""Accepts incoming connections, also when file descriptors run out.

asyncio's accept loop logs a traceback for each connection without a descriptor, hundreds a second.
This one logs a line a minute. When few descriptors are left, a new connection replaces an idle one
(strew.net.ports.clients). If none is idle, only connected peers and this machine (for health
checks) are accepted. The last descriptors are reserved for files and outgoing connections.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import resource
import socket
import sys
from collections.abc import Callable
from functools import partial

from strew.logs import Logger
from strew.protocol.addresses import is_loopback
from strew.tasks import Tasks

TURN_MAX = 64
"""Connections accepted in one iteration of the event loop."""

RETRY_S = 0.5
"""Pause after running out of descriptors."""

SPARE_RATIO, SPARE_MAX = 4, 64
"""Descriptors reserved for connected peers: a quarter of all, at most 64. Half of these are never
used for incoming connections. Lower: files cannot be opened while many connect; higher: fewer can
connect."""

LOG_INTERVAL_S = 60.0
"""Minimum time between two log lines."""

_OUT_OF_RESOURCES = frozenset((errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM))

_log = Logger(__name__)


class Acceptor:
    """Accepts connections on listening sockets, which it owns. `factory` makes the protocol of
    each.

    `is_peer` tells whether an address is that of a connected peer. `close_idlest` closes an idle
    connection, if there is one. `tasks` owns the tasks that give new connections their transport.
    """

    def __init__(
        self,
        sockets: list[socket.socket],
        factory: Callable[[], asyncio.Protocol],
        is_peer: Callable[[str], bool],
        close_idlest: Callable[[], bool],
        tasks: Tasks,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self.sockets = sockets
        self._factory = factory
        self._is_peer = is_peer
        self._close_idlest = close_idlest
        self._tasks = tasks
        self._timer: asyncio.TimerHandle | None = None
        self._logged_s: float | None = None
        self._refused = 0
        self._resume()

    def _resume(self) -> None:
        self._timer = None
        for sock in self.sockets:
            self._loop.add_reader(sock, self._accept, sock)

    def _pause(self) -> None:
        for sock in self.sockets:
            self._loop.remove_reader(sock)
        if self._timer is None:
            self._timer = self._loop.call_later(RETRY_S, self._resume)

    def _accept(self, listening: socket.socket) -> None:
        limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        spare = min(limit // SPARE_RATIO, SPARE_MAX)
        for accepted in range(TURN_MAX):
            try:
                left = _left_of(limit, listening)
                few_left = left <= spare
                # its descriptor is free in the next iteration: closing a transport takes a moment
                if few_left and (accepted or self._close_idlest()):
                    return
                if left <= spare // 2:
                    raise OSError(
                        errno.EMFILE, "the remaining file descriptors are reserved for files"
                    )
                sock, address = listening.accept()
            except BlockingIOError:
                return
            except ConnectionAbortedError:
                continue
            except OSError as error:
                self._pause()
                if error.errno in _OUT_OF_RESOURCES:
                    self._log_shortage(str(error.strerror), limit)
                return
            host = str(address[0])
            if few_left and not (is_loopback(host) or self._is_peer(host)):
                sock.close()
                self._refused += 1
                self._log_shortage("few file descriptors left", limit)
                continue
            sock.setblocking(False)
            connecting = self._tasks.start(self._connect(sock))
            connecting.add_done_callback(partial(_close_if_cancelled, sock))

    async def _connect(self, sock: socket.socket) -> None:
        try:
            await self._loop.connect_accepted_socket(self._factory, sock)
        except OSError:  # the client has closed it already
            sock.close()

    def _log_shortage(self, reason: str, limit: int) -> None:
        now = self._loop.time()
        if self._logged_s is not None and now < self._logged_s + LOG_INTERVAL_S:
            return
        self._logged_s = now
        _log.warning(
            "connections delayed or refused: raise the limit of open files "
            "(LimitNOFILE=, ulimit -n)",
            reason=reason,
            limit=limit,
            refused=self._refused,
        )

    def close(self) -> None:
        """Stop listening."""
        if self._timer is not None:
            self._timer.cancel()
        for sock in self.sockets:
            self._loop.remove_reader(sock)
            sock.close()
        self.sockets = []


def _close_if_cancelled(sock: socket.socket, connecting: asyncio.Task[None]) -> None:
    if connecting.cancelled():
        sock.close()


def _left_of(limit: int, listening: socket.socket) -> int:
    """Upper bound of the free descriptors: a new descriptor gets the lowest free number.
    Raises OSError."""
    lowest = os.dup(listening.fileno())
    os.close(lowest)
    return limit - lowest if limit > 0 else sys.maxsize


def raise_descriptor_limit() -> None:
    """Take as many descriptors as the machine allows: each peer needs two, each node of a tracker
    one or two. Where that is refused the limits of connections hold instead."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
