"""Sends chunks on a TLS connection: payload is read, encrypted and sent in large pieces.

sendfile(2) cannot encrypt without kTLS, which many kernels lack and which Python supports from 3.12
on. asyncio's fallback reads and writes 16 KiB at a time, which reaches only 0.1 GB/s. So payload is
encrypted in pieces of 256 KiB, 16 records at a time, and this module writes the result to the
socket itself: the sender must know exactly how much is unsent.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections import deque
from collections.abc import Callable

from strew.net.limits import Buckets
from strew.net.secured import SecuredTransport
from strew.net.sending import ChunkSender
from strew.protocol.codec import CHUNK_HEADER_BYTES, ChunkHeader

WRITE_BYTES = 256 << 10
"""Payload encrypted at once. Lower: more calls per byte; higher: longer iterations of the event
loop, and more memory for each sending connection."""


class SecuredChunkSender(ChunkSender):
    """A ChunkSender for a link with TLS."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        transport: SecuredTransport,
        buckets: Buckets,
        sent: Callable[[ChunkHeader, bool], None],
        lost: Callable[[str], None],
    ) -> None:
        super().__init__(loop, transport.get_extra_info("socket"), buckets, sent, lost)
        self._transport = transport
        self._encrypted: deque[memoryview] = deque()
        """Encrypted data that the socket has not taken yet."""
        self._plain = bytearray()
        transport.divert(lambda data: self._encrypted.append(memoryview(data)))

    def _has_left(self) -> bool:
        self._flush()
        return super()._has_left()

    def _want_writable(self, wants: bool) -> None:
        if not (wants or self._closed):
            try:
                self._flush()
            except BlockingIOError:
                wants = True
        super()._want_writable(wants)

    def _move(self, header: ChunkHeader, fd: int, offset: int, wanted: int) -> int:
        self._flush()
        if not self._plain:
            self._plain = bytearray(CHUNK_HEADER_BYTES + WRITE_BYTES)
        view = memoryview(self._plain)
        head_bytes = len(self._pending)
        view[:head_bytes] = self._pending
        end = head_bytes + min(wanted, WRITE_BYTES)
        try:
            count = os.preadv(fd, (view[head_bytes:end],), offset)
        except OSError:
            count = 0
        data = view[: head_bytes + count]
        self._pending = b""
        if data:
            self._transport.write(data)
        else:
            self._break_off(header)
        with contextlib.suppress(BlockingIOError):  # the next call meets it again
            self._flush()
        return count

    def _send_bytes(self, data: bytes) -> int:
        self._flush()
        self._transport.write(data[:WRITE_BYTES])
        return min(len(data), WRITE_BYTES)

    def _flush(self) -> None:
        """Write encrypted data to the socket. Raises BlockingIOError if it does not take all."""
        while self._encrypted:
            data = self._encrypted[0]
            count = self.socket.send(data)
            if count == len(data):
                self._encrypted.popleft()
            else:
                self._encrypted[0] = data[count:]
