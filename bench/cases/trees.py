"""A tree of many small files to three nodes, compared with three copies by `tar | tar`."""

import filecmp
import random
import resource
import stat
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

from bench.harness.figures import MIB, Figure
from bench.harness.fleet import Fleet, Node
from bench.harness.processes import Processes
from bench.harness.scratch import Bench

CASE = "trees"
LARGE_COUNT = 500_000
"""Files with --large; needs 18 GB and some minutes. Otherwise --size sets the size of the tree."""
NODES = 3
FILE_BYTES = 4096
IN_A_FOLDER = 500
CHANGED = 100


def run(bench: Bench) -> Iterator[Figure]:
    count = LARGE_COUNT if bench.large else bench.size_bytes // FILE_BYTES
    copies = 2 * NODES + 3
    with bench.scratch(copies * count * FILE_BYTES) as folder, Processes(folder) as processes:
        bench.say(f"{CASE}: making {count} files")
        make(folder / "tree", count)
        tar_s = copied_s(folder)
        fleet = Fleet(processes, folder)
        nodes = [fleet.node("app") for _ in range(NODES)]
        bench.say(f"{CASE}: pushing {count} files")
        began_s, ended_cpu_s = time.monotonic(), children_cpu_s()
        fleet.push(folder / "tree", "app", "--wait")
        seconds = time.monotonic() - began_s
        push_cpu_s = children_cpu_s() - ended_cpu_s
        first_cpu_s = max(node.process.cpu_s() for node in nodes)
        serve_cpu_s = fleet.serve.cpu_s()
        change(folder / "tree")
        bench.say(f"{CASE}: pushing {CHANGED} changed files")
        began_s = time.monotonic()
        fleet.push(folder / "tree", "app", "--wait", tag=2)
        second_s = time.monotonic() - began_s
        in_place_cpu_s = max(node.process.cpu_s() for node in nodes) - first_cpu_s
        wait_for_deletion(nodes)
        second_cpu_s = max(node.process.cpu_s() for node in nodes) - first_cpu_s
        peaks = [("node", max(node.process.rss_peak_bytes() for node in nodes))]
        peaks += [("serve", fleet.serve.rss_peak_bytes()), ("push", fleet.push_peak_bytes)]
    figures: tuple[tuple[str, str, float, float | None], ...] = (
        ("tar | tar, 3 copies", "s", tar_s, None),
        ("push --wait", "s", seconds, None),
        ("push --wait over tar", "times", seconds / tar_s, 2),
        ("push, the publisher", "CPU s", push_cpu_s, None),
        ("push, the origin", "CPU s", serve_cpu_s, None),
        ("push, a node", "CPU s", first_cpu_s, None),
        (f"{CHANGED} changed, push --wait", "s", second_s, None),
        (f"{CHANGED} changed, a node, in place", "CPU s", in_place_cpu_s, None),
        (f"{CHANGED} changed, a node, old version deleted", "CPU s", second_cpu_s, 5),
        *((f"peak RSS of {name}", "MiB", peak / MIB, 250) for name, peak in peaks),
    )
    for what, unit, value, mark in figures:
        yield Figure(
            case=CASE, what=f"{count} files, {what}", unit=unit, samples=(value,), mark=mark
        )


def children_cpu_s() -> float:
    """CPU time of child processes that have ended."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def wait_for_deletion(nodes: list[Node]) -> None:
    """Wait until all nodes have deleted the old version."""
    while any(path.name.endswith(".old") for node in nodes for path in node.into.iterdir()):
        time.sleep(0.5)


def make(tree: Path, count: int, file_bytes: int = FILE_BYTES) -> None:
    """Make a tree with `count` files, the same for equal counts."""
    rng = random.Random(count)
    for number in range(count):
        folder = tree / f"{number // IN_A_FOLDER:05}"
        if number % IN_A_FOLDER == 0:
            folder.mkdir(parents=True)
        (folder / f"file-{number:07}").write_bytes(rng.randbytes(file_bytes))


def change(tree: Path) -> None:
    """Change some files all over the tree."""
    files = sorted(tree.rglob("file-*"))
    for path in islice(files, 0, None, max(1, len(files) // CHANGED)):
        path.write_bytes(b"changed" + path.read_bytes()[7:])


def copied_s(folder: Path) -> float:
    """The time that `tar | tar` needs for as many copies, flushed to disk."""
    began_s = time.monotonic()
    for number in range(NODES):
        target = folder / f"tar-{number}"
        target.mkdir()
        script = 'tar -C "$1" -cf - . | tar -C "$2" -xf -'
        subprocess.run(["sh", "-c", script, "sh", str(folder / "tree"), str(target)], check=True)
    subprocess.run(["sync", "-f", str(folder)], check=True)
    seconds = time.monotonic() - began_s
    subprocess.run(["rm", "-rf", *map(str, folder.glob("tar-*"))], check=True)
    return seconds


def differences(left: Path, right: Path) -> Iterator[str]:
    """Compare two trees: names, kinds, modes, times, links and every byte."""
    names: dict[tuple[int, int], tuple[int, int]] = {}
    for path in sorted({p.relative_to(r) for r in (left, right) for p in (r, *r.rglob("*"))}):
        try:
            ours, theirs = (left / path).lstat(), (right / path).lstat()
        except FileNotFoundError as error:
            yield f"{path}: missing at {error.filename}"
            continue
        if (ours.st_mode, ours.st_mtime_ns) != (theirs.st_mode, theirs.st_mtime_ns):
            yield f"{path}: another mode or time"
        if stat.S_ISLNK(ours.st_mode):
            if (left / path).readlink() != (right / path).readlink():
                yield f"{path}: leads elsewhere"
        elif stat.S_ISREG(ours.st_mode):
            if not filecmp.cmp(left / path, right / path, shallow=False):
                yield f"{path}: other content"
            known = names.setdefault((ours.st_dev, ours.st_ino), (theirs.st_dev, theirs.st_ino))
            if known != (theirs.st_dev, theirs.st_ino):
                yield f"{path}: not linked to the same file"


def main(tree: Path) -> int:
    """`python -m bench.cases.trees FOLDER`: push a folder to a node, and compare what arrives with
    it. A good one are the sources of a kernel, from `apt-get download linux-source-6.1`."""
    with tempfile.TemporaryDirectory(dir=tree.parent, prefix="strew-") as folder:
        with Processes(Path(folder)) as processes:
            fleet = Fleet(processes, Path(folder))
            node = fleet.node("app")
            fleet.push(tree, "app", "--wait", "--times", "keep", "--any-name")
        found = list(differences(tree, node.into / tree.name))
    for line in found:
        print(line)
    count = sum(1 for _ in tree.rglob("*"))
    print(f"{count} files, folders and links: {len(found)} differences")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]).resolve()))
