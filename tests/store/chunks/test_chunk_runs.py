"""Consecutive chunks are written and opened at once."""

import os

import pytest

from strew.store.disk import DiskStore
from tests.store.makers import overwrite, write_file

RUN = range(1, 4)


@pytest.fixture
def download(store, tmp_path):
    """The manifest of a folder that `store` has begun, and the bytes of the run."""
    (tmp_path / "app").mkdir()
    for number in range(4):
        write_file(tmp_path / f"app/{number}", 150_000, number)
    origin = DiskStore(tmp_path / "origin")
    manifest = origin.ingest(tmp_path / "app")
    data = bytearray(b"".join(origin.read(manifest.id, index) for index in RUN))
    origin.close()
    store.begin(manifest, None)
    return manifest, memoryview(data)


def read_run(store, manifest):
    store.reader(manifest.id, 1).close()  # the first reader finds out whether sendfile works
    with store.run_reader(manifest.id, RUN) as reader:
        return b"".join(os.pread(fd, length, at) for fd, at, length in reader.spans)


def test_a_run_is_read_as_it_was_written(store, download):
    manifest, data = download
    assert store.put_run(manifest.id, RUN, data)
    assert list(store.bitfield(manifest.id)) == list(RUN)
    assert read_run(store, manifest) == data
    assert store.run_reader(manifest.id, range(1, 5)) is None


@pytest.mark.guard("invariant 1")
@pytest.mark.parametrize("position", [0, -1])
def test_a_run_with_a_wrong_chunk_adds_nothing(store, download, position):
    manifest, data = download
    data[position] ^= 1
    assert not store.put_run(manifest.id, RUN, data)
    assert not store.bitfield(manifest.id)


def test_a_run_with_a_chunk_that_is_here_adds_nothing(store, download):
    manifest, data = download
    store.put(manifest.id, 3, data[-manifest.length(3) :])
    assert not store.put_run(manifest.id, RUN, data)
    assert list(store.bitfield(manifest.id)) == [3]


@pytest.mark.guard("invariant 2")
def test_a_run_supersedes_the_writers_of_all_its_chunks(store, download):
    manifest, data = download
    writers = {index: store.open_writer(manifest.id, index) for index in RUN}
    assert store.put_run(manifest.id, RUN, data)
    for index, writer in writers.items():
        writer.write(bytes(manifest.length(index)))
        assert not writer.commit()
    assert read_run(store, manifest) == data


def test_a_run_of_an_edited_file_is_not_opened_at_once(store, tmp_path):
    manifest = store.ingest(write_file(tmp_path / "file"))
    assert read_run(store, manifest)
    overwrite(tmp_path / "file", manifest.offset(2), b"edited")
    for _ in range(2):
        assert store.run_reader(manifest.id, RUN) is None
