"""What is deleted for its space, and in which order, on a disk that counts only artifacts."""

import asyncio
import os
import random
import threading
from contextlib import asynccontextmanager
from functools import partial
from unittest.mock import AsyncMock

import pytest

from strew import clocks
from strew.agent.artifacts.disk import space
from strew.agent.artifacts.disk.unused import RECENT_S
from strew.agent.artifacts.running.targets import Followed
from strew.errors import NoRoomError
from strew.lifecycle.holds import Hold, HoldKind, Inside
from strew.store.disk import DiskStore
from tests.agent.artifacts.lone_node import without_retention as without_retention
from tests.agent.artifacts.stores import manifest_of, named, put_all, receive_all
from tests.agent.gossiping_fleet import member
from tests.store.makers import fetch, write_file
from tests.support.memory_store import MemoryStore

UNIT = 1 << 20
"""The size of each artifact, and what the setting `keep-free` leaves."""

ORDER = ["old stored", "old cached", "partial", "new stored", "new cached", "read", "downloading"]
"""What a release may delete, from the first to the last."""

PROTECTED = ["pinned", "kept", "held"]

run_keeper = space.Space.run
"""The fixtures replace it."""


class Disk:
    """The disk of a process, with room for `units` artifacts."""

    def __init__(self, folder):
        self.folder, self.node, self.units, self.artifacts = folder, None, 1000, {}
        self.unnamed, self.inodes = [], 100

    def statvfs(self, path):
        free_bytes = max(0, round(UNIT * (self.units - len(self.left()))))
        inodes = 100, *[self.inodes - len(self.left())] * 2
        return os.statvfs_result((1, 1, 1 << 40, free_bytes, free_bytes, *inodes, 0, 255))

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

    async def make_room(self, units, kind=HoldKind.UPLOAD, place=Inside.STORE, folder=None, **more):
        async def unpin():
            for name in self.unnamed:
                self.node.store.unpin(self.artifacts[name])

        folder = str(folder or self.node.store.folder)
        error = NoRoomError("the disk is full", need_bytes=units * UNIT, folder=folder, **more)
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

    monkeypatch.setattr(
        "strew.agent.artifacts.disk.space.is_folder_in_memory", lambda folder: False
    )
    return disk_with


@pytest.mark.slow
@pytest.mark.guard("invariant 13")
@pytest.mark.parametrize("units", range(1, len(ORDER) + 2))
async def test_a_release_deletes_in_order_as_much_as_it_needs_or_else_nothing(disk_with, units):
    async with disk_with(*PROTECTED, *ORDER) as disk:
        disk.set_free(0)
        fits = units <= len(ORDER)
        assert await disk.make_room(units) == fits
        assert disk.left() == PROTECTED + ORDER[units * fits :]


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
        (HoldKind.NOTICE, "into", 3, 3),
        (HoldKind.NOTICE, "into", 4, 0),
        (HoldKind.CACHE, Inside.CACHE, 1, 0),
    ],
)
async def test_an_early_download_deletes_only_what_nothing_holds_and_a_cached_one_none(
    disk_with, kind, place, units, deleted
):
    names = ["old cached", "new cached", "stored", "early", "read"]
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
            await disk.node.space.admit_cached(round((free_units + 2.1) * UNIT))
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


async def test_downloads_that_begin_together_leave_that_room_too(disk_with, monkeypatch):
    async with disk_with("cached", "old stored", "pinned") as disk:
        disk.set_free(2.5)
        admitted, begin = threading.Barrier(2, timeout=30), disk.node.store.begin

        def begin_together(*arguments, **keywords):
            admitted.wait()
            assert "cached" not in disk.left()
            return begin(*arguments, **keywords)

        monkeypatch.setattr(disk.node.store, "begin", begin_together)
        new = (disk.download(name, HoldKind.REQUEST, Inside.STORE) for name in ("one", "two"))
        await asyncio.gather(*new)
        assert disk.left() == ["old stored", "pinned", "one", "two"]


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
    async with disk_with("pinned", *names, "stored", **limits) as disk:
        await disk.node.space.check()
        assert disk.left() == ["pinned", *names[-left:], "stored"]
        await disk.node.space.admit_cached(UNIT)
        assert len(disk.left()) == 2 + left - 1


async def test_versions_that_share_their_files_count_once_for_the_stores_limit(disk_with, tmp_path):
    async with disk_with("old stored", store_limit_bytes=3 * UNIT) as disk:
        store, origin = disk.node.store, MemoryStore()
        (model := tmp_path / "model").mkdir()
        write_file(model / "weights", UNIT)
        for number in range(3):
            write_file(model / "config", 10 + number)
            fetch(store, origin, origin.ingest(model), None)
        await disk.node.space.check()
        assert len(store.ids()) == 4
        await disk.add("new stored", "newest stored")
        await disk.node.space.check()
        assert disk.left() == ["new stored", "newest stored"] and len(store.ids()) == 2


def let_time_pass(monkeypatch):
    later_s = clocks.unix_s() + RECENT_S + 1
    monkeypatch.setattr(clocks, "unix_s", lambda: later_s)


async def test_what_was_unused_for_longest_goes_first_whatever_its_kind(disk_with):
    names = ["old stored", "cached", "partial", "new stored"]
    async with disk_with(*names) as disk:
        for count in range(1, len(names)):
            disk.set_free(0)
            await disk.node.space.check()
            assert disk.left() == names[count:]


@pytest.mark.parametrize("end", ["time", "less space", "release"])
async def test_a_version_survives_the_gap_between_two_pods(disk_with, monkeypatch, end):
    async with disk_with("stored") as disk:
        disk.set_free(0.9)
        disk.node.artifacts.hold(disk.artifacts["stored"]).release()
        disk.set_free(0.88)
        await disk.node.space.check()
        with pytest.raises(NoRoomError):
            await disk.node.space.admit_cached(1000)
        assert disk.left() == ["stored"]
        if end == "time":
            let_time_pass(monkeypatch)
        elif end == "less space":
            disk.set_free(0.7)
        else:
            assert await disk.make_room(1)
        await disk.node.space.check()
        assert not disk.left()


@pytest.mark.parametrize("free_units", [0.9, 1.2])
async def test_what_was_in_use_survives_a_restart(disk_with, monkeypatch, free_units):
    async with disk_with("partial", "used", "unused") as disk:
        let_time_pass(monkeypatch)
        disk.node.artifacts.hold(disk.artifacts["used"]).release()
        await disk.node.space.check()
    async with disk_with() as restarted:
        restarted.artifacts = disk.artifacts
        restarted.set_free(free_units)
        await restarted.node.space._unused.resume()
        for _ in disk.artifacts:
            restarted.set_free(free_units)
            await restarted.node.space.check()
        assert restarted.left() == ["partial", "used"]


async def test_a_tenth_of_the_inodes_stays_free(disk_with):
    async with disk_with("pinned", "first", "second", "third") as disk:
        disk.inodes = 12
        await disk.node.space.check()
        assert disk.left() == ["pinned", "third"]


async def test_a_download_that_ends_deletes_the_oldest_beyond_the_stores_limit(disk_with):
    names = [*PROTECTED, "old stored", "new stored"]
    async with disk_with(*names, store_limit_bytes=5 * UNIT) as disk:
        wish = await disk.download("new", HoldKind.REQUEST, Inside.STORE)
        receive_all(disk.node, wish.transfer.manifest, disk.data)
        await wish.finished
        assert disk.left() == [*PROTECTED, "new stored", "new"]


@pytest.mark.slow
@pytest.mark.guard("invariant 13")
@pytest.mark.parametrize(("free_units", "deleted"), [(1, 0), (0.5, 1), (-1.5, 3), (-9, 5)])
async def test_room_that_others_have_taken_is_made_in_order_and_of_nothing_that_is_held(
    disk_with, free_units, deleted
):
    async with disk_with(*PROTECTED, *ORDER) as disk:
        disk.set_free(free_units)
        for _ in range(len(ORDER)):
            await disk.node.space.check()
        assert disk.left() == PROTECTED + ORDER[deleted:]


async def test_the_headroom_is_freed_of_what_was_not_used_recently(disk_with, monkeypatch):
    async with disk_with("first stored", "second stored", "third stored") as disk:
        disk.set_free(1.2)
        await disk.node.space.check()
        assert len(disk.left()) == 3
        later_s = clocks.unix_s() + RECENT_S
        monkeypatch.setattr(clocks, "unix_s", lambda: later_s)
        disk.node.artifacts.hold(disk.artifacts["first stored"]).release()
        disk.set_free(1.4)
        await disk.node.space.check()
        assert len(disk.left()) == 3
        disk.set_free(1.2)
        await disk.node.space.check()
        assert disk.left() == ["first stored", "third stored"]


async def test_the_version_that_was_held_last_goes_last_also_after_a_restart(disk_with):
    async with disk_with("first stored", "second stored") as disk:
        disk.node.artifacts.hold(disk.artifacts["first stored"]).release()
        await disk.node.space.check()
    async with disk_with() as restarted:
        restarted.artifacts = disk.artifacts
        restarted.set_free(0.5)
        await restarted.node.space.check()
        assert restarted.left() == ["first stored"]


async def test_what_a_running_download_may_reuse_goes_last(disk_with):
    async with disk_with("partial", "stored") as disk:
        successor = manifest_of(disk.folder, b"next", "partial")
        wish = disk.node.artifacts.want(successor.id, HoldKind.REQUEST, manifest=successor)
        await wish.joined()
        disk.set_free(0)
        assert await disk.make_room(1) and disk.left() == ["partial"]
        assert await disk.make_room(2) and disk.left() == []


async def test_a_download_that_was_left_at_a_target_goes_for_its_disk(disk_with):
    async with disk_with("partial", "pinned") as disk:
        for name in ("left", "left too"):
            manifest = disk.manifest(name)
            disk.node.store.begin(manifest, disk.folder / name)
            put_all(disk.node.store, manifest, disk.data)
        disk.set_free(-9)
        for _ in range(3):
            await disk.node.space.check()
        assert disk.left() == ["pinned"] and not list(disk.folder.glob(".strew-*"))


async def test_a_quota_or_a_lack_of_inodes_is_helped_a_little_at_a_time(disk_with, monkeypatch):
    monkeypatch.setattr(space, "STATE_BYTES", UNIT)
    async with disk_with(*PROTECTED, "cached", "stored") as disk:
        for left in (["stored"], []):
            assert await disk.make_room(1, lacks_bytes=False) and disk.left() == PROTECTED + left
        assert not await disk.make_room(1, lacks_bytes=False)


async def test_a_long_deletion_holds_up_no_download_that_has_room(disk_with):
    async with disk_with() as disk, disk.node.space._deciding, asyncio.timeout(60):
        wish = await disk.download("new", HoldKind.REQUEST, Inside.STORE)
        receive_all(disk.node, wish.transfer.manifest, disk.data)
        await wish.finished


async def test_a_new_cached_artifact_passes_over_what_peers_download(disk_with, monkeypatch):
    async with disk_with("old cached", "new cached") as disk:
        requested = disk.artifacts["old cached"]
        monkeypatch.setattr(disk.node.swarms, "is_requested", lambda one: one == requested)
        disk.set_free(2.1)
        with pytest.raises(NoRoomError):
            await disk.node.space.admit_cached(2 * UNIT)
        assert disk.left() == ["old cached", "new cached"]
        await disk.node.space.admit_cached(UNIT)
        assert disk.left() == ["old cached"]


async def test_what_has_just_lost_its_name_is_unpinned_for_a_release(disk_with):
    async with disk_with("pinned") as disk:
        disk.set_free(0)
        disk.unnamed.append("pinned")
        assert await disk.make_room(1) and not disk.left()


@pytest.mark.slow
@pytest.mark.virtual
@pytest.mark.parametrize(("free_units", "checks"), [(100, range(19, 22)), (100_000, range(4, 6))])
async def test_a_disk_is_measured_less_often_far_from_its_limit(disk_with, free_units, checks):
    async with disk_with("stored") as disk:
        disk.set_free(free_units)
        disk.node.spawn(run_keeper(disk.node.space, AsyncMock()))
        await asyncio.sleep(space.ALERT_PAUSE_S)
        check = disk.node.space.check = AsyncMock(wraps=disk.node.space.check)
        await asyncio.sleep(20)
        assert check.call_count in checks
        disk.set_free(0)
        await asyncio.sleep(space.ALERT_PAUSE_S + 0.5)
        assert not disk.left()
