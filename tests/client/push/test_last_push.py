"""When a push leaves a copy for the patches of the next one, and when it does not."""

import asyncio
import io
import os
import random
import shutil
from contextlib import asynccontextmanager, closing
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from strew.client.machine.kept import PUSHED
from strew.client.push.last_push import DISK_SHARE, KEPT_S, last_push
from strew.client.push.last_push_file import GROWTH_MAX
from strew.client.push.local_input import LocalInput
from strew.client.push.request import Push
from strew.errors import UnavailableError
from strew.packing.records import BaseRange
from strew.store.disk import DiskStore
from strew.store.ingest.scanning import PLAIN
from tests.agent.gossiping_fleet import until, write
from tests.client.listening import Heard
from tests.support.node_settings import settings_in

SIZE_BYTES, KEEP_FREE_BYTES = 1 << 20, 5000
OLD = random.Random(1).randbytes(SIZE_BYTES)
EDITED, UNRELATED = b"new" + OLD[3:], OLD[::-1]


class Publisher:
    """Pushes on a disk of which the test says how large it is, and how much is free."""

    def __init__(self, folder):
        self.folder, self.copies = folder, folder / "data" / PUSHED
        self.settings, self.out = settings_in(folder / "data"), Heard()
        self.disk = SimpleNamespace(total=1 << 40, free=1 << 40)
        self._pushes = 0

    @asynccontextmanager
    async def pushing(self, content, name="app", *, packs=True, **flags):
        """Gives the contents of the bases."""
        self._pushes += 1
        path = write(self.folder / f"{self._pushes}/app", content)
        request = Push(**{"source": str(path), **flags})
        sender = SimpleNamespace(given={}, has_packed=asyncio.Event())
        with closing(DiskStore(path.with_name("store"))) as store:
            store.keep_free_bytes = lambda folder: KEEP_FREE_BYTES
            source = LocalInput(store.ingest(path), store)
            async with last_push(self.settings, name, source, request, PLAIN, self.out) as last:
                last.attach(sender)
                if packs:
                    sender.has_packed.set()
                bases = sender.given.values()
                yield [bytes(b.read(BaseRange(b.key, 0, b.manifest.size_bytes))) for b in bases]

    async def push(self, content, name="app", **how):
        async with self.pushing(content, name, **how) as bases:
            return bases

    async def kept(self, name="app"):
        """The bases that the next push would have."""
        return await self.push(b"next", name, packs=False)

    def files(self):
        return sorted(self.copies.glob("*"))


@pytest.fixture
def publisher(tmp_path, monkeypatch):
    publisher = Publisher(tmp_path)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: publisher.disk)
    return publisher


async def test_each_name_keeps_its_last_version_in_a_private_folder(publisher):
    earlier = {"app": [], "other": []}
    for name, content in (("app", OLD), ("other", OLD), ("app", EDITED), ("app", UNRELATED)):
        assert await publisher.push(content, name) == earlier[name]
        earlier[name] = [content]
    assert [await publisher.kept(name) for name in earlier] == [[UNRELATED], [OLD]]
    assert len(publisher.files()) == 2 and not publisher.copies.stat().st_mode & 0o077
    assert len(publisher.out.notes) == 4 and "'strew gc' deletes it" in publisher.out.notes[0]


@pytest.mark.parametrize(
    "how", [{"packs": False}, {"source": io.BytesIO()}], ids=["whole", "piped"]
)
async def test_a_push_that_was_not_packed_or_came_from_a_pipe_leaves_no_copy(publisher, how):
    await publisher.push(OLD, **how)
    assert not publisher.files() and not publisher.out.notes


async def test_a_push_that_fails_leaves_the_earlier_copy_alone(publisher):
    await publisher.push(OLD)
    with pytest.raises(UnavailableError):
        async with publisher.pushing(UNRELATED):
            await until(lambda: sum(f.stat().st_size > SIZE_BYTES for f in publisher.files()) == 2)
            raise UnavailableError("the origin has gone")
    assert len(publisher.files()) == 1 and await publisher.kept() == [OLD]


@pytest.mark.parametrize("short_bytes", [0, 1])
@pytest.mark.parametrize(
    ("content", "share"), [(UNRELATED, 2), (EDITED, GROWTH_MAX - 1)], ids=["new", "update"]
)
async def test_a_copy_is_only_written_if_it_leaves_room(publisher, content, share, short_bytes):
    await publisher.push(OLD)
    publisher.disk.free = share * SIZE_BYTES + KEEP_FREE_BYTES - short_bytes
    await publisher.push(content)
    assert await publisher.kept() == [OLD if short_bytes else content]
    assert len(publisher.out.notes) == 2 - short_bytes and len(publisher.files()) == 1


async def test_the_oldest_copies_give_way_within_a_share_of_the_disk(publisher):
    publisher.disk.total = 2.5 * SIZE_BYTES / DISK_SHARE
    for name in ("one", "two", "three"):
        for path in publisher.files():
            os.utime(path, (path.stat().st_mtime - 10,) * 2)
        await publisher.push(OLD, name)
    await publisher.push(3 * OLD, "too large")
    kept = [await publisher.kept(name) for name in ("one", "two", "three", "too large")]
    assert kept == [[], [OLD], [OLD], []]


async def test_an_expired_copy_is_deleted_unless_packing_is_off(publisher):
    await publisher.push(OLD)
    [path], settings = publisher.files(), publisher.settings
    os.utime(path, (path.stat().st_mtime - KEPT_S - 1,) * 2)
    publisher.settings = replace(settings, pack="never")
    assert await publisher.kept() == [] and path.exists()
    publisher.settings = settings
    assert await publisher.kept() == [] and not path.exists()


async def test_the_base_that_the_user_names_comes_before_the_copy(publisher, tmp_path):
    await publisher.push(OLD)
    base = str(write(tmp_path / "yesterday", UNRELATED))
    assert await publisher.push(EDITED, base=base) == [UNRELATED, OLD]


async def test_a_damaged_copy_is_replaced(publisher):
    await publisher.push(OLD)
    publisher.files()[0].write_bytes(b"damaged")
    assert await publisher.push(EDITED) == [] and await publisher.kept() == [EDITED]


async def test_an_update_is_not_added_to_the_copy_of_another_push(publisher):
    await publisher.push(OLD)
    async with publisher.pushing(EDITED):
        await publisher.push(UNRELATED)
    assert await publisher.kept() == [UNRELATED] and len(publisher.files()) == 1
