"""A tracker's capacity: announces a second, and the CPU time of a waiting fleet.

    python bench/tracker/announce.py [--nodes 1000] [--announces 10000] [--idle-s 30] [--json]

This process sends requests to a real tracker (own process, SQLite state, loopback TCP) over
keep-alive connections. Figures:

* announces per second, and the time from request to response (p50 and p99): for idle nodes, and for
  nodes that want peers in a swarm of all nodes (24 peers in each response);
* the tracker's CPU time, as a share of one core, while all nodes wait: each has an open event
  stream and announces every 30 s over a new connection;
* the time from a publication until the last waiting node has received the event.
"""

import argparse
import asyncio
import json
import os
import random
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import msgspec
from blake3 import blake3

from strew.api.formats.values import PublishRequest
from strew.content.chunker import AVERAGE_BYTES_MAX, AVERAGE_BYTES_MIN, ChunkerParams
from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.discovery.announce.protocol import Announce, Holding, encode
from strew.fleet_key import FleetKey
from strew.protocol.messages import PeerId
from strew_experiments.demo.measure import cpu_s

KEY = FleetKey(bytes(32))
CONNECTIONS = 16
"""Announces in flight at the same time."""
ANNOUNCES_PER_NODE = 5
"""The burst that the rate limit allows."""
IDLE_EVERY_S = 30.0


# --- the tracker's process ----------------------------------------------------------------------


async def serve(folder: Path) -> None:
    """Run a tracker on a free loopback port; prints the port, ends when stdin does."""
    from aiohttp import web

    from strew.api.server.server import application
    from strew.tracker.service import Tracker
    from strew.tracker.state.clock import SteadyClock
    from strew.tracker.state.sqlite import SqliteState

    state = SqliteState(folder / "tracker.db")
    tracker = Tracker(state, KEY, SteadyClock(), random.Random(1))
    handlers = tracker.handlers()
    app = application(tracker.gate, handlers, tracker.running, tracker.feed)
    runner = web.AppRunner(app, access_log=None, shutdown_timeout=1.0)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0, backlog=1024)
    await site.start()
    print(runner.addresses[0][1], flush=True)
    await asyncio.to_thread(sys.stdin.read)
    await runner.cleanup()
    state.close()


@contextmanager
def tracker_process() -> Iterator[tuple[int, int]]:
    """Run a tracker in a process of its own; returns process id and port."""
    with tempfile.TemporaryDirectory() as folder:
        command = [sys.executable, __file__, "--serve", folder]
        environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
        with subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env=environment,
        ) as process:
            assert process.stdin is not None and process.stdout is not None
            yield process.pid, int(process.stdout.readline())
            process.stdin.close()


def rss_bytes(pid: int) -> int:
    """Resident memory of a process."""
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE")


# --- requests -----------------------------------------------------------------------------------


def request(method: str, path: str, token: str, body: bytes = b"", *, close: bool = False) -> bytes:
    """A request as bytes."""
    head = (
        f"{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Bearer {token}\r\n"
        f"Content-Length: {len(body)}\r\n{'Connection: close' if close else 'Accept: */*'}\r\n\r\n"
    )
    return head.encode() + body


class Refusal(Exception):
    """A response with an error status."""

    def __init__(self, status: int, body: bytes) -> None:
        super().__init__(f"HTTP {status}: {body[:300].decode('utf-8', 'replace')}")
        self.status = status


class Asker:
    """A keep-alive connection for one request at a time. It is opened again if it ended."""

    def __init__(self, host: str, port: int) -> None:
        self._address = host, port
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    @classmethod
    async def to(cls, port: int) -> "Asker":
        """Connect to a port on loopback."""
        asker = cls("127.0.0.1", port)
        asker._streams = await asyncio.open_connection(*asker._address)
        return asker

    async def ask(self, message: bytes) -> bytes:
        """The body of the response. Refusal; ConnectionError without a response."""
        if self._streams is None or self._streams[0].at_eof():
            self._streams = await asyncio.open_connection(*self._address)
        reader, writer = self._streams
        try:
            writer.write(message)
            head = await reader.readuntil(b"\r\n\r\n")
            lines = head.lower().split(b"\r\n")
            length = next(line for line in lines if line.startswith(b"content-length:"))
            body = await reader.readexactly(int(length[15:]))
        except (OSError, asyncio.IncompleteReadError) as error:
            self.close()
            raise ConnectionError(str(error)) from None
        status = int(head[9:12])
        if not 200 <= status < 300:
            raise Refusal(status, body)
        return body

    def close(self) -> None:
        if self._streams is not None:
            self._streams[1].close()
            self._streams = None


def announce_of(number: int, **fields: object) -> bytes:
    """An announce of node `number`."""
    values = {"port": 7301, "follows": ("app:*",), **fields}
    node = PeerId(f"{number:032x}")
    return encode(Announce(node=node, **values))  # type: ignore[arg-type]


async def announces(port: int, bodies: list[bytes]) -> dict[str, float]:
    """Send all announces over CONNECTIONS connections; returns rate and response times."""
    token = KEY.node_token()
    waiting = [request("POST", "/api/v1/announce", token, body) for body in reversed(bodies)]
    times_s: list[float] = []

    async def work() -> None:
        asker = await Asker.to(port)
        while waiting:
            message = waiting.pop()
            started = time.perf_counter()
            await asker.ask(message)
            times_s.append(time.perf_counter() - started)
        asker.close()

    started = time.perf_counter()
    await asyncio.gather(*(work() for _ in range(CONNECTIONS)))
    seconds = time.perf_counter() - started
    times_s.sort()
    return {
        "announces_per_s": len(times_s) / seconds,
        "p50_s": times_s[len(times_s) // 2],
        "p99_s": times_s[len(times_s) * 99 // 100],
    }


def manifest_of(name: str, lengths: Sequence[int] = (1,)) -> Manifest:
    """The manifest of an invented file with chunks of these lengths."""
    size_bytes = sum(lengths)
    average_bytes = AVERAGE_BYTES_MIN
    while 2 * average_bytes < max(lengths) and average_bytes < AVERAGE_BYTES_MAX:
        average_bytes *= 2
    return Manifest.build(
        name=name,
        is_tree=False,
        mode=0o644,
        entries=[Entry(path=name, kind="file", mode=0o644, size_bytes=size_bytes)],
        params=ChunkerParams(average_bytes, average_bytes // 4, 2 * average_bytes, 3),
        lengths=lengths,
        digests=blake3(name.encode()).digest(length=32 * len(lengths)),
    )


def holding_all(manifest: Manifest) -> Holding:
    """The holding that an origin announces."""
    return Holding(
        artifact=manifest.id,
        have_chunks=manifest.chunk_count,
        chunk_count=manifest.chunk_count,
        state="seeding",
        origin=True,
    )


async def publish(port: int, manifest: Manifest, origin: int) -> float:
    """Upload the manifest, announce an origin that has the artifact, and publish it as app:NAME.
    Returns the time of the last request."""
    asker = await Asker.to(port)
    token = KEY.publish_token()
    upload = f"/api/v1/artifacts/{manifest.id}/manifest"
    await asker.ask(request("PUT", upload, token, manifest.raw))
    body = announce_of(origin, holdings=(holding_all(manifest),))
    await asker.ask(request("POST", "/api/v1/announce", KEY.node_token(), body))
    named = msgspec.json.encode(PublishRequest(manifest.id))
    requested_at = time.perf_counter()
    await asker.ask(request("PUT", f"/api/v1/names/app/{manifest.name}", token, named))
    asker.close()
    return requested_at


# --- the measurements ---------------------------------------------------------------------------


async def measure_announces(nodes: int, count: int) -> dict[str, object]:
    """Announces per second, of idle nodes and of nodes that want peers."""
    rounds = min(ANNOUNCES_PER_NODE, max(1, count // nodes))
    with tracker_process() as (pid, port):
        before_s = cpu_s([pid])
        idle = await announces(port, [announce_of(n) for _ in range(rounds) for n in range(nodes)])
        idle["cpu_s_per_1000"] = (cpu_s([pid]) - before_s) * 1000 / (rounds * nodes)
    with tracker_process() as (pid, port):
        manifest = manifest_of("v1")
        await publish(port, manifest, nodes)
        has_none = Holding(artifact=manifest.id, have_chunks=0, chunk_count=1, state="fetching")
        bodies = [
            announce_of(n, holdings=(has_none,), wants=(manifest.id,), follows=())
            for n in range(nodes)
        ]
        await announces(port, bodies)
        before_s = cpu_s([pid])
        wanting = await announces(port, bodies * (rounds - 1 or 1))
        spent_s = cpu_s([pid]) - before_s
        wanting["cpu_s_per_1000"] = spent_s * 1000 / (len(bodies) * (rounds - 1 or 1))
    return {"idle": idle, "wanting": wanting}


async def measure_waiting(nodes: int, period_s: float) -> dict[str, object]:
    """CPU share of a tracker while `nodes` wait, then one publication to all of them."""
    heard_at: list[float] = []

    async def listen(port: int, opened: asyncio.Event) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(request("GET", "/api/v1/events?kinds=publication", KEY.node_token()))
        await reader.readuntil(b"event: open\n")
        opened.set()
        await reader.readuntil(b"event: publication\n")
        heard_at.append(time.perf_counter())
        writer.close()

    async def announce_once(port: int, number: int) -> None:
        asker = await Asker.to(port)
        path, token = "/api/v1/announce", KEY.node_token()
        await asker.ask(request("POST", path, token, announce_of(number), close=True))
        asker.close()

    with tracker_process() as (pid, port):
        listeners = []
        for number in range(nodes):
            opened = asyncio.Event()
            listeners.append(asyncio.create_task(listen(port, opened)))
            await opened.wait()
            await announce_once(port, number)
        before_s, started = cpu_s([pid]), time.perf_counter()
        sent = 0
        while (elapsed_s := time.perf_counter() - started) < period_s:
            while sent < elapsed_s * nodes / IDLE_EVERY_S:
                await announce_once(port, sent % nodes)
                sent += 1
            await asyncio.sleep(0.01)
        share = (cpu_s([pid]) - before_s) / (time.perf_counter() - started)
        memory_bytes = rss_bytes(pid)
        published_at = time.perf_counter()
        await publish(port, manifest_of("v2"), nodes)
        async with asyncio.timeout(30):
            await asyncio.gather(*listeners)
        heard_at.sort()
        return {
            "nodes": nodes,
            "period_s": period_s,
            "announces": sent,
            "cpu_share_of_core": share,
            "rss_bytes": memory_bytes,
            "publication_heard_first_s": heard_at[0] - published_at,
            "publication_heard_last_s": heard_at[-1] - published_at,
        }


async def run(options: argparse.Namespace) -> None:
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    measured = await measure_announces(options.nodes, options.announces)
    waiting = await measure_waiting(options.nodes, options.idle_s)
    if options.json:
        print(json.dumps({"type": "result", **measured, "waiting": waiting}))
        return
    for name, figures in measured.items():
        assert isinstance(figures, dict)
        print(
            f"{name:8} {figures['announces_per_s']:7.0f} announces/s"
            f"   p50 {figures['p50_s'] * 1000:6.2f} ms   p99 {figures['p99_s'] * 1000:6.2f} ms"
            f"   {figures['cpu_s_per_1000']:.3f} CPU s per 1000"
        )
    print(
        f"waiting  {waiting['nodes']} nodes: {waiting['cpu_share_of_core']:.1%} of a core over "
        f"{waiting['period_s']:.0f} s, {waiting['rss_bytes'] / 2**20:.0f} MiB resident; a "  # type: ignore[operator]
        f"publication was heard by the last after {waiting['publication_heard_last_s']:.3f} s"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--nodes", type=int, default=1000)
    parser.add_argument("--announces", type=int, default=5000)
    parser.add_argument("--idle-s", type=float, default=30.0)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--serve", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    asyncio.run(serve(options.serve) if options.serve else run(options))


if __name__ == "__main__":
    main()
