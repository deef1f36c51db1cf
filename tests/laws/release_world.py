"""A fleet for releases on a virtual clock, without a network.

The commands, the tracker's view of the fleet, its boards, and each machine's choice of versions to
keep and to activate are the product's code. Downloads, disks and the outcome of commands are
modelled here, and are the truth with which tests compare what the product says.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from msgspec.structs import replace

from strew.agent.artifacts.versions import Versions
from strew.api.client.client import NodeClient
from strew.api.formats.values import (
    CheckReport,
    HistoryReport,
    HistoryRequest,
    NodeReport,
    NodeSnapshot,
    SwarmReport,
)
from strew.api.handlers.history import history_report
from strew.api.server.events import EventFeed
from strew.content.digest import ArtifactId
from strew.content.reference import Address, Name
from strew.discovery.announce.naming import next_version, withdrawal_of
from strew.discovery.announce.protocol import Announce, Holding
from strew.discovery.announce.records import DropNode, PutNode, PutPublication
from strew.discovery.announce.registry import record_after
from strew.errors import InputChangedError, NotFoundError
from strew.protocol.history import HISTORY, state_of
from strew.protocol.messages import PeerId
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication, is_withdrawn, stand_in_for
from strew.protocol.releases import Deployment, Release, active_versions, number_of
from strew.tracker.boards.observer import Observer
from strew.tracker.state.state import MemoryState
from strew.tracker.view.fleet import FleetView
from strew.tracker.view.followers import Followers

EPOCH_S = 1_800_000_000.0
TICK_S = 2.0
LEASE_S = 30.0
CHUNKS = 40
"""A slow machine gets one chunk with each tick, any other all of them."""


def now_s() -> float:
    """The unix time of the world."""
    return EPOCH_S + asyncio.get_running_loop().time()


@dataclass(eq=False)
class Machine:
    """A node with the layout `releases`. One that `is_broken` fails with every command."""

    number: int
    id: PeerId
    folder: Path
    keep: int | None
    is_canary: bool
    is_running: bool = True
    is_slow: bool = False
    is_broken: bool = False
    connects_s: float = 0.0
    """When it reaches the tracker again after a restart of that."""
    names: NameIndex = field(default_factory=NameIndex)
    chunks: dict[ArtifactId, int] = field(default_factory=dict)
    release: Release | None = None
    succeeded_s: dict[ArtifactId, float] = field(default_factory=dict)
    """When the command of each version first succeeded."""
    failed: set[ArtifactId] = field(default_factory=set)
    """The versions whose command has ever failed."""

    def __post_init__(self) -> None:
        self.start()

    def start(self) -> None:
        self.is_running, self.versions = True, Versions(self.folder, self.keep, None)

    def has(self, artifact: str) -> bool:
        return self.chunks.get(ArtifactId(artifact)) == CHUNKS

    def is_failing(self, artifact: str) -> bool:
        release = self.release
        return release is not None and (release.artifact, release.state) == (artifact, "failed")

    async def work(self, bad: set[ArtifactId], on_delete: Callable[[ArtifactId], None]) -> None:
        """Download, activate and delete, as the known names say."""
        await self.versions.update(self.names)
        wanted = {record.artifact for record in self.names.present()} - self.versions.surplus()
        for artifact in sorted(wanted):
            step = 1 if self.is_slow else CHUNKS
            self.chunks[artifact] = min(CHUNKS, self.chunks.get(artifact, 0) + step)
        wave = "canary" if self.is_canary else ""
        record = active_versions(self.names.records(), wave, number_of(self.id)).get("app")
        if record is not None and self.has(record.artifact):
            self._activate(record, fails=self.is_broken or record.artifact in bad)
        for artifact in sorted(self.chunks.keys() - wanted):
            if self.release is None or self.release.artifact != artifact:
                on_delete(artifact)
                del self.chunks[artifact]
        await self.versions.remember(self.names, self.chunks)

    def _activate(self, record: Publication, *, fails: bool) -> None:
        artifact, before = record.artifact, self.release
        is_same = before is not None and before.artifact == artifact
        if before is None or not is_same:
            state = "running"
        elif before.state == "running":
            state = "failed" if fails else "done"
        else:
            is_again = before.state == "failed" and record.version > before.version
            state = "running" if is_again else before.state
        if state == "done":
            self.succeeded_s.setdefault(artifact, now_s())
            self.versions.succeeded("app", artifact)
        elif state == "failed":
            self.failed.add(artifact)
        self.release = Release(
            name="app", tag="", artifact=artifact, version=record.version, state=state
        )

    def announce(self) -> Announce:
        deployment = Deployment(
            layout="releases",
            labels=("wave=canary",) if self.is_canary else (),
            releases=(self.release,) if self.release is not None else (),
            deleted=self.versions.deleted(),
        )
        holdings = tuple(map(self._holding, self.chunks))
        return Announce(
            node=self.id, port=7301, follows=("app:*",), holdings=holdings, deployment=deployment
        )

    def _holding(self, artifact: ArtifactId) -> Holding:
        state = "seeding" if self.has(artifact) else "fetching"
        if self.release is not None and self.release.artifact == artifact:
            state = {"running": "fetching", "failed": "failed"}.get(self.release.state, state)
        have = self.chunks[artifact]
        return Holding(artifact=artifact, have_chunks=have, chunk_count=CHUNKS, state=state)


class World(NodeClient):
    """The machines and their tracker, which commands use as their client. The commands of `bad`
    versions fail everywhere."""

    def __init__(self, folder: Path, machines: list[Machine]) -> None:
        self._address = Address("127.0.0.1", 7300)
        self._folder = folder
        self.machines = machines
        self.bad: set[ArtifactId] = set()
        self.on_publish: Callable[[Publication], None] = lambda _: None
        self.on_delete: Callable[[Machine, ArtifactId], None] = lambda *_: None
        self.state = MemoryState()
        self._start_tracker()

    def _start_tracker(self) -> None:
        self.started_s = now_s()
        followers = Followers(self._folder, now_s, steady=now_s)
        self.fleet = FleetView(now_s, followers, state=self.state)
        self.observer = Observer(self.fleet, EventFeed(), now_s)

    async def restart_tracker(self) -> None:
        """It keeps its names and its followers, and loses leases and boards."""
        await self.fleet.followers.keep(last=True)
        self.state.apply([DropNode(record.peer.id) for record in self.state.nodes()])
        self._start_tracker()

    def drop(self, machine: Machine) -> None:
        """End the lease of a machine."""
        if self.state.node(machine.id) is not None:
            self.state.apply([DropNode(machine.id)])
            self.observer.on_leave(machine.id)

    async def tick(self) -> None:
        """Each machine learns the names, does its work and announces."""
        for machine in self.machines:
            known = self.state.node(machine.id)
            if known is not None and known.lease_until_s <= now_s():
                self.drop(machine)
            if not machine.is_running:
                continue
            for record in self.state.names.records():  # also by gossip, without the tracker
                machine.names.put(record)
            await machine.work(self.bad, lambda gone, at=machine: self.on_delete(at, gone))
            if machine.connects_s <= now_s():
                self._take(machine)

    def _take(self, machine: Machine) -> None:
        host, known = f"10.0.0.{machine.number}", self.state.node(machine.id)
        record = record_after(
            machine.announce(), host, known, frozenset(), now_s(), lease_s=LEASE_S, has_news=False
        )
        self.state.apply([PutNode(record)])
        self.observer.on_announce(record)

    def named(self, tag: str) -> ArtifactId | None:
        """What `app:TAG` names."""
        record = self.state.names.get(f"app:{tag}")
        return None if record is None or is_withdrawn(record) else record.artifact

    # --- what commands ask -----------------------------------------------------------------------

    async def names(self) -> list[Publication]:
        return self.fleet.names()

    async def resolve(self, name: Name) -> Publication:
        return self.fleet.resolve(str(name))

    async def nodes(self, *, deployments: bool = False) -> list[NodeReport]:
        return list(self.fleet.nodes())

    async def away(self, *, returning: bool = False) -> list[NodeReport]:
        return self.fleet.away(returning=returning)

    async def swarm(self, artifact: ArtifactId) -> SwarmReport:
        return await self.observer.swarm(artifact)

    async def publish(
        self, name: Name, artifact: ArtifactId, upload_s: float = 0.0, replaces: int | None = None
    ) -> Publication:
        if replaces not in (None, state_of(self.state.names.of_name(name.name))):
            raise InputChangedError(f"{name.name} has changed meanwhile")
        record = Publication(
            reference=str(name),
            artifact=artifact,
            version=next_version(self.state.last_version(), now_s()),
            size_bytes=CHUNKS,
            chunk_count=CHUNKS,
            published_s=now_s(),
            name=f"app-{artifact[7:11]}.tar",  # no version replaces another by its file name
        )
        self.on_publish(record)
        self.state.apply([PutPublication(record)])
        self.observer.on_publication(artifact)
        return record

    async def draft(self, name: Name, artifact: ArtifactId) -> Any:
        """The tracker stores every version."""

    async def withdraw(self, name: Name, *, draft: bool = False) -> Publication:
        record = withdrawal_of(self.fleet.resolve(str(name)), self.state.last_version(), now_s())
        self.state.apply([PutPublication(record)])
        return record

    async def history(self, name: str, *, held: bool = False) -> HistoryReport:
        report = history_report(name, self.state.names, self.fleet.nodes(), ())
        return replace(report, returning_s=self.fleet.followers.returning_s([f"{name}:current"]))

    async def save_history(self, name: str, request: HistoryRequest) -> Publication:
        unsaved = stand_in_for(f"{name}:{HISTORY}")
        record = withdrawal_of(unsaved, self.state.last_version(), now_s(), request.text)
        self.state.apply([PutPublication(record)])
        return record

    async def check(self, *_: Any) -> CheckReport:
        return CheckReport(free_bytes=0)

    async def node(self) -> NodeSnapshot:
        return NodeSnapshot(id="0" * 32)

    async def artifact(self, artifact: ArtifactId) -> Any:
        return SimpleNamespace(artifact=artifact, held=True, size_bytes=0)

    async def verify(self, *_: Any) -> Any:
        return SimpleNamespace(state="intact")

    async def manifest(self, *_: Any) -> bytes:
        return b""

    async def put_manifest(self, *_: Any) -> None:
        """The tracker knows all that it needs from the names."""

    async def set_priority(self, artifact: ArtifactId, name: object, request: object) -> None:
        """All transfers have the same."""

    async def events(self, **_: Any) -> Any:
        raise NotFoundError("no events")
        yield
