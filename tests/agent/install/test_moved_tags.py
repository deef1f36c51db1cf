"""With the layout `releases`, a version whose tag was pushed again is the base of its successor."""

import asyncio
import random

import pytest

from strew.agent.artifacts.retention.retention import CHECK_EVERY_S
from strew.store.disk import DiskStore
from strew.store.system.posix import no_room_error
from tests.agent.gossiping_fleet import content, serving, until, write
from tests.agent.install.uploads import StuckStore, follower, pushed, uploading

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

OLD = random.Random(1).randbytes(1_500_000)
NEW = OLD + b"more"


def installed(folder):
    return [content(path) for path in folder.glob("node/into/app/releases/*/file")]


@pytest.mark.guard("lost data")
async def test_it_stays_until_its_successor_has_taken_its_chunks(tmp_path):
    async with (
        serving(tmp_path / "origin") as origin,
        follower(tmp_path / "node", origin, StuckStore, layout="releases") as node,
    ):
        await pushed(origin, write(tmp_path / "old/file", OLD), "app:1")
        await until(lambda: installed(tmp_path) == [OLD] and not node.artifacts.running)
        async with uploading(origin, write(tmp_path / "new/file", NEW), "app:1") as upload:
            node.store.stuck.add(upload.manifest.id)
            await upload.send_rest()
            await upload.name()
        await until(node.store.is_stuck.is_set)
        await node.retention.check()
        await asyncio.sleep(1)
        node.store.stuck.clear()
        await until(lambda: installed(tmp_path) == [NEW])
        assert node.artifacts.transfers[upload.manifest.id].fetched_bytes < len(NEW) // 4


async def test_it_goes_if_its_successor_is_removed_before_it_arrives(tmp_path):
    async with serving(tmp_path / "origin") as origin:
        async with follower(tmp_path / "node", origin, layout="releases") as node:
            await pushed(origin, write(tmp_path / "old/file", OLD), "app:1")
            await until(lambda: installed(tmp_path) == [OLD] and not node.artifacts.running)
        await pushed(origin, write(tmp_path / "new/file", NEW), "app:1")
        await origin.tracker.withdraw("app:1")
        async with follower(tmp_path / "node", origin, layout="releases"):
            await until(lambda: not installed(tmp_path), 2 * CHECK_EVERY_S)


async def test_it_goes_if_its_successor_is_removed_during_its_download(tmp_path):
    slow = {"layout": "releases", "rate_down_bytes_per_s": 20_000}
    async with (
        serving(tmp_path / "origin") as origin,
        follower(tmp_path / "node", origin, **slow) as node,
    ):
        await pushed(origin, write(tmp_path / "old/file", b"old"), "app:1")
        await until(lambda: installed(tmp_path) == [b"old"] and not node.artifacts.running)
        await pushed(origin, write(tmp_path / "new/file", NEW), "app:1")
        await asyncio.sleep(1)
        assert node.artifacts.running and installed(tmp_path) == [b"old"]
        await origin.tracker.withdraw("app:1")
        await until(lambda: not installed(tmp_path), CHECK_EVERY_S + 5)


class StoreForOne(DiskStore):
    """Its quota has room for one version."""

    def begin(self, manifest, target, **more):
        if self.ids() - {manifest.id}:
            raise no_room_error(str(target), manifest.size_bytes, 1 << 40)
        return super().begin(manifest, target, **more)


async def test_it_goes_first_if_its_successor_needs_the_space(tmp_path):
    async with (
        serving(tmp_path / "origin") as origin,
        follower(tmp_path / "node", origin, StoreForOne, layout="releases"),
    ):
        await pushed(origin, write(tmp_path / "old/file", OLD), "app:1")
        await until(lambda: installed(tmp_path) == [OLD])
        await pushed(origin, write(tmp_path / "new/file", NEW), "app:1")
        await until(lambda: installed(tmp_path) == [NEW], 3 * CHECK_EVERY_S)
