"""The first messages of a link, without sockets."""

from __future__ import annotations

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from strew.errors import ProtocolError
from strew.net.links.handshake import Handshake
from strew.protocol.codec import (
    HANDSHAKE_FRAME_BYTES_MAX,
    PREFACE,
    TYPE_HELLO,
    TYPE_READY,
    Hello,
    encode_hello,
    frame,
)
from strew.protocol.messages import PeerId
from strew.protocol_number import PROTOCOL, MismatchError
from tests.net.ends import HIGH, LOW


def hello(node: PeerId, nonce: int, **fields: object) -> Hello:
    plain = Hello(PROTOCOL, node, "e1", "51", "data", 7301, "", bytes([nonce]) * 32)
    return Hello(**{**{f: getattr(plain, f) for f in plain.__struct_fields__}, **fields})  # type: ignore[arg-type]


def dialler(node: PeerId = LOW, **fields: object) -> Handshake:
    return Handshake(hello(node, 1, **fields))


def listener(node: PeerId = HIGH, **fields: object) -> Handshake:
    def answer(theirs: Hello) -> Hello:
        kept = {"session": theirs.session, "channel": theirs.channel, **fields}
        return hello(node, 2, **kept)

    return Handshake(hello(node, 0), answer)


def meet(one: Handshake, two: Handshake) -> None:
    to_two = one.start()
    while to_two:
        to_one = two.feed(to_two)
        to_two = one.feed(to_one) if to_one else b""


def test_both_ends_know_each_other() -> None:
    one, two = dialler(), listener()
    meet(one, two)
    assert one.done and two.done
    assert one.peer is not None and two.peer is not None
    assert (one.peer.node, two.peer.node) == (HIGH, LOW)


@given(st.integers(1, 40))
def test_it_does_not_matter_how_the_stream_is_cut(step: int) -> None:
    one, two = dialler(), listener()
    waiting, to_one = one.start(), b""
    while waiting or to_one:
        piece, waiting = waiting[:step], waiting[step:]
        to_one += two.feed(piece) if piece else b""
        piece, to_one = to_one[:step], to_one[step:]
        waiting += one.feed(piece) if piece else b""
    assert one.done and two.done


def test_what_comes_after_the_handshake_is_kept() -> None:
    one, two = dialler(), listener()
    last = one.feed(two.feed(one.start()))
    two.feed(last + b"first frames")
    assert two.done and two.rest == b"first frames"


def test_a_listener_waits_until_the_dialler_is_ready() -> None:
    one, two = dialler(), listener()
    ready = one.feed(two.feed(one.start()))
    assert one.done and not two.done and ready == frame(TYPE_READY, b"")


def test_another_protocol_is_refused_whatever_follows_its_number() -> None:
    hello = frame(TYPE_HELLO, msgspec.msgpack.encode([PROTOCOL + 1, {"in": "a new form"}]))
    with pytest.raises(MismatchError):
        listener().feed(PREFACE + hello)


def test_ones_own_address_is_refused() -> None:
    one, two = dialler(node=LOW), listener(node=LOW)
    with pytest.raises(ProtocolError, match="own"):
        two.feed(one.start())


def test_an_answer_on_another_channel_is_refused() -> None:
    one, two = dialler(), listener(channel="control")
    with pytest.raises(ProtocolError, match="channel"):
        one.feed(two.feed(one.start()))


@pytest.mark.parametrize(
    "data",
    [
        b"GET / HTTP/1.1\r\n",
        b"\x00",
        PREFACE[:-1] + b"x",
        PREFACE + frame(TYPE_READY, b""),
        PREFACE + frame(0x13, b""),
        PREFACE + b"\xff\xff\xff\xff\x01",
        PREFACE + frame(TYPE_HELLO, bytes(HANDSHAKE_FRAME_BYTES_MAX)),
        PREFACE + frame(TYPE_HELLO, b"rubbish"),
        PREFACE + frame(TYPE_HELLO, encode_hello(hello(LOW, 1))) * 2,
    ],
    ids=range(9),
)
def test_what_is_no_handshake_is_refused(data: bytes) -> None:
    two = listener()
    if data == b"\x00":
        assert two.feed(data) == b"" and not two.done
        return
    with pytest.raises(ProtocolError):
        two.feed(data)
    assert not two.done


@given(st.binary(max_size=200))
def test_no_bytes_raise_anything_else(data: bytes) -> None:
    for one in (listener(), dialler()):
        try:
            one.feed(data)
        except ProtocolError:
            pass
        assert not one.done
