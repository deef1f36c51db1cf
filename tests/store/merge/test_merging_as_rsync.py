"""Generated trees, merged by strew and by `rsync -a`. The manual lists the differences."""

import os
import random
import shutil
import subprocess
from pathlib import Path

import pytest

from strew.content.selection import Selection
from strew.errors import UsageError
from strew.store.ingest.scanning import KeptAttributes, scan
from tests.store.merges import merge, picture, texts, write

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("no_flushes", "no_other_processes")]

NAMES = ("a", "b", "c.log", ".env", "d e", "é")
SIZES = (0, 1, 1, 20, 20, 70_000, 300_000)


def change(rng: random.Random, top: Path, count: int) -> None:
    """Add, edit, replace and delete some things in a tree."""
    top.mkdir(parents=True, exist_ok=True)
    for _ in range(count):
        folders = [top, *(p for p in sorted(top.rglob("*")) if p.is_dir() and not p.is_symlink())]
        path, what = rng.choice(folders) / rng.choice(NAMES), rng.randrange(10)
        is_folder = path.is_dir() and not path.is_symlink()
        if what < 2 and path.exists() and not path.is_symlink():
            path.chmod(rng.choice((0o755, 0o700) if is_folder else (0o644, 0o600, 0o755)))
            continue
        if is_folder and what > 4:
            continue
        shutil.rmtree(path) if is_folder else path.unlink(missing_ok=True)
        files = [p for p in sorted(top.rglob("*")) if p.is_file() and not p.is_symlink()]
        if what in (0, 3):
            path.mkdir()
        elif what == 4:
            path.symlink_to(rng.choice(NAMES))
        elif what == 5 and files:
            os.link(rng.choice(files), path)
        elif what != 2:
            path.write_bytes(random.Random(rng.randrange(2)).randbytes(rng.choice(SIZES)))
        if os.path.lexists(path):  # two edits within one tick of the clock would look alike
            os.utime(path, (rng.randrange(10**9),) * 2, follow_symlinks=False)


def rsync(source: Path, target: Path, *flags: str) -> bool:
    """With incremental recursion, rsync 3.5 hangs if a folder is in the way of a hard link."""
    command = ["rsync", "-aHI", "--no-inc-recursive", *flags, f"{source}/", str(target)]
    return subprocess.run(command, capture_output=True).returncode == 0


def files(found: dict[str, tuple]) -> dict[str, tuple]:
    return {path: what[:2] for path, what in found.items() if what[0] != "folder"}


@pytest.mark.slow
@pytest.mark.guard("lost data")
@pytest.mark.parametrize("seed", range(16))
@pytest.mark.parametrize("deletes", ["none", "all"])
def test_the_target_ends_as_with_rsync(tmp_path: Path, seed: int, deletes: str) -> None:
    rng = random.Random(seed)
    source, ours, theirs = tmp_path / "source/m", tmp_path / "a/m", tmp_path / "b/m"
    times, excluded = rng.random() < 0.5, rng.choice(((), (), ("*.log",), ("/b/", ".env")))
    flags = [*(f"--exclude={each}" for each in excluded), *["--delete"] * (deletes == "all")]
    for _ in range(4):
        change(rng, source, 8)
        for folder, _, _ in os.walk(source) if excluded else ():
            Path(folder, "selected").touch()  # strew leaves a folder out if all in it is excluded
        change(rng, ours, rng.choice((0, 6)))
        shutil.rmtree(theirs, ignore_errors=True)
        theirs.parent.mkdir(exist_ok=True)
        subprocess.run(["cp", "-a", ours, theirs], check=True)
        before, has_worked = picture(ours), rsync(source, theirs, *flags)
        try:
            rules = {"deletes": deletes, "selection": Selection.of(None, excluded)}
            merge(source, ours, times=times, owners="permitted", **rules)
        except UsageError:
            assert not has_worked and picture(ours) == before
            continue
        assert has_worked
        found, wanted = picture(ours), picture(theirs)
        copied = picture(source).keys()  # rsync also changes the other names of a file
        assert files(found) == files(wanted) and found.keys() == wanted.keys()
        assert {p: found[p] for p in copied & found.keys()} == {
            p: wanted[p] for p in copied & found.keys()
        }
        if times and not excluded:
            assert picture(source, times=True).items() <= picture(ours, times=True).items()


@pytest.mark.slow
@pytest.mark.guard("lost data")
@pytest.mark.parametrize("seed", range(32))
def test_only_what_rsync_overwrites_is_lost(tmp_path: Path, seed: int) -> None:
    """Several sources and the user take turns at one folder. Without --delete, all that rsync
    leaves on the host is in the folder or kept aside, and so is every file of the user. What is
    kept aside stays as it is."""
    rng, target, theirs = random.Random(seed), tmp_path / "host/m", tmp_path / "judge/m"
    aside, installed = target.parent / ".before-strew", dict[str, tuple]()
    for _ in range(7):
        source = tmp_path / rng.choice(("one", "one", "two"))
        if rng.random() < 0.15:  # a job makes its folder anew
            shutil.rmtree(source, ignore_errors=True)
        change(rng, source, 8)
        change(rng, target, rng.choice((0, 0, 0, 5)))
        shutil.rmtree(theirs, ignore_errors=True)
        theirs.parent.mkdir(exist_ok=True)
        subprocess.run(["cp", "-a", target, theirs], check=True)
        before, wanted, earlier = (files(picture(top)) for top in (target, source, aside))
        flags = {"deletes": rng.choice(("own", "own", "none")), "replaces": rng.random() < 0.3}
        try:
            done = merge(source, target, times=rng.random() < 0.3, **flags)
        except UsageError:
            assert not rsync(source, theirs) and files(picture(target)) == before
            continue
        after, shelves = files(picture(target)), files(picture(aside))
        assert earlier.items() <= shelves.items()
        kept = {path.split("/", 2)[2]: shelves[path] for path in shelves.keys() - earlier.keys()}
        assert wanted.items() <= after.items() and kept.items() <= before.items()
        assert done.merged.deleted_files == 0 and ("kept" in done.notes) >= bool(kept)
        lost = dict(before.items() - after.items() - kept.items())
        assert lost.items() <= installed.items() and lost.keys() <= wanted.keys()
        if rsync(source, theirs):
            assert files(picture(theirs)).items() <= after.items() | kept.items()
            assert done.merged.kept_files == len(kept)
        if not flags["replaces"]:  # the user's other files stay in their places
            assert all(installed.get(p) == kept[p] for p in kept.keys() - picture(source).keys())
        installed |= wanted


@pytest.mark.guard("lost data")
@pytest.mark.parametrize(
    "pattern",
    [
        *("m/out", "/m/out/", "runs/ckpt", "ckpt/*.pt", "m/conf", "*/out"),
        *("/runs/ckpt", "./runs/ckpt", "**/runs/ckpt", "exp/runs", "x/y"),
    ],
)
def test_delete_destroys_nothing_that_rsync_excludes(tmp_path: Path, pattern: str) -> None:
    source = write(tmp_path / "m", {"exp/train": "new", "conf": "new"})
    mine = dict.fromkeys(("out/best", "exp/runs/ckpt/1.pt", "conf"), "mine")
    ours, theirs = write(tmp_path / "a/m", mine), write(tmp_path / "b/m", mine)
    command = ["rsync", "-a", "--delete", f"--exclude={pattern}", source, theirs.parent]
    subprocess.run(command, check=True)
    merge(source, ours, deletes="all", selection=Selection.of(None, pattern))
    assert texts(ours) == texts(theirs)


@pytest.mark.guard("lost data")
@pytest.mark.parametrize("leads_to", ["epoch1", "missing"])
def test_a_file_replaces_the_link_at_its_target(tmp_path: Path, leads_to: str) -> None:
    source = write(tmp_path / "m", {"epoch1": "only copy", "best": "new"})
    ours, theirs = write(tmp_path / "a", {}), write(tmp_path / "b", {})
    for host in (ours, theirs):
        merge(source / "epoch1", host / "epoch1")
        (host / "best").symlink_to(leads_to)
    merge(source / "best", ours / "best")
    subprocess.run(["rsync", "-a", source / "best", theirs], check=True)
    assert picture(ours) == picture(theirs)


@pytest.mark.guard("lost data")
@pytest.mark.parametrize("include", [None, "*.bin"])
@pytest.mark.parametrize("leads_to", ["../unmounted", "data", "a.bin/below"])
def test_a_link_that_cannot_be_followed_is_an_error(tmp_path: Path, leads_to, include) -> None:
    source = write(tmp_path / "m", {"a.bin": "1"})
    (source / "data").symlink_to(leads_to)
    assert not rsync(source, tmp_path / "b", "-L")
    with pytest.raises(UsageError, match="target is missing: 'data'"):
        scan(
            source, None, KeptAttributes(follows_links=True, selection=Selection.of(include, None))
        )
    kept = KeptAttributes(follows_links=True, selection=Selection.of(include, "data/"))
    assert [entry.path for entry in scan(source, None, kept).entries] == ["a.bin"]
