"""What proves the sender of each message: the table is whole, and real ends keep to it."""

from __future__ import annotations

import asyncio
from typing import get_args

import pytest

from strew.agent.fleet.gossiping import kinds
from strew.discovery.dht import krpc
from strew.discovery.gossip import protocol
from strew.errors import ProtocolError
from strew.net.links.handshake import REFUSAL
from strew.protocol.codec import PREFACE, TYPE_HELLO, frame
from strew.protocol.hidden import NewName
from strew.protocol.messages import Datagram, Leave, Offer, PeerId, Wire
from strew.protocol.publication import Publication
from strew.security.access import wire
from strew.security.access.wire import CONTROL, DATAGRAMS, FRAMES, Proof
from tests.discovery.announce.makers import artifact_id
from tests.net.ends import (
    LOW,
    SWARM,
    Owner,
    Station,
    connect,
    two_linked,
    until,
    without_handshake_timeout,
)
from tests.support.keyrings import PUBLISHER, keyring_of


def subclasses(kind: type) -> set[type]:
    below = set(kind.__subclasses__())
    return below.union(*map(subclasses, below))


def test_every_message_of_the_peer_wire_has_a_row() -> None:
    assert set(CONTROL) == set(get_args(Wire)) or set(CONTROL) == subclasses(Wire)
    assert set(CONTROL.values()) == {Proof.LINK, Proof.MACHINE}, "none before the handshake"


def test_every_datagram_has_a_row() -> None:
    sent = set(get_args(protocol.Message)) | set(krpc.MESSAGES) | {krpc.UnknownQuery}
    assert set(DATAGRAMS) == sent
    for kind in get_args(protocol.Message):
        assert DATAGRAMS[kind] is Proof.ENCRYPTED, "gossip never comes in the open"


@pytest.mark.guard("Access is denied by default")
def test_what_has_no_row_is_not_taken() -> None:
    class Invented(Datagram, frozen=True):
        pass

    assert not wire.in_datagram(Invented(), encrypted=True)
    assert not wire.in_datagram(Invented(), encrypted=False)
    assert not wire.begins_link(0x7F)


def test_gossip_in_the_open_is_not_taken() -> None:
    plain = krpc.Failure(b"aa", 203, "no")
    assert wire.in_datagram(plain, encrypted=False) and wire.in_datagram(plain, encrypted=True)
    sender = protocol.Member(id="1" * 32, host="10.0.0.1", port=7301)
    assert wire.in_datagram(protocol.Ping(sender, 1), encrypted=True)
    assert not wire.in_datagram(protocol.Ping(sender, 1), encrypted=False)


def test_a_nodes_port_keeps_to_the_table(monkeypatch: pytest.MonkeyPatch) -> None:
    sender = protocol.Member(id="1" * 32, host="10.0.0.1", port=7301)
    ping = protocol.encode(protocol.Ping(sender, 1))
    (gossip, table), (_, open_table) = kinds(dht_open=False), kinds(dht_open=True)
    assert isinstance(gossip.decode(ping), protocol.Ping)
    query = krpc.encode(krpc.Failure(b"aa", 203, "no"))
    assert table.decode(query) == open_table.decode(query)
    monkeypatch.setattr(wire, "DATAGRAMS", {krpc.Failure: Proof.ENCRYPTED})
    assert table.decode(query)
    for kind, data in ((gossip, ping), (open_table, query)):
        with pytest.raises(ProtocolError, match="not accepted unencrypted"):
            kind.decode(data)


@pytest.mark.guard("invariant 8")
async def test_a_message_without_a_row_does_not_pass_a_link(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(wire, "CONTROL", {Leave: Proof.LINK})
    low, high = await two_linked()
    low.link.send(Offer(SWARM))
    low.link.send(Leave(SWARM))
    await until(lambda: high.owner.messages)
    assert [message for _, message in high.owner.messages] == [Leave(SWARM)]
    await low.port.close()
    await high.port.close()


@pytest.mark.guard("A scope limits reading")
async def test_no_name_passes_the_link_of_a_command() -> None:
    """Each end keeps to that, whatever the other one does."""
    name = Publication(
        reference="app:1",
        artifact=artifact_id("app"),
        version=1,
        size_bytes=1,
        chunk_count=1,
        published_s=1.0,
        name="app",
    )
    command = await Station(PeerId(PUBLISHER * 2), keyring=keyring_of()).listen()
    machine = await Station(LOW).listen()
    await command.dial(machine)
    await until(lambda: machine.owner.up)
    for end in (command, machine):
        end.link.send(NewName(0, name))
        end.link.send(Leave(SWARM))
    await until(lambda: command.owner.messages and machine.owner.messages)
    for end in (command, machine):
        assert [message for _, message in end.owner.messages] == [Leave(SWARM)]
        await end.port.close()


async def test_no_frame_gets_anything_done_before_the_handshake(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Whatever type a member sends: nothing reaches the owner, and the connection ends."""
    without_handshake_timeout(monkeypatch)
    low = await Station(LOW).listen()
    for kind in range(256):
        reader, writer = await connect(low)
        writer.write(PREFACE + frame(kind, b"\x91\x00"))
        async with asyncio.timeout(60.0):
            try:
                # as a HELLO, that is one of protocol 0
                assert await reader.read() == (REFUSAL if kind == TYPE_HELLO else b"")
            except ConnectionResetError:
                pass
        writer.close()
    owner: Owner = low.owner
    assert not owner.up and not owner.messages and not owner.begun and not low.port.links
    await low.port.close()


def test_only_hello_and_ready_may_begin_a_link() -> None:
    begins = [kind for kind in range(256) if wire.begins_link(kind)]
    assert begins == [kind for kind, proof in FRAMES.items() if proof is Proof.NOTHING_YET]
    assert begins == [0x01, 0x02]
