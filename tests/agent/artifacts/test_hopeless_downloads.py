"""A download that a process begins by itself keeps nothing on the disk, even if it cannot end."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from strew.agent.artifacts.retention.retention import CHECK_EVERY_S
from strew.agent.fleet.tracker_copies import TrackerCopies
from strew.lifecycle.holds import HoldKind
from tests.agent.artifacts.stores import DATA
from tests.agent.gossiping_fleet import member, serving, until, write
from tests.agent.install.uploads import pushed
from tests.support.rot import rot

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

SOON_S = CHECK_EVERY_S + 5


async def damage(process, artifact, how):
    """Damage a stored file, and wait until its repair has begun."""
    rot(process.store.path_of(artifact))  # else a deleted file is restored from its descriptor
    if how == "deleted":
        process.store.path_of(artifact).unlink()
    await process.repairs.verify(process.store.manifest(artifact))
    await until(lambda: artifact in process.artifacts.running, SOON_S)
    await asyncio.sleep(1)


def limit_the_store(process):
    process.space.apply(replace(process.settings, store_limit_bytes=1000))


async def is_deleted_soon(process, artifact):
    await asyncio.sleep(SOON_S)
    is_deleted = process.store.find(artifact) is None
    assert is_deleted == (artifact not in process.artifacts.running)
    return is_deleted


@asynccontextmanager
async def damaged_everywhere(folder, how):
    async with serving(folder / "origin") as origin, member(folder / "node", origin) as node:
        await pushed(origin, write(folder / "1/file", DATA), "app:1")
        [artifact] = origin.store.ids()
        manifest = origin.store.manifest(artifact)
        await node.artifacts.want(artifact, HoldKind.REQUEST, manifest=manifest).finished
        await asyncio.gather(damage(origin, artifact, how), damage(node, artifact, how))
        yield origin, node, artifact


@pytest.fixture(params=["rotten", "deleted"])
def how(request):
    return request.param


@pytest.mark.guard("invariant 13")
async def test_a_removed_version_is_deleted(tmp_path, how):
    async with damaged_everywhere(tmp_path, how) as (origin, node, artifact):
        await origin.tracker.withdraw("app:1")
        assert await is_deleted_soon(origin, artifact) and await is_deleted_soon(node, artifact)


@pytest.mark.guard("invariant 13")
async def test_a_node_deletes_it_for_its_space_when_no_program_holds_it(tmp_path, how):
    async with damaged_everywhere(tmp_path, how) as (_, node, artifact):
        with node.artifacts.hold(artifact):
            limit_the_store(node)
            assert not await is_deleted_soon(node, artifact)
        assert await is_deleted_soon(node, artifact)


async def test_its_origin_deletes_it_for_its_space_when_its_tag_has_moved(tmp_path, how):
    async with damaged_everywhere(tmp_path, how) as (origin, _, artifact):
        limit_the_store(origin)
        assert not await is_deleted_soon(origin, artifact)
        await pushed(origin, write(tmp_path / "2/file", b"other"), "app:1")
        assert await is_deleted_soon(origin, artifact)


async def test_another_tracker_ends_its_copy_of_a_removed_version(tmp_path):
    async with serving(tmp_path / "origin") as origin, member(tmp_path / "other", origin) as other:
        artifact = (await pushed(origin, write(tmp_path / "1/file", DATA), "app:1")).artifact
        await damage(origin, artifact, "rotten")
        copies = TrackerCopies(other.names, other.store, other.artifacts, other.retention)
        other.store.begin(origin.store.manifest(artifact), None)
        await until(lambda: other.names.index().has_artifact(artifact))
        await copies.check()
        assert not await is_deleted_soon(other, artifact)
        await origin.tracker.withdraw("app:1")
        await until(lambda: not other.names.index().has_artifact(artifact))
        await copies.check()
        assert await is_deleted_soon(other, artifact)
