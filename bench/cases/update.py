"""The next version of a large file with 1 MB changed, to two nodes on one disk.

It is timed from the start of `strew push --wait` to its end, in turns with two `cp` of the file at
once and `sync`. The mark is for `--size 5GB`, on a disk."""

import filecmp
import os
import random
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from bench.cases.trees import wait_for_deletion
from bench.harness.figures import GB, Figure
from bench.harness.fleet import Fleet, Node
from bench.harness.processes import Ended, Processes
from bench.harness.scratch import Bench, change, write_noise
from strew.store.chunks import loans
from strew.store.reuse.borrowing import COPY_AFTER_S

CASE = "update"
NODES = 2
MARK = 1.3


def run(bench: Bench) -> Iterator[Figure]:
    copies = 1 + 2 * NODES + 1 + bench.rounds
    with bench.scratch(copies * bench.size_bytes) as folder, Processes(folder) as processes:
        file = folder / "model"
        write_noise(file, bench.size_bytes)
        fleet = Fleet(processes, folder)
        nodes = [fleet.node("app") for _ in range(NODES)]
        bench.say(f"{CASE}: pushing the first version")
        fleet.push(file, "app", "--wait")
        copy_s, update_s = [], []
        for number in range(bench.rounds):
            change(file, random.Random(number))
            copy_s.append(copied_s(file))
            began_s = time.monotonic()
            fleet.push(file, "app", "--wait", tag=number + 2)
            update_s.append(time.monotonic() - began_s)
            require_installed(file, nodes)
            wait_for_deletion(nodes)
            if number < bench.rounds - 1:
                wait_for_origin(folder / "serve")
            bench.say(f"{CASE}: cp {copy_s[-1]:.1f} s, push {update_s[-1]:.1f} s")
    ratios = [update / copy for update, copy in zip(update_s, copy_s, strict=True)]
    for what, unit, samples, mark in (
        (f"{NODES} cp at once and sync", "s", copy_s, None),
        ("1 MB changed, push --wait", "s", update_s, None),
        ("push --wait over cp", "times", ratios, MARK),
    ):
        what = f"{bench.size_bytes / GB:.1f} GB, {what}"
        yield Figure(case=CASE, what=what, unit=unit, samples=tuple(samples), mark=mark)


def copied_s(file: Path) -> float:
    """The time for a copy for each node, all at once, until they are on the disk."""
    copies = [file.with_name(f"copy-{number}") for number in range(NODES)]
    os.sync()
    began_s = time.monotonic()
    running = [subprocess.Popen(["cp", str(file), str(copy)]) for copy in copies]
    if {process.wait() for process in running} != {0}:
        raise Ended("cp failed")
    os.sync()
    seconds = time.monotonic() - began_s
    for copy in copies:
        copy.unlink()
    os.sync()
    return seconds


def require_installed(file: Path, nodes: list[Node]) -> None:
    """Ended unless all nodes have the file."""
    for node in nodes:
        if not filecmp.cmp(file, node.into / file.name, shallow=False):
            raise Ended(f"{node.into} has another file")


def wait_for_origin(data_folder: Path) -> None:
    """Wait until the origin has copied the chunks that it borrowed, which would otherwise fall into
    the next round."""
    until_s = time.monotonic() + 10 * COPY_AFTER_S
    while any(data_folder.glob(f"held/*/{loans.FOLDER}")):
        if time.monotonic() > until_s:
            raise Ended("the origin does not copy the chunks that it borrowed")
        time.sleep(0.5)
