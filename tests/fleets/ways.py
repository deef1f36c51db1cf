"""Every way to download, crossed with every rule of a download. Each cell runs in a fleet of its
own: `python -m tests.fleets.ways RULE [WAY ...]`."""

import itertools
import json
import random
import signal
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import strew
from tests.fleets.contents import Content
from tests.fleets.plans import LAPTOP, Plan, Shape, Step
from tests.fleets.running import Run, run_plan
from tests.virtual.machines import Link, Site

OFFICE, NEIGHBOUR, NODE = "office", "neighbour", "node1"
"""Machines in another site and in that of the origin, which have no node, and one that has."""

ROUND_TRIP_S, LINK_RATE, LIMIT = 0.15, 12.5e6, 200_000
SIZE = 3_000_000

WAYS = [
    f"{tool} {access}"
    for tool in ("get", "get --include", "strew.get", "strew.open")
    for access in ("key", "token", "ticket")
    if (tool, access) != ("strew.open", "ticket")  # it refuses tickets
]


@dataclass
class Download:
    seconds: float = 0.0
    received_bytes: int = 0
    """What its machine has read from others."""
    shares: list[float] = field(default_factory=list)
    """How far it had come, each time that it showed this."""


class Cell:
    """A fleet in which somebody downloads a large file of a folder by one way."""

    def __init__(self, run: Run, way: str) -> None:
        self.run, self.fleet, self._numbers = run, run.fleet, itertools.count(1)
        self._tool, _, self._access = way.rpartition(" ")
        self._reference, self._data = "", b""
        far = Site("eu/ams", ROUND_TRIP_S / 2, "", Link(LINK_RATE), Link(LINK_RATE))
        self.fleet.add(OFFICE, "10.2.1.1", far, "")
        self.fleet.add(NEIGHBOUR, "10.1.1.99", self.fleet.first_site, "")

    def publish(self, data: bytes, name: str = "app") -> str:
        fleet, number = self.fleet, next(self._numbers)
        self._data, content = data, Content("folder", {"a.bin": data, "b.txt": b"%d" % number})
        self._reference = f"{name}:{number}"
        if self._access != "ticket":
            pushed = self.run.operations.push(version=self._reference, content=content, waits=True)
            assert pushed.code == 0, pushed
            return self._reference
        content.write(source := fleet.hosts[LAPTOP].machine.folder / f"{number}/app")
        words = ["share", str(source), f"--listen=10.1.0.100:{8000 + number}"]
        threading.Thread(target=fleet.command, args=("share", {}, words), daemon=True).start()
        time.sleep(2.0)
        self._reference = fleet.records.of("share")[-1].last["ticket"]
        return self._reference

    def download(self, machine: str = OFFICE, *, after: str = "", **settings: str) -> Download:
        """Download the last version, and compare its bytes. The version `after` is downloaded
        first, and does not count."""
        fleet, reference, data, seen = self.fleet, self._reference, self._data, Download()
        target = fleet.hosts[machine].machine.folder / "got"
        env = {f"STREW_{name.upper()}": value for name, value in settings.items()}
        if self._access != "key":
            env |= {
                "STREW_FLEET_KEY": "",
                "STREW_TOKEN": fleet.read_token * (self._access == "token"),
            }
        read: list[bytes] = []

        def by_get() -> None:
            def show(progress: Any) -> None:
                seen.shares.append(progress.done_bytes / max(1, progress.total_bytes))

            strew.get(reference, target, replace=True, progress=show)

        def by_open() -> None:
            if after:  # only its process keeps what it has read
                with strew.open(after, "a.bin") as file:
                    file.read()
                seen.received_bytes = 0
            with strew.open(reference, "a.bin") as file:
                while piece := file.read(file.size // 3):
                    read.append(piece)
                    seen.shares.append(seen.received_bytes / file.size)

        def on_start(_: Any, process: Any) -> None:
            on_output = process.stdout.on_line

            def on_line(line: str) -> None:
                if (event := json.loads(line))["type"] == "progress":
                    seen.shares.append(event["done_bytes"] / max(1, event["total_bytes"]))
                on_output(line)

            process.stdout.on_line = on_line

        def on_read(end: Any, count_bytes: int) -> None:
            is_from_other = end.peer is not None and end.peer.machine is not end.machine
            seen.received_bytes += count_bytes * (end.machine.name == machine and is_from_other)

        words = [*self._tool.replace("--include", "--include=a.bin").split(), reference]
        work = {"strew.get": by_get, "strew.open": by_open}.get(self._tool)
        if after and work is not by_open:
            earlier = ["get", after, *words[1:-1], "-o", str(target)]
            assert fleet.command("download", {}, earlier, machine=machine, env=env).code == 0
        fleet.on_start.append(
            lambda host, process: host.name == machine and on_start(host, process)
        )
        fleet.world.network.on_read, began_s = on_read, fleet.now
        work = work or [*words, "-o", str(target), "--replace"]
        got = fleet.command("download", {}, work, machine=machine, env=env)
        fleet.on_start.pop()
        seen.seconds = fleet.now - began_s
        assert got.code == 0, got
        assert (b"".join(read) or (target / "a.bin").read_bytes()) == data
        return seen

    def download_during(self, event: Callable[[], None]) -> None:
        """Something happens after a fifth of a slow download."""
        self.publish(_random(SIZE))
        timer = threading.Timer(3.0 + SIZE / LIMIT / 5, event)
        timer.start()
        self.download(rate_down=f"{LIMIT}B")
        timer.join()


def _random(size_bytes: int, seed: int = 1) -> bytes:
    return random.Random(seed).randbytes(size_bytes)


def _keeps_limit(seen: Download) -> None:
    assert 0.9 < seen.seconds * LIMIT / SIZE < 1.4, seen.seconds


def distance(cell: Cell) -> None:
    """It costs a few round trips at the start, but does not lower the rate."""
    cell.publish(_random(size_bytes := 30_000_000))
    seconds = cell.download().seconds
    assert seconds < 1.3 * size_bytes / LINK_RATE + 20 * ROUND_TRIP_S, seconds


def rate_down(cell: Cell) -> None:
    cell.publish(_random(SIZE))
    _keeps_limit(cell.download(NEIGHBOUR, rate_down=f"{LIMIT}B"))


def site_rate(cell: Cell) -> None:
    """It limits what comes from another site, and nothing else."""
    cell.publish(_random(SIZE))
    _keeps_limit(cell.download(OFFICE, site_rate=f"{LIMIT}B"))
    assert cell.download(NEIGHBOUR, site_rate=f"{LIMIT}B").seconds < 2.0


def hold(cell: Cell) -> None:
    """All machines keep one version, and the next does not cut a download."""
    cell.download_during(partial(cell.publish, _random(1000, seed=2)))


def reuse(cell: Cell) -> None:
    """What the next version has in common with the last does not travel again."""
    earlier = cell.publish(data := _random(SIZE), "web")
    cell.publish(data[: SIZE // 2] + b"changed" + data[SIZE // 2 :])
    received_bytes = cell.download(after=earlier).received_bytes
    assert received_bytes < SIZE / 4, received_bytes


def retries(cell: Cell) -> None:
    cell.download_during(partial(cell.run.faults.partition, [OFFICE], False, 25.0))


def progress(cell: Cell) -> None:
    cell.publish(_random(SIZE))
    shares = cell.download(rate_down=f"{LIMIT}B").shares
    assert any(0.2 < share < 0.8 for share in shares), shares


def no_tracker(cell: Cell) -> None:
    """A version that the node of the machine has needs none."""
    cell.publish(_random(SIZE))
    cell.fleet.hosts["tracker1"].stops += 1
    cell.fleet.hosts["tracker1"].service.kill()
    assert cell.download(NODE).seconds < 5.0


def silent_tracker(cell: Cell) -> None:
    """One that hangs is waited for once."""
    cell.publish(_random(SIZE))
    cell.fleet.hosts["tracker1"].service.send_signal(signal.SIGSTOP)
    assert (seconds := cell.download(NODE).seconds) < 12.0, seconds


def frozen_node(cell: Cell) -> None:
    """The same for the node of the machine."""
    cell.publish(_random(SIZE))
    cell.fleet.hosts[NODE].service.send_signal(signal.SIGSTOP)
    assert (seconds := cell.download(NODE).seconds) < 22.0, seconds


RULES = {
    rule.__name__: rule
    for rule in (
        *(distance, rate_down, site_rate, hold, reuse, retries, progress),
        *(no_tracker, silent_tracker, frozen_node),
    )
}


def _story(rule: Callable[[Cell], None], way: str, run: Run) -> None:
    try:
        rule(Cell(run, way))
    except AssertionError as error:
        run.fleet.violated("rule", str(error))


if __name__ == "__main__":
    name, *ways = sys.argv[1:]
    settings = {machine: {"keep": 1} for machine in ("tracker1", NODE)}
    shape = Shape(nodes=1, has_zones=True, settings=settings)
    plan = Plan(10**6 + list(RULES).index(name), shape, {0: Step("get", {"way": "token"})})
    failures = []
    for way in ways or WAYS:
        if (outcome := run_plan(plan, partial(_story, RULES[name], way))).promise:
            failures += [*(outcome.log if ways else ()), f"{name}, {way}: {outcome.violation}"]
    sys.exit("\n".join(failures) or 0)
