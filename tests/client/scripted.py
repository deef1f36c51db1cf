"""A tracker whose machines follow a script, on a virtual clock: minutes of waiting take no time."""

import asyncio
import math
import selectors
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest import mock

from strew.api.client.client import NodeClient
from strew.api.client.connection import NoAnswerError
from strew.api.formats.values import (
    ArtifactReport,
    CheckReport,
    Departures,
    HistoryReport,
    HistoryRequest,
    NodeReport,
    NodeSnapshot,
    SwarmNode,
    SwarmReport,
    SwarmSummary,
)
from strew.api.handlers.history import history_report
from strew.content.digest import ArtifactId
from strew.content.reference import Address, Name
from strew.discovery.announce.naming import withdrawal_of
from strew.discovery.announce.protocol import MachineFacts
from strew.errors import NotFoundError
from strew.protocol.envelope import TAGS_FORMAT, reference_for
from strew.protocol.history import SavedHistory
from strew.protocol.messages import PeerId
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication
from strew.protocol.records import Unknown
from strew.protocol.releases import Deployment, Release, active_versions, number_of
from strew.protocol.tags import SavedTags
from tests.content.makers import single
from tests.support.processes import Done, call

OLD, NEW, OTHER = (ArtifactId("blake3:" + digit * 64) for digit in "123")
NEVER = math.inf
CHUNKS = 10
SIZE_BYTES = 1000


@dataclass
class Machine:
    """Times count from the start of the first command. `stuck` has the fields of its SwarmNode
    until it is done."""

    number: int
    done_s: float = 0.0
    activates_s: float = 0.0
    vanishes_s: float = NEVER
    goes: str = ""
    """Its field of the Departures once it has vanished."""
    silent: tuple[float, float] = (0.0, 0.0)
    returns_s: float = 0.0
    """When it reaches a tracker that has just restarted."""
    layout: str = "flat"
    wave: str = ""
    command_error: str = ""
    stuck: dict[str, Any] = field(default_factory=dict)

    @property
    def id(self) -> PeerId:
        return PeerId(f"{self.number:032x}")

    def report(self, now_s: float = NEVER, **fields: Any) -> NodeReport:
        return NodeReport(
            id=self.id,
            host=f"10.0.0.{self.number}",
            port=7301,
            zone="",
            **dict.fromkeys(("holdings", "complete", "up_s", "heard_s", "lease_s"), 0),
            fetching=int(now_s < self.done_s and self.stuck.get("state", "fetching") == "fetching"),
            follows=("app:*",),
            is_silent=self.silent[0] <= now_s < self.silent[1],
            machine=MachineFacts(name=f"n{self.number}"),
            **fields,
        )

    def in_swarm(self, now_s: float) -> SwarmNode:
        values: dict[str, Any] = {
            "id": self.id,
            "host": f"10.0.0.{self.number}",
            "port": 7301,
            "zone": "",
            "name": f"n{self.number}",
            "follows": True,
            "origin": False,
            "heard_s": 0.0,
            **dict.fromkeys(("received_bytes", "received_origin_bytes", "duplicate_bytes"), 0),
            **dict.fromkeys(("sent_bytes", "received_bytes_per_s", "sent_bytes_per_s"), 0),
        }
        if now_s >= self.done_s:
            return SwarmNode(**values, state="seeding", have_chunks=CHUNKS, done_s=self.done_s)
        return SwarmNode(**values | {"state": "fetching", "have_chunks": 4} | self.stuck)


class SkippingSelector(selectors.DefaultSelector):
    now_s = 0.0

    def select(self, timeout: float | None = None) -> Any:
        assert timeout is not None, "the command waits for something that never happens"
        self.now_s += timeout
        return super().select(0)


class VirtualLoop(asyncio.SelectorEventLoop):
    def __init__(self, selector: SkippingSelector) -> None:
        super().__init__(selector)
        self._clock = selector

    def time(self) -> float:
        return self._clock.now_s


class Tracker(NodeClient):
    """Knows `app:1` (OLD), which is active, and `app:2` (NEW). It does not answer during `outage`.
    `changes` are applied at their times."""

    def __init__(self, *machines: Machine, away: tuple[Machine, ...] = ()) -> None:
        self._address = Address("127.0.0.1", 7300)
        self._clock = SkippingSelector()
        self._away = away
        self._version = 0
        self.machines = machines
        self.records: dict[str, Publication] = {}
        self.outage = (NEVER, NEVER)
        self.changes: list[tuple[float, Callable[[], object]]] = []
        self.requests = 0
        self._histories: dict[str, Publication] = {}
        for reference, artifact in (("app:1", OLD), ("app:current", OLD), ("app:2", NEW)):
            self.give(reference, artifact)
        self._before = dict(self.records)

    @property
    def now_s(self) -> float:
        return self._clock.now_s

    def skip_to(self, time_s: float) -> None:
        """Let time pass between two commands."""
        self._clock.now_s = time_s

    def run(self, *words: str) -> Done:
        """Run push, activate or rollback against this tracker. Time goes on from run to run."""
        now_s, self._clock = self.now_s, SkippingSelector()  # a loop closes its selector
        self._clock.now_s = now_s

        @asynccontextmanager
        async def connected(*_: object, **__: object) -> AsyncIterator[NodeClient]:
            yield self

        folder = "push" if words[0] == "push" else "release"
        with (
            mock.patch(f"strew.client.{folder}.{words[0]}.connected_to_signer", connected),
            mock.patch("asyncio.events.new_event_loop", lambda: VirtualLoop(self._clock)),
        ):
            return call(*words, env={}, cwd=Path("/"))

    def give(self, reference: str, artifact: ArtifactId) -> Publication:
        """Publish a name."""
        self._version += 1
        self.records[reference] = Publication(
            reference=reference,
            artifact=artifact,
            version=self._version,
            size_bytes=SIZE_BYTES,
            chunk_count=CHUNKS,
            published_s=time.time(),
            name="app.bin",
        )
        return self.records[reference]

    def _living(self) -> list[Machine]:
        self.requests += 1
        if self.outage[0] <= self.now_s < self.outage[1]:
            raise NoAnswerError(f"tracker {self.address} cannot be reached")
        while self.changes and self.changes[0][0] <= self.now_s:
            self.changes.pop(0)[1]()
        return [one for one in self.machines if one.returns_s <= self.now_s < one.vanishes_s]

    def _deployment(self, machine: Machine) -> Deployment:
        has_heard = self.now_s >= max(machine.activates_s, machine.done_s)
        records = (self.records if has_heard else self._before).values()
        active = active_versions(records, machine.wave, number_of(machine.id))["app"]
        error = machine.command_error if active.artifact != OLD else ""
        release = Release(
            name="app",
            tag="",
            artifact=active.artifact,
            version=active.version,
            state="failed" if error else "done",
            line=error,
        )
        labels = (f"wave={machine.wave}",) if machine.wave else ()
        return Deployment(layout=machine.layout, labels=labels, releases=(release,))

    async def nodes(self, *, deployments: bool = False) -> list[NodeReport]:
        living = self._living()
        return [one.report(self.now_s, deployment=self._deployment(one)) for one in living]

    async def set_priority(self, artifact: ArtifactId, name: object, request: object) -> None:
        pass

    async def away(self, *, returning: bool = False) -> list[NodeReport]:
        return [machine.report(away_s=90.0) for machine in self._away]

    async def departures(self) -> Departures:
        gone = [one for one in self.machines if one.vanishes_s <= self.now_s]
        return Departures(
            *(tuple(one.id for one in gone if one.goes == way) for way in ("stopped", "retired")),
            {one.id: self.now_s - one.silent[0] for one in self.machines if one.goes == "dead_s"},
        )

    async def swarm(self, artifact: ArtifactId) -> SwarmReport:
        nodes = tuple(machine.in_swarm(self.now_s) for machine in self._living())
        done = sum(node.state == "seeding" for node in nodes)
        summary = SwarmSummary(
            artifact=artifact,
            chunk_count=CHUNKS,
            size_bytes=SIZE_BYTES,
            total=len(nodes),
            following=len(nodes),
            done=done,
            following_done=done,
            **dict.fromkeys(("failed", "paused", "fetching", "waiting", "following_failed"), 0),
            **dict.fromkeys(("received_bytes", "duplicate_bytes", "origin_sent_bytes"), 0),
            have_chunks=sum(node.have_chunks for node in nodes),
        )
        named = (name for name, record in self.records.items() if record.artifact == artifact)
        return SwarmReport(
            summary=summary,
            references=tuple(named),
            published_s=time.time(),
            nodes=nodes,
            returning_s=max([0.0, *(one.returns_s - self.now_s for one in self.machines)]),
        )

    async def board(self, artifact: ArtifactId) -> Any:
        raise NotFoundError("no board")

    async def events(self, **_: Any) -> Any:
        raise NotFoundError("no events")
        yield

    async def node(self, only: ArtifactId | None = None) -> NodeSnapshot:
        return NodeSnapshot(id="0" * 32)

    async def check(self, *_: Any) -> CheckReport:
        return CheckReport(may_activate=True)

    async def artifact(self, artifact: ArtifactId) -> Any:
        return mock.Mock(ArtifactReport, artifact=artifact)

    async def verify(self, *_: Any) -> Any:
        return mock.Mock(state="intact")

    async def manifest(self, *_: Any) -> bytes:
        return single(name="app").raw

    async def put_manifest(self, *_: Any) -> None:
        pass

    async def names(self) -> list[Publication]:
        return list(self.records.values())

    async def history(self, name: str, **_: bool) -> HistoryReport:
        names = NameIndex()
        names.load((*self.records.values(), *self._histories.values()))
        return history_report(name, names, (), ())

    async def save_history(self, name: str, request: HistoryRequest) -> Publication:
        kind = SavedTags if request.text.startswith(TAGS_FORMAT) else SavedHistory
        unsaved = Unknown(reference_for(kind, name), request.text)
        saved = withdrawal_of(unsaved, self._version, time.time())
        self._histories[saved.reference], self._version = saved, saved.version
        return saved

    async def resolve(self, name: Name) -> Publication:
        if str(name) not in self.records:
            raise NotFoundError(f"unknown name {name}")
        return self.records[str(name)]

    async def publish(self, name: Name, artifact: ArtifactId, *_: object) -> Publication:
        return self.give(str(name), artifact)

    async def draft(self, name: Name, artifact: ArtifactId) -> Any:
        self._living()

    async def withdraw(self, name: Name, *, draft: bool = False) -> Publication:
        return self.records.pop(str(name))
