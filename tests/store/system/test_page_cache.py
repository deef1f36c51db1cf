"""An artifact that is too large for the page cache leaves only its last pages there."""

import os
from contextlib import nullcontext
from pathlib import Path

import pytest

from strew.store.system import page_cache
from tests.store.makers import KIB, MIB, fetch, write_file

BLOCK_BYTES = 64 * KIB


@pytest.fixture
def dropped(monkeypatch) -> dict[int, set[int]]:
    """The offsets that were dropped, by inode, on a machine with 2 MiB of memory."""
    found, advise = {}, os.posix_fadvise

    def recorded(fd: int, offset: int, length: int, advice: int) -> None:
        if advice == os.POSIX_FADV_DONTNEED:
            found.setdefault(os.fstat(fd).st_ino, set()).add(offset)
        advise(fd, offset, length, advice)

    monkeypatch.setattr(os, "posix_fadvise", recorded)
    monkeypatch.setattr(page_cache, "BLOCK_BYTES", BLOCK_BYTES)
    monkeypatch.setattr(page_cache, "available_memory_bytes", lambda: 2 * MIB)
    return found


@pytest.mark.parametrize(("size_bytes", "blocks"), [(MIB, 0), (3 * MIB, 44)])
def test_a_download_keeps_an_eighth(store, origin, tmp_path: Path, dropped, size_bytes, blocks):
    path = fetch(store, origin, origin.ingest(write_file(tmp_path / "f", size_bytes)), None)
    assert len(dropped.get(path.stat().st_ino, ())) == blocks


@pytest.mark.parametrize("was_cached", [True, False])
def test_a_source_stays_if_it_was_cached(store, tmp_path: Path, dropped, monkeypatch, was_cached):
    monkeypatch.setattr(page_cache, "_is_cached", lambda fd: was_cached)
    store.ingest(write_file(tmp_path / "f", 3 * MIB))
    assert bool(dropped) != was_cached


def test_a_block_that_peers_go_on_reading_stays(tmp_path: Path, dropped) -> None:
    trail = page_cache.Trail(2 * MIB)
    with write_file(tmp_path / "f", 1).open() as file:
        for block in range(20):
            for offset, writes in ((block * BLOCK_BYTES, True), (0, False)):
                trail.add(
                    (0, offset, BLOCK_BYTES), lambda _: nullcontext(file.fileno()), writes=writes
                )
    assert list(dropped.values()) == [{block * BLOCK_BYTES for block in range(1, 17)}]


def test_a_read_without_a_byte_shows_no_cached_file(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(os, "preadv", lambda *given: 0)
    with write_file(tmp_path / "f", KIB).open() as file:
        assert not page_cache._is_cached(file.fileno())
