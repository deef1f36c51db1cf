"""How long a process answers nobody: the longest turns of its event loop.

    python -m bench.tracker.turns [--names 10000] [--machines 2000] [--artifacts 1000] [--json]
    python -m bench.tracker.turns --nodes 100000 [--trackers 6] [--json]

The first form is for many names, at a tracker and at a node without one
(`bench.tracker.catalogue`).

The second is for a large fleet. One real tracker on a real PostgreSQL, in this process. The nodes
of the other trackers are rows in the database, its own are announces and event streams without
connections. All have app:1; then app:2 is published, and they fetch it while a client and a
dashboard ask for everything.

Printed is, for each step, the longest turn in processor time, and what it was for. `took_ms` is the
longest time that one took: on a busy machine it is more.
"""

import argparse
import asyncio
import gc
import json
import logging
import sys
import tempfile
import time
from asyncio import Handle
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any, BinaryIO

import aiohttp

from bench.harness.fleet import KEY, client_of
from bench.tracker import catalogue
from bench.tracker.announce import manifest_of
from strew.agent.data_folder import open_tracker
from strew.api.server.server import application
from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Address, Name
from strew.discovery.announce.protocol import Announce, Holding
from strew.discovery.announce.registry import AnnounceReceived, record_after
from strew.protocol.messages import PeerId
from strew.tasks import keep_running
from strew.telemetry.protocol import SwarmTelemetry, Telemetry
from strew.tracker.postgres.database import Database
from strew.tracker.postgres.node_table import NODES, NodeTable
from strew.tracker.service import Tracker
from tests.support.keyrings import keyring_of
from tests.support.postgres import server
from tests.tracker.served import listening

CHUNKS = 256
HOST = "10.0.0.1"
KINDS = ("tracker", "node")

PAUSE_S = 2.0
"""After each step, for what follows it in the background."""


class Turns:
    """The longest turns of the event loop since the last `taken`."""

    def __init__(self) -> None:
        self._longest: list[tuple[float, float, str]] = []
        """Processor time, time, and what was done."""
        self._collecting_s = 0.0
        self._collections: list[float] = []

    @contextmanager
    def watched(self) -> Iterator[None]:
        """Measure every turn until the end of the block."""
        run, turns = Handle._run, self

        def measured(handle: Handle) -> None:
            began_s, real_s = time.thread_time(), time.perf_counter()
            run(handle)
            took_s = time.perf_counter() - real_s
            turns.add(time.thread_time() - began_s, took_s, handle)

        Handle._run = measured  # type: ignore
        gc.callbacks.append(self._collected)
        try:
            yield
        finally:
            Handle._run = run  # type: ignore[method-assign]
            gc.callbacks.remove(self._collected)

    def _collected(self, phase: str, _about: dict[str, int]) -> None:
        if phase == "start":
            self._collecting_s = time.thread_time()
        else:
            self._collections.append(time.thread_time() - self._collecting_s)

    def add(self, seconds: float, took_s: float, handle: Handle) -> None:
        if seconds > 0.005 and "measure" not in (called := _called(handle)):
            self._longest.append((seconds, took_s, called))

    def taken(self) -> dict[str, Any]:
        """The longest ones, and the longest search for garbage in any of them."""
        longest = sorted(self._longest, reverse=True)[:3]
        collected_s = max(self._collections, default=0.0)
        self._longest.clear()
        self._collections.clear()
        turns = [f"{seconds * 1000:.0f} ms {called}" for seconds, _, called in longest]
        return {
            "longest_ms": round(longest[0][0] * 1000, 1) if longest else 0.0,
            "took_ms": round(max((took_s for _, took_s, _ in longest), default=0.0) * 1000, 1),
            "collection_ms": round(collected_s * 1000, 1),
            "turns": turns,
        }


def _called(handle: Handle) -> str:
    callback: Any = handle._callback  # type: ignore[attr-defined]
    task = getattr(callback, "__self__", None)
    if isinstance(task, asyncio.Task):
        coroutine: Any = task.get_coro()
        frame = getattr(coroutine, "cr_frame", None)
        if frame is not None and frame.f_code is keep_running.__code__:
            return str(frame.f_locals["name"])
        return f"{task.get_name()} {getattr(coroutine, '__qualname__', '')}"
    return str(getattr(callback, "__qualname__", callback))


class Fleet:
    """`here` of the nodes announce to the tracker, the others to trackers that are only in the
    database."""

    def __init__(self, nodes: int, trackers: int) -> None:
        self.nodes = nodes
        self.trackers = trackers
        self.here = nodes // trackers
        self.old, self.new = (manifest_of(name, [1 << 20] * CHUNKS) for name in ("1", "2"))

    def announce(self, number: int, *have: tuple[Manifest, int], stream: str = "") -> Announce:
        """The announce of a node, with how many chunks of what it has."""
        if not number:
            have = ((self.old, CHUNKS), (self.new, CHUNKS))
        holdings = tuple(
            Holding(
                artifact=manifest.id,
                have_chunks=count,
                chunk_count=CHUNKS,
                state="seeding" if count == CHUNKS else "fetching",
                origin=not number,
                received_bytes=count << 20,
            )
            for manifest, count in have
        )
        return Announce(
            node=peer_of(number),
            port=7301,
            zone=f"rack-{number % 100}",
            follows=("app:*",),
            holdings=holdings,
            host=f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}",
            stream=stream,
        )

    def write(self, database: Database, other: int, *have: tuple[Manifest, int]) -> None:
        """What another tracker writes of its nodes."""
        shared = NodeTable(database, f"tracker-{other}", HOST, time.time)
        with database.transaction() as cursor:
            cursor.execute(
                "INSERT INTO strew.trackers VALUES (%s, %s, 7300, now() + interval '1 hour')"
                " ON CONFLICT DO NOTHING",
                (shared.me, HOST),
            )
        for number in range(self.here * other, self.here * (other + 1)):
            announce = self.announce(number, *have)
            host = announce.host or HOST
            record = record_after(
                announce, host, None, frozenset(), time.time(), lease_s=1e9, has_news=False
            )
            shared.on_announce(record)
        shared.store(shared.take_outbox())


def peer_of(number: int) -> PeerId:
    return PeerId(f"{number:032x}")


class Sink(asyncio.Transport):
    """The connection of an event stream that takes everything."""

    def __init__(self, file: BinaryIO) -> None:
        super().__init__()
        self._file = file

    def is_closing(self) -> bool:
        return False

    def get_write_buffer_size(self) -> int:
        return 0

    def write(self, data: Any) -> None:
        self._file.write(data)


async def listen(tracker: Tracker, sink: Sink, opened: asyncio.Future[str]) -> None:
    """An event stream of a node."""
    with tracker.feed.subscribed(frozenset(("publication",)), None) as subscriber:
        subscriber.transport = sink
        async for frame in subscriber.frames():
            if not opened.done():
                opened.set_result(frame.partition(b'"stream":"')[2][:16].decode())


@asynccontextmanager
async def serving(folder: Path, database: Database) -> AsyncIterator[tuple[Tracker, Address]]:
    """The tracker, on a free loopback port."""
    keyring = keyring_of(peer_of(0), is_issuer=True, of=KEY)
    async with open_tracker(folder, keyring, database=database) as tracker:
        app = application(tracker.gate, tracker.handlers(), tracker.running, tracker.feed)
        async with listening(app, keyring) as address:
            yield tracker, address


class Course:
    """The steps of the measurement."""

    def __init__(self, fleet: Fleet, tracker: Tracker, address: Address, turns: Turns) -> None:
        self.fleet, self.tracker, self.address, self.turns = fleet, tracker, address, turns
        self.found: dict[str, dict[str, Any]] = {}
        self.streams: dict[int, str] = {}

    async def note(self, step: str) -> None:
        """Keep what the step and what followed it took."""
        await asyncio.sleep(PAUSE_S)
        self.found[step] = self.turns.taken()
        print(f"{step:28} {json.dumps(self.found[step])}", file=sys.stderr, flush=True)

    async def announce(self, *have: tuple[Manifest, int], part: float = 1.0) -> None:
        """The nodes of this tracker announce."""
        for number in range(int(self.fleet.here * part)):
            announce = self.fleet.announce(number, *have, stream=self.streams.get(number, ""))
            self.tracker._decide(
                AnnounceReceived(announce, announce.host or HOST, "", is_gone=True)
            )
            if number % 20 == 0:
                await asyncio.sleep(0)

    async def send_telemetry(self, artifact: ArtifactId, have: int) -> None:
        """The nodes of this tracker send telemetry."""
        bits = Bitfield(CHUNKS, (1 << have) - 1).to_wire()
        swarm = SwarmTelemetry(artifact=artifact, have=bits, chunk_count=CHUNKS, elapsed_s=9.0)
        for number in range(1, self.fleet.here):
            telemetry = Telemetry(node=peer_of(number), at_s=1.0, swarms=(swarm,))
            record = self.tracker.state.node(telemetry.node)
            assert record is not None
            self.tracker.observer.on_telemetry(telemetry, record)
            if number % 20 == 0:
                await asyncio.sleep(0)

    async def ask(self, path: str) -> None:
        """Another process reads this."""
        url = f"https://{self.address}/api/v1/{path}"
        command = (sys.executable, "-c", catalogue.READ, url)
        process = await asyncio.create_subprocess_exec(*command, stdout=-3)
        assert not await process.wait()


async def measure(nodes: int, trackers: int) -> dict[str, dict[str, Any]]:
    """The longest turns of each step."""
    fleet, turns = Fleet(nodes, trackers), Turns()
    old, new = fleet.old, fleet.new
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        postgres = stack.enter_context(server())
        others = Database(postgres.url())
        stack.callback(others.close)
        own = Database(postgres.url())
        stack.callback(own.close)
        nowhere = stack.enter_context(open("/dev/null", "wb", buffering=0))  # noqa: ASYNC230
        stack.enter_context(turns.watched())
        async with serving(folder, own) as (tracker, address), aiohttp.ClientSession() as session:
            course = Course(fleet, tracker, address, turns)
            client = client_of(session, address)
            tracker.adopt(peer_of(0))
            sink = Sink(nowhere)
            listeners = []
            for number in range(fleet.here):
                opened = asyncio.get_running_loop().create_future()
                listeners.append(asyncio.create_task(listen(tracker, sink, opened)))
                course.streams[number] = await opened
            await client.put_manifest(old.id, old.raw)
            await client.put_manifest(new.id, new.raw)
            await course.announce((old, CHUNKS))
            await client.publish(Name("app", "1"), old.id)
            await course.note("own nodes announce")
            for other in range(1, trackers):
                await asyncio.to_thread(fleet.write, others, other, (old, CHUNKS))
                tracker._sync._ask_for(f"{NODES} tracker-{other}")  # type: ignore[union-attr]
            await course.note("others are read")
            await client.publish(Name("app", "2"), new.id)
            await course.note("publication")
            await course.ask(f"swarms/{new.id}")
            await course.note("first status")
            dashboard = asyncio.create_task(course.ask(f"events?artifact={new.id}"))
            await asyncio.sleep(1.0)
            await course.announce((old, CHUNKS), (new, 9))
            await course.send_telemetry(new.id, 99)
            await course.note("nodes fetch, watched")
            for path in PATHS:
                await course.ask(path.format(new.id))
                await course.note(path)
            await course.announce((old, CHUNKS), (new, CHUNKS))
            await course.note("nodes are done")
            with others.transaction() as cursor:
                cursor.execute("DELETE FROM strew.trackers WHERE id = 'tracker-1'")
            await asyncio.sleep(6.0)
            await course.note("another tracker dies")
            tracker._sync._ask_for("")  # type: ignore[union-attr]
            await course.note("the database is back")
            began = time.thread_time()
            gc.collect()
            print("full collection", time.thread_time() - began, file=sys.stderr)
            await course.note("full collection")
            tracker.feed.close()
            await asyncio.gather(*listeners, dashboard, return_exceptions=True)
    return course.found


PATHS: Sequence[str] = (
    "swarms/{}",
    "swarms/{}/board",
    "transfers",
    "nodes",
    "releases",
    "targets",
    "artifacts",
)


async def measure_catalogue(
    sizes: catalogue.Sizes, kinds: Sequence[str]
) -> dict[str, dict[str, Any]]:
    """The longest turns of each step, at a tracker and at a node without one."""
    found: dict[str, dict[str, Any]] = {}
    for kind in kinds:
        turns = Turns()

        async def note(step: str, kind: str = kind, turns: Turns = turns) -> None:
            await asyncio.sleep(PAUSE_S)
            taken = found[f"{kind}: {step}"] = turns.taken()
            print(f"{kind:8} {step:20} {json.dumps(taken)}", file=sys.stderr, flush=True)

        with turns.watched():
            await catalogue.measure(sizes, note, is_tracker=kind == "tracker")
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--nodes", type=int, default=0)
    parser.add_argument("--trackers", type=int, default=6)
    parser.add_argument("--names", type=int, default=10_000)
    parser.add_argument("--machines", type=int, default=2000)
    parser.add_argument("--artifacts", type=int, default=1000)
    parser.add_argument("--at", nargs="+", choices=KINDS, default=KINDS)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    logging.basicConfig()
    sizes = catalogue.Sizes(options.names, options.machines, options.artifacts)
    if options.nodes:
        found = asyncio.run(measure(options.nodes, options.trackers))
    else:
        found = asyncio.run(measure_catalogue(sizes, options.at))
    if options.json:
        print(json.dumps({"type": "result", "nodes": options.nodes or sizes, "steps": found}))


if __name__ == "__main__":
    main()
