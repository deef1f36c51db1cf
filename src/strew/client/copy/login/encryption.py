"""TLS inside a login that is not known to be encrypted, as that of srun.

Each process that says `ready` on a host gets the byte START, and then is the client of a TLS
connection with the sender. All that it reads and says from then on is inside. Its records travel as
events `tls`, because srun passes on only whole lines. The sender's records are sent as they are, or
in lines of base64 if the host reads from a terminal.

The two ends share no secret but through the login, so neither can verify the other. TLS keeps out
those who read the network. Whoever can write into a login can run commands on its host anyway.
"""

from __future__ import annotations

import binascii
import io
import os
import select
import sys
import threading
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import ssl

START: Final = b"!"
"""No order begins with it."""

_READ_BYTES: Final = 256 << 10

_EVENT_BYTES: Final = 48 << 10


class Connection:
    """One end of a TLS connection, without its transport."""

    def __init__(self, context: ssl.SSLContext, *, is_server: bool) -> None:
        import ssl  # a copy through ssh does without it

        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=is_server)
        self._wants_more = ssl.SSLWantReadError
        self._early: list[bytes] | None = []
        """What waits for the end of the handshake; None after it."""

    def decrypt(self, records: bytes) -> bytes:
        """The data that these bytes complete. Raises OSError if they are damaged."""
        self._incoming.write(records)
        pieces = []
        try:
            if self._early is not None:
                self._tls.do_handshake()
                early, self._early = self._early, None
                self.encrypt(b"".join(early))
            while piece := self._tls.read(_READ_BYTES):
                pieces.append(piece)
        except self._wants_more:
            pass
        return b"".join(pieces)

    def encrypt(self, data: bytes) -> None:
        """Add data to `records`, as soon as the handshake is over."""
        if self._early is not None:
            self._early.append(data)
        elif data:
            self._tls.write(data)

    def records(self) -> bytes:
        """Take the bytes that are to be sent."""
        return self._outgoing.read()


class HostStreams:
    """Standard input and output of a host's process, in clear or inside TLS as the sender chooses.
    Any thread may write."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._has_input = self._is_text = self._is_damaged = False
        self._connection: Connection | None = None
        self._line = b""
        self._unread = memoryview(b"")

    def read(self, bytes_max: int) -> bytes:
        """Read some bytes, and in clear none beyond them. Raises EOFError at the end."""
        while not self._unread:
            if not (data := os.read(0, _READ_BYTES if self._connection else bytes_max)):
                raise EOFError
            data = self.decode(data)
            if 0 < len(data) <= bytes_max:
                return data
            self._unread = memoryview(data)
        piece, self._unread = self._unread[:bytes_max], self._unread[bytes_max:]
        return bytes(piece)

    def decode(self, data: bytes) -> bytes:
        """The input that these bytes of standard input carry. Raises EOFError if they are damaged,
        of which TLS tells the sender."""
        is_first, self._has_input = not self._has_input, True
        if self._connection is None and not (is_first and data == START):
            return data
        with self._lock:
            if self._connection is None:
                self._connection, self._is_text, data = _as_client(), os.isatty(0), b""
                self._replaced = sys.stdout  # if it were collected, it could close the descriptor
                sys.stdout = io.TextIOWrapper(io.BufferedWriter(_Output(self)), "utf-8")
            try:
                if self._is_text:
                    *lines, self._line = (self._line + data).split(b"\n")
                    data = b"".join(map(binascii.a2b_base64, lines))
                return self._connection.decrypt(data)
            except (OSError, ValueError):
                self._is_damaged = True
                raise EOFError from None
            finally:
                self._send(self._connection.records())

    def write(self, data: bytes) -> None:
        """Raises BrokenPipeError once the sender has gone."""
        with self._lock:
            if self._connection is None:
                _write(data)
            elif not self._is_damaged:
                self._connection.encrypt(data)
                self._send(self._connection.records())

    def _send(self, records: bytes) -> None:
        form = b'{"type":"tls","data":"%s","reads_text":%d}\n'
        for start in range(0, len(records), _EVENT_BYTES):
            text = binascii.b2a_base64(records[start : start + _EVENT_BYTES], newline=False)
            _write(form % (text, self._is_text))


STREAMS: Final = HostStreams()
"""Those of this process. The connection goes on if it starts a node."""


class _Output(io.RawIOBase):
    """Takes the place of standard output, to which a node writes its events."""

    name = "<stdout>"

    def __init__(self, streams: HostStreams) -> None:
        self._streams = streams

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return 1

    def write(self, data: bytes) -> int:  # type: ignore[override]
        self._streams.write(bytes(data))
        return len(data)


def _as_client() -> Connection:
    import ssl

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # see the top of this file
    return Connection(context, is_server=False)


def _write(data: bytes) -> None:
    while data:
        try:
            data = data[os.write(1, data) :]
        except BlockingIOError:  # a terminal or a socket shares its mode with standard input
            select.select([], [1], [])
