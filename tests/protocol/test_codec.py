"""Bytes and messages: every message survives the round trip, every lie is refused."""

from __future__ import annotations

import struct

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from strew.errors import ProtocolError
from strew.protocol.codec import (
    CHUNK_BYTES_MAX,
    CHUNK_HEADER_BYTES,
    CONTROL_FRAME_BYTES_MAX,
    SLICE_BYTES_MAX,
    TOTAL_BYTES_MAX,
    TYPE_BATCHES,
    TYPE_BREAK,
    TYPE_CHUNK,
    ChunkHeader,
    FrameReader,
    Hello,
    decode,
    decode_hello,
    encode,
    encode_hello,
    frame,
    pack_chunk_header,
    unpack_chunk_header,
)
from strew.protocol.messages import (
    BadChunk,
    Cancel,
    Close,
    Have,
    Join,
    Leave,
    Nack,
    Offer,
    Passed,
    PlanMember,
    Renew,
    Request,
    Role,
    Wire,
)
from strew.protocol.streams import (
    MEMBERS_MAX,
    RUN_BYTES_MAX,
    SLICE_BYTES_MIN,
    TREES,
    Backlog,
    Report,
    Route,
    Subscribe,
    Unroute,
    Unsubscribe,
)
from strew.protocol_number import PROTOCOL
from strew.swarm.haves import INDEXES_MAX

key = st.integers(0, (1 << 64) - 1)
index = st.integers(0, (1 << 32) - 1)
indexes = st.lists(index, max_size=50)
zones = st.text(st.characters(min_codepoint=ord("!"), max_codepoint=ord("~")), max_size=64)
members = st.builds(PlanMember, st.text(max_size=40), st.text(max_size=40), st.integers(0, 65535))
tree, ids = st.integers(0, TREES - 1), st.text(max_size=32)

messages = st.one_of(
    st.builds(Join, key, st.text(), st.binary(), index, zones, st.booleans(), st.booleans()),
    *(st.builds(kind, key) for kind in (Leave, Offer, Close)),
    *(st.builds(kind, key, index) for kind in (Request, Renew, Nack, Cancel, BadChunk, Passed)),
    st.builds(Have, key, indexes),
    st.builds(
        Route,
        *(key, tree, index, index, ids, st.booleans(), st.binary()),
        *(st.integers(SLICE_BYTES_MIN, RUN_BYTES_MAX), st.lists(members, max_size=4), indexes),
    ),
    st.builds(Unroute, key, tree),
    st.builds(Backlog, key),
    st.builds(Subscribe, key, st.binary(), st.binary()),
    st.builds(Unsubscribe, key, tree, index, index),
    st.builds(Report, key, tree, index, ids, index, st.tuples(ids, ids)),
)


def frames(data: bytes, limit_bytes: int = CONTROL_FRAME_BYTES_MAX) -> list[tuple[int, bytes]]:
    return list(FrameReader(limit_bytes).feed(data))


# --- control ------------------------------------------------------------------------------------


@given(st.lists(messages, min_size=1, max_size=5), st.data())
def test_messages_survive_the_round_trip_however_the_stream_is_cut(
    sent: list[Wire], data: st.DataObject
) -> None:
    stream = b"".join(encode(message) for message in sent)
    cuts = sorted(data.draw(st.lists(st.integers(0, len(stream)), max_size=8)))
    reader = FrameReader(CONTROL_FRAME_BYTES_MAX)
    received = []
    for start, end in zip([0, *cuts], [*cuts, len(stream)], strict=True):
        received += [decode(kind, body) for kind, body in reader.feed(stream[start:end])]
    assert received == sent
    assert reader.rest() == b""


def test_an_unknown_type_is_refused() -> None:
    with pytest.raises(ProtocolError, match="unknown type 119"):
        decode(0x77, b"")


def test_fields_that_a_later_version_appends_are_ignored() -> None:
    assert decode(0x15, msgspec.msgpack.encode([1, 2, "new", {"more": 1}])) == Request(1, 2)


def test_fields_that_a_later_version_may_leave_out_have_defaults() -> None:
    assert decode(0x10, msgspec.msgpack.encode([1, "a", b"", 3])) == Join(1, "a", b"", 3)


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"\xff",
        b"\xc1",
        msgspec.msgpack.encode([]),
        msgspec.msgpack.encode([1]),
        msgspec.msgpack.encode(["1", 2]),
        msgspec.msgpack.encode([1, 2.5]),
        msgspec.msgpack.encode({"swarm": 1, "index": 2}),
        msgspec.msgpack.encode([1, 2])[:-1],
        msgspec.msgpack.encode([1, 2]) + b"more",
        b"\x91" * 2000,
    ],
    ids=repr,
)
def test_a_body_that_does_not_fit_its_type_is_a_protocol_error(body: bytes) -> None:
    with pytest.raises(ProtocolError, match="Request"):
        decode(0x15, body)


def test_text_that_is_not_utf8_is_a_protocol_error() -> None:
    with pytest.raises(ProtocolError, match="Join"):
        decode(0x10, b"\x94\x01\xa2\xff\xfe\xc4\x00\x03")


@given(st.integers(0, 255), st.binary(max_size=300))
def test_no_bytes_raise_anything_but_protocol_errors(kind: int, body: bytes) -> None:
    try:
        decode(kind, body)
    except ProtocolError as error:
        assert "\n" not in error.message


ID, NUMBER, BITS = "f" * 32, (1 << 63) - 1, bytes((1 << 20) // 8 + 1)
BELOW = [PlanMember(ID, ":".join(["ffff"] * 8), 65535)] * MEMBERS_MAX
SIZES = [MEMBERS_MAX] * MEMBERS_MAX
ROUTE = Route(NUMBER, 1, NUMBER, NUMBER, ID, True, BITS, RUN_BYTES_MAX, BELOW, SIZES)


@pytest.mark.parametrize(
    ("valid", "beyond"),
    [
        (ROUTE, {"tree": TREES, "plan": NUMBER + 1, "version": -1, "origin": ID + "f"}),
        (ROUTE, {"slice_bytes": RUN_BYTES_MAX + 1, "sizes": [*SIZES, 1]}),
        (ROUTE, {"slice_bytes": SLICE_BYTES_MIN - 1, "below": [*BELOW, BELOW[0]], "sizes": [-1]}),
        (Unroute(1, 0), {"tree": -1}),
        (Subscribe(1, BITS, BITS), {"first": None}),
        (Unsubscribe(1, 1, NUMBER, NUMBER), {"tree": TREES, "plan": -1, "version": NUMBER + 1}),
        (Report(1, 1, 0, ID, NUMBER, (ID,) * TREES), {"peers": (ID,) * (TREES + 1), "tree": TREES}),
        (Report(1, 1, 0, ID, 0, ()), {"peers": (ID + "f",), "reporter": ID + "f", "finding": -1}),
    ],
)
def test_the_messages_of_streams_fit_a_frame_and_have_limits(valid: Wire, beyond: dict) -> None:
    assert decode(*frames(encode(valid))[0]) == valid
    for field, value in beyond.items():
        [found] = frames(encode(msgspec.structs.replace(valid, **{field: value})))
        with pytest.raises(ProtocolError, match=type(valid).__name__):
            decode(*found)


def test_the_largest_messages_fit_into_a_frame() -> None:
    encode_fits(Have((1 << 64) - 1, [1 << 20] * INDEXES_MAX))
    encode_fits(Join((1 << 64) - 1, "blake3:" + "f" * 64, bytes((1 << 20) // 8 + 1), 1 << 20, "z"))


def encode_fits(message: Wire) -> None:
    assert len(encode(message)) <= CONTROL_FRAME_BYTES_MAX


# --- frames -------------------------------------------------------------------------------------


@pytest.mark.parametrize("length", [0, 101, 0xFFFFFFFF])
def test_a_length_outside_the_limit_is_refused_before_the_body(length: int) -> None:
    assert len(frames(frame(1, bytes(99)), limit_bytes=100)) == 1
    with pytest.raises(ProtocolError, match="frame of"):
        frames(struct.pack("!IB", length, 0x13), limit_bytes=100)


def test_frames_before_an_invalid_one_are_read() -> None:
    reader = FrameReader(100)
    found = []
    with pytest.raises(ProtocolError):
        for read in reader.feed(encode(Offer(1)) + b"\xff\xff\xff\xff\x00"):
            found.append(read)
    assert len(found) == 1


def test_what_is_left_over_can_be_taken_out() -> None:
    reader = FrameReader(100)
    stream = reader.feed(encode(Offer(1)) + b"\x00\x00\x00")
    next(stream)
    assert reader.rest() == b"\x00\x00\x00"
    assert reader.rest() == b""


# --- HELLO --------------------------------------------------------------------------------------


def hello(**fields: object) -> Hello:
    plain: dict[str, object] = {
        "protocol": PROTOCOL,
        "node": "a" * 32,
        "epoch": "0123456789abcdef",
        "session": "fedcba",
        "channel": "data",
        "port": 7301,
        "zone": "rack-7",
        "nonce": bytes(32),
    }
    return Hello(**{**plain, **fields})  # type: ignore[arg-type]


def test_a_hello_survives_the_round_trip() -> None:
    assert decode_hello(encode_hello(hello())) == hello()


@pytest.mark.parametrize(
    "fields",
    [
        {"node": "a" * 31},
        {"node": "A" * 32},
        {"node": "g" * 32},
        {"epoch": "f" * 33},
        {"epoch": "../etc"},
        {"session": "f" * 33},
        {"session": "\n"},
        {"channel": "both"},
        {"port": -1},
        {"port": 65536},
        {"nonce": bytes(31)},
        {"nonce": b""},
        {"zone": "z" * 65},
    ],
    ids=str,
)
def test_a_hello_that_breaks_a_limit_is_refused(fields: dict[str, object]) -> None:
    with pytest.raises(ProtocolError, match="HELLO"):
        decode_hello(encode_hello(hello(**fields)))


def test_a_later_hello_may_have_more_fields() -> None:
    body = msgspec.msgpack.encode([*msgspec.structs.astuple(hello()), "more"])
    assert decode_hello(body) == hello()


# --- chunk headers --------------------------------------------------------------------------------

slices = st.integers(1, SLICE_BYTES_MAX)
headers = st.builds(
    lambda swarm, chunk, offset, size, after, role: ChunkHeader(
        TYPE_CHUNK,
        swarm,
        chunk,
        offset,
        min(offset + size + after, CHUNK_BYTES_MAX),
        role,
        size,
    ),
    key,
    index,
    st.integers(0, CHUNK_BYTES_MAX - SLICE_BYTES_MAX),
    slices,
    st.integers(0, 1 << 20),
    st.sampled_from(Role),
)


@given(headers)
def test_a_chunk_header_survives_the_round_trip(header: ChunkHeader) -> None:
    data = pack_chunk_header(header)
    assert len(data) == CHUNK_HEADER_BYTES
    assert unpack_chunk_header(data) == header


def test_a_header_names_the_chunks_of_a_run_up_to_a_limit() -> None:
    assert unpack_chunk_header(header(further=31)).indexes == range(2, 34)
    with pytest.raises(ProtocolError, match="run of 33 chunks"):
        unpack_chunk_header(header(further=32))


def header(**fields: int) -> bytes:
    plain = ChunkHeader(TYPE_CHUNK, 1, 2, 0, 1000, 0, 1000)
    return pack_chunk_header(plain._replace(**fields))


@pytest.mark.parametrize(
    "data",
    [
        header(kind=0x13),
        header(kind=0),
        header(role=3),
        header(slice_bytes=0),
        header(slice_bytes=1001),
        header(offset=1),
        header(offset=0xFFFFFFFF),
        header(total=999),
        header(total=TOTAL_BYTES_MAX + 1),
        header(kind=TYPE_BATCHES, slice_bytes=10),
        header(kind=TYPE_BATCHES, total=2 << 20, slice_bytes=2 << 20),
        header(total=CHUNK_BYTES_MAX, slice_bytes=CHUNK_BYTES_MAX + 1),
        header(kind=TYPE_BREAK, slice_bytes=10),
        b"\x00\x00\x00\x00" + header()[4:],
        b"\x00\x00\x00\x17" + header()[4:],
        b"\xff\xff\xff\xff" + header()[4:],
    ],
    ids=range(16),
)
def test_an_inconsistent_chunk_header_is_refused(data: bytes) -> None:
    with pytest.raises(ProtocolError):
        unpack_chunk_header(data)


def test_a_break_has_no_payload() -> None:
    seen = unpack_chunk_header(header(kind=TYPE_BREAK, slice_bytes=0))
    assert (seen.kind, seen.slice_bytes) == (TYPE_BREAK, 0)
