"""A fleet that keeps two versions uses no more after many days than after a few: its memory, tasks,
threads, descriptors and disks are level."""

import asyncio
import gc
import sys
import types
from asyncio.sslproto import SSLProtocol
from collections import Counter, deque
from pathlib import Path

from tests.fleets.fleet import JudgedFleet
from tests.support.virtual_fleet import Member

SLACK = {"memory": 100_000, "disk": 300_000, "tasks": 2, "threads": 2, "descriptors": 4}
"""What may differ between two days, in bytes or in number."""

TLS_BUFFERS = "TLS buffers"
SWAYING = {TLS_BUFFERS: 600_000, "Board.series": 100_000}
"""Parts of the memory that rise and fall, with their own slack. In the sum they would hide the
growth of others, or feign it. A TLS connection has a buffer of 256 KiB, and up to two come and go.
The curves of the remembered transfers are as long as those took; a day has 200 kB of them."""

OF_NAMES = (
    *("NameIndex.", "JoinedNames.", "Digests.", "Trust.", "Versions._good", "Ring._events"),
    *("Follower._hints", "data/names.json", "data/audit.log"),
    *("data/signed.sqlite", "data/tracker.sqlite"),
)
NAME_BYTES = 12_000
"""A removed version leaves its signed record, so that no machine brings it back, and some events.
Only these may grow, by so much for each version."""

LOG_BYTES = 4_500_000
"""SQLite begins its write-ahead log again at 4 MB."""

_OF_ALL = (type, types.ModuleType, types.CodeType, types.BuiltinFunctionType)


def objects_of(roots: list[object]) -> Counter[str]:
    """The bytes that can be reached from the roots, without what processes share. They count for
    the nearest attribute of one of strew's objects."""
    seen = {
        id(vars(module)) for module in list(sys.modules.values()) if hasattr(module, "__dict__")
    }
    sizes: Counter[str] = Counter()
    waiting = deque((root, "") for root in roots)
    while waiting:
        found, owner = waiting.popleft()
        kind = type(found)
        if id(found) in seen or isinstance(found, _OF_ALL) or kind.__module__.startswith("logging"):
            continue
        seen.add(id(found))
        if not kind.__module__.startswith("tests.") or isinstance(found, asyncio.Future):
            is_buffer = kind is bytearray and len(found) == SSLProtocol.max_size
            sizes[TLS_BUFFERS if is_buffer else owner] += sys.getsizeof(found)
            is_owner = kind.__module__.startswith("strew.") and "Bounded" not in kind.__name__
            named = getattr(found, "__dict__", {}) if is_owner else {}
            waiting += [(value, f"{kind.__name__}.{name}") for name, value in named.items()]
            waiting += [(value, owner) for value in gc.get_referents(found)]
    return sizes


def files_of(folder: Path) -> Counter[str]:
    """The bytes of files, by the first two levels of their paths."""
    sizes: Counter[str] = Counter()
    for path in folder.rglob("*"):
        sizes["/".join(path.relative_to(folder).parts[:2])] += path.lstat().st_size
    return sizes


class Level:
    def __init__(self, fleet: JudgedFleet, versions_per_day: int) -> None:
        self._fleet = fleet
        self._slack = SLACK | SWAYING | {"records of names": 3 * versions_per_day * NAME_BYTES}
        self._slack["largest log"] = LOG_BYTES
        self._days: list[dict[tuple[str, str], int]] = []
        self._parts: list[dict[tuple[str, str], Counter[str]]] = []
        """What the memory and the disk of each machine were used for."""

    def measure(self) -> None:
        """Call this at the same time of each day."""
        gc.collect()
        self._parts.append({})
        hosts = self._fleet.servers
        self._days.append({(h.name, what): n for h in hosts for what, n in self._uses(h).items()})
        self._fleet.log(f"day {len(self._days)}: {self._days[-1]}")

    def _uses(self, host: Member) -> dict[str, int]:
        world, process = self._fleet.world, host.service
        loop = process.threads[0].loop
        tasks = asyncio.all_tasks(loop)
        objects = self._parts[-1][host.name, "memory"] = objects_of([loop, *tasks])
        files = self._parts[-1][host.name, "disk"] = files_of(host.machine.folder)
        logs = [files.pop(path) for path in list(files) if path.endswith("-wal")]
        of_names = sum(
            parts.pop(part)
            for parts in (objects, files)
            for part in list(parts)
            if part.startswith(OF_NAMES)
        )
        swaying = {part: objects.pop(part, 0) for part in SWAYING}
        return {
            **swaying,
            "memory": objects.total(),
            "records of names": of_names,
            "disk": files.total(),
            "largest log": max(logs),
            "tasks": len(tasks),
            "threads": len(process.threads),
            "descriptors": len(world.disks.of(process)) + len(world.descriptors.of(process)),
        }

    def check(self) -> None:
        """Compare the last day with the fourth."""
        for (machine, what), last in self._days[-1].items():
            self._fleet.judged("use is level")
            if last > self._days[3][machine, what] + self._slack[what]:
                text = f"the {what} of {machine} grew: {[day[machine, what] for day in self._days]}"
                if (machine, what) in self._parts[-1]:
                    grown = self._parts[-1][machine, what] - self._parts[3][machine, what]
                    text += f", above all {grown.most_common(8)}"
                self._fleet.violated("level", text)
