"""What is deleted for its space, and in which order, on a disk that counts only artifacts."""

import os
import random
from contextlib import asynccontextmanager
from functools import partial

import pytest

from strew.agent.artifacts.targets import Followed
from strew.errors import NoRoomError
from strew.lifecycle.holds import Hold, HoldKind, Inside
from strew.store.disk import DiskStore
from tests.agent.gossiping_fleet import member
from tests.agent.test_deleting import without_retention as without_retention
from tests.agent.test_fetches import named
from tests.agent.test_holds import manifest_of, put_all, receive_all

UNIT = 1 << 20
"""The size of each artifact, and what the setting `keep-free` leaves."""

ORDER = ["old cached", "new cached", "partial", "old stored", "new stored", "read", "downloading"]
"""What a release may delete, from the first to the last."""

PROTECTED = ["pinned", "kept", "held"]


class Disk:
    """The disk of a process, with room for `units` artifacts."""

    def __init__(self, folder):
        self.folder, self.node, self.units, self.artifacts = folder, None, 1000, {}
        self.unnamed = []

    def statvfs(self, path):
        free_bytes = max(0, round(UNIT * (self.units - len(self.left()))))
        return os.statvfs_result((1, 1, 1 << 40, free_bytes, free_bytes, 1, 1, 1, 0, 255))

    def left(self):
        return [name for name, one in self.artifacts.items() if self.node.store.find(one)]

    def set_free(self, units):
        self.units = len(self.left()) + units

    def manifest(self, name):
        self.data = random.Random(name).randbytes(UNIT)
        manifest = manifest_of(self.folder, self.data, name)
        self.artifacts[name] = manifest.id
        return manifest

    async def download(self, name, kind, place):
        manifest = self.manifest(name)
        wish = self.node.artifacts.want(manifest.id, kind, place, manifest=manifest)
        await wish.joined()
        return wish

    async def add(self, *names):
        """Each name says what kind of artifact it is."""
        store, artifacts = self.node.store, self.node.artifacts
        for name in names:
            if name == "downloading":
                await self.download(name, HoldKind.CACHE, Inside.CACHE)
                continue
            manifest = self.manifest(name)
            if name == "early":
                place = Followed(self.folder / "into", named(manifest))
                await self.download(name, HoldKind.NOTICE, place)
                continue
            store.begin(manifest, None, cached=name.endswith(("cached", "read")))
            put_all(store, manifest, self.data)
            if name != "partial":
                store.finish(manifest.id)
            if name in ("read", "held"):
                artifacts.hold(manifest.id)
            elif name == "pinned":
                store.pin(manifest.id)
            elif name == "kept":
                store.set_kept(manifest.id, True)

    async def make_room(self, units, kind=HoldKind.UPLOAD, place=Inside.STORE, folder=None):
        async def unpin():
            for name in self.unnamed:
                self.node.store.unpin(self.artifacts[name])

        folder = str(folder or self.node.store.folder)
        error = NoRoomError("the disk is full", need_bytes=units * UNIT, folder=folder)
        return await self.node.space.make_room(Hold(kind, place), error, unpin)


@pytest.fixture
def disk_with(tmp_path, monkeypatch, without_retention):
    @asynccontextmanager
    async def disk_with(*names, **settings):
        disk, store = Disk(tmp_path), partial(DiskStore, keep_free=UNIT)
        async with member(tmp_path / "node", store=store, keep_free=UNIT, **settings) as disk.node:
            with monkeypatch.context() as patches:
                patches.setattr(os, "statvfs", disk.statvfs)
                await disk.add(*names)
                yield disk

    monkeypatch.setattr("strew.agent.artifacts.space.is_folder_in_memory", lambda folder: False)
    return disk_with


@pytest.mark.parametrize("units", range(1, len(ORDER) + 2))
async def test_a_release_deletes_in_order_as_much_as_it_needs_or_else_nothing(disk_with, units):
    async with disk_with(*PROTECTED, *ORDER) as disk:
        disk.set_free(0)
        fits = units <= len(ORDER)
        assert await disk.make_room(units) == fits
        assert disk.left() == PROTECTED + ORDER[units * fits :]


async def test_the_room_for_a_push_is_all_that_it_may_delete_but_keep_free(disk_with):
    async with disk_with(*PROTECTED, *ORDER) as disk:
        disk.set_free(3)
        assert await disk.node.space.room_bytes() == (3 + len(ORDER) - 1) * UNIT


async def test_an_early_download_goes_first_even_if_that_does_not_suffice(disk_with):
    async with disk_with("cached", "early") as disk:
        disk.set_free(0)
        assert await disk.make_room(5)
        assert disk.left() == ["cached"] and not disk.node.artifacts.running
        assert not await disk.make_room(5)


@pytest.mark.parametrize(
    ("kind", "place", "units", "deleted"),
    [
        (HoldKind.NOTICE, "into", 1, 1),
        (HoldKind.NOTICE, "into", 2, 2),
        (HoldKind.NOTICE, "into", 3, 0),
        (HoldKind.CACHE, Inside.CACHE, 1, 0),
    ],
)
async def test_an_early_download_deletes_only_idle_cached_artifacts_and_a_cached_one_none(
    disk_with, kind, place, units, deleted
):
    names = ["old cached", "new cached", "early", "stored", "read"]
    async with disk_with(*names) as disk:
        disk.set_free(0)
        assert await disk.make_room(units, kind, place) == bool(deleted)
        assert disk.left() == names[deleted:]


@pytest.mark.parametrize("kind", [HoldKind.NAME, HoldKind.NOTICE])
async def test_nothing_is_deleted_for_another_disk_or_for_one_that_has_room(disk_with, kind):
    async with disk_with("cached", "stored") as disk:
        disk.set_free(0)
        assert not await disk.make_room(1, kind, folder="/proc/missing/folder")
        disk.set_free(1)
        assert not await disk.make_room(1, kind)
        assert disk.left() == ["cached", "stored"]


async def test_the_records_of_packed_chunks_go_before_any_artifact(disk_with):
    async with disk_with("cached") as disk:
        disk.node.store.records.add("key", b"record")
        assert await disk.make_room(1)
        assert disk.node.store.records.is_empty and disk.left() == ["cached"]


@pytest.mark.parametrize(("free_units", "deleted"), [(2.5, 0), (2.1, 1), (1.1, 2)])
async def test_a_new_cached_artifact_takes_the_room_of_idle_ones(disk_with, free_units, deleted):
    """Beside its size and `keep-free`, the store asks for room for its state."""
    names = ["old cached", "new cached", "stored", "read"]
    async with disk_with(*names) as disk:
        disk.set_free(free_units)
        with pytest.raises(NoRoomError, match="for keep-free"):
            await disk.node.space.admit_cached(round((free_units + 1.1) * UNIT))
        assert disk.left() == names
        await disk.download("new", HoldKind.CACHE, Inside.CACHE)
        assert disk.left() == [*names[deleted:], "new"]


@pytest.mark.parametrize(("free_units", "deleted"), [(3, 0), (2, 1), (1, 2)])
async def test_a_new_download_to_the_store_leaves_room_for_the_state_files(
    disk_with, free_units, deleted
):
    names = ["cached", "old stored", "new stored", "pinned"]
    async with disk_with(*names) as disk:
        disk.set_free(free_units - 0.5)
        await disk.node.space.admit_to_store(10 * UNIT)
        assert disk.left() == names
        await disk.download("new", HoldKind.REQUEST, Inside.STORE)
        assert disk.left() == [*names[deleted:], "new"]


@pytest.mark.parametrize(
    ("cache_units", "store_units", "left"), [(2, None, 2), (None, 3, 1), (2, 3, 1), (1, 9, 1)]
)
async def test_the_cache_keeps_its_own_limit_and_what_is_left_of_the_stores(
    disk_with, cache_units, store_units, left
):
    names = ["first cached", "second cached", "third cached"]
    limits = {
        "mirror_keep_bytes": cache_units and cache_units * UNIT,
        "store_limit_bytes": store_units and store_units * UNIT,
    }
    async with disk_with(*names, **limits) as disk:
        disk.node.space.stored_bytes = 2 * UNIT
        await disk.node.space.keep_cache_limit()
        assert disk.left() == names[-left:]
        await disk.node.space.admit_cached(UNIT)
        assert len(disk.left()) == left - 1


async def test_the_cache_gives_back_what_is_to_stay_free(disk_with):
    async with disk_with("old cached", "new cached", "stored") as disk:
        disk.set_free(0)
        await disk.node.space.keep_cache_limit()
        assert disk.left() == ["new cached", "stored"]


async def test_a_download_that_ends_deletes_the_oldest_beyond_the_stores_limit(disk_with):
    names = [*PROTECTED, "old stored", "new stored"]
    async with disk_with(*names, store_limit_bytes=5 * UNIT) as disk:
        wish = await disk.download("new", HoldKind.REQUEST, Inside.STORE)
        receive_all(disk.node, wish.transfer.manifest, disk.data)
        await wish.finished
        assert disk.left() == [*PROTECTED, "new stored", "new"]


async def test_what_an_early_download_has_left_goes_before_the_cache(disk_with):
    async with disk_with("cached", "partial", follow=("app:*",)) as disk:
        disk.node.store.begin(disk.manifest("left"), disk.folder / "left")
        disk.set_free(0)
        assert await disk.make_room(1) and disk.left() == ["cached", "partial"]


async def test_what_has_just_lost_its_name_is_unpinned_for_a_release(disk_with):
    async with disk_with("pinned") as disk:
        disk.set_free(0)
        disk.unnamed.append("pinned")
        assert await disk.make_room(1) and not disk.left()
