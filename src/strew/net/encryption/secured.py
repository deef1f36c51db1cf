"""TLS as a transport on top of a TCP transport. The protocol above it does not change.

asyncio's own TLS has three problems here. It closes a failed handshake without sending the alert,
so a client with an expired certificate sees a reset and no reason. It needs a connection from its
first byte, which has been read here to detect TLS. And it cannot end silently after a handshake, as
a data connection needs.

All connections of a thread share one buffer for encrypted data, because it is passed to TLS in the
same call. A BufferedProtocol gets decrypted data directly in its own buffers.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import Callable
from typing import Any, cast

from strew import clocks
from strew.errors import DeniedError, StrewError, UnavailableError
from strew.net.encryption.scratch import scratch
from strew.net.encryption.slice_cipher import Secrets
from strew.net.sockets.countdown import Countdown
from strew.net.sockets.paths import write_small
from strew.security.certificates.identity import CERTIFIED, Certified, expiry_of
from strew.security.certificates.refusals import refusal

FIRST_BYTE = 0x16
"""Content type of a handshake record (RFC 8446, section 5.1), the first byte of each TLS
connection."""

HANDSHAKE_WITHIN_S = 10.0
"""Timeout for a TLS handshake. A dial has a shorter one."""

LINGER_S = 1.0
"""How long a refused connection is still read. If it were closed with unread data, the kernel would
send a reset, which may overtake the alert."""

RECORD_BYTES_MAX = 16 << 10
"""Maximum plaintext of one record (RFC 8446, section 5.1)."""


class SecuredTransport(asyncio.Transport, asyncio.BufferedProtocol):
    """The protocol of the TCP connection, and the transport of the protocol above.

    The protocol above gets `connection_made` after the handshake. If that fails, it gets only
    `connection_lost`, with a StrewError. A peer has no identity if it shows no certificate. The
    connection of a token's certificate ends when that expires.
    """

    def __init__(
        self,
        context: ssl.SSLContext,
        protocol: asyncio.BaseProtocol,
        *,
        server_side: bool,
    ) -> None:
        super().__init__()
        self._loop = asyncio.get_running_loop()
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._ssl = context.wrap_bio(self._incoming, self._outgoing, server_side)
        self.payload_secrets: Secrets | None = None
        """Set by the handshake of the peer protocol, unless both sides take plain payload."""
        self._context = context
        self._protocol = protocol
        self._raw: asyncio.Transport | None = None
        self._certified: Certified | None = None
        self.is_open = False
        """Whether the handshake is complete."""
        self.on_open: Callable[[], None] = lambda: None
        self._timer: Countdown | asyncio.TimerHandle | None = None
        self._refused: StrewError | None = None
        """Why TLS failed."""
        self._paused = False
        self._pumping = False
        self._closing = False
        self._lost = False
        """The protocol above was told that the connection is lost."""

    # --- the TCP connection ----------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._raw = transport
        self._timer = Countdown(HANDSHAKE_WITHIN_S, self._time_out)
        self._continue_handshake()

    def get_buffer(self, sizehint: int) -> memoryview:
        return scratch.received

    def buffer_updated(self, nbytes: int) -> None:
        if self._refused is None:
            self.feed(scratch.received[:nbytes])

    def feed(self, data: bytes | memoryview) -> None:
        """Process data from the network."""
        self._incoming.write(data)
        if not self.is_open:
            self._continue_handshake()
        else:
            self._pump()

    def eof_received(self) -> None:
        """The peer closed the connection without a TLS close_notify."""

    def pause_writing(self) -> None:
        if isinstance(self._protocol, asyncio.Protocol | asyncio.BufferedProtocol):
            self._protocol.pause_writing()

    def resume_writing(self) -> None:
        if isinstance(self._protocol, asyncio.Protocol | asyncio.BufferedProtocol):
            self._protocol.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        self._closing = True
        if self._timer is not None:
            self._timer.cancel()
        if self._lost:
            return
        self._lost = True
        if not self.is_open and self._refused is None:
            self._refused = UnavailableError("peer closed the connection during its handshake")
        self._protocol.connection_lost(self._refused or exc)

    @property
    def raw(self) -> asyncio.Transport:
        """The TCP transport."""
        assert self._raw is not None
        return self._raw

    def leave(self) -> bytes:
        """End TLS silently, while reading is paused, so that `raw` can go on without it. Returns
        what has been received after the last record that was read."""
        assert self._paused
        self._closing = self._lost = True
        if self._timer is not None:
            self._timer.cancel()
        return self._incoming.read()

    # --- the handshake ---------------------------------------------------------------------------

    def _continue_handshake(self) -> None:
        try:
            self._ssl.do_handshake()
            certificate = self._ssl.getpeercert(binary_form=True)
            if certificate:
                from strew.security.certificates.parsing import certified_by_der  # slow to load

                self._certified = certified_by_der(certificate)
        except ssl.SSLWantReadError:
            write_small(self.raw, self._outgoing.read())
            return
        except ssl.SSLError as error:
            self._refuse(refusal(error, "peer") or UnavailableError(f"TLS failed: {error}"))
            return
        except DeniedError as error:
            self._refuse(error)
            return
        if self._timer is not None:
            self._timer.cancel()
        if self._certified is not None and self._certified.token:
            self._timer = self._loop.call_later(expiry_of(self._ssl) - clocks.unix_s(), self.abort)
        self.is_open = True
        self.on_open()
        write_small(self.raw, self._outgoing.read())
        self._protocol.connection_made(self)
        self._pump()

    def _time_out(self) -> None:
        self._refused = UnavailableError("peer did not finish its TLS handshake in time")
        self.abort()

    def _refuse(self, error: StrewError) -> None:
        """Send the alert, and close the connection after LINGER_S."""
        assert self._raw is not None
        self._refused = error
        self._closing = self._lost = True
        self._flush()
        with contextlib.suppress(OSError):  # the peer may have closed the connection
            self._raw.write_eof()
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_later(LINGER_S, self._raw.abort)
        self._protocol.connection_lost(error)

    # --- reading ---------------------------------------------------------------------------------

    def _pump(self) -> None:
        """Decrypt all received data, until the protocol above pauses."""
        if self._pumping or self._lost:
            return
        self._pumping = True
        try:
            while not (self._paused or self._closing):
                protocol = self._protocol
                if isinstance(protocol, asyncio.BufferedProtocol):
                    ended = not self._fill(protocol)
                else:
                    assert isinstance(protocol, asyncio.Protocol)
                    data = self._ssl.read(RECORD_BYTES_MAX)
                    ended = not data
                    if data:
                        protocol.data_received(data)
                        if not (self._incoming.pending or self._ssl.pending()):
                            break  # another read would only make an exception
                if ended:
                    self._on_close_notify(protocol)
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            self._fail(refusal(error, "peer") or UnavailableError(f"TLS failed: {error}"))
        finally:
            self._pumping = False
        if self._outgoing.pending:
            self._flush()  # TLS itself may answer, for example a key update (RFC 8446, 4.6.3)

    def _fill(self, protocol: asyncio.BufferedProtocol) -> bool:
        """Fill the protocol's buffer as far as possible; False after the end of data. Raises
        SSLWantReadError if nothing has been received."""
        buffer = protocol.get_buffer(-1)
        assert isinstance(buffer, memoryview)
        filled = 0
        wanted = len(buffer)
        try:
            while filled < wanted:
                count = cast(int, self._ssl.read(wanted - filled, buffer[filled:]))
                if not count:
                    break
                filled += count
        except ssl.SSLWantReadError:
            if not filled:
                raise
        if filled:
            protocol.buffer_updated(filled)
        return filled > 0

    def _on_close_notify(self, protocol: asyncio.Protocol | asyncio.BufferedProtocol) -> None:
        """Close the connection after the peer's close_notify. A half-closed TLS connection is not
        kept."""
        protocol.eof_received()
        self.close()

    def _fail(self, error: StrewError) -> None:
        """Abort the connection because TLS failed: the peer refused this node's certificate, or
        data was changed on the way."""
        self._refused = error
        self._flush()
        self.abort()

    # --- writing ---------------------------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not data or self._closing:
            return
        try:
            self._ssl.write(data)
        except ssl.SSLError as error:
            self._fail(refusal(error, "peer") or UnavailableError(f"TLS failed: {error}"))
            return
        self._flush()

    def _flush(self) -> None:
        if self._outgoing.pending and self._raw is not None:
            self._raw.write(self._outgoing.read())

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        assert self._raw is not None
        self._raw.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        return self._raw.get_write_buffer_size() if self._raw is not None else 0

    def get_write_buffer_limits(self) -> tuple[int, int]:
        assert self._raw is not None
        return self._raw.get_write_buffer_limits()

    def can_write_eof(self) -> bool:
        return False

    def write_eof(self) -> None:
        raise NotImplementedError("a TLS connection cannot be half-closed")

    # --- other methods of a transport ------------------------------------------------------------

    def pause_reading(self) -> None:
        if not self._paused and self._raw is not None:
            self._paused = True
            if not self._raw.is_closing():
                self._raw.pause_reading()

    def resume_reading(self) -> None:
        if self._paused:
            self._paused = False
            self._loop.call_soon(self._continue_reading)

    def _continue_reading(self) -> None:
        """Decrypt what was received before the pause. Read from the network if nothing pauses
        again."""
        try:
            self._pump()
        except Exception:
            self.abort()  # as asyncio does after an exception in data_received
            raise
        if not self._paused and self._raw is not None and not self._raw.is_closing():
            self._raw.resume_reading()

    def is_reading(self) -> bool:
        return not self._paused and not self._closing

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        if self._closing or self._raw is None:
            return
        self._closing = True
        with contextlib.suppress(ssl.SSLError):
            self._ssl.unwrap()  # sends close_notify, and does not wait for the peer's
        self._flush()
        self._raw.close()

    def abort(self) -> None:
        self._closing = True
        if self._raw is not None:
            self._raw.abort()

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol

    def get_protocol(self) -> asyncio.BaseProtocol:
        return self._protocol

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == CERTIFIED:
            return self._certified
        if name == "ssl_object":
            return self._ssl
        if name == "sslcontext":
            return self._context
        return default if self._raw is None else self._raw.get_extra_info(name, default)
