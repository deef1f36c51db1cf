"""Messages of the gossip protocol, with their binary form.

There are three kinds of *rumours*: members (`Member`), publications (`Named`) and holdings
(`Held`). They are sent with the datagrams of the failure detector, and in exchanges over TCP. Each
message is a MessagePack array that begins with a tag. `wire_bytes` calculates an upper bound of a
rumour's size, so that datagrams are filled without encoding twice.

Messages are immutable, and tables share them. Limits are checked when a message is decoded. All
content is a hint: the node decides what to download and which peers to connect to."""

import re
from collections.abc import Iterable
from enum import IntEnum
from functools import lru_cache
from typing import Annotated, TypeVar

import msgspec

from strew.errors import ProtocolError
from strew.protocol.addresses import is_dialable
from strew.protocol.messages import Datagram, PeerId
from strew.protocol.prefetches import is_mirror_pattern
from strew.protocol.publication import (
    Count,
    HoldingState,
    HostText,
    PatternText,
    PeerText,
    Port,
    Publication,
    ZoneText,
    parse_valid,
)
from strew.regexes import regex

Address = tuple[str, int]
"""Host (an IP address) and port."""

DATAGRAM_BYTES_MAX = 1200
"""Maximum size of a datagram before encryption. With 60 bytes of overhead it fits into 1400 bytes,
which also pass through tunnels without fragmentation. Higher: the datagram is lost if any fragment
is; lower: fewer rumours fit."""

HEAD_BYTES_MAX = 64
"""Size of a datagram without sender and rumours: tag, number, `target` and array headers."""

RUMOUR_BYTES_MAX = 768
"""Maximum size of a rumour in a datagram: for a publication, name and file name of 300 characters
together, two signatures and one holder. Larger rumours are only sent in exchanges."""

FOLLOWS_MAX = 8
"""Maximum number of patterns of a member. A node that follows more says `FOLLOWS_MANY`."""

FOLLOWS_CHARS_MAX = 128
"""Maximum length of all patterns together. Members are most of the traffic."""

FOLLOWS_MANY = "**"
"""Stands for patterns that do not fit. It matches every name, so that the member is offered all
that it may follow. A process that reports on the member has to ask it for its patterns."""

HOLDERS_MAX = 3
"""Holders sent with a publication: several, so that one is probably alive."""

INCARNATION_MAX = (1 << 62) - 1
"""The highest incarnation. It is later than any clock, and below the limit of the encoding, so that
a member can exceed it."""

EXCHANGE_BYTES_MAX = 4 << 20
"""Maximum size of an exchange message: 20,000 members, names and holdings. The rest follows in the
next one."""

EXCHANGES_MAX = 8
"""Maximum number of exchanges that a node answers at once: 32 MiB. Rejected nodes ask another
member."""

BUCKETS = 32
"""Number of buckets per table. Higher: fewer digests for each difference; lower: a smaller first
message, which now has less than 1 kB (three tables with 32 sums of 9 bytes)."""

DIGEST_BYTES = 8
"""Size of a digest."""

_SAME_VERSION = "all nodes should run the same version of strew"


class MemberState(IntEnum):
    """A higher state replaces a lower one of the same incarnation (SWIM, section 4.2)."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3
    """The member announced that it stops."""


PeerTextOrNone = Annotated[str, msgspec.Meta(pattern=r"^([0-9a-f]{32})?\Z", max_length=32)]
Incarnation = Annotated[int, msgspec.Meta(ge=0, le=INCARNATION_MAX)]
Number = Annotated[int, msgspec.Meta(ge=0, le=(1 << 32) - 1)]
Follows = Annotated[tuple[PatternText, ...], msgspec.Meta(max_length=FOLLOWS_MAX)]


class Member(msgspec.Struct, frozen=True, array_like=True, tag=1, gc=False):
    """A claim about a member: its address, and whether it is alive.

    Only the member increases its `incarnation`: to the time in milliseconds when its process
    starts, and by one to refute a claim. `by` is the accuser of a SUSPECT or DEAD member; several
    accusers shorten a suspicion. `follows` are patterns of names. `nat` is the address at which
    another site sees it, if that is a router's."""

    id: PeerText
    host: HostText
    port: Port
    zone: ZoneText = ""
    follows: Follows = ()
    incarnation: Incarnation = 0
    state: MemberState = MemberState.ALIVE
    by: PeerTextOrNone = ""
    nat: HostText = ""

    @property
    def sponsor(self) -> str:
        """The member that says that this one is alive, while it rests (strew.node.resting)."""
        return "" if self.state else self.by


class Holder(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A node that has an artifact."""

    id: PeerText
    host: HostText
    port: Port


class Named(msgspec.Struct, frozen=True, array_like=True, tag=2, gc=False):
    """A publication, and nodes to download it from, the publisher first."""

    publication: Publication
    holders: Annotated[tuple[Holder, ...], msgspec.Meta(max_length=HOLDERS_MAX)] = ()


class Held(msgspec.Struct, frozen=True, array_like=True, tag=3, gc=False):
    """What a node has of an artifact, or that it has deleted it.

    `swarm` is the artifact's swarm key, `digest` the first 8 bytes of the bitfield's digest. The
    holding with the highest `sequence` counts."""

    id: PeerText
    swarm: int
    have_chunks: Count
    chunk_count: Count
    digest: Annotated[bytes, msgspec.Meta(max_length=8)]
    sequence: Count
    state: HoldingState = "fetching"

    @property
    def whole(self) -> bool:
        """Whether the node has the whole artifact installed."""
        return self.state == "seeding"

    @property
    def is_deleted(self) -> bool:
        """Whether the node has deleted the artifact. An empty artifact has no chunks either, but
        its holding always has a digest."""
        return not (self.chunk_count or self.digest)


Rumour = Member | Named | Held
Rumours = tuple[Rumour, ...]


class Ping(Datagram, frozen=True, array_like=True, tag=1, gc=False):
    """Checks whether a node is alive. Answered by an Ack with the same number."""

    sender: Member
    number: Number
    rumours: Rumours = ()


class PingRequest(Datagram, frozen=True, array_like=True, tag=2, gc=False):
    """Asks the receiver to ping the member `target`. Answered by an Ack or Nack with the same
    number.

    It has no address, so that nobody can direct pings to other machines."""

    sender: Member
    number: Number
    target: PeerText
    rumours: Rumours = ()


class Ack(Datagram, frozen=True, array_like=True, tag=3, gc=False):
    """Answer to a Ping; or, with `target`, to a PingRequest: that member has answered."""

    sender: Member
    number: Number
    target: PeerTextOrNone = msgspec.field(default="", name="of")
    rumours: Rumours = ()


class Nack(Datagram, frozen=True, array_like=True, tag=4, gc=False):
    """Answer to a PingRequest whose target did not answer (Lifeguard, section IV-A)."""

    sender: Member
    number: Number
    rumours: Rumours = ()


class Tidings(Datagram, frozen=True, array_like=True, tag=5, gc=False):
    """Rumours without a probe. The class names of datagrams are labels of a metric."""

    sender: Member
    rumours: Rumours = ()


Message = Ping | PingRequest | Ack | Nack | Tidings

Sums = Annotated[tuple[int, ...], msgspec.Meta(min_length=BUCKETS, max_length=BUCKETS)]
Digests = Annotated[dict[int, bytes], msgspec.Meta(max_length=BUCKETS)]
"""The digests of all entries, for each bucket that differs."""
ReadersVersion = Annotated[str, msgspec.Meta(max_length=16)]
"""The version of the sender's shared key and read tokens (strew.agent.fleet.known_tokens)."""


class Summary(msgspec.Struct, frozen=True, array_like=True, tag=1, gc=False):
    """First message of an exchange: the sums of each table."""

    sender: Member
    members: Sums
    names: Sums
    holdings: Sums
    readers: ReadersVersion = ""


class Differences(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Response to a Summary: digests of the entries in buckets whose sums differ. `seen` is the
    address from which the Summary came, if that is in another site."""

    sender: Member
    members: Digests
    names: Digests
    holdings: Digests
    seen: HostText = ""
    readers: ReadersVersion = ""

    @property
    def none(self) -> bool:
        """Whether the tables are equal."""
        return not (self.members or self.names or self.holdings)


class Entries(msgspec.Struct, frozen=True, array_like=True, tag=3, gc=False):
    """Second message: entries that the receiver lacks, and the digests of those that the sender
    lacks. The response has these."""

    sender: Member
    rumours: Rumours = ()
    wanted: bytes = b""


ExchangeMessage = Summary | Differences | Entries

_Decoded = TypeVar("_Decoded", Message, ExchangeMessage)
_WithRumours = TypeVar("_WithRumours", Message, Entries)

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Message] = msgspec.msgpack.Decoder(Message)
_exchange_decoder: msgspec.msgpack.Decoder[ExchangeMessage] = msgspec.msgpack.Decoder(
    ExchangeMessage
)
_rumour_decoder: msgspec.msgpack.Decoder[Rumour] = msgspec.msgpack.Decoder(Rumour)
_parts_decoder = msgspec.msgpack.Decoder(list[msgspec.Raw])


def encode(message: Message | ExchangeMessage) -> bytes:
    return _encoder.encode(message)


def encoded_bytes(rumour: Rumour) -> int:
    """The exact size of a rumour in an exchange; `wire_bytes` is an upper bound."""
    return len(_encoder.encode(rumour))


def decode(data: bytes | bytearray | memoryview) -> Message:
    """Decode a datagram. ProtocolError names the invalid field. Invalid rumours are dropped and do
    not make the datagram invalid, because the sender may only have forwarded them."""
    if len(data) > DATAGRAM_BYTES_MAX:
        raise ProtocolError(f"datagram of {len(data)} bytes, at most {DATAGRAM_BYTES_MAX} allowed")
    message = _decode(data, _decoder, "datagram")
    _check_member(message.sender)
    return _with_valid_rumours(message)


def decode_exchange(body: bytes | bytearray | memoryview) -> ExchangeMessage:
    """Decode an exchange message; ProtocolError as with `decode`."""
    if len(body) > EXCHANGE_BYTES_MAX:
        raise ProtocolError(f"exchange of {len(body)} bytes, at most {EXCHANGE_BYTES_MAX} allowed")
    message = _decode(body, _exchange_decoder, "exchange")
    _check_member(message.sender)
    match message:
        case Entries():
            _check_digests(message.wanted)
            return _with_valid_rumours(message)
        case Differences():
            for digests in (message.members, message.names, message.holdings):
                for packed in digests.values():
                    _check_digests(packed)
    return message


def _decode(
    data: bytes | bytearray | memoryview, decoder: msgspec.msgpack.Decoder[_Decoded], kind: str
) -> _Decoded:
    try:
        try:
            return decoder.decode(data)
        except msgspec.ValidationError:
            return _decode_rumours_apart(data, decoder)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ProtocolError(f"bad {kind}: {error}", hint=_SAME_VERSION) from None


def _decode_rumours_apart(
    data: bytes | bytearray | memoryview, decoder: msgspec.msgpack.Decoder[_Decoded]
) -> _Decoded:
    """Decode each rumour of an invalid message by itself, and drop the invalid ones.
    Raises ValidationError if something else is invalid."""
    parts = _parts_decoder.decode(data)
    positions = _EXCHANGE_RUMOURS_AT if decoder is _exchange_decoder else _DATAGRAM_RUMOURS_AT
    position = positions.get(_tag_of(parts), len(parts))
    if position >= len(parts):
        return decoder.decode(data)
    raw = _parts_decoder.decode(parts[position])
    if not all(_tag_of(_parts_decoder.decode(rumour)) in _RUMOUR_TAGS for rumour in raw):
        return decoder.decode(data)  # no version of strew sends this
    rumours = parse_valid(raw, _rumour_decoder.decode)
    parts[position] = msgspec.Raw(_encoder.encode(()))
    return msgspec.structs.replace(decoder.decode(_encoder.encode(parts)), rumours=tuple(rumours))


def _tag_of(parts: list[msgspec.Raw]) -> int:
    return msgspec.msgpack.decode(parts[0], type=int) if parts else 0


def _rumours_at(kinds: Iterable[type[msgspec.Struct]]) -> dict[int, int]:
    """The position of the rumours in each type of message, by its tag."""
    return {
        int(kind.__struct_config__.tag or 0): kind.__struct_fields__.index("rumours") + 1
        for kind in kinds
        if "rumours" in kind.__struct_fields__
    }


_RUMOUR_TAGS = {kind.__struct_config__.tag for kind in Rumour.__args__}
_DATAGRAM_RUMOURS_AT = _rumours_at(Message.__args__)
_EXCHANGE_RUMOURS_AT = _rumours_at(ExchangeMessage.__args__)


def _check_digests(packed: bytes) -> None:
    if len(packed) % DIGEST_BYTES:
        raise ProtocolError(f"digests of {len(packed)} bytes: not a multiple of {DIGEST_BYTES}")


def _with_valid_rumours(message: _WithRumours) -> _WithRumours:
    """The message without rumours that have invalid addresses or too long patterns."""
    if all(map(_is_valid, message.rumours)):
        return message
    return msgspec.structs.replace(message, rumours=tuple(filter(_is_valid, message.rumours)))


def _is_valid(rumour: Rumour) -> bool:
    if type(rumour) is Member:
        return is_unicast(rumour.host) and _has_short_patterns(rumour)
    if type(rumour) is Named:
        return all(is_unicast(holder.host) for holder in rumour.holders)
    return True


def _has_short_patterns(member: Member) -> bool:
    return sum(map(len, member.follows)) <= FOLLOWS_CHARS_MAX


def _check_member(member: Member) -> None:
    if not is_unicast(member.host):
        raise ProtocolError(f"{member.host!r} is not a unicast IP address")
    if not _has_short_patterns(member):
        raise ProtocolError(
            f"patterns of member {member.id} have more than {FOLLOWS_CHARS_MAX} characters"
        )


_LITERAL = regex(r"[0-9a-f.:]{2,45}", re.ASCII)


@lru_cache(maxsize=32768)
def is_unicast(host: str) -> bool:
    """Whether `host` is a unicast IP address, in lower case and without a zone."""
    return _LITERAL.fullmatch(host) is not None and is_dialable(host)


def encoded_follows(patterns: Iterable[str]) -> tuple[str, ...]:
    """The patterns that a node says it follows, or `FOLLOWS_MANY` if there are too many. Those of
    a mirror stay, as no wildcard stands for them."""
    follows = tuple(patterns)
    if len(follows) > FOLLOWS_MAX or sum(map(len, follows)) > FOLLOWS_CHARS_MAX:
        return (FOLLOWS_MANY, *[pattern for pattern in follows if is_mirror_pattern(pattern)][-2:])
    return follows


def named(publication: Publication, holders: Iterable[Holder]) -> Named:
    """A publication with as many of its holders as fit."""
    kept = tuple(holders)[:HOLDERS_MAX]
    while kept and wire_bytes(Named(publication, kept)) > RUMOUR_BYTES_MAX:
        kept = kept[:-1]
    return Named(publication, kept)


def claim_of(member: Member, state: MemberState, by: PeerId | str = "") -> Member:
    """The claim that a member is in this state, with its current incarnation."""
    return Member(
        member.id,
        member.host,
        member.port,
        member.zone,
        member.follows,
        member.incarnation,
        state,
        by,
        member.nat,
    )


def version_of(member: Member) -> int:
    """Sort key of claims about one member: incarnation, then state."""
    return member.incarnation << 2 | member.state


def _text_bytes(text: str) -> int:
    size = len(text) if text.isascii() else 4 * len(text)
    return size + (1 if size < 32 else 3)


_ID_BYTES = 34
_COUNT_BYTES = 9
_PORT_BYTES = 3
_MEMBER_BYTES = 2 + _ID_BYTES + _PORT_BYTES + _COUNT_BYTES + 1 + 1
_HOLDER_BYTES = 1 + _ID_BYTES + _PORT_BYTES
_HELD_BYTES = 2 + _ID_BYTES + 4 * _COUNT_BYTES + 10 + 9
_SIGNED_FIELDS = ("expires_s", "signatures")
_SIGNED_BYTES = sum(1 + len(name) for name in _SIGNED_FIELDS) + _COUNT_BYTES + 1
_FIELDS = set(Publication.__struct_fields__).difference(_SIGNED_FIELDS)
_NAMED_BYTES = 3 + 1 + sum(1 + len(name) for name in _FIELDS) + 4 * _COUNT_BYTES + 1
_SIGNATURE_BYTES = 1 + 1 + 16 + 2 + 64


def wire_bytes(rumour: Rumour) -> int:
    """An upper bound of the encoded size of a rumour."""
    if type(rumour) is Member:
        size = _MEMBER_BYTES + _text_bytes(rumour.host) + _text_bytes(rumour.zone)
        size += _text_bytes(rumour.by) + _text_bytes(rumour.nat)
        for pattern in rumour.follows:
            size += _text_bytes(pattern)
        return size
    if type(rumour) is Held:
        return _HELD_BYTES
    assert type(rumour) is Named
    publication = rumour.publication
    size = _NAMED_BYTES + _text_bytes(publication.reference) + _text_bytes(publication.artifact)
    size += _text_bytes(publication.name)
    if publication.signatures:
        size += _SIGNED_BYTES + len(publication.signatures) * _SIGNATURE_BYTES
    for holder in rumour.holders:
        size += _HOLDER_BYTES + _text_bytes(holder.host)
    return size
