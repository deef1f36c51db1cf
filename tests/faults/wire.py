"""A peer of the wire that keeps no rule: it shows its certificate, and then says what it likes.

It uses strew's own TLS, handshake and frames, so that it is let in, and nothing else of a node:
no store, no swarm, no port. Who uses it decides each byte that leaves.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections.abc import Awaitable, Callable

from strew.errors import ProtocolError, StrewError
from strew.net.encryption.secured import SecuredTransport
from strew.net.encryption.slice_cipher import TAG_BYTES, SliceDecryptor, SliceEncryptor
from strew.net.links.handshake import Handshake
from strew.net.links.handshaking import HandshakeProtocol
from strew.protocol.codec import (
    CHUNK_HEADER_BYTES,
    CONTROL_FRAME_BYTES_MAX,
    TYPE_CHUNK,
    ChunkHeader,
    FrameReader,
    Hello,
    decode,
    encode,
    pack_chunk_header,
    unpack_chunk_header,
)
from strew.protocol.messages import PeerId, Wire
from strew.protocol_number import PROTOCOL
from strew.security.certificates.keyring import Keyring

READ_BYTES = 1 << 16

WITHIN_S = 5.0
"""For a handshake with a process of this machine."""


class _AnyFrames(SliceEncryptor):
    """Also encrypts a header that cannot be read."""

    def _encrypt_header(self) -> bytes:
        try:
            unpack_chunk_header(self._head)
        except ProtocolError:
            head, self._head = self._head, b""
            return self._whole.encrypt(self._header_nonce(), head, None)
        return super()._encrypt_header()


class Connection:
    """One proven connection: its streams, and what came behind the handshake."""

    def __init__(self, hello: Hello, secured: asyncio.Transport, rest: bytes) -> None:
        assert isinstance(secured, SecuredTransport) and secured.payload_secrets is not None
        self.hello, self.rest, self._secrets = hello, rest, secured.payload_secrets
        self.reader = asyncio.StreamReader()
        self._encryptor: SliceEncryptor | None = None
        transport: asyncio.Transport = secured
        if hello.channel == "data":
            self.reader.feed_data(secured.leave())
            transport, self._encryptor = secured.raw, _AnyFrames(self._secrets.sending)
        protocol = asyncio.StreamReaderProtocol(self.reader)
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
        loop = asyncio.get_running_loop()
        self.writer = asyncio.StreamWriter(transport, protocol, self.reader, loop)
        transport.resume_reading()

    def write(self, data: bytes) -> None:
        """Any bytes at all."""
        if self._encryptor is not None:
            out = memoryview(bytearray(2 * len(data) + 1024))
            data = bytes(out[: self._encryptor.encrypt(memoryview(data), out)])
        if not self.writer.is_closing():
            self.writer.write(data)

    async def first_header(self) -> ChunkHeader:
        """The header of the first frame of a data connection."""
        encrypted = await self.reader.readexactly(CHUNK_HEADER_BYTES + TAG_BYTES)
        plain = SliceDecryptor(self._secrets.receiving).decrypt_header(encrypted)
        return unpack_chunk_header(plain)

    async def ends(self, within_s: float) -> None:
        """Read until the other side hangs up; TimeoutError if it does not."""
        async with asyncio.timeout(within_s):
            with contextlib.suppress(ConnectionError):
                while await self.reader.read(READ_BYTES):
                    pass

    def close(self) -> None:
        self.writer.close()


class Link:
    """Both connections to one node."""

    def __init__(self, control: Connection, data: Connection) -> None:
        self.peer = PeerId(control.hello.node)
        self.control = control
        self.data = data

    def send(self, message: Wire) -> None:
        self.control.write(encode(message))

    def send_slice(
        self, swarm: int, index: int, payload: bytes, *, total: int, offset: int = 0, role: int = 0
    ) -> None:
        """A slice whose header says what the caller wants."""
        head = ChunkHeader(TYPE_CHUNK, swarm, index, offset, total, role, len(payload))
        self.data.write(pack_chunk_header(head) + payload)

    async def messages(self, on_message: Callable[[Wire], None]) -> None:
        """Hand over each control message until the connection ends."""
        frames = FrameReader(CONTROL_FRAME_BYTES_MAX)
        data = self.control.rest or await self.control.reader.read(READ_BYTES)
        while data:
            for kind, body in frames.feed(data):
                on_message(decode(kind, body))
            data = await self.control.reader.read(READ_BYTES)

    def close(self) -> None:
        self.control.close()
        self.data.close()


class WirePeer:
    """Listens and dials as a node does. `linked` is run for each link, as a task of its own."""

    def __init__(
        self, keyring_of: Callable[[str], Keyring], linked: Callable[[Link], Awaitable[None]]
    ) -> None:
        self.id = PeerId(secrets.token_hex(16))
        self.port = 0
        self._keyring = keyring_of(self.id)
        self._linked = linked
        self._epoch = secrets.token_hex(8)
        self._halves: dict[tuple[str, str], Connection] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._server: asyncio.Server | None = None

    async def listen(self, host: str = "127.0.0.1") -> None:
        self._server = await asyncio.get_running_loop().create_server(self._called, host, 0)
        self.port = self._server.sockets[0].getsockname()[1]

    async def close(self) -> None:
        if self._server is not None:
            self._server.close()
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for half in self._halves.values():
            half.close()

    def spawn(self, course: Awaitable[None]) -> None:
        """Run beside everything else; whatever the network does to it ends it quietly."""

        async def run() -> None:
            with contextlib.suppress(OSError, StrewError, TimeoutError, EOFError):
                await course

        task = asyncio.ensure_future(run())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def hello(self, session: str, channel: str, version: int = PROTOCOL) -> Hello:
        nonce = secrets.token_bytes(32)
        return Hello(version, self.id, self._epoch, session, channel, self.port, "", nonce)

    async def dial(self, host: str, port: int) -> Link:
        """Both connections to a node; OSError, StrewError or TimeoutError if it has none of it."""
        session = secrets.token_hex(8)
        async with asyncio.timeout(WITHIN_S):
            control = await self.dial_one(host, port, session, "control")
            data = await self.dial_one(host, port, session, "data")
        return Link(control, data)

    async def dial_one(self, host: str, port: int, session: str, channel: str) -> Connection:
        """One connection of a link, proven."""
        loop = asyncio.get_running_loop()
        proven: asyncio.Future[Connection] = loop.create_future()

        def established(hello: Hello, transport: asyncio.Transport, rest: bytes, _: bool) -> None:
            if proven.done():
                transport.abort()
            else:
                proven.set_result(Connection(hello, transport, rest))

        def failed(error: StrewError) -> None:
            if not proven.done():
                proven.set_exception(error)

        handshake = Handshake(self.hello(session, channel))
        secured = SecuredTransport(
            self._keyring.client,
            HandshakeProtocol(handshake, True, established, failed),
            server_side=False,
        )
        await loop.create_connection(lambda: secured, host, port)
        return await proven

    def _called(self) -> SecuredTransport:
        mine, context = self.hello("", "control"), self._keyring.server
        answer = Handshake(mine, lambda theirs: self.hello(theirs.session, theirs.channel))
        assert context is not None
        protocol = HandshakeProtocol(answer, False, self._proven, lambda error: None)
        return SecuredTransport(context, protocol, server_side=True)

    def _proven(self, hello: Hello, transport: asyncio.Transport, rest: bytes, _: bool) -> None:
        connection, key = Connection(hello, transport, rest), (hello.node, hello.session)
        other = self._halves.pop(key, None)
        if other is None:
            self._halves[key] = connection
            return
        ends = {end.hello.channel: end for end in (connection, other)}
        self.spawn(self._linked(Link(ends["control"], ends["data"])))
