"""A node and its trackers: when a denial ends it, and whose event streams it opens."""

import asyncio
from contextlib import AsyncExitStack, closing
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest
from aiohttp import web
from msgspec import structs

from strew.agent.fleet import trackers
from strew.agent.fleet.trackers import JOINED_FILE
from strew.api.formats.problem import CONTENT_TYPE, Problem
from strew.content.reference import Address
from strew.discovery.announce.protocol import Announce, Handout
from strew.protocol.messages import Leaving
from strew.store.disk import DiskStore
from tests.agent.gossiping_fleet import member, until
from tests.agent.roles import running_node
from tests.support.node_settings import KEY, settings_in
from tests.tracker.served import listening, served

pytestmark = pytest.mark.virtual


class Strict:
    """A tracker that denies announces, and names too if the `key` is what it dislikes."""

    def __init__(self, *, key: bool) -> None:
        self.announces = 0
        self._key = key

    async def announce(self, _request: web.Request) -> web.Response:
        self.announces += 1
        return denial()

    async def names(self, _request: web.Request) -> web.Response:
        return denial() if self._key else web.json_response([])

    def application(self) -> web.Application:
        app = web.Application()
        app.router.add_post("/api/v1/announce", self.announce)
        app.router.add_get("/api/v1/names", self.names)
        return app


def denial() -> web.Response:
    problem = Problem(type="about:blank", title="", status=403, detail="no", code="denied")
    return web.Response(body=msgspec.json.encode(problem), status=403, content_type=CONTENT_TYPE)


@pytest.mark.parametrize(
    ("key", "joined", "ends"),
    [
        (True, False, True),
        (True, True, False),
        (False, False, False),
    ],
)
async def test_only_a_wrong_key_at_the_first_join_ends_a_node(
    tmp_path: Path, key: bool, joined: bool, ends: bool
) -> None:
    """A lease at an earlier address ends, and a fleet may get its key back."""
    store = DiskStore(tmp_path / "node")
    if joined:
        (tmp_path / "node" / JOINED_FILE).touch()
    strict = Strict(key=key)
    async with (
        listening(strict.application()) as address,
        running_node(
            structs.replace(settings_in(tmp_path / "node"), join=(address,)), store, KEY
        ) as node,
    ):
        await until(lambda: strict.announces >= (1 if ends else 2))
        if ends:
            async with asyncio.timeout(90.0):
                await asyncio.shield(node.trackers.refused)
        assert node.trackers.refused.done() == ends
    store.close()


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """A node gives up a stream at its first failure, before it announces again."""
    monkeypatch.setattr(trackers, "STREAM_FAILURES_MAX", 1)


@pytest.mark.usefixtures("impatient")
async def test_of_trackers_with_the_same_names_a_node_listens_to_the_one_that_answers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = DiskStore(tmp_path / "node")
    async with (
        AsyncExitStack() as first_running,
        served() as second,
        served() as third,
        served() as alone,
    ):
        first = await first_running.enter_async_context(served())
        for tracker in (first, second, third):
            tracker.tracker.feed.group = "database"

        def streams() -> list[int]:
            return [len(running.tracker.feed) for running in (first, second, third, alone)]

        opened = Mock(wraps=third.tracker.feed.subscribed)  # once, to learn its group
        monkeypatch.setattr(third.tracker.feed, "subscribed", opened)
        addresses = (first.address, second.address, third.address, alone.address)
        settings = settings_in(tmp_path / "node")
        async with running_node(structs.replace(settings, join=addresses), store, KEY):
            await until(lambda: opened.called and streams() == [1, 0, 0, 1])
            await first_running.aclose()
            await until(lambda: streams()[1:] == [1, 0, 1])
            assert opened.call_count == 1, "else all nodes of a dead tracker come to each other one"
    store.close()


@pytest.mark.usefixtures("impatient")
async def test_a_node_that_joins_a_node_learns_that_there_is_no_tracker(tmp_path: Path) -> None:
    async with (
        member(tmp_path / "first") as first,
        member(tmp_path / "second", join=(Address(*first.address),)) as second,
    ):
        await until(lambda: second.trackers.are_none)


async def test_a_node_listens_to_others_if_its_tracker_only_takes_announces(tmp_path: Path) -> None:
    store = DiskStore(tmp_path / "node")
    async with served() as first, served() as other:
        for tracker in (first, other):
            tracker.tracker.feed.group = "database"
        addresses = (first.address, other.address)
        settings = settings_in(tmp_path / "node")
        async with running_node(structs.replace(settings, join=addresses), store, KEY):
            await until(lambda: (len(first.tracker.feed), len(other.tracker.feed)) == (1, 0))
            first.tracker.feed.close()
            await until(lambda: (len(first.tracker.feed), len(other.tracker.feed)) == (0, 1))
    store.close()


async def test_a_node_that_stops_during_its_first_announce_leaves_after_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The tracker is slow with that announce; if the last one overtook it, a lease would stay."""
    arrived, go_on = asyncio.Event(), asyncio.Event()
    settings = msgspec.structs.replace(settings_in(tmp_path), follow=("app:*",))
    with closing(DiskStore(tmp_path)) as store:
        async with served() as on:
            announce = on.tracker.announce

            async def slowly(message: Announce, source: str, reached: str) -> tuple[Handout, bool]:
                if not message.leaving:
                    arrived.set()
                    await go_on.wait()
                return await announce(message, source, reached)

            monkeypatch.setattr(on.tracker, "announce", slowly)
            async with running_node(
                structs.replace(settings, join=(on.address,)), store, KEY
            ) as node:
                await until(arrived.is_set)
                node.tell(Leaving())
                for _ in range(5):  # time enough for another request to overtake
                    await on.client.nodes()
                go_on.set()
            assert await on.client.nodes() == []
            assert [machine.id for machine in await on.client.away()] == [node.identity.node]
