"""Three trackers on one PostgreSQL, and players that behave like a fleet of idle nodes.

    python -m bench.tracker.trackers [--nodes 10000] [--trackers 3] [--seconds 60] [--json]

Each player keeps an event stream open and announces itself as often as its tracker asks. Measured
are processor time and memory of trackers and database, and when players hear of a publication.
Needs PostgreSQL's programs; the server runs in a temporary folder.
"""

import argparse
import asyncio
import json
import resource
import time
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path

from bench.harness.fleet import tls_of
from bench.tracker.announce import (
    announce_of,
    announce_once,
    announces,
    manifest_of,
    peer_of,
    publish,
    request,
    rss_bytes,
    tracker_process,
)
from strew.discovery.announce.protocol import decode_handout
from strew_experiments.demo.measure import cpu_s
from tests.support.postgres import server

CONNECTING = 50
"""Players that connect at one time."""

HEARD_WITHIN_S = 60.0


def tracker(url: str) -> AbstractContextManager[tuple[int, int]]:
    """A tracker in a process of its own: (process id, port). Without `url` its state is SQLite."""
    return tracker_process(*([f"--state={url}"] if url else []))


def family(pid: int) -> list[int]:
    """A process and its children."""
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return [pid, *map(int, children)]


class Listener(asyncio.Protocol):
    """An open event stream: cheap, because 10,000 of them share this process."""

    def __init__(self, opened: asyncio.Future[str], heard: asyncio.Future[float]) -> None:
        self._opened = opened
        self._heard = heard

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        path = "/api/v1/events?kinds=publication"
        transport.write(request("GET", path))

    def data_received(self, data: bytes) -> None:
        _, found, rest = data.partition(b'"stream":"')
        if found:
            self._opened.set_result(rest.partition(b'"')[0].decode())
        if b"event: publication" in data and not self._heard.done():
            self._heard.set_result(time.perf_counter())


class Players:
    """Idle nodes, spread over the trackers."""

    def __init__(self, ports: list[int], count: int) -> None:
        self.ports = ports
        self.count = count
        self.heard_at: list[float] = []
        self.interval_s = 0.0
        """What the trackers asked for last."""
        self._listeners: list[asyncio.Task[None]] = []
        self._streams: dict[int, str] = {}
        """The id of each player's event stream."""
        self._open: list[asyncio.BaseTransport] = []

    async def connect(self) -> None:
        """Open all event streams, and announce each player once."""
        room = asyncio.Semaphore(CONNECTING)

        async def begin(number: int) -> None:
            async with room:
                opened = asyncio.get_running_loop().create_future()
                self._listeners.append(asyncio.create_task(self._listen(number, opened)))
                self._streams[number] = await opened
                await self.announce(number)

        await asyncio.gather(*(begin(number) for number in range(self.count)))

    async def _listen(self, number: int, opened: asyncio.Future[str]) -> None:
        port = self.ports[number % len(self.ports)]
        loop = asyncio.get_running_loop()
        heard = loop.create_future()
        transport, _ = await loop.create_connection(
            lambda: Listener(opened, heard), "127.0.0.1", port, ssl=tls_of(peer_of(number))
        )
        self.heard_at.append(await heard)
        self._open.append(transport)  # closing it now would delay the others

    async def announce(self, number: int) -> None:
        """As a node does while nothing happens."""
        port = self.ports[number % len(self.ports)]
        handout = await announce_once(port, number, stream=self._streams[number])
        self.interval_s = decode_handout(handout).interval_s

    async def idle(self, seconds: float) -> int:
        """Let time pass; returns the number of announces."""
        began, sent = time.perf_counter(), 0
        while (passed := time.perf_counter() - began) < seconds:
            while sent < passed * self.count / self.interval_s:
                await self.announce(sent % self.count)
                sent += 1
            await asyncio.sleep(0.005)
        return sent

    async def all_heard(self) -> None:
        async with asyncio.timeout(HEARD_WITHIN_S):
            await asyncio.gather(*self._listeners)
        self.heard_at.sort()


async def measure(nodes: int, trackers: int, seconds: float) -> dict[str, object]:
    """The costs of a waiting fleet, and the way of one publication."""
    with server() as database, ExitStack() as stack:
        running = [stack.enter_context(tracker(database.url())) for _ in range(trackers)]
        pids, ports = [pid for pid, _ in running], [port for _, port in running]
        players = Players(ports, nodes)
        await players.connect()
        await asyncio.sleep(3.0)  # what they announced goes to the other trackers
        everybody = [*pids, *family(database.pid)]
        before_s, began = cpu_s(everybody), time.perf_counter()
        database_before_s = cpu_s(family(database.pid))
        sent = await players.idle(seconds)
        passed_s = time.perf_counter() - began
        spent_s = cpu_s(everybody) - before_s
        database_s = cpu_s(family(database.pid)) - database_before_s
        memory = [rss_bytes(pid) for pid in pids]
        before_s, own_before_s = cpu_s(everybody), time.process_time()
        published_at = await publish(ports[0], manifest_of("v1"), nodes)
        await players.all_heard()
        news_s, players_s = cpu_s(everybody) - before_s, time.process_time() - own_before_s
        heard = [heard_s - published_at for heard_s in players.heard_at]
        return {
            "nodes": nodes,
            "trackers": trackers,
            "announces_per_s": sent / passed_s,
            "cpu_share_per_1000": spent_s / passed_s / nodes * 1000,
            "database_cpu_share": database_s / passed_s,
            "rss_bytes_max": max(memory),
            "news_cpu_s": news_s,
            "news_players_cpu_s": players_s,
            "heard_median_s": heard[len(heard) // 2],
            "heard_99_s": heard[len(heard) * 99 // 100],
            "heard_last_s": heard[-1],
        }


async def compare(count: int) -> dict[str, object]:
    """Requests in a second of processor time, of one tracker with either state: announces, then
    publications."""
    found: dict[str, object] = {}
    with server() as database:
        for name, url in (("sqlite", ""), ("postgres", database.url())):
            with tracker(url) as (pid, port):
                bodies = [announce_of(number) for number in range(count)]
                cpu_s_per_1000 = (await announces(port, pid, bodies, 3))["cpu_s_per_1000"]
                found[f"{name}_announces_per_cpu_s"] = 1000 / cpu_s_per_1000
                everybody = [pid, *(family(database.pid) if url else ())]
                before_s = cpu_s(everybody)
                for number in range(100):
                    await publish(port, manifest_of(f"v{number}"), count + number)
                found[f"{name}_pushes_per_cpu_s"] = 100 / (cpu_s(everybody) - before_s)
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--nodes", type=int, default=10_000)
    parser.add_argument("--trackers", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument("--compare", action="store_true", help="PostgreSQL with SQLite instead")
    parser.add_argument("--transfer", action="store_true", help="players in a transfer instead")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    if options.compare:
        figures = asyncio.run(compare(options.nodes))
    elif options.transfer:
        from bench.tracker import transferring

        course = transferring.measure(options.nodes, options.trackers, options.seconds)
        figures = asyncio.run(course)
    else:
        figures = asyncio.run(measure(options.nodes, options.trackers, options.seconds))
    if options.json:
        print(json.dumps({"type": "result", **figures}))
        return
    for name, value in figures.items():
        print(f"{name:28} {value:.4g}" if isinstance(value, float) else f"{name:28} {value}")


if __name__ == "__main__":
    main()
