"""Replays a simulated transfer to a real tracker, as the requests of a large fleet.

    STREW_FLEET_KEY=... python -m bench.tracker.crowd --at 127.0.0.1:7300 --nodes 1000 --size 5GB

The tracker must have that fleet key, with which each machine gets its certificate.
With several trackers in `--at` each machine announces to one of them.

For measurements of the tracker, and to see the dashboard of a large fleet. The transfer is
simulated first, which takes minutes for 1000 machines and chunks, a quarter with `--size 1GB
--chunks 256`. It is kept in a file (bench.tracker.spread). Then each machine announces and reports
telemetry through the API, when the tracker asks for it. No chunks are sent. Prints a line at the
publication, and at the end a JSON object with the number of requests and the response times.
"""

import argparse
import asyncio
import heapq
import json
import os
import random
import sys
import time
from collections.abc import Awaitable, Callable
from itertools import cycle
from pathlib import Path

import msgspec
from blake3 import blake3

from bench.harness.fleet import tls_of
from bench.tracker.announce import Asker, Refusal, manifest_of, request
from bench.tracker.playing import FOLLOWS, Player, Playing
from bench.tracker.spread import LINE_S, Broken, Spread, kept
from strew.api.formats.values import PublishRequest
from strew.content.reference import parse_name
from strew.discovery.announce.announcer import JITTER_RATIO
from strew.discovery.announce.protocol import Handout, encode
from strew.errors import StrewError
from strew.protocol.publication import Publication
from strew.security.fleet_key import FleetKey
from strew.settings.quantity import parse_rate, parse_size
from strew.telemetry.protocol import TelemetryWanted, encode_telemetry
from strew_experiments.sim.fleet import SimConfig

ASKING = 256
"""Requests under way at one time."""

TURN_S = 0.01
"""How often it is looked what is due."""

FIRST_TELEMETRY_S = 1.0
"""After its first announce a node tells of its transfer this much later, as agents do."""

RETRY_S = 2.0
"""After an answer that was none: a tracker that is busy says 429 or 503."""

SPREADS = Path("build/crowd")


Task = Callable[[], Awaitable[None]]


class Crowd:
    """Plays a spread; `tally` counts what was asked and answered."""

    def __init__(self, options: argparse.Namespace, key: FleetKey, spread: Spread) -> None:
        self.options = options
        self.spread = spread
        self.manifest = manifest_of(parse_name(options.name).name, spread.recorded.lengths)
        pace = options.rate / spread.recorded.rate_bytes_per_s
        if options.seconds:
            pace = spread.end_s / options.seconds
        self.playing = Playing(spread, self.manifest.id, pace)
        self.rng = random.Random(spread.recorded.seed)
        self.tally = {"announces": 0, "telemetry": 0, "refused": 0, "lost": 0}
        self.answers_s: list[float] = []
        self.late_s: list[float] = []
        self.wanted_s = 0.0
        self.takes_telemetry = True
        self._heap: list[tuple[float, int, Callable[[], Task | None]]] = []
        self._order = 0
        self._queue: asyncio.Queue[tuple[float, Callable[[], Task | None]]] = asyncio.Queue()
        self._began_s = 0.0
        trackers = [address.rpartition(":") for address in options.at.split(",")]
        self._lines = [
            Asker(host, int(port), tls_of(player.id, key))
            for (host, _, port), player in zip(cycle(trackers), self.playing.players, strict=False)
        ]
        host, _, port = trackers[0]
        self._publisher = Asker(host, int(port), tls_of("", key))

    # --- the course ------------------------------------------------------------------------------

    async def play(self) -> None:
        """Join, publish, play to the end, and stay as long as asked for."""
        try:
            await self.join()
            publication = await self.publish()
            print(f"published {publication.artifact} {publication.reference}", flush=True)
            await self.transfer()
        finally:
            self.close()

    def close(self) -> None:
        for line in (*self._lines, self._publisher):
            line.close()

    async def join(self) -> None:
        """Let all machines announce themselves."""
        waiting = self.playing.players[1:]

        async def work() -> None:
            while waiting:
                player = waiting.pop()
                await self._announce(player, encode(self.playing.joining(player)))

        await asyncio.gather(*(work() for _ in range(ASKING)))

    async def publish(self) -> Publication:
        """Begin the transfer."""
        line, manifest = self._publisher, self.manifest
        path = f"/api/v1/artifacts/{manifest.id}/manifest"
        await line.ask(request("PUT", path, manifest.raw))
        origin = self.playing.players[0]
        await self._announce(origin, encode(self.playing.announce(origin)))
        name = parse_name(self.options.name)
        body = msgspec.json.encode(PublishRequest(manifest.id))
        path = f"/api/v1/names/{name.name}/{name.tag}"
        answer = await line.ask(request("PUT", path, body))
        return msgspec.json.decode(answer, type=Publication)

    async def transfer(self) -> None:
        """Play it to its end, and stay as long as asked for."""
        self._began_s = time.monotonic()
        pace, players = self.playing.pace, self.playing.players
        spread_s = len(players) / 1500.0
        for player in players:
            first_s = self.rng.uniform(0.0, spread_s)
            self._at(first_s, self._announcing, player)
            self._at(first_s + FIRST_TELEMETRY_S, self._telling, player)
        last_s = self.spread.end_s / pace
        for moment_s, number in self.playing.ends():
            self._at(moment_s / pace, self._announcing, players[number], once=True)
            self._at(moment_s / pace, self._telling, players[number], once=True)
        workers = [asyncio.create_task(self._work()) for _ in range(ASKING)]
        shown_s = 0.0
        try:
            while (now_s := self._now_s()) < last_s + self.options.stay:
                self.playing.advance(now_s * pace)
                while self._heap and self._heap[0][0] <= now_s:
                    due_s, _, make = heapq.heappop(self._heap)
                    self._queue.put_nowait((due_s, make))
                if now_s - shown_s >= 5.0:
                    shown_s = now_s
                    self._show(now_s, last_s)
                await asyncio.sleep(TURN_S)
                await _unless_failed(workers)
            await self._queue.join()
        finally:
            for worker in workers:
                worker.cancel()
            await asyncio.gather(*workers, return_exceptions=True)

    def _now_s(self) -> float:
        """Seconds since the publication."""
        return time.monotonic() - self._began_s

    def _at(
        self,
        when_s: float,
        make: Callable[[Player, bool], Task | None],
        player: Player,
        once: bool = False,
    ) -> None:
        self._order += 1
        heapq.heappush(self._heap, (when_s, self._order, lambda: make(player, once)))

    async def _work(self) -> None:
        while True:
            due_s, make = await self._queue.get()
            task = make()
            self.late_s.append(self._now_s() - due_s)
            if task is not None:
                began_s = time.perf_counter()
                await task()
                self.answers_s.append(time.perf_counter() - began_s)
            self._queue.task_done()

    def _show(self, now_s: float, last_s: float) -> None:
        done = sum(player.have.complete for player in self.playing.players[1:])
        print(
            f"{now_s:5.0f} of {last_s:.0f} s: {done} of {len(self.playing.players) - 1} done, "
            f"{self.tally['announces']} announces, {self.tally['telemetry']} telemetry, "
            f"{self.tally['refused']} refused",
            file=sys.stderr,
        )

    # --- what one machine asks -------------------------------------------------------------------

    def _post(self, what: str, body: bytes) -> bytes:
        return request("POST", f"/api/v1/{what}", body)

    def _announcing(self, player: Player, once: bool) -> Task | None:
        """Its next announce, and after it the one that the tracker wants."""
        playing = self.playing
        if playing.is_silent(player):
            return None

        async def ask() -> None:
            wait_s = RETRY_S
            try:
                wait_s = await self._announce(player, encode(playing.announce(player)))
            except (Refusal, ConnectionError) as error:
                self._note(error)
            if not once:
                wait_s *= 1.0 - self.rng.uniform(0.0, JITTER_RATIO)
                self._at(self._now_s() + wait_s, self._announcing, player)

        return ask

    async def _announce(self, player: Player, body: bytes) -> float:
        answer = await self._lines[player.number].ask(self._post("announce", body))
        handout = msgspec.json.decode(answer, type=Handout)
        player.seen = handout.seen
        self.tally["announces"] += 1
        return handout.interval_s

    def _telling(self, player: Player, once: bool) -> Task | None:
        """Its next telemetry, and after it the one that the tracker wants; none when all is over
        or its disk is full: nothing is under way then."""
        playing = self.playing
        over = playing.now_s > self.spread.end_s or playing.is_paused(player)
        if not self.takes_telemetry or playing.is_silent(player) or (over and not once):
            return None

        async def ask() -> None:
            wait_s = RETRY_S
            try:
                body = encode_telemetry(playing.telemetry(player, time.time()))
                answer = await self._lines[player.number].ask(self._post("telemetry", body))
                wait_s = msgspec.json.decode(answer, type=TelemetryWanted).next_s
                self.wanted_s = max(self.wanted_s, wait_s)
                self.tally["telemetry"] += 1
            except Refusal as error:
                self._note(error)
                if error.status in (404, 405):
                    self._untold()
            except ConnectionError as error:
                self._note(error)
            if not once:
                self._at(self._now_s() + wait_s, self._telling, player)

        return ask

    def _untold(self) -> None:
        if self.takes_telemetry:
            print("that tracker takes no telemetry: announces alone are played", file=sys.stderr)
        self.takes_telemetry = False

    def _note(self, error: Exception) -> None:
        known = "refused" if isinstance(error, Refusal) else "lost"
        if not self.tally[known]:
            print(f"bench.tracker.crowd: {error}", file=sys.stderr)
        self.tally[known] += 1

    def result(self) -> dict[str, object]:
        """What was asked and how it was answered, for JSON."""
        times_s, late_s = sorted(self.answers_s) or [0.0], sorted(self.late_s) or [0.0]
        return {
            "type": "result",
            "artifact": self.manifest.id,
            "reference": self.options.name,
            "nodes": self.spread.recorded.nodes,
            "chunks": len(self.spread.recorded.lengths),
            "seconds": self.spread.end_s / self.playing.pace,
            **self.tally,
            "answer_s_p50": times_s[len(times_s) // 2],
            "answer_s_p99": times_s[len(times_s) * 99 // 100],
            "late_s_p99": late_s[len(late_s) * 99 // 100],
            "late_s_max": late_s[-1],
            "next_s_max": self.wanted_s,
        }


async def _unless_failed(workers: list[asyncio.Task[None]]) -> None:
    for worker in workers:
        if worker.done():
            await worker


def terms_of(options: argparse.Namespace) -> SimConfig:
    """What is to be simulated."""
    return SimConfig(
        nodes=options.nodes,
        size_bytes=options.size,
        chunks=options.chunks,
        rate_bytes_per_s=options.size / LINE_S,
        seed=options.seed,
        racks=options.racks,
        rack_ratio=1.0,
    )


def main() -> int:
    options = parse()
    broken = Broken(
        slow=options.slow, silent=options.silent, paused=options.paused, bad=options.bad
    )
    config = terms_of(options)
    try:
        key = FleetKey.parse(os.environ.get("STREW_FLEET_KEY", ""))
        where = options.spread or SPREADS / (blake3(repr((config, broken)).encode()).hexdigest(8))
        print(f"the spread is in {where}, or will be", file=sys.stderr)
        spread = kept(where, config, broken)
        crowd = Crowd(options, key, spread)
        asyncio.run(crowd.play())
    except (StrewError, Refusal, OSError) as error:
        print(f"bench.tracker.crowd: {error}", file=sys.stderr)
        return 1
    print(json.dumps(crowd.result()), flush=True)
    return 0


def parse() -> argparse.Namespace:
    """The command line."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.tracker.crowd", description=(__doc__ or "").partition("\n")[0]
    )
    add = parser.add_argument
    add("--at", default="127.0.0.1:7300", help="the trackers, HOST:PORT,...")
    add("--name", default="crowd:v1", help="NAME:TAG to publish; must match " + FOLLOWS[0])
    add("--nodes", type=int, default=1000)
    add("--size", type=parse_size, default="5GB")
    add("--chunks", type=int, default=1000)
    add("--rate", type=parse_rate, default="1Gbit", help="of each link, both ways")
    add("--racks", type=int, default=1, help="zones")
    add("--seed", type=int, default=1)
    add(
        "--seconds",
        type=float,
        default=0.0,
        help="play it in this time (default: as long as --rate takes)",
    )
    add("--stay", type=float, default=5.0, help="seconds to go on announcing after the last")
    add("--slow", type=int, default=0, help="machines with half of the rate")
    add("--silent", type=int, default=0, help="machines that end at a third of the line time")
    add("--paused", type=int, default=0, help="machines whose disk is full by then")
    add("--bad", type=int, default=0, help="machines that are sent wrong bytes from then on")
    add("--spread", type=Path, help=f"file to keep the simulated run in (default: in {SPREADS})")
    options = parser.parse_args()
    if options.slow + options.silent + options.paused + options.bad >= options.nodes:
        parser.error("some machines must be whole")
    return options


if __name__ == "__main__":
    sys.exit(main())
