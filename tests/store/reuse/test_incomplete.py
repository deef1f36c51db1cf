"""The chunks of downloads that have ended incomplete, or still run, serve other downloads."""

import errno
import os
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from strew.errors import NoRoomError, NotFoundError
from strew.store.disk import DiskStore
from strew.store.merge.rules import MergeRules
from strew.store.merge.store import MergingStore
from strew.store.merge.target_paths import TargetPaths
from strew.store.system.posix import deallocate, is_in_memory
from strew.store.target import parts
from tests.store.makers import KIB, copy_chunks, noise, overwrite, portrait, write_bytes

pytestmark = pytest.mark.usefixtures("no_flushes")

SIZE_BYTES = 3000 * KIB


def version(folder, origin, end, *, is_tree=False, seed=1):
    """Versions differ in their last bytes. Folders also differ in what else they have."""
    path = folder / f"source {end}" / "model"
    path.parent.mkdir()
    weights = noise(SIZE_BYTES, seed) + end.encode()
    if not is_tree:
        return path, origin.ingest(write_bytes(path, weights))
    (path / f"z only {end}").mkdir(parents=True)
    write_bytes(path / "weights", weights).chmod(0o644 if end == "old" else 0o600)
    write_bytes(path / f"z only {end}/file", noise(1100 * KIB, seed=len(end)))
    (path / "z kind").mkdir() if end == "old" else write_bytes(path / "z kind", b"file")
    return path, origin.ingest(path)


def begin_half(store, origin, manifest, target):
    """Returns the bytes that the download has."""
    store.begin(manifest, target)
    copy_chunks(origin, store, manifest, manifest.chunk_count // 2)
    return sum(manifest.lengths[index] for index in store.bitfield(manifest.id))


def taken_bytes(store, manifest):
    return parts.taken_bytes(str(store.find(manifest.id).path), manifest.id)


@pytest.mark.parametrize("is_tree", [False, True])
@pytest.mark.parametrize("end", ["set aside", "running", "killed"])
@pytest.mark.parametrize("to_target", [False, True])
def test_another_version_takes_the_chunks_of_an_incomplete_one(
    tmp_path, origin, into, is_tree, end, to_target
):
    (_, old), (path, new) = (
        version(tmp_path, origin, e, is_tree=is_tree) for e in ("old", "fixed")
    )
    store, target = DiskStore(tmp_path / "store"), into / "model" if to_target else None
    had_bytes = begin_half(store, origin, old, target)
    if end == "set aside":
        store.set_aside(old.id)
    elif end == "killed":
        store.close()
        store = DiskStore(tmp_path / "store")
    store.begin(new, target)
    assert store.reuse(new.id, lambda index: None) == had_bytes
    copy_chunks(origin, store, new)
    assert portrait(store.finish(new.id)) == portrait(path)
    if to_target and end != "running":
        assert os.listdir(into) == ["model"]
    store.close()


@pytest.mark.parametrize("is_tree", [False, True])
def test_a_command_takes_the_scattered_chunks_of_an_earlier_command(
    tmp_path, origin, into, is_tree
):
    (_, old), (_, new) = (version(tmp_path, origin, e, is_tree=is_tree) for e in ("old", "fixed"))
    place, scattered = (
        TargetPaths.of(into / "model", is_tree=is_tree),
        range(0, old.chunk_count // 2, 2),
    )
    with closing(MergingStore(tmp_path / "first", place, MergeRules())) as store:
        store.begin(old, into / "model")
        for index in scattered:
            store.put(old.id, index, origin.read(old.id, index))
    with closing(MergingStore(tmp_path / "second", place, MergeRules())) as store:
        store.begin(new, into / "model")
        assert store.reuse(new.id, lambda index: None) == sum(map(old.length, scattered))


def test_a_damaged_chunk_of_an_incomplete_one_is_not_taken_and_costs_it_nothing(
    tmp_path, store, origin
):
    (_, old), (_, new) = (version(tmp_path, origin, end) for end in ("old", "fixed"))
    had_bytes = begin_half(store, origin, old, None)
    had = store.bitfield(old.id)
    overwrite(Path(parts.part_path(str(store.find(old.id).path), old.id)), 5, b"rot")
    store.begin(new, None)
    assert store.reuse(new.id, lambda index: None) == had_bytes - old.lengths[0]
    assert store.bitfield(old.id) == had


def test_the_bytes_that_two_downloads_lack_are_counted_until_one_has_them(tmp_path, store, origin):
    (_, old), (_, new) = (version(tmp_path, origin, end) for end in ("old", "fixed"))
    had_bytes = begin_half(store, origin, old, None)
    shared_bytes = old.size_bytes - had_bytes - old.lengths[-1]
    store.begin(new, None)
    assert store.reuse_again(new.id, lambda index: None) == (had_bytes, {old.id: shared_bytes})
    copy_chunks(origin, store, old)
    assert store.reuse_again(new.id, lambda index: None) == (shared_bytes, {})


@pytest.mark.parametrize("is_tree", [False, True])
def test_a_download_that_is_set_aside_frees_what_it_lacks_and_resumes(
    tmp_path, store, origin, into, is_tree
):
    with open(write_bytes(into / "probe", bytes(64 * KIB)), "r+b") as probe:
        deallocate(probe.fileno(), 0, 64 * KIB)
        allocates = not is_in_memory(probe.fileno())
    path, manifest = version(tmp_path, origin, "old", is_tree=is_tree)
    had_bytes = begin_half(store, origin, manifest, into / "model")
    had, writer = (
        store.bitfield(manifest.id),
        store.open_writer(manifest.id, manifest.chunk_count - 1),
    )
    assert not allocates or taken_bytes(store, manifest) >= manifest.size_bytes
    store.set_aside(manifest.id)
    assert had_bytes <= taken_bytes(store, manifest) <= had_bytes + 64 * KIB
    assert store.begin(manifest, into / "model") == had
    copy_chunks(origin, store, manifest)
    writer.write(b"a chunk that was on its way")
    assert portrait(store.finish(manifest.id)) == portrait(path)


def test_setting_a_download_aside_changes_no_file_that_it_shares(tmp_path, store, origin, into):
    path, old = version(tmp_path, origin, "old", is_tree=True)
    store.begin(old, into / "model")
    copy_chunks(origin, store, old)
    store.finish(old.id)
    before = portrait(into / "model")
    write_bytes(path / "zz new", noise(SIZE_BYTES, seed=7))
    new = origin.ingest(path)
    store.begin(new, into / "model")
    copy_chunks(origin, store, new, 2)
    store.set_aside(new.id)
    assert store.find(new.id) and portrait(into / "model") == before


def test_a_download_without_chunks_is_not_kept(tmp_path, store, origin, into):
    _, manifest = version(tmp_path, origin, "old")
    store.begin(manifest, into / "model")
    store.set_aside(manifest.id)
    assert not os.listdir(into)
    with pytest.raises(NotFoundError):
        store.set_aside(manifest.id)


@pytest.fixture
def room_for_one(tmp_path, monkeypatch):
    """No `.part` fits beside another."""

    def free_bytes(folder):
        return 0 if list(tmp_path.rglob(".strew-*.part")) else shutil.disk_usage(folder).free

    monkeypatch.setattr(parts, "free_bytes_at", free_bytes)
    monkeypatch.setattr("strew.store.disk.free_bytes_at", free_bytes)


@pytest.mark.parametrize("is_tree", [False, True])
@pytest.mark.parametrize("to_target", [False, True])
def test_a_version_without_room_beside_an_incomplete_one_takes_over_its_files(
    tmp_path, store, origin, into, room_for_one, is_tree, to_target
):
    (_, old), (path, new) = (
        version(tmp_path, origin, e, is_tree=is_tree) for e in ("old", "fixed")
    )
    target = into / "model" if to_target else None
    had_bytes = begin_half(store, origin, old, target)
    with pytest.raises(NoRoomError):  # it still runs
        store.begin(new, target)
    store.set_aside(old.id)
    assert sum(new.lengths[index] for index in store.begin(new, target)) == had_bytes
    assert store.ids() == {new.id}
    copy_chunks(origin, store, new)
    assert portrait(store.finish(new.id)) == portrait(path)
    assert not list(tmp_path.rglob(".strew-*.have"))


def test_other_content_leaves_an_incomplete_one_to_the_owner_of_the_store(
    tmp_path, store, origin, into, room_for_one
):
    (_, old), (_, new) = version(tmp_path, origin, "old"), version(tmp_path, origin, "new", seed=2)
    begin_half(store, origin, old, into / "model")
    store.set_aside(old.id)
    with pytest.raises(NoRoomError):
        store.begin(new, into / "model")
    assert store.ids() == {old.id}


def test_a_disk_that_cannot_free_blocks_keeps_the_chunks(tmp_path, store, origin, monkeypatch):
    def refuse(*arguments):
        raise OSError(errno.EOPNOTSUPP, "not supported")

    monkeypatch.setattr("strew.store.chunks.placement.deallocate", refuse)
    _, manifest = version(tmp_path, origin, "old")
    begin_half(store, origin, manifest, None)
    had = store.bitfield(manifest.id)
    store.set_aside(manifest.id)
    assert store.begin(manifest, None) == had
