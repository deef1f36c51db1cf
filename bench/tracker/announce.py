"""A tracker's capacity: announces a second, and the CPU time of a waiting fleet.

    python -m bench.tracker.announce [--nodes 1000] [--announces 10000] [--idle-s 30] [--json]

This process sends requests to a real `strew serve` on loopback. Each node has a certificate and a
keep-alive connection of its own. Figures:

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
import resource
import ssl
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import msgspec
from blake3 import blake3

from bench.harness.fleet import KEY, tls_of
from bench.harness.processes import Processes
from strew.api.formats.values import PublishRequest
from strew.content.chunker import AVERAGE_BYTES_MAX, AVERAGE_BYTES_MIN, ChunkerParams
from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.discovery.announce.protocol import Announce, Holding, encode
from strew.protocol.messages import PeerId
from strew_experiments.demo.measure import cpu_s

CONNECTIONS = 16
"""Announces in flight at the same time."""
ANNOUNCES_PER_NODE = 5
"""The burst that the rate limit allows."""
IDLE_EVERY_S = 30.0


# --- the tracker's process ----------------------------------------------------------------------


@contextmanager
def tracker_process(*flags: str) -> Iterator[tuple[int, int]]:
    """Run `strew serve` with the fleet key; returns process id and port."""
    with tempfile.TemporaryDirectory() as folder, Processes(Path(folder)) as processes:
        words = ("serve", "--listen=127.0.0.1:0", f"--data={folder}/serve", "--json", *flags)
        serve = processes.python("-m", "strew", *words, STREW_FLEET_KEY=KEY.text)
        yield serve.pid, int(serve.wait_for("listening")["port"])


def rss_bytes(pid: int) -> int:
    """Resident memory of a process."""
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE")


# --- requests -----------------------------------------------------------------------------------


def request(method: str, path: str, body: bytes = b"", *, close: bool = False) -> bytes:
    """A request as bytes."""
    kind = "Content-Type: application/json\r\n" if method == "POST" else ""
    head = (
        f"{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n{kind}"
        f"Content-Length: {len(body)}\r\n{'Connection: close' if close else 'Accept: */*'}\r\n\r\n"
    )
    return head.encode() + body


class Refusal(Exception):
    """A response with an error status."""

    def __init__(self, status: int, body: bytes) -> None:
        super().__init__(f"HTTP {status}: {body[:300].decode('utf-8', 'replace')}")
        self.status = status


class Asker:
    """A keep-alive connection for one request after the other. It is opened again if it ended."""

    def __init__(self, host: str, port: int, tls: ssl.SSLContext) -> None:
        self._address, self._tls = (host, port), tls
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._free = asyncio.Lock()

    @classmethod
    async def to(cls, port: int, number: int | None = None) -> "Asker":
        """Connect to a port on loopback: as node `number`, or as a command."""
        asker = cls("127.0.0.1", port, tls_of("" if number is None else peer_of(number)))
        asker._streams = await asyncio.open_connection(*asker._address, ssl=asker._tls)
        return asker

    async def ask(self, message: bytes) -> bytes:
        """The body of the response. Refusal; ConnectionError without a response."""
        async with self._free:
            return await self._ask(message)

    async def _ask(self, message: bytes) -> bytes:
        if self._streams is None or self._streams[0].at_eof():
            self._streams = await asyncio.open_connection(*self._address, ssl=self._tls)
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


def peer_of(number: int) -> PeerId:
    """The id of node `number`."""
    return PeerId(f"{number:032x}")


def host_of(number: int) -> str:
    """The address of node `number`. RFC 2544 gives 198.18.0.0/15 to benchmarks, so no machine can
    be dialled there."""
    return f"198.{18 + (number >> 16)}.{number >> 8 & 255}.{number & 255}"


def announce_of(number: int, **fields: object) -> bytes:
    """An announce of node `number`."""
    values = {"host": host_of(number), "port": 7301, "follows": ("app:*",), **fields}
    return encode(Announce(node=peer_of(number), **values))  # type: ignore[arg-type]


async def announce_once(port: int, number: int, **fields: object) -> bytes:
    """Announce node `number` over a new connection; returns the handout."""
    asker = await Asker.to(port, number)
    body = announce_of(number, **fields)
    handout = await asker.ask(request("POST", "/api/v1/announce", body, close=True))
    asker.close()
    return handout


async def open_events(port: int, number: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Open the event stream of node `number`."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=tls_of(peer_of(number)))
    writer.write(request("GET", "/api/v1/events?kinds=publication"))
    await reader.readuntil(b"event: open\n")
    return reader, writer


async def announces(port: int, pid: int, bodies: list[bytes], rounds: int) -> dict[str, float]:
    """Send the announce of each node `rounds` times, CONNECTIONS at a time. Returns the rate, the
    response times and the tracker's CPU time, all without the TLS handshakes."""
    askers = [await Asker.to(port, number) for number in range(len(bodies))]
    messages = [request("POST", "/api/v1/announce", body) for body in bodies]
    waiting = list(zip(askers, messages, strict=True)) * rounds
    times_s: list[float] = []

    async def work() -> None:
        while waiting:
            asker, message = waiting.pop()
            started = time.perf_counter()
            await asker.ask(message)
            times_s.append(time.perf_counter() - started)

    before_s = cpu_s([pid])
    started = time.perf_counter()
    await asyncio.gather(*(work() for _ in range(CONNECTIONS)))
    seconds = time.perf_counter() - started
    spent_s = cpu_s([pid]) - before_s
    for asker in askers:
        asker.close()
    times_s.sort()
    return {
        "cpu_s_per_1000": spent_s * 1000 / len(times_s),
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
    upload = f"/api/v1/artifacts/{manifest.id}/manifest"
    await asker.ask(request("PUT", upload, manifest.raw))
    await announce_once(port, origin, holdings=(holding_all(manifest),))
    named = msgspec.json.encode(PublishRequest(manifest.id))
    requested_at = time.perf_counter()
    await asker.ask(request("PUT", f"/api/v1/names/app/{manifest.name}", named))
    asker.close()
    return requested_at


# --- the measurements ---------------------------------------------------------------------------


async def measure_announces(nodes: int, count: int) -> dict[str, object]:
    """Announces per second, of idle nodes and of nodes that want peers."""
    rounds = min(ANNOUNCES_PER_NODE, max(1, count // nodes))
    with tracker_process() as (pid, port):
        idle = await announces(port, pid, [announce_of(n) for n in range(nodes)], rounds)
    with tracker_process() as (pid, port):
        manifest = manifest_of("v1")
        await publish(port, manifest, nodes)
        has_none = Holding(artifact=manifest.id, have_chunks=0, chunk_count=1, state="fetching")
        bodies = [
            announce_of(n, holdings=(has_none,), wants=(manifest.id,), follows=())
            for n in range(nodes)
        ]
        await announces(port, pid, bodies, 1)
        wanting = await announces(port, pid, bodies, rounds - 1 or 1)
    return {"idle": idle, "wanting": wanting}


async def measure_waiting(nodes: int, period_s: float) -> dict[str, object]:
    """CPU share of a tracker while `nodes` wait, then one publication to all of them."""
    heard_at: list[float] = []

    async def listen(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"event: publication\n")
        heard_at.append(time.perf_counter())
        writer.close()

    with tracker_process() as (pid, port):
        listeners = []
        for number in range(nodes):
            listeners.append(asyncio.create_task(listen(*await open_events(port, number))))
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
    asyncio.run(run(parser.parse_args()))


if __name__ == "__main__":
    main()
