"""A fleet that keeps two versions uses no more after many days than after a few: its memory, tasks,
threads, descriptors and disks are level."""

import asyncio
import gc
import sys
import types
from collections import Counter

from tests.fleets.fleet import Fleet, Host
from tests.virtual.disks import used_bytes

SLACK = {"memory": 60_000, "disk": 300_000, "tasks": 2, "threads": 2, "descriptors": 4}
"""What may differ between two days, in bytes or in number."""

_OF_ALL = (type, types.ModuleType, types.CodeType, types.BuiltinFunctionType)


def objects_of(roots: list[object]) -> Counter[str]:
    """The bytes that can be reached from the roots, by type, without what processes share."""
    seen = {
        id(vars(module)) for module in list(sys.modules.values()) if hasattr(module, "__dict__")
    }
    sizes: Counter[str] = Counter()
    while roots:
        found = roots.pop()
        kind = type(found)
        if id(found) in seen or isinstance(found, _OF_ALL) or kind.__module__.startswith("logging"):
            continue
        seen.add(id(found))
        if not kind.__module__.startswith("tests.") or isinstance(found, asyncio.Future):
            sizes[kind.__qualname__] += sys.getsizeof(found)
            roots += gc.get_referents(found)
    return sizes


class Level:
    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._days: list[dict[tuple[str, str], int]] = []
        self._objects: list[dict[str, Counter[str]]] = []

    def measure(self) -> None:
        """Call this at the same time of each day."""
        gc.collect()
        self._objects.append({})
        hosts = self._fleet.servers
        self._days.append({(h.name, what): n for h in hosts for what, n in self._uses(h).items()})
        self._fleet.log(f"day {len(self._days)}: {self._days[-1]}")

    def _uses(self, host: Host) -> dict[str, int]:
        world, process = self._fleet.world, host.service
        loop = process.threads[0].loop
        tasks = asyncio.all_tasks(loop)
        objects = self._objects[-1][host.name] = objects_of([loop, *tasks])
        return {
            "memory": objects.total(),
            "disk": used_bytes(host.machine),
            "tasks": len(tasks),
            "threads": len(process.threads),
            "descriptors": len(world.disks.of(process)) + len(world.descriptors.of(process)),
        }

    def check(self) -> None:
        """Compare the last day with the third."""
        for (machine, what), last in self._days[-1].items():
            if last > self._days[2][machine, what] + SLACK[what]:
                text = f"the {what} of {machine} grew: {[day[machine, what] for day in self._days]}"
                if what == "memory":
                    grown = self._objects[-1][machine] - self._objects[2][machine]
                    text += f", above all {grown.most_common(8)}"
                self._fleet.violated("level", text)
