"""A tracker's view of the fleet and the view by gossip say the same of the same machines.

Each machine is a `Node`. A view gets what that node announces, or what it tells its members."""

import random
from collections.abc import AsyncIterator

import msgspec
import pytest

from strew.api.formats.values import SwarmNode
from strew.api.server.events import EventFeed
from strew.content.bitfield import Bitfield
from strew.content.chunker import params_for
from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.content.reference import Name
from strew.discovery.announce.announcer import AnnounceAnswered, SendAnnounce
from strew.discovery.announce.protocol import Announce, Handout
from strew.discovery.gossip.protocol import MemberState
from strew.node import Node
from strew.protocol.messages import Action, Closed, Event, Opened, StateChanged, Tick
from strew.protocol.publication import Publication
from strew.telemetry.rows import COME_BACK_S
from strew.tracker.boards.observer import Observer
from strew.tracker.view.fleet import FleetByGossip, FleetView
from strew.tracker.view.followers import Followers
from tests.discovery.announce.makers import peer_id
from tests.tracker.members import ME, Rumours, member
from tests.tracker.served import Served, manifest, served

EMPTY = Manifest.build(
    name="app.bin",
    is_tree=False,
    mode=0o644,
    entries=[Entry(path="app.bin", kind="file", mode=0o644, size_bytes=0)],
    params=params_for(0),
    lengths=[],
    digests=b"",
)

NAME = Name("app", "1")


class Clock:
    def __init__(self) -> None:
        self.now = 1_800_000_000.0

    def __call__(self) -> float:
        return self.now


class Machine:
    """A node without a process. `announce` is the last one that it has sent."""

    announce: Announce

    def __init__(self, number: int, follows: tuple[str, ...] = ("app:*",)) -> None:
        self.id, self.member = peer_id(number), member(number, follows=follows)
        self._now = 0.0
        self.node = Node(
            *(self.id, random.Random(number), self._now),
            port=self.member.port,
            follows=follows,
            trackers=("tracker",),
            seeds=((ME.host, ME.port),),
            reached_at=self.member.host,
            incarnation=self.member.incarnation,
        )
        self._answer(self.node.join_fleet(self._now))
        self.do(Tick())

    def do(self, event: Event) -> None:
        """Handle an event, and let enough time pass for all reports of it."""
        self._answer(self.node.handle(event, self._now))
        self._now += 60.0
        self._answer(self.node.handle(Tick(), self._now))

    def _answer(self, actions: list[Action]) -> None:
        for action in actions:
            if isinstance(action, SendAnnounce):
                self.announce = action.announce
                answer = AnnounceAnswered("tracker", Handout(lease_s=90.0, interval_s=30.0, seen=0))
                self._answer(self.node.handle(answer, self._now))


class View:
    """What both views have: an origin that has published `artifact`, and two followers."""

    fleet: FleetView
    observer: Observer

    def __init__(self, artifact: Manifest, clock: Clock) -> None:
        self.artifact, self.clock = artifact, clock
        self.origin, self.one, self.two = Machine(1, follows=()), Machine(2), Machine(3)

    async def hear(self, machine: Machine) -> None:
        raise NotImplementedError

    async def lose(self, machine: Machine) -> None:
        raise NotImplementedError

    async def publish(self) -> None:
        raise NotImplementedError

    async def start(self) -> None:
        await self.hear(self.one)
        await self.hear(self.two)
        await self.gets(self.origin, origin=True)
        await self.publish()

    async def does(self, machine: Machine, event: Event) -> None:
        machine.do(event)
        await self.hear(machine)

    async def gets(self, machine: Machine, *, origin: bool = False) -> None:
        artifact = self.artifact
        have = Bitfield.full(artifact.chunk_count)
        await self.does(machine, Opened(artifact.id, artifact.lengths, have, origin))

    async def rows(self) -> dict[str, SwarmNode]:
        return {node.id: node for node in (await self.observer.swarm(self.artifact.id)).nodes}

    async def states(self) -> tuple[str, str]:
        rows = await self.rows()
        return rows[self.one.id].state, rows[self.two.id].state

    def holdings(self, machine: Machine) -> tuple[int, int]:
        """How many artifacts a machine has, and how many of them are complete."""
        report = self.fleet.node(machine.id)
        assert report is not None
        return report.holdings, report.complete


class TrackerView(View):
    def __init__(self, artifact: Manifest, clock: Clock, on: Served) -> None:
        super().__init__(artifact, clock)
        self._client, self.fleet, self.observer = on.client, on.tracker.fleet, on.tracker.observer

    async def hear(self, machine: Machine) -> None:
        await self._client.announce(machine.announce)

    async def lose(self, machine: Machine) -> None:
        await self._client.announce(msgspec.structs.replace(machine.announce, leaving=True))

    async def publish(self) -> None:
        await self._client.put_manifest(self.artifact.id, self.artifact.raw)
        await self._client.publish(NAME, self.artifact.id)


class GossipView(View):
    def __init__(self, artifact: Manifest, clock: Clock) -> None:
        super().__init__(artifact, clock)
        self._rumours = Rumours()
        self.fleet = FleetByGossip(
            clock, Followers(None, clock, comes_back_s=0.0), gossip=self._rumours.view
        )
        self.observer = Observer(self.fleet, EventFeed(), clock, only_watched=True)

    async def hear(self, machine: Machine) -> None:
        assert machine.node.gossip is not None
        own = machine.node.gossip._holdings.by_node.get(machine.id, {})
        self._rumours.bring(machine.member, *own.values())

    async def lose(self, machine: Machine) -> None:
        self._rumours.bring(msgspec.structs.replace(machine.member, state=MemberState.DEAD))

    async def publish(self) -> None:
        record = Publication(
            reference=str(NAME),
            artifact=self.artifact.id,
            version=int(self.clock() * 1000),
            size_bytes=self.artifact.size_bytes,
            chunk_count=self.artifact.chunk_count,
            published_s=self.clock(),
            name=self.artifact.name,
        )
        self._rumours.publish(record, self.origin.member)


@pytest.fixture(params=[manifest("app.bin"), EMPTY], ids=["one chunk", "empty"])
def artifact(request: pytest.FixtureRequest) -> Manifest:
    return request.param


@pytest.fixture(params=["tracker", "gossip"])
async def view(request: pytest.FixtureRequest, artifact: Manifest) -> AsyncIterator[View]:
    clock = Clock()
    async with served(clock) as on:
        is_tracker = request.param == "tracker"
        view = TrackerView(artifact, clock, on) if is_tracker else GossipView(artifact, clock)
        await view.start()
        yield view


async def test_a_machine_that_has_an_artifact_is_done(view: View) -> None:
    assert await view.states() == ("waiting", "waiting")
    await view.gets(view.one)
    assert await view.states() == ("seeding", "waiting")
    assert (view.holdings(view.one), view.holdings(view.two)) == ((1, 1), (0, 0))
    assert view.fleet.artifact(view.artifact.id).held


async def test_a_machine_that_has_deleted_an_artifact_is_no_holder(view: View) -> None:
    await view.does(view.origin, Closed(view.artifact.id))
    assert view.holdings(view.origin) == (0, 0)
    assert not view.fleet.artifact(view.artifact.id).held


@pytest.mark.parametrize("state", ["failed", "paused", "fetching"])
async def test_the_state_of_a_download_without_a_swarm_is_shown(view: View, state: str) -> None:
    count = view.artifact.chunk_count
    await view.does(view.one, StateChanged(view.artifact.id, state, "no space", 0, count))
    assert await view.states() == (state, "waiting")


async def test_a_machine_that_is_lost_counts_as_done_only_if_it_was(view: View) -> None:
    await view.gets(view.one)
    assert await view.states() == ("seeding", "waiting")
    await view.lose(view.one)
    await view.lose(view.two)
    assert await view.states() == ("seeding", "waiting")
    view.clock.now += COME_BACK_S
    assert await view.states() == ("seeding", "failed")
    assert {node.id for node in view.fleet.away()} == {view.one.id, view.two.id}


async def test_a_dead_origin_is_listed_with_its_cause_while_its_chunks_are_missed(
    view: View,
) -> None:
    await view.rows()
    await view.lose(view.origin)
    await view.rows()
    board = view.observer._kept[view.artifact.id].board
    board.set_probe(view.origin.id, "refused")
    await view.observer._diagnose(board)
    origin = (await view.rows()).get(view.origin.id)
    if view.artifact.chunk_count:
        assert origin is not None and (origin.state, origin.cause) == ("failed", "ended")
    summary = await view.observer.summary(view.artifact.id)
    assert (summary.total, summary.failed, summary.missing) == (2, 0, 0)
    await view.gets(view.one)
    await view.rows()
    await view.observer._diagnose(board)
    assert view.origin.id not in await view.rows()
