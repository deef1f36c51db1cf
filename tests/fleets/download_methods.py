"""Every rule of a download, crossed with the two engines, and one download by every method. Each
cell runs in a fleet of its own: `python -m tests.fleets.download_methods RULE METHOD`."""

import itertools
import json
import os
import random
import signal
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import strew
from tests.fleets.contents import Content
from tests.fleets.running import Run, run_scenario
from tests.fleets.scenarios import Scenario, Step
from tests.support.virtual_fleet import LAPTOP, Shape
from tests.virtual.machines import Link, Site

OFFICE, HOME, NEIGHBOUR, NODE = "office", "home", "neighbour", "node1"
"""Machines in another site, behind a slow link and in the site of the origin, which have no node,
and one that has."""

ROUND_TRIP_S, LINK_RATE, LIMIT = 0.15, 12.5e6, 200_000
SIZE = 3_000_000

METHODS = [
    f"{tool} {access}"
    for tool in ("get", "get --include", "strew.get", "strew.open")
    for access in ("key", "token", "ticket")
    if (tool, access) != ("strew.open", "ticket")  # it refuses tickets
]

ENGINES = ("get key", "get token")
"""The first downloads from a swarm, the second over HTTP."""


@dataclass
class Download:
    seconds: float = 0.0
    received_bytes: int = 0
    """What its machine has read from others."""
    shares: list[float] = field(default_factory=list)
    """How far it had come, each time that it showed this."""


class Cell:
    """A fleet in which somebody downloads a large file of a folder by one method."""

    def __init__(self, run: Run, method: str) -> None:
        self.run, self.fleet, self._numbers = run, run.fleet, itertools.count(1)
        self.tool, _, self.access = method.rpartition(" ")
        self._reference, self._data = "", b""
        far = Site("eu/ams", ROUND_TRIP_S / 2, "", Link(LINK_RATE), Link(LINK_RATE))
        self.fleet.add(OFFICE, "10.2.1.1", far, "")
        self.fleet.add(HOME, "10.3.1.1", Site("eu/home", 0.01, "", Link(2e6), Link(2e6)), "")
        self.fleet.add(NEIGHBOUR, "10.1.1.99", self.fleet.first_site, "")

    def publish(self, data: bytes, name: str = "app") -> str:
        fleet, number = self.fleet, next(self._numbers)
        self._data, content = data, Content("folder", {"a.bin": data, "b.txt": b"%d" % number})
        self._reference = f"{name}:{number}"
        if self.access != "ticket":
            pushed = self.run.operations.push(version=self._reference, content=content, waits=True)
            assert pushed.code == 0, pushed
            return self._reference
        content.write(source := fleet.hosts[LAPTOP].machine.folder / f"{number}/app")
        words = ["share", str(source), f"--listen=10.1.0.100:{8000 + number}"]
        words += [f"--base={source.parent.parent}/{number - 1}/app"] * (number > 1)
        threading.Thread(target=fleet.command, args=("share", {}, words), daemon=True).start()
        time.sleep(2.0)
        self._reference = fleet.records.of("share")[-1].last["ticket"]
        return self._reference

    def publish_for_its_id(self, data: bytes) -> None:
        """The next download gives the id, as only the tracker knows what a name means."""
        self.publish(data)
        self._reference = self.fleet.records.of("push")[-1].last["artifact"]

    def download(
        self,
        machine: str = OFFICE,
        *,
        after: str = "",
        selected: str = "",
        between: Callable[[Path], None] = lambda file: None,
        **settings: str,
    ) -> Download:
        """Download the last version, and compare its bytes. The version `after` is downloaded
        first, or its file `selected`, and does not count; then `between` gets the large file."""
        fleet, reference, data, seen = self.fleet, self._reference, self._data, Download()
        target = fleet.hosts[machine].machine.folder / "got"
        env = {f"STREW_{name.upper()}": value for name, value in settings.items()}
        if self.access != "key":
            env |= {
                "STREW_FLEET_KEY": "",
                "STREW_TOKEN": fleet.read_token * (self.access == "token"),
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

        words = [*self.tool.replace("--include", "--include=a.bin").split(), reference]
        work = {"strew.get": by_get, "strew.open": by_open}.get(self.tool)
        if after and work is not by_open:
            earlier = ["get", after, "-o", str(target)]
            earlier += [f"--include={selected}"] if selected else words[1:-1]
            assert fleet.command("download", {}, earlier, machine=machine, env=env).code == 0
            between(target / "a.bin")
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


def _table(rows: int) -> bytes:
    """Text that compresses well."""
    return b"%d,in stock\n" * rows % tuple(range(rows))


def _publish_twice(cell: Cell, content: bytes) -> str:
    """Publish content, and a version in which all chunks differ a little. Returns the first."""
    earlier, data = cell.publish(content, "web"), bytearray(content)
    data[::5000] = bytes(len(data[::5000]))
    cell.publish(bytes(data), "web")
    return earlier


def _keeps_limit(seen: Download) -> None:
    assert 0.9 < seen.seconds * LIMIT / SIZE < 1.4, seen.seconds


def distance(cell: Cell) -> None:
    """It costs some round trips at the start, also for TLS, but does not lower the rate."""
    cell.publish(_random(size_bytes := 30_000_000))
    seconds = cell.download().seconds
    assert seconds < 1.3 * size_bytes / LINK_RATE + 24 * ROUND_TRIP_S, seconds


def rate_and_progress(cell: Cell) -> None:
    """Each method must pass the settings to its engine, and show how far that has come."""
    cell.publish(_random(SIZE))
    _keeps_limit(seen := cell.download(NEIGHBOUR, rate_down=f"{LIMIT}B"))
    assert any(0.2 < share < 0.8 for share in seen.shares), seen.shares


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


def compression(cell: Cell) -> None:
    """It also makes a limited download quicker."""
    cell.publish(_table(SIZE // 15))
    seen = cell.download(NEIGHBOUR, rate_down=f"{LIMIT}B")
    assert seen.received_bytes < SIZE / 5 and seen.seconds < SIZE / LIMIT / 3, seen


def packed_rate(cell: Cell) -> None:
    """A limit counts what travels, also on a long path and where the content changes."""
    text = _table(SIZE // 3)
    cell.publish(text + _random(SIZE // 3))
    for machine, start_s in ((NEIGHBOUR, 1.0), (OFFICE, 30 * ROUND_TRIP_S)):
        seen = cell.download(machine, rate_down=f"{LIMIT}B")
        due_s = seen.received_bytes / LIMIT  # the last chunk is not waited for
        assert 0.8 * due_s < seen.seconds < 1.1 * due_s + start_s, (seen.seconds, due_s)


def measured_link(cell: Cell) -> None:
    """Nobody says that the link is slow."""
    cell.publish(_table(10 * SIZE // 17))
    assert (received_bytes := cell.download(HOME).received_bytes) < 3 * SIZE, received_bytes


def patches(cell: Cell, between: Callable[[Path], None] = lambda file: None) -> None:
    """All chunks change a little."""
    earlier = _publish_twice(cell, _random(SIZE))
    seen = cell.download(after=earlier, between=between, pack="always")
    assert seen.received_bytes < 0.3 * SIZE, seen


def edited_base(cell: Cell) -> None:
    """Only the chunks near an edit come without patches."""

    def edit(file: Path) -> None:
        with file.open("r+b") as edited:
            edited.seek(SIZE // 2)
            edited.write(bytes(20_000))

    patches(cell, edit)


def lost_base(cell: Cell) -> None:
    """An old file that is of no use costs no more than none."""

    def rot(file: Path) -> None:
        status = file.stat()
        file.write_bytes(_random(status.st_size))
        os.utime(file, ns=(status.st_atime_ns, status.st_mtime_ns))

    earlier = _publish_twice(cell, _random(SIZE // 2).hex().encode())
    damages = {HOME: Path.unlink, NEIGHBOUR: partial(os.truncate, length=1000)}
    for machine, damage in (damages | ({OFFICE: rot} if cell.access == "token" else {})).items():
        seen = cell.download(machine, after=earlier, between=damage, pack="always")
        assert seen.received_bytes < 0.62 * SIZE, (machine, seen)


def other_selection(cell: Cell) -> None:
    """Nor does a file that the last download has left out."""
    earlier = _publish_twice(cell, _random(SIZE // 2).hex().encode())
    seen = cell.download(after=earlier, selected="b.txt", pack="always")
    assert seen.received_bytes < 0.62 * SIZE, seen


def retries(cell: Cell) -> None:
    cell.download_during(partial(cell.run.faults.partition, [OFFICE], False, 25.0))


def no_tracker(cell: Cell) -> None:
    """A version that the node of the machine has needs none."""
    cell.publish_for_its_id(_random(SIZE))
    cell.fleet.hosts["tracker1"].stops += 1
    cell.fleet.hosts["tracker1"].service.kill()
    assert cell.download(NODE).seconds < 5.0


def silent_tracker(cell: Cell) -> None:
    """One that hangs is waited for once."""
    cell.publish_for_its_id(_random(SIZE))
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
        *(distance, rate_and_progress, site_rate, hold, reuse, retries),
        *(
            compression,
            packed_rate,
            measured_link,
            patches,
            edited_base,
            lost_base,
            other_selection,
        ),
        *(no_tracker, silent_tracker, frozen_node),
    )
}

CELLS = [
    *itertools.product(RULES, ENGINES),
    *(("rate_and_progress", method) for method in METHODS if method not in ENGINES),
    # these methods have their own code for the rule
    ("hold", "strew.open token"),
    ("reuse", "strew.open token"),
    ("no_tracker", "strew.open key"),
    ("patches", "get ticket"),
    ("other_selection", "get --include key"),
]


def _story(rule: Callable[[Cell], None], method: str, run: Run) -> None:
    try:
        rule(Cell(run, method))
    except AssertionError as error:
        run.fleet.violated("rule", str(error))


if __name__ == "__main__":
    name, method = sys.argv[1:]
    keep = 2 if RULES[name] in (patches, edited_base, lost_base, other_selection) else 1
    settings = {machine: {"keep": keep} for machine in ("tracker1", NODE)}
    shape = Shape(nodes=1, has_zones=True, settings=settings)
    scenario = Scenario(10**6 + list(RULES).index(name), shape, {0: Step("get", {"way": "token"})})
    outcome = run_scenario(scenario, partial(_story, RULES[name], method))
    sys.exit("\n".join([*outcome.log, outcome.violation]) if outcome.promise else 0)
