"""A service does not receive a chunk again that it has verified, in whichever version
(docs/packing.md). Only these may have taken the chunk from it: the need for its room, a removal, a
fault that destroys files, and a version without it that was installed since.

Metrics do not say which chunks arrive, so this checker listens where they are counted.
"""

import math
from collections import defaultdict
from dataclasses import dataclass
from typing import Any

from strew.agent.links.arrivals import Arrival, Arrivals
from strew.content.manifest import Manifest
from tests.fleets.checkers.causes import DESTROYING, DISKS
from tests.fleets.checkers.holders import size_setting
from tests.fleets.checkers.installed import Installed
from tests.fleets.contents import Content
from tests.fleets.fleet import Fleet, Host


@dataclass(frozen=True)
class _Receipt:
    artifact: str
    at_s: float


class Fetching:
    def __init__(self, fleet: Fleet, installed: Installed) -> None:
        self._fleet, self._records, self._installed = fleet, fleet.records, installed
        self._receipts: dict[tuple[str, bytes], _Receipt] = {}
        """The last one of each machine and digest."""
        self._digests: dict[str, set[bytes]] = {}
        self._sizes: dict[str, dict[str, int]] = defaultdict(dict)
        """The artifacts of which each machine has received something."""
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

    def _received(self, host: Host, manifest: Manifest, indexes: list[int]) -> None:
        fleet, artifact = self._fleet, manifest.id
        self._sizes[host.name][artifact] = manifest.size_bytes
        if manifest.is_provisional:  # its chunks have no digests
            pushes = self._records.of("push")
            is_hashing = any(
                p.ended_s == math.inf and p.arguments["source"] == "path" for p in pushes
            )
            fleet.judged("a chunk arrives in a head start", len(indexes) * is_hashing)
            return
        if artifact not in self._digests:
            self._digests[artifact] = {*map(manifest.digest, range(manifest.chunk_count))}
        for index in indexes:
            digest = manifest.digest(index)
            earlier = self._receipts.get((host.name, digest))
            self._receipts[host.name, digest] = _Receipt(artifact, fleet.now)
            fleet.judged("a chunk is received once")
            if earlier is not None and not self._may_repeat(host, digest, earlier, artifact):
                fleet.violated(
                    "twice",
                    f"{host.name} receives chunk {index} of {artifact}, which it has verified at "
                    f"{earlier.at_s:.3f} s for {earlier.artifact}",
                )

    def _may_repeat(self, host: Host, digest: bytes, earlier: _Receipt, artifact: str) -> bool:
        records = self._records
        if earlier.artifact != artifact and self._wanted_s(host, artifact) <= earlier.at_s:
            return True  # two downloads that run at the same time do not ask each other
        if any(
            fault.kind in (*DESTROYING, *DISKS)
            and host.name in fault.machines
            and (fault.kind in DESTROYING or earlier.at_s <= fault.ended_s)
            for fault in records.disturbances
        ):
            return True
        content = records.contents.get(earlier.artifact)
        pushes = [push for push in records.of("push") if push.arguments["content"] is content]
        is_at_target = host.name not in self._fleet.shape.origins and any(
            host.follows(push.version) for push in pushes
        )
        limits = [size_setting(host, name) for name in ("store-limit", "mirror-keep")]
        size_bytes = sum(self._sizes[host.name].values())
        if not is_at_target and any(limit and size_bytes > limit for limit in limits):
            return True
        return any(
            self._was_removed(host, name, content)
            or self._was_replaced(host, name, digest, earlier)
            for name in {push.name for push in pushes}
        )

    def _wanted_s(self, host: Host, artifact: str) -> float:
        """When the present download of an artifact can have begun at the earliest."""
        records, content = self._records, self._records.contents.get(artifact)
        pushes = [
            push
            for push in records.of("push")
            if push.arguments["content"] is content or (not content and push.ended_s == math.inf)
        ]
        if not pushes:
            return min((command.began_s for command in records.of("mirror")), default=0.0)
        first = pushes[0]
        if host.follows(first.version) or host.name in self._fleet.shape.origins:
            return first.began_s
        versions = {push.version for push in pushes}
        pods = [p for p in records.pods if p.machine == host.name and p.version in versions]
        return max(first.began_s, min((pod.began_s for pod in pods), default=0.0))

    def _was_removed(self, host: Host, name: str, content: Content) -> bool:
        """Whether `strew rm` may have deleted a version, or `keep` a complete one."""
        records, fleet = self._records, self._fleet
        versions = {p.version for p in records.of("push") if p.arguments["content"] is content}
        if any(removal.version in versions for removal in records.of("remove", name=name)):
            return True
        settings = [fleet.hosts[one].settings for one in (host.name, *fleet.shape.origins)]
        kept = min(own.get("keep", 1 if "keep-for" in own else math.inf) for own in settings)
        pushed = [push.arguments["content"] for push in records.of("push", name=name)]
        is_surplus = len({*pushed[pushed.index(content) :]}) > kept
        has_had = any(content in view.present for view in self._installed.views[host.name, name])
        return is_surplus and (has_had or not host.follows(name) or host.role == "serve")

    def _was_replaced(self, host: Host, name: str, digest: bytes, earlier: _Receipt) -> bool:
        """Whether the machine has installed a version without a chunk since it verified that."""
        having = {
            c for a, c in self._records.contents.items() if digest in self._digests.get(a, ())
        }
        views = self._installed.views[host.name, name]
        return any(
            view.since_s >= earlier.at_s and view.active not in having and view.active is not None
            for view in views
        )
