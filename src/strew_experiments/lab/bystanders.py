"""What other users of the link between the first two sites notice of a transfer.

The bystanders are a host in each of these sites. The far one pings the near one over UDP, and with
`Sites.competing` downloads from it without end. Both run in the lab's own process, so their CPU
time is not counted.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass, field

from strew.tasks import Tasks
from strew_experiments.lab import namespaces
from strew_experiments.lab.network import Bench, Host

PORT = 7

PING_EVERY_S = 0.05

PIECE_BYTES = 128 << 10
"""Bytes of one write and one read of the download. Lower: the lab's process wakes up more often."""

_STAMP = struct.Struct("d")


@dataclass(slots=True)
class Observations:
    """Each entry begins with a time of the event loop."""

    pings: list[tuple[float, float]] = field(default_factory=list)
    """When each answered ping was sent, and the seconds of its round trip."""
    downloaded: list[tuple[float, int]] = field(default_factory=list)
    """The payload that the competing download had received by then."""

    def round_trips_s(self, start_s: float, end_s: float) -> list[float]:
        """The round trips of the pings that were sent in this period, shortest first."""
        return sorted(took_s for sent_s, took_s in self.pings if start_s <= sent_s <= end_s)

    def download_bytes_per_s(self, start_s: float, end_s: float) -> float | None:
        """The competing download's rate in this period; None without two samples in it."""
        samples = [sample for sample in self.downloaded if start_s <= sample[0] <= end_s]
        if len(samples) < 2:
            return None
        (first_s, first_bytes), (last_s, last_bytes) = samples[0], samples[-1]
        return (last_bytes - first_bytes) / (last_s - first_s)


@asynccontextmanager
async def observed(bench: Bench) -> AsyncIterator[Observations]:
    """Run the bystanders from when the bench counts traffic. Without sites nothing is observed."""
    seen, sites = Observations(), bench.config.sites
    if sites is None:
        yield seen
        return
    near, far = bench.bystanders
    with ExitStack() as sockets:

        def bound(host: Host, kind: socket.SocketKind) -> socket.socket:
            made = sockets.enter_context(namespaces.socket_in(host.namespace, kind))
            made.bind((host.address, PORT))
            return made

        echo, pinger = bound(near, socket.SOCK_DGRAM), bound(far, socket.SOCK_DGRAM)
        jobs = [_echo(echo), _ping(bench, pinger, near), _time_answers(pinger, seen)]
        if sites.competing:
            server, client = bound(near, socket.SOCK_STREAM), bound(far, socket.SOCK_STREAM)
            server.listen()
            jobs += [_serve(bench, server), _download(client, near), _sample(bench, far, seen)]
        async with Tasks() as tasks:
            for job in jobs:
                tasks.start(job)
            yield seen


async def _echo(echo: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    while True:
        await loop.sock_sendto(echo, *await loop.sock_recvfrom(echo, _STAMP.size))


async def _ping(bench: Bench, pinger: socket.socket, target: Host) -> None:
    loop = asyncio.get_running_loop()
    await bench.counts_traffic.wait()
    while True:
        await loop.sock_sendto(pinger, _STAMP.pack(loop.time()), (target.address, PORT))
        await asyncio.sleep(PING_EVERY_S)


async def _time_answers(pinger: socket.socket, seen: Observations) -> None:
    loop = asyncio.get_running_loop()
    while True:
        (sent_s,) = _STAMP.unpack(await loop.sock_recv(pinger, _STAMP.size))
        seen.pings.append((sent_s, loop.time() - sent_s))


async def _serve(bench: Bench, server: socket.socket) -> None:
    loop, piece = asyncio.get_running_loop(), bytes(PIECE_BYTES)
    connection, _ = await loop.sock_accept(server)
    with connection:
        await bench.counts_traffic.wait()
        while True:
            await loop.sock_sendall(connection, piece)


async def _download(client: socket.socket, server: Host) -> None:
    loop, piece = asyncio.get_running_loop(), bytearray(PIECE_BYTES)
    await loop.sock_connect(client, (server.address, PORT))
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, PIECE_BYTES)
    while await loop.sock_recv_into(client, piece):
        pass


async def _sample(bench: Bench, host: Host, seen: Observations) -> None:
    loop = asyncio.get_running_loop()
    await bench.counts_traffic.wait()
    while True:
        seen.downloaded.append((loop.time(), bench.bystander_bytes(host)))
        await asyncio.sleep(PING_EVERY_S)
