"""Telemetry in, boards and their events out, over HTTP."""

import asyncio
import socket
import time
from collections.abc import AsyncIterator, Callable
from typing import Any

import msgspec
import pytest

from strew.api.client.connection import FeedEvent
from strew.api.server import loop_turns
from strew.content.bitfield import Bitfield
from strew.content.manifest import Manifest
from strew.content.reference import parse_name
from strew.discovery.announce.protocol import Holding
from strew.errors import NotFoundError, ProtocolError, UnavailableError
from strew.protocol.messages import PeerId
from strew.protocol.releases import Deleted, Deployment
from strew.telemetry.board import SILENT_MIN_S
from strew.telemetry.board_copy import BoardCopy
from strew.telemetry.protocol import (
    BanTelemetry,
    Downlink,
    LinkTelemetry,
    NodeEvent,
    SwarmTelemetry,
    Telemetry,
)
from strew.telemetry.rows import COME_BACK_S
from strew.telemetry.view import BoardChange, BoardView
from strew.tracker.boards import new_boards
from strew.tracker.boards import observer as observers
from strew.tracker.boards.telemetry_interval import NEXT_MIN_S, TELEMETRY_COST_S, TELEMETRY_SHARE
from tests.discovery.announce.makers import announce, peer_id
from tests.tracker.served import Served, manifest, served

PATIENCE_S = 90.0


class Clock:
    """The time, `ahead_s` later; or one that stands still."""

    def __init__(self) -> None:
        self.ahead_s = 0.0
        self._stopped_s: float | None = None

    def __call__(self) -> float:
        return self._stopped_s or time.time() + self.ahead_s

    def stop(self) -> None:
        self._stopped_s = self()


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
async def on(clock: Clock) -> AsyncIterator[Served]:
    async with served(clock) as on:
        yield on


async def published(on: Served, *nodes: int) -> Manifest:
    """An artifact with the name app:1, an origin (node 1), and nodes that follow it."""
    made = manifest("app.bin")
    await on.client.put_manifest(made.id, made.raw)
    await on.client.announce(announce(1, whole(made)))
    for number in nodes:
        await on.client.announce(announce(number, follows=("app:*",)))
    await on.client.publish(parse_name("app:1"), made.id)
    return made


def whole(made: Manifest) -> Holding:
    return Holding(artifact=made.id, have_chunks=1, chunk_count=1, state="seeding", origin=True)


def swarm(made: Manifest, **fields: Any) -> SwarmTelemetry:
    values = {"have": Bitfield(1).to_wire(), "chunk_count": 1} | fields
    return SwarmTelemetry(artifact=made.id, **values)


def telemetry(number: int, *swarms: SwarmTelemetry, **fields: Any) -> Telemetry:
    return Telemetry(node=peer_id(number), at_s=1.0, swarms=swarms, **fields)


async def until(true: Callable[[], Any], what: str) -> Any:
    async with asyncio.timeout(PATIENCE_S):
        while not (found := true()):
            await asyncio.sleep(0.01)
    return found


async def test_a_board_shows_the_followers_and_their_telemetry(on: Served) -> None:
    made = await published(on, 2, 3)
    have = Bitfield.full(1).to_wire()
    await on.client.telemetry(telemetry(2, swarm(made, have=have, sources="2", neighbours=4)))
    board = await on.client.board(made.id)
    assert board.references == ["app:1"] and board.columns == 1
    rows = {row.id: row for row in board.machines}
    assert set(rows) == {peer_id(1), peer_id(2), peer_id(3)}
    assert rows[peer_id(1)].is_origin and rows[peer_id(1)].cells == "O"
    assert (rows[peer_id(2)].state, rows[peer_id(2)].cells) == ("fetching", ";")
    assert (rows[peer_id(3)].state, rows[peer_id(3)].cells) == ("waiting", "(")
    assert board.progress.total == 2 and board.progress.rarest is not None
    assert board.progress.rarest.copies == 2


@pytest.mark.parametrize("state", ["fetching", "failed"])
@pytest.mark.parametrize("is_on_purpose", [True, False])
async def test_a_version_that_keep_has_deleted_is_not_missed(
    on: Served, state: str, is_on_purpose: bool
) -> None:
    """The board also lists a newer pointer, which the machine has never seen."""
    made, follows = await published(on, 2), ("app:*",)
    version = (await on.client.resolve(parse_name("app:1"))).version
    await on.client.publish(parse_name("app:current.canary"), made.id)
    holding = Holding(artifact=made.id, have_chunks=0, chunk_count=1, state=state)
    await on.client.announce(announce(2, holding, follows=follows))
    assert (await on.client.board(made.id)).progress.total == 1
    deleted = Deleted(name="app", up_to=version if is_on_purpose else version - 1)
    await on.client.announce(
        announce(2, follows=follows, deployment=Deployment(deleted=(deleted,)))
    )
    await on.tracker.observer.update()
    [transfer] = await on.tracker.observer.listed()
    assert (transfer.done, transfer.total) == (0, 0 if is_on_purpose else 1)


async def test_times_and_curves_count_from_the_beginning_of_the_upload(
    on: Served, clock: Clock
) -> None:
    """Also when the push activates what it has published."""
    clock.stop()
    made, begun_s = manifest("app.bin"), clock()
    await on.client.put_manifest(made.id, made.raw)
    await on.client.announce(announce(1, whole(made)))
    fetching = Holding(artifact=made.id, have_chunks=0, chunk_count=1, state="fetching")
    await on.client.announce(announce(2, fetching, follows=("app:*",)))
    await on.client.telemetry(telemetry(2, swarm(made, received_bytes_per_s=500)))
    await on.client.board(made.id)
    await on.tracker.observer.update()
    await on.client.publish(parse_name("app:1"), made.id, 10.0)
    board = await on.client.board(made.id)
    assert board.published_unix_s == pytest.approx(begun_s - 10.0)
    assert (board.rates.at_s[0], board.rates.fleet[0]) == (10.0, 500)
    await on.client.publish(parse_name("app:current"), made.id)
    board = await on.client.board(made.id)
    assert board.published_unix_s == pytest.approx(begun_s - 10.0)
    assert (board.rates.at_s[0], board.rates.fleet[0]) == (10.0, 500)


async def test_events_go_on_where_the_board_ended(on: Served) -> None:
    made = await published(on, 2)
    board = await on.client.board(made.id)
    stream = on.client.events(kinds=("board",), artifact=made.id, last_event_id=str(board.event_id))
    assert b'"resumed":true' in (await anext(stream)).data
    await on.client.telemetry(telemetry(2, swarm(made, have=Bitfield.full(1).to_wire())))
    row = next(n for n, machine in enumerate(board.machines) if machine.id == peer_id(2))
    cells: list[tuple[int, int, str]] = []
    fields: dict[str, Any] = {}
    async with asyncio.timeout(PATIENCE_S):
        while not cells:
            change = change_in(await anext(stream))
            cells += change.cells
            for number, changed in change.machines:
                assert number == row
                fields |= changed
    assert cells == [(row, 0, "E")]
    assert fields["state"] == "fetching" and fields["have_chunks"] == 1
    await stream.aclose()


def change_in(event: FeedEvent) -> BoardChange:
    assert event.kind == "board"
    return msgspec.json.decode(event.data, type=BoardChange)


async def test_a_stream_is_not_resumed_after_changes_without_a_subscriber(on: Served) -> None:
    """Another client took the whole board meanwhile: the changes until then are in no event."""
    made = await published(on, 2)
    first = await on.client.board(made.id)
    await on.client.telemetry(telemetry(2, swarm(made, have=Bitfield.full(1).to_wire())))
    await on.client.board(made.id)
    stream = on.client.events(kinds=("board",), artifact=made.id, last_event_id=str(first.event_id))
    assert b'"resumed":false' in (await anext(stream)).data
    await stream.aclose()


async def test_a_machine_that_says_goodbye_is_gone_and_keeps_its_row(on: Served) -> None:
    made = await published(on, 2, 3)
    await on.client.telemetry(telemetry(2, swarm(made)))
    before = await on.client.board(made.id)
    await on.client.announce(announce(2, leaving=True))
    after = await on.client.board(made.id)
    assert [row.id for row in after.machines] == [row.id for row in before.machines]
    (gone,) = [row for row in after.machines if row.state == "gone"]
    assert gone.id == peer_id(2) and after.progress.total == 2  # it may come back


async def test_a_node_that_leaves_right_after_the_publication_is_on_the_board(on: Served) -> None:
    """Nobody has looked at the board yet, and no turn of the node has come."""
    made = await published(on, 2, 3)
    on.tracker.observer.on_leave(peer_id(3))
    board = await on.client.board(made.id)
    assert {row.id: row.state for row in board.machines}[peer_id(3)] == "gone"
    assert board.progress.total == 2


async def test_telemetry_of_a_stranger_is_refused(on: Served) -> None:
    made = await published(on, 2)
    with pytest.raises(NotFoundError, match="has not announced"):
        await on.client.telemetry(telemetry(9, swarm(made)))
    await on.client.announce(announce(3, host="10.0.0.3"))
    await on.client.telemetry(telemetry(3, swarm(made)))  # it is on this machine, whatever it says


async def test_telemetry_that_fits_no_artifact_is_refused(on: Served) -> None:
    made = await published(on, 2)
    with pytest.raises(ProtocolError, match="2 chunks of an artifact of 1"):
        await on.client.telemetry(telemetry(2, swarm(made, chunk_count=2)))
    with pytest.raises(ProtocolError, match="bitfield"):
        await on.client.telemetry(telemetry(2, swarm(made, have=b"\x09")))


async def test_telemetry_that_comes_too_often_is_answered_and_not_used(
    on: Served, clock: Clock
) -> None:
    made = await published(on, 2)
    clock.stop()
    full = Bitfield.full(1).to_wire()
    for _ in range(observers.TELEMETRY_BURST):
        await on.client.telemetry(telemetry(2, swarm(made)))
    wanted = await on.client.telemetry(telemetry(2, swarm(made, have=full)))
    assert wanted.next_s > 0
    board = await on.client.board(made.id)
    (row,) = [row for row in board.machines if row.id == peer_id(2)]
    assert row.have_chunks == 0


@pytest.mark.slow
async def test_a_large_fleet_is_asked_for_less_telemetry(on: Served) -> None:
    observer = on.tracker.observer
    await published(on, 2)
    await observer.update()
    assert observer.wait_s == NEXT_MIN_S
    for number in range(3, 2002):
        await on.tracker.announce(announce(number, follows=("app:*",)), "127.0.0.1", "127.0.0.1")
    await observer.update()
    assert observer.wait_s >= 2000 * TELEMETRY_COST_S / TELEMETRY_SHARE > NEXT_MIN_S


async def test_the_page_of_a_machine_has_all_of_its_telemetry(on: Served) -> None:
    made = await published(on, 2, 3)
    shares = [0.0] * len(Downlink)
    shares[Downlink.RECEIVING] = 1.0
    await on.client.telemetry(
        telemetry(
            2,
            swarm(made, down=tuple(shares), received_far_bytes=7),
            links=(LinkTelemetry(peer_id(3), 5, 9),),
            bans=(BanTelemetry(peer_id(4), "wrong digest", 30.0),),
            events=(NodeEvent(2.0, "first"), NodeEvent(1.0, "second")),
        )
    )
    page = await on.client.machine(peer_id(2))
    assert page.node is not None and page.node.id == peer_id(2)
    (part,) = page.swarms
    assert part.reference == "app:1" and part.down["receiving"] == 1.0
    assert part.received_far_bytes == part.received_bytes == 7
    assert [event.text for event in page.events] == ["second", "first"]
    assert page.bans[0].reason == "wrong digest"
    assert (page.neighbours[0].id, page.neighbours[0].received_bytes) == (peer_id(3), 9)
    with pytest.raises(NotFoundError):
        await on.client.machine(PeerId("f" * 32))


async def test_transfers_are_listed_newest_first(on: Served) -> None:
    made = await published(on, 2)
    (running,) = await on.client.transfers()
    assert (running.artifact, running.state, running.total) == (made.id, "running", 1)
    done = msgspec.structs.replace(whole(made), origin=False)
    await on.client.announce(announce(2, done, follows=("app:*",)))
    (over,) = await on.client.transfers()
    assert over.state == "done" and over.seconds_last is not None


async def test_a_swarm_says_which_chunks_its_nodes_have(on: Served) -> None:
    made = await published(on, 2, 3)
    await on.client.telemetry(telemetry(2, swarm(made)))
    report = await on.client.swarm(made.id)
    have = {node.id: node.have for node in report.nodes}
    assert have == {
        peer_id(1): Bitfield.full(1).to_wire(),
        peer_id(2): Bitfield(1).to_wire(),
        peer_id(3): None,
    }


async def test_another_name_begins_another_transfer(on: Served) -> None:
    """Who looks at the board has its stream ended, and finds the new one when it comes back."""
    made = await published(on, 2)
    board = await on.client.board(made.id)
    stream = on.client.events(kinds=("board",), artifact=made.id, last_event_id=str(board.event_id))
    await anext(stream)
    await on.client.publish(parse_name("other:1"), made.id)
    with pytest.raises(UnavailableError, match="closed the event stream"):
        async with asyncio.timeout(PATIENCE_S):
            while True:
                await anext(stream)
    again = await on.client.board(made.id)
    assert again.references == ["app:1", "other:1"]
    assert again.published_unix_s > board.published_unix_s


async def test_a_node_that_takes_a_newer_version_is_not_waited_for(
    on: Served,
) -> None:
    first = await published(on, 2, 3)
    done = msgspec.structs.replace(whole(first), origin=False)
    await on.client.announce(announce(2, done, follows=("app:*",)))
    newer = manifest("app.bin", b"other bytes")
    await on.client.put_manifest(newer.id, newer.raw)
    await on.client.announce(announce(1, whole(first), whole(newer)))
    await on.client.publish(parse_name("app:2"), newer.id)
    for number in (2, 3):
        handout = await on.client.announce(announce(number, follows=("app:*",)))
        await on.client.announce(announce(number, follows=("app:*",), seen=handout.seen))
    board = await on.client.board(first.id)
    states = {row.id: row.state for row in board.machines}
    assert states == {peer_id(1): "seeding", peer_id(2): "seeding", peer_id(3): "gone"}
    assert board.progress.over
    running = {transfer.artifact: transfer.state for transfer in await on.client.transfers()}
    assert running == {first.id: "done", newer.id: "running"}


async def test_an_unknown_artifact_has_no_board(on: Served) -> None:
    made = manifest("never.bin")
    with pytest.raises(NotFoundError):
        await on.client.board(made.id)


async def test_boards_are_bounded_and_the_one_not_looked_at_goes(
    on: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(observers, "BOARDS_MAX", 2)
    boards: list[BoardView] = []
    manifests = [manifest(name, name.encode()) for name in ("a.bin", "b.bin", "c.bin")]
    await on.client.announce(announce(1, *map(whole, manifests)))
    for made in manifests:
        await on.client.put_manifest(made.id, made.raw)
        boards.append(await on.client.board(made.id))
    page = await on.client.machine(peer_id(1))
    assert [part.artifact for part in page.swarms] == [board.artifact for board in boards[:0:-1]]


@pytest.mark.slow
async def test_a_silent_machine_is_probed_though_no_client_watches(
    on: Served, clock: Clock
) -> None:
    """Nobody listens where it was: it has ended."""
    made = await published(on, 3)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        await on.client.announce(announce(2, follows=("app:*",), port=closed.getsockname()[1]))
        await on.client.announce(announce(3, leaving=True))
        await on.client.telemetry(telemetry(2, swarm(made, elapsed_s=5.0)))
        clock.ahead_s += SILENT_MIN_S + 1.0
        observer = on.tracker.observer
        await until(lambda: observer.machine(peer_id(2)).cause == "ended", "a cause")
    assert "port is closed" in observer.machine(peer_id(2)).why


@pytest.mark.virtual
async def test_a_recording_that_breaks_ends_neither_leases_nor_other_recordings(
    on: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: list[float] = []

    async def breaks(now: float, _interval_s: float) -> None:
        calls.append(now)
        raise ZeroDivisionError

    monkeypatch.setattr(on.tracker.recordings, "save_finished", breaks)
    await until(lambda: len(calls) >= 3, "recordings to be looked after again")
    assert (await published(on, 2)).id in [
        report.artifact for report in await on.client.artifacts()
    ]


async def test_a_transfer_that_begins_again_meanwhile_is_reported_whole(
    on: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Long work lets others have the event loop: also those that give the artifact another name."""
    monkeypatch.setattr(loop_turns, "TURN_S", 0.0)
    monkeypatch.setattr(new_boards, "ROWS", 1)
    made = await published(on, 2, 3, 4)
    observer = on.tracker.observer
    observer.on_publication(made.id)
    asking = asyncio.create_task(observer.swarm(made.id))
    for _ in range(3):
        await asyncio.sleep(0)
    observer.on_publication(made.id)
    report = await asking
    assert len(report.nodes) == report.summary.total + 1 == 4


async def test_no_machine_is_sent_twice_to_a_new_subscriber(
    on: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(observers, "FRAME_S_PER_ROW", 0.0)
    made = await published(on, 2)
    observer, board_events = on.tracker.observer, frozenset(("board",))
    with on.tracker.feed.subscribed(board_events, None, made.id):
        await on.client.announce(announce(3, follows=("app:*",)))
        view, _ = await asyncio.gather(observer.board_view(made.id), observer.send_changes())
        await observer.send_changes()
        shown = BoardCopy(view)
        await on.client.telemetry(telemetry(2, swarm(made, have=Bitfield.full(1).to_wire())))
        after_id = str(view.event_id)
        stream = on.client.events(kinds=("board",), artifact=made.id, last_event_id=after_id)
        await anext(stream)
        async with asyncio.timeout(PATIENCE_S):
            while not shown.progress.done_bytes:
                event = await anext(stream)
                shown.apply(int(event.id), change_in(event))
        await stream.aclose()
    assert sorted(machine.id for machine in shown.machines) == [
        peer_id(number) for number in (1, 2, 3)
    ]


async def test_a_board_that_was_replaced_while_it_was_read_is_not_continued(on: Served) -> None:
    """The rows of the new one have other numbers."""
    made = await published(on, 2)
    asking = asyncio.create_task(on.tracker.observer.board_view(made.id))
    await asyncio.sleep(0)
    on.tracker.observer.on_publication(made.id)
    after_id = str((await asking).event_id)
    stream = on.client.events(kinds=("board",), artifact=made.id, last_event_id=after_id)
    assert b'"resumed":false' in (await anext(stream)).data
    await stream.aclose()


async def test_machines_are_missing_though_nobody_looked_since_the_tracker_started(
    on: Served,
) -> None:
    await published(on, 2)
    now = [time.time()]
    observer = observers.Observer(on.tracker.fleet, on.tracker.feed, lambda: now[0])
    assert observer.nodes_missing() == 0
    observer.on_leave(peer_id(2))
    now[0] += COME_BACK_S
    assert observer.nodes_missing() == 1


async def test_a_machine_that_is_evicted_during_a_download_is_not_missing(on: Served) -> None:
    await published(on, 2)
    now = [time.time()]
    observer = observers.Observer(on.tracker.fleet, on.tracker.feed, lambda: now[0])
    assert observer.nodes_missing() == 0
    observer.on_leave(peer_id(2))
    now[0] += COME_BACK_S
    on.tracker.fleet.followers.forget(peer_id(2))
    assert observer.nodes_missing() == 0


async def test_each_of_many_transfers_at_once_counts_all_who_follow(
    on: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    """More than there are boards for: each request may replace the board of another one."""
    monkeypatch.setattr(observers, "BOARDS_MAX", 3)
    monkeypatch.setattr(loop_turns, "TURN_S", 0.0)
    for number in range(2, 7):
        await on.client.announce(announce(number, follows=("app:*",)))
    made = [manifest(f"{number}.bin", b"%d" % number) for number in range(12)]
    await on.client.announce(announce(1, *map(whole, made)))
    for number, content in enumerate(made):
        await on.client.put_manifest(content.id, content.raw)
        await on.client.publish(parse_name(f"app:{number}"), content.id)
    reports = await asyncio.gather(*(on.client.swarm(content.id) for content in made))
    assert [report.summary.following for report in reports] == [5] * len(made)


async def test_a_node_that_left_before_the_publication_is_away(on: Served) -> None:
    await on.client.announce(announce(2, follows=("app:*",)))
    await on.client.announce(announce(3, follows=("app:*",)))
    await on.client.announce(announce(3, leaving=True))
    made = await published(on, 4)
    summary = (await on.client.swarm(made.id)).summary
    assert (summary.following, summary.away) == (2, 1)
    assert [machine.id for machine in await on.client.away()] == [peer_id(3)]
    (transfer,) = await on.client.transfers()
    assert (transfer.total, transfer.away) == (2, 1)
    assert (await on.client.board(made.id)).progress.away == 1


async def test_a_node_that_stops_following_during_a_download_does_not_count(on: Served) -> None:
    made = await published(on, 2, 3)
    begun = Holding(artifact=made.id, have_chunks=0, chunk_count=1, state="fetching")
    await on.client.announce(announce(2, begun, follows=("app:*",)))
    assert (await on.client.swarm(made.id)).summary.total == 2
    await on.client.announce(announce(2, follows=("web:*",)))
    report = await on.client.swarm(made.id)
    assert report.summary.total == 1 and peer_id(2) not in {node.id for node in report.nodes}
