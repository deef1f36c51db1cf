"""Records of packed chunks take bounded space, and leave nothing behind."""

import os

import pytest

from strew.store.cache import records
from strew.store.cache.records import RecordFiles
from strew.store.system.room import Room


def read(kept):
    ((fd, offset, length),) = kept.spans
    return os.pread(fd, length, offset)


def place_of(kept):
    return os.readlink(f"/proc/self/fd/{kept.spans[0][0]}")


@pytest.fixture
def small_files(monkeypatch):
    monkeypatch.setattr(records, "ON_DISK", records._Limits(3, 100))


def test_the_oldest_records_go_but_stay_readable_while_they_are_sent(tmp_path, small_files):
    files = RecordFiles(str(tmp_path), Room(0))
    files.add(0, b"0" * 60)
    first = files.find(0)
    for number in range(1, 8):
        files.add(number, b"%d" % number * 60)
    assert [number for number in range(8) if files.find(number)] == [2, 3, 4, 5, 6, 7]
    assert read(files.find(5)) == b"5" * 60
    assert read(first) == b"0" * 60
    assert place_of(first).startswith(str(tmp_path))
    assert not list(tmp_path.iterdir())


def test_clearing_closes_the_files(tmp_path):
    files = RecordFiles(str(tmp_path), Room(0))
    files.add("key", b"record")
    fd = files.find("key").spans[0][0]
    files.clear(older_than_s=3600)
    assert not files.is_empty
    files.clear()
    assert files.is_empty
    with pytest.raises(OSError, match="Bad file"):
        os.fstat(fd)


def test_the_space_that_is_kept_free_is_not_used(tmp_path):
    files = RecordFiles(str(tmp_path), Room(1 << 60))
    files.add("key", b"record")
    assert read(files.find("key")) == b"record"
    assert "memfd:" in place_of(files.find("key"))
