"""The first messages of every peer connection, inside TLS; without I/O.

    dialler  -> PREFACE, HELLO
    listener -> HELLO
    dialler  -> READY

TLS has proved both sides. With READY, a listener takes no connection that its dialler has given up.
"""

from __future__ import annotations

from collections.abc import Callable

from strew.errors import ProtocolError
from strew.protocol.codec import (
    HANDSHAKE_FRAME_BYTES_MAX,
    PREFACE,
    TYPE_HELLO,
    TYPE_READY,
    TYPE_REFUSAL,
    FrameReader,
    Hello,
    decode_hello,
    encode_hello,
    frame,
)
from strew.protocol_number import OWN, MismatchError, build_in
from strew.security.access.wire import begins_link

REFUSAL = frame(TYPE_REFUSAL, OWN.text.encode())
"""What a listener sends after a MismatchError, so that the dialler can name both versions."""


class Handshake:
    """One side of the handshake. Pass received data to `feed` and send what it returns, until
    `done`.

    Then `peer` is the other side's Hello, and `rest` is data that was received after the handshake.
    """

    def __init__(self, own: Hello, answer: Callable[[Hello], Hello] | None = None) -> None:
        """A dialler sends `own`. A listener gives `answer`, which makes its Hello from the
        dialler's; of `own` it uses only the node id."""
        self.own = own
        """The Hello of this side; a listener's is final once `peer` is set."""
        self._channel = own.channel
        self._answer = answer
        self._dialled = answer is None
        self._reader = FrameReader(HANDSHAKE_FRAME_BYTES_MAX)
        self._preface = b"" if self._dialled else PREFACE
        self.peer: Hello | None = None
        self.done = False
        self.rest = b""

    def start(self) -> bytes:
        """The dialler's first message."""
        assert self._dialled
        return PREFACE + frame(TYPE_HELLO, encode_hello(self.own))

    def feed(self, data: bytes) -> bytes:
        """Process received data and return the reply. ProtocolError: not a strew node.
        MismatchError: another protocol."""
        if self._preface:
            head = min(len(self._preface), len(data))
            if data[:head] != self._preface[:head]:
                raise ProtocolError(
                    "connection does not start with a handshake of the peer protocol"
                )
            self._preface, data = self._preface[head:], data[head:]
        reply = b""
        for kind, body in self._reader.feed(data):
            reply += self._step(kind, body)
            if self.done:
                self.rest = self._reader.rest()
                break
        return reply

    def _step(self, kind: int, body: bytes) -> bytes:
        if kind == TYPE_REFUSAL and self._dialled:
            raise MismatchError(build_in(body.decode("ascii", "replace")))
        if not begins_link(kind):
            raise ProtocolError(f"frame of type {kind} before the handshake ended")
        if kind == TYPE_HELLO and self.peer is None:
            self.peer = decode_hello(body)
            self._check(self.peer)
            if self._answer is None:
                self.done = True
                return frame(TYPE_READY, b"")
            self.own = self._answer(self.peer)
            return frame(TYPE_HELLO, encode_hello(self.own))
        if kind == TYPE_READY and self.peer is not None:
            self.done = True
            return b""
        raise ProtocolError(f"frame of type {kind} unexpected in this step of the handshake")

    def _check(self, peer: Hello) -> None:
        if peer.node == self.own.node:
            raise ProtocolError("this is the node's own address")
        if self._dialled and peer.channel != self._channel:
            raise ProtocolError("peer answered with the wrong channel")
