"""Files that somebody wrote to after strew put them in place; see also `test_edit_table`."""

import contextlib
import errno
import os
import shutil
from pathlib import Path
from typing import Any

import pytest

from strew.content.manifest import Manifest
from strew.errors import DiskError, NotFoundError
from strew.store.disk import DiskStore
from strew.store.ingest.scanning import KeptAttributes
from strew.store.system.folders import folder_of
from strew.store.target import locks, mark
from tests.store.makers import (
    copy_chunks,
    fetch,
    noise,
    overwrite,
    portrait,
    write_file,
    write_tree,
)
from tests.support.memory_store import MemoryStore
from tests.support.rot import hide_write

pytestmark = pytest.mark.usefixtures("no_flushes")


def make_site(folder: Path, version: int) -> Path:
    folder.mkdir(parents=True)
    (folder / "conf").mkdir()
    (folder / "conf/site.ini").write_text(f"colour = {version}\n")
    (folder / "index.html").write_text(f"version {version}\n")
    write_file(folder / "logo", 200_000, seed=version)
    return folder


@pytest.fixture
def versions(origin: MemoryStore, tmp_path: Path) -> list[Manifest]:
    return [origin.ingest(make_site(tmp_path / f"v{n}/site", n)) for n in (1, 2, 3)]


def test_an_edited_file_is_named_also_after_it_was_hashed(
    store: DiskStore, origin: MemoryStore, versions: list[Manifest], into: Path
) -> None:
    site = fetch(store, origin, versions[0], into / "site")
    assert store.edited(versions[0].id) == ()
    (site / "conf/site.ini").write_text("colour = mine\n")
    assert store.edited(versions[0].id) == ("conf/site.ini",)
    assert store.verify(versions[0].id)
    assert store.edited(versions[0].id) == ("conf/site.ini",)
    assert not store.recheck(versions[0].id, 0)
    assert store.edited(versions[0].id) == ("conf/site.ini",)


@pytest.mark.parametrize("harm", ["deleted", "edited"])
def test_a_small_file_is_not_blamed_for_the_damage_of_its_neighbour(
    store: DiskStore, origin: MemoryStore, versions: list[Manifest], into: Path, harm: str
) -> None:
    """Both are in one chunk, and a link, as from the next release, has changed its ctime."""
    site = fetch(store, origin, versions[0], into / "site")
    while (site / "conf/site.ini").stat().st_ctime_ns <= mark.mark_at(str(site)).changed_ns:
        (into / "link").unlink(missing_ok=True)
        (into / "link").hardlink_to(site / "conf/site.ini")
    if harm == "deleted":
        (site / "index.html").unlink()
    else:
        (site / "index.html").write_text("mine")
    assert store.damaged(versions[0].id) == ("index.html",)


def test_a_single_edited_file_is_named(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, into: Path
) -> None:
    file = fetch(store, origin, manifest, into / "renamed")
    overwrite(file, 0, b"mine")
    store.verify(manifest.id)
    assert store.edited(manifest.id) == ("file",)


def test_a_repair_keeps_a_copy_of_what_was_edited(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, into: Path
) -> None:
    """Whoever asks for the same version again gets it, and loses nothing."""
    file = fetch(store, origin, manifest, into / "file")
    overwrite(file, 0, b"mine")
    fetch(store, origin, manifest, into / "file")
    assert file.read_bytes() == noise(600 * 1024)
    assert (into / "file.before-strew").read_bytes()[:4] == b"mine"
    assert "file.before-strew" in store.notes(manifest.id)[0]


def test_a_repair_of_a_tree_keeps_edits_also_by_a_store_that_knows_nothing(
    store: DiskStore, origin: MemoryStore, versions: list[Manifest], into: Path, tmp_path: Path
) -> None:
    site = fetch(store, origin, versions[0], into / "site")
    (site / "conf/site.ini").write_text("colour = mine\n")
    other = DiskStore(tmp_path / "other")
    fetch(other, origin, versions[0], into / "site")
    assert (site / "conf/site.ini").read_text() == "colour = 1\n"
    assert (site / "conf/site.ini.before-strew").read_text() == "colour = mine\n"
    assert "conf/site.ini.before-strew" in other.notes(versions[0].id)[0]
    other.close()
    (site / "conf/site.ini").write_text("colour = mine again\n")
    fetch(store, origin, versions[0], into / "site")
    assert (site / "conf/site.ini").read_text() == "colour = 1\n"
    assert (site / "conf/site.ini.before-strew-2").read_text() == "colour = mine again\n"


def test_the_next_version_keeps_a_copy_beside(
    store: DiskStore, origin: MemoryStore, versions: list[Manifest], into: Path
) -> None:
    site = fetch(store, origin, versions[0], into / "site")
    (site / "conf/site.ini").write_text("colour = mine\n")
    store.verify(versions[0].id)  # a peer asked for it: its signature is new by now
    fetch(store, origin, versions[1], into / "site")
    assert (site / "conf/site.ini").read_text() == "colour = 2\n"
    assert (site / "conf/site.ini.before-strew").read_text() == "colour = mine\n"
    (note,) = store.notes(versions[1].id)
    assert "conf/site.ini" in note and "before-strew" in note
    fetch(store, origin, versions[2], into / "site")
    assert (site / "conf/site.ini.before-strew").read_text() == "colour = mine\n"
    assert store.notes(versions[2].id) == (), "told once"
    assert sorted(path.name for path in into.iterdir()) == ["site"]


def test_a_file_that_was_only_touched_is_replaced(
    store: DiskStore, origin: MemoryStore, versions: list[Manifest], into: Path, tmp_path: Path
) -> None:
    """A restored backup has other times everywhere."""
    site = fetch(store, origin, versions[0], into / "site")
    for path in site.rglob("*"):
        path.touch()
    assert store.edited(versions[0].id) == ()
    fetch(store, origin, versions[1], into / "site")
    assert portrait(site) == portrait(tmp_path / "v2/site")
    assert store.notes(versions[1].id) == ()


def test_a_kept_folder_that_was_only_touched_stays_when_a_file_takes_its_place(
    store: DiskStore, origin: MemoryStore, versions: list[Manifest], manifest: Manifest, into: Path
) -> None:
    site = fetch(store, origin, versions[0], into / "site")
    store.set_kept(versions[0].id, True)
    (site / "index.html").touch()
    fetch(store, origin, manifest, into / "site")
    assert sorted(path.name for path in into.iterdir()) == ["site"]
    assert store.notes(manifest.id) == ()
    assert store.verify(versions[0].id) == []


def test_what_another_process_repairs_is_not_taken_for_edited(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, into: Path
) -> None:
    """`strew verify --repair` beside a node that noticed the damage, too."""
    file = fetch(store, origin, manifest, into / "file")
    overwrite(file, 0, b"half repaired")
    assert store.verify(manifest.id) and store.edited(manifest.id) == ("file",)
    lock = locks.lock(str(file))
    try:
        assert store.edited(manifest.id) == ()
        with pytest.raises(DiskError, match="is repairing"):
            store.begin(manifest, file)
    finally:
        os.close(lock)
    fetch(store, origin, manifest, file)
    assert file.read_bytes() == noise(600 * 1024)


def test_a_repair_that_goes_on_keeps_no_copy_of_its_own_work(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, into: Path
) -> None:
    """A transfer that failed begins again, some chunks later."""
    file = fetch(store, origin, manifest, into / "file")
    status = file.stat()
    overwrite(file, 0, b"rot")
    overwrite(file, 500 * 1024, b"rot")
    hide_write(file, status)
    first, *others = store.verify(manifest.id)
    assert others
    store.begin(manifest, file)
    store.put(manifest.id, first, origin.read(manifest.id, first))
    fetch(store, origin, manifest, file)
    assert file.read_bytes() == noise(600 * 1024)
    assert os.listdir(into) == ["file"]


def test_what_another_process_repairs_is_replaced_when_it_has_finished(
    store: DiskStore,
    origin: MemoryStore,
    manifest: Manifest,
    into: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A node repairs the file while 'strew verify --repair' has downloaded it again."""
    file = fetch(store, origin, manifest, into / "file")
    overwrite(file, 0, b"half repaired")
    other = DiskStore(tmp_path / "other")
    other.begin(manifest, file)
    copy_chunks(origin, other, manifest)
    monkeypatch.setattr(locks, "WAIT_S", 0.0)
    lock = locks.lock(str(file))
    try:
        with pytest.raises(DiskError, match="is repairing"):
            other.finish(manifest.id)
        assert file.read_bytes().startswith(b"half repaired")
    finally:
        os.close(lock)
    other.finish(manifest.id)
    other.close()
    assert file.read_bytes() == noise(600 * 1024)


def test_a_repair_writes_to_no_file_that_a_user_linked_there(
    store: DiskStore,
    origin: MemoryStore,
    manifest: Manifest,
    versions: list[Manifest],
    into: Path,
    tmp_path: Path,
) -> None:
    mine = tmp_path / "mine"
    mine.write_text("mine")
    file = fetch(store, origin, manifest, into / "file")
    site = fetch(store, origin, versions[0], into / "site")
    for artifact, target, path, content in (
        (manifest, file, file, noise(600 * 1024)),
        (versions[0], site, site / "conf/site.ini", b"colour = 1\n"),
    ):
        path.unlink()
        os.link(mine, path)
        fetch(store, origin, artifact, target)
        assert path.read_bytes() == content
        assert mine.read_text() == "mine"
        assert path.with_name(f"{path.name}.before-strew").samefile(mine)


@pytest.mark.parametrize("has_inodes", [True, False])
@pytest.mark.parametrize("then", ["update", "repair", "remove"])
def test_a_file_of_the_same_size_and_published_time_is_kept_also_after_a_peer_asked_for_it(
    store: DiskStore,
    into: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    then: str,
    has_inodes: bool,
) -> None:
    """Marks had no inodes at first."""
    when = 1_700_000_000_000_000_000
    origin = DiskStore(tmp_path / "origin")
    first, second = (
        origin.ingest(make_site(tmp_path / f"v{n}/site", n), kept=KeptAttributes(times=when))
        for n in (1, 2)
    )
    with monkeypatch.context() as patched:
        if not has_inodes:
            patched.setattr(mark.Mark, "_root_stamp", lambda self, status: 0)
        site = fetch(store, origin, first, into / "site")
    (site / "new").write_text("colour = 9\n")
    os.utime(site / "new", ns=(when, when))
    (site / "new").rename(site / "conf/site.ini")
    for index in range(first.chunk_count):
        with contextlib.suppress(NotFoundError):
            store.reader(first.id, index).close()
    if then == "update":
        fetch(store, origin, second, site)
    elif then == "repair":
        fetch(store, origin, first, site)
    else:
        assert "conf/site.ini" in store.uninstall(first.id)
    assert "colour = 9\n" in [path.read_text() for path in site.glob("conf/site.ini*")]
    origin.close()


def test_removing_an_artifact_keeps_empty_folders_of_users(
    store: DiskStore, origin: MemoryStore, versions: list[Manifest], into: Path, tmp_path: Path
) -> None:
    site = fetch(store, origin, versions[0], into / "site")
    (site / "logs").mkdir()
    assert store.uninstall(versions[0].id) == ("logs",)
    assert [path.name for path in site.iterdir()] == ["logs"]
    found = write_tree(into / "tree")
    before = portrait(found)
    fetch(store, origin, origin.ingest(write_tree(tmp_path / "tree")), found)
    store.uninstall(store.artifacts()[0].artifact)
    assert portrait(found) == before, "strew did not install it"


@pytest.mark.parametrize("is_broken", [False, True])
def test_a_touched_file_that_cannot_be_read_is_not_taken_for_edited(
    store: DiskStore,
    origin: MemoryStore,
    versions: list[Manifest],
    into: Path,
    monkeypatch: pytest.MonkeyPatch,
    is_broken: bool,
) -> None:
    """What the disk reads at the second try is compared; what it never does is set right."""
    site = fetch(store, origin, versions[0], into / "site")
    (site / "logo").touch()
    real, tries = os.preadv, 0

    def preadv(*words: Any) -> int:
        nonlocal tries
        tries += 1
        if is_broken or tries == 1:
            raise OSError(errno.EIO, "broken")
        return real(*words)

    with monkeypatch.context() as patched:
        patched.setattr(os, "preadv", preadv)
        assert store.edited(versions[0].id) == ()
        tries = 0
        fetch(store, origin, versions[1], site)
    assert (site / "logo.before-strew").exists() == is_broken, "it may have been edited"


@pytest.mark.parametrize("knows_old", [False, True])
@pytest.mark.parametrize("path", ["", "index.html"])
def test_a_file_of_the_same_size_and_published_time_is_kept_where_another_node_installed(
    store: DiskStore, into: Path, tmp_path: Path, path: str, knows_old: bool
) -> None:
    """The index knows nothing of the version in place, or only the one before."""
    when = 1_700_000_000_000_000_000
    origin = DiskStore(tmp_path / "origin")
    first, second, third = (
        origin.ingest(
            make_site(tmp_path / f"v{n}/site", n) / ("" if path else "index.html"),
            kept=KeptAttributes(times=when),
        )
        for n in (1, 2, 3)
    )
    site = into / "site"
    if knows_old:
        fetch(store, origin, first, site)
    other = DiskStore(tmp_path / "other")
    fetch(other, origin, second, site)
    other.close()
    mine = tmp_path / "mine"
    mine.write_text("version 9\n")
    os.utime(mine, ns=(when, when))
    mine.rename(site / path)
    fetch(store, origin, third, site)
    if path:
        assert (site / "index.html.before-strew").read_text() == "version 9\n"
        assert len(list(site.rglob("*"))) == 5, "all others were replaced"
    else:
        assert (into / "site.before-strew").read_text() == "version 9\n"
    origin.close()


@pytest.mark.parametrize("edit", ["added line", "other chunk"])
def test_an_edited_file_without_a_mark_is_kept(
    store: DiskStore, origin: MemoryStore, versions: list[Manifest], into: Path, edit: str
) -> None:
    """Version 0.1.0 left no marks. A peer asked for a chunk since."""
    site = fetch(store, origin, versions[0], into / "site")
    os.removexattr(site, mark.ATTRIBUTE)
    overwrite(site / "logo", 200_000 if edit == "added line" else 150_000, b"mine")
    with contextlib.suppress(NotFoundError):
        store.reader(versions[0].id, 0).close()
    fetch(store, origin, versions[1], site)
    assert b"mine" in (site / "logo.before-strew").read_bytes()


def test_a_repair_keeps_a_file_that_replaced_a_hard_link(
    store: DiskStore, into: Path, tmp_path: Path
) -> None:
    """Editors write a new file and rename it."""
    source = make_site(tmp_path / "site", 1)
    (source / "same").hardlink_to(source / "logo")
    origin = DiskStore(tmp_path / "origin")
    manifest = origin.ingest(source)
    site = fetch(store, origin, manifest, into / "site")
    assert (site / "same").samefile(site / "logo")
    (into / "new").write_text("mine")
    (into / "new").rename(site / "same")
    (site / "index.html").unlink()
    fetch(store, origin, manifest, site)
    assert (site / "same.before-strew").read_text() == "mine"
    assert (site / "same").samefile(site / "logo") and len(os.listdir(site)) == 5
    origin.close()


@pytest.mark.parametrize("path", ["", "index.html"])
def test_a_copy_with_published_times_is_replaced_without_the_index(
    into: Path, tmp_path: Path, path: str
) -> None:
    """Somebody moved it to another disk, where it has other inodes."""
    origin = DiskStore(tmp_path / "origin")
    first, second = (
        origin.ingest(
            make_site(tmp_path / f"v{n}/site", n) / path, name="app", kept=KeptAttributes(times=n)
        )
        for n in (1, 2)
    )
    for manifest in (first, second):
        store = DiskStore(tmp_path / manifest.name / str(manifest.root.time_ns))
        app = fetch(store, origin, manifest, into / "app")
        store.close()
        copy = shutil.copy2 if path else shutil.copytree
        copy(app, into / "copy")
        shutil.rmtree(app) if app.is_dir() else app.unlink()
        (into / "copy").rename(app)
    assert os.listdir(into) == ["app"]
    assert portrait(app) == portrait(tmp_path / "v2/site" / path)
    origin.close()


@pytest.mark.parametrize("times", [False, True])
@pytest.mark.parametrize(
    ("path", "damage"),
    [
        ("", "cut off"),
        ("", "other bytes"),
        *(("logo", how) for how in ("cut off", "other", "gone")),
    ],
)
def test_an_interrupted_repair_is_no_edit(
    tmp_path: Path, into: Path, path: str, damage: str, times: bool
) -> None:
    """The node goes on with it, and others keep no copy of what it did."""
    source = make_site(tmp_path / "site", 1)
    origin = DiskStore(tmp_path / "origin")
    manifest = origin.ingest(
        source if path else source / "logo", name="app", kept=KeptAttributes(times=times)
    )
    store = DiskStore(tmp_path / "store")
    app = fetch(store, origin, manifest, into / "app")
    status = (app / path).stat()
    if damage == "cut off":
        os.truncate(app / path, 10)
    else:
        overwrite(app / path, 0, b"rot")
        overwrite(app / path, 190_000, b"rot")
    hide_write(app / path, status)
    if damage == "gone":
        (app / path).unlink()
    assert len(store.verify(manifest.id)) > 1
    store.begin(manifest, app)
    copy_chunks(origin, store, manifest, at_most=1)
    store.close()
    store = DiskStore(tmp_path / "store")
    assert not store.bitfield(manifest.id).complete and store.edited(manifest.id) == ()
    store.close()
    other = DiskStore(tmp_path / "other")
    fetch(other, origin, manifest, app)
    other.close()
    assert os.listdir(into) == ["app"]
    assert portrait(app) == portrait(source if path else source / "logo")
    origin.close()


@pytest.mark.parametrize("number", [errno.EIO, errno.EMFILE])
def test_an_edited_file_that_cannot_be_read_is_not_overwritten(
    store: DiskStore,
    origin: MemoryStore,
    versions: list[Manifest],
    into: Path,
    monkeypatch: pytest.MonkeyPatch,
    number: int,
) -> None:
    site = fetch(store, origin, versions[0], into / "site")
    (site / "conf/site.ini").write_text("colour = 9\n")

    def fail(*words: Any) -> int:
        raise OSError(number, "broken")

    with monkeypatch.context() as patched:
        patched.setattr(os, "preadv", fail)
        patched.setattr(os, "copy_file_range", fail)
        with contextlib.nullcontext() if number == errno.EIO else pytest.raises(DiskError):
            store.begin(versions[0], site)
    fetch(store, origin, versions[0], site)
    assert (site / "conf/site.ini").read_text() == "colour = 1\n"
    assert (site / "conf/site.ini.before-strew").read_text() == "colour = 9\n"


@pytest.mark.parametrize("then", ["update", "repair", "remove"])
def test_a_file_that_an_editor_replaced_while_it_was_open_for_peers_is_kept(
    store: DiskStore, origin: MemoryStore, versions: list[Manifest], into: Path, then: str
) -> None:
    """It has the same length, and the open descriptor still leads to the published content."""
    site = fetch(store, origin, versions[0], into / "site")
    store.reader(versions[0].id, 0).close()
    (site / "new").write_text("colour = 9\n")
    os.utime(site / "new", (5, 5))
    (site / "new").rename(site / "conf/site.ini")
    if then == "remove":
        store.uninstall(versions[0].id)
    else:
        fetch(store, origin, versions[then == "update"], site)
        assert (site / "conf/site.ini").read_text() != "colour = 9\n"
    assert "colour = 9\n" in [path.read_text() for path in site.glob("conf/site.ini*")]


def test_a_mark_whose_write_was_late_is_written_again(tmp_path: Path, monkeypatch: Any) -> None:
    """Otherwise a busy machine would hash a file of any size whenever it is used."""
    path, waited_s = write_file(tmp_path / "file", 10), []
    write, writes = mark.Mark.write, []

    def write_late_once(self: mark.Mark, *place: Any) -> None:
        write(self, *place)
        writes.append(self.changed_ns)
        while len(writes) == 1 and path.stat().st_ctime_ns <= self.changed_ns:
            os.utime(path)

    monkeypatch.setattr(mark.Mark, "write", write_late_once)
    monkeypatch.setattr(mark.time, "sleep", waited_s.append)
    with folder_of(str(path)) as (folder_fd, name):
        mark.Mark().write_checked(folder_fd, name, name)
    assert len(writes) > 1 and path.stat().st_ctime_ns <= mark.mark_at(str(path)).changed_ns
    assert waited_s[0] >= 0.008  # an edit within the allowed time would not be seen
