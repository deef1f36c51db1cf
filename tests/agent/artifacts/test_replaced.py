"""The state machine decides when a version is deleted that the next one has replaced."""

import asyncio
import os
import time
from contextlib import asynccontextmanager

import pytest

from strew.agent.artifacts.retention.retention import CHECK_EVERY_S
from strew.agent.artifacts.running.http_readers import IDLE_S
from strew.errors import NoRoomError
from strew.lifecycle.holds import Hold, HoldKind
from tests.agent.artifacts.http_reading import DATA, chunk
from tests.agent.gossiping_fleet import content, member, publish, until, write
from tests.support.machines import Fleet
from tests.support.trees import make_file

pytestmark = [pytest.mark.slow, pytest.mark.virtual]


@asynccontextmanager
async def following(folder, **settings):
    """An origin, a node that has installed DATA, and the artifact of that."""
    async with (
        member(folder / "origin") as origin,
        member(folder / "node", origin, into=folder / "into", **settings) as node,
    ):
        yield origin, node, await install(origin, node, folder, DATA, 1)


async def install(origin, node, folder, data, number):
    artifact = publish(origin, write(folder / f"{number}/app", data), f"app:{number}").artifact
    await until(lambda: content(folder / "into/app") == data and not node.artifacts.running)
    return artifact


@pytest.mark.story
async def test_a_version_that_nobody_holds_is_gone_when_the_next_is_reported(tmp_path):
    async with following(tmp_path) as (origin, node, old):
        seen, installed = [], node.follower.installed

        def look(*arguments):
            seen.append((os.listdir(tmp_path / "into"), old in node.swarms))
            return installed(*arguments)

        node.follower.installed = look
        await install(origin, node, tmp_path, b"next", 2)
        assert seen == [(["app"], False)] and not node.store.find(old)


@pytest.mark.guard("invariant 13")
async def test_a_peer_finishes_the_replaced_version(tmp_path):
    async with (
        following(tmp_path, rate_up_bytes_per_s=20_000) as (origin, node, old),
        member(tmp_path / "peer") as peer,
    ):
        wish = peer.artifacts.want(
            old,
            HoldKind.REQUEST,
            manifest=node.store.manifest(old),
            sources=(node.address,),
            only_sources=True,
        )
        await until(lambda: node.swarms.is_requested(old))
        await install(origin, node, tmp_path, b"next", 2)
        await install(origin, node, tmp_path, b"third", 3)
        assert not wish.finished.done()
        async with asyncio.timeout(90.0):
            assert (await wish.finished).read_bytes() == DATA
        await until(lambda: os.listdir(tmp_path / "into") == ["app"], CHECK_EVERY_S + 1)
        assert old not in node.swarms and not node.store.find(old)


async def test_a_reader_over_http_finishes_the_replaced_version(tmp_path):
    async with following(tmp_path) as (origin, node, old):
        got = (await chunk(node, old, 0))[1]
        await install(origin, node, tmp_path, b"next", 2)
        for index in range(1, node.store.manifest(old).chunk_count):
            await asyncio.sleep(CHECK_EVERY_S / 4)
            got += (await chunk(node, old, index))[1]
        assert got == DATA
        await until(lambda: os.listdir(tmp_path / "into") == ["app"], IDLE_S + 2 * CHECK_EVERY_S)


async def test_a_replaced_version_that_is_held_can_be_installed_again(tmp_path):
    async with following(tmp_path) as (origin, node, old):
        await chunk(node, old, 0)
        await install(origin, node, tmp_path, b"next", 2)
        assert await install(origin, node, tmp_path, DATA, 3) == old
        await asyncio.sleep(IDLE_S + 2 * CHECK_EVERY_S)
        assert os.listdir(tmp_path / "into") == ["app"] and node.swarms.has_all(old)
        assert (await chunk(node, old, 0))[0] == 200


async def test_a_replaced_version_gives_way_on_a_full_disk(tmp_path):
    async with following(tmp_path) as (origin, node, old):
        await chunk(node, old, 0)
        await install(origin, node, tmp_path, b"next", 2)
        error = NoRoomError("full", need_bytes=1 << 60, folder=str(tmp_path / "into"))
        assert node.store.find(old).replaced
        assert await node.space.make_room(Hold(HoldKind.NAME), error, node.retention.check)
        assert os.listdir(tmp_path / "into") == ["app"]


@pytest.mark.parametrize("kind", ["tracker", "member"])
@pytest.mark.parametrize("tag", ["1", "3"])
def test_a_push_waits_until_a_held_version_is_in_place_again(tmp_path, kind, tag):
    with Fleet(tmp_path, empty=True) as fleet:
        origin = getattr(fleet, kind)("origin")
        node = fleet.member("node", by=[origin.at], follow="app:*")
        fleet.all_know()

        def push(seed, reference):
            path = make_file(tmp_path / f"{seed}/app", 1_000_000, seed)
            done = fleet.call("push", str(path), reference, "--at", origin.at, "--wait")
            assert done.code == 0 and node.shows(path), done.err
            return done.final["artifact"]

        old = push(1, "app:1")
        node.api.bytes(f"/files/{old}/?chunk=0")
        push(2, "app:2")
        assert len(os.listdir(node.into)) == 2
        time.sleep(10)  # until the fleet knows what the node has
        push(1, f"app:{tag}")
