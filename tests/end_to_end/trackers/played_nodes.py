"""Thousands of nodes that one thread plays to real trackers.

Each has a loopback address of its own, keeps an event stream open at one tracker, and announces
there. It also lives by gossip and answers requests, so that the other trackers know it and can ask
it. It has each version at once, but serves none, so the trackers must have their copies before."""

import asyncio
import logging
import random
import re
import threading
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager, suppress
from typing import Any, NamedTuple, TypeVar

import msgspec
from aiohttp import web

from bench.tracker.announce import CONNECTIONS, Asker, request
from strew.agent.fleet.gossiping import kinds
from strew.api.formats.values import NodeSnapshot
from strew.api.server.events import Opened
from strew.discovery.announce.protocol import (
    Announce,
    Holding,
    MachineFacts,
    decode_handout,
    encode,
    spread_of,
)
from strew.discovery.gossip import protocol as gossip
from strew.net.ports.datagram import DatagramPort
from strew.protocol.messages import DatagramReceived, PeerId, swarm_key_of
from strew.protocol.publication import Publication
from strew.protocol.releases import Deployment, Release, active_versions, number_of, version_in
from strew.protocol_number import HEADER, OWN
from strew.security.certificates.authority import Authority
from strew.security.fleet_key import FleetKey
from strew.tasks import together
from tests.support.keyrings import keyring_of
from tests.support.ports import own_port

T = TypeVar("T")

FOLLOWS = ("app:*",)
NEWS = re.compile(rb'"app:(?!strew)')
"""The event of a version or a pointer. The records of the history change nothing on a node."""

GOSSIP_EVERY_S = 0.2


class Line(NamedTuple):
    """The port of a tracker, and the turn of one of the nodes that ask it at the same time."""

    port: int
    free: asyncio.Lock


class PlayedNode:
    def __init__(self, fleet: "PlayedNodes", number: int, line: Line) -> None:
        self._fleet, self._rng = fleet, random.Random(number)
        self._line = line
        peer, host = (
            PeerId(self._rng.randbytes(16).hex()),
            f"127.1.{number // 250}.{number % 250 + 1}",
        )
        self.me = gossip.Member(peer, host, fleet.port, "", FOLLOWS, int(time.time() * 1000))
        self._keyring = keyring_of(peer, of=fleet.authority)
        self._machine = MachineFacts(name=f"node{number}")
        self.deployment = Deployment(layout="releases")
        self._names: dict[str, Publication] = {}
        self._holdings: dict[str, Holding] = {}
        self._seen, self._stream = 0, ""
        self._udp = DatagramPort(
            fleet.shared, kinds(dht_open=False), self._on_datagram, time.monotonic
        )

    async def start(self, stack: AsyncExitStack) -> None:
        fleet, me, tls = self._fleet, self.me, self._keyring
        self._asker = self.asker_of(self._line.port, stack)
        await self._udp.listen(me.host, me.port)
        stack.callback(self._udp.close)
        # the trackers also dial with the peer protocol, which aiohttp would log as an error
        server = web.Server(self._answer, logger=logging.Logger("played", logging.CRITICAL))
        stack.push_async_callback(server.shutdown, 0.1)
        loop = asyncio.get_running_loop()
        stack.callback((await loop.create_server(server, me.host, me.port, ssl=tls.server)).close)
        events, writer = await asyncio.open_connection("127.0.0.1", self._line.port, ssl=tls.client)
        stack.callback(writer.close)
        writer.write(request("GET", "/api/v1/events?kinds=publication"))
        await events.readuntil(b"data: ")
        self._stream = msgspec.json.decode(await events.readline(), type=Opened).stream
        fleet.spread(me)
        fleet.spawn(self._follow(events, await self._announce()))

    def asker_of(self, port: int, stack: AsyncExitStack) -> Asker:
        """A connection to a tracker with the certificate of this node."""
        asker = Asker("127.0.0.1", port, self._keyring.client)
        stack.callback(asker.close)
        return asker

    async def _follow(self, events: asyncio.StreamReader, interval_s: float) -> None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(interval_s * self._rng.uniform(0.5, 0.8)):
                    while not NEWS.search(await events.read(1 << 16)):
                        assert not events.at_eof(), "the tracker has ended an event stream"
                await asyncio.sleep(self._rng.uniform(0, spread_of(len(self._fleet.nodes))))
            interval_s = await self._announce()

    async def _announce(self) -> float:
        """Announce until the tracker has no further names. Return the time until the next one."""
        while True:
            announce = Announce(
                node=self.me.id,
                host=self.me.host,
                port=self.me.port,
                follows=FOLLOWS,
                holdings=tuple(self._holdings.values()),
                seen=self._seen,
                deployment=self.deployment,
                machine=self._machine,
                stream=self._stream,
            )
            answer = await self._fleet.post(self._line, self._asker, "announce", encode(announce))
            handout = decode_handout(answer)
            self._seen = handout.seen
            if not handout.publications:
                return handout.interval_s
            self._install([name for name in handout.publications if name.reference[:4] == "app:"])

    def _install(self, names: Sequence[Publication]) -> None:
        for name in names:
            self._names[name.reference] = name
            self._fleet.spread(gossip.Named(name))
            if name.chunk_count and name.artifact not in self._holdings:
                chunks, swarm = name.chunk_count, swarm_key_of(name.artifact)
                self._holdings[name.artifact] = Holding(
                    artifact=name.artifact, have_chunks=chunks, chunk_count=chunks, state="seeding"
                )
                self._fleet.spread(
                    gossip.Held(self.me.id, swarm, chunks, chunks, b"", 1, "seeding")
                )
        known = self._names.values()
        for active in active_versions(known, "", number_of(self.me.id)).values():
            version = version_in(
                "app", (name for name in known if name.artifact == active.artifact)
            )
            tag = (version or active).reference.removeprefix("app:")
            release = Release(name="app", tag=tag, artifact=active.artifact, version=active.version)
            self.deployment = Deployment(layout="releases", releases=(release,))

    def _on_datagram(self, event: DatagramReceived) -> None:
        message = event.message
        if isinstance(message, gossip.Ping | gossip.PingRequest):
            ack = gossip.Ack(self.me, message.number, getattr(message, "target", ""))
            self._udp.send(event.host, event.port, ack)
        for rumour in getattr(message, "rumours", ()):
            self._fleet.spread(rumour)

    async def _answer(self, asked: web.BaseRequest) -> web.Response:
        self._fleet.received[asked.path] += 1
        headers = {HEADER: OWN.text}
        if asked.path == "/api/v1/node":
            own = NodeSnapshot(id=self.me.id, deployment=self.deployment, machine=self._machine)
            return web.json_response(body=msgspec.json.encode(own), headers=headers)
        agreed = gossip.encode(gossip.Differences(self.me, {}, {}, {}))
        return web.Response(body=agreed, headers=headers)


class PlayedNodes:
    """The nodes of the `trackers`, which are ports on loopback. `sent` counts their requests by
    operation, and `received` the requests to them by path."""

    def __init__(self, key: FleetKey, shared: FleetKey, trackers: Sequence[int]) -> None:
        self.authority, self.shared = Authority.of_key(key), shared
        self.trackers, self.port = trackers, own_port()
        self.nodes: list[PlayedNode] = []
        self.sent, self.received = Counter[str](), Counter[str]()
        self._loop, self._stack = asyncio.new_event_loop(), AsyncExitStack()
        self._tasks: list[asyncio.Task[None]] = []
        self._lines: list[Line] = []
        self._rumours: dict[gossip.Rumour, None] = {}

    @contextmanager
    def playing(self, count: int) -> Iterator[None]:
        """Play this many nodes. The end of the context raises the first error of any of them."""
        thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        thread.start()
        try:
            self._run(self._start(count))
            yield
        finally:
            errors = self._run(self._stop())
            self._loop.call_soon_threadsafe(self._loop.stop)
            thread.join()
            self._loop.close()
            if errors:
                raise errors[0]

    def between_requests(self, look: Callable[[], T]) -> T:
        """Call a function while no node has a request under way."""

        async def held() -> T:
            async with AsyncExitStack() as stack:
                for line in self._lines:
                    await stack.enter_async_context(line.free)
                return await asyncio.to_thread(look)

        return self._run(held())

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(asyncio.create_task(work))

    def spread(self, rumour: gossip.Rumour) -> None:
        """Bring a rumour to all trackers, as gossip among the nodes would."""
        self._rumours.setdefault(rumour)

    async def post(self, line: Line, asker: Asker, operation: str, body: bytes) -> bytes:
        async with line.free:
            self.sent[operation] += 1
            path = f"/api/v1/{operation}"
            return await asker.ask(request("POST", path, body))

    def _run(self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    async def _start(self, count: int) -> None:
        lines = [self._line_to(port) for _ in range(CONNECTIONS) for port in self.trackers]
        self.nodes = [PlayedNode(self, n, lines[n % len(lines)]) for n in range(count)]
        self.spawn(self._gossip(list(map(self._line_to, self.trackers))))
        for first in range(0, count, len(lines)):
            await together(n.start(self._stack) for n in self.nodes[first : first + len(lines)])

    def _line_to(self, port: int) -> Line:
        self._lines.append(line := Line(port, asyncio.Lock()))
        return line

    async def _gossip(self, lines: Sequence[Line]) -> None:
        told, askers = 0, [self.nodes[0].asker_of(line.port, self._stack) for line in lines]
        while True:
            await asyncio.sleep(GOSSIP_EVERY_S)
            if news := tuple(self._rumours)[told:]:
                told += len(news)
                body = gossip.encode(gossip.Entries(self.nodes[0].me, news))
                for line, asker in zip(lines, askers, strict=True):
                    await self.post(line, asker, "gossip", body)

    async def _stop(self) -> list[Exception]:
        for task in self._tasks:
            task.cancel()
        ends = await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._stack.aclose()
        handshakes = asyncio.all_tasks() - {asyncio.current_task()}
        await asyncio.gather(*(t for t in handshakes if t.cancel()), return_exceptions=True)
        return [end for end in ends if isinstance(end, Exception)]
