"""Which files of a node hold content, and who may hold them (docs/reference/files.md).

A file is recognized by its bytes, or by its size while it is incomplete or damaged, wherever it
lies. Where it is not certain that nobody holds it, it counts as held.
"""

import math
import posix
import stat
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass

from strew.csi.driver import SWEEP_EVERY_S
from strew.settings.quantity import parse_size
from tests.fleets.checkers.causes import OUTAGES, RECONNECTS_S, STOPPING
from tests.fleets.checkers.names import has_written, is_ordered, possible
from tests.fleets.contents import Content
from tests.fleets.fleet import JudgedFleet
from tests.fleets.records import Pod
from tests.fleets.source import Source
from tests.support.virtual_fleet import Command, Member

COUNTED_BYTES = 20_000
"""Smaller files are not looked at."""

READER_HOLDS_S = 125.0
"""A program that has read over HTTP holds its version for two idle minutes."""

MIRROR_HOLDS_S = 35.0

UNNAMED_S = 600.0
"""A push that has not published its version holds it at its origin for this long."""

HINDERING = (*STOPPING, "bad_disk", "wrong_clock")
"""A node may be unable to act during these faults."""


@dataclass(frozen=True)
class Stored:
    """A file, with all its hard links."""

    path: str
    size_bytes: int
    """The room that it takes."""
    digest: str
    is_installed: bool
    is_in_data: bool
    is_held: bool


def size_setting(host: Member, name: str) -> int | None:
    return parse_size(host.settings[name]) if name in host.settings else None


class Holders:
    def __init__(self, fleet: JudgedFleet, source: Source | None) -> None:
        self._fleet, self._records, self._source = fleet, fleet.records, source

    def holds_until_s(self, pod: Pod) -> float:
        """A pod holds nothing once it is gone. If its node was not told, the driver's next sweep
        finds that out."""
        faults = [
            fault
            for fault in self._records.disturbances
            if pod.machine in fault.machines and fault.kind in (*HINDERING, "full_disk")
        ]
        is_told = not pod.is_silent and not any(
            fault.began_s <= pod.gone_s and pod.deleted_s <= fault.ended_s + 2.0 for fault in faults
        )
        if is_told:
            return pod.gone_s
        until_s = pod.gone_s + SWEEP_EVERY_S + 1.0
        for fault in faults:
            if fault.began_s <= until_s and fault.kind != "full_disk":
                until_s = max(until_s, fault.ended_s + SWEEP_EVERY_S + 3.0)
        return until_s

    def files(self, host: Member) -> list[Stored]:
        """The files with content in a node's data folder and below its `into`."""
        by_size, by_digest = defaultdict(set), defaultdict(set)
        for content in self._contents():
            for path, digest in content.files:
                by_size[len(content.entries[path])].add(content)
                by_digest[digest].add(content)
        links = defaultdict(list)
        for path, status in (*_walk(str(host.data)), *_walk(str(host.into))):
            if status.st_size in by_size and 512 * status.st_blocks >= COUNTED_BYTES:
                links[status.st_ino].append((path, status))
        held, found = self._held(host) if links else set(), []
        for (path, status), *others in links.values():
            paths = [path, *(other for other, _ in others)]
            [(_, digest)] = self._fleet.reader.files(path)
            is_installed = any(p.startswith(str(host.into)) and "/.strew-" not in p for p in paths)
            is_held = is_installed or bool(held & (by_digest[digest] or by_size[status.st_size]))
            is_in_data = all(p.startswith(str(host.data)) for p in paths)
            size_bytes = 512 * status.st_blocks
            found.append(Stored(path, size_bytes, digest, is_installed, is_in_data, is_held))
        return found

    def _contents(self) -> set[Content]:
        pushed = {push.arguments["content"] for push in self._records.of("push")}
        return pushed | {*(self._source.contents if self._source else ())}

    def _held(self, host: Member) -> set[Content | None]:
        fleet, now, held = self._fleet, self._fleet.now, set[Content | None]()
        for pod in self._records.pods:  # one that waits elsewhere may be served from here
            is_here = pod.machine == host.name
            if (is_here or pod.mounted_s > now - 1.0) and now <= self.holds_until_s(pod):
                is_known = pod.content is not None
                held |= {pod.content} if is_known else possible(fleet, pod.version, 0.0, now)
        for command in self._records.of("get", "wait_for"):
            if now <= command.ended_s + READER_HOLDS_S:
                held |= possible(fleet, command.version, 0.0, now)
        if any(now <= command.ended_s + MIRROR_HOLDS_S for command in self._records.of("mirror")):
            held |= {*self._source.contents}
        pushes = self._records.of("push")
        return held | {push.arguments["content"] for push in pushes if self._is_wanted(host, push)}

    def _is_wanted(self, host: Member, push: Command) -> bool:
        """Whether a machine may have to keep a version as its origin, its reader or a follower."""
        fleet, now = self._fleet, self._fleet.now
        is_read = push.arguments["source"] == "address" and now <= push.ended_s + MIRROR_HOLDS_S
        if is_read or host.name in fleet.shape.origins:
            return is_read or has_written(push) or now <= push.ended_s + UNNAMED_S
        if not host.follows(push.version):
            return False
        if host.layout == "releases" or "keep" in host.settings:
            return True
        may_not_know = any(
            fault.kind in OUTAGES and now <= fault.ended_s + RECONNECTS_S
            for fault in self._records.disturbances
        )
        if may_not_know or self._records.of("remove", name=push.name) or push.ended_s == math.inf:
            return True
        return not any(
            has_written(later) and later.ended_s <= now and is_ordered(fleet, push, later)
            for later in self._records.of("push", name=push.name)
        )


def _walk(folder: str) -> Iterator[tuple[str, posix.stat_result]]:
    try:
        names = sorted(posix.listdir(folder))
    except FileNotFoundError:
        return
    for name in names:
        status = posix.lstat(path := f"{folder}/{name}")
        if stat.S_ISDIR(status.st_mode):
            yield from _walk(path)
        elif stat.S_ISREG(status.st_mode):
            yield path, status
