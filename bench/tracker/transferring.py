"""A transfer at several trackers with one PostgreSQL.

    python -m bench.tracker.trackers --transfer [--nodes 10000] [--trackers 3] [--seconds 60]
        [--json]

Each player has an open event stream. From the publication on it announces and sends telemetry as
often as its tracker asks, with the state of a simulated machine at that moment
(bench.tracker.crowd). Halfway the state of the transfer is requested from each tracker.
"""

import argparse
import asyncio
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

import msgspec

from bench.harness.fleet import KEY, tls_of
from bench.tracker.announce import Asker, request, rss_bytes
from bench.tracker.crowd import SPREADS, Crowd
from bench.tracker.spread import LINE_S, Broken, kept, side_by_side
from bench.tracker.trackers import Listener, family, tracker
from strew.api.formats.values import SwarmReport, SwarmSummary
from strew_experiments.demo.measure import cpu_s
from strew_experiments.sim.fleet import SimConfig
from tests.support.postgres import Server, server

GROUP = 250
"""Machines that are simulated; a larger fleet is as many groups of them."""

CHUNKS = 256
SIZE_BYTES = 10**9

SETTLED_WITHIN_S = 20.0
"""Time after the last machine within which each tracker should know that all are done."""


# --- event streams ------------------------------------------------------------------------------


async def listen(ports: Sequence[int], nodes: Sequence[str]) -> None:
    """Open the event streams of these nodes, print their ids, and hold them until stdin ends."""
    loop = asyncio.get_running_loop()
    held, ids = [], []
    for number, node in enumerate(nodes):
        opened = loop.create_future()
        listener = partial(Listener, opened, loop.create_future())
        port = ports[number % len(ports)]
        held.append(await loop.create_connection(listener, "127.0.0.1", port, ssl=tls_of(node)))
        ids.append(await opened)
    print(*ids, flush=True)
    await asyncio.to_thread(sys.stdin.read)


@contextmanager
def listeners(ports: Sequence[int], nodes: Sequence[str]) -> Iterator[list[str]]:
    """Open event streams in a process of their own, as one process may not have so many
    connections; returns their ids."""
    command = [sys.executable, "-m", "bench.tracker.transferring", *map(str, ports)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdin is not None and process.stdout is not None
        process.stdin.write(f"{' '.join(nodes)}\n".encode())
        process.stdin.flush()
        yield process.stdout.readline().decode().split()
        process.stdin.close()


# --- what trackers show -------------------------------------------------------------------------


async def status(port: int, artifact: str) -> SwarmSummary:
    """The state of a transfer at a tracker, as `strew status` shows it."""
    asker = await Asker.to(port)
    ask = request("GET", f"/api/v1/swarms/{artifact}")
    report = msgspec.json.decode(await asker.ask(ask), type=SwarmReport)
    asker.close()
    return report.summary


class Watch:
    """Compares the state that trackers show with the real one."""

    def __init__(self, crowd: Crowd, ports: Sequence[int]) -> None:
        self._crowd = crowd
        self._ports = ports
        self.behind_s = 0.0
        """Age of the progress that a tracker showed halfway."""
        self.settled_s = 0.0
        self.unsettled = 0
        """Machines that a tracker did not know as done after SETTLED_WITHIN_S."""

    async def halfway(self) -> None:
        """In the middle of the transfer, ask each tracker how far it is."""
        playing, spread = self._crowd.playing, self._crowd.spread
        while playing.now_s < spread.end_s / 2.0:
            await asyncio.sleep(0.05)
        for port in self._ports:
            requested_s = playing.now_s
            shown = await status(port, self._crowd.manifest.id)
            assert shown.total == spread.recorded.nodes
            behind_s = (requested_s - spread.times_s[shown.have_chunks]) / playing.pace
            self.behind_s = max(self.behind_s, behind_s)

    async def settled(self) -> None:
        """Wait until each tracker knows that all machines are done."""
        began, nodes = time.perf_counter(), self._crowd.spread.recorded.nodes
        for port in self._ports:
            while True:
                shown = await status(port, self._crowd.manifest.id)
                self.settled_s = time.perf_counter() - began
                if shown.done == nodes:
                    break
                if self.settled_s > SETTLED_WITHIN_S:
                    self.unsettled = max(self.unsettled, nodes - shown.done)
                    print(f"a tracker shows {shown}", file=sys.stderr)
                    break
                await asyncio.sleep(0.5)


# --- the measurement ----------------------------------------------------------------------------


def crowd_of(ports: Sequence[int], nodes: int, seconds: float) -> Crowd:
    """Machines that are all done after `seconds`."""
    group = min(nodes, GROUP)
    config = SimConfig(
        nodes=group,
        size_bytes=SIZE_BYTES,
        chunks=CHUNKS,
        rate_bytes_per_s=SIZE_BYTES / LINE_S,
        rack_ratio=1.0,
    )
    spread = kept(SPREADS / f"group-{group}", config, Broken())
    options = argparse.Namespace(
        at=",".join(f"127.0.0.1:{port}" for port in ports),
        name="crowd:v1",
        rate=config.rate_bytes_per_s,
        seconds=seconds,
        stay=1.0,
    )
    return Crowd(options, KEY, side_by_side(spread, nodes // group))


def rows_written(database: Server) -> int:
    """Number of rows about nodes that all trackers have written."""
    import psycopg

    with psycopg.connect(database.url()) as connection:
        found = connection.execute(
            "SELECT n_tup_ins + n_tup_upd FROM pg_stat_user_tables"
            " WHERE schemaname = 'strew' AND relname = 'nodes'"
        ).fetchone()
        assert found is not None
        return int(found[0])


async def measure(nodes: int, trackers: int, seconds: float) -> dict[str, Any]:
    """The costs of a transfer, from its publication until its last machine is done."""
    with server() as database, ExitStack() as stack:
        running = [stack.enter_context(tracker(database.url())) for _ in range(trackers)]
        pids, ports = [pid for pid, _ in running], [port for _, port in running]
        crowd = crowd_of(ports, nodes, seconds)
        players = crowd.playing.players
        streams = stack.enter_context(listeners(ports, [player.id for player in players]))
        for player, stream in zip(players, streams, strict=True):
            player.stream = stream
        await crowd.join()
        crowd.tally["announces"] = 0
        await asyncio.sleep(3.0)  # what they announced goes to the other trackers
        watch, rows = Watch(crowd, ports), rows_written(database)
        before_s, began = [cpu_s([pid]) for pid in pids], time.perf_counter()
        database_before_s, own_before_s = cpu_s(family(database.pid)), time.process_time()
        await crowd.publish()
        watching = asyncio.create_task(watch.halfway())
        await crowd.transfer()
        await watching
        passed_s = time.perf_counter() - began
        shares = [(cpu_s([pid]) - s) / passed_s for pid, s in zip(pids, before_s, strict=True)]
        database_share = (cpu_s(family(database.pid)) - database_before_s) / passed_s
        players_share = (time.process_time() - own_before_s) / passed_s
        await watch.settled()
        rows = rows_written(database) - rows
        crowd.close()
        played = crowd.result()
        return {
            "nodes": nodes,
            "trackers": trackers,
            "seconds": passed_s,
            "announces_per_s": crowd.tally["announces"] / passed_s,
            "telemetry_per_s": crowd.tally["telemetry"] / passed_s,
            "refused": crowd.tally["refused"] + crowd.tally["lost"],
            "tracker_cpu_share_max": max(shares),
            "database_cpu_share": database_share,
            "cpu_share_per_1000": (sum(shares) + database_share) / nodes * 1000,
            "players_cpu_share": players_share,
            "rows_per_s": rows / passed_s,
            "rss_bytes_max": max(rss_bytes(pid) for pid in pids),
            "answer_s_p50": played["answer_s_p50"],
            "answer_s_p99": played["answer_s_p99"],
            "players_late_s_p99": played["late_s_p99"],
            "status_behind_s": watch.behind_s,
            "settled_s": watch.settled_s,
            "unsettled": watch.unsettled,
        }


if __name__ == "__main__":
    asyncio.run(listen([int(port) for port in sys.argv[1:]], sys.stdin.readline().split()))
