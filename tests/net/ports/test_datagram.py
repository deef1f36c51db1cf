"""One UDP endpoint: what it hands over, what it drops and counts, and what a flood costs others."""

from __future__ import annotations

import asyncio
import os
import socket
import struct
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from strew.errors import UnavailableError
from strew.net.encryption.datagram_cipher import (
    CIPHER_OVERHEAD_BYTES,
    DATAGRAM_BYTES_MAX,
    MESSAGE_BYTES_MAX,
    DatagramCipher,
    DatagramFault,
)
from strew.net.ports import datagram as datagram_module
from strew.net.ports.datagram import (
    AT_ONCE_MAX,
    IP_PKTINFO,
    SILENCE_S,
    STRANGER_PER_S,
    Kind,
    Label,
    UnprovenHosts,
)
from tests.net.ends import KEY, OTHER_KEY, loop_turns, no_descriptor_left, until
from tests.net.ports.endpoints import (
    HONEST,
    LOOPBACK,
    QUERIES,
    TEXTS,
    Alert,
    Endpoint,
    Note,
    Query,
    decode_query,
    encode_query,
)

FLOOD = "203.0.113.9"


PLAIN_QUERIES = Kind(Label.PLAIN, (Query,), encode_query, decode_query)


async def two(**settings: Any) -> tuple[Endpoint, Endpoint]:
    return await Endpoint(**settings).listen(), await Endpoint(**settings).listen()


async def close(*endpoints: Endpoint) -> None:
    for endpoint in endpoints:
        endpoint.port.close()
    await asyncio.sleep(0)


def raw(data: bytes, receiver: Endpoint) -> None:
    """Send a datagram with a socket of one's own."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.sendto(data, (LOOPBACK, receiver.port.port))


# --- two ports ------------------------------------------------------------------------------------


async def test_what_waits_is_taken_in_one_turn_of_the_event_loop_up_to_a_limit() -> None:
    low, high = await two()
    turns: list[int] = []

    def count_after_the_turn() -> None:
        if len(high.events) == 1:
            asyncio.get_running_loop().call_soon(lambda: turns.append(len(high.events)))

    high.after_message = count_after_the_turn
    for number in range(AT_ONCE_MAX + 5):
        low.send(high, Note(str(number)))
    await until(lambda: len(high.events) == AT_ONCE_MAX + 5)
    assert turns == [AT_ONCE_MAX]
    assert high.messages == [Note(str(number)) for number in range(AT_ONCE_MAX + 5)]
    await close(low, high)


async def test_a_port_that_is_closed_by_what_came_takes_no_more() -> None:
    low, high = await two()
    high.after_message = high.port.close
    for number in range(5):
        low.send(high, Note(str(number)))
    await until(lambda: bool(high.events))
    await asyncio.sleep(0)
    assert high.messages == [Note("0")]
    await close(low)


async def test_messages_of_each_kind_go_between_two_ports_encrypted() -> None:
    low, high = await two()
    sent = [Note("hello"), Alert("hello"), Query(b"who?")]
    for message in sent:
        low.send(high, message)
    await until(lambda: len(high.events) == 3)
    assert high.messages == sent
    assert {(e.host, e.port) for e in high.events} == {(LOOPBACK, low.port.port)}
    high.port.send(high.events[0].host, high.events[0].port, Note("and hello to you"))
    await until(lambda: low.events)
    assert low.messages == [Note("and hello to you")]
    assert not low.dropped and not high.dropped
    await close(low, high)


async def test_the_longest_message_arrives() -> None:
    low, high = await two()
    longest = Note("x" * (MESSAGE_BYTES_MAX - 1))
    low.send(high, longest)
    await until(lambda: high.events)
    assert high.messages == [longest]
    with pytest.raises(AssertionError, match="1360 bytes"):
        low.send(high, Note("x" * MESSAGE_BYTES_MAX))
    await close(low, high)


async def test_on_the_wire_nothing_can_be_read() -> None:
    low = await Endpoint().listen()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind((LOOPBACK, 0))
        sock.setblocking(False)
        low.port.send(LOOPBACK, sock.getsockname()[1], Note("the name of the artifact"))
        data = await asyncio.get_running_loop().sock_recv(sock, 65_536)
    assert data[0] == Label.GOSSIP and len(data) == CIPHER_OVERHEAD_BYTES + 25
    assert b"artifact" not in data
    await close(low)


@pytest.mark.parametrize("length", [0, 1, 65_507])
async def test_the_shortest_and_the_longest_datagrams_there_are(length: int) -> None:
    low = await Endpoint().listen()
    raw(bytes([Label.GOSSIP]) * length, low)
    await until(lambda: low.dropped)
    assert low.dropped == {"length": 1} and not low.events
    await close(low)


async def test_another_fleet_is_not_heard() -> None:
    low, high = await Endpoint().listen(), await Endpoint(key=OTHER_KEY).listen()
    low.send(high, Note("hello"))
    high.send(low, Note("hello"))
    await until(lambda: low.dropped and high.dropped)
    assert low.dropped == high.dropped == {"tag": 1}
    assert not low.events and not high.events
    await close(low, high)


async def test_sending_to_a_closed_port_is_no_error() -> None:
    low, high = await two()
    await close(high)
    for _ in range(3):
        low.send(high, Note("hello"))
        await loop_turns()
    other = await Endpoint().listen()
    low.send(other, Note("still here"))
    await until(lambda: other.events)
    assert not low.dropped
    await close(low, other)


async def test_an_honest_sender_is_heard_while_another_floods() -> None:
    low, high = await two()
    for number in range(100):
        for _ in range(20):
            raw(os.urandom(100), high)
        low.send(high, Note(f"{number}"))
        await until(lambda: len(high.events) > number)  # noqa: B023
    assert high.messages == [Note(f"{number}") for number in range(100)]
    await until(lambda: sum(high.port.dropped.values()) == 2000)
    assert high.port.dropped[DatagramFault.FLOOD] >= 2000 - STRANGER_PER_S - 1
    await close(low, high)


# --- the address ----------------------------------------------------------------------------------


async def test_the_number_of_the_tcp_port_is_free_for_udp() -> None:
    with socket.create_server((LOOPBACK, 0)) as server:
        low = Endpoint()
        await low.port.listen(LOOPBACK, server.getsockname()[1])
        assert low.port.port == server.getsockname()[1]
        await close(low)


NO_MACHINE = ["localhost", "", "\x00", "\udcff", "0.0.0.0", "255.255.255.255", "224.0.0.1"]
NO_PORT = [0, -1, 65_536]


@pytest.mark.parametrize(
    ("host", "port"), [(host, 7301) for host in NO_MACHINE] + [(LOOPBACK, port) for port in NO_PORT]
)
async def test_an_address_that_is_no_machines_is_sent_nothing(host: str, port: int) -> None:
    """A peer may have named it; and no name is looked up."""
    low = await Endpoint().listen()
    low.port.send(host, port, Note("hello"))
    assert low.dropped == {"address": 1}
    await close(low)


async def test_an_address_of_the_other_family_is_as_good_as_lost() -> None:
    low, high = await two()
    low.port.send("2001:db8::1", 7301, Note("hello"))
    low.send(high, Note("hello"))
    await until(lambda: high.events)
    await close(low, high)


# --- floods ---------------------------------------------------------------------------------------


def test_a_source_that_floods_is_silent_for_the_named_time() -> None:
    low = Endpoint()
    low.receive(b"\x00junk", FLOOD, times=STRANGER_PER_S + 1)
    assert low.dropped == {"label": STRANGER_PER_S + 1}
    stranger = DatagramCipher(KEY)
    for now in (0.0, 1.0, SILENCE_S - 0.001):
        low.now = 1000.0 + now
        low.receive(stranger.encrypt(Label.GOSSIP, b".let me in"), FLOOD)
    assert not low.events and low.port.dropped[DatagramFault.FLOOD] == 3
    low.now = 1000.0 + SILENCE_S
    low.receive(stranger.encrypt(Label.GOSSIP, b".let me in"), FLOOD)
    assert low.messages == [Note("let me in")]


def test_a_flood_that_goes_on_is_silenced_again() -> None:
    low = Endpoint()
    for _ in range(3):
        low.receive(b"\x00junk", FLOOD, times=1000)
        low.now += SILENCE_S
    assert low.port.dropped[DatagramFault.LABEL] == 3 * (STRANGER_PER_S + 1)


def test_as_many_as_are_allowed_are_no_flood() -> None:
    low = Endpoint()
    for _ in range(20 * STRANGER_PER_S):
        low.receive(b"\x00junk", FLOOD)
        low.now += 1.0 / STRANGER_PER_S
    assert low.dropped == {"label": 20 * STRANGER_PER_S}


def test_other_sources_do_not_feel_a_flood() -> None:
    low, stranger = Endpoint(), DatagramCipher(KEY)
    low.receive(b"\x00junk", FLOOD, times=1000)
    low.receive(stranger.encrypt(Label.GOSSIP, b".hello"), HONEST)
    assert low.messages == [Note("hello")]


def test_a_flood_in_a_members_name_does_not_shut_it_out() -> None:
    low, member, newcomer = Endpoint(), DatagramCipher(KEY), DatagramCipher(KEY)
    low.receive(member.encrypt(Label.GOSSIP, b".before"), HONEST)
    low.receive(os.urandom(200), HONEST, times=1000)
    low.receive(member.encrypt(Label.GOSSIP, b".after"), HONEST)
    low.receive(newcomer.encrypt(Label.GOSSIP, b".first"), HONEST)
    assert low.messages == [Note("before"), Note("after")]
    low.now += SILENCE_S
    low.receive(newcomer.encrypt(Label.GOSSIP, b".second"), HONEST)
    assert low.messages[-1] == Note("second")


def test_members_of_one_host_are_not_counted_as_its_strangers() -> None:
    low = Endpoint()
    for _ in range(10 * STRANGER_PER_S):
        low.receive(DatagramCipher(KEY).encrypt(Label.GOSSIP, b".hello"))
    assert len(low.events) == 10 * STRANGER_PER_S and not low.dropped


def test_a_member_that_floods_loses_what_is_too_much_and_is_heard_again_at_once() -> None:
    low, member = Endpoint(), DatagramCipher(KEY)
    for _ in range(3000):
        low.receive(member.encrypt(Label.GOSSIP, b".hello"))
    assert len(low.events) == 1000 and low.dropped == {"flood": 2000}
    low.now += 1.0
    low.receive(member.encrypt(Label.GOSSIP, b".sorry"))
    assert low.messages[-1] == Note("sorry")


def test_sources_are_bounded_and_a_flood_is_not_forgotten(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(datagram_module, "SOURCES_MAX", 100)
    sources = UnprovenHosts()
    for _ in range(STRANGER_PER_S + 1):
        sources.charge(FLOOD, 0.0)
    for number in range(10_000):
        sources.charge(f"10.0.{number >> 8}.{number & 255}", 0.0)
        assert sources.is_blocked(FLOOD, 0.0)
    assert len(sources) == 100


# --- plain ----------------------------------------------------------------------------------------


async def test_a_kind_in_the_open_travels_as_it_is() -> None:
    low, high = await two(kinds=(TEXTS, PLAIN_QUERIES))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind((LOOPBACK, 0))
        sock.setblocking(False)
        low.port.send(LOOPBACK, sock.getsockname()[1], Query(b"1:q4:ping"))
        data = await asyncio.get_running_loop().sock_recv(sock, 65_536)
    assert data == b"d1:q4:pinge"
    low.send(high, Query(b"who?"))
    low.send(high, Note("sealed"))
    raw(b"d1:q4:pinge", high)
    await until(lambda: len(high.events) == 3)
    assert high.messages == [Query(b"who?"), Note("sealed"), Query(b"1:q4:ping")]
    await close(low, high)


def test_without_it_plain_datagrams_are_a_foreign_label() -> None:
    low = Endpoint()
    low.receive(b"d1:q4:pinge")
    assert low.dropped == {"label": 1} and not low.events


def test_with_it_the_encrypted_form_is_a_foreign_label() -> None:
    low = Endpoint(kinds=(TEXTS, PLAIN_QUERIES))
    low.receive(DatagramCipher(KEY).encrypt(Label.DHT, b"dwho?e"))
    assert low.dropped == {"label": 1} and not low.events


def test_plain_datagrams_may_be_long_in_and_not_out() -> None:
    low = Endpoint(kinds=(PLAIN_QUERIES,))
    low.receive(b"d" + bytes(65_505) + b"e")
    assert low.messages == [Query(bytes(65_505))]


async def test_a_plain_message_over_the_limit_is_its_makers_fault() -> None:
    low = await Endpoint(kinds=(PLAIN_QUERIES,)).listen()
    with pytest.raises(AssertionError, match="1401 bytes of Query"):
        low.port.send(LOOPBACK, 7301, Query(bytes(DATAGRAM_BYTES_MAX - 1)))
    await close(low)


def test_plain_datagrams_count_as_a_strangers_also_when_they_are_good() -> None:
    low = Endpoint(kinds=(TEXTS, PLAIN_QUERIES))
    low.receive(b"dwho?e", FLOOD, times=STRANGER_PER_S + 5)
    assert len(low.events) == STRANGER_PER_S and low.dropped == {"flood": 5}
    low.receive(b"dwho?e", HONEST)
    assert len(low.events) == STRANGER_PER_S + 1


# --- counting -------------------------------------------------------------------------------------


def test_every_reason_has_its_counter() -> None:
    low, member = Endpoint(kinds=(TEXTS, PLAIN_QUERIES)), DatagramCipher(KEY)
    good, other = (member.encrypt(Label.GOSSIP, b".hello") for _ in range(2))
    low.receive(good)
    low.receive(good)
    low.receive(b"")
    low.receive(other[:40])
    low.receive(b"\x13" + other[1:])
    low.receive(other[:-1] + bytes([other[-1] ^ 1]))
    low.receive(member.encrypt(Label.GOSSIP, b"?"))
    low.receive(b"dwho?")
    assert low.messages == [Note("hello")]
    assert low.dropped == {"replay": 1, "length": 2, "label": 1, "tag": 1, "malformed": 2}
    assert set(low.port.dropped) == set(DatagramFault), "those at 0 are there as well"


@pytest.mark.parametrize("everywhere", ["0.0.0.0", "::"])
async def test_an_answer_comes_from_the_address_that_was_asked(everywhere: str) -> None:
    asking, asked = await Endpoint().listen(), Endpoint()
    await asked.port.listen(everywhere, 0)
    asked.after_message = lambda: asked.send(asking, Note("answer"))
    for host in ("127.0.0.2", "127.0.0.3", LOOPBACK):
        asking.port.send(host, asked.port.port, Note("question"))
        await until(lambda: asking.events)
        assert asking.events.pop().host == host
    await close(asking, asked)


async def test_a_message_is_sent_after_the_address_that_was_asked_is_gone() -> None:
    asking, asked = await Endpoint().listen(), Endpoint()
    await asked.port.listen("0.0.0.0", 0)
    gone = struct.pack("I4s4s", 1, *[socket.inet_aton("192.0.2.7")] * 2)
    question = DatagramCipher(KEY).encrypt(TEXTS.label, TEXTS.encode(Note("question")))
    arrival = [(socket.IPPROTO_IP, IP_PKTINFO, gone)]
    asked.port.datagram_received(question, (LOOPBACK, asking.port.port), arrival)
    assert asked.messages == [Note("question")]
    asked.send(asking, Note("answer"))
    await until(lambda: asking.events)
    await close(asking, asked)


async def test_what_the_kernel_does_not_take_is_dropped_and_counted() -> None:
    low, high = await two()
    with patch.object(socket.socket, "sendmsg", side_effect=BlockingIOError):
        low.send(high, Note("lost"))
    low.send(high, Note("sent"))
    await until(lambda: high.events)
    assert high.messages == [Note("sent")] and low.dropped == {"queue": 1}
    await close(low, high)


# --- anything -------------------------------------------------------------------------------------


@given(st.lists(st.binary(max_size=1500), max_size=20), st.booleans())
def test_random_bytes_never_raise(datagrams: list[bytes], openly: bool) -> None:
    low = Endpoint(kinds=(TEXTS, PLAIN_QUERIES if openly else QUERIES))
    for data in datagrams:
        low.receive(data)
    assert len(low.events) + sum(low.dropped.values()) == len(datagrams)
    assert all(openly and isinstance(message, Query) for message in low.messages)


@given(st.sampled_from([Label.GOSSIP, Label.DHT]), st.binary(max_size=MESSAGE_BYTES_MAX))
def test_random_bytes_of_a_member_never_raise(label: Label, message: bytes) -> None:
    low = Endpoint()
    low.receive(DatagramCipher(KEY).encrypt(label, message))
    assert len(low.events) + low.port.dropped[DatagramFault.MALFORMED] == 1


@given(st.data())
def test_a_true_datagram_with_anything_changed_is_dropped(data: st.DataObject) -> None:
    low = Endpoint(kinds=(TEXTS,))
    datagram = bytearray(DatagramCipher(KEY).encrypt(Label.GOSSIP, b".hello"))
    start = data.draw(st.integers(0, len(datagram) - 1))
    piece = data.draw(st.binary(min_size=1, max_size=40))
    changed = bytes(datagram[:start] + piece + datagram[start + len(piece) :])
    low.receive(changed)
    assert bool(low.events) == (changed == datagram)


# --- the end --------------------------------------------------------------------------------------


async def test_what_was_sent_before_closing_leaves_and_nothing_after_it() -> None:
    low, high = await two()
    low.send(high, Note("I am leaving"))
    low.port.close()
    low.send(high, Note("too late"))
    low.port.close()
    await until(lambda: high.events)
    await loop_turns()
    assert high.messages == [Note("I am leaving")] and not low.dropped
    await close(high)


async def test_ports_leave_no_descriptors_behind() -> None:
    async with no_descriptor_left():
        low, high = await two()
        low.send(high, Note("hello"))
        await until(lambda: high.events)
        with pytest.raises(UnavailableError):
            await Endpoint().port.listen(LOOPBACK, low.port.port)
        await close(low, high)
