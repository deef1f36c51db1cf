"""Timeouts and size limits for one HTTP connection.

`WebConnection` is between the transport and the HTTP server's protocol. It closes the connection if

* request headers are longer than HEAD_BYTES_MAX, or incomplete after HEAD_WITHIN_S (Slowloris);
* the client does not read the response: less than UNREAD_BYTES_MIN leaves in UNREAD_WITHIN_S.

The HTTP server closes idle connections after IDLE_S. No timer is needed if headers arrive in one
piece and responses are sent at once, as usual.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

HEAD_BYTES_MAX = 16 << 10
"""Maximum size of request headers. strew's have 400 bytes, a browser's with cookies 4 to 8 KiB."""

HEAD_WITHIN_S = 10.0
"""Timeout for receiving complete request headers. Lower: requests on a bad mobile connection fail;
higher: slow clients keep their connections longer."""

IDLE_S = 60.0
"""Timeout of an idle connection. Lower: clients reconnect more often; higher: dead or hostile
clients keep their connections longer."""

UNREAD_WITHIN_S = 5.0
UNREAD_BYTES_MIN = 64 << 10
"""Minimum progress of a response, as for chunks. Lower: a client that reads slowly keeps a
connection and its memory; higher: clients on slow links are cut off. The first hundreds of
kilobytes fit into the kernel's buffer and do not count."""

LINGER_S = 1.0
"""How long a refused connection is still read. See `_refuse`."""

_END: Final = b"\r\n\r\n"

_REFUSAL: Final = (
    b"HTTP/1.1 %s\r\nContent-Type: application/problem+json\r\nContent-Length: %d\r\n"
    b"Connection: close\r\n\r\n%s"
)
_PROBLEM: Final = (
    b'{"type":"urn:strew:protocol","title":"%s","status":%d,"detail":"%s","code":"protocol",'
    b'"hint":"send smaller headers, in one piece"}'
)


class WebConnection(asyncio.Protocol):
    """One HTTP connection. The HTTP server must call `begun` and `answered` for each request."""

    def __init__(
        self, server: asyncio.Protocol, occupy: Callable[[asyncio.Transport, bool], None]
    ) -> None:
        """`occupy` is called with True when a request begins on the transport, and with False after
        its response."""
        self._server = server
        self._occupy = occupy
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._head_bytes = 0
        self._tail = b""
        """Last bytes of incomplete headers, which may be the beginning of their end."""
        self._in_request = False
        self._refused = False
        self._head_timer: asyncio.TimerHandle | None = None
        self._unread_timer: asyncio.TimerHandle | None = None
        self._unread_bytes = 0
        self.on_reset: Callable[[], None] | None = None
        """Set by a handler after its response, and called if the connection fails before the next
        request. A client that closes it with unread bytes resets it (RFC 9293, section 3.6.1)."""

    # --- requests --------------------------------------------------------------------------------

    def begun(self) -> None:
        """Note that a request's headers were read. Its body may follow."""
        self._in_request = True
        self.on_reset = None
        self._stop_head_timer()
        if self._transport is not None:
            self._occupy(self._transport, True)

    def answered(self, *, last: bool = False) -> None:
        """Note that a response was sent, and the next bytes are headers. After the `last` response
        they are the rest of an unread body, which the HTTP server discards."""
        if last:
            return
        self._in_request = False
        self._head_bytes = 0
        self._tail = b""
        if self._transport is not None:
            self._occupy(self._transport, False)

    # --- events of the transport -----------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        # so that pause_writing is called as soon as anything is unsent
        transport.set_write_buffer_limits(high=0)
        self._server.connection_made(transport)

    def data_received(self, data: bytes) -> None:
        if self._refused or (not self._in_request and not self._check_head(data)):
            return
        self._server.data_received(data)

    def eof_received(self) -> bool | None:
        return self._server.eof_received()

    def pause_writing(self) -> None:
        self._server.pause_writing()
        self._watch_unread()

    def resume_writing(self) -> None:
        if self._unread_timer is not None:
            self._unread_timer.cancel()
            self._unread_timer = None
        self._server.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        self._stop_head_timer()
        if self._unread_timer is not None:
            self._unread_timer.cancel()
        if exc is not None and self.on_reset is not None:
            self.on_reset()
        self._server.connection_lost(exc)

    # --- request headers -------------------------------------------------------------------------

    def _check_head(self, data: bytes) -> bool:
        """Check a part of the headers; False if the request was refused."""
        seen = self._tail + data
        if self._head_bytes == 0:
            seen = seen.lstrip(b"\r\n")  # allowed before a request (RFC 9112, section 2.2)
        end = seen.find(_END)
        self._head_bytes += len(seen) - len(self._tail) if end < 0 else end - len(self._tail)
        if self._head_bytes > HEAD_BYTES_MAX:
            self._refuse(
                b"431 Request Header Fields Too Large",
                b"the request headers are larger than 16 KiB",
            )
            return False
        if end >= 0:
            self._in_request = True
            self._tail = b""
            self._stop_head_timer()
        else:
            self._tail = seen[-(len(_END) - 1) :]
            if self._head_timer is None:
                self._head_timer = self._loop.call_later(HEAD_WITHIN_S, self._time_out)
        return True

    def _time_out(self) -> None:
        self._refuse(b"408 Request Timeout", b"the request headers were not complete after 10 s")

    def _refuse(self, status: bytes, detail: bytes) -> None:
        """Send an error and close the connection after LINGER_S. Unread data would make the kernel
        reset it at once, and the client could lose the response (RFC 9112, section 9.6)."""
        self._stop_head_timer()
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        self._refused = True
        body = _PROBLEM % (status[4:], int(status[:3]), detail)
        transport.write(_REFUSAL % (status, len(body), body))
        if transport.can_write_eof():
            transport.write_eof()
        self._loop.call_later(LINGER_S, transport.abort)

    def _stop_head_timer(self) -> None:
        if self._head_timer is not None:
            self._head_timer.cancel()
            self._head_timer = None

    # --- responses -------------------------------------------------------------------------------

    def _watch_unread(self) -> None:
        assert self._transport is not None
        self._unread_bytes = self._transport.get_write_buffer_size()
        self._unread_timer = self._loop.call_later(UNREAD_WITHIN_S, self._check_unread)

    def _check_unread(self) -> None:
        assert self._transport is not None
        left_bytes = self._transport.get_write_buffer_size()
        if self._unread_bytes - left_bytes < UNREAD_BYTES_MIN:
            self._unread_timer = None
            self._transport.abort()
        else:
            self._watch_unread()
