"""A removed version leaves its target at once, also while others download it."""

import asyncio
import os
from contextlib import asynccontextmanager

import pytest

from strew.agent.artifacts.retention.retention import CHECK_EVERY_S
from strew.agent.artifacts.running.http_readers import IDLE_S
from strew.lifecycle.holds import HoldKind
from tests.agent.artifacts.http_reading import DATA, chunk
from tests.agent.gossiping_fleet import content, member, publish, until, write

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

AT_ONCE_S = 5.0
ENDED_S = IDLE_S + 2 * CHECK_EVERY_S


class Version:
    """The version app:1 of a file or folder, and where a node installs it."""

    def __init__(self, folder, layout, shape):
        self.folder, self.layout = folder, layout
        self.source = folder / "1/app"
        write(self.source / "data" if shape == "folder" else self.source, DATA)
        self.target = folder / ("into/app" if layout == "flat" else "into/app/releases/1")
        inside = "data" if shape == "folder" else "" if layout == "flat" else "app"
        self.file = self.target / inside

    def node(self, origin, **settings):
        into = self.folder / "into"
        return member(self.folder / "node", origin, into=into, layout=self.layout, **settings)

    @asynccontextmanager
    async def installed(self, **settings):
        async with member(self.folder / "origin") as origin, self.node(origin, **settings) as node:
            yield origin, node, await self.push(origin, node)

    async def push(self, origin, node):
        artifact = publish(origin, self.source, "app:1").artifact
        await until(lambda: content(self.file) == DATA and not node.artifacts.running, AT_ONCE_S)
        return artifact

    async def remove(self, origin):
        await origin.publisher.withdraw("app:1")
        await until(lambda: not self.target.exists(), AT_ONCE_S)

    def beside(self):
        return os.listdir(self.target.parent)


@pytest.fixture(params=["flat file", "flat folder", "releases folder"])
def version(request, tmp_path):
    return Version(tmp_path, *request.param.split())


@pytest.mark.parametrize("keep", [None, 2])
async def test_a_reader_over_http_finishes(version, keep):
    async with version.installed(keep=keep) as (origin, node, old):
        got = (await chunk(node, old, 0))[1]
        await version.remove(origin)
        for index in range(1, node.store.manifest(old).chunk_count):
            await asyncio.sleep(CHECK_EVERY_S)
            got += (await chunk(node, old, index))[1]
        assert got == DATA and old in node.swarms.withheld
        await until(lambda: not version.beside(), ENDED_S)
        assert old not in node.swarms and not node.store.find(old)


@pytest.mark.guard("invariant 13")
async def test_a_peer_finishes(version, tmp_path):
    async with (
        version.installed(rate_up_bytes_per_s=20_000) as (origin, node, old),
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
        await version.remove(origin)
        assert not wish.finished.done()
        async with asyncio.timeout(90.0):
            await wish.finished
        await until(lambda: not version.beside(), CHECK_EVERY_S + 1)


async def test_it_can_be_pushed_again(version):
    async with version.installed() as (origin, node, old):
        await chunk(node, old, 0)
        await version.remove(origin)
        assert await version.push(origin, node) == old
        await asyncio.sleep(ENDED_S)
        assert version.beside() == [version.target.name] and content(version.file) == DATA
        assert (await chunk(node, old, 0))[0] == 200 and old not in node.swarms.withheld


async def test_the_next_start_deletes_it(version, tmp_path):
    async with member(tmp_path / "origin") as origin:
        async with version.node(origin) as node:
            old = await version.push(origin, node)
            await chunk(node, old, 0)
            await version.remove(origin)
        assert len(version.beside()) == 1
        async with version.node(origin) as node:
            await until(lambda: not version.beside())
            assert not node.store.find(old)


@pytest.mark.guard("invariant 3")
async def test_an_edited_file_stays_where_it_is(version):
    async with version.installed() as (origin, node, old):
        await chunk(node, old, 0)
        version.file.write_bytes(b"edited")
        await origin.publisher.withdraw("app:1")
        await until(lambda: not node.store.find(old) and old not in node.swarms, AT_ONCE_S)
        assert content(version.file) == b"edited" and version.beside() == [version.target.name]


@pytest.mark.guard("invariant 3")
async def test_an_added_file_stays_where_it_is(tmp_path):
    version = Version(tmp_path, "flat", "folder")
    async with version.installed() as (origin, node, old):
        await chunk(node, old, 0)
        write(version.target / "notes", b"mine")
        await origin.publisher.withdraw("app:1")
        await until(lambda: not node.store.find(old), AT_ONCE_S)
        assert os.listdir(version.target) == ["notes"] and version.beside() == ["app"]


async def test_a_reader_over_http_does_not_hold_a_release_of_one_file(tmp_path):
    version = Version(tmp_path, "releases", "file")
    async with version.installed() as (origin, node, old):
        await chunk(node, old, 0)
        await version.remove(origin)
        assert not version.beside() and (await chunk(node, old, 1))[0] == 404
