"""What `strew get` and `strew cp` do to the files at their target."""

import errno
import os
import random
import shutil
import subprocess
from pathlib import Path

import msgspec
import pytest

from strew.content.excerpt import Excerpt
from strew.content.selection import Selection
from strew.errors import DiskError, UsageError
from strew.packing.bases import key_of
from strew.store.chunks.placement import Placement
from strew.store.disk import DiskStore
from strew.store.merge import merging
from strew.store.merge.target_paths import TargetPaths
from strew.store.system.signatures import signature_of
from strew.store.target.mark import UNFINISHED, Mark, MarkedArtifact, _decoded, mark_at
from tests.store.merges import after_a_tick, edit_unnoticed, merge, picture, texts, write

pytestmark = pytest.mark.usefixtures("no_flushes")

MIB = 1 << 20

ARCHIVE = {"times": True, "deletes": "none", "owners": "permitted", "is_archive": True}


@pytest.fixture
def source(tmp_path: Path) -> Path:
    return write(tmp_path / "source/m", {"a": "1", "sub/b": "2"})


@pytest.fixture
def target(tmp_path: Path) -> Path:
    (tmp_path / "host").mkdir()
    return tmp_path / "host/m"


def kept(target: Path, shelf: int = 1) -> dict[str, str]:
    return texts(target.parent / ".before-strew" / str(shelf) / target.name)


def shards(top: Path, seed: int = 1, count: int = 4) -> Path:
    rng = random.Random(seed)
    return write(top, {f"shard{number}": rng.randbytes(MIB) for number in range(count)})


def test_a_folder_of_the_user_keeps_its_other_files(source: Path, target: Path) -> None:
    write(target, {"a": "old", "key": "mine", "sub/b": "2", "sub/log": "mine", "db/rows": "mine"})
    os.mkfifo(target / "pipe")
    untouched = [target / path for path in (".", "key", "sub", "sub/b", "db", "pipe")]
    inodes = [path.stat().st_ino for path in untouched]
    done = merge(source, target)
    mine = dict.fromkeys(("key", "sub/log", "db/rows"), "mine")
    assert texts(target) == {"a": "1", "sub/b": "2", **mine}
    assert [path.stat().st_ino for path in untouched] == inodes
    assert kept(target) == {"a": "old"} and "kept 1 file ('a') that was replaced in" in done.notes
    assert sorted(os.listdir(target.parent)) == [".before-strew", "m"]
    assert (target.parent / ".before-strew").stat().st_mode & 0o77 == 0
    assert (target / "sub/b").stat().st_nlink == 1 and not done.merged.in_one_step


def modes(top: Path, *paths: str) -> list[int]:
    return [(top / path).stat().st_mode & 0o777 for path in paths]


def chmod(top: Path, given: dict[str, int]) -> None:
    for path, mode in given.items():
        (top / path).chmod(mode)
        after_a_tick(top / path)


@pytest.mark.guard("security hole")
def test_only_an_archive_opens_a_private_folder_and_says_so(source: Path, target: Path) -> None:
    source.chmod(0o755)
    write(target, {"secret": "mine"}).chmod(0o700)
    assert merge(source, target).notes == "" and modes(target, ".") == [0o700]
    assert "was opened to other users" in merge(source, target, **ARCHIVE).notes


@pytest.mark.guard("security hole")
@pytest.mark.parametrize("deletes", ["own", "all"])
def test_a_mode_is_set_only_if_that_of_the_source_has_changed(source, target, deletes) -> None:
    paths = (".", "sub", "a", "sub/b", "c")
    chmod(
        write(source, {"c": "3"}),
        dict(zip(paths, (0o755, 0o755, 0o644, 0o644, 0o600), strict=True)),
    )
    merge(source, target)
    chmod(target, {".": 0o700, "sub": 0o750, "a": 0o600, "sub/b": 0o664})
    for text in ("2", "new"):
        done = merge(write(source, {"a": text, "sub/b": text}), target, deletes=deletes)
        assert modes(target, *paths) == [0o700, 0o750, 0o600, 0o664, 0o600] and not done.notes
    chmod(source, dict(zip(paths, (0o775, 0o700, 0o755, 0o640, 0o644), strict=True)))
    for _ in range(2):
        merge(source, target, deletes=deletes)
        assert modes(target, *paths) == [0o700, 0o700, 0o700, 0o640, 0o644]


@pytest.mark.parametrize("has_manifest", [False, True])
def test_modes_stay_at_a_target_whose_mark_has_none(source, target, has_manifest) -> None:
    paths = ("a", "sub/b", "c", "d")
    chmod(write(source, {"c": "3", "d": "4"}), dict.fromkeys(paths, 0o644))
    manifest = merge(source, target).manifest
    mark = Mark()
    mark.header = b"strew\x01"
    mark.record = MarkedArtifact.of(manifest.id, "", manifest.raw * has_manifest)
    mark.add_root("m")
    for path in paths:
        mark.add_file(path, signature_of((target / path).stat()))
    TargetPaths.of(target, is_tree=True).write_mark(mark)
    chmod(target, {"a": 0o755, "sub/b": 0o664, "c": 0o664})
    chmod(write(source, {"c": "new"}), {"d": 0o600})
    for _ in range(2):
        merge(source, target)
        assert modes(target, "a", "sub/b") == [0o755, 0o664]
        assert modes(target, "c", "d") == ([0o664, 0o600] if has_manifest else [0o644, 0o644])


@pytest.mark.guard("lost data")
@pytest.mark.parametrize("pattern", ["m", "/m/", "m*", "m/***", "{m,a}"])
def test_an_exclusion_of_the_source_itself_changes_nothing(source, target, pattern) -> None:
    selection = Selection.of(None, pattern)
    whole = merge(source, target).manifest
    write(target, {"own": "mine"})
    with pytest.raises(UsageError, match="the folder 'm' itself"):
        merge(source, target, deletes="all", selection=selection)
    with pytest.raises(UsageError, match="the folder 'm' itself"):
        Excerpt(whole, selection)
    merge(source, target, deletes="none", selection=Selection.of(None, "./**/m"))
    merge(write(source, {"m/x": "3"}), target, selection=selection)
    assert texts(target) == {"a": "1", "sub/b": "2", "own": "mine"}


@pytest.mark.guard("security hole")
def test_a_single_file_keeps_its_stricter_mode(source: Path, target: Path) -> None:
    chmod(source, {"a": 0o644})
    merge(source / "a", target)
    chmod(target, {".": 0o600})
    merge(write(source, {"a": "new"}) / "a", target)
    assert (target.read_text(), modes(target, ".")) == ("new", [0o600])


@pytest.mark.guard("lost data")
@pytest.mark.parametrize("keeps_manifest", [False, True])
@pytest.mark.parametrize("new", ["1", "longer"])
@pytest.mark.parametrize("path", ["", "a"])
def test_an_edit_with_the_same_size_and_time_is_kept(source, target, keeps_manifest, new, path):
    merge(source / path, target, keeps_manifest=keeps_manifest)
    edit_unnoticed(file := target if path else target / "a", "X")
    merge(write(source, {"a": new}) / path, target, keeps_manifest=keeps_manifest)
    assert file.read_text() == new
    assert list(texts(target.parent / ".before-strew").values()) == ["X"]


def test_files_with_other_inodes_are_judged_by_their_content(source: Path, target: Path) -> None:
    merge(source, target)
    for path in ("a", "sub/b"):
        shutil.copy2(target / path, target / "new").rename(target / path)
    merge(write(source, {"a": "new"}), target)
    merge(write(source, {"sub/b": "new"}), target)
    assert os.listdir(target.parent) == ["m"]


@pytest.mark.parametrize("flags", [{}, ARCHIVE])
def test_targets_inside_each_other_keep_nothing_aside(source: Path, target: Path, flags) -> None:
    for number, path in enumerate(("", "sub", "", "sub/b", "sub", "sub/b", ""), 1):
        write(source, {"sub/b": "x" * number})
        assert merge(source / path, target / path, **flags).notes == ""
    assert not list(target.parent.rglob(".before-strew"))


def test_an_archive_overwrites_what_rsync_overwrites(source: Path, target: Path) -> None:
    write(target, {"a": "by rsync", "sub": "a file", "log": "mine"})
    assert merge(source, target, **ARCHIVE).notes == ""
    assert merge(source, write(target, {"a": "by git"}), **ARCHIVE).merged.replaced_files == 1
    assert texts(target) == {**texts(source), "log": "mine"} and os.listdir(target.parent) == ["m"]


def test_a_file_that_was_there_already_never_becomes_strews(source: Path, target: Path) -> None:
    write(target, {"sub/b": "2"})
    merge(source, target)
    shutil.rmtree(source / "sub")
    assert merge(source, target).merged.kept_files == 0
    assert texts(target) == {"a": "1", "sub/b": "2"}


def test_what_has_left_the_source_is_kept_aside_and_counted(source: Path, target: Path) -> None:
    write(target, {"sub/log": "mine"})
    write(source, {"sub/c": "3", "other/d": "4"})
    merge(source, target)
    write(target, {"sub/c": "edited"})
    for folder in ("sub", "other"):
        shutil.rmtree(source / folder)
    done = merge(source, target)
    assert (done.merged.deleted_files, done.merged.kept_files) == (0, 2)
    assert kept(target) == {"other/d": "4", "sub/b": "2"}
    assert texts(target) == {"a": "1", "sub/c": "edited", "sub/log": "mine"}
    assert not (target / "other").exists()


def test_the_note_has_the_size_and_a_command_that_frees_it(source, tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("SUDO_USER", raising=False)
    target = write(tmp_path / "my host", {}) / "m"
    os.link(shards(source, count=2) / "shard0", source / "twin")
    merge(source, target)
    for name in ("shard0", "shard1", "twin"):
        (source / name).unlink()
    note, _, command = merge(source, target).notes.partition(" (to free the space there: ")
    assert note == (
        "kept 3 files ('shard0', 'shard1', 'twin') that the source lacks in "
        "~/'my host/.before-strew/1': 2.00 MiB"
    )
    subprocess.run(command.removesuffix(")"), shell=True, check=True)
    assert not os.listdir(target.parent / ".before-strew") and texts(target) == texts(source)


def test_the_command_frees_only_what_its_own_run_has_kept(source, target, monkeypatch) -> None:
    monkeypatch.setenv("SUDO_USER", "login")
    write(target, {"a": "mine"})
    merge(source, target)
    write(target, {"sub/log": "mine"})
    shutil.rmtree(source / "sub")
    write(source, {"sub": "a file"})
    command = merge(source, target, replaces=True).notes.partition(" space there: ")[2]
    assert command.startswith("sudo ") == (os.geteuid() == 0)
    subprocess.run(command.removeprefix("sudo ").removesuffix(")"), shell=True, check=True)
    assert texts(target.parent / ".before-strew") == {"1/m/a": "mine"}


def test_delete_leaves_the_data_folders_of_strew(source: Path, target: Path) -> None:
    keys = {".local/share/strew/client/key": "1", "srv/data/fleet.key": "2"}
    write(target, {**keys, ".local/other": "3", "srv/other": "4"})
    DiskStore(target / "srv/data").close()
    done = merge(source, target, deletes="all")
    assert all((target / path).read_text() == text for path, text in keys.items())
    assert done.merged.deleted_files == 2 and "leaves the data folders of strew" in done.notes


@pytest.mark.parametrize("replaces", [False, True])
def test_each_job_leaves_its_results_on_the_host(tmp_path, target: Path, replaces: bool) -> None:
    for month in ("jan", "feb", "mar"):
        shutil.rmtree(tmp_path / "out", ignore_errors=True)
        out = write(tmp_path / "out", {month: month, "log": month})
        merge(out, target, replaces=replaces)
    assert texts(target.parent) == {"m/mar": "mar", "m/log": "mar"}
    assert texts(target.parent / ".before-strew") == {"1/m/jan": "jan", "2/m/feb": "feb"}


def version(source: Path, *paths: str) -> Path:
    """Give the source only these files. Each has its path as its text."""
    shutil.rmtree(source)
    return write(source, {path: path for path in paths})


@pytest.mark.guard("lost data")
@pytest.mark.parametrize("mine", [{}, {"log": "mine", "b": "edited"}])
def test_a_name_deletes_the_unedited_files_of_its_earlier_versions(source, target, mine) -> None:
    merge(version(source, "a", "b", "c"), target, name_digest="model")
    merge(version(source, "sub/d"), write(target, mine), name_digest="model", deletes="none")
    (target / "sub/d").unlink()
    merge(source, target, deletes="none")  # a repair
    done = merge(version(source, "c/e"), target, name_digest="model")
    assert texts(target) == {"c/e": "c/e", **mine} and os.listdir(target.parent) == ["m"]
    assert (done.merged.deleted_files, done.notes) == (2 if mine else 3, "")


@pytest.mark.guard("lost data")
@pytest.mark.parametrize("keeps_manifest", [False, True])
@pytest.mark.parametrize("new", ["b", "a/b"])
def test_a_name_keeps_an_edit_with_the_old_time(source, target, keeps_manifest, new) -> None:
    merge(version(source, "a"), target, name_digest="model", keeps_manifest=keeps_manifest)
    edit_unnoticed(target / "a", "X")
    merge(version(source, new), write(target, {"log": "mine"}), name_digest="model")
    assert kept(target) == {"a": "X"}


@pytest.mark.guard("lost data")
@pytest.mark.parametrize("other", ["", "other"])
def test_a_name_deletes_nothing_that_came_in_another_way(source, target, other: str) -> None:
    merge(version(source, "left", "same"), target, name_digest=other)
    for step in "12":
        merge(version(source, "same", step), target, name_digest="model", deletes="none")
    merge(version(source, "3"), target, name_digest="model")
    merge(version(source, "4"), target, name_digest=other)
    assert (set(kept(target)), set(kept(target, 2))) == ({"left", "same"}, {"3"})


@pytest.mark.parametrize(
    ("record", "aside"),
    [(("model", "id"), ""), (("model", UNFINISHED), "1"), (("-", "id"), "1"), ((), "1")],
)
def test_a_name_updates_a_folder_whose_mark_has_a_short_record(
    source, target, record, aside
) -> None:
    merge(version(source, "same", "1"), target)
    mark = mark_at(str(target))
    mark.record = _decoded(msgspec.msgpack.encode(record))
    TargetPaths.of(target, is_tree=True).write_mark(mark)
    for step in "23":
        merge(version(source, "same", step), target, name_digest="model")
    assert "".join(texts(target.parent / ".before-strew").values()) == aside


@pytest.mark.guard("lost data")
@pytest.mark.parametrize(
    ("first", "killed", "aside"), [("model", "model", ""), ("model", "", "12"), ("", "model", "12")]
)
def test_a_kill_gives_no_file_to_another_name(source, target, monkeypatch, first, killed, aside):
    def kill(_):
        raise Killed

    merge(version(source, "1"), write(target, {"log": "mine"}), name_digest=first)
    with monkeypatch.context() as patch, pytest.raises(Killed):
        patch.setattr(merging.Merging, "_settle", kill)
        merge(version(source, "1", "2"), target, name_digest=killed)
    target.touch()  # a file with a later ctime is kept aside after a kill, whatever its name
    merge(version(source, "3"), target, name_digest="model")
    assert set(kept(target)) == set(aside) and set(texts(target)) == {"3", "log"}


def test_an_update_keeps_no_old_version(source: Path, target: Path) -> None:
    for seed in range(3):
        assert merge(shards(source, seed, count=1), target).notes == ""
    assert os.listdir(target.parent) == ["m"]


def test_a_file_that_gives_way_to_a_folder_or_a_link_is_kept(source: Path, target: Path) -> None:
    merge(source, target)
    for path in ("a", "sub/b"):
        (source / path).unlink()
    (source / "sub/b").symlink_to("../a")
    merge(write(source, {"a/inner": "3"}), target)
    assert picture(target) == picture(source) and kept(target) == {"a": "1", "sub/b": "2"}


def test_nothing_leaves_if_it_cannot_be_kept(source: Path, target: Path) -> None:
    merge(source, target)
    write(target.parent, {".before-strew": "", f".before-strew-{os.geteuid()}": ""})
    (source / "a").unlink()
    with pytest.raises(DiskError, match="cannot keep files in"):
        merge(source, target)
    assert texts(target) == {"a": "1", "sub/b": "2"}


def test_a_file_that_appears_after_the_plan_is_kept_and_named(source, target, monkeypatch) -> None:
    carry_out = merging.Merging.carry_out

    def late(self):
        write(target, {"a": "late"})
        return carry_out(self)

    monkeypatch.setattr(merging.Merging, "carry_out", late)
    assert "kept 1 file ('a')" in merge(source, write(target, {"log": "mine"})).notes
    assert kept(target) == {"a": "late"}


def test_an_empty_source_removes_nothing(source: Path, target: Path) -> None:
    merge(source, target)
    source.rename(source.with_name("away"))
    done = merge(write(source, {}), target)
    assert texts(target) == {"a": "1", "sub/b": "2"} and "the source has no files" in done.notes
    assert merge(write(source, {"a": "1"}), target).merged.kept_files == 1
    (source / "a").unlink()
    merge(source, target, deletes="all")
    assert os.listdir(target) == []


def test_excluded_files_stay_even_with_delete(source: Path, target: Path) -> None:
    write(target, {".env": "live", "data/db": "rows", "junk/x": "x", "junk/.env": "e", "a": "old"})
    merge(source, target, deletes="all", selection=Selection.of(None, [".env", "data/"]))
    staying = {".env": "live", "data/db": "rows", "junk/.env": "e"}
    assert texts(target) == {"a": "1", "sub/b": "2", **staying}
    assert os.listdir(target.parent) == ["m"]


@pytest.mark.guard("lost data")
def test_a_folder_stays_when_it_has_only_excluded_files(source: Path, target: Path) -> None:
    selection = Selection.of(None, "*.out")
    merge(write(source / "logs", {}).parent, target, selection=selection)
    merge(write(source, {"logs/trial.out": "1"}), target, selection=selection)
    assert os.listdir(target / "logs") == []
    shutil.rmtree(source / "logs")
    merge(source, target)
    assert picture(target) == picture(source)


def test_what_was_left_out_once_is_still_strews(source: Path, target: Path) -> None:
    merge(source, target)
    shutil.rmtree(source / "sub")
    merge(write(source, {"a": "2"}), target, selection=Selection.of("a", None))
    merge(write(source, {"a": "3"}), target, deletes="none")
    assert texts(target) == {"a": "3", "sub/b": "2"}
    assert merge(source, target).merged.kept_files == 1 and os.listdir(target) == ["a"]


def test_no_run_overwrites_what_another_has_kept(source: Path, target: Path) -> None:
    earlier = {"first/m/a": "of a released version", "last/m/a": "also", "9/m/a": "nine"}
    aside = write(target.parent / ".before-strew", earlier)
    for number in (10, 11, 12):
        merge(source, write(target, {"a": f"edit {number}"}))
    assert texts(aside) == earlier | {f"{n}/m/a": f"edit {n}" for n in (10, 11, 12)}


def test_a_folder_is_kept_after_the_files_of_strew_in_it(source: Path, target: Path) -> None:
    merge(source, target)
    shutil.rmtree(source / "sub")
    done = merge(write(source, {"sub": "3"}), write(target, {"sub/c": "mine"}), replaces=True)
    assert (kept(target), kept(target, 2)) == ({"sub/b": "2"}, {"sub/c": "mine"})
    assert ".before-strew/2: 5 B" in done.notes


def test_a_kept_file_never_takes_the_place_of_a_kept_folder(source: Path, target: Path) -> None:
    for mine in ({"a": "first"}, {"a/inner": "only copy"}, {"a": "last"}):
        shutil.rmtree(target, ignore_errors=True)
        merge(source, write(target, mine), replaces=True)
    assert sorted(texts(target.parent / ".before-strew").values()) == ["first", "last", "only copy"]


def test_an_edit_with_the_published_time_is_not_lost(source: Path, target: Path) -> None:
    merge(write(source, {"c": "3"}), target, times=True)
    for name in ("a", "c"):
        time_ns = (target / name).stat().st_mtime_ns
        (target / name).write_text("X")
        os.utime(target / name, ns=(time_ns, time_ns))
    (source / "c").unlink()
    merge(write(source, {"a": "new"}), target, times=True)
    assert kept(target) == {"a": "X", "c": "X"}


def test_delete_keeps_nothing_of_an_edited_file(source: Path, target: Path) -> None:
    merge(source, target)
    merge(source, write(target, {"a": "edited"}), deletes="all")
    assert texts(target.parent) == {"m/a": "1", "m/sub/b": "2"}


def test_a_single_file_is_kept_where_no_wildcard_finds_it(tmp_path: Path, target: Path) -> None:
    site = write(target, {"site": "mine"}) / "site"
    merge(write(tmp_path, {"site": "1"}) / "site", site)
    assert merge(write(tmp_path, {"site": "2"}) / "site", site).notes == ""
    assert sorted(os.listdir(target)) == [".before-strew", "site"] and site.read_text() == "2"
    assert texts(target / ".before-strew") == {"1/site": "mine"}


def test_a_folder_in_the_way_is_refused_before_any_change(source: Path, target: Path) -> None:
    write(target, {"a/inner": "mine", "sub": "a file"})
    with pytest.raises(UsageError, match="is a folder with other files"):
        merge(source, target)
    assert texts(target.parent) == {"m/a/inner": "mine", "m/sub": "a file"}
    merge(source, target, replaces=True)
    assert texts(target) == texts(source) and kept(target) == {"a/inner": "mine", "sub": "a file"}


@pytest.mark.guard("invariant 4")
def test_no_link_below_the_target_is_followed(source: Path, target: Path, tmp_path: Path) -> None:
    outside = write(tmp_path / "outside", {"b": "theirs"})
    write(target, {})
    (target / "sub").symlink_to(outside)
    (target / "a").symlink_to(outside / "b")
    (target / "other").symlink_to(outside)
    merge(source, target, deletes="all")
    assert picture(target) == picture(source) and texts(outside) == {"b": "theirs"}


def test_a_link_to_another_disk_is_filled(source: Path, target: Path, tmp_path: Path) -> None:
    target.symlink_to(write(tmp_path / "big/m", {"log": "mine"}))
    merge(source, target)
    assert target.is_symlink() and texts(tmp_path / "big/m") == {**texts(source), "log": "mine"}


@pytest.mark.guard("lost data")
@pytest.mark.parametrize("is_there", [False, True])
def test_no_folder_is_replaced_and_no_unchanged_file_touched(source, target, is_there) -> None:
    inode = write(target, {}).stat().st_ino if is_there else None
    assert merge(source, target).merged.in_one_step != is_there
    inode, unchanged = inode or target.stat().st_ino, (target / "sub", target / "sub/b")
    before = [(path.stat().st_ino, path.stat().st_ctime_ns) for path in unchanged]
    assert not merge(write(source, {"a": "new"}), target).merged.in_one_step
    assert [(path.stat().st_ino, path.stat().st_ctime_ns) for path in unchanged] == before
    assert target.stat().st_ino == inode and os.listdir(target.parent) == ["m"]


def test_only_the_changed_files_are_staged(source: Path, target: Path) -> None:
    merge(shards(source / "large").parent, target)
    merge(write(source, {"sub/b": "new"}), target, share=0)
    (part,) = target.parent.glob(".*.part")
    assert {path.name for path in part.rglob("*") if path.is_file()} <= {"b"}


def test_a_new_folder_below_the_target_appears_in_one_step(source, target, monkeypatch) -> None:
    merge(source, target)
    seen, rename = set(), os.rename

    def watched(*arguments, **flags):
        rename(*arguments, **flags)
        seen.add(len(texts(target / "new")))

    monkeypatch.setattr(os, "rename", watched)
    merge(write(source, {"new/x": "1", "new/deep/y": "2", "new/z": "3"}), target)
    assert seen - {0} == {3}


def test_a_job_that_works_in_the_folder_stays_in_it(source: Path, target: Path) -> None:
    merge(source, target)
    with subprocess.Popen(["sh", "-c", "read x; cp a result"], cwd=target, stdin=subprocess.PIPE):
        done = merge(write(source, {"a": "new"}), target)
    assert texts(target)["result"] == "new" and not done.notes


@pytest.mark.parametrize("path", [".", "sub"])
def test_new_files_get_the_group_of_their_folder(source: Path, target: Path, path: str) -> None:
    groups = [4321] if os.geteuid() == 0 else set(os.getgroups()) - {os.getegid()}
    group = next(iter(groups), os.getegid())
    write(target, {"sub/log": "mine"})
    os.chown(target / path, -1, group)
    (target / path).chmod(0o2755)
    merge(source, target)
    assert (target / path / {".": "a", "sub": "b"}[path]).stat().st_gid == group
    assert (target / path).stat().st_mode & 0o2000 and sorted(os.listdir(target)) == ["a", "sub"]


def test_times_are_set_on_files_that_are_there(source: Path, target: Path) -> None:
    os.link(source / "a", source / "twin")
    merge(source, target)
    for path in (*source.rglob("*"), source):
        os.utime(path, (1_000_000, 1_000_000))
    assert merge(source, target, times=True).fetched_bytes == 0
    assert picture(target, times=True) == picture(source, times=True)
    assert (target / "a").samefile(target / "twin")
    assert merge(write(source, {"sub/b": "new"}), target, times=True).notes == ""


def test_another_name_of_a_file_is_never_changed(source: Path, target: Path) -> None:
    merge(source, target)
    os.link(target / "a", snapshot := target.with_name("snapshot"))
    (source / "a").chmod(0o700)
    merge(source, target)
    assert picture(target) == picture(source) and snapshot.stat().st_mode & 0o100 == 0


def test_data_where_the_source_has_a_hole_is_replaced(source: Path, target: Path) -> None:
    os.truncate(source / "a", MIB)
    write(target, {"a": b"1" + bytes(MIB - 2) + b"x"})
    merge(source, target)
    assert picture(target) == picture(source)


@pytest.fixture
def read_bytes(monkeypatch: pytest.MonkeyPatch, target: Path):
    """Gives the bytes that were read from the target since the last call, until it was changed."""
    counted, preadv, settle = [0], os.preadv, merging.Merging.carry_out
    totals = []

    def counting(fd, buffers, offset):
        count = preadv(fd, buffers, offset)
        counted[0] += count * os.readlink(f"/proc/self/fd/{fd}").startswith(str(target.parent))
        return count

    def settling(self):
        totals.append(counted[0])
        return settle(self)

    def since() -> int:
        counted[0] = 0
        return totals[-1]

    monkeypatch.setattr(os, "preadv", counting)
    monkeypatch.setattr(merging.Merging, "carry_out", settling)
    return since


@pytest.mark.slow
@pytest.mark.parametrize("is_found", [False, True])
def test_unchanged_files_are_not_read_again(source, target, read_bytes, is_found) -> None:
    shards(source, count=8)
    if is_found:
        shutil.copytree(source, target)
    merge(source, target)
    read_bytes()
    merge(source, target)
    assert read_bytes() == 0
    merge(write(source, {"a": "longer", "shard3": "short"}), target)
    assert read_bytes() < MIB and picture(target) == picture(source)


def test_reading_all_finds_a_file_that_has_rotted(source: Path, target: Path) -> None:
    merge(source, target)
    status = (target / "a").stat()
    (target / "a").write_text("X")
    os.utime(target / "a", ns=(status.st_atime_ns, status.st_mtime_ns))
    assert merge(source, target, reads_all=True).merged.replaced_files == 1
    assert texts(target) == texts(source)


@pytest.mark.parametrize("keeps_manifest", [False, True])
def test_a_file_that_a_job_adds_costs_no_patch(source, target, keeps_manifest) -> None:
    first = merge(shards(source), target, keeps_manifest=keeps_manifest).manifest
    write(
        target, {"log": "mine", "out/result": "mine", **({"a": "edited"} if keeps_manifest else {})}
    )
    os.mkfifo(target / "pipe")
    done = merge(shards(source, seed=2, count=1), target, keeps_manifest=keeps_manifest)
    assert list(map(key_of, done.bases)) == [key_of(first)] and done.fetched_bytes < 1.5 * MIB


def test_a_renamed_file_is_not_fetched_again(source: Path, target: Path) -> None:
    merge(shards(source), target)
    (source / "shard1").rename(source / "zz")
    assert merge(source, target).fetched_bytes < MIB


@pytest.mark.parametrize("has_changed", [False, True])
def test_an_interrupted_download_resumes(source: Path, target: Path, has_changed: bool) -> None:
    merge(shards(source), target, share=0.8)
    assert not target.exists()
    done = merge(write(source, {"a": "changed"} if has_changed else {}), target)
    assert done.fetched_bytes < 1.2 * MIB and picture(target) == picture(source)
    assert not list(target.parent.glob(".*.part"))


def test_a_file_that_is_edited_during_the_download_is_kept(source, target, monkeypatch) -> None:
    merge(shards(source), target)
    write_range = Placement.write

    def editing(*arguments, **flags):
        write(target, {"shard0": "edited"})
        write_range(*arguments, **flags)

    with monkeypatch.context() as patch, pytest.raises(DiskError, match="were edited"):
        patch.setattr(Placement, "write", editing)
        merge(write(source, {"sub/b": "new"}), target)
    merge(source, target)
    assert picture(target) == picture(source) and kept(target) == {"shard0": "edited"}


class Killed(BaseException):
    pass


@pytest.mark.slow
@pytest.mark.guard("Atomic installation")
@pytest.mark.usefixtures("no_other_processes")
def test_a_merge_that_is_killed_at_any_call_loses_nothing(tmp_path: Path, monkeypatch) -> None:
    left = [0]

    def dying(call):
        def called(*arguments, **flags):
            left[0] -= 1
            if left[0] == 0:
                raise Killed
            return call(*arguments, **flags)

        return called

    for name in ("rename", "link", "unlink", "mkdir", "rmdir"):
        monkeypatch.setattr(os, name, dying(getattr(os, name)))
    carry_out = merging.Merging.carry_out
    for count in range(1, 100):
        source = write(tmp_path / f"{count}/source", {"own": "1", "gone/x": "1", "swap/y": "1"})
        target = write(tmp_path / f"{count}/host/m", {"log": "mine", "conf": "mine"})
        merge(source, target)
        shutil.rmtree(source)
        write(source, {"own": "2", "conf": "2", "swap": "2", "new/z": "2"})

        def armed(self, count=count):
            left[0] = count
            notes = carry_out(self)
            left[0] = 0
            return notes

        with monkeypatch.context() as patch:
            patch.setattr(merging.Merging, "carry_out", armed)
            try:
                merge(source, target)
                break
            except Killed:
                assert texts(target)["own"] in "12" and texts(target)["conf"] in ("mine", "2")
        merge(source, target)
        assert texts(target) == {**texts(source), "log": "mine"}
        assert kept(target) | kept(target, 2) == {"conf": "mine", "gone/x": "1", "swap/y": "1"}
        assert not list(target.parent.glob(".strew*"))
        assert mark_at(str(target)).has_file("new/z", (target / "new/z").stat())
    assert 10 < count < 99


def test_a_kill_while_a_large_mark_is_written_leaves_the_old_one(source, target, monkeypatch):
    def kill(*arguments, **flags):
        raise Killed

    def refuse(*arguments):
        raise OSError(errno.ENOSPC, "the attribute is too large")

    monkeypatch.setattr(os, "setxattr", refuse)
    manifest = merge(source, target).manifest
    with monkeypatch.context() as patch, pytest.raises(Killed):
        patch.setattr(os, "fsync", kill)
        TargetPaths.of(target, is_tree=True).write_mark(Mark())
    assert mark_at(str(target)).record.artifact == manifest.id


def test_a_copy_that_a_killed_merge_has_left_in_a_folder_is_deleted(source, target) -> None:
    merge(source, write(target, {"sub/.strew-123.new": "half"}), deletes="none")
    assert os.listdir(target / "sub") == ["b"] and os.listdir(target.parent) == ["m"]


@pytest.mark.parametrize("times", [False, True])
@pytest.mark.parametrize("side", ["source", "target"])
@pytest.mark.parametrize(
    "change",
    [
        lambda path: path.chmod(0o700),
        lambda path: path.write_text("longer"),
        lambda path: os.utime(path, (path.write_text("X"), 1000)),
        lambda path: os.utime(path, (1000, 1000)),
        lambda path: path.rename(path.with_name("5a")),
    ],
)
def test_one_change_in_a_run_of_unchanged_files_is_found(source, target, times, side, change):
    merge(write(source, {f"run/{n}": str(n) for n in range(9)}), target, times=times)
    assert mark_at(str(target)).record.runs
    change({"source": source, "target": target}[side] / "run/5")
    merge(source, target, times=times, deletes="all", owners="permitted")
    assert picture(target, times=times) == picture(source, times=times)


@pytest.mark.guard("lost data")
def test_an_archive_keeps_a_file_of_the_same_second_as_rsync_does(
    source: Path, target: Path
) -> None:
    os.utime(source / "a", (0, 1000.25))
    os.utime(write(target, {"a": "X"}) / "a", (0, 1000.75))
    merge(source, target, **ARCHIVE | {"deletes": "all"})
    assert kept(target) == {"a": "X"}


def test_an_error_names_the_path_that_cannot_be_changed(
    source: Path, target: Path, monkeypatch
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.EIO, "failing")

    write(target, {"a": "1", "sub/log": "mine"})
    monkeypatch.setattr(merging, "rename_between", refuse)
    with pytest.raises(DiskError, match="host/m/sub/b'"):
        merge(source, target)


def refuse_for(monkeypatch, call: str, name: str, code: int) -> None:
    real = getattr(os, call)

    def refusing(path, *more, **flags):
        if path == name:
            raise OSError(code, os.strerror(code))
        return real(path, *more, **flags)

    monkeypatch.setattr(os, call, refusing)


@pytest.mark.guard("false success")
@pytest.mark.parametrize("deletes", ["own", "all"])
@pytest.mark.parametrize("call", ["unlink", "rename"])
def test_a_path_that_refuses_is_reported_after_the_rest(source, target, monkeypatch, deletes, call):
    merge(version(source, "busy", "y"), target, name_digest="m")
    version(source, "z")
    write(source, {"busy": "new!"} if call == "rename" else {})
    with monkeypatch.context() as patch:
        refuse_for(patch, call, "busy", errno.EBUSY)
        done = merge(source, target, name_digest="m", deletes=deletes).merged
    assert texts(target) == {"busy": "busy", "z": "z"} and "/m/busy': Device or" in done.failure
    assert (done.added_files, done.replaced_files, done.deleted_files) == (1, 0, 1)
    assert not merge(source, target, name_digest="m", deletes=deletes).merged.failure
    assert texts(target) == texts(source)


def test_delete_leaves_what_nfs_holds_open_and_names_folders_that_stay(source, target) -> None:
    staying = {".nfs000000000000001e00000005": "1", "old/deep/x.out": "2"}
    write(target, {**staying, ".nfsrc": "3", "old/y": "4"})
    done = merge(source, target, deletes="all", selection=Selection.of(None, "*.out"))
    assert texts(target) == texts(source) | staying and not done.merged.failure
    assert done.notes.startswith("--delete leaves 'old': ")


@pytest.mark.guard("false success")
@pytest.mark.parametrize("is_there", [False, True])
@pytest.mark.parametrize("dangles", [False, True])
def test_links_on_a_disk_that_gives_their_time_to_their_files(
    source, target, monkeypatch, is_there, dangles
) -> None:
    """sshfs does that, and fails while the file is missing."""
    utime = os.utime

    def following(path, *more, **flags):
        if str(path).startswith("/proc/self/fd/"):
            path = os.readlink(path)
        utime(path, *more, **flags)

    os.utime(source / "a", (1000, 1000))
    if is_there:
        merge(source, target, **ARCHIVE)
    (source / "0").symlink_to("1")
    (source / "1").symlink_to("missing" if dangles else "a")
    for link in "01":
        os.utime(source / link, (1000, 1000), follow_symlinks=False)
    monkeypatch.setattr(os, "utime", following)
    failure = merge(source, target, **ARCHIVE).merged.failure
    assert picture(target) == picture(source) and (target / "a").stat().st_mtime == 1000
    assert "cannot set the times of" in failure if dangles else not failure
