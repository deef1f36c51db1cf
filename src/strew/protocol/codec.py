"""Encoding and decoding of peer messages, with size limits; without I/O.

A frame has a length (4 bytes, big-endian, of all that follows), a type byte and a body. Control
messages are msgpack arrays. Chunks are sent on the data connection in slices, each with a fixed
header:

    length u32 · type u8 = 0x40 · swarm u64 · index u32 · offset u32 · total u32 · role u8 ·
    form u8 · further u8

(length - 24) bytes of payload follow.

README.md in this folder describes the protocol for other implementations.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Annotated, NamedTuple

import msgspec

from strew.errors import ProtocolError
from strew.protocol.gateways import Enrol, Feeders, Fetching, Gateway, Inlet
from strew.protocol.hidden import ManifestPart, ManifestWanted, NarrowPath, NewName
from strew.protocol.lanes import LANE_CHANNELS, LanesGranted, LanesWanted
from strew.protocol.messages import (
    BadChunk,
    Cancel,
    Close,
    Distance,
    Have,
    Join,
    Leave,
    Nack,
    Offer,
    Passed,
    Renew,
    Request,
    Role,
    Wire,
    ZoneText,
)
from strew.protocol.pacing import Claims, Echo, Pace, Priority
from strew.protocol.packing import Unpacks
from strew.protocol.paths import Attached, Filler, Stretched
from strew.protocol.resting import Rest
from strew.protocol.streams import Backlog, Report, Route, Subscribe, Unroute, Unsubscribe
from strew.protocol_number import PROTOCOL, Build, MismatchError

PREFACE = b"\x00strew\r\n"
"""First bytes of a peer connection. No HTTP request begins with a zero byte."""

CONTROL_FRAME_BYTES_MAX = 1 << 20
"""The size limit of a control frame. It is large enough for a route of 10,000 machines, and for a
bitfield of 2^20 chunks."""

HANDSHAKE_FRAME_BYTES_MAX = 1024
"""Limit before the peer has proved the fleet key."""

SLICE_BYTES_MAX = 3 << 19
"""Maximum payload of a frame, which is also the size of a receive buffer. Chunks have 1 MiB on
average and mostly fit into one slice. A lane that takes long slices has no such limit."""

INTERLEAVED_MAX = 8
"""Chunks that may be unfinished on a data connection, each of another swarm."""

CHUNK_BYTES_MAX = 8 << 20
"""Largest chunk allowed in a manifest: twice the largest average. No run is longer either."""

TOTAL_BYTES_MAX = 2 * CHUNK_BYTES_MAX
"""The longest chunk of a provisional artifact, which is a group of others."""

RUN_CHUNKS_MAX = 32
"""Consecutive chunks that may be sent as one *run*."""

SLOW_RUN_S = 1.0
"""A run that takes longer is on a link that has become slow, as after a change of a rate limit. Its
chunks then count as they arrive."""

TYPE_HELLO = 0x01
TYPE_READY = 0x02
"""The dialler has accepted the listener's HELLO. It has no body."""
TYPE_REFUSAL = 0x03
"""The answer to a HELLO of another protocol, with the listener's `Build.text`."""
TYPE_CHUNK = 0x40
TYPE_BREAK = 0x41
"""No more slices of this chunk will follow. It has no payload."""
TYPE_BATCHES = 0x42
"""The signed batches of digests for the chunk or run that follows (strew.content.growing)."""

_TYPES: dict[int, type[Wire]] = {
    0x10: Join,
    0x11: Leave,
    0x12: Have,
    0x13: Offer,
    0x14: Close,
    0x15: Request,
    0x16: Renew,
    0x17: Nack,
    0x18: Cancel,
    0x1A: Passed,
    0x1B: BadChunk,
    0x1E: Distance,
    0x1F: Gateway,
    0x20: Enrol,
    0x21: Inlet,
    0x22: Feeders,
    0x23: Fetching,
    0x24: ManifestWanted,
    0x25: ManifestPart,
    0x26: NewName,
    0x27: NarrowPath,
    0x28: Priority,
    0x29: Pace,
    0x2A: Echo,
    0x2B: Claims,
    0x2C: Unpacks,
    0x2D: Rest,
    0x2E: LanesWanted,
    0x2F: LanesGranted,
    0x30: Route,
    0x31: Unroute,
    0x32: Subscribe,
    0x33: Unsubscribe,
    0x34: Report,
    0x35: Backlog,
    0x38: Attached,
    0x39: Stretched,
    0x3A: Filler,
}
_NUMBERS = {kind: number for number, kind in _TYPES.items()}
_DECODERS = {number: msgspec.msgpack.Decoder(kind) for number, kind in _TYPES.items()}
_ENCODER = msgspec.msgpack.Encoder()
_BATCHES = msgspec.msgpack.Decoder(Annotated[list[bytes], msgspec.Meta(max_length=RUN_CHUNKS_MAX)])
_FRAME = struct.Struct("!IB")
_CHUNK = struct.Struct("!IBQIIIBBB")
CHUNK_HEADER_BYTES = _CHUNK.size
_CHUNK_BODY_BYTES = CHUNK_HEADER_BYTES - 4


class ChunkHeader(NamedTuple):
    """Header of a slice. `total` is the length of the chunk or its record in bytes. `form` has the
    bits of strew.protocol.packing.Form. In a run, this many `further` chunks follow the first, and
    `offset` and `total` count the bytes of all."""

    kind: int
    swarm: int
    chunk: int
    offset: int
    total: int
    role: int
    slice_bytes: int
    form: int = 0
    further: int = 0

    @property
    def indexes(self) -> range:
        """The chunk, or those of the run."""
        return range(self.chunk, self.chunk + 1 + self.further)


class Hello(msgspec.Struct, frozen=True, array_like=True):
    """The first message of each side.

    `session` pairs the control and the data connection of one dial; `epoch` is new at each start of
    the process; `port` is where the sender listens, 0 if nowhere. If both sides of a data
    connection with TLS say `takes_plain_payload`, its frames are not encrypted. Else their keys
    follow from both `nonce`.
    """

    protocol: int
    node: str
    epoch: str
    session: str
    channel: str
    port: int
    zone: ZoneText
    nonce: bytes
    takes_plain_payload: bool = False


class _Numbered(msgspec.Struct, array_like=True):
    """The start of a HELLO in all protocols."""

    protocol: int


_HELLO = msgspec.msgpack.Decoder(Hello)
_NUMBERED = msgspec.msgpack.Decoder(_Numbered)


def frame(kind: int, body: bytes) -> bytes:
    """Encode a frame of any type."""
    return _FRAME.pack(len(body) + 1, kind) + body


def encode(message: Wire) -> bytes:
    """Encode a control message as a frame."""
    return frame(_NUMBERS[type(message)], _ENCODER.encode(message))


def decode(kind: int, body: bytes | memoryview) -> Wire:
    """The message of a frame. Raises ProtocolError for an unknown type, and for a body that does
    not fit its type."""
    decoder = _DECODERS.get(kind)
    if decoder is None:
        raise ProtocolError(f"frame of the unknown type {kind} on a control connection")
    try:
        return decoder.decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        name = _TYPES[kind].__name__
        raise ProtocolError(f"{name} message from a peer cannot be read: {error}") from None


def encode_hello(hello: Hello) -> bytes:
    """Encode the body of a HELLO frame."""
    return _ENCODER.encode(hello)


def decode_hello(body: bytes) -> Hello:
    """Decode the body of a HELLO frame. Raises ProtocolError, which may be a MismatchError."""
    try:
        if (protocol := _NUMBERED.decode(body).protocol) != PROTOCOL:
            raise MismatchError(Build(protocol, "?"))
        hello = _HELLO.decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ProtocolError(f"HELLO from a peer cannot be read: {error}") from None
    hexadecimal = all(c in "0123456789abcdef" for c in hello.node + hello.epoch + hello.session)
    if len(hello.node) != 32 or not hexadecimal or len(hello.session) > 32 or len(hello.epoch) > 32:
        raise ProtocolError(
            "HELLO from a peer has an invalid id: ids are hex digits, 32 for the node"
        )
    if hello.channel not in ("control", "data", *LANE_CHANNELS) or not 0 <= hello.port <= 65535:
        raise ProtocolError("HELLO from a peer has an unknown channel or a port out of range")
    if len(hello.nonce) != 32:
        raise ProtocolError("HELLO from a peer has a nonce that is not 32 bytes")
    return hello


def pack_chunk_header(header: ChunkHeader) -> bytes:
    """Encode the 28 bytes before a slice."""
    return _CHUNK.pack(
        _CHUNK_BODY_BYTES + header.slice_bytes,
        header.kind,
        header.swarm,
        header.chunk,
        header.offset,
        header.total,
        header.role,
        header.form,
        header.further,
    )


def unpack_chunk_header(data: bytes | bytearray | memoryview) -> ChunkHeader:
    """Decode a slice header. Raises ProtocolError if its lengths are too large or inconsistent."""
    length, kind, swarm, index, offset, total, role, form, further = _CHUNK.unpack(data)
    slice_bytes = length - _CHUNK_BODY_BYTES
    if kind not in (TYPE_CHUNK, TYPE_BREAK, TYPE_BATCHES):
        raise ProtocolError(
            f"frame of type {kind} on a data connection; only chunks are allowed there"
        )
    if slice_bytes < 0 or total > TOTAL_BYTES_MAX:
        raise ProtocolError(f"slice of {slice_bytes} bytes of a chunk of {total}: too large")
    if offset + slice_bytes > total or (kind == TYPE_BREAK) != (slice_bytes == 0):
        raise ProtocolError(f"slice of {slice_bytes} bytes at {offset} in a chunk of {total}")
    if kind == TYPE_BATCHES and (further or not total == slice_bytes <= SLICE_BYTES_MAX):
        raise ProtocolError(f"batches of {total} bytes in a slice of {slice_bytes}")
    if role > Role.STREAMED:
        raise ProtocolError(f"slice with the unknown role {role}")
    if further >= RUN_CHUNKS_MAX:
        raise ProtocolError(f"run of {further + 1} chunks; the maximum is {RUN_CHUNKS_MAX}")
    return ChunkHeader(kind, swarm, index, offset, total, role, slice_bytes, form, further)


def encode_batches(swarm: int, batches: list[bytes]) -> bytes:
    """Encode the frame with the signed batches for the next chunk or run of a swarm."""
    body = _ENCODER.encode(batches)
    return pack_chunk_header(ChunkHeader(TYPE_BATCHES, swarm, 0, 0, len(body), 0, len(body))) + body


def decode_batches(payload: memoryview) -> list[bytes]:
    """The signed batches in the payload of such a frame. Raises ProtocolError."""
    try:
        return list(_BATCHES.decode(payload))
    except msgspec.DecodeError as error:
        raise ProtocolError(f"batches of digests from a peer cannot be read: {error}") from None


class FrameReader:
    """Splits a byte stream into frames. It keeps at most one incomplete frame."""

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self._buffer = bytearray()

    def feed(self, data: bytes | memoryview) -> Iterator[tuple[int, bytes]]:
        """Yield the type and body of each complete frame. Raises ProtocolError if one is too long.
        Exhaust the iterator, or call `rest`, before the next call."""
        buffer = self._buffer
        buffer += data
        while len(buffer) >= 5:
            length, kind = _FRAME.unpack_from(buffer)
            if not 1 <= length <= self.limit_bytes:
                raise ProtocolError(f"frame of {length} bytes; the maximum is {self.limit_bytes}")
            end = 4 + length
            if len(buffer) < end:
                return
            body = bytes(buffer[5:end])
            del buffer[:end]
            yield kind, body

    def rest(self) -> bytes:
        """Remove and return the buffered data."""
        data = bytes(self._buffer)
        self._buffer.clear()
        return data
