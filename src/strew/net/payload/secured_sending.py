"""Sends chunks on an encrypted connection: payload is read, encrypted and sent in large pieces.

sendfile(2) cannot encrypt without kTLS, which many kernels lack and which Python supports from 3.12
on. asyncio's fallback reads and writes 16 KiB at a time, which reaches only 0.1 GB/s. So payload is
encrypted in pieces of 256 KiB, and this module writes the result to the socket itself: the sender
must know exactly how much is unsent.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections import deque
from collections.abc import Callable

from strew.net.encryption.scratch import PIECE_BYTES, scratch
from strew.net.encryption.slice_cipher import SliceEncryptor
from strew.net.payload.sending import ChunkSender
from strew.net.sockets.limits import RateBuckets
from strew.protocol.codec import CHUNK_HEADER_BYTES, SLICE_BYTES_MAX, ChunkHeader, pack_chunk_header
from strew.protocol.messages import Role


class SecuredChunkSender(ChunkSender):
    """A ChunkSender that encrypts its frames."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        sock: socket.socket,
        buckets: RateBuckets,
        sent: Callable[[ChunkHeader, bool], None],
        lost: Callable[[str], None],
        cipher: SliceEncryptor,
    ) -> None:
        super().__init__(loop, sock, buckets, sent, lost)
        self._cipher = cipher
        self._encrypted: deque[memoryview] = deque()
        """Encrypted data that the socket has not taken yet."""
        self._taken: memoryview | None = None
        """The buffer that holds it."""

    def may_send_at_once(self, header: ChunkHeader, *, on_own_loop: bool) -> bool:
        """Whether a sender with nothing to do may take a chunk or run in one slice, past the queue
        and the limits. Any thread may ask."""
        rate, background = self._rates
        if rate or (background and header.swarm in self._queue.background):
            return False
        if header.total > self.slice_bytes_max or (on_own_loop and (self._pumping or self._timer)):
            return False
        bucket = self._bucket
        return not bucket.limited or (header.total <= bucket.quantum_bytes and not bucket.wait_s())

    def send_at_once(self, header: ChunkHeader, data: memoryview, batches: bytes) -> None:
        """Send from memory what `may_send_at_once` has allowed, after its frame of batches."""
        if self._has_failed:
            return
        self._prepare_for(header)
        self._bucket.take(len(data))
        self.payload_bytes += len(data)
        try:
            if batches:
                self._write(memoryview(batches), is_frame=True)
            self._send_encrypted(
                self._cipher.encrypt_frame(pack_chunk_header(header), data, scratch.encrypted)
            )
            self._await_leaving(header)
        except OSError as error:
            self._fail(error)
        else:
            if not self._encrypted and self._has_left():
                self._leaving = None
                self._sent(header, True)
                return
        self._pump()

    def _want_writable(self, wants: bool) -> None:
        if not (wants or self._closed):
            try:
                self._flush()
            except BlockingIOError:
                wants = True
        super()._want_writable(wants)

    def _move(self, header: ChunkHeader, fd: int, offset: int, wanted: int) -> int:
        self._flush()
        view = scratch.plain
        head_bytes = len(self._pending)
        view[:head_bytes] = self._pending
        # streams and fast lanes are few, so each may keep a whole slice while its socket is full
        is_whole = header.role == Role.STREAMED or self.slice_bytes_max > SLICE_BYTES_MAX
        end = head_bytes + (wanted if is_whole else min(wanted, PIECE_BYTES))
        try:
            count = os.preadv(fd, (view[head_bytes:end],), offset)
        except OSError:
            count = 0
        data = view[: head_bytes + count]
        self._pending = b""
        if data:
            self._write(data, is_frame=head_bytes > 0 and count == self._slice_left)
        else:
            self._break_off(header)
        return count

    def _send_bytes(self, data: bytes) -> int:
        self._flush()
        self._write(memoryview(data)[:PIECE_BYTES])
        return min(len(data), PIECE_BYTES)

    def _write(self, data: memoryview, *, is_frame: bool = False) -> None:
        """Encrypt and send. What the socket does not take is kept for the next `_flush`.
        `is_frame`: the data is a header with all of its slice."""
        if is_frame:
            head, payload = bytes(data[:CHUNK_HEADER_BYTES]), data[CHUNK_HEADER_BYTES:]
            self._send_encrypted(self._cipher.encrypt_frame(head, payload, scratch.encrypted))
        else:
            self._send_encrypted(self._cipher.encrypt(data, scratch.encrypted))

    def _send_encrypted(self, encrypted_bytes: int) -> None:
        frame = scratch.encrypted[:encrypted_bytes]
        try:
            sent_bytes = 0 if self._encrypted else self.socket.send(frame)
        except BlockingIOError:
            sent_bytes = 0
        if sent_bytes < encrypted_bytes:
            self._taken = scratch.take_encrypted()
            self._encrypted.append(self._taken[sent_bytes:encrypted_bytes])

    def _flush(self) -> None:
        """Write encrypted data to the socket. Raises BlockingIOError if it does not take all."""
        while self._encrypted:
            data = self._encrypted[0]
            count = self.socket.send(data)
            if count == len(data):
                self._encrypted.popleft()
            else:
                self._encrypted[0] = data[count:]
        if self._taken is not None:
            scratch.give_back(self._taken)
            self._taken = None
