"""A manifest goes on to other nodes while it arrives, over real connections."""

import asyncio

import pytest

from strew.api.client.arriving import Arriving
from strew.errors import UnavailableError
from tests.api.arriving import APP, on_its_way
from tests.support.keyrings import keyring_of

HALF = len(APP.raw) // 2


async def test_half_of_it_is_passed_on_before_the_rest_is_here(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with on_its_way(monkeypatch) as (on, first):
        second = Arriving()  # that of the node which asks
        got = asyncio.create_task(on.client.held_manifest(APP.id, 10.0, second))
        first.begin(len(APP.raw))
        first.add(APP.raw[:HALF])
        assert await second.head(10.0)
        passed, pieces = 0, second.read()
        while passed < HALF:
            passed += len(await anext(pieces))
        assert not got.done()
        first.add(APP.raw[HALF:])
        first.verified()
        assert await got == APP.raw


async def test_nobody_gets_the_end_before_the_whole_is_known_to_be_right() -> None:
    arriving = Arriving()
    arriving.begin(2)
    arriving.add(b"a")
    arriving.add(b"b")
    pieces = arriving.read()
    assert await anext(pieces) == b"a"
    end = asyncio.create_task(anext(pieces))  # type: ignore[arg-type]
    await asyncio.sleep(0)
    assert not end.done()
    arriving.verified()
    assert await end == b"b"


async def test_an_answer_that_another_one_replaces_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    async with on_its_way(monkeypatch) as (on, first):
        second = Arriving()
        got = asyncio.create_task(on.client.held_manifest(APP.id, 10.0, second))
        first.begin(len(APP.raw))
        first.add(APP.raw[:HALF])
        assert await second.head(10.0)
        first.begin(len(APP.raw))  # its sender died, and the next one begins
        with pytest.raises(UnavailableError):
            await got
        first.add(APP.raw)
        first.verified()
        assert await on.client.held_manifest(APP.id, 10.0) == APP.raw


async def test_who_asks_only_for_its_headers_gets_no_body(monkeypatch: pytest.MonkeyPatch) -> None:
    async with on_its_way(monkeypatch) as (on, first):
        first.begin(len(APP.raw))
        first.add(APP.raw)
        first.verified()
        reader, writer = await asyncio.open_connection(*on.address, ssl=keyring_of().client)
        writer.write(
            f"HEAD /api/v1/artifacts/{APP.id}/manifest?held=1 HTTP/1.1\r\nHost: {on.address}\r\n"
            f"Connection: close\r\n\r\n".encode()
        )
        head, _, body = (await reader.read()).partition(b"\r\n\r\n")
        writer.close()
        assert head.startswith(b"HTTP/1.1 200 ")
        assert b"Content-Length: %d" % len(APP.raw) in head
        assert body == b""
