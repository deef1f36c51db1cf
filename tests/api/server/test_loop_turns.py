"""Long work on the event loop lets others have it."""

import asyncio
import json
from contextlib import ExitStack

import pytest
from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from strew.api.server import events as streaming
from strew.api.server import loop_turns as turning
from strew.api.server.events import EventFeed, Subscriber
from strew.api.server.loop_turns import LongWorkQueue, encoding, send_json
from strew.telemetry.steps import ROWS, Steps, at_once
from tests.discovery.announce.makers import peer_id
from tests.tracker.served import APP, published, served


async def test_others_have_the_loop_between_two_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(turning, "TURN_S", 0.0)
    course: list[str] = []

    def work(name: str) -> Steps[str]:
        for _ in range(3):
            course.append(name)
            yield
        return name

    async def other() -> None:
        for _ in range(3):
            course.append("other")
            await asyncio.sleep(0)

    turns = LongWorkQueue()
    assert await asyncio.gather(turns.take(work("a")), turns.take(work("b")), other()) == [
        "a",
        "b",
        None,
    ]
    order = "".join(name[0] for name in course)
    assert sorted(order[:6]) == list("aaaooo") and order[:3] != "aaa" and order[6:] == "bbb"


@pytest.mark.parametrize("count", [0, 1, ROWS, ROWS + 1, 2 * ROWS])
def test_a_list_in_parts_is_the_same_json(count: int) -> None:
    items = [{"number": number} for number in range(count)]
    assert json.loads(b"".join(at_once(encoding(items)))) == items


async def test_all_subscribers_get_all_events_in_order(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(streaming, "AT_ONCE", 2)
    feed, got = EventFeed(), dict[int, list[bytes]]()

    class Noted(Subscriber):
        def put(self, event: streaming.StreamEvent) -> None:
            got.setdefault(id(self), []).append(event.data)

    monkeypatch.setattr(streaming, "Subscriber", Noted)

    with ExitStack() as stack:
        for _ in range(5):
            stack.enter_context(feed.subscribed(frozenset(("publication",)), None))
        for number in range(3):
            feed.publish("publication", b"%d" % number, 1.0)
        assert feed.is_sending
        while feed.is_sending:
            await asyncio.sleep(0)
        assert list(got.values()) == [[b"0", b"1", b"2"]] * 5


async def test_a_caller_that_may_not_read_all_gets_no_parts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The gate cuts whole answers only."""
    monkeypatch.setattr(turning, "SENT_AT_ONCE", 0)
    monkeypatch.setattr(turning, "limit_of_caller", object)
    answer = await send_json(make_mocked_request("GET", "/"), [b"[", b"]"])
    assert isinstance(answer, web.Response) and answer.body == b"[]"


async def test_a_large_answer_is_sent_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(turning, "SENT_AT_ONCE", 0)
    async with served() as on:
        await published(on)
        assert [node.id for node in await on.client.nodes()] == [peer_id(1)]
        (node,) = (await on.client.swarm(APP.id)).nodes
        assert node.id == peer_id(1) and node.origin
        async with on.session.get(on.url("/api/v1/nodes")) as answer:
            assert answer.headers["Cache-Control"] == "no-store"
            assert answer.headers["X-Content-Type-Options"] == "nosniff"
