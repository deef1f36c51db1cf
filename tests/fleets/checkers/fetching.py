"""A service does not receive a chunk again that it has verified, in whichever version
(docs/reference/files.md). Only these may have taken the chunk from it: the need for its room, a
removal, a fault that destroys files, and a version without it that was installed since.

Metrics do not say which chunks arrive, so this checker listens where they are counted.
"""

import math
from collections import Counter, defaultdict
from dataclasses import dataclass
from typing import Any

from strew.agent.artifacts.downloads.twins import SHARED_BYTES_MIN, STALLED_S
from strew.agent.links.arrivals import Arrival, Arrivals
from strew.content.manifest import Manifest
from tests.fleets.checkers.causes import DESTROYING, DISKS, OUTAGES
from tests.fleets.checkers.holders import size_setting
from tests.fleets.checkers.installed import Installed
from tests.fleets.contents import Content
from tests.fleets.fleet import JudgedFleet
from tests.support.virtual_fleet import Command, Member


@dataclass(frozen=True)
class _Receipt:
    artifact: str
    at_s: float


class Fetching:
    def __init__(self, fleet: JudgedFleet, installed: Installed) -> None:
        self._fleet, self._records, self._installed = fleet, fleet.records, installed
        self._receipts: dict[tuple[str, bytes], _Receipt] = {}
        """The last one of each machine and digest."""
        self._digests: dict[str, set[bytes]] = {}
        self._sizes: dict[str, dict[str, int]] = defaultdict(dict)
        """The artifacts of which each machine has received something."""
        self._overlap_bytes: Counter[tuple[str, frozenset[str]]] = Counter()
        """What a machine has received for both of two artifacts."""
        count = Arrivals._count

        def counting(arrivals: Arrivals, arrival: Arrival, indexes: range, *rest: Any) -> None:
            process = fleet.world.scheduler.current.process
            host, part = (
                fleet.hosts[process.machine.name],
                arrivals._driver.participation(arrival.swarm),
            )
            if process is host.service and part is not None:
                self._received(
                    host, arrival.manifest, [i for i in indexes if i not in part.swarm.have]
                )
            count(arrivals, arrival, indexes, *rest)

        Arrivals._count = counting

    def _received(self, host: Member, manifest: Manifest, indexes: list[int]) -> None:
        fleet, artifact = self._fleet, manifest.id
        self._sizes[host.name][artifact] = manifest.size_bytes
        if manifest.is_provisional:  # its chunks have no digests
            pushes = self._records.of("push")
            is_hashing = any(
                p.ended_s == math.inf and p.arguments["source"] == "path" for p in pushes
            )
            final_chunks = sum(len(manifest.cuts(index)) for index in indexes)
            fleet.judged("a chunk arrives during the reading", final_chunks * is_hashing)
            return
        if artifact not in self._digests:
            self._digests[artifact] = {*map(manifest.digest, range(manifest.chunk_count))}
        for index in indexes:
            digest = manifest.digest(index)
            earlier = self._receipts.get((host.name, digest))
            self._receipts[host.name, digest] = _Receipt(artifact, fleet.now)
            fleet.judged("a chunk is received once")
            if earlier is None or self._may_be_lost(host, digest, earlier):
                continue
            if not self._may_overlap(host, earlier, artifact, manifest.lengths[index]):
                fleet.violated(
                    "twice",
                    f"{host.name} receives chunk {index} of {artifact}, which it has verified at "
                    f"{earlier.at_s:.3f} s for {earlier.artifact}",
                )

    def _pushes_of(self, artifact: str) -> list[Command]:
        """Those that have published it, or else those that have not told their artifact."""
        pushes = self._records.of("push")
        told = {push: {event.get("artifact") for event in push.events} - {None} for push in pushes}
        contents = {push.arguments["content"] for push in pushes if artifact in told[push]}
        if contents:
            return [push for push in pushes if push.arguments["content"] in contents]
        return [push for push in pushes if not told[push]]

    def _may_overlap(self, host: Member, earlier: _Receipt, artifact: str, size_bytes: int) -> bool:
        """Whether two downloads that run at the same time may both fetch a chunk. One does not wait
        for the other if they share little, at an origin, or if that is early, stalled or in the
        background."""
        if earlier.artifact == artifact or self._wanted_s(host, artifact) > earlier.at_s:
            return False
        key = host.name, frozenset((earlier.artifact, artifact))
        self._overlap_bytes[key] += size_bytes
        ones, others = self._pushes_of(earlier.artifact), self._pushes_of(artifact)
        return (
            self._overlap_bytes[key] < SHARED_BYTES_MIN
            or host.name in self._fleet.shape.origins
            or not (ones and others)
            or any(one.overlaps(other) for one in ones for other in others)
            or any(push.arguments.get("background") for push in (*ones, *others))
            or any(
                fault.kind in OUTAGES
                and earlier.at_s <= fault.ended_s + STALLED_S
                and fault.ended_s - fault.began_s >= STALLED_S
                for fault in self._records.disturbances
            )
        )

    def _may_be_lost(self, host: Member, digest: bytes, earlier: _Receipt) -> bool:
        records = self._records
        if any(
            fault.kind in (*DESTROYING, *DISKS)
            and host.name in fault.machines
            and (fault.kind in DESTROYING or earlier.at_s <= fault.ended_s)
            for fault in records.disturbances
        ):
            return True
        pushes = self._pushes_of(earlier.artifact)
        is_at_target = host.name not in self._fleet.shape.origins and any(
            host.follows(push.version) for push in pushes
        )
        limits = [size_setting(host, name) for name in ("store-limit", "mirror-keep")]
        size_bytes = sum(self._sizes[host.name].values())
        if not is_at_target and any(limit and size_bytes > limit for limit in limits):
            return True
        return any(
            self._was_removed(host, push.name, push.arguments["content"])
            or self._was_replaced(host, push, digest, earlier.at_s)
            for push in pushes
        )

    def _wanted_s(self, host: Member, artifact: str) -> float:
        """When the present download of an artifact can have begun at the earliest."""
        records, pushes = self._records, self._pushes_of(artifact)
        if not pushes:
            return min((command.began_s for command in records.of("mirror")), default=0.0)
        first = pushes[0]
        if host.follows(first.version) or host.name in self._fleet.shape.origins:
            return first.began_s
        versions = {push.version for push in pushes}
        pods = [p for p in records.pods if p.machine == host.name and p.version in versions]
        return max(first.began_s, min((pod.began_s for pod in pods), default=0.0))

    def _was_removed(self, host: Member, name: str, content: Content) -> bool:
        """Whether `strew rm` may have deleted a version. A complete one also goes by `keep`, and
        when its tag is given to other files."""
        records, fleet = self._records, self._fleet
        pushes = records.of("push", name=name)
        pushed = [push.arguments["content"] for push in pushes]
        versions = {push.version for push in pushes if push.arguments["content"] is content}
        if any(removal.version in versions for removal in records.of("remove", name=name)):
            return True
        later = pushes[pushed.index(content) :]
        is_moved = any(
            p.version in versions and p.arguments["content"] is not content for p in later
        )
        settings = [fleet.hosts[one].settings for one in (host.name, *fleet.shape.origins)]
        kept = min(own.get("keep", 1 if "keep-for" in own else math.inf) for own in settings)
        is_surplus = len({push.arguments["content"] for push in later}) > kept
        if not host.follows(name):
            return is_surplus
        return (is_surplus or is_moved) and self._has_had(host, name, content)

    def _has_had(self, host: Member, name: str, content: Content) -> bool:
        return any(content in view.present for view in self._installed.views[host.name, name])

    def _was_replaced(self, host: Member, push: Command, digest: bytes, since_s: float) -> bool:
        """Whether the machine has installed a version without a chunk since that time. With the
        layout releases, that ends only incomplete downloads."""
        if host.layout == "releases" and self._has_had(host, push.name, push.arguments["content"]):
            return False
        contents = self._records.contents.items()
        having = {one for artifact, one in contents if digest in self._digests.get(artifact, ())}
        return any(
            view.since_s >= since_s and view.active not in (*having, None)
            for view in self._installed.views[host.name, push.name]
        )
