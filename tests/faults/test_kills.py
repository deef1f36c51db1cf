"""A node killed at any change it makes to its disk, in a download of 64 chunks: the next one ends
the download without anybody's help, and fetches at most 8 chunks again.

The points are all system calls of an undisturbed run, each dies on the way into its call. What a
thread calls on the file and its claims, and on the index, is counted apart from the rest, so that
each of these calls can be hit. Only of the many like writes, some stand for the others (STRIDES).
Threads share the work differently in each run, so a life may not reach its point. It is then killed
when it is idle.
"""

import contextlib
import os
import shutil
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from strew.client.machine.data_folders import ELSEWHERE
from strew.security.signed_records import SIGNED_FILE
from strew.store.disk import DiskStore
from strew.store.index.database import STATE_FILE
from strew.store.inspection import inspect
from strew.store.system import reserve
from strew.store.target.parts import claims_path, part_path
from tests.faults.injection import (
    CHANGES,
    calls_in,
    killing,
    strace,
)
from tests.store.makers import fetch, portrait, write_file, write_tree
from tests.support.forks import Tracer
from tests.support.machines import CLAIMS_HEADER_BYTES, Fleet, remove
from tests.support.memory_store import MemoryStore
from tests.support.processes import Running, until
from tests.support.promises import Measured

# The fixture speeds up Victims.prepare. It does not reach the nodes.
pytestmark = [pytest.mark.slow, pytest.mark.system, pytest.mark.usefixtures("no_flushes")]

CHUNK_BYTES = 64 << 10
"""About: the average that content-defined cuts of a small file have."""

REFETCHED_MAX = 8
"""Chunks that lay on the dead node's disk: the promise. What its kernel had received and the node
had not is sent again, too: that is told of beside it."""

WITHIN_S = 60.0
"""Two lives side by side, one of them stopped at each call: much on a busy machine."""

FLEETS = 2
"""Side by side: each point is two lives of a node, most of each on one core."""

POINTS_PER_FLEET = 32
"""Each point leaves dead nodes behind, which the tracker and all later nodes try to reach. After
this many points, a new fleet takes less time."""

STRIDES = {"part": 4, "claims": 4, "index": 2, "floors": 2}
"""Between the first and the last few writes to these files, one in so many is a point. The chunks
in the middle of a download are alike, and SQLite writes each page of its log in two calls."""
ENDS = 4

WHOLE = (
    "format",
    "node.id",
    "names.json",
    "tokens.json",
    "admin.token",
    "incarnation",
    "joined",
    "addresses",
    "reload.name",
    "settings.name",
    "volumes.name",
    "fleet.state",
    "tls/own.key",
    "tls/ca.pem",
    "tls/own.pem",
)
"""Files of a data folder that are written as a whole, by several threads."""


@dataclass(frozen=True, order=True)
class Point:
    """The n-th of some calls, on one kind of files or on all others."""

    place: str
    calls: str
    number: int

    def is_tried(self, last_number: int) -> bool:
        """Whether a node is killed here; see STRIDES."""
        stride = STRIDES.get(self.place, 1) if self.calls == "pwrite64" else 1
        return not (ENDS < self.number <= last_number - ENDS and self.number % stride)


CHOSEN = {
    "file": [
        Point("index", "fdatasync", 1),
        Point("index", "pwrite64", 20),
        Point("node.id", "rename", 1),
        Point("manifest", "write", 1),
        Point("part", "fallocate", 1),
        Point("claims", "pwrite64", 1),
        Point("claims", "ftruncate", 1),
        Point("part", "pwrite64", 1),
        Point("claims", "pwrite64", 16),
        Point("part", "pwrite64", 56),
        Point("part", "fsync", 1),
        Point("folder", "renameat2", 1),
        Point("folder", "renameat", 1),
        Point("folder", "fsync", 1),
        Point("tls/own.pem", "rename", 1),
        Point("names.json", "write", 1),
    ],
    "tree": [
        Point("floors", "pwrite64", 14),
        Point("tokens.json", "rename", 1),
        Point("manifest", "rename", 1),
        Point("folder", "mkdirat", 1),
        Point("part", "mkdirat", 3),
        Point("claims", "pwrite64", 1),
        Point("part", "pwrite64", 48),
        Point("claims", "pwrite64", 32),
        Point("part", "symlinkat", 3),
        Point("part", "syncfs", 1),
        Point("folder", "renameat2", 1),
        Point("folder", "renameat", 1),
        Point("folder", "fsync", 1),
        Point("", "unlinkat", 10),
        Point("", "unlinkat", 40),
        Point("tls/ca.pem", "write", 1),
    ],
}
"""Points in each phase: the start, the download, the flush, the swap, the deletion of the old
version, and the enrolment."""


@dataclass
class Outcome:
    """What killing at some points showed."""

    refetched: list[int] = field(default_factory=list)
    sent_again_bytes: list[float] = field(default_factory=list)
    wrong: list[str] = field(default_factory=list)
    not_reached: list[Point] = field(default_factory=list)
    """Which thread does what differs between two runs, if seldom: other points hit the same."""
    recovered_s: list[float] = field(default_factory=list)


class Victims:
    """A fleet, what it published, and nodes that die and come back. `kind`: file or tree."""

    def __init__(self, fleet: Fleet, kind: str) -> None:
        self.fleet = fleet
        self.source = fleet.folder / "published/app"
        self.old = fleet.folder / "older/app"
        for path in (self.source, self.old):
            path.parent.mkdir()
        if kind == "file":
            write_file(self.source, 64 * CHUNK_BYTES)
            write_file(self.old, 3 * CHUNK_BYTES, seed=50)
        else:
            write_tree(self.source, seed=1)
            for path in (self.source / "big", self.source / "more"):
                write_file(path, 31 * CHUNK_BYTES, seed=len(path.name))
            write_tree(self.old, seed=500)
        self.manifest = fleet.push(self.source, "app:1")
        self.old_portrait, self.portrait = portrait(self.old), portrait(self.source)
        self._lives = 0
        self._sent_bytes = fleet.api.metric("strew_chunk_bytes_sent_total")

    def prepare(self) -> str:
        """A machine that has an older version in place, put there by strew in an earlier life of
        which only the mark is left; its name."""
        self._lives += 1
        name = f"{self._lives}/node"  # its end is the same in all lives
        into = self.fleet.folder / name
        into.mkdir(parents=True)
        earlier, origin = DiskStore(self.fleet.folder / f"{name}.earlier"), MemoryStore()
        fetch(earlier, origin, origin.ingest(self.old), into / "app")
        earlier.close()
        origin.close()
        shutil.rmtree(earlier.folder)
        return name

    def places(self, name: str) -> dict[str, list[Path]]:
        """Files by kind; a call on none of these is of the kind ''."""
        root = str(self.fleet.folder / name / "app")
        part = Path(part_path(root, self.manifest.id))
        entries = self.manifest.entries if self.manifest.is_tree else ()
        data = self.fleet.folder / f"{name}.data"
        return {
            "part": [part, *(part / entry.path for entry in entries)],
            "claims": [Path(claims_path(root, self.manifest.id))],
            "index": state_files(data / STATE_FILE),
            "floors": state_files(data / SIGNED_FILE),
            **{name: [data / f"{name}.new"] for name in WHOLE},
            "manifest": [data / f"manifests/{self.manifest.id[7:]}.manifest.new"],
            "tls": [data / "tls"],
            "reserve": [data / reserve.FILE],
            "links": [Path(self.fleet.env["HOME"], ".local/share/strew", ELSEWHERE)],
            "folder": [self.fleet.folder / name],
        }

    def start(self, name: str, wrapped: Sequence[str]) -> Running:
        """A node's first life."""
        return self.fleet.start(
            *("node", "--join", self.fleet.at, "--follow", "app:*", "--into", name),
            *("--data", str(self.fleet.folder / f"{name}.data"), "--listen", "127.0.0.1:0"),
            wrapped=Tracer(wrapped),
        )

    def points(self) -> list[Point]:
        """Every change of an undisturbed run."""
        name = self.prepare()
        log = self.fleet.folder / "undisturbed"
        node = self.start(name, strace(log, f"trace={CHANGES}"))
        node.event("transfer", artifact=self.manifest.id, within_s=WITHIN_S)
        data = self.fleet.folder / f"{name}.data"
        until(lambda: is_idle(node, data), "names and certificate to be kept", WITHIN_S)
        node.kill()
        places = self.places(name)
        counted = Counter[tuple[str, str, str]]()
        points: dict[Point, None] = {}
        for line in log.read_text(errors="replace").splitlines():
            touched = [
                place
                for place, paths in places.items()
                if any(f"{path}>" in line or f'"{path}"' in line for path in paths)
            ]
            for thread, call in calls_in(line):
                for place in [*touched, ""]:
                    counted[thread, place, call[0]] += 1
                place = touched[0] if touched else ""
                points[Point(place, call[0], counted[thread, place, call[0]])] = None
        last = {(point.place, point.calls): point.number for point in sorted(points)}
        return [point for point in points if point.is_tried(last[point.place, point.calls])]

    def left_on_disk(self, into: Path) -> tuple[set[int], set[int]]:
        """The chunks that lie on a dead node's disk, and those of them that it could claim."""
        count, root = self.manifest.chunk_count, str(into / "app")
        part, claims = part_path(root, self.manifest.id), claims_path(root, self.manifest.id)
        begun = os.path.lexists(part)
        written = set(range(count)) - set(
            inspect(self.manifest, Path(part if begun else root)).bad_chunks
        )
        if not begun:
            return written, written
        claimed = set[int]()
        if os.path.exists(claims):
            marks = Path(claims).read_bytes()[CLAIMS_HEADER_BYTES:]
            claimed = {index for index, mark in enumerate(marks) if mark}
        return written, written & claimed

    def kill_at(self, point: Point, outcome: Outcome) -> None:
        """One machine: its first life ends at the point, its second one must do the rest."""
        name = self.prepare()
        into, data = self.fleet.folder / name, self.fleet.folder / f"{name}.data"
        log = self.fleet.folder / f"{name}.log"
        paths = self.places(name).get(point.place, ())
        node = self.start(name, strace(log, *killing(point.calls, point.number), paths=paths))
        try:
            until(lambda: node.process.poll() is not None or is_idle(node, data), "it", WITHIN_S)
        except AssertionError:
            status = Path(f"/proc/{node.process.pid}/status").read_text()
            said = (status, node.events, node.errors, log.read_text(errors="replace")[-2000:])
            pytest.fail("\n".join(map(str, (f"{point}: the node neither dies nor ends", *said))))
        if node.process.poll() is None:
            outcome.not_reached.append(point)
        node.kill()
        last = [call for _, call in calls_in(log.read_text(errors="replace"))][-1:]
        written, claimed = self.left_on_disk(into)
        if portrait(into / "app") not in (self.old_portrait, self.portrait):
            outcome.wrong.append(f"{point}: something half done is visible")
        started_s = time.monotonic()
        again = self.start(name, ())
        fetched_bytes = self.manifest.size_bytes
        try:
            done = again.event("transfer", artifact=self.manifest.id, within_s=WITHIN_S)
            fetched_bytes = done["fetched_bytes"]
        except AssertionError as error:
            outcome.wrong.append(f"{point} {last}: {error}")
        outcome.recovered_s.append(time.monotonic() - started_s)
        if "Traceback" in again.errors:
            outcome.wrong.append(f"{point} {last}: {again.errors}")
        with contextlib.suppress(AssertionError):  # what stays is reported below
            until(lambda: os.listdir(into) == ["app"], "the deletion in the background")
        again.kill()
        sent_bytes = self.fleet.api.metric("strew_chunk_bytes_sent_total") - self._sent_bytes
        self._sent_bytes += sent_bytes
        outcome.sent_again_bytes.append(max(0.0, sent_bytes - self.manifest.size_bytes))
        outcome.refetched.append(len(written - claimed))
        missing = set(range(self.manifest.chunk_count)) - claimed
        if fetched_bytes > sum(self.manifest.lengths[index] for index in missing):
            outcome.wrong.append(
                f"{point} {last}: fetched {fetched_bytes} bytes, more than missing"
            )
        if portrait(into / "app") != self.portrait:
            outcome.wrong.append(f"{point} {last}: not what was published is in place")
        if os.listdir(into) != ["app"]:
            outcome.wrong.append(f"{point} {last}: left behind {os.listdir(into)}")
        if outcome.refetched[-1] > REFETCHED_MAX:
            outcome.wrong.append(f"{point} {last}: {outcome.refetched[-1]} chunks again")
        remove(into)
        remove(data)


@contextlib.contextmanager
def new_victims(folder: Path, kind: str) -> Iterator[Victims]:
    """Start a fleet in a new folder below this one."""
    with Fleet(Path(tempfile.mkdtemp(dir=folder))) as fleet:
        yield Victims(fleet, kind)


def state_files(path: Path) -> list[Path]:
    """An SQLite file, and what lies beside it."""
    return [path.with_name(path.name + end) for end in ("", "-wal", "-shm", "-journal")]


def is_idle(node: Running, data: Path) -> bool:
    """Whether a node has done all there is to do, and kept its names and certificate."""
    ended = any(event["type"] == "transfer" for event in node.events)
    return ended and (data / "names.json").exists() and (data / "tls/own.pem").exists()


def kill_at_all(folder: Path, kind: str, points: list[Point]) -> Outcome:
    outcome = Outcome()

    def kill_at_some(first: int) -> None:
        with new_victims(folder, kind) as victims:
            for point in points[first : first + POINTS_PER_FLEET]:
                victims.kill_at(point, outcome)
                print(point, *outcome.wrong[-1:], flush=True)

    with ThreadPoolExecutor(FLEETS) as pool:
        list(pool.map(kill_at_some, range(0, len(points), POINTS_PER_FLEET)))
    return outcome


def tell(measured: Measured, what: str, outcome: Outcome, points: int) -> None:
    measured(
        what,
        f"all recover by themselves, at most {REFETCHED_MAX} chunks again",
        f"{points - len(outcome.wrong)} of {points} recovered, within "
        f"{max(outcome.recovered_s):.1f} s, at most {max(outcome.refetched)} chunks fetched again "
        f"({max(outcome.sent_again_bytes) / 1024:.0f} KiB sent again); "
        f"{len(outcome.not_reached)} not reached",
    )


def check(outcome: Outcome, points: list[Point]) -> None:
    assert not outcome.wrong, "\n".join(outcome.wrong)
    # some thread makes the first call of a kind on these files, however the work is shared
    certain = {p for p in points if p.number == 1 and p.place in ("part", "claims", "folder")}
    assert certain and not certain.intersection(outcome.not_reached)


@pytest.mark.guard("Atomic installation", "kill points")
@pytest.mark.timeout(900)
@pytest.mark.parametrize("kind", CHOSEN)
def test_a_node_killed_in_each_phase_recovers(
    tmp_path: Path, kind: str, measured: Measured
) -> None:
    points = CHOSEN[kind]
    outcome = kill_at_all(tmp_path, kind, points)
    tell(measured, f"kill in each phase of a {kind}'s download", outcome, len(points))
    check(outcome, points)


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("kind", ["file", "tree"])
def test_a_node_killed_at_every_change_recovers(
    tmp_path: Path, kind: str, measured: Measured
) -> None:
    with new_victims(tmp_path, kind) as victims:
        points = victims.points()
    outcome = kill_at_all(tmp_path, kind, points)
    tell(measured, f"kill at every change of a {kind}'s download", outcome, len(points))
    check(outcome, points)
