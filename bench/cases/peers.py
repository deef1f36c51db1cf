"""Peers with little CPU time of their own, for bench.cases.relay: threads with the peer protocol.

    python -m bench.cases.peers sources|sinks strew|bare PORT COUNT MANIFEST FILE

Sources push their chunks from a file. Sinks request chunks and let the kernel discard them. With
`bare` there are no messages and no encryption, only the frames of data connections.
"""

import json
import os
import secrets
import select
import signal
import socket
import ssl
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path

from bench.harness.fleet import KEY
from strew.content.bitfield import Bitfield
from strew.content.manifest import Manifest
from strew.net.encryption.secured import RECORD_BYTES_MAX
from strew.net.encryption.slice_cipher import TAG_BYTES, Secrets, SliceDecryptor, SliceEncryptor
from strew.net.links.handshake import Handshake
from strew.protocol.codec import (
    CHUNK_HEADER_BYTES,
    CONTROL_FRAME_BYTES_MAX,
    MUST_ENCRYPT,
    PAYLOAD_ENCRYPTED,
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
from strew.security.certificates.keyring import Keyring

FRAME_BYTES_MAX = CHUNK_HEADER_BYTES + SLICE_BYTES_MAX + 2 * TAG_BYTES
DROPPED = bytearray(FRAME_BYTES_MAX)


def connect(port: int) -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", port))
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


class Frames:
    """A data connection without encryption, for the bare threads that strew is compared with."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection

    def push(self, fd: int, manifest: Manifest, indexes: range, role: Role = Role.COPIED) -> None:
        """Send chunks, one after the other."""
        swarm = swarm_key_of(manifest.id)
        for index in indexes:
            total, start = manifest.lengths[index], manifest.offset(index)
            for offset in range(0, total, SLICE_BYTES_MAX):
                size = min(SLICE_BYTES_MAX, total - offset)
                header = ChunkHeader(TYPE_CHUNK, swarm, index, offset, total, role, 0, size)
                self._send_frame(header, fd, start + offset)

    def drop(self, count: int, begun: Callable[[int], None]) -> None:
        """Receive `count` chunks and discard them."""
        while count:
            header, left = self._receive_header()
            if header.offset == 0:
                begun(header.chunk)
            while left:
                received_bytes = self._connection.recv_into(DROPPED, left, socket.MSG_TRUNC)
                if not received_bytes:
                    raise ConnectionResetError("the relay closed the connection")
                left -= received_bytes
            count -= header.offset + header.slice_bytes == header.total

    def _send_frame(self, header: ChunkHeader, fd: int, start: int) -> None:
        self._connection.sendall(pack_chunk_header(header), socket.MSG_MORE)
        end = start + header.slice_bytes
        while start < end:
            start += os.sendfile(self._connection.fileno(), fd, start, end - start)

    def _receive_header(self) -> tuple[ChunkHeader, int]:
        """Return the next header, and the number of bytes that follow it in its frame."""
        header = unpack_chunk_header(self._connection.recv(CHUNK_HEADER_BYTES, socket.MSG_WAITALL))
        return header, header.slice_bytes


class EncryptedFrames(Frames):
    """A data connection to a node. Of the frames that it receives, it decrypts only the headers."""

    def __init__(self, connection: socket.socket, keys: Secrets) -> None:
        super().__init__(connection)
        self._sending, self._receiving = (
            SliceEncryptor(keys.sending),
            SliceDecryptor(keys.receiving),
        )
        self._plain = memoryview(bytearray(FRAME_BYTES_MAX))
        self._encrypted = memoryview(bytearray(FRAME_BYTES_MAX))

    def _send_frame(self, header: ChunkHeader, fd: int, start: int) -> None:
        frame = self._plain[: CHUNK_HEADER_BYTES + header.slice_bytes]
        frame[:CHUNK_HEADER_BYTES] = pack_chunk_header(header)
        os.preadv(fd, [frame[CHUNK_HEADER_BYTES:]], start)
        length_bytes = self._sending.encrypt_frame(frame, self._encrypted)
        self._connection.sendall(self._encrypted[:length_bytes])

    def _receive_header(self) -> tuple[ChunkHeader, int]:
        raw = self._connection.recv(CHUNK_HEADER_BYTES + TAG_BYTES, socket.MSG_WAITALL)
        header = unpack_chunk_header(self._receiving.decrypt_header(raw))
        if not header.slice_bytes:
            return header, 0
        self._receiving.begin_slice(header.slice_bytes)
        return header, header.slice_bytes + TAG_BYTES


class Link:
    """Both connections to a node, encrypted as in a new fleet. `on_message` is called in a thread
    with each message."""

    def __init__(self, port: int, on_message: Callable[[Wire], None]) -> None:
        self._on_message = on_message
        self.node, self._epoch, self._session = (secrets.token_hex(16) for _ in range(3))
        self._control, control = self._dial(port, "control")
        connection, data = self._dial(port, "data")
        assert data.peer is not None and data.peer.payload == PAYLOAD_ENCRYPTED
        self.other = data.peer.node
        """The id of the node."""
        keys = Secrets.of(data.own.nonce, data.peer.nonce, dialled=True)
        self.data = EncryptedFrames(socket.socket(fileno=connection.detach()), keys)
        self._using_tls = threading.Lock()
        """OpenSSL does not let one thread read a connection while another one writes to it."""
        threading.Thread(target=self._listen, args=(control.rest,), daemon=True).start()

    def _dial(self, port: int, channel: str) -> tuple[ssl.SSLSocket, Handshake]:
        keyring = Keyring(KEY)
        connection = keyring.client.wrap_socket(connect(port), server_hostname=keyring.server_name)
        me = (PROTOCOL_VERSION, self.node, self._epoch, self._session)
        nonce = secrets.token_bytes(32)
        hello = Hello(
            *me, channel, 0, "", nonce, encryption=MUST_ENCRYPT, payload=PAYLOAD_ENCRYPTED
        )
        handshake = Handshake(KEY, hello)
        connection.sendall(handshake.start())
        while not handshake.done:
            if not (received := connection.recv(RECORD_BYTES_MAX)):
                raise ConnectionResetError("the node closed the connection during the handshake")
            connection.sendall(handshake.feed(received))
        return connection, handshake

    def _listen(self, data: bytes) -> None:
        reader = FrameReader(CONTROL_FRAME_BYTES_MAX)
        while True:
            for kind, body in reader.feed(data):
                message = decode(kind, body)
                if message is not None:
                    self._on_message(message)
            select.select([self._control], [], [])
            with self._using_tls:
                data = self._control.recv(RECORD_BYTES_MAX)
            if not data:
                return

    def send(self, message: Wire) -> None:
        with self._using_tls:
            self._control.sendall(encode(message))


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
    link.data.push(fd, manifest, mine)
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
    link.data.drop(len(mine), begun)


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
            Frames(data).push(fd, manifest, mine)
        else:
            Frames(data).drop(len(mine), lambda index: None)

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
