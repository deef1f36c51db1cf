"""Whoever takes the room, a node soon has `keep-free` free and is within `store-limit`, or it has
nothing left that nobody holds or has just used.

It never deletes a version that `keep` keeps for that
(docs/reference/files.md). Other checkers watch what is installed, mounted or at its origin."""

from itertools import pairwise

from tests.fleets.checkers.holders import COUNTED_BYTES, HINDERING, Holders, Stored, size_setting
from tests.fleets.checkers.names import has_written, is_ordered
from tests.fleets.contents import Content
from tests.fleets.fleet import JudgedFleet
from tests.support.virtual_fleet import Member
from tests.virtual.disks import free_bytes

MAKES_ROOM_S = 6.0
LOOK_EVERY_S = 1.0
JUST_USED_S, DRIFT = 300.0, 0.05
"""A version may stay this long after its use, unless the disk loses this share of `keep-free`."""


class Room:
    def __init__(self, fleet: JudgedFleet, holders: Holders) -> None:
        self._fleet, self._holders = fleet, holders
        self._looked_s = 0.0
        self._spare_s: dict[str, dict[tuple[str, str], float]] = {}
        """For each machine: since when a file could have been deleted for a limit."""
        self._uses: dict[str, tuple[float, int]] = {}
        """For each file: when it was held last on a short disk, and the least that was free."""
        self._digests: dict[str, set[str]] = {}
        """What each machine had at the last look, if it was short of room then."""

    def look(self) -> None:
        if self._fleet.now - self._looked_s >= LOOK_EVERY_S:
            self._looked_s = self._fleet.now
            for host in self._fleet.nodes:
                self._look_at(host)

    def _look_at(self, host: Member) -> None:
        fleet, now = self._fleet, self._fleet.now
        keep_bytes, limit_bytes = (size_setting(host, n) for n in ("keep-free", "store-limit"))
        before, had = self._spare_s.pop(host.name, {}), self._digests.pop(host.name, set())
        is_full = keep_bytes is not None and free_bytes(host.machine) < keep_bytes
        is_near = keep_bytes is not None and free_bytes(host.machine) < (1 + DRIFT) * keep_bytes
        if not (is_near or limit_bytes or had) or any(
            fault.kind in HINDERING and host.name in fault.machines and now <= fault.ended_s + 1.0
            for fault in fleet.records.disturbances
        ):
            return
        files = self._holders.files(host)
        self._find_kept(host, had, digests := {file.digest for file in files})
        idle = [file for file in files if is_near and not self._is_just_used(host, file)]
        short: dict[str, list[Stored]] = {"keep-free": idle} if is_full else {}
        stored = [file for file in files if file.is_in_data]
        if limit_bytes and sum(file.size_bytes for file in stored) > limit_bytes + COUNTED_BYTES:
            short["store-limit"] = stored
        spare = self._spare_s[host.name] = {}
        for limit, counted in short.items():
            self._digests[host.name] = digests
            fleet.judged(f"a node beyond its {limit} has only what is held")
            for file in (file for file in counted if not file.is_held):
                since_s = spare[limit, file.path] = before.get((limit, file.path), now)
                if now - since_s >= MAKES_ROOM_S:
                    text = f"{host.name} is beyond its {limit}, and nobody holds {file.path}"
                    fleet.violated("room", text)

    def _is_just_used(self, host: Member, file: Stored) -> bool:
        """Whether a file may wait for its next use on a short disk. A start counts as a use."""
        now, free = self._fleet.now, free_bytes(host.machine)
        has_started = any(
            fault.kind in HINDERING and host.name in fault.machines and now <= fault.ended_s + 3.0
            for fault in self._fleet.records.disturbances
        )
        if file.is_held or has_started:
            self._uses[file.path] = now, min(free, self._uses.get(file.path, (now, free))[1])
        used_s, least = self._uses.get(file.path, (-JUST_USED_S, 0))
        return now - used_s < JUST_USED_S and least - free <= DRIFT * size_setting(
            host, "keep-free"
        )

    def _find_kept(self, host: Member, had: set[str], has: set[str]) -> None:
        for content in self._kept(host) if had else ():
            large = {d for path, d in content.files if len(content.entries[path]) > COUNTED_BYTES}
            if large and large <= had:
                self._fleet.judged("a kept version stays on a full disk")
                if not large <= has:
                    self._fleet.violated("room", f"{host.name} has deleted the kept {content}")

    def _kept(self, host: Member) -> list[Content]:
        """The last versions of the names that were only pushed, one after the other."""
        fleet, records, kept = self._fleet, self._fleet.records, []
        origins = [fleet.hosts[name].settings for name in fleet.shape.origins]
        is_touched = records.has_happened(("edit", "delete", "rot"), [host.name])
        if "keep" not in host.settings or is_touched or any("keep-for" in o for o in origins):
            return []
        count = min(own["keep"] for own in (host.settings, *origins) if "keep" in own)
        for name in filter(host.follows, dict.fromkeys(p.name for p in records.of("push"))):
            pushes = records.of("push", name=name)
            is_plain = not records.of("remove", "activate", "rollback", name=name) and all(
                is_ordered(fleet, *pair) for pair in pairwise(pushes)
            )
            if is_plain and all(map(has_written, pushes)):
                kept += [push.arguments["content"] for push in pushes[-count:]]
        return kept
