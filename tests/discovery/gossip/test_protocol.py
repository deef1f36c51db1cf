"""Encoding and validation of gossip messages, and the estimate of their size."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from strew.discovery.gossip.protocol import (
    BUCKETS,
    DATAGRAM_BYTES_MAX,
    EXCHANGE_BYTES_MAX,
    FOLLOWS_MANY,
    HOLDERS_MAX,
    INCARNATION_MAX,
    RUMOUR_BYTES_MAX,
    Ack,
    Differences,
    Entries,
    ExchangeMessage,
    Held,
    Holder,
    Member,
    MemberState,
    Message,
    Nack,
    Named,
    Ping,
    PingRequest,
    Rumour,
    Summary,
    Tidings,
    decode,
    decode_exchange,
    encode,
    encoded_follows,
    is_unicast,
    named,
    wire_bytes,
)
from strew.errors import ProtocolError
from strew.protocol.publication import Publication
from tests.discovery.gossip.makers import (
    dead,
    held,
    holder,
    member,
    named_rumour,
    peer_id,
    publication,
    suspect,
)

ME = member(1, zone="rack-1")
RUMOURS = (suspect(2, 3), named_rumour(), held(4))
NO_SUMS = (0,) * BUCKETS
ALL_SUMS = ((1 << 64) - 1,) * BUCKETS

DATAGRAMS: list[Message] = [
    Ping(ME, 7, RUMOURS),
    PingRequest(ME, 7, peer_id(2), RUMOURS),
    Ack(ME, 7, "", RUMOURS),
    Ack(ME, 7, peer_id(2)),
    Nack(ME, 7),
    Tidings(ME, RUMOURS),
]

BODIES: list[ExchangeMessage] = [
    Summary(ME, NO_SUMS, ALL_SUMS, NO_SUMS),
    Differences(ME, {3: b"12345678"}, {}, {31: b""}),
    Entries(ME, RUMOURS, b"1234567812345678"),
]


@pytest.mark.parametrize("message", DATAGRAMS)
def test_a_datagram_survives_encoding(message: Message) -> None:
    assert decode(encode(message)) == message


@pytest.mark.parametrize("message", BODIES)
def test_an_exchange_message_survives_encoding(message: ExchangeMessage) -> None:
    assert decode_exchange(encode(message)) == message


def test_an_idle_exchange_takes_less_than_a_kilobyte_whatever_the_sums() -> None:
    assert len(encode(Summary(ME, ALL_SUMS, ALL_SUMS, ALL_SUMS))) < 1024
    assert len(encode(Differences(ME, {}, {}, {}))) < 128


@given(st.binary(max_size=200))
def test_any_bytes_raise_only_a_protocol_error(data: bytes) -> None:
    for read in (decode, decode_exchange):
        try:
            read(data)
        except ProtocolError:
            pass


@given(st.sampled_from(DATAGRAMS), st.integers(0, 400), st.integers(0, 255))
def test_a_changed_byte_raises_only_a_protocol_error(
    message: Message, place: int, byte: int
) -> None:
    data = bytearray(encode(message))
    data[place % len(data)] = byte
    try:
        decode(data)
    except ProtocolError:
        pass


@given(st.sampled_from(BODIES), st.integers(0, 1000))
def test_a_truncated_exchange_message_is_rejected(message: ExchangeMessage, length: int) -> None:
    data = encode(message)
    with pytest.raises(ProtocolError):
        decode_exchange(data[: length % len(data)])


def test_deep_nesting_is_rejected() -> None:
    with pytest.raises(ProtocolError):
        decode(b"\x91" * DATAGRAM_BYTES_MAX)


def test_a_datagram_over_the_limit_is_rejected() -> None:
    data = encode(Tidings(ME, tuple(member(number) for number in range(20))))
    assert len(data) > DATAGRAM_BYTES_MAX
    with pytest.raises(ProtocolError, match="at most 1200"):
        decode(data)


def test_an_exchange_message_over_the_limit_is_rejected() -> None:
    with pytest.raises(ProtocolError, match="at most"):
        decode_exchange(b"\x00" * (EXCHANGE_BYTES_MAX + 1))


def change(**fields: object) -> bytes:
    """A ping whose sender breaks a rule."""
    return encode(Ping(msgspec.structs.replace(ME, **fields), 1))


@pytest.mark.parametrize(
    "fields",
    [
        {"id": "1234"},
        {"id": "X" * 32},
        {"port": 0},
        {"port": 70_000},
        {"host": "x" * 65},
        {"host": "example.org"},
        {"host": "224.0.0.1"},
        {"host": "0.0.0.0"},
        {"host": "255.255.255.255"},
        {"host": "ff02::1"},
        {"host": ""},
        {"zone": "z" * 65},
        {"zone": "\x1b[2J"},
        {"follows": ("a b",)},
        {"follows": ("a",) * 9},
        {"follows": ("a" * 65, "b" * 64)},
        {"incarnation": -1},
        {"incarnation": INCARNATION_MAX + 1},
        {"state": 4},
        {"by": "1" * 33},
        {"by": "someone"},
    ],
)
def test_an_invalid_sender_is_rejected(fields: dict[str, object]) -> None:
    with pytest.raises(ProtocolError):
        decode(change(**fields))


def test_invalid_rumours_are_dropped() -> None:
    astray = Holder(peer_id(5), "239.1.1.1", 7301)
    replace = msgspec.structs.replace
    wrong: list[Rumour] = [
        replace(member(2), host="::"),
        replace(member(2), host="x\x1b[2J"),
        replace(member(2), zone="rack 1\n"),
        replace(member(2), follows=("$(touch pwned)",)),
        replace(member(2), follows=("a" * 65, "b" * 64)),
        replace(member(2), by="me"),
        Named(publication(), (astray,)),
        Named(publication("$(touch${IFS}pwned):1")),
        Named(publication("x\x1b[31mRED\n:1")),
        Named(publication(name="../up")),
        Named(publication(name="two\nlines")),
    ]
    for rumour in wrong:
        mixed = (RUMOURS[0], rumour, *RUMOURS[1:])
        for message in (
            Tidings(ME, mixed),
            Ping(ME, 7, mixed),
            PingRequest(ME, 7, peer_id(2), mixed),
            Ack(ME, 7, "", mixed),
        ):
            assert decode(encode(message)) == replace(message, rumours=RUMOURS)
        body = Entries(ME, mixed, b"12345678")
        assert decode_exchange(encode(body)) == replace(body, rumours=RUMOURS)


def test_a_withdrawal_has_no_file_name() -> None:
    body = Entries(ME, (Named(publication(name="")),))
    assert decode_exchange(encode(body)) == body


@pytest.mark.parametrize(
    "message",
    [
        Entries(ME, (), b"1234567"),
        Differences(ME, {0: b"1"}, {}, {}),
        Differences(ME, dict.fromkeys(range(BUCKETS + 1), b""), {}, {}),
        Summary(ME, NO_SUMS[1:], NO_SUMS, NO_SUMS),
    ],
)
def test_a_malformed_exchange_message_is_rejected(message: ExchangeMessage) -> None:
    with pytest.raises(ProtocolError):
        decode_exchange(encode(message))


@pytest.mark.parametrize("host", ["10.0.0.1", "127.0.0.1", "fe80::1", "2001:db8::7"])
def test_unicast_addresses_are_accepted(host: str) -> None:
    assert is_unicast(host)


texts = st.text(max_size=64)
members = st.builds(
    Member,
    st.just(peer_id(1)),
    texts,
    st.integers(1, 65535),
    texts,
    st.lists(texts, max_size=8).map(tuple),
    st.integers(0, INCARNATION_MAX),
    st.sampled_from(MemberState),
    st.sampled_from(["", peer_id(2)]),
)
helds = st.builds(
    Held,
    st.just(peer_id(1)),
    st.integers(0, (1 << 64) - 1),
    st.integers(0, (1 << 63) - 1),
    st.integers(0, (1 << 63) - 1),
    st.just(b"12345678"),
    st.integers(0, (1 << 63) - 1),
)
publications = st.builds(
    Publication,
    reference=st.text(max_size=257),
    artifact=st.just(publication().artifact),
    version=st.integers(0, (1 << 63) - 1),
    size_bytes=st.integers(0, (1 << 63) - 1),
    chunk_count=st.integers(0, (1 << 63) - 1),
    published_s=st.floats(0.0, 1e12),
    name=st.text(max_size=255),
)
holders = st.builds(Holder, st.just(peer_id(1)), texts, st.integers(1, 65535))
nameds = st.builds(Named, publications, st.lists(holders, max_size=HOLDERS_MAX).map(tuple))


@given(st.one_of(members, helds, nameds))
def test_wire_bytes_is_an_upper_bound(rumour: Rumour) -> None:
    assert len(msgspec.msgpack.encode(rumour)) <= wire_bytes(rumour)


def test_wire_bytes_is_close_for_usual_rumours() -> None:
    for rumour in (member(3, zone="rack-1"), dead(3), named_rumour()):
        assert wire_bytes(rumour) <= len(msgspec.msgpack.encode(rumour)) + 24


def test_too_many_patterns_become_one_for_all_names() -> None:
    assert encoded_follows(["app:*", "lib:v1"]) == ("app:*", "lib:v1")
    assert encoded_follows(["a"] * 9) == (FOLLOWS_MANY,)
    assert encoded_follows(["a" * 65, "b" * 64]) == (FOLLOWS_MANY,)


def test_a_publication_has_as_many_holders_as_fit() -> None:
    crowd = [holder(number) for number in range(5)]
    assert named(publication(), crowd).holders == tuple(crowd[:HOLDERS_MAX])
    longest = publication("n" * 128 + ":" + "t" * 128, name="f" * 255)
    rumour = named(longest, crowd)
    assert rumour.holders == tuple(crowd[:1])
    assert wire_bytes(rumour) <= RUMOUR_BYTES_MAX
