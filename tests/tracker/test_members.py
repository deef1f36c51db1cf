"""A tracker counts the machines that it knows by gossip only, in all of its answers."""

import asyncio
import time
from collections.abc import AsyncIterator

import msgspec
import pytest

from strew.api.formats.values import SwarmSummary
from strew.content.reference import parse_name
from strew.discovery.announce.protocol import IDLE_INTERVAL_S, LEASE_INTERVALS
from strew.discovery.gossip.gossip import Evicted
from strew.discovery.gossip.protocol import MemberState
from strew.protocol.publication import Publication
from strew.telemetry.rows import COME_BACK_S
from strew.tracker import service
from strew.tracker.view.fleet import OVERDUE_S
from tests.agent.gossiping_fleet import until
from tests.discovery.announce.makers import announce, artifact_id, peer_id
from tests.tracker.members import Rumours, member
from tests.tracker.served import APP, Served, served, stream, whole

pytestmark = pytest.mark.virtual

FOLLOWS = ("app:*",)


class Roster:
    """A tracker with the origin 1 and the node 2; both it and 3 are members by gossip."""

    def __init__(self) -> None:
        self.ahead_s = 0.0

    def clock(self) -> float:
        return time.time() + self.ahead_s

    async def start(self, on: Served) -> None:
        self.tracker, self.client, self.rumours = on.tracker, on.client, Rumours(on.tracker)
        self.served = on
        self.rumours.bring(member(2), member(3))
        await on.client.put_manifest(APP.id, APP.raw)
        await on.client.announce(announce(1, whole(origin=True)))
        await on.client.announce(announce(2, follows=FOLLOWS))

    async def publish(self) -> None:
        await self.client.publish(parse_name("app:1"), APP.id)

    async def counted(self) -> tuple[int, int]:
        """Machines that have it, and all; the same in the list, the board and the report."""
        (transfer,) = await self.client.transfers()
        progress = (await self.client.board(transfer.artifact)).progress
        summary = (await self.client.swarm(transfer.artifact)).summary
        (counts,) = {(answer.done, answer.total) for answer in (transfer, progress, summary)}
        return counts

    async def followers(self) -> set[str]:
        return {node.id for node in await self.client.nodes() if node.follows}

    async def away(self) -> set[str]:
        return {node.id for node in await self.client.away()}

    async def loses_lease(self, number: int) -> None:
        await until(lambda: self.served.state.node(peer_id(number)) is None)


@pytest.fixture
async def fleet() -> AsyncIterator[Roster]:
    fleet = Roster()
    async with served(fleet.clock) as on:
        await fleet.start(on)
        yield fleet


async def test_a_member_that_left_before_its_first_announce_is_away(fleet: Roster) -> None:
    fleet.rumours.bring(member(4), member(4, state=MemberState.LEFT))
    assert await fleet.away() == {peer_id(4)}


async def test_a_member_that_left_is_away_though_its_last_announce_was_lost(fleet: Roster) -> None:
    fleet.rumours.bring(member(2, state=MemberState.LEFT))
    await fleet.loses_lease(2)
    assert await fleet.away() == {peer_id(2)}


async def test_a_dead_member_is_away_early_only_if_it_is_idle_and_has_lost_its_stream(
    fleet: Roster,
) -> None:
    async with stream(fleet.served) as kept:
        await fleet.client.announce(announce(4, follows=FOLLOWS, stream=kept))
        async with stream(fleet.served) as lost:
            await fleet.client.announce(announce(5, follows=FOLLOWS, stream=lost, wants=(APP.id,)))
            await fleet.client.announce(announce(6, whole(), follows=FOLLOWS, stream=lost))
        for number in (2, 4, 5, 6):
            fleet.rumours.bring(member(number), member(number, state=MemberState.DEAD))
        await fleet.loses_lease(6)
        assert await fleet.away() == {peer_id(6)}


async def test_a_member_that_never_announces_is_counted(fleet: Roster) -> None:
    await fleet.publish()
    assert await fleet.followers() == {peer_id(2), peer_id(3)}
    assert await fleet.counted() == (0, 2)
    fleet.rumours.bring_holding(3, APP.id, 1, 1)
    assert await fleet.counted() == (1, 2)


async def test_a_member_that_dies_while_nobody_watches_is_missing(fleet: Roster) -> None:
    await fleet.publish()
    observer = fleet.tracker.observer
    async with asyncio.timeout(90.0):
        while not observer.machine(peer_id(3)).swarms:
            await observer.update()
            await asyncio.sleep(0)
    fleet.rumours.bring(member(3, state=MemberState.DEAD))
    fleet.ahead_s += 1.0
    await observer.update()
    fleet.ahead_s += COME_BACK_S
    assert observer.nodes_missing() == 1
    assert (await fleet.client.swarm(APP.id)).summary.missing == 1


async def test_the_progress_of_a_member_is_sent_as_an_event(fleet: Roster) -> None:
    await fleet.publish()
    events = fleet.client.events(kinds=("swarm",), artifact=APP.id)
    await anext(events)
    fleet.rumours.bring_holding(3, APP.id, 1, 1)
    async with asyncio.timeout(90.0):
        while not msgspec.json.decode((await anext(events)).data, type=SwarmSummary).done:
            pass
    await events.aclose()


async def test_an_announce_says_more_than_gossip(fleet: Roster) -> None:
    await fleet.publish()
    fleet.rumours.bring_holding(3, APP.id, 1, 1)
    assert await fleet.counted() == (1, 2)
    await fleet.client.announce(announce(3, follows=FOLLOWS, wants=(APP.id,)))
    fleet.ahead_s += OVERDUE_S + 1.0
    (node,) = [node for node in (await fleet.client.swarm(APP.id)).nodes if node.id == peer_id(3)]
    assert (node.state, node.heard_s > OVERDUE_S) == ("waiting", True)


async def test_a_node_that_lost_its_way_to_the_tracker_counts_by_gossip(fleet: Roster) -> None:
    fleet.ahead_s += 1.0
    await fleet.publish()
    fleet.rumours.bring_holding(2, APP.id, 1, 1)
    assert await fleet.counted() == (0, 2), "its announce may still come"
    fleet.ahead_s += OVERDUE_S + 1.0
    assert await fleet.counted() == (1, 2)
    fleet.ahead_s += LEASE_INTERVALS * IDLE_INTERVAL_S
    await until(lambda: fleet.tracker.state.node(peer_id(2)) is None)
    assert await fleet.counted() == (1, 2)
    assert await fleet.followers() == {peer_id(2), peer_id(3)}


async def test_a_node_that_left_does_not_come_back_by_gossip_that_lags(fleet: Roster) -> None:
    await fleet.client.announce(announce(2, leaving=True))
    await fleet.publish()
    assert (await fleet.followers(), await fleet.counted()) == ({peer_id(3)}, (0, 1))
    fleet.rumours.bring(member(2, incarnation=2000))  # its process has started again
    assert (await fleet.followers(), await fleet.counted()) == ({peer_id(2), peer_id(3)}, (0, 2))


async def test_an_evicted_node_does_not_come_back_by_gossip_that_lags(fleet: Roster) -> None:
    fleet.rumours.gossip.handle(Evicted(peer_id(2), 5000), 0.0)
    fleet.tracker.left_elsewhere(peer_id(2))
    fleet.ahead_s += service.DEPARTED_ELSEWHERE_S
    fleet.rumours.bring(member(2, incarnation=1001))
    await fleet.publish()
    assert (await fleet.followers(), await fleet.counted()) == ({peer_id(3)}, (0, 1))


@pytest.mark.parametrize("is_catalogued", [True, False])
async def test_a_name_that_was_published_at_a_node_is_counted(
    fleet: Roster, is_catalogued: bool
) -> None:
    artifact = APP.id if is_catalogued else artifact_id("other")
    if is_catalogued:
        assert (await fleet.client.swarm(artifact)).summary.total == 0
    fleet.rumours.publish(
        Publication(
            reference="app:1",
            artifact=artifact,
            version=1,
            size_bytes=APP.size_bytes,
            chunk_count=1,
            published_s=fleet.clock(),
            name=APP.name,
        )
    )
    assert await fleet.counted() == (0, 2)
    assert (await fleet.client.swarm(artifact)).references == ("app:1",)


async def test_a_machine_that_has_just_stopped_is_away(fleet: Roster) -> None:
    fleet.tracker.followers.set_members(fleet.tracker.fleet.members())
    await fleet.client.announce(announce(2, leaving=True))
    fleet.rumours.bring(member(3, state=MemberState.LEFT))
    assert await fleet.followers() == set()
    assert {node.id for node in await fleet.client.away()} == {peer_id(2), peer_id(3)}


@pytest.mark.parametrize("leaves_first", [True, False])
async def test_a_machine_that_is_back_with_a_new_id_counts_once(
    fleet: Roster, leaves_first: bool
) -> None:
    await fleet.publish()
    assert await fleet.counted() == (0, 2)
    new_id = msgspec.structs.replace(announce(2, whole(), follows=FOLLOWS), node=peer_id(4))
    announces = [announce(2, leaving=True), new_id]
    for message in announces if leaves_first else reversed(announces):
        await fleet.client.announce(message)
    fleet.ahead_s += COME_BACK_S + 1.0
    assert await fleet.counted() == (1, 2)
    assert fleet.tracker.observer.nodes_missing() == 0


async def test_of_two_machines_behind_one_address_the_one_that_left_is_missing(
    fleet: Roster,
) -> None:
    await fleet.publish()
    other = msgspec.structs.replace(announce(2, whole(), follows=FOLLOWS), node=peer_id(4))
    for message in (other, announce(2, follows=FOLLOWS), announce(2, leaving=True)):
        await fleet.client.announce(message)
    fleet.ahead_s += COME_BACK_S + 1.0
    assert await fleet.counted() == (1, 3)
    assert fleet.tracker.observer.nodes_missing() == 1
