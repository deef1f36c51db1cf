"""Carries TCP connections from a host to the sender's node, inside the session of its remote shell.

The host listens on loopback, and each connection there becomes a *stream* with a number. Nothing
else changes for the two nodes, so TLS, limits, packing and patches work as on any link. sshd need
not allow forwarding, and no second login is needed.

    to the host     frames on its standard input: stream (4 bytes), length (4 bytes), data
    to the sender   events `tunnel` with `stream` and `data` in base64; there is little of it

The host opens a stream with an event that has the next number. After that, empty data ends it.
Stream 0 has the sender's own messages.

Streams have no window, so they fill a link as well as the remote shell does. A receiver gets only
the chunks that it has requested (strew.swarm.sites.importing), which bounds what waits for it.
"""

import asyncio
import base64
import itertools
import struct
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from strew.client.output.listener import Listener
from strew.content.reference import LOCALHOST, Address
from strew.errors import ProtocolError, UnavailableError
from strew.tasks import Tasks

if TYPE_CHECKING:
    from strew.client.copy.shells import Session

MESSAGES: Final = 0
"""The stream of the sender's own messages. Each frame is one."""

FRAME_BYTES_MAX: Final = 256 << 10

STREAMS_MAX: Final = 32
"""The most streams that are open at once. A link takes two, and a host that reads chunks over HTTP
eight. Any user of a host can connect to its end, and each stream costs the sender two
descriptors."""

WAITING_BYTES_MAX: Final = 64 << 20
"""If a node leaves more than this unread, all streams wait for it."""

_HEAD: Final = struct.Struct("!II")


def frame(stream: int, data: bytes) -> bytes:
    return _HEAD.pack(stream, len(data)) + data


def _damaged() -> ProtocolError:
    return ProtocolError(
        "the remote shell has changed the data", hint="use one without a terminal, such as ssh -T"
    )


class _Streams:
    """The connections at one end. `send` gives data to the other end."""

    def __init__(self, send: Callable[[int, bytes], Awaitable[None]]) -> None:
        self._send = send
        self._writers: dict[int, asyncio.StreamWriter] = {}

    @property
    def is_full(self) -> bool:
        return len(self._writers) >= STREAMS_MAX

    def add(self, stream: int, writer: asyncio.StreamWriter) -> None:
        writer.transport.set_write_buffer_limits(WAITING_BYTES_MAX)
        self._writers[stream] = writer

    async def carry(self, stream: int, reader: asyncio.StreamReader) -> None:
        """Send what a connection brings, until either end closes it."""
        try:
            with suppress(UnavailableError, OSError):
                while data := await reader.read(FRAME_BYTES_MAX):
                    await self._send(stream, data)
            with suppress(UnavailableError, OSError):  # whoever reads the session learns why
                await self._send(stream, b"")
        finally:
            self._writers.pop(stream).close()

    async def deliver(self, stream: int, data: bytes) -> None:
        """Pass on what the other end has sent. The stream may have ended here meanwhile."""
        writer = self._writers.get(stream)
        if writer is None or writer.is_closing():
            return
        if not data:
            writer.close()
            return
        writer.write(data)
        with suppress(OSError):
            await writer.drain()

    def abort(self) -> None:
        for writer in self._writers.values():
            writer.transport.abort()


class SenderEnd:
    """Connects the streams of one host to the node at `node`, and enters them in its `tunnels`
    (strew.net.ports.port)."""

    def __init__(
        self, session: "Session", node: Address, tunnels: dict[tuple[str, int], float]
    ) -> None:
        self._session = session
        self._node = node
        self._tunnels = tunnels
        self._streams = _Streams(lambda stream, data: session.write(frame(stream, data)))
        self._last = MESSAGES
        self._tasks = Tasks()

    async def take(self, stream: int, text: str) -> None:
        """Handle an event `tunnel`. Raises ProtocolError if it is damaged."""
        if stream == self._last + 1:
            self._last = stream
            if self._streams.is_full or not await self._open(stream):
                self._session.send(frame(stream, b""))
            return
        try:
            data = base64.b64decode(text, validate=True)
        except ValueError:
            raise _damaged() from None
        await self._streams.deliver(stream, data)

    async def _open(self, stream: int) -> bool:
        try:
            reader, writer = await asyncio.open_connection(*self._node, limit=FRAME_BYTES_MAX)
        except OSError:
            return False
        address = writer.get_extra_info("sockname")[:2]
        self._tunnels[address] = 0.0
        self._streams.add(stream, writer)
        carrying = self._tasks.start(self._streams.carry(stream, reader))
        carrying.add_done_callback(lambda _: self._tunnels.pop(address, None))
        return True

    async def aclose(self) -> None:
        self._streams.abort()
        await self._tasks.aclose()


class HostEnd:
    """Listens on loopback once it is needed, and sends its events to `out`."""

    def __init__(self, out: Listener) -> None:
        self.tunnels: dict[tuple[str, int], float] = {}
        """The address of this end with its shortest round trip, for strew.net.ports.port."""
        self._out = out
        self._loop = asyncio.get_running_loop()
        self._streams = _Streams(self._send)
        self._numbers = itertools.count(MESSAGES + 1)
        self._unanswered: dict[int, float] = {}
        """When each stream was opened, until it gets data."""
        self._server: asyncio.Server | None = None
        self._tasks = Tasks()

    async def address(self) -> Address:
        """Where this machine reaches the sender's node. Raises UnavailableError."""
        if self._server is None:
            try:
                self._server = await asyncio.start_server(self._accept, LOCALHOST, 0)
            except OSError as error:
                raise UnavailableError(
                    f"cannot reach the sender, nor listen on {LOCALHOST} for a tunnel to it: "
                    f"{error.strerror}",
                    hint="check that the loopback interface is up",
                ) from None
            self.tunnels[self._server.sockets[0].getsockname()] = 0.0
        return Address(*self._server.sockets[0].getsockname())

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._streams.is_full:
            writer.close()
            return
        stream = next(self._numbers)
        self._streams.add(stream, writer)
        self._out.event("tunnel", stream=stream, data="")
        self._unanswered[stream] = self._loop.time()
        self._tasks.start(self._streams.carry(stream, reader))

    async def _send(self, stream: int, data: bytes) -> None:
        self._out.event("tunnel", stream=stream, data=base64.b64encode(data).decode())

    async def read(self, source: asyncio.StreamReader, on_message: Callable[[bytes], None]) -> None:
        """Handle the frames of the sender until they end. Raises ProtocolError if they are
        damaged."""
        with suppress(asyncio.IncompleteReadError):
            while True:
                stream, length_bytes = _HEAD.unpack(await source.readexactly(_HEAD.size))
                if length_bytes > FRAME_BYTES_MAX:
                    raise _damaged()
                data = await source.readexactly(length_bytes)
                if stream == MESSAGES:
                    on_message(data)
                else:
                    self._measure(stream)
                    await self._streams.deliver(stream, data)

    def _measure(self, stream: int) -> None:
        if (sent_s := self._unanswered.pop(stream, None)) is not None:
            rtt_s = self._loop.time() - sent_s
            for address, known_s in self.tunnels.items():
                self.tunnels[address] = min(rtt_s, known_s or rtt_s)

    async def aclose(self) -> None:
        if self._server is not None:
            self._server.close()
        self._streams.abort()
        await self._tasks.aclose()
