"""Content from outside spreads while it is read, between agents with real sockets and stores."""

from __future__ import annotations

import asyncio
import os
import random
import time
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from strew.agent.artifacts.contents.feeding import long_chunk_bytes
from strew.agent.process import Process
from strew.api.formats.values import NoticeRequest
from strew.client.naming import publish
from strew.content.digest import ArtifactId
from strew.content.reference import Name
from strew.discovery.announce.naming import next_version
from strew.errors import InputChangedError, NoRoomError, StrewError, UsageError
from strew.lifecycle.holds import Hold, HoldKind
from strew.store.disk import DiskStore
from strew.store.system.posix import no_room_error
from tests.agent.artifacts.feeding import (
    DATA,
    HALF,
    ROOT,
    Program,
    Source,
    check_a_folder,
    check_bytes_in_order,
    check_two_readers,
    download,
    nodes,
    peer,
)
from tests.agent.gossiping_fleet import content, publisher_at, serving, until, write
from tests.agent.install.uploads import follower, hidden, pushed


async def make_room(node: Process, kind: HoldKind, folder: Path, need_bytes: int) -> bool:
    error = no_room_error(str(folder / "file"), need_bytes, 0)
    return await node.space.make_room(Hold(kind, folder), error, node.retention.check)


@pytest.mark.slow
@pytest.mark.story
async def test_programs_get_bytes_in_order_while_they_are_read(tmp_path: Path) -> None:
    await check_bytes_in_order(tmp_path)


@pytest.mark.parametrize(("size_mib", "chunk_kib"), [(0, 0), (12, 64), (32, 128), (5000, 128)])
def test_a_large_file_gets_long_chunks(size_mib: int, chunk_kib: int) -> None:
    assert long_chunk_bytes(size_mib << 20) == chunk_kib << 10


@pytest.mark.slow
async def test_another_reader_goes_on_where_the_first_one_died(tmp_path: Path) -> None:
    await check_two_readers(tmp_path)


@pytest.mark.slow
@pytest.mark.guard("Content")
async def test_a_final_artifact_with_other_bytes_is_not_confirmed(tmp_path: Path) -> None:
    source = Source()
    source.goes_on.set()
    async with (
        nodes(tmp_path, 2) as (reader, node),
        reader.feeds.begin(ROOT, cached=True) as feed,
    ):
        await feed.fill(source.read)
        early = download(node, feed.manifest.id, [peer(reader)])
        assert await Program(node, early).ended == DATA
        other = reader.store.cache.add("file", b"?" + DATA[1:])
        await node.artifacts.convert(early, other.id).finished
        with pytest.raises(InputChangedError):
            node.store.confirm(early.artifact)


@pytest.mark.slow
@pytest.mark.parametrize("layout", ["flat", "releases"])
async def test_followers_download_what_is_read_by_a_notice_and_convert_it_by_the_name(
    tmp_path: Path, layout: str
) -> None:
    """An update: what the version before has is not sent."""
    old = write(tmp_path / "old/file", random.Random(2).randbytes(HALF) + DATA[HALF:])
    source, into, name = Source(), tmp_path / "node/into", Name("app", "1")
    async with (
        serving(tmp_path / "origin") as origin,
        follower(tmp_path / "node", origin, layout=layout) as node,
    ):
        before = await pushed(origin, old, str(name))
        await until(lambda: node.swarms.traffic(before.artifact) and not node.artifacts.running)
        client = publisher_at(origin)
        earlier = origin.store.manifest(before.artifact)
        async with origin.feeds.begin(ROOT, cached=False, earlier=earlier) as feed:
            filling = asyncio.ensure_future(feed.fill(source.read))
            await client.give_notice(name, NoticeRequest(feed.manifest.id))
            await until(lambda: node.swarms.traffic(feed.manifest.id).get("have_chunks"))
            with pytest.raises(UsageError, match="provisional"):
                await client.put_manifest(feed.manifest.id, feed.manifest.raw)
            source.goes_on.set()
            await filling
            sent = origin.swarms.traffic(feed.manifest.id)["have_chunks"]
            assert sent < feed.manifest.chunk_count * 3 // 4
            await until(lambda: node.swarms.traffic(feed.manifest.id)["have_chunks"] == sent)
            final = await feed.finish()
        await final.finished
        assert final.transfer.manifest is not None
        await publish(client, name, final.artifact, final.transfer.manifest.raw, None)
        await until(lambda: final.artifact in node.artifacts.transfers)
        transfer = node.artifacts.transfers[final.artifact]
        path = await transfer.finished
        assert path is not None
        assert (content(path), hidden(into)) == (DATA, [])
        assert HALF <= transfer.fetched_bytes < len(DATA) * 3 // 4
        assert all(os.listdir(folder) for folder in into.rglob("*/"))
        stats = node.sampler.all_stats[final.artifact]
        assert stats.received_bytes >= HALF
        assert sum(stats.by_source) < len(DATA) * 1.1


@pytest.mark.slow
@pytest.mark.parametrize("layout", ["flat", "releases"])
@pytest.mark.parametrize("is_changed", [False, True])
async def test_followers_keep_what_a_reading_has_brought_for_the_next_one(
    tmp_path: Path, layout: str, is_changed: bool
) -> None:
    into, name, most_bytes = tmp_path / "node/into", Name("app", "1"), len(DATA) * 7 // 8

    async def most(offset_bytes: int) -> AsyncGenerator[bytes, None]:
        yield DATA[:most_bytes]
        await asyncio.Event().wait()

    async with (
        serving(tmp_path / "origin") as origin,
        follower(tmp_path / "node", origin, layout=layout) as node,
    ):
        client = publisher_at(origin)
        async with origin.feeds.begin(ROOT, cached=False) as first:
            filling = asyncio.ensure_future(first.fill(most))
            await client.give_notice(name, NoticeRequest(first.manifest.id))
            count = len(first.manifest.chunks_of(0, most_bytes)) - 1
            await until(lambda: node.swarms.traffic(first.manifest.id).get("have_chunks") == count)
            filling.cancel()
        await until(lambda: not node.artifacts.running)
        source = Source(data := DATA[::-1] if is_changed else DATA)
        async with origin.feeds.begin(ROOT, cached=False) as feed:
            filling = asyncio.ensure_future(feed.fill(source.read))
            notice = origin.trusting.signatory.sign_notice(
                str(name), feed.manifest, next_version(0, time.time() + 1), time.time()
            )
            await client.give_notice(name, NoticeRequest(feed.manifest.id, notice))
            await until(lambda: feed.manifest.id in node.follower.early._begun)
            await until(lambda: not node.artifacts.running)
            assert node.store.ids() == {first.manifest.id}
            source.goes_on.set()
            await filling
            final = await feed.finish()
        await final.finished
        await publish(client, name, final.artifact, final.transfer.manifest.raw, None)
        await until(lambda: final.artifact in node.artifacts.transfers)
        transfer = node.artifacts.transfers[final.artifact]
        assert (content(await transfer.finished), hidden(into)) == (data, [])
        assert is_changed or transfer.fetched_bytes <= len(DATA) // 5


@pytest.mark.slow
async def test_a_second_reading_for_a_name_replaces_the_first_at_followers(tmp_path: Path) -> None:
    async def little(offset_bytes: int) -> AsyncGenerator[bytes, None]:
        yield DATA[: len(DATA) // 3]
        await asyncio.Event().wait()

    async with (
        serving(tmp_path / "origin") as origin,
        follower(tmp_path / "node", origin) as node,
        AsyncExitStack() as readings,
    ):
        client = publisher_at(origin)
        for age_s in (10, 0):
            feed = await readings.enter_async_context(origin.feeds.begin(ROOT, cached=False))
            readings.callback(asyncio.ensure_future(feed.fill(little)).cancel)
            now_s = time.time() - age_s
            notice = origin.trusting.signatory.sign_notice(
                "app:1", feed.manifest, next_version(0, now_s), now_s
            )
            await client.give_notice(Name("app", "1"), NoticeRequest(feed.manifest.id, notice))
            await until(lambda: node.swarms.traffic(feed.manifest.id).get("have_chunks"))  # noqa: B023
        assert [stored.artifact for stored in node.store.artifacts()] == [feed.manifest.id]


@pytest.mark.slow
async def test_a_command_downloads_a_folder_while_it_is_read(tmp_path: Path) -> None:
    await check_a_folder(tmp_path)


@pytest.mark.slow
async def test_a_content_that_is_here_as_a_release_stays_in_its_swarm(tmp_path: Path) -> None:
    path = write(tmp_path / "pushed/file", DATA)
    async with serving(tmp_path / "origin") as origin, follower(tmp_path / "node", origin) as node:
        artifact = (await pushed(origin, path, "app:1")).artifact
        await until(lambda: content(tmp_path / "node/into/file") and not node.artifacts.running)
        assert await Program(node, download(node, artifact, ())).ended == DATA
        await until(lambda: not node.artifacts.running)
        assert node.swarms.is_announced(artifact)
        assert node.store.cache.usage().count == 0


def cache(node: Process, count: int) -> list[ArtifactId]:
    """So many contents of 1 MB, the least recently used first."""
    contents = (random.Random(number).randbytes(1_000_000) for number in range(count))
    return [node.store.cache.add("file", data).id for data in contents]


def still_here(node: Process, artifacts: list[ArtifactId]) -> list[bool]:
    return [node.store.find(artifact) is not None for artifact in artifacts]


@pytest.mark.parametrize("limit", ["mirror_keep_bytes", "store_limit_bytes"])
async def test_the_cache_keeps_its_limit_and_what_is_being_read(tmp_path: Path, limit: str) -> None:
    limits: dict[str, Any] = {limit: 4_500_000}
    async with nodes(tmp_path, 1, **limits) as (node,):
        artifacts = cache(node, 3)
        with node.artifacts.hold(artifacts[0]):
            async with node.feeds.begin(ROOT, cached=True):
                assert still_here(node, artifacts) == [True, False, False]


async def test_a_disk_that_reports_no_sizes_is_not_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rest = os.statvfs(tmp_path)[5:]
    async with nodes(tmp_path, 1) as (node,):
        artifacts = cache(node, 2)
        monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result((1, 1, 0, 0, 0, *rest)))
        await node.space.admit_cached(1_000_000)
        assert all(still_here(node, artifacts))


async def test_the_cache_leaves_room_on_its_disk_and_gives_way_to_releases(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    size_bytes, statvfs = 5_100_000, os.statvfs
    async with nodes(tmp_path, 1) as (node,):

        def small_disk(path: Any) -> os.statvfs_result:
            if not str(path).startswith(str(tmp_path)):
                return statvfs(path)
            free_bytes = size_bytes - node.store.cache.usage().size_bytes
            return os.statvfs_result((1, 1, size_bytes, free_bytes, free_bytes, *statvfs(path)[5:]))

        artifacts = cache(node, 4)
        monkeypatch.setattr(os, "statvfs", small_disk)
        with pytest.raises(NoRoomError, match="249 KiB that the cache leaves free") as refusal:
            await node.space.admit_cached(int(size_bytes * (1.01 - 0.05)))
        assert "keep-free" not in str(refusal.value)
        assert all(still_here(node, artifacts))
        await node.space.admit_cached(1_000_000)
        assert still_here(node, artifacts) == [False, True, True, True]
        assert await make_room(node, HoldKind.NAME, tmp_path, 4_200_000)
        assert still_here(node, artifacts) == [False, False, False, False]

        idle = cache(node, 2)
        assert not await make_room(node, HoldKind.NOTICE, tmp_path, 6_000_000)
        assert await make_room(node, HoldKind.NOTICE, tmp_path, 5_000_000)
        assert still_here(node, idle) == [False, False]

        (read,), size_bytes = cache(node, 1), 10_000_000
        async with node.feeds.begin(ROOT, cached=True) as feed:
            size_bytes = 5_100_000
            with node.artifacts.hold(read):
                assert await make_room(node, HoldKind.NAME, tmp_path, 4_000_000)
            assert still_here(node, [read, feed.manifest.id]) == [False, False]


async def test_a_refusal_of_the_cache_names_keep_free_if_it_is_set(tmp_path: Path) -> None:
    store = partial(DiskStore, keep_free=1 << 20)
    async with nodes(tmp_path, 1, store=store, keep_free=1 << 20) as (node,):
        with pytest.raises(NoRoomError, match=r"1.00 MiB for keep-free .*lower --keep-free"):
            await node.space.admit_cached(1 << 60)


async def test_a_damaged_content_is_deleted_when_it_is_read(tmp_path: Path) -> None:
    async with nodes(tmp_path, 1) as (node,):
        (artifact,) = cache(node, 1)
        path = node.store.path_of(artifact)
        assert path is not None
        os.truncate(path, 10)
        with pytest.raises(StrewError):
            await Program(node, artifact, 0, 1_000_000).ended
        assert still_here(node, [artifact]) == [False]
