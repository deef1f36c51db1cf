"""What a push costs that changes little: one file of a large folder, and the 2,000th small version.

With `--against`, the update of the folder is also compared with the first push of other builds."""

import random
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median

import strew
from bench.cases import trees
from bench.harness.figures import Figure
from bench.harness.fleet import KEY, Fleet, Node
from bench.harness.processes import Processes
from bench.harness.scratch import Bench

CASE = "versions"
ROLES = ("command", "tracker", "node")
FILE_BYTES, GIB_PER_FILE = 300, 2**30 / 100_000
"""The default --size stands for 100,000 files and 2,000 versions."""

EARLY_VERSION, FILES_PER_VERSION = 100, 50
BATCH, TURNS = 10, 10
"""Two fleets of different ages take this many turns with a batch of pushes each."""

SETTLE_S = 2.0
"""The work that follows a push, such as reports and deletions, counts for this long."""


def run_folder(bench: Bench) -> Iterator[Figure]:
    count, builds = round(bench.size_bytes / GIB_PER_FILE), (Path(sys.executable), *bench.against)
    with bench.scratch(5 * count * trees.FILE_BYTES) as folder:
        trees.make(tree := folder / "tree", count, FILE_BYTES)
        rounds = [[_push_twice(tree, build) for build in builds] for _ in range(bench.rounds)]
    for number, role in enumerate(ROLES):
        first, update = (tuple(each[0][push][number] for each in rounds) for push in (0, 1))
        yield Figure(case=CASE, what=f"{count} files, {role}", unit="CPU s", samples=first)
        yield Figure(case=CASE, what=f"one changed, {role}", unit="CPU s", samples=update)
        for place, build in enumerate(builds):
            ratios = tuple(each[0][1][number] / each[place][0][number] for each in rounds)
            yield Figure(case=CASE, what=f"  over first push of {build}", unit="x", samples=ratios)


def _push_twice(tree: Path, python: Path) -> list[list[float]]:
    """The processor time of each role for a first push. This build then pushes one changed file."""
    with Bench(tree.parent).scratch(0) as folder, Processes(folder) as processes:
        fleet = Fleet(processes, folder, python=str(python))
        node = fleet.node("app")
        spent = [_push(fleet, node, tree, 1)]
        if python == Path(sys.executable):
            changed = next(tree.rglob("file-*"))
            changed.write_bytes(changed.read_bytes()[::-1])
            spent.append(_push(fleet, node, tree, 2))
        return spent


def _push(fleet: Fleet, node: Node, tree: Path, tag: int) -> list[float]:
    meters = trees.children_cpu_s, fleet.serve.cpu_s, node.process.cpu_s
    before = [meter() for meter in meters]
    fleet.push(tree, "app", "--wait", "--expect", "1", tag=tag)
    trees.wait_for_deletion([node])
    time.sleep(SETTLE_S)
    return [meter() - earlier for meter, earlier in zip(meters, before, strict=True)]


class _Series:
    """A fleet that gets one small version after the other."""

    def __init__(self, processes: Processes, folder: Path) -> None:
        folder.mkdir()
        self._fleet, self._file, self._count = Fleet(processes, folder), folder / "file", 0
        self._node = self._fleet.node("app")

    def push(self, count: int) -> tuple[float, float]:
        """Return the processor time of the tracker and of the node for each version."""
        processes = self._fleet.serve, self._node.process
        before = [process.cpu_s() for process in processes]
        for number in range(self._count, self._count + count):
            self._file.write_bytes(random.Random(number).randbytes(FILE_BYTES))
            at = str(self._fleet.address)
            strew.push(self._file, f"app:{number}", at=at, fleet_key=KEY.text, wait=True, expect=1)
        self._count += count
        tracker_s, node_s = (p.cpu_s() - s for p, s in zip(processes, before, strict=True))
        return tracker_s / count, node_s / count


def run_series(bench: Bench) -> Iterator[Figure]:
    numbers = EARLY_VERSION, round(bench.size_bytes / GIB_PER_FILE / FILES_PER_VERSION)
    with bench.scratch(0) as folder, Processes(folder) as processes:
        young, old = _Series(processes, folder / "young"), _Series(processes, folder / "old")
        for series, number in zip((old, young), numbers[::-1], strict=True):
            bench.say(f"{CASE}: pushing {number} versions")
            series.push(max(1, number - BATCH * TURNS // 2))
        turns = [(young.push(BATCH), old.push(BATCH)) for _ in range(TURNS)]
    for place, role in enumerate(ROLES[1:]):
        early, late = (tuple(1000 * turn[age][place] for turn in turns) for age in (0, 1))
        for number, samples in zip(numbers, (early, late), strict=True):
            yield Figure(case=CASE, what=f"{role}, version {number}", unit="ms", samples=samples)
        ratio = median(late) / median(early)
        yield Figure(case=CASE, what=f"{role}, late over early", unit="x", samples=(ratio,))
