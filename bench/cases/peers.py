"""Peers with little CPU time of their own, for bench.cases.relay: threads with the peer protocol.

    python -m bench.cases.peers sources|sinks strew|bare PORT MANIFEST FILE

Each source sends a stream from a file. Each sink takes one and lets the kernel discard it. With
`bare` there are no messages and no encryption, only the frames of data connections.
"""

import json
import os
import queue
import secrets
import select
import signal
import socket
import ssl
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

from bench.harness.fleet import tls_of
from strew.content.bitfield import Bitfield, bits_of, indexes_of
from strew.content.manifest import Manifest
from strew.errors import UnavailableError
from strew.net.encryption.secured import RECORD_BYTES_MAX
from strew.net.encryption.slice_cipher import TAG_BYTES, Secrets, SliceDecryptor, SliceEncryptor
from strew.net.links.handshake import Handshake
from strew.protocol.codec import (
    CHUNK_BYTES_MAX,
    CHUNK_HEADER_BYTES,
    CONTROL_FRAME_BYTES_MAX,
    RUN_CHUNKS_MAX,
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
from strew.protocol.lanes import FROM_DIALLER, TO_DIALLER, LanesGranted, LanesWanted
from strew.protocol.messages import Join, PlanMember, Role, Wire, swarm_key_of
from strew.protocol.streams import TREES, Route, Subscribe
from strew.protocol_number import PROTOCOL
from strew.swarm.push.trees import deal, slice_bytes_for

DEPTH = 10
"""The depth of the trees of 1000 machines, which decides the length of runs."""

OFFER_EVERY_RUNS = 32

FRAME_BYTES_MAX = CHUNK_HEADER_BYTES + CHUNK_BYTES_MAX + 2 * TAG_BYTES
DROPPED = bytearray(FRAME_BYTES_MAX)

_W = TypeVar("_W", bound=Wire)


def connect(port: int) -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", port))
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def runs_of(manifest: Manifest, tree: int) -> list[range]:
    """The runs that a tree carries."""
    run_bytes, every = slice_bytes_for(manifest.size_bytes, DEPTH), (1 << manifest.chunk_count) - 1
    first = deal(manifest.lengths, every, run_bytes)
    runs: list[range] = []
    for index in indexes_of(every ^ first if tree else first):
        follows = runs and runs[-1].stop == index and len(runs[-1]) < RUN_CHUNKS_MAX
        if follows and manifest.run_bytes(runs[-1]) + manifest.lengths[index] / 2 <= run_bytes:
            runs[-1] = range(runs[-1].start, index + 1)
        else:
            runs.append(range(index, index + 1))
    return runs


class Frames:
    """A data connection without encryption, for the bare threads that strew is compared with."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self.slice_bytes_max = SLICE_BYTES_MAX

    def push(self, fd: int, manifest: Manifest, runs: list[range]) -> None:
        """Send runs, one after the other. A slice has whole chunks if they fit, as a node's has."""
        swarm, most = swarm_key_of(manifest.id), self.slice_bytes_max
        for run in runs:
            total, start, offset = manifest.run_bytes(run), manifest.offset(run.start), 0
            header = ChunkHeader(TYPE_CHUNK, swarm, run.start, 0, total, Role.STREAMED, 0)
            while offset < total:
                sizes = (manifest.offset(index + 1) - start - offset for index in run)
                size = max((n for n in sizes if 0 < n <= most), default=most)
                header = header._replace(offset=offset, slice_bytes=size, further=len(run) - 1)
                self._send_frame(header, fd, start + offset)
                offset += size

    def drop_run(self) -> int:
        """Receive a run and discard it. Returns the number of its chunks."""
        while True:
            header, left = self._receive_header()
            while left:
                received_bytes = self._connection.recv_into(DROPPED, left, socket.MSG_TRUNC)
                if not received_bytes:
                    raise ConnectionResetError("the relay closed the connection")
                left -= received_bytes
            if header.offset + header.slice_bytes == header.total:
                return len(header.indexes)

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
        head, payload = pack_chunk_header(header), self._plain[: header.slice_bytes]
        os.preadv(fd, [payload], start)
        length_bytes = self._sending.encrypt_frame(head, payload, self._encrypted)
        self._connection.sendall(self._encrypted[:length_bytes])

    def _receive_header(self) -> tuple[ChunkHeader, int]:
        raw = self._connection.recv(CHUNK_HEADER_BYTES + TAG_BYTES, socket.MSG_WAITALL)
        if not raw:
            raise ConnectionResetError("the node closed the connection")
        header = unpack_chunk_header(self._receiving.decrypt_header(raw))
        if not header.slice_bytes:
            return header, 0
        self._receiving.begin_slice(header.slice_bytes)
        return header, header.slice_bytes + TAG_BYTES


class Link:
    """The connections to a node, encrypted as in a fleet. `on_message` is called in a thread
    with each message."""

    def __init__(self, port: int, on_message: Callable[[Wire], None]) -> None:
        self._on_message = on_message
        self.node, self._epoch, self._session = (secrets.token_hex(16) for _ in range(3))
        self._control, control = self._dial(port, "control")
        self._port = port
        self.data = self.lane("data")
        self._using_tls = threading.Lock()
        """OpenSSL does not let one thread read a connection while another one writes to it."""
        threading.Thread(target=self._listen, args=(control.rest,), daemon=True).start()

    def lane(self, channel: str) -> EncryptedFrames:
        connection, data = self._dial(self._port, channel)
        assert data.peer is not None
        keys = Secrets.of(data.own.nonce, data.peer.nonce, dialled=True)
        return EncryptedFrames(socket.socket(fileno=connection.detach()), keys)

    def _dial(self, port: int, channel: str) -> tuple[ssl.SSLSocket, Handshake]:
        connection = tls_of(self.node).wrap_socket(connect(port))
        me = (PROTOCOL, self.node, self._epoch, self._session)
        nonce = secrets.token_bytes(32)
        hello = Hello(*me, channel, 0, "", nonce)
        handshake = Handshake(hello)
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
                self._on_message(decode(kind, body))
            select.select([self._control], [], [])
            with self._using_tls:
                data = self._control.recv(RECORD_BYTES_MAX)
            if not data:
                return

    def send(self, message: Wire) -> None:
        with self._using_tls:
            self._control.sendall(encode(message))


class Neighbour:
    """A parent or a child of a node in one tree. It announces no chunk, so none is requested."""

    def __init__(self, port: int, manifest: Manifest, tree: int) -> None:
        self._manifest, self._swarm, self._tree = manifest, swarm_key_of(manifest.id), tree
        self._runs, count = runs_of(manifest, tree), manifest.chunk_count
        self._chunks = Bitfield(count, bits_of([i for run in self._runs for i in run], count))
        self._nothing = Bitfield(count).to_wire()
        self._messages: queue.SimpleQueue[Wire] = queue.SimpleQueue()
        self._dropped: queue.SimpleQueue[int] = queue.SimpleQueue()
        self.link = Link(port, self._on_message)

    def _on_message(self, message: Wire) -> None:
        if isinstance(message, LanesWanted):
            count = 0 if message.only_if_busy else message.count
            self.link.send(LanesGranted(0, count, True))
            for _ in range(count):
                self._drop_from(self.link.lane(TO_DIALLER))
        else:
            self._messages.put(message)

    def _drop_from(self, lane: Frames) -> None:
        def drop() -> None:
            with suppress(OSError, UnavailableError):  # the node has closed it
                while True:
                    self._dropped.put(lane.drop_run())

        threading.Thread(target=drop, daemon=True).start()

    def wait_for(self, kind: type[_W]) -> _W:
        """Skip the node's messages up to one of this kind."""
        while not isinstance(message := self._messages.get(), kind):
            pass
        return message

    def join(self, *, fit: bool = True) -> None:
        """Join the swarm after the node. One that is not `fit` may subscribe without a route."""
        artifact, count = self._manifest.id, self._manifest.chunk_count
        self.wait_for(Join)
        self.link.send(Join(self._swarm, artifact, self._nothing, count, fit=fit))

    def route(self, children: list[PlanMember]) -> None:
        """Become the node's parent, and give it these children."""
        plan = (self._swarm, self._tree, 1, 1, "0" * 32, False, self._chunks.to_wire())
        slice_bytes = slice_bytes_for(self._manifest.size_bytes, DEPTH)
        self.link.send(Route(*plan, slice_bytes, children, [1] * len(children)))
        self.wait_for(Subscribe)

    def send(self, fd: int) -> int:
        """Send the stream, on a further lane once the node takes one. Returns the number of its
        runs."""
        self._lane = self.link.data
        for start in range(0, len(self._runs), OFFER_EVERY_RUNS):
            if self._lane is self.link.data:
                self.link.send(LanesWanted(0, 1, True, only_if_busy=True))
                if self.wait_for(LanesGranted).count:
                    self._lane = self.link.lane(FROM_DIALLER)
                    self._lane.slice_bytes_max = CHUNK_BYTES_MAX
            self._lane.push(fd, self._manifest, self._runs[start : start + OFFER_EVERY_RUNS])
        return len(self._runs)

    def receive(self) -> int:
        """Subscribe to the stream, and discard it. Returns the number of its runs."""
        self.link.send(Subscribe(self._swarm, self._chunks.to_wire(), self._nothing))
        self._drop_from(self.link.data)
        count, runs = self._chunks.count, 0
        while count:
            count, runs = count - self._dropped.get(), runs + 1
        return runs


def main() -> None:
    kind, way, port = sys.argv[1], sys.argv[2], int(sys.argv[3])
    manifest = Manifest.parse(Path(sys.argv[4]).read_bytes())
    fd = os.open(sys.argv[5], os.O_RDONLY)

    def with_node(tree: int) -> None:
        neighbour = Neighbour(port, manifest, tree)
        neighbour.join(fit=kind == "sources")
        if kind == "sources":
            neighbour.route([])
            began_s.append(time.monotonic())
            neighbour.send(fd)
        else:
            neighbour.receive()

    def bare(tree: int) -> None:
        data, runs = connect(port), runs_of(manifest, tree)
        data.sendall(bytes((kind == "sources", tree)))
        data.recv(1)  # all are connected
        began_s.append(time.monotonic())
        if kind == "sources":
            Frames(data).push(fd, manifest, runs)
        else:
            for _ in runs:
                Frames(data).drop_run()

    began_s: list[float] = []
    work = with_node if way == "strew" else bare
    threads = [threading.Thread(target=work, args=(tree,)) for tree in range(TREES)]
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
