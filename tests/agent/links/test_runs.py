"""Whole nodes on links that are fast enough for runs."""

import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from strew.agent import parts
from strew.agent.links.runs import pieces_of
from strew.agent.packs import speed
from strew.agent.process import Process
from strew.errors import NotFoundError
from strew.net.links import peer
from strew.net.payload import receiving
from strew.net.payload.payload_loops import Threads
from strew.protocol.codec import SLICE_BYTES_MAX, ChunkHeader, unpack_chunk_header
from strew.protocol.messages import Role
from strew.store.disk import DiskStore
from tests.agent.gossiping_fleet import content, member, publish, serving, until, write
from tests.agent.install.uploads import uploading
from tests.store.makers import noise

SIZE_BYTES = 16 << 20


@pytest.fixture
def runs(monkeypatch: pytest.MonkeyPatch) -> list[ChunkHeader]:
    """The runs that arrive. Links are fast, however busy this machine is."""
    found = []

    def record(*arguments) -> ChunkHeader:
        header = unpack_chunk_header(*arguments)
        found.extend([header] * (header.further > 0))
        return header

    monkeypatch.setattr(receiving, "unpack_chunk_header", record)
    monkeypatch.setattr(peer, "delivery_rate", lambda sock: 10**10)
    monkeypatch.setattr(speed, "SAMPLES", speed.HIGH_SAMPLES)
    return found


@asynccontextmanager
async def followers(folder: Path, origin: Process, *names: str, **settings) -> AsyncIterator[None]:
    async with AsyncExitStack() as stack:
        for name in names:
            node = member(folder / f"{name} data", origin, into=folder / name, **settings)
            await stack.enter_async_context(node)
        yield


@pytest.mark.slow
@pytest.mark.story
@pytest.mark.parametrize("threads", [0, 2])
async def test_an_upload_and_its_push_travel_in_runs(tmp_path, runs, threads, monkeypatch) -> None:
    monkeypatch.setattr(parts, "threads_for", lambda wanted: Threads(threads))
    data = noise(SIZE_BYTES)
    async with serving(tmp_path / "serve") as origin, followers(tmp_path, origin, "a", "b"):
        async with uploading(origin, write(tmp_path / "in/app", data), "app:1") as upload:
            await upload.give_notice()
            await upload.send_rest()
            await upload.name()
        await until(lambda: content(tmp_path / "a/app") == data == content(tmp_path / "b/app"))
    assert {header.role for header in runs} == {Role.STREAMED}


@pytest.mark.slow
async def test_a_folder_of_small_files_travels_in_runs(tmp_path, runs) -> None:
    files = {f"{number}": noise(20_000, number) for number in range(300)}
    for name, data in files.items():
        write(tmp_path / "in/app" / name, data)
    async with member(tmp_path / "origin") as origin, followers(tmp_path, origin, "a"):
        publish(origin, tmp_path / "in/app", "app:1")
        await until((tmp_path / "a/app").exists)
    assert runs and all(content(tmp_path / "a/app" / name) == files[name] for name in files)


@pytest.mark.slow
async def test_chunks_that_are_to_be_packed_travel_one_by_one(tmp_path, runs) -> None:
    data = noise(SIZE_BYTES // 8).hex().encode()
    async with member(tmp_path / "o", pack="always") as origin, followers(tmp_path, origin, "a"):
        publish(origin, write(tmp_path / "in/app", data), "app:1")
        await until(lambda: content(tmp_path / "a/app") == data)
    assert runs == []


@pytest.fixture
def store(tmp_path: Path):
    store = DiskStore(tmp_path / "store")
    yield store
    store.close()


def test_a_piece_fills_a_slice_from_one_span(tmp_path: Path, store: DiskStore) -> None:
    data = noise(4 << 20)
    manifest = store.ingest(write(tmp_path / "app", data))
    found = []
    for piece in pieces_of(store, manifest, range(1, 33)):
        reader = piece.open()
        [(fd, offset, length)] = reader.spans
        assert length == piece.length_bytes <= SLICE_BYTES_MAX
        found.append(os.pread(fd, length, offset))
        reader.close()
    assert len(found) == 2 and b"".join(found) == data[manifest.offset(1) : manifest.offset(33)]


def test_a_run_over_many_files_is_opened_chunk_by_chunk(tmp_path: Path, store: DiskStore) -> None:
    for number in range(30):
        write(tmp_path / f"app/{number}", noise(20_000, number))
    manifest = store.ingest(tmp_path / "app")
    pieces = pieces_of(store, manifest, range(manifest.chunk_count))
    assert [piece.length_bytes for piece in pieces] == list(manifest.lengths)


def test_a_piece_with_a_changed_chunk_cannot_be_opened(tmp_path: Path, store: DiskStore) -> None:
    path = write(tmp_path / "app", noise(1 << 20))
    manifest = store.ingest(path)
    os.truncate(path, manifest.offset(3))
    [piece] = pieces_of(store, manifest, range(4))
    with pytest.raises(NotFoundError, match="chunk 3"):
        piece.open()
