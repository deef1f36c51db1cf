"""Peers with little CPU time of their own, for bench.cases.relay: threads with the peer protocol.

    python -m bench.cases.peers sources|sinks strew|bare PORT COUNT MANIFEST FILE

Sources push their chunks from a file with sendfile. Sinks request chunks and let the kernel discard
them. With `bare` there are no messages, only the frames of data connections.
"""

import json
import os
import secrets
import signal
import socket
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path

from bench.tracker.announce import KEY
from strew.content.bitfield import Bitfield
from strew.content.manifest import Manifest
from strew.net.handshake import Handshake
from strew.protocol.codec import (
    CHUNK_HEADER_BYTES,
    CONTROL_FRAME_BYTES_MAX,
    SLICE_BYTES_MAX,
    TYPE_CHUNK,
    ChunkHeader,
    FrameReader,
    Hello,
    decode,
    encode,
    pack_chunk_header,
    unpack_chunk_header,
)
from strew.protocol.messages import (
    PROTOCOL_VERSION,
    Close,
    Have,
    Join,
    Nack,
    Offer,
    Renew,
    Request,
    Role,
    Wire,
    swarm_key_of,
)

DROPPED = bytearray(SLICE_BYTES_MAX)


def connect(port: int) -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", port))
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


class Link:
    """Both connections to a node. `on_message` is called in a thread with each message."""

    def __init__(self, port: int, on_message: Callable[[Wire], None]) -> None:
        self._on_message = on_message
        self.node, self._epoch, self._session = (secrets.token_hex(16) for _ in range(3))
        self._control, rest = self._dial(port, "control")
        self.data, _ = self._dial(port, "data")
        self._sending = threading.Lock()
        threading.Thread(target=self._listen, args=(rest,), daemon=True).start()

    def _dial(self, port: int, channel: str) -> tuple[socket.socket, bytes]:
        connection, nonce = connect(port), secrets.token_bytes(32)
        me = (PROTOCOL_VERSION, self.node, self._epoch, self._session)
        handshake = Handshake(KEY, Hello(*me, channel, 0, "", nonce))
        connection.sendall(handshake.start())
        while not handshake.done:
            connection.sendall(handshake.feed(connection.recv(4096)))
        assert handshake.peer is not None
        self.other = handshake.peer.node
        """The id of the node."""
        return connection, handshake.rest

    def _listen(self, data: bytes) -> None:
        reader = FrameReader(CONTROL_FRAME_BYTES_MAX)
        while True:
            for kind, body in reader.feed(data):
                message = decode(kind, body)
                if message is not None:
                    self._on_message(message)
            data = self._control.recv(65536)
            if not data:
                return

    def send(self, message: Wire) -> None:
        with self._sending:
            self._control.sendall(encode(message))


def push(
    data: socket.socket, fd: int, manifest: Manifest, indexes: range, role: Role = Role.COPIED
) -> None:
    """Send chunks, one after the other."""
    swarm = swarm_key_of(manifest.id)
    for index in indexes:
        total, start = manifest.lengths[index], manifest.offset(index)
        for offset in range(0, total, SLICE_BYTES_MAX):
            size = min(SLICE_BYTES_MAX, total - offset)
            header = ChunkHeader(TYPE_CHUNK, swarm, index, offset, total, role, 0, size)
            data.sendall(pack_chunk_header(header), socket.MSG_MORE)
            done = 0
            while done < size:
                done += os.sendfile(data.fileno(), fd, start + offset + done, size - done)


def drop(data: socket.socket, count: int, begun: Callable[[int], None]) -> None:
    """Receive `count` chunks and discard them."""
    while count:
        header = unpack_chunk_header(data.recv(CHUNK_HEADER_BYTES, socket.MSG_WAITALL))
        if header.offset == 0:
            begun(header.chunk)
        left = header.slice_bytes
        while left:
            received_bytes = data.recv_into(DROPPED, left, socket.MSG_TRUNC)
            if not received_bytes:
                raise ConnectionResetError("the relay closed the connection")
            left -= received_bytes
        count -= header.offset + header.slice_bytes == header.total


def source(port: int, fd: int, manifest: Manifest, mine: range) -> float:
    """A neighbour that has everything and pushes its share; returns when it began."""
    joined = threading.Event()

    def on_message(message: Wire) -> None:
        if isinstance(message, Join):
            joined.set()

    link = Link(port, on_message)
    have = Bitfield.full(manifest.chunk_count).to_wire()
    link.send(Join(swarm_key_of(manifest.id), manifest.id, have, manifest.chunk_count))
    joined.wait()
    began_s = time.monotonic()
    push(link.data, fd, manifest, mine)
    return began_s


def sink(port: int, manifest: Manifest, mine: range) -> None:
    """A neighbour that lacks its share, and requests it from the relay."""
    swarm = swarm_key_of(manifest.id)
    available: deque[int] = deque()
    requesting = threading.Lock()
    is_offered = False
    link: Link

    def on_message(message: Wire) -> None:
        nonlocal is_offered
        with requesting:
            if isinstance(message, Have):
                available.extend(index for index in message.indexes if index in mine)
            elif isinstance(message, Join):
                before = Bitfield.from_wire(message.have, manifest.chunk_count)
                available.extend(index for index in before if index in mine)
            elif isinstance(message, Nack):
                available.appendleft(message.index)
            elif isinstance(message, Offer | Close):
                is_offered = isinstance(message, Offer)
            if is_offered and available:
                is_offered = False
                link.send(Request(swarm, available.popleft()))

    def begun(index: int) -> None:
        with requesting:
            if available:
                link.send(Renew(swarm, available.popleft()))

    link = Link(port, on_message)
    have = Bitfield.full(manifest.chunk_count)
    for index in mine:
        have.discard(index)
    link.send(Join(swarm, manifest.id, have.to_wire(), manifest.chunk_count))
    drop(link.data, len(mine), begun)


def main() -> None:
    kind, way = sys.argv[1:3]
    port, count = map(int, sys.argv[3:5])
    manifest = Manifest.parse(Path(sys.argv[5]).read_bytes())
    fd = os.open(sys.argv[6], os.O_RDONLY)
    shares = [range(first, manifest.chunk_count, count) for first in range(count)]

    def work(mine: range) -> None:
        if way == "strew":
            if kind == "sources":
                began_s.append(source(port, fd, manifest, mine))
            else:
                sink(port, manifest, mine)
            return
        data = connect(port)
        data.sendall(bytes((kind == "sources", mine.start)))
        data.recv(1)  # all are connected
        began_s.append(time.monotonic())
        if kind == "sources":
            push(data, fd, manifest, mine)
        else:
            drop(data, len(mine), lambda index: None)

    began_s: list[float] = []
    threads = [threading.Thread(target=work, args=(mine,)) for mine in shares]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    facts = {"ended_s": time.monotonic(), "cpu_s": time.process_time()}
    if kind == "sources":
        facts["began_s"] = min(began_s)
    print(json.dumps({"type": "result", **facts}), flush=True)
    signal.pause()  # the connections stay open until it is ended


if __name__ == "__main__":
    main()
