"""Filling a download from what this machine has."""

import os
from pathlib import Path

import pytest

from strew.content.bitfield import Bitfield
from strew.content.chunker import params_for
from strew.store.chunks import comparing
from strew.store.disk import DiskStore
from tests.store.makers import (
    KIB,
    copy_chunks,
    fetch,
    noise,
    overwrite,
    write_bytes,
    write_file,
)
from tests.support.memory_store import MemoryStore


@pytest.mark.slow
def test_two_percent_changed_leaves_at_most_five_to_fetch(
    store: DiskStore, origin: MemoryStore, tmp_path: Path, into: Path
) -> None:
    old = bytearray(noise(24 * 1024 * KIB))
    first = origin.ingest(write_bytes(tmp_path / "v1", old), name="model")
    fetch(store, origin, first, into / "model")
    # One edit of 2 %, and one insertion: everything behind it moves.
    old[5 << 20 : (5 << 20) + len(old) // 50] = noise(len(old) // 50, seed=2)
    old[15 << 20 : 15 << 20] = b"inserted"
    second = origin.ingest(write_bytes(tmp_path / "v2", old), name="model")
    store.begin(second, into / "model")
    store.reuse(second.id, lambda index: None)
    have = store.bitfield(second.id)
    missing_bytes = sum(second.length(index) for index in have.missing())
    assert missing_bytes <= 0.05 * second.size_bytes
    copy_chunks(origin, store, second)
    store.finish(second.id)
    assert (into / "model").read_bytes() == old


def test_content_that_the_index_does_not_know_is_cut(
    store: DiskStore, origin: MemoryStore, tmp_path: Path, into: Path
) -> None:
    data = noise(2000 * KIB)
    write_bytes(into / "model", data)
    manifest = origin.ingest(write_bytes(tmp_path / "v2", b"new head" + data))
    assert store.begin(manifest, into / "model").count == 0
    assert store.reuse(manifest.id, lambda index: None) > 0.8 * manifest.size_bytes


def test_a_damaged_source_gives_only_what_is_right(
    store: DiskStore, origin: MemoryStore, tmp_path: Path, into: Path
) -> None:
    source = write_file(tmp_path / "v1", 1000 * KIB)
    first = store.ingest(source)
    second = origin.ingest(write_bytes(tmp_path / "v2", source.read_bytes() + b"tail"))
    overwrite(source, first.offset(1) + 5, b"rot")
    store.begin(second, into / "v2")
    store.reuse(second.id, lambda index: None)
    assert 1 not in store.bitfield(second.id)
    assert store.verify(second.id) == list(store.bitfield(second.id).missing())


def test_equal_chunks_come_from_one(
    store: DiskStore, origin: MemoryStore, tmp_path: Path, into: Path
) -> None:
    longest = params_for(0).max_bytes  # where nothing says where to cut
    (tmp_path / "zeros").write_bytes(bytes(8 * longest))
    (tmp_path / "more").write_bytes(bytes(16 * longest))
    store.ingest(tmp_path / "zeros")
    manifest = origin.ingest(tmp_path / "more")
    store.begin(manifest, into / "more")
    assert store.reuse(manifest.id, lambda index: None) == 16 * longest


@pytest.mark.slow
@pytest.mark.parametrize("from_index", [True, False])
def test_the_work_grows_with_the_number_of_equal_chunks_and_not_faster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, from_index: bool
) -> None:
    """A disk image of 100 GiB, half of it written zeros, has 8,500 of them."""
    longest = params_for(0).max_bytes
    looked_at = 0
    real = Bitfield.__contains__

    def contains(bits: Bitfield, index: int) -> bool:
        nonlocal looked_at
        looked_at += 1
        return real(bits, index)

    counts = []
    for number in (40, 160):
        folder = tmp_path / str(number)
        folder.mkdir()
        store, origin = DiskStore(folder / "store"), MemoryStore()
        old = write_bytes(folder / "old", bytes(number * longest))
        if from_index:
            store.ingest(old)
        manifest = origin.ingest(write_bytes(folder / "new", bytes(number * longest) + b"end"))
        store.begin(manifest, folder / "old" if not from_index else folder / "other")
        looked_at = 0
        with monkeypatch.context() as patched:
            patched.setattr(Bitfield, "__contains__", contains)
            assert store.reuse(manifest.id, lambda index: None) >= number * longest
        counts.append(looked_at)
        store.close()
        origin.close()
    assert counts[1] < 4.5 * counts[0]


def test_a_chunk_that_rotted_unnoticed_comes_from_another_version(
    store: DiskStore, origin: MemoryStore, tmp_path: Path, into: Path
) -> None:
    data = noise(1000 * KIB)
    store.ingest(write_bytes(tmp_path / "v1", data))
    store.ingest(newer := write_bytes(tmp_path / "v2", data))
    status = newer.stat()
    overwrite(newer, 5, b"rot")
    os.utime(newer, ns=(status.st_atime_ns, status.st_mtime_ns))
    manifest = origin.ingest(write_bytes(tmp_path / "v3", data))
    store.begin(manifest, into / "v3")
    assert store.reuse(manifest.id, lambda index: None) == len(data)
    assert store.finish(manifest.id).read_bytes() == data


def test_chunks_come_in_order_and_the_caller_can_stop(
    store: DiskStore,
    origin: MemoryStore,
    tmp_path: Path,
    into: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(comparing, "RUN_BYTES", 100 * KIB)
    store.ingest(write_file(tmp_path / "v1", 3000 * KIB))
    manifest = origin.ingest(write_file(tmp_path / "v2", 3000 * KIB))
    store.begin(manifest, into / "v2")
    reused: list[int] = []

    def on_chunk(index: int) -> None:
        reused.append(index)
        if index == 5:
            raise InterruptedError

    with pytest.raises(InterruptedError):
        store.reuse(manifest.id, on_chunk)
    assert reused == list(range(6)) and not store.bitfield(manifest.id).complete
    store.reuse(manifest.id, lambda index: None)
    assert store.finish(manifest.id).read_bytes() == noise(3000 * KIB)
