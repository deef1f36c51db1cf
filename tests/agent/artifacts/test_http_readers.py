"""Programs that read over HTTP hold their version, and something ends each such hold."""

import asyncio
import random
from types import SimpleNamespace

import aiohttp
import pytest

from strew.agent.artifacts.retention.retention import CHECK_EVERY_S
from strew.agent.artifacts.running import http_readers
from strew.agent.artifacts.running.http_readers import COPIES_MAX, FINISH_S, IDLE_S, HttpReaders
from strew.errors import NoRoomError, NotFoundError
from strew.lifecycle.holds import Hold, HoldKind
from strew.net.ports.web import UNREAD_WITHIN_S
from tests.agent.artifacts.http_reading import DATA, chunk, fetch, url_of
from tests.agent.gossiping_fleet import push, serving, until, write
from tests.support.keyrings import keyring_of

pytestmark = pytest.mark.virtual


async def first_version(origin, folder, reference="app:1", data=DATA):
    return (await push(origin, write(folder / "1/app", data), reference)).artifact


async def next_version(origin, folder, reference="app:2"):
    await push(origin, write(folder / "2/app", b"next"), reference)
    await origin.retention.check()


@pytest.mark.slow
async def test_an_answer_goes_on_with_further_chunks_up_to_a_limit(tmp_path):
    async with serving(tmp_path / "serve") as origin:
        artifact = await first_version(origin, tmp_path)
        first, second, last = [(await chunk(origin, artifact, index))[1] for index in (0, 1, 3)]
        assert await chunk(origin, artifact, "3&and=0&and=1") == (200, last + first + second)
        assert await chunk(origin, artifact, "1" + 40 * "&and=0") == (200, second + 16 * first)
        for text in ("x", "-1", "99999"):
            assert (await chunk(origin, artifact, f"0&and={text}"))[0] == 404


@pytest.mark.slow
@pytest.mark.guard("invariant 13")
async def test_the_next_push_does_not_cut_a_response(tmp_path):
    async with serving(tmp_path / "serve", keep=1, rate_up_bytes_per_s=20_000) as origin:
        old = await first_version(origin, tmp_path)
        download = asyncio.ensure_future(fetch(url_of(origin, old)))
        await until(lambda: old in origin.artifacts.readers)
        await next_version(origin, tmp_path)
        assert not download.done() and (await fetch(url_of(origin, old)))[0] == 404
        assert await download == (200, DATA)
        await until(lambda: not origin.store.find(old), within_s=1.0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("limit", "references"),
    [({"keep": 1}, ("app:1", "app:2")), ({"store_limit_bytes": 1000}, ("app:now", "app:now"))],
)
async def test_a_download_that_pauses_between_its_chunks_finishes(tmp_path, limit, references):
    async with serving(tmp_path / "serve", **limit) as origin:
        old = await first_version(origin, tmp_path, references[0])
        count = origin.store.manifest(old).chunk_count
        got = (await chunk(origin, old, 0))[1]
        await next_version(origin, tmp_path, references[1])
        for index in range(1, count):
            await origin.space.keep_limits()
            await asyncio.sleep(IDLE_S - 1 if index < 3 else 1)
            got += (await chunk(origin, old, index))[1]
        assert count > 3 and got == DATA
        await asyncio.sleep(IDLE_S + CHECK_EVERY_S)
        await origin.space.keep_limits()
        assert not origin.store.find(old)


@pytest.mark.slow
async def test_a_finished_response_does_not_delay_a_removal(tmp_path):
    async with serving(tmp_path / "serve") as origin:
        old = await first_version(origin, tmp_path)
        assert await fetch(url_of(origin, old)) == (200, DATA)
        await origin.tracker.withdraw("app:1")
        await until(lambda: not origin.store.find(old), within_s=1.0)


@pytest.mark.slow
async def test_a_client_that_stops_reading_loses_its_hold(tmp_path):
    async with serving(tmp_path / "serve") as origin, aiohttp.ClientSession() as session:
        old = await first_version(origin, tmp_path, data=random.Random(2).randbytes(16 << 20))
        async with session.get(url_of(origin, old), ssl=keyring_of().client):
            await origin.tracker.withdraw("app:1")
            await asyncio.sleep(UNREAD_WITHIN_S + IDLE_S - 1)
            assert origin.store.find(old)
            await until(lambda: not origin.store.find(old), within_s=2 * CHECK_EVERY_S)


@pytest.mark.slow
async def test_a_version_that_is_published_again_is_served_to_all(tmp_path):
    async with serving(tmp_path / "serve") as origin:
        old = await first_version(origin, tmp_path)
        assert await fetch(url_of(origin, old), Range="bytes=0-9") == (206, DATA[:10])
        await origin.tracker.withdraw("app:1")
        await origin.retention.check()
        assert (await fetch(url_of(origin, old)))[0] == 404
        await first_version(origin, tmp_path)
        assert await fetch(url_of(origin, old)) == (200, DATA)


@pytest.mark.slow
async def test_a_reader_does_not_keep_a_push_from_a_full_disk(tmp_path, monkeypatch):
    async with serving(tmp_path / "serve") as origin:
        old = await first_version(origin, tmp_path, "app:now")
        await chunk(origin, old, 0)
        await next_version(origin, tmp_path, "app:now")
        await origin.retention.check()
        monkeypatch.setattr("strew.agent.artifacts.disk.space.unused_bytes", lambda folder: 0)
        error = NoRoomError("full", need_bytes=1, folder=str(tmp_path))
        assert await origin.space.make_room(Hold(HoldKind.UPLOAD), error, origin.retention.check)
        assert not origin.store.find(old)


# --- the record of readers -----------------------------------------------------------------------


@pytest.fixture
def clock():
    return SimpleNamespace(now=0.0)


@pytest.fixture
def closed(clock):
    """The readers of a closed artifact, of which the address `a` has read a part."""
    record = HttpReaders(lambda: clock.now)
    assert read(record, "a")
    record.close("id")
    return record


def read(record, address, share=0.5):
    try:
        with record.reading("id", address, share):
            return True
    except NotFoundError:
        return False


def test_nobody_begins_to_read_a_closed_artifact(closed):
    assert (read(closed, "b"), read(closed, "a", 1.0), read(closed, "a")) == (False, False, True)


def test_a_program_that_reads_in_a_loop_loses_its_hold(closed):
    assert sum(read(closed, "a") for _ in range(100)) == 2 * COPIES_MAX
    assert not list(closed)


def test_a_program_that_reads_now_and_then_loses_its_hold(closed, clock):
    while "id" in closed:
        assert read(closed, "a", 0.0) and clock.now < FINISH_S
        clock.now += IDLE_S / 2
        closed.close("id")
    assert clock.now == FINISH_S


def test_an_artifact_whose_deletion_is_no_longer_wanted_is_reopened(closed, clock):
    closed.sweep(clock.now)
    assert not read(closed, "b")
    closed.sweep(clock.now + 1)
    assert read(closed, "b")


def test_a_response_that_was_cut_can_be_resumed(clock):
    record = HttpReaders(lambda: clock.now)
    with pytest.raises(ConnectionResetError), record.reading("id", "a", 1.0):
        record.close("id")
        raise ConnectionResetError
    assert read(record, "a")


def test_addresses_beyond_the_limit_are_not_remembered(clock, monkeypatch):
    monkeypatch.setattr(http_readers, "CLIENTS_MAX", 1)
    record = HttpReaders(lambda: clock.now)
    assert read(record, "a") and read(record, "b")
    record.close("id")
    assert read(record, "a") and not read(record, "b")
