"""The fleet as a node knows it by gossip."""

from typing import Any

import msgspec
import pytest

from strew.agent.fleet.publishing import GossipPublisher
from strew.api.formats.values import SwarmNode, SwarmReport
from strew.api.server.events import EventFeed
from strew.content.bitfield import Bitfield
from strew.content.digest import artifact_id_of
from strew.discovery.announce.naming import withdrawal_of
from strew.discovery.gossip.holdings import HoldingsUpdated
from strew.discovery.gossip.protocol import Held, MemberState
from strew.errors import NotFoundError
from strew.protocol.messages import swarm_key_of
from strew.protocol.publication import Publication, is_withdrawn
from strew.telemetry.board import LOOKS_APART_S
from strew.telemetry.bound import LATE_S
from strew.telemetry.protocol import SwarmTelemetry, Telemetry
from strew.telemetry.rows import COME_BACK_S
from strew.tracker.boards.observer import Observer
from strew.tracker.view.fleet import FleetByGossip
from strew.tracker.view.followers import Followers
from tests.discovery.announce.makers import peer_id
from tests.tracker.members import ME, Rumours, member

CHUNKS = 10
PUBLISHED_S = 1_000.0
FIRST = Publication(
    reference="app:1",
    artifact=artifact_id_of(b"app"),
    version=1,
    size_bytes=1_000,
    chunk_count=CHUNKS,
    published_s=PUBLISHED_S,
    name="app",
)
NEWER = msgspec.structs.replace(
    FIRST, reference="app:2", artifact=artifact_id_of(b"newer"), version=2
)


class Node:
    """A node that knows app:1, and one member that has begun to download it."""

    def __init__(self) -> None:
        self.now = PUBLISHED_S
        self.rumours = Rumours()
        followers = Followers(None, self.clock, comes_back_s=0.0)
        self.view = FleetByGossip(self.clock, followers, gossip=self.rumours.view)
        self.observer = Observer(self.view, EventFeed(), self.clock, only_watched=True)
        self.rumours.publish(FIRST)
        self.rumours.bring(member(1))
        self.hear(0)

    def clock(self) -> float:
        return self.now

    def hear(self, have_chunks: int) -> None:
        self.rumours.bring_holding(1, FIRST.artifact, have_chunks, CHUNKS)

    async def report(self, after_s: float) -> SwarmReport:
        """The swarm of app:1, so long after its publication."""
        self.now = PUBLISHED_S + after_s
        return await self.observer.swarm(FIRST.artifact)

    async def look(self, after_s: float) -> SwarmNode:
        (found,) = (await self.report(after_s)).nodes
        return found


async def test_a_member_is_done_at_the_time_of_the_request_that_finds_it_so() -> None:
    node, end_s = Node(), int(2 * LATE_S)
    for after_s in range(1, end_s):
        found = await node.look(after_s)
        assert (found.state, found.done_s) == ("fetching", None)
    node.hear(CHUNKS)
    found = await node.look(end_s)
    assert (found.state, found.done_s) == ("seeding", end_s)
    assert (await node.look(500.0)).done_s == end_s
    assert (await node.observer.board_view(FIRST.artifact)).times_s == [end_s]


async def test_a_member_that_is_done_soon_after_the_publication_has_its_time() -> None:
    node = Node()
    node.hear(CHUNKS)
    assert (await node.look(LOOKS_APART_S)).done_s == LOOKS_APART_S


@pytest.mark.parametrize("looks_s", [[], [1.0]])
async def test_a_member_that_was_done_between_distant_requests_has_none(
    looks_s: list[float],
) -> None:
    node = Node()
    for after_s in looks_s:
        await node.look(after_s)
    node.hear(CHUNKS)
    found = await node.look(500.0)
    assert (found.state, found.done_s) == ("seeding", None)


@pytest.mark.parametrize("chunk_count", [CHUNKS, 0], ids=["damaged", "deleted"])
async def test_a_member_that_got_chunks_again_has_the_later_time(chunk_count: int) -> None:
    node = Node()
    node.hear(CHUNKS)
    await node.look(1.0)
    node.rumours.bring_holding(1, FIRST.artifact, 0, chunk_count)
    found = await node.look(2.0)
    assert (found.state, found.done_s) == ("fetching" if chunk_count else "waiting", None)
    node.hear(CHUNKS)
    assert (await node.look(3.0)).done_s == 3.0


async def test_a_machine_that_installed_a_newer_version_instead_is_not_missed() -> None:
    node = Node()
    node.rumours.publish(NEWER)
    node.rumours.bring_holding(1, FIRST.artifact, 0, 0)
    node.rumours.bring_holding(1, NEWER.artifact, 1, CHUNKS)
    assert (await node.look(1.0)).state == "waiting"
    node.rumours.bring_holding(1, NEWER.artifact, CHUNKS, CHUNKS)
    report = await node.report(2.0)
    assert (report.nodes, report.newer) == ((), ("app:2",))
    assert (await node.report(3.0 + COME_BACK_S)).summary.missing == 0


async def test_report_events_and_list_all_count_a_member_that_died() -> None:
    node = Node()
    await node.look(1.0)
    node.rumours.bring(member(1, state=MemberState.DEAD))
    await node.observer.listed()
    node.now += COME_BACK_S
    (transfer,) = await node.observer.listed()
    summary = await node.observer.summary(FIRST.artifact)
    assert (transfer.total, transfer.missing) == (summary.total, summary.missing) == (1, 1)


async def test_an_artifact_without_a_name_is_reported_by_its_holders() -> None:
    node, changed = Node(), list[str]()
    node.observer = Observer(
        node.view, EventFeed(), node.clock, only_watched=True, on_change=changed.append
    )
    with pytest.raises(NotFoundError):
        await node.observer.swarm(NEWER.artifact)
    node.rumours.bring_holding(1, NEWER.artifact, 4, CHUNKS)
    report = await node.observer.swarm(NEWER.artifact)
    assert (report.published_s, report.summary.total, report.summary.have_chunks) == (None, 1, 4)
    assert not changed, "else each `swarm` event would cause the next"


async def test_no_member_is_expected_to_download_a_withdrawn_name() -> None:
    node = Node()
    node.rumours.bring(member(2))
    assert (await node.report(1.0)).summary.following == 2
    node.rumours.publish(withdrawal_of(FIRST, FIRST.version, PUBLISHED_S))
    report = await node.report(2.0)
    assert (report.references, report.summary.following) == ((), 0)


async def test_a_withdrawn_name_can_be_drafted_for_another_signature() -> None:
    node = Node()
    unused: Any = None
    publisher = GossipPublisher(
        node.rumours.driver, node.view, unused, unused, {}, {}, None, unused
    )
    draft = await publisher.withdraw("app:1", draft=True)
    node.rumours.publish(draft)
    with pytest.raises(NotFoundError):
        node.view.resolve("app:1")
    again = await publisher.withdraw("app:1", draft=True)
    assert is_withdrawn(again) and again.version > draft.version
    with pytest.raises(NotFoundError):
        await publisher.withdraw("app:1")


def test_one_member_is_found_by_its_id() -> None:
    view = Node().view
    for known in (ME, member(1)):
        found = view.node(known.id)
        assert found is not None and (found.id, found.port) == (known.id, known.port)
    assert view.node(peer_id(7)) is None


async def test_the_list_of_transfers_has_what_an_origin_has_sent_by_now() -> None:
    node, sent_bytes = Node(), 100
    whole = Held(ME.id, swarm_key_of(FIRST.artifact), CHUNKS, CHUNKS, b"a", 1, "seeding")
    node.rumours.gossip.handle(HoldingsUpdated((whole,)), 0.0)

    def telemetry(artifact: str) -> list[Telemetry]:
        have = Bitfield.full(CHUNKS).to_wire()
        swarm = SwarmTelemetry(
            artifact=artifact, have=have, chunk_count=CHUNKS, origin=True, sent_bytes=sent_bytes
        )
        return [Telemetry(node=ME.id, at_s=node.now, swarms=(swarm,))]

    node.observer = Observer(
        node.view, EventFeed(), node.clock, only_watched=True, local_telemetry=telemetry
    )
    await node.report(1.0)
    sent_bytes = FIRST.size_bytes
    (transfer,) = await node.observer.listed()
    assert transfer.origin_sent_ratio == 1.0
