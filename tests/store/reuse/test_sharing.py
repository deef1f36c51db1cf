"""The next version of a tree shares its unchanged files until the old one is deleted."""

import errno
import os
import random
import shutil
from pathlib import Path

import pytest

from strew.content.manifest import Manifest
from strew.errors import DiskError, UsageError
from strew.store.chunks import patches
from strew.store.disk import DiskStore
from strew.store.system.footprints import first_that_free
from strew.store.target import parts
from tests.store.kills import check_recovery, fatal_call_at
from tests.store.makers import KIB, MIB, copy_chunks, fetch, overwrite, portrait, write_file
from tests.support.memory_store import MemoryStore

pytestmark = pytest.mark.usefixtures("no_flushes")

COUNT = 120


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """Small files in folders, one read-only, and a large one."""
    rng = random.Random(1)
    root = tmp_path / "tree"
    for number in range(COUNT):
        path = root / f"{number // 20}/{number:03}"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(rng.randbytes(4 * KIB))
    (root / "0/007").chmod(0o444)
    (root / "large").write_bytes(rng.randbytes(500 * KIB))
    return root


def next_version(origin: MemoryStore, tree: Path, *changed: str) -> Manifest:
    for path in changed:
        size_bytes = (tree / path).stat().st_size
        (tree / path).write_bytes(random.Random(path).randbytes(size_bytes))
    return origin.ingest(tree, name="app")


def inodes(root: Path) -> dict[str, int]:
    return {str(p.relative_to(root)): p.stat().st_ino for p in root.rglob("*") if p.is_file()}


def test_only_changed_files_are_new(
    store: DiskStore, origin: MemoryStore, into: Path, tree: Path
) -> None:
    app = fetch(store, origin, next_version(origin, tree), into / "app")
    before = inodes(app)
    second = next_version(origin, tree, "1/030", "3/077")
    begun = store.begin(second, app)
    assert len(begun) > second.chunk_count // 2, "most chunks are there at once"
    fetch(store, origin, second, app)
    after = inodes(app)
    assert {path for path in after if after[path] != before[path]} == {"1/030", "3/077"}
    assert portrait(app) == portrait(tree)
    assert store.verify(second.id) == [] and store.discrepancies(second.id) == []
    assert os.listdir(into) == ["app"]
    assert all(path.stat().st_nlink == 1 for path in app.rglob("*") if path.is_file())


def test_files_edited_before_and_meanwhile_are_kept(
    store: DiskStore, origin: MemoryStore, into: Path, tree: Path
) -> None:
    app = fetch(store, origin, next_version(origin, tree), into / "app")
    (app / "2/041").write_bytes(b"m" * 4 * KIB)
    second = next_version(origin, tree, "1/030")
    store.begin(second, app)
    copy_chunks(origin, store, second)
    with (app / "4/080").open("r+b") as file:
        file.write(b"meanwhile")
    with pytest.raises(DiskError, match="edited while"):
        store.finish(second.id)
    fetch(store, origin, second, app)
    assert (app / "2/041.before-strew").read_bytes() == b"m" * 4 * KIB
    assert (app / "4/080.before-strew").read_bytes().startswith(b"meanwhile")
    for path in ("2/041", "4/080"):
        (app / f"{path}.before-strew").unlink()
    assert portrait(app) == portrait(tree)


def test_an_edit_is_found_in_a_file_that_was_copied_since(
    store: DiskStore, origin: MemoryStore, into: Path, tree: Path
) -> None:
    app = fetch(store, origin, next_version(origin, tree), into / "app")
    second = next_version(origin, tree, "0/000")
    (app / "5/119").write_bytes(b"mine")  # so the chunk with the start of `large` is missing
    store.begin(second, app)
    with (app / "large").open("r+b") as file:
        file.write(b"edited")
        file.seek(400 * KIB)
        file.write(b"edited")
    copy_chunks(origin, store, second)
    with pytest.raises(DiskError, match="edited while"):
        store.finish(second.id)
    fetch(store, origin, second, app)
    assert store.verify(second.id) == []
    assert (app / "large").read_bytes() == (tree / "large").read_bytes()


def test_a_version_that_is_kept_is_not_changed_with_the_next(
    store: DiskStore, origin: MemoryStore, into: Path, tree: Path
) -> None:
    first = next_version(origin, tree)
    app = fetch(store, origin, first, into / "app")
    second = next_version(origin, tree, "1/030")
    store.begin(second, app)
    store.set_kept(first.id, True)
    copy_chunks(origin, store, second)
    store.finish(second.id)
    for path in app.rglob("*"):
        if path.is_file():
            path.chmod(0o600)
            path.write_bytes(b"")
    assert store.verify(first.id) == []


def test_a_full_disk_while_files_are_copied_damages_none(
    store: DiskStore,
    origin: MemoryStore,
    into: Path,
    tree: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    first = next_version(origin, tree)
    app = fetch(store, origin, first, into / "app")
    second = next_version(origin, tree, "1/030")
    store.begin(second, app)
    store.set_kept(first.id, True)
    copy_chunks(origin, store, second)

    def fail(*_: object) -> int:
        raise OSError(errno.ENOSPC, "full")

    with monkeypatch.context() as patch:
        patch.setattr(os, "copy_file_range", fail)
        with pytest.raises(DiskError):
            store.finish(second.id)
    store.finish(second.id)
    assert portrait(app) == portrait(tree)
    assert store.verify(first.id) == store.verify(second.id) == []


def test_versions_in_the_store_share_files(
    store: DiskStore, origin: MemoryStore, tree: Path
) -> None:
    first, second = next_version(origin, tree), next_version(origin, tree, "1/030")
    old = inodes(fetch(store, origin, first, None))
    new = inodes(fetch(store, origin, second, None))
    assert sum(old[path] == new[path] for path in new) == len(new) - 1
    store.drop(first.id)
    assert store.verify(second.id) == []


@pytest.fixture
def model(tmp_path: Path) -> Path:
    """A large file whose first and last chunks also have bytes of small files."""
    (root := tmp_path / "model").mkdir()
    write_file(root / "config", 10)
    write_file(root / "weights", 2 * MIB)
    write_file(root / "words", 10)
    return root


@pytest.mark.parametrize("config_bytes", [10, 11, 5000])
@pytest.mark.parametrize("is_installed", [False, True])
def test_a_large_file_between_changed_ones_is_shared_and_needs_no_room(
    store: DiskStore,
    origin: MemoryStore,
    model: Path,
    into: Path,
    monkeypatch: pytest.MonkeyPatch,
    config_bytes: int,
    is_installed: bool,
) -> None:
    target = into / "model" if is_installed else None
    old = inodes(fetch(store, origin, origin.ingest(model), target))
    write_file(model / "config", config_bytes, seed=2)
    write_file(model / "words", 10, seed=2)
    second = origin.ingest(model, name="model" if is_installed else "renamed")
    monkeypatch.setattr(parts, "free_bytes_at", lambda path: 300 * KIB)
    assert (store.shared_bytes(second) > 0.85 * second.size_bytes) != is_installed
    root = fetch(store, origin, second, target)
    assert inodes(root)["weights"] == old["weights"]
    assert portrait(root) == portrait(model) and store.verify(second.id) == []


def test_the_most_similar_version_is_shared_even_if_it_is_not_the_last(
    store: DiskStore, origin: MemoryStore, model: Path
) -> None:
    found = []
    for number, seed in enumerate((1, 2, 1)):
        write_file(model / "config", 10, number)
        write_file(model / "weights", 2 * MIB, seed)
        found.append(inodes(fetch(store, origin, origin.ingest(model), None))["weights"])
    assert found[0] == found[2] != found[1]


def rot(path: Path) -> None:
    """Damage a file as a disk does, without a new time."""
    status = path.stat()
    overwrite(path, status.st_size // 2, b"rot")
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


@pytest.mark.parametrize("way", ["reused", "not reused", "shared afterwards"])
def test_damage_of_a_stored_version_does_not_reach_the_next(
    store: DiskStore, origin: MemoryStore, tree: Path, tmp_path: Path, way: str
) -> None:
    first = next_version(origin, tree)
    store.begin(first, None)
    copy_chunks(origin, store, first)
    second = next_version(origin, tree, "1/030")
    if way == "shared afterwards":
        fetch(store, origin, second, None)
    rot(store.finish(first.id) / "large")
    if way == "not reused":
        with pytest.raises(UsageError, match="missing"):
            fetch(store, origin, second, None)
    elif way == "reused":
        store.begin(second, None)
        store.reuse(second.id, lambda index: None)
    fetch(store, origin, second, None)
    (volume := tmp_path / "volume").mkdir()
    assert store.link(second.id, volume)
    assert (volume / "large").read_bytes() == (tree / "large").read_bytes()


def test_a_shared_file_counts_as_freed_with_the_last_version_that_has_it(
    store: DiskStore, origin: MemoryStore, tree: Path
) -> None:
    for changed in ("1/030", "3/077"):
        fetch(store, origin, next_version(origin, tree, changed), None)
    listed = [one.artifact for one in store.candidates(cached=True, stored=True)]
    footprints = ((artifact, store.footprint(artifact, "bytes")) for artifact in listed)
    first, last = first_that_free(10 * MIB, "bytes", footprints).values()
    assert first < 100 * KIB and last >= (500 + 4 * COUNT) * KIB


def test_a_file_that_another_process_has_repaired_can_be_linked_again(
    store: DiskStore, origin: MemoryStore, tree: Path, into: Path, tmp_path: Path
) -> None:
    manifest = next_version(origin, tree)
    app = fetch(store, origin, manifest, into / "app")
    (volume := tmp_path / "volume").mkdir()
    for number, data in enumerate((b"edited" * 9000, (tree / "large").read_bytes())):
        overwrite(app / "large", 0, data)
        os.utime(app / "large", (number, number))
        assert bool(store.link(manifest.id, volume)) == bool(number)


@pytest.mark.parametrize("offset_bytes", [0, MIB, 2 * MIB - 7])
@pytest.mark.parametrize("way", ["patched", "restarted", "copied at once"])
def test_a_file_that_differs_in_a_few_bytes_does_not_change_the_old_one(
    origin: MemoryStore,
    model: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    offset_bytes: int,
    way: str,
) -> None:
    store, before = DiskStore(tmp_path / "store"), portrait(model)
    old = fetch(store, origin, origin.ingest(model), None)
    overwrite(model / "weights", offset_bytes, b"changed")
    second = origin.ingest(model)
    if way == "copied at once":
        monkeypatch.setattr(patches, "BYTES_MAX", 0)
    store.begin(second, None)
    copy_chunks(origin, store, second)
    is_waiting = way != "copied at once" and offset_bytes != MIB
    assert (old / "weights").stat().st_nlink == 1 + is_waiting, "receiving copies no large file"
    for index in range(second.chunk_count):
        assert store.read(second.id, index) == origin.read(second.id, index)
    if way == "restarted":
        store.close()
        store = DiskStore(tmp_path / "store")
    assert portrait(fetch(store, origin, second, None)) == portrait(model)
    assert portrait(old) == before and store.verify(second.id) == []
    store.close()


def test_versions_that_arrive_together_share_their_equal_files_when_they_are_linked(
    store: DiskStore, origin: MemoryStore, model: Path, tmp_path: Path
) -> None:
    versions = []
    for number in range(3):
        write_file(model / "config", 10 + number)
        overwrite(model / "weights", 0, b"other" if number == 2 else b"equal")
        versions.append((origin.ingest(model), portrait(model)))
        store.begin(versions[-1][0], None)
    for manifest, _ in versions:
        copy_chunks(origin, store, manifest)
        store.finish(manifest.id)
    folders = [tmp_path / str(number) for number in range(3)]
    for folder, (manifest, expected) in zip(folders, versions, strict=True):
        folder.mkdir()
        assert store.link(manifest.id, folder)
        assert portrait(folder) | {"": expected[""]} == expected
    first, second, third = (inodes(folder)["weights"] for folder in folders)
    assert first == second != third


def test_no_file_of_others_is_written_to_after_a_restart(
    origin: MemoryStore, into: Path, tree: Path, tmp_path: Path
) -> None:
    """The old version was moved away while a download that shares its files was interrupted."""
    store = DiskStore(tmp_path / "store")
    app = fetch(store, origin, next_version(origin, tree), into / "app")
    second = next_version(origin, tree, "1/030")
    store.begin(second, app)
    store.close()
    app.rename(into / "mine")
    for path in (into / "mine").rglob("*"):
        if path.is_file():
            path.chmod(0o600)
            path.write_bytes(b"mine")
    store = DiskStore(tmp_path / "store")
    fetch(store, origin, second, app)
    store.close()
    assert portrait(app) == portrait(tree)
    assert {path.read_bytes() for path in (into / "mine").rglob("*") if path.is_file()} == {b"mine"}


@pytest.mark.slow
@pytest.mark.guard("kill points")
@pytest.mark.parametrize("instant", [0.1, 0.4, 0.7, *range(-12, 0)])
def test_a_kill_at_any_instant(tmp_path: Path, tree: Path, instant: float) -> None:
    old = tmp_path / "old"
    shutil.copytree(tree, old)
    (tree / "1/030").write_bytes(b"c" * 4 * KIB)
    (tree / "5/new").write_bytes(b"new")
    fatal_call = fatal_call_at(tmp_path, tree, old, "strew's", instant)
    check_recovery(tmp_path, tree, old, "strew's", fatal_call)


def test_an_update_needs_room_only_for_what_changed(
    store: DiskStore,
    origin: MemoryStore,
    into: Path,
    tree: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    app = fetch(store, origin, next_version(origin, tree), into / "app")
    monkeypatch.setattr(parts, "free_bytes_at", lambda path: 300 * KIB)
    fetch(store, origin, next_version(origin, tree, "1/030"), app)
    assert portrait(app) == portrait(tree)
    with pytest.raises(DiskError, match="not enough space"):
        store.begin(next_version(origin, tree, *[f"{n // 20}/{n:03}" for n in range(20, 120)]), app)


@pytest.mark.parametrize("kept", [None, 0, 1])
def test_a_download_that_waits_disturbs_no_other_version(
    store: DiskStore, origin: MemoryStore, tmp_path: Path, into: Path, kept: int | None
) -> None:
    tree, manifests, portraits = tmp_path / "app", [], []
    tree.mkdir()
    write_file(tree / "a")
    write_file(tree / "b", seed=2)
    for number in range(3):
        (tree / "z").write_text(str(number))
        manifests.append(origin.ingest(tree))
        portraits.append(portrait(tree))
    first, second, waiting = manifests
    fetch(store, origin, first, into / "app")
    store.begin(waiting, into / "app")
    copy_chunks(origin, store, waiting)
    store.flush(waiting.id)
    assert portrait(into / "app") == portraits[0]
    store.set_kept(first.id, kept == 0)
    fetch(store, origin, second, into / "app")
    store.set_kept(second.id, kept == 1)
    store.gc(limit_bytes=0, dry_run=False)
    assert portrait(into / "app") == portraits[1]
    assert copy_chunks(origin, store, waiting) == 0
    for index in range(waiting.chunk_count):
        assert store.read(waiting.id, index) == origin.read(waiting.id, index)
    assert portrait(store.finish(waiting.id)) == portraits[2]
    (into / "app/a").write_text("edited")
    if kept is not None:
        assert portrait(store.path_of(manifests[kept].id)) == portraits[kept]


@pytest.mark.parametrize("changed_at", [None, 0, MIB // 4, MIB - 1])
def test_the_store_links_renamed_files_of_several_folders(
    store: DiskStore, origin: MemoryStore, tmp_path: Path, changed_at: int | None
) -> None:
    (both := tmp_path / "both").mkdir()
    held = {}
    for name in ("one", "two"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "weights").write_bytes(random.Random(name).randbytes(MIB))
        held[name] = fetch(store, origin, origin.ingest(tmp_path / name), None)
        shutil.copy(tmp_path / name / "weights", both / name)
    if changed_at is not None:
        overwrite(both / "two", changed_at, b"x")
    new = fetch(store, origin, origin.ingest(both), None)
    assert portrait(new) == portrait(both)
    assert (new / "one").samefile(held["one"] / "weights")
    assert (new / "two").samefile(held["two"] / "weights") == (changed_at is None)
    assert portrait(held["two"]) == portrait(tmp_path / "two")


def test_kept_versions_share_their_files_in_the_store_but_not_with_the_target(
    store: DiskStore, origin: MemoryStore, into: Path, tree: Path
) -> None:
    kept = []
    for changed in ("0/001", "0/002", "0/003"):
        kept.append(next_version(origin, tree, changed))
        app = fetch(store, origin, kept[-1], into / "app")
        store.set_kept(kept[-1].id, True)
    store._catalogue.deletion.close()
    first, second = (inodes(store.path_of(manifest.id)) for manifest in kept[:2])
    assert {path for path in first if first[path] != second[path]} == {"0/002"}
    assert not set(inodes(app).values()) & {*first.values(), *second.values()}
    assert [store.verify(manifest.id) for manifest in kept] == [[], [], []]


@pytest.mark.parametrize("changed", ["", "large"], ids=["folder", "file"])
def test_a_version_with_other_modes_changes_nothing_before_it_is_finished(
    store: DiskStore, origin: MemoryStore, into: Path, tree: Path, changed: str
) -> None:
    first = origin.ingest(tree / changed, name="app")
    app = fetch(store, origin, first, into / "app")
    store.set_kept(first.id, True)
    before = portrait(app)
    (tree / "large").chmod(0o755)
    second = origin.ingest(tree / changed, name="app")
    store.begin(second, app)
    assert portrait(app) == before and store.path_of(second.id) is None
    assert portrait(fetch(store, origin, second, app)) == portrait(tree / changed)
    assert portrait(store.path_of(first.id)) == before


def test_a_download_that_lacks_inodes_takes_none(
    store: DiskStore, origin: MemoryStore, into: Path, tree: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = fetch(store, origin, next_version(origin, tree), into / "app")
    monkeypatch.setattr(parts, "inodes_at", lambda folder: (COUNT // 2, 1000))
    fetch(store, origin, next_version(origin, tree, "1/030"), app)  # its links need none
    all_new = next_version(origin, tree, *inodes(tree).keys() - {"0/007"})
    with pytest.raises(DiskError) as refusal:
        store.begin(all_new, app)
    assert "df -i" in refusal.value.hint and os.listdir(into) == ["app"]


@pytest.mark.parametrize("is_pinned", [False, True])
def test_a_mounted_version_shares_files_with_the_installed_one(
    store: DiskStore, origin: MemoryStore, into: Path, model: Path, tmp_path: Path, is_pinned: bool
) -> None:
    first, expected = origin.ingest(model), (model / "weights").read_bytes()
    write_file(model / "config", 11)
    installed = fetch(store, origin, origin.ingest(model), into / "model")
    fetch(store, origin, first, None)
    if is_pinned:
        store.pin(first.id)
    (volume := tmp_path / "volume").mkdir()
    assert store.link(first.id, volume)
    assert (volume / "weights").samefile(installed / "weights") != is_pinned

    overwrite(installed / "weights", MIB, b"an edit")
    assert bool(store.link(first.id, volume)) == is_pinned
    fetch(store, origin, first, None)
    assert store.link(first.id, volume) and (volume / "weights").read_bytes() == expected
    assert b"an edit" in (installed / "weights").read_bytes()


def test_a_shared_file_counts_once_for_the_limit(
    store: DiskStore, origin: MemoryStore, model: Path, tmp_path: Path
) -> None:
    versions = []
    for number in range(3):
        write_file(model / "config", 100 + number)
        versions.append(origin.ingest(model))
        fetch(store, origin, versions[-1], None)
        assert 2 * MIB < store.own_bytes(0) < 2 * MIB + KIB
    (volume := tmp_path / "volume").mkdir()
    assert store.link(versions[0].id, volume)  # links outside of the store change nothing
    assert store.gc(limit_bytes=3 * MIB, dry_run=False) == []
    assert len(store.gc(limit_bytes=MIB, dry_run=False)) == 3
    assert store.own_bytes(-1) == 0
