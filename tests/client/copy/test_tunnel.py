"""Both ends of a tunnel, and how a host without a way to the sender is introduced to others."""

import asyncio
import random
import socket
from contextlib import aclosing, asynccontextmanager

import pytest

from strew.client.copy.introductions import SINGLE_SCOUTS, Introductions
from strew.client.copy.messages import HostAddresses
from strew.client.copy.roster import Host
from strew.client.copy.tunnel import (
    FRAME_BYTES_MAX,
    MESSAGES,
    STREAMS_MAX,
    HostEnd,
    SenderEnd,
    frame,
)
from strew.content.reference import LOCALHOST, Address
from strew.errors import ProtocolError
from strew.tasks import Tasks
from tests.agent.gossiping_fleet import until


class Tunnel:
    """The remote shell between the two ends. `accepted` has the connections at the node."""

    def __init__(self):
        self.to_host, self.to_sender = asyncio.StreamReader(), asyncio.Queue()
        self.accepted, self.messages, self.tunnels, self.writers = asyncio.Queue(), [], {}, []
        self.send = self.to_host.feed_data

    async def write(self, data):
        self.send(data)

    def event(self, kind, stream, data):
        self.to_sender.put_nowait((stream, data))

    def accept(self, reader, writer):
        self.writers.append(writer)
        self.accepted.put_nowait((reader, writer))

    async def connect(self):
        reader, writer = await asyncio.open_connection(*await self.host.address())
        self.writers.append(writer)
        return reader, writer

    async def pass_on(self):
        while True:
            await self.sender.take(*await self.to_sender.get())


@asynccontextmanager
async def tunnel_to(node=None):
    tunnel = Tunnel()
    async with await asyncio.start_server(tunnel.accept, LOCALHOST, 0) as server:
        node = node or Address(*server.sockets[0].getsockname())
        async with (
            aclosing(HostEnd(tunnel)) as tunnel.host,
            aclosing(SenderEnd(tunnel, node, tunnel.tunnels)) as tunnel.sender,
            Tasks() as tasks,
        ):
            tasks.start(tunnel.pass_on())
            tunnel.reading = tasks.submit(tunnel.host.read(tunnel.to_host, tunnel.messages.append))
            try:
                yield tunnel
            finally:
                for writer in tunnel.writers:
                    writer.close()


async def test_streams_keep_their_bytes_apart_and_end_from_either_side():
    rng = random.Random(1)
    async with tunnel_to() as tunnel:
        pairs = [(await tunnel.connect(), await tunnel.accepted.get()) for _ in range(2)]
        peers = {at_node[1].get_extra_info("peername") for _, at_node in pairs}
        await until(lambda: set(tunnel.tunnels) == peers)
        ways = [(one[1], other[0]) for pair in pairs for one, other in (pair, pair[::-1])]
        sent = [rng.randbytes(2 * FRAME_BYTES_MAX + 1) for _ in ways]
        for (writer, _), data in zip(ways, sent, strict=True):
            writer.write(data)
        tunnel.send(frame(MESSAGES, b"a message"))
        for (_, reader), data in zip(ways, sent, strict=True):
            assert await reader.readexactly(len(data)) == data
        assert tunnel.messages == [b"a message"]
        assert tunnel.host.tunnels[await tunnel.host.address()] > 0
        for writer, reader in (ways[0], ways[3]):
            writer.close()
            assert await reader.read() == b""
        await until(lambda: not tunnel.tunnels)


async def test_each_end_limits_the_open_streams():
    async with tunnel_to() as tunnel:
        for _ in range(STREAMS_MAX):
            await tunnel.connect(), await tunnel.accepted.get()
        await until(lambda: len(tunnel.tunnels) == STREAMS_MAX)
        assert await (await tunnel.connect())[0].read() == b""
        await tunnel.sender.take(STREAMS_MAX + 1, "")
        assert len(tunnel.tunnels) == STREAMS_MAX
        tunnel.writers[0].close(), tunnel.writers[1].close()
        await until(lambda: len(tunnel.tunnels) < STREAMS_MAX)
        await tunnel.sender.take(STREAMS_MAX + 2, "")
        assert len(tunnel.tunnels) == STREAMS_MAX


async def test_a_stream_ends_if_the_node_does_not_listen():
    with socket.socket() as unheard:
        unheard.bind((LOCALHOST, 0))
        async with tunnel_to(Address(*unheard.getsockname())) as tunnel:
            assert await (await tunnel.connect())[0].read() == b""


async def test_data_that_the_remote_shell_has_changed_is_an_error():
    async with tunnel_to() as tunnel:
        with pytest.raises(ProtocolError, match="has changed the data"):
            await tunnel.sender.take(7, "YQ==\r")
        tunnel.send(frame(1, bytes(FRAME_BYTES_MAX + 1)))
        with pytest.raises(ProtocolError, match="has changed the data"):
            await tunnel.reading


# --- introductions -------------------------------------------------------------------------------


def ports_in(introduction):
    return [node.port for node in introduction.nodes]


def test_a_host_is_told_of_the_oldest_node_and_the_newest_that_still_run():
    introductions, hosts = Introductions(), [Host(str(port)) for port in range(7)]
    for port, host in enumerate(hosts[:6]):
        introductions.on_serving(host, HostAddresses((LOCALHOST,), port))
    introductions.on_left(hosts[0]), introductions.on_left(hosts[5])
    assert ports_in(introductions.on_serving(hosts[6], HostAddresses((LOCALHOST,), 6))) == [
        1,
        4,
        3,
    ]
    hosts[6].on_met(1)
    assert [host.has_met for host in hosts] == [None] * 4 + [True, None, True]
    hosts[6].on_met(3)
    assert [host.has_met for host in hosts] == [None, False, None, False, True, None, True]


async def turns():
    for _ in range(10):
        await asyncio.sleep(0)


async def test_hosts_that_are_cut_off_go_first_one_at_a_time_until_some_have_failed():
    introductions, hosts, told = Introductions(), [Host("") for _ in range(9)], []
    async with Tasks() as tasks:
        waits = [tasks.start(introductions.on_cut_off(host, told.append)) for host in hosts]
        for failed in range(SINGLE_SCOUTS + 1):
            await turns()
            assert len(told) == failed + 1
            waits[failed].cancel()
        await turns()
        scouts = SINGLE_SCOUTS + 3
        assert len(told) == scouts
        introductions.on_serving(hosts[scouts - 1], HostAddresses((LOCALHOST,), 7301))
        await asyncio.wait(waits[scouts:])
    assert [ports_in(one) for one in told] == [[]] * scouts + [[7301]] * (9 - scouts)
    assert [one.rank for one in told] == list(range(9))
