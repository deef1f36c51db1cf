"""Two ports with real connections on loopback, and owners that record the events of their links."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import socket
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import IO

import pytest

from strew.net.links import handshaking
from strew.net.links.peer import PeerLink
from strew.net.payload.lane import Lane
from strew.net.payload.payload_loops import Threads
from strew.net.payload.receiving import SliceBuffer
from strew.net.ports import port as port_module
from strew.net.ports.port import Identity, Port
from strew.net.sockets.limits import RateBuckets
from strew.protocol.codec import TYPE_CHUNK, ChunkHeader
from strew.protocol.messages import PeerFault, PeerId, Wire
from strew.security.certificates.credentials import TlsCredentials
from strew.security.certificates.keyring import Keyring
from strew.security.fleet_key import FleetKey
from tests.security.certificates.issued import Issuer
from tests.support.keyrings import KEY, keyring_of

OTHER_KEY = FleetKey(bytes(32))
LOW = PeerId("1" * 32)
HIGH = PeerId("9" * 32)
SWARM = 77
WITHIN_S = 60.0
"""Reached only by a test that fails, also on a busy machine."""


def without_handshake_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """For tests in which a connection must end at once, however busy the machine is."""
    for module in (port_module, handshaking):
        monkeypatch.setattr(module, "HANDSHAKE_S", 3600.0)


async def until(true: Callable[[], object]) -> None:
    """Run the event loop until a condition is true."""
    async with asyncio.timeout(WITHIN_S):
        while not true():
            await asyncio.sleep(0.001)


async def loop_turns() -> None:
    """Let the event loop do all that is ready, whatever the speed of the machine. Each turn polls
    the sockets, and data on loopback is readable as soon as it is sent."""
    for _ in range(50):
        await asyncio.sleep(0)


async def rest_of(reader: asyncio.StreamReader) -> bytes:
    """All that still comes until the other side ends the connection."""
    async with asyncio.timeout(WITHIN_S):
        try:
            return await reader.read()
        except ConnectionResetError:
            return b""


@contextlib.asynccontextmanager
async def no_descriptor_left() -> AsyncIterator[None]:
    """All file descriptors that the block opens must be closed soon after it."""
    before = _descriptors()
    yield
    gc.collect()
    await until(lambda: _descriptors() <= before)


def _descriptors() -> set[tuple[str, str]]:
    found = set()
    for number in os.listdir("/proc/self/fd"):
        with contextlib.suppress(FileNotFoundError):  # closed meanwhile
            found.add((number, os.readlink(f"/proc/self/fd/{number}")))
    return found


@contextlib.contextmanager
def closed_port() -> Iterator[int]:
    """A TCP port on loopback that refuses connections, and that no other process can take."""
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        yield sock.getsockname()[1]


class StoredChunk:
    """A chunk in an anonymous file, as a store hands it out; `spans` may be several."""

    def __init__(self, data: bytes, cuts: tuple[int, ...] = (), before: bytes = b"junk") -> None:
        self.file: IO[bytes] = tempfile.TemporaryFile()  # noqa: SIM115 (closed by `close`)
        self.file.write(before + data + b"junk")
        self.file.flush()
        ends = [*cuts, len(data)]
        starts = [0, *cuts]
        self.spans = [
            (self.file.fileno(), len(before) + start, end - start)
            for start, end in zip(starts, ends, strict=True)
        ]
        self.closed = 0

    def close(self) -> None:
        self.closed += 1
        self.file.close()


def header(index: int, total: int, role: int = 0) -> ChunkHeader:
    return ChunkHeader(TYPE_CHUNK, SWARM, index, 0, total, role, 0)


class Owner:
    batches = b""

    """Records the events of links; chunks are put together from their slices."""

    def __init__(self) -> None:
        self.up: list[PeerLink] = []
        self.lost: list[tuple[PeerId, str]] = []
        self.messages: list[tuple[PeerId, Wire]] = []
        self.begun: list[ChunkHeader] = []
        self.arriving: dict[int, bytearray] = {}
        self.chunks: dict[int, bytes] = {}
        self.broken: list[int] = []
        self.sent: list[tuple[int, bool]] = []
        self.unwanted: set[int] = set()
        self.kept: list[SliceBuffer] | None = None
        """Buffers that are not given back, as of a disk that cannot keep up."""

    def link_up(self, link: PeerLink) -> None:
        self.up.append(link)

    def round_trip_fell(self, link: PeerLink) -> None:
        pass

    def link_lost(self, link: PeerLink, reason: str, fault: PeerFault) -> None:
        self.lost.append((link.peer, reason))

    def on_message(self, link: PeerLink, message: Wire) -> None:
        self.messages.append((link.peer, message))

    def batches_for(self, header: ChunkHeader) -> bytes:
        return self.batches

    def chunk_begins(self, link: PeerLink, lane: Lane, header: ChunkHeader) -> bool:
        self.begun.append(header)
        if header.chunk in self.unwanted:
            return False
        self.arriving[header.chunk] = bytearray()
        return True

    def on_slice(
        self, link: PeerLink, lane: Lane, header: ChunkHeader, buffer: SliceBuffer
    ) -> None:
        data = self.arriving[header.chunk]
        assert len(data) == header.offset
        data += buffer.view[: header.slice_bytes]
        if self.kept is None:
            buffer.release()
        else:
            self.kept.append(buffer)
        if len(data) == header.total:
            self.chunks[header.chunk] = bytes(self.arriving.pop(header.chunk))

    def chunk_broken(self, link: PeerLink, lane: Lane, header: ChunkHeader) -> None:
        self.broken.append(header.chunk)

    def chunk_sent(self, link: PeerLink, header: ChunkHeader, done: bool) -> None:
        self.sent.append((header.chunk, done))


PAYLOAD_LOOPS = 0
"""Payload threads of each station; tests set another number."""


class Station:
    """A port that listens, and the owner of its links. Without hand-made `credentials` it has a
    certificate of the fleet of `key`, and takes plain payload."""

    def __init__(
        self,
        name: PeerId,
        *,
        key: FleetKey = KEY,
        up: float | None = None,
        down: float | None = None,
        identity: Identity | None = None,
        credentials: TlsCredentials | None = None,
        keyring: Keyring | None = None,
    ) -> None:
        clock = asyncio.get_running_loop().time
        self.owner = Owner()
        self.buckets = RateBuckets.limited(up, down, clock)
        identity = identity or Identity(name, "rack", takes_plain_payload=credentials is None)
        keyring = credentials.keyring if credentials else keyring or keyring_of(name, of=key)
        loops = Threads(0 if up or down else PAYLOAD_LOOPS)
        self.port = Port(identity, self.owner, self.buckets, keyring, loops)

    async def listen(self, http: Callable[[], asyncio.Protocol] = asyncio.Protocol) -> Station:
        await self.port.listen("127.0.0.1", 0, http)
        return self

    def dial(self, other: Station) -> Awaitable[PeerLink]:
        return self.port.dial("127.0.0.1", other.port.port)

    @property
    def is_settled(self) -> bool:
        """Whether each accepted connection has become part of a link, or is closed."""
        return not len(self.port.clients)

    @property
    def link(self) -> PeerLink:
        [link] = self.port.links.values()
        return link


async def connect(
    station: Station, keyring: Keyring | None = None
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """A TLS connection to a station, by default with the certificate of LOW."""
    context = (keyring or keyring_of(LOW)).client
    return await asyncio.open_connection("127.0.0.1", station.port.port, ssl=context)


async def two_linked(
    issuer: Issuer | None = None, **settings: float | None
) -> tuple[Station, Station]:
    """LOW has dialled HIGH; the settings are LOW's. With an `issuer`, chunks are encrypted."""
    one, other = (issuer.named(name) if issuer else None for name in (LOW, HIGH))
    low = await Station(LOW, credentials=one, **settings).listen()  # type: ignore[arg-type]
    high = await Station(HIGH, credentials=other).listen()
    await low.dial(high)
    await until(lambda: high.owner.up)
    return low, high


async def add_lanes(
    sender: Station, receiver: Station, count: int, *, are_fast: bool = True
) -> None:
    """Give a link further lanes in one direction."""
    assert sender.port.lane_policy.ask(sender.link, count, are_fast=are_fast)
    await until(
        lambda: len(sender.link.lanes.sending) == len(receiver.link.lanes.receiving) == count
    )


def socket_pair(segment_bytes: int = 0) -> tuple[socket.socket, socket.socket]:
    """Two ends of a TCP connection on loopback, not blocking; with segments of so many bytes, as on
    a network, if any are given."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        one = socket.socket()
        if segment_bytes:
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, segment_bytes)
        one.connect(server.getsockname())
        two, _ = server.accept()
    for end in (one, two):
        end.setblocking(False)
    return one, two


async def pass_on(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, change: Callable[[bytes], bytes]
) -> None:
    """One direction of a relay."""
    with contextlib.closing(writer), contextlib.suppress(ConnectionError):
        while data := await reader.read(1 << 16):
            writer.write(change(data))


@contextlib.asynccontextmanager
async def tapped(dialler: Station, listener: Station) -> AsyncIterator[bytearray]:
    """Link two stations through a relay, and close them at the end. Yields all that passes it."""
    wire = bytearray()

    def note(data: bytes) -> bytes:
        wire.extend(data)
        return data

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", listener.port.port)
        await asyncio.gather(pass_on(reader, far_writer, note), pass_on(far_reader, writer, note))

    async with await asyncio.start_server(relay, "127.0.0.1", 0) as server:
        try:
            await dialler.port.dial(*server.sockets[0].getsockname())
            yield wire
        finally:
            for station in (dialler, listener):
                await station.port.close()
    await loop_turns()
