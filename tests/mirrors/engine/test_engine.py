"""The engine in a real process with a real store, in orders of events that the tests choose."""

from __future__ import annotations

import asyncio
import hashlib
import random
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from functools import partial
from pathlib import Path

import pytest

from strew.api.formats.mirror_values import SourceRecord
from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.errors import InputChangedError, UnavailableError
from strew.mirrors.coordination.leases import Leases
from strew.mirrors.engine.content import Content
from strew.mirrors.engine.contents import Contents
from strew.mirrors.engine.intake import Intake
from strew.mirrors.engine.originals import layout_of_file
from strew.mirrors.engine.reports import ContentReports
from strew.mirrors.engine.stored import FILE_NAME
from strew.mirrors.host import Host
from strew.mirrors.imports.stored_files import find_file
from strew.mirrors.serving.sending import read_all
from strew.mirrors.sources.reading.description import Expected
from strew.mirrors.sources.reading.kept import Kept
from strew.mirrors.sources.reading.prefetch import Pieces
from strew.mirrors.sources.reading.retries import Patience
from strew.mirrors.sources.reading.verifier import Verifier
from strew.store.cache.spool import Spool
from strew.store.values import SourceKeys
from tests.agent.gossiping_fleet import member, until

SIZE_BYTES = 400_000
KEEP_BYTES = 600_000
"""The cache has room for one file."""


class File:
    """An original in memory. It is described only while `answers` is set."""

    is_fixed = is_folder = is_in_record = False
    is_streamed = True
    size_bytes = None
    digest = ""

    def __init__(self, name: str, seed: int, fresh_s: float = 0.0) -> None:
        self.key = hashlib.sha256(name.encode()).hexdigest()
        self.data = random.Random(seed).randbytes(SIZE_BYTES)
        self.record = SourceRecord(f"{seed:x}", SIZE_BYTES)
        self.fresh_s = fresh_s
        self.is_asked, self.answers = asyncio.Event(), asyncio.Event()
        self.answers.set()
        self.reads = 0

    def layout(self, size_bytes: int) -> tuple[Entry, list[Entry]]:
        return layout_of_file(size_bytes)

    def verifier(self) -> Verifier:
        return Verifier([("file", Expected(SIZE_BYTES, self.digest))])

    def keys(self, record: SourceRecord | None) -> SourceKeys:
        return SourceKeys(self.key)

    async def describe(
        self, earlier: SourceRecord | None, patience: Patience, *, is_begun: bool = False
    ) -> SourceRecord:
        self.is_asked.set()
        await self.answers.wait()
        return earlier if earlier and earlier.version == self.record.version else self.record

    async def read(
        self,
        record: SourceRecord,
        offset: int,
        before: Callable[[], Pieces],
        kept: Kept | None = None,
    ) -> Pieces:
        self.reads += 1
        yield self.data[offset:]

    async def aclose(self) -> None:
        pass


@pytest.fixture
async def host(tmp_path: Path) -> AsyncIterator[Host]:
    async with member(tmp_path, mirror_keep_bytes=KEEP_BYTES) as process:
        yield Host(process)


@asynccontextmanager
async def engine(host: Host) -> AsyncIterator[Contents]:
    """All contents have ended afterwards, and have released their holds."""
    contents = Contents(host, ContentReports(host, Leases(host.now)))
    try:
        async with asyncio.timeout(60.0):
            yield contents
    finally:
        await contents.close()


async def get(host: Host, file: File) -> bytes:
    async with engine(host) as contents:
        with contents.open(file) as content:
            await content.stored()
            return await read_all(content, SIZE_BYTES)


async def empty_cache(host: Host) -> int:
    """Delete all that is not held, and count what is left."""
    await host.admit(KEEP_BYTES)
    return host.store.cache.usage().count


async def test_a_stored_content_stays_while_its_source_is_asked(host: Host) -> None:
    await get(host, File("a", 1))
    slow, other = File("a", 1), File("b", 2)
    slow.answers.clear()
    async with asyncio.TaskGroup() as group:
        getting = group.create_task(get(host, slow))
        await slow.is_asked.wait()
        assert await get(host, other) == other.data
        slow.answers.set()
    assert (getting.result(), slow.reads) == (slow.data, 0)
    assert await empty_cache(host) == 0


async def test_an_outdated_version_makes_room_for_the_new_one(host: Host) -> None:
    await get(host, File("a", 1))
    async with engine(host) as contents:
        with contents.open(File("a", 2)) as content:
            await content.stored()
            assert host.store.cache.usage().count == 1


async def test_a_stored_file_stays_until_it_is_released(host: Host) -> None:
    file = File("a", 1)
    await get(host, file)
    assert await find_file(host, [file.key], SIZE_BYTES + 1) is None
    found = await find_file(host, ["unknown", file.key], SIZE_BYTES)
    assert found is not None and await empty_cache(host) == 1
    assert b"".join([piece async for piece in found.read(0, SIZE_BYTES)]) == file.data
    found.release()
    assert await empty_cache(host) == 0


async def test_a_spool_is_held_from_its_commit_on(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    commit, loop = Spool.commit, asyncio.get_running_loop()

    def commit_and_trim(spool: Spool) -> Manifest:
        manifest = commit(spool)
        asyncio.run_coroutine_threadsafe(empty_cache(host), loop).result()
        return manifest

    monkeypatch.setattr(Spool, "commit", commit_and_trim)
    file = File("a", 1)
    assert await get(host, file) == file.data


async def test_a_spool_is_closed_only_after_its_write_has_returned(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls, may_write = list[str](), threading.Event()
    write, close = Spool.write, Spool.close

    def slow_write(spool: Spool, data: bytes) -> None:
        calls.append("writing")
        may_write.wait(60.0)
        write(spool, data)
        calls.append("written")

    def noted_close(spool: Spool) -> None:
        calls.append("closed")
        close(spool)

    monkeypatch.setattr(Spool, "write", slow_write)
    monkeypatch.setattr(Spool, "close", noted_close)
    async with engine(host) as contents:
        with contents.open(File("a", 1)) as content:
            await until(lambda: "writing" in calls)
            async with asyncio.TaskGroup() as group:
                group.create_task(contents.close())
                for _ in range(100):  # enough turns of the loop for the cancellation to arrive
                    await asyncio.sleep(0)
                may_write.set()
            with pytest.raises(UnavailableError, match="stopped"):
                await content.stored()
    assert calls == ["writing", "written", "closed"]


async def test_a_request_does_not_share_an_answer_that_may_be_too_old_for_it(host: Host) -> None:
    async with engine(host) as contents:
        with contents.open(File("tag", 1, fresh_s=60.0)) as remembered:
            assert (await remembered.described()).version == "1"
            with contents.open(File("tag", 2, fresh_s=60.0)) as shared:
                assert shared is remembered
            with contents.open(File("tag", 2)) as fresh:
                assert fresh is not remembered
                assert (await fresh.described()).version == "2"


@pytest.mark.parametrize("is_right", [True, False])
async def test_a_converted_content_is_verified_only_if_programs_got_its_bytes(
    host: Host, is_right: bool
) -> None:
    """A program can be ahead of the hashing, and so read other bytes than are hashed."""
    file, got = File("a", 1), File("a", 1 if is_right else 2)
    file.digest = hashlib.sha256(file.data).hexdigest()
    content = Content(file)
    content.describe(file.record)
    async with AsyncExitStack() as stack, asyncio.TaskGroup() as group:
        intake = Intake(content, host, asyncio.Event(), group, stack, publishes=False)
        feed = host.feed(*file.layout(SIZE_BYTES), cached=True, earlier=None)
        feeding, check = await intake.open_feed(feed)
        await feeding.fill(partial(got.read, got.record, before=content.read), len)
        async with aclosing(content.read()) as pieces:
            assert got.data.startswith(await anext(pieces))
        final = host.store.cache.add(FILE_NAME, file.data)
        await intake.convert(final, ())
        assert intake.download is not None
        await intake.download.finished
        check.update(file.data)
        content.hashed(check)
        assert not content.is_verified
        if is_right:
            await intake.store(final.id)
        else:
            with pytest.raises(InputChangedError):
                await intake.store(final.id)
        assert content.is_verified == is_right


async def test_a_download_goes_on_until_its_last_hold_is_released(host: Host) -> None:
    manifest = Manifest.provisional(*layout_of_file(SIZE_BYTES), bytes(32))
    first, second = host.download(manifest, ()), host.download(manifest, ())
    await first.joined()
    first.release()
    first.release()
    assert not second.finished.done()
    second.release()
    await until(lambda: second.finished.done() and host.store.find(manifest.id) is None)
