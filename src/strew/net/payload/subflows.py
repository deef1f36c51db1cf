"""Carries the bytes of one data connection over several TCP connections, its *subflows*.

Without BBR, TCP takes each lost packet for congestion, so the rate of one connection depends on
loss and round trip and not on the link. Several connections have several times that rate.

The bytes are those that the data connection would have carried, so they are encrypted in the same
way. They travel in blocks, each on any subflow that is writable. A block begins with its offset in
the whole stream. The receiver reads a block only when its turn has come, so early ones wait in the
kernel and take no memory here. The listener begins each subflow with an empty block, to show that
it accepts it. strew.net.links.subflow_policy decides which links get subflows.
"""

from __future__ import annotations

import asyncio
import contextlib
import select
import socket
import struct
from collections import deque
from collections.abc import Callable

from strew.net.payload.receiving import ChunkReceiver
from strew.net.sockets.linux import TCP_NOTSENT_LOWAT

BLOCK_S, BLOCK_BYTES_MIN, BLOCK_BYTES_MAX = 0.002, 4 << 10, 256 << 10
"""A block has what the link sends in this time, within these bounds. Lower: more system calls.
Higher: all later blocks wait for longer behind one on a slow subflow."""

READS_MAX = 32
"""Blocks that are read in one iteration of the event loop."""

BLOCK_HEAD = struct.Struct("!QI")
"""The offset and the length of a block, in bytes."""


class _Subflow:
    def __init__(self, sock: socket.socket) -> None:
        self.socket = sock
        self.poll = select.poll()
        self.poll.register(sock.fileno(), select.POLLOUT)
        self.unsent = b""
        """The rest of a block that the socket took only in part."""
        self.is_writing = False
        self.head = b""
        self.left_bytes = 0
        """What is still to be read of the present block."""

    @property
    def is_writable(self) -> bool:
        return not self.unsent and bool(self.poll.poll(0))


class Subflows:
    """The subflows of a data connection, on its event loop. `lost` is called if one of them
    ends."""

    def __init__(self, receiver: ChunkReceiver, lost: Callable[[str], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._receiver = receiver
        self._lost = lost
        self._all: tuple[_Subflow, ...] = ()
        self._accepted: deque[_Subflow] = deque()
        """The subflows that may carry blocks; the one that was used last is at the end."""
        self._waiting: dict[int, _Subflow] = {}
        """The subflows that are not being read, by the offset of their next byte."""
        self._due: _Subflow | None = None
        """The subflow whose turn has come with the last read."""
        self._on_writable: Callable[[], None] | None = None
        self.block_bytes = BLOCK_BYTES_MIN
        receiver.on_ready = self._read_next

    def add(self, sock: socket.socket, *, dialled: bool) -> None:
        """Take over a connection whose handshake has ended."""
        subflow = _Subflow(sock)
        self._all += (subflow,)
        sock.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, 2 * self.block_bytes)
        self._loop.add_reader(sock.fileno(), self._read, subflow)
        if not dialled:
            subflow.unsent = BLOCK_HEAD.pack(0, 0)
            self._accept(subflow)

    def _accept(self, subflow: _Subflow) -> None:
        self._accepted.append(subflow)
        self._watch(subflow)

    def close(self) -> None:
        for subflow in self._all:
            self._remove(subflow)
        self._accepted.clear()
        self._waiting.clear()

    def _remove(self, subflow: _Subflow) -> None:
        self._all = tuple(other for other in self._all if other is not subflow)
        self._loop.remove_reader(subflow.socket.fileno())
        self._loop.remove_writer(subflow.socket.fileno())
        subflow.socket.close()

    def _fail(self, subflow: _Subflow, error: OSError) -> None:
        if subflow in self._accepted:
            self.close()
            self._lost(f"data connection: {error.strerror or error}")
        else:
            self._remove(subflow)

    @property
    def count(self) -> int:
        """The number of subflows that may carry blocks. Any thread may ask."""
        return len(self._accepted)

    # --- sending ---------------------------------------------------------------------------------

    def fit(self, bytes_per_s: float) -> None:
        """Fit the length of blocks to the rate of the link."""
        block_bytes = int(min(max(bytes_per_s * BLOCK_S, BLOCK_BYTES_MIN), BLOCK_BYTES_MAX))
        if block_bytes != self.block_bytes:
            self.block_bytes = block_bytes
            for subflow in self._all:
                subflow.socket.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, 2 * block_bytes)

    def send(self, offset: int, data: bytes | memoryview) -> int:
        """Send one block from the beginning of the data; returns its length. Raises OSError, and
        BlockingIOError if no subflow is writable."""
        for _ in range(len(self._accepted)):
            self._accepted.rotate(-1)
            subflow = self._accepted[-1]
            if subflow.is_writable:
                count = min(len(data), self.block_bytes)
                block = BLOCK_HEAD.pack(offset, count) + data[:count]
                subflow.unsent = block[subflow.socket.send(block) :]
                self._watch(subflow)
                return count
        raise BlockingIOError

    def when_writable(self, call: Callable[[], None] | None) -> None:
        """Call this whenever a subflow is writable, until None is given."""
        self._on_writable = call
        for subflow in self._accepted:
            self._watch(subflow)

    def _watch(self, subflow: _Subflow) -> None:
        is_writing = bool(subflow.unsent) or self._on_writable is not None
        if is_writing and not subflow.is_writing:
            self._loop.add_writer(subflow.socket.fileno(), self._write, subflow)
        elif subflow.is_writing and not is_writing:
            self._loop.remove_writer(subflow.socket.fileno())
        subflow.is_writing = is_writing

    def _write(self, subflow: _Subflow) -> None:
        if subflow.unsent:
            try:
                subflow.unsent = subflow.unsent[subflow.socket.send(subflow.unsent) :]
                self._watch(subflow)
            except BlockingIOError:
                pass
            except OSError as error:
                self._fail(subflow, error)
        elif self._on_writable is not None:
            self._on_writable()

    # --- receiving -------------------------------------------------------------------------------

    def _read_next(self) -> None:
        """Read on from the subflow that has the next byte of the stream."""
        subflow = self._waiting.pop(self._receiver.received_bytes, None)
        if subflow is not None:
            self._loop.add_reader(subflow.socket.fileno(), self._read, subflow)
            self._due = subflow

    def _read(self, subflow: _Subflow) -> None:
        """Read the blocks that have arrived in a row: one in each iteration of a busy event loop
        would be too few."""
        try:
            for _ in range(READS_MAX):
                if self._due is subflow:
                    self._due = None
                if subflow.left_bytes:
                    self._read_block(subflow)
                if not subflow.left_bytes and self._all:
                    with contextlib.suppress(BlockingIOError):
                        self._read_head(subflow)
                due, self._due = self._due, None
                if due is None or not self._all:
                    return
                subflow = due
        except BlockingIOError:
            pass
        except OSError as error:
            self._fail(subflow, error)

    def _read_head(self, subflow: _Subflow) -> None:
        part = subflow.socket.recv(BLOCK_HEAD.size - len(subflow.head))
        if not part:
            raise ConnectionError("peer closed a subflow")
        subflow.head += part
        if len(subflow.head) < BLOCK_HEAD.size:
            return
        offset, subflow.left_bytes = BLOCK_HEAD.unpack(subflow.head)
        subflow.head = b""
        if subflow not in self._accepted:
            self._accept(subflow)
        if not subflow.left_bytes:
            return
        if offset < self._receiver.received_bytes or offset in self._waiting:
            raise ConnectionError("blocks of subflows overlap")
        if offset == self._receiver.received_bytes:
            self._due = subflow
        else:
            self._wait(subflow, offset)

    def _read_block(self, subflow: _Subflow) -> None:
        receiver = self._receiver
        if not receiver.is_reading:
            self._wait(subflow, receiver.received_bytes)
            return
        count = subflow.socket.recv_into(receiver.get_buffer(-1)[: subflow.left_bytes])
        if not count:
            raise ConnectionError("peer closed a subflow")
        subflow.left_bytes -= count
        receiver.buffer_updated(count)

    def _wait(self, subflow: _Subflow, offset: int) -> None:
        self._waiting[offset] = subflow
        self._loop.remove_reader(subflow.socket.fileno())
