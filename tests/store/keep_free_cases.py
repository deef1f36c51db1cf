"""Cases that `test_keep_free` runs with a small file system at $SMALL_DISK."""

import errno
import os
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from strew.client.machine.temp_folder import spool
from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.errors import NoRoomError
from strew.store.chunks.batches import ReaderKey
from strew.store.disk import DiskStore
from strew.store.reuse import borrowing
from strew.store.system.posix import free_bytes_at
from strew.tasks import unstopped
from tests.store.makers import KIB, MIB, copy_chunks, fetch, noise, overwrite, write_file
from tests.support.memory_store import MemoryStore

KEPT = 8 * MIB


class Disk:
    """A folder on the small file system, of which another program takes space."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    @property
    def free_bytes(self) -> int:
        return free_bytes_at(str(self.folder))

    def leave(self, free_bytes: int) -> None:
        """Let the other program take all but so many bytes."""
        filler = self.folder / "filler"
        filler.unlink(missing_ok=True)
        with filler.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, (self.free_bytes - free_bytes) // 4096 * 4096)

    def refuses(self, write: Callable[[], object]) -> NoRoomError:
        """The error of a write that does not fit. It has taken nothing of what stays free."""
        floor_bytes = min(self.free_bytes, KEPT)
        with pytest.raises(NoRoomError, match="keep-free") as refused:
            write()
        assert self.free_bytes >= floor_bytes - 64 * KIB, "only the index may grow"
        assert os.stat(refused.value.folder).st_dev == self.folder.stat().st_dev
        return refused.value

    def admits_with_what_it_asks_for(self, write: Callable[[], object]) -> None:
        self.leave(self.refuses(write).need_bytes)
        write()
        assert self.free_bytes >= KEPT


@pytest.fixture
def disk() -> Iterator[Disk]:
    folder = Path(os.environ["SMALL_DISK"], "case")
    folder.mkdir()
    yield Disk(folder)
    shutil.rmtree(folder)


@pytest.fixture
def store(disk: Disk) -> Iterator[DiskStore]:
    with closing(DiskStore(disk.folder / "store", keep_free=KEPT)) as opened:
        yield opened


@pytest.fixture
def manifest(origin: MemoryStore, tmp_path: Path) -> Manifest:
    return origin.ingest(write_file(tmp_path / "file", 3 * MIB))


def tree_of(origin: MemoryStore, root: Path, count: int, size_bytes: int) -> Manifest:
    root.mkdir(exist_ok=True)
    for number in range(count):
        write_file(root / str(number), size_bytes, number)
    return origin.ingest(root)


@pytest.mark.parametrize("place", ["store", "target", "cache"])
def test_a_download(
    disk: Disk, store: DiskStore, origin: MemoryStore, manifest: Manifest, place: str
) -> None:
    def download() -> None:
        target = disk.folder / "file" if place == "target" else None
        store.begin(manifest, target, cached=place == "cache")
        copy_chunks(origin, store, manifest)
        store.finish(manifest.id)

    disk.leave(KEPT + 2 * MIB)
    assert disk.refuses(download).need_bytes < KEPT + 4 * MIB
    disk.admits_with_what_it_asks_for(download)


def test_small_files_count_with_whole_blocks(
    disk: Disk, store: DiskStore, origin: MemoryStore, tmp_path: Path
) -> None:
    tree = tree_of(origin, tmp_path / "tree", 700, 10)
    disk.leave(KEPT + 512 * KIB)
    disk.admits_with_what_it_asks_for(lambda: fetch(store, origin, tree, disk.folder / "tree"))


def test_files_that_are_shared_with_the_old_version_do_not_count(
    disk: Disk, store: DiskStore, origin: MemoryStore, tmp_path: Path
) -> None:
    fetch(store, origin, tree_of(origin, tmp_path / "tree", 4, MIB), disk.folder / "tree")
    write_file(tmp_path / "tree/new", 100 * KIB, 9)
    disk.leave(KEPT + 2 * MIB)
    fetch(store, origin, origin.ingest(tmp_path / "tree"), disk.folder / "tree")
    assert disk.free_bytes >= KEPT


def test_downloads_that_begin_at_once(
    disk: Disk, store: DiskStore, origin: MemoryStore, tmp_path: Path
) -> None:
    manifests = [origin.ingest(write_file(tmp_path / f"{n}", 2 * MIB, n)) for n in range(5)]
    disk.leave(KEPT + 5 * MIB)
    with ThreadPoolExecutor(len(manifests)) as pool:
        errors = [job.exception() for job in [pool.submit(store.begin, m, None) for m in manifests]]
    begun = [m for m, error in zip(manifests, errors, strict=True) if error is None]
    refused = [m for m in manifests if m not in begun]
    assert (len(begun), len(refused)) == (2, 3)
    disk.refuses(lambda: store.cache.add("spooled", bytes(2 * MIB)))
    store.abandon(begun[0].id)
    store.begin(refused[0], None)
    for manifest in (begun[1], refused[0]):
        fetch(store, origin, manifest, None)
    assert disk.free_bytes >= KEPT


def test_a_download_pauses_when_another_program_takes_its_space(
    disk: Disk, store: DiskStore, origin: MemoryStore, tmp_path: Path
) -> None:
    tree = tree_of(origin, tmp_path / "tree", 30, 100 * KIB)
    store.begin(tree, None)
    disk.leave(KEPT + MIB)
    disk.admits_with_what_it_asks_for(lambda: fetch(store, origin, tree, None))


def test_the_next_process_counts_only_what_is_missing(
    disk: Disk, origin: MemoryStore, manifest: Manifest
) -> None:
    with closing(DiskStore(disk.folder / "store", keep_free=KEPT)) as store:
        store.begin(manifest, None)
        copy_chunks(origin, store, manifest, manifest.chunk_count - 1)
    with closing(DiskStore(disk.folder / "store", keep_free=KEPT)) as store:
        disk.leave(KEPT + MIB)
        fetch(store, origin, manifest, None)


def test_a_converted_download_does_not_count_twice(disk: Disk, store: DiskStore) -> None:
    key, content = ReaderKey(), noise(3 * MIB)
    early = Manifest.provisional(Entry("file", "file", 0o644, len(content)), (), key.public)
    disk.leave(KEPT + 4 * MIB)
    store.begin(early, None)
    intake = store.open_intake(early.id, key)
    intake.write(content)
    final = intake.finish()
    store.begin(final, None, provisional=early.id)
    assert store.finish(final.id).read_bytes() == content


def test_borrowed_chunks_have_their_space(
    disk: Disk,
    store: DiskStore,
    origin: MemoryStore,
    manifest: Manifest,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(borrowing, "BORROWED_BYTES_MIN", 0)
    fetch(store, origin, manifest, None)
    overwrite(tmp_path / "file", 0, b"new")
    second = origin.ingest(tmp_path / "file")
    store.begin(second, None)
    assert store.reuse(second.id, lambda index: None, borrows=True) > 2 * MIB
    path = fetch(store, origin, second, None)
    disk.leave(KEPT + 200 * KIB)
    store.free_lent(1 << 62)
    assert path.read_bytes() == (tmp_path / "file").read_bytes() and disk.free_bytes >= KEPT


@pytest.mark.parametrize("damage", ["deleted", "edited"])
def test_a_repair(
    disk: Disk, store: DiskStore, origin: MemoryStore, tmp_path: Path, damage: str
) -> None:
    tree = tree_of(origin, tmp_path / "tree", 2, 2 * MIB)
    file = fetch(store, origin, tree, disk.folder / "tree") / "0"
    if damage == "deleted":
        file.unlink()
    else:
        overwrite(file, 0, b"edited")
        os.utime(file, (1, 1))
    disk.leave(KEPT + MIB)
    disk.admits_with_what_it_asks_for(lambda: fetch(store, origin, tree, file.parent))
    assert file.read_bytes() == noise(2 * MIB, 0)


def test_a_refused_repair_leaves_no_copies_of_edited_files(
    disk: Disk, store: DiskStore, origin: MemoryStore, tmp_path: Path
) -> None:
    tree = tree_of(origin, tmp_path / "tree", 3, MIB)
    root = fetch(store, origin, tree, disk.folder / "tree")
    (root / "0").unlink()
    for name in "12":
        overwrite(root / name, 0, b"edited")
        os.utime(root / name, (1, 1))
    for free_bytes in (MIB + 100 * KIB, 2 * MIB + 500 * KIB):
        disk.leave(KEPT + free_bytes)
        disk.refuses(lambda: store.begin(tree, root))
        assert sorted(os.listdir(root)) == ["1", "2"]
    disk.admits_with_what_it_asks_for(lambda: fetch(store, origin, tree, root))


def test_a_small_file_that_arrives_in_pieces_is_checked_with_each(
    disk: Disk, store: DiskStore, origin: MemoryStore, tmp_path: Path
) -> None:
    tree = tree_of(origin, tmp_path / "tree", 1, 900 * KIB)
    store.begin(tree, None)
    copy_chunks(origin, store, tree, 1)
    disk.leave(KEPT + 200 * KIB)
    disk.admits_with_what_it_asks_for(lambda: fetch(store, origin, tree, None))


def test_the_copy_of_a_kept_version_from_another_disk_waits(
    disk: Disk, store: DiskStore, origin: MemoryStore, manifest: Manifest, into: Path
) -> None:
    fetch(store, origin, manifest, into / "file")
    store.set_kept(manifest.id, True)
    disk.leave(KEPT + 2 * MIB)
    fetch(store, origin, origin.ingest(write_file(into.with_name("file"), seed=2)), into / "file")
    store._catalogue.deletion.close(None)
    assert disk.free_bytes >= KEPT and store.path_of(manifest.id).parent == into
    assert store.verify(manifest.id) == []


def test_copies_on_a_disk_without_hard_links(
    disk: Disk,
    store: DiskStore,
    origin: MemoryStore,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def refuse(*arguments: object, **options: object) -> None:
        raise OSError(errno.EPERM, "no links")

    (tmp_path / "tree").mkdir()
    os.link(write_file(tmp_path / "tree/a", 2 * MIB), tmp_path / "tree/b")
    tree = origin.ingest(tmp_path / "tree")
    monkeypatch.setattr(os, "link", refuse)
    disk.leave(KEPT + 3 * MIB)
    disk.admits_with_what_it_asks_for(lambda: fetch(store, origin, tree, disk.folder / "tree"))


def test_a_file_that_is_taken_from_another_disk(
    disk: Disk, store: DiskStore, tmp_path: Path
) -> None:
    path = write_file(tmp_path / "file", 2 * MIB)
    disk.leave(KEPT + MIB)
    disk.admits_with_what_it_asks_for(lambda: store.take(path))


def test_spools(disk: Disk, store: DiskStore, tmp_path: Path) -> None:
    disk.leave(KEPT + MIB)
    disk.admits_with_what_it_asks_for(lambda: store.cache.add("spooled", noise(2 * MIB)))
    with write_file(tmp_path / "input", 2 * MIB).open("rb") as stream:
        disk.refuses(lambda: spool(stream, disk.folder / "input", unstopped, KEPT))


def test_state_and_second_writers_work_inside_the_space_that_stays_free(
    disk: Disk, store: DiskStore, origin: MemoryStore, manifest: Manifest, into: Path
) -> None:
    disk.leave(KEPT // 2)
    store.begin(manifest, into / "file")
    first, second = store.open_writer(manifest.id, 0), store.open_writer(manifest.id, 0)
    free_bytes = disk.free_bytes
    second.write(origin.read(manifest.id, 0))
    assert disk.free_bytes == free_bytes and second.commit()
    first.abort()
    fetch(store, origin, manifest, into / "file")
    store.pin(manifest.id)
    assert store.find(manifest.id).pinned
