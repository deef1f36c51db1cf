"""A port for datagrams, with two kinds of made-up messages."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from strew.errors import ProtocolError
from strew.net.ports.datagram import DatagramPort, Kind, Label
from strew.protocol.messages import Datagram, DatagramReceived
from strew.security.fleet_key import FleetKey
from tests.net.ends import KEY

LOOPBACK = "127.0.0.1"

HONEST = "198.51.100.7"


class Note(Datagram, frozen=True, gc=False):
    """A message of the first kind."""

    text: str


class Alert(Datagram, frozen=True, gc=False):
    """Another one of the same kind."""

    text: str


class Query(Datagram, frozen=True, gc=False):
    """A message of the second kind; its bytes begin like a bencoded dictionary."""

    question: bytes


def encode_text(message: Note | Alert) -> bytes:
    mark = b"!" if isinstance(message, Alert) else b"."
    return mark + message.text.encode()


def decode_text(data: bytes) -> Note | Alert:
    text = data[1:].decode("ascii", "replace")
    if data[:1] == b"!":
        return Alert(text)
    if data[:1] == b".":
        return Note(text)
    raise ProtocolError("neither a note nor an alert")


def encode_query(message: Query) -> bytes:
    return b"d" + message.question + b"e"


def decode_query(data: bytes) -> Query:
    if data[:1] != b"d" or data[-1:] != b"e":
        raise ProtocolError("no question")
    return Query(data[1:-1])


TEXTS: Kind[Note | Alert] = Kind(Label.GOSSIP, (Note, Alert), encode_text, decode_text)
QUERIES = Kind(Label.DHT, (Query,), encode_query, decode_query)


class Endpoint:
    """A port whose clock stands until it is moved, and the messages that it received."""

    def __init__(
        self, *, key: FleetKey = KEY, kinds: tuple[Kind[Any], ...] = (TEXTS, QUERIES)
    ) -> None:
        self.now = 1000.0
        self.events: list[DatagramReceived] = []
        self.after_message: Callable[[], None] = lambda: None
        """Called after each message."""
        self.port = DatagramPort(key, kinds, self._received, lambda: self.now)

    def _received(self, event: DatagramReceived) -> None:
        self.events.append(event)
        self.after_message()

    async def listen(self) -> Endpoint:
        await self.port.listen(LOOPBACK, 0)
        return self

    def send(self, receiver: Endpoint, message: Datagram) -> None:
        self.port.send(LOOPBACK, receiver.port.port, message)

    def receive(self, data: bytes, host: str = HONEST, times: int = 1) -> None:
        """Pass a datagram to the port, as the event loop does."""
        for _ in range(times):
            self.port.datagram_received(data, (host, 7301))

    @property
    def messages(self) -> list[Datagram]:
        return [event.message for event in self.events]

    @property
    def dropped(self) -> dict[str, int]:
        """Reasons that were counted."""
        return {str(fault): count for fault, count in self.port.dropped.items() if count}
