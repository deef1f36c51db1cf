"""What the fleet and the swarm learn in the course of a download."""

import pytest

from strew.agent.artifacts.running.targets import Followed, GivenPath
from strew.errors import DiskError, NotFoundError, UsageError
from strew.lifecycle.holds import HoldKind, Inside
from strew.protocol.messages import ChunksWanted, Closed, Declined, StateChanged
from strew.tasks import Tasks
from tests.agent.artifacts.lone_node import node as node
from tests.agent.artifacts.lone_node import stored_in
from tests.agent.artifacts.lone_node import without_retention as without_retention
from tests.agent.artifacts.stores import DATA, download, manifest_of, named, receive_all, want
from tests.agent.gossiping_fleet import until


@pytest.fixture
def told(node, monkeypatch):
    """The reports that the node's core gets."""
    told, tell = [], node.driver.tell

    def noting(event):
        if isinstance(event, StateChanged | Closed | Declined | ChunksWanted):
            told.append(event)
        tell(event)

    monkeypatch.setattr(node.driver, "tell", noting)
    return told


def states(told):
    return [getattr(event, "state", type(event).__name__) for event in told]


@pytest.mark.parametrize("place", list(Inside))
async def test_a_download_is_seeding_only_when_it_is_in_place(node, told, tmp_path, place):
    stored_in(node, tmp_path)
    node.store.stall("finish")
    manifest = manifest_of(tmp_path, name="renamed")
    wish = want(node, manifest, place)
    await until(node.store.has_stalled.is_set)
    before = states(told)
    node.store.go_on.set()
    await wish.finished
    assert set(before) == {"fetching"} and states(told) == [*before, "seeding"]


async def test_what_an_earlier_run_has_written_is_reported_at_once(node, told, tmp_path):
    manifest = manifest_of(tmp_path)
    node.store.begin(manifest, None)
    node.store.put(manifest.id, 0, DATA[: manifest.lengths[0]])
    await want(node, manifest).joined()
    assert [(e.state, e.have_chunks, e.chunk_count) for e in told] == [
        ("fetching", 1, manifest.chunk_count)
    ]


@pytest.mark.parametrize(
    ("kind", "error", "expected"),
    [
        (HoldKind.NAME, UsageError("no"), ["failed"]),
        (HoldKind.NAME, DiskError("no"), ["paused"]),
        (HoldKind.UPLOAD, UsageError("no"), ["Closed"]),
        (HoldKind.NOTICE, UsageError("no"), ["Closed", "Declined"]),
    ],
)
async def test_the_fleet_learns_of_a_failure_only_if_somebody_waits_for_the_download(
    node, told, tmp_path, kind, error, expected
):
    def fail(*arguments, **options):
        raise error

    manifest, node.store.begin = manifest_of(tmp_path), fail
    place = Inside.STORE if kind is HoldKind.UPLOAD else Followed(tmp_path, named(manifest))
    want(node, manifest, place, kind)
    await until(lambda: told)
    assert states(told) == expected
    if kind is HoldKind.NAME:
        assert (told[0].reason, told[0].chunk_count) == ("no", manifest.chunk_count)


async def test_a_download_that_is_given_up_is_no_failure(node, told, tmp_path):
    manifest = manifest_of(tmp_path)
    await (wish := want(node, manifest)).joined()
    wish.release()
    assert set(states(told)) == {"Closed"}
    await download(node, manifest)
    told.clear()
    want(node, manifest, GivenPath(tmp_path / "app")).release()
    assert states(told) == ["seeding"]


# --- programs that read --------------------------------------------------------------------------


async def test_the_swarm_is_told_where_a_program_waits_until_it_has_its_byte(node, told, tmp_path):
    manifest = manifest_of(tmp_path)
    await want(node, manifest).joined()
    async with Tasks() as tasks:
        arrival = tasks.submit(node.streams.arrival(manifest.id, len(DATA) - 1))
        await until(lambda: told or arrival.done())
        assert not arrival.done()
        receive_all(node, manifest)
        await arrival
    wanted = [event.indexes for event in told if isinstance(event, ChunksWanted)]
    assert wanted == [(manifest.chunk_count - 1,), ()]


async def test_a_program_that_waits_gets_the_error_of_the_download(node, told, tmp_path):
    await (wish := want(node, manifest_of(tmp_path))).joined()
    async with Tasks() as tasks:
        arrival = tasks.submit(node.streams.arrival(wish.artifact, 0))
        await until(lambda: told)
        wish.release()
        with pytest.raises(NotFoundError, match="was stopped"):
            await arrival
