"""The tracker's CPU time for the telemetry of a large fleet and for one dashboard.

    python -m bench.tracker.board [--nodes 1000] [--chunks 8000] [--seconds 60] [--json]

A real tracker (own process, SQLite state, loopback TCP) receives telemetry over keep-alive
connections, as often as it asks for it. The content is invented, and as large as during a transfer.
Figures:

* idle: the share of a core that the announces take, which all shares below include;
* without a dashboard: the CPU time of one message (TELEMETRY_COST_S of
  strew.tracker.boards.telemetry_interval), and the share of a core at the interval that the tracker
  sets;
* with one dashboard on the event stream: the share of a core, and the stream's bytes per minute;
* the whole board: its size, and the time to receive it.
"""

import argparse
import asyncio
import heapq
import json
import random
import time

import msgspec

from bench.harness.fleet import tls_of
from bench.tracker.announce import (
    Asker,
    announce_once,
    holding_all,
    manifest_of,
    peer_of,
    publish,
    request,
    rss_bytes,
    tracker_process,
)
from strew.content.bitfield import Bitfield
from strew.content.manifest import Manifest
from strew.telemetry.protocol import (
    LinkTelemetry,
    SwarmTelemetry,
    Telemetry,
    TelemetryWanted,
    encode_telemetry,
)
from strew_experiments.demo.measure import cpu_s

CONNECTIONS = 32
"""Messages in flight at the same time."""

NEIGHBOURS = 40
"""Neighbours of each machine, as in a fleet of this size."""

SETTLE_S = 5.0
"""Time before each measurement in which the tracker sets its interval."""

SETTLE_WAITS = 2
"""Further time, in intervals. Machines that started together send in waves at first, so the number
of messages in a measurement would vary."""

ANNOUNCE_EVERY_S = 25.0
"""Shorter than the shortest lease, but not more often: bench.tracker.announce measures
announces."""

ZONES = 20


class Senders:
    """Machines 1 to `nodes`, which download an artifact in `over_s` and send telemetry."""

    def __init__(self, manifest: Manifest, nodes: int, over_s: float) -> None:
        self.manifest = manifest
        self.nodes = nodes
        self._over_s = over_s
        self._rng = random.Random(1)
        count = manifest.chunk_count
        self._masks = [self._rng.getrandbits(count) for _ in range(nodes + 1)]
        self.messages = 0
        self.bytes = 0
        self.wait_s = 0.0
        self._began_s = time.monotonic()

    def message(self, number: int) -> bytes:
        """A machine's telemetry now: it has all chunks up to a point, and half of the next
        tenth."""
        rng, count = self._rng, self.manifest.chunk_count
        elapsed_s = time.monotonic() - self._began_s
        part = min(1.0, elapsed_s / self._over_s * (0.9 + 0.2 * number / self.nodes))
        whole, ahead = int(part * count), min(count, int((part + 0.1) * count))
        window = ((1 << ahead) - 1) ^ ((1 << whole) - 1)
        have = Bitfield(count, ((1 << whole) - 1) | (window & self._masks[number]))
        got = have.count << 20
        swarm = SwarmTelemetry(
            artifact=self.manifest.id,
            have=have.to_wire(),
            chunk_count=count,
            sources="".join(rng.choices("123", k=min(256, count))),
            received_origin_bytes=got // 100,
            received_near_bytes=got // 2,
            received_far_bytes=got // 2 - got // 100,
            sent_bytes=int(got * rng.uniform(0.5, 1.5)),
            received_bytes_per_s=rng.uniform(0.9e8, 1.2e8),
            sent_bytes_per_s=rng.uniform(0.9e8, 1.2e8),
            fastest_received_bytes_per_s=1.25e8,
            fastest_sent_bytes_per_s=1.25e8,
            down=(0.0, 0.8, 0.1, 0.1, 0.0, 0.0, 0.0),
            up=(0.8, 0.1, 0.1, 0.0),
            neighbours=NEIGHBOURS,
            hash_s=elapsed_s / 10,
            write_s=elapsed_s / 10,
            elapsed_s=elapsed_s,
        )
        links = tuple(
            LinkTelemetry(peer_of(rng.randint(1, self.nodes)), got // 99, got // 98)
            for _ in range(NEIGHBOURS)
        )
        telemetry = Telemetry(node=peer_of(number), at_s=time.time(), swarms=(swarm,), links=links)
        return encode_telemetry(telemetry)

    async def send(self, port: int) -> None:
        """Send telemetry at the interval that the tracker sets, until cancelled."""
        due = [(number / self.nodes, number) for number in range(1, self.nodes + 1)]
        heapq.heapify(due)
        askers = {number: Asker("127.0.0.1", port, tls_of(peer_of(number))) for _, number in due}

        async def work() -> None:
            while True:
                due_s, number = heapq.heappop(due)
                await asyncio.sleep(max(0.0, due_s - (time.monotonic() - self._began_s)))
                body = self.message(number)
                answer = await askers[number].ask(request("POST", "/api/v1/telemetry", body))
                wanted = msgspec.json.decode(answer, type=TelemetryWanted)
                self.messages += 1
                self.bytes += len(body)
                self.wait_s = wanted.next_s
                heapq.heappush(due, (time.monotonic() - self._began_s + wanted.next_s, number))

        await asyncio.gather(*(work() for _ in range(CONNECTIONS)))


class Viewer:
    """A dashboard: requests the board, then its events."""

    def __init__(self, port: int, artifact: str) -> None:
        self._port = port
        self._artifact = artifact
        self.bytes = 0
        self.events = 0

    async def board(self) -> tuple[int, float]:
        """Request the board; returns its size and the time that took."""
        asker = await Asker.to(self._port)
        began_s = time.monotonic()
        path = f"/api/v1/swarms/{self._artifact}/board"
        body = await asker.ask(request("GET", path))
        seconds = time.monotonic() - began_s
        asker.close()
        return len(body), seconds

    async def watch(self) -> None:
        """Count the bytes and events of the stream, until cancelled."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self._port, ssl=tls_of())
        path = f"/api/v1/events?kinds=board&artifact={self._artifact}"
        writer.write(request("GET", path))
        while piece := await reader.read(1 << 16):
            self.bytes += len(piece)
            self.events += piece.count(b"event: board")


async def announce_all(port: int, manifest: Manifest, nodes: int) -> None:
    """Announce all nodes in turn until cancelled, because a tracker forgets nodes whose lease ends,
    with their telemetry. The last one is the origin."""
    whole = holding_all(manifest)
    while True:
        for number in range(1, nodes + 2):
            await asyncio.sleep(ANNOUNCE_EVERY_S / nodes)
            holdings = (whole,) if number > nodes else ()
            await announce_once(port, number, zone=f"rack{number % ZONES}", holdings=holdings)


async def measured(nodes: int, chunks: int, seconds: float) -> dict[str, float]:
    """All figures of one tracker."""
    with tracker_process() as (pid, port):
        manifest = manifest_of("image", [1 << 20] * chunks)
        await publish(port, manifest, nodes + 1)
        announcing = asyncio.create_task(announce_all(port, manifest, nodes))
        await asyncio.sleep(ANNOUNCE_EVERY_S)
        cpu, began_s = cpu_s([pid]), time.monotonic()
        await asyncio.sleep(seconds)
        rest_share = (cpu_s([pid]) - cpu) / (time.monotonic() - began_s)

        crowd = Senders(manifest, nodes, 5 * (seconds + SETTLE_S))
        telling = asyncio.create_task(crowd.send(port))
        await asyncio.sleep(SETTLE_S)
        await asyncio.sleep(SETTLE_WAITS * crowd.wait_s)
        cpu, messages, began_s = cpu_s([pid]), crowd.messages, time.monotonic()
        await asyncio.sleep(seconds)
        alone_s, messages_alone = cpu_s([pid]) - cpu, crowd.messages - messages
        alone_share = alone_s / (time.monotonic() - began_s)

        viewer = Viewer(port, manifest.id)
        board_bytes, board_s = await viewer.board()
        looking = asyncio.create_task(viewer.watch())
        await asyncio.sleep(SETTLE_S)
        cpu, messages, began_s = cpu_s([pid]), crowd.messages, time.monotonic()
        stream_bytes, events = viewer.bytes, viewer.events
        await asyncio.sleep(seconds)
        span_s = time.monotonic() - began_s
        looked_share, messages_watched = (cpu_s([pid]) - cpu) / span_s, crowd.messages - messages
        for task in (announcing, telling, looking):
            if task.done():
                task.result()  # raises: the figures are invalid
        figures = {
            "nodes": nodes,
            "chunks": chunks,
            "message_bytes": crowd.bytes / crowd.messages,
            "messages_per_s": messages_alone / seconds,
            "messages_per_s_looked_at": messages_watched / span_s,
            "message_cpu_s": (alone_share - rest_share) * seconds / messages_alone,
            "core_share_at_rest": rest_share,
            "core_share_alone": alone_share,
            "core_share_looked_at": looked_share,
            "stream_bytes_per_minute": (viewer.bytes - stream_bytes) / span_s * 60,
            "events_per_s": (viewer.events - events) / span_s,
            "board_bytes": board_bytes,
            "board_s": board_s,
            "rss_bytes": rss_bytes(pid),
        }
        for task in (announcing, telling, looking):
            task.cancel()
        await asyncio.gather(announcing, telling, looking, return_exceptions=True)
        return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--nodes", type=int, default=1000)
    parser.add_argument("--chunks", type=int, default=8000)
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    figures = asyncio.run(measured(options.nodes, options.chunks, options.seconds))
    if options.json:
        print(json.dumps(figures))
        return
    for name, value in figures.items():
        print(f"{name:>24} {value:12.4f}" if value < 100 else f"{name:>24} {value:12.0f}")


if __name__ == "__main__":
    main()
