"""Merges by a user without privileges, into folders that cannot be renamed and onto other disks."""

import errno
import os
import random
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from strew.content.selection import Selection
from strew.errors import DiskError, NoRoomError, UsageError
from tests.store.makers import refuse
from tests.store.merges import merge, picture, texts, write
from tests.support.users import OTHER, OWNER, ROOT_ONLY, as_user, entered_by_all

pytestmark = [pytest.mark.system, ROOT_ONLY]


@pytest.fixture
def top(tmp_path: Path) -> Path:
    """It has the user's source `s/m`, and root's folder `srv` with the user's empty `m`."""
    top = entered_by_all(tmp_path / "top")
    write(top / "s/m", {"a": "1", "sub/b": "2"})
    (top / "srv/m").mkdir(parents=True)
    merge(top / "s/m", top / "first")  # imports all, as the user may not read the checkout
    for path in (top / "srv/m", top / "s", *(top / "s").rglob("*")):
        os.chown(path, OWNER, OWNER)
    return top


@pytest.fixture
def mount() -> Iterator[Callable[..., None]]:
    points = []

    def mounted(point: Path, size: str = "4m") -> None:
        point.mkdir(exist_ok=True)
        options = f"uid={OWNER},size={size},mode=755"
        subprocess.run(["mount", "-t", "tmpfs", "-o", options, "none", point], check=True)
        points.append(point)

    yield mounted
    for point in reversed(points):
        subprocess.run(["umount", "--lazy", point], check=True)


def three_versions(source: Path, target: Path, aside: Path) -> None:
    write(target, {"a": "mine", "log": "mine"})
    merge(write(source, {"large": random.Random(1).randbytes(1 << 20)}), target, share=0.5)
    assert texts(target) == {"a": "mine", "log": "mine"}
    assert merge(source, target).fetched_bytes < 700_000
    (source / "large").unlink()
    done = merge(write(source, {"sub/b": "new"}), target)
    assert (done.merged.kept_files, done.notes.count("\n")) == (1, 0)
    assert texts(target) == {"a": "1", "sub/b": "new", "log": "mine"}
    assert texts(aside / ".before-strew/1") == {"m/a": "mine"}
    assert (aside / ".before-strew/2/m/large").read_bytes() == random.Random(1).randbytes(1 << 20)
    assert not list(target.glob(".*.part"))


def test_a_folder_whose_parent_is_not_writable(top: Path) -> None:
    target = top / "srv/m"

    def work() -> None:
        three_versions(top / "s/m", target, aside=target)
        merge(target, top / "s/onward")
        assert sorted(os.listdir(top / "s/onward")) == ["a", "log", "sub"]

    assert as_user(OWNER, work) == 0 and os.listdir(top / "srv") == ["m"]


@pytest.mark.parametrize("point", ["m", "m/sub"])
def test_a_mount_point(top: Path, mount: Callable[..., None], point: str) -> None:
    os.chown(top / "srv", OWNER, OWNER)
    mount(top / "srv" / point)
    aside = top / ("srv/m" if point == "m" else "srv")
    assert as_user(OWNER, lambda: three_versions(top / "s/m", top / "srv/m", aside)) == 0


def test_a_disk_without_hard_links_or_attributes(top: Path, monkeypatch) -> None:
    refuse(monkeypatch, "link setxattr getxattr", errno.EOPNOTSUPP)
    three_versions(top / "s/m", top / "srv/m", aside=top / "srv")
    assert len(list(top.glob("srv/.*.mark"))) == 1


@pytest.mark.parametrize("added", [{}, {"log": "mine"}])
def test_read_only_folders_are_updated_and_stay_so(top: Path, added: dict[str, str]) -> None:
    source, target = top / "s/m", top / "srv/m/m"

    def work() -> None:
        write(target, added)
        for text in ("2", "3", "4"):
            write(source, {"sub/b": text})
            for folder in (source, source / "sub"):
                folder.chmod(0o555)
            assert merge(source, target).notes == ""
            assert picture(source).items() <= picture(target).items()

    assert as_user(OWNER, work) == 0 and os.listdir(target.parent) == ["m"]


@pytest.mark.guard("false success")
@pytest.mark.parametrize("mode", [0o755, 0o700])
def test_what_belongs_to_another_user_is_reported_after_the_rest(top: Path, mode: int) -> None:
    os.chown(write(top / "srv/m/sub", {"b": "theirs"}), OTHER, OTHER)
    (top / "srv/m/sub").chmod(mode)
    write(top / "srv/tmp", {"a": "theirs"}).chmod(0o1777)
    (top / "srv/m/lost").mkdir(0o700)
    (top / "srv/link").symlink_to("m")
    os.lchown(top / "srv/link", OTHER, OTHER)

    def work() -> None:
        done = merge(top / "s/m", top / "srv/m").merged
        assert done.failure.endswith("/m/sub': this user may not write to it")
        assert (done.added_files, done.replaced_files) == (1, 0)
        with pytest.raises(DiskError, match="/m/sub': this user may not write"):
            merge(top / "s/m", top / "srv/m")
        done = merge(top / "s/m", top / "srv/tmp").merged
        assert done.failure.endswith("/tmp/a': it belongs to another user")
        done = merge(write(top / "s/m", {"a": "new"}), top / "srv/m", deletes="all").merged
        assert "/lost': this user may not read it" in done.failure
        with pytest.raises(UsageError, match="another user's link"):
            merge(top / "s/m", top / "srv/link")

    assert as_user(OWNER, work) == 0
    assert texts(top / "srv/m") == {"a": "new", "sub/b": "theirs"}
    assert texts(top / "srv/tmp") == {"a": "theirs", "sub/b": "2"}


@pytest.mark.parametrize(("source", "target"), [("m", "drop/m"), ("m", "drop"), ("m/a", "drop/a")])
def test_a_folder_that_is_writable_but_cannot_be_read(top: Path, source: str, target: str) -> None:
    write(top / "drop", {}).chmod(0o1733)

    def work() -> None:
        for text in ("2", "new", "new"):
            write(top / "s/m", {"a": text})
            done = merge(top / "s" / source, top / target)
            assert (done.notes, done.merged.failure) == ("", "")

    assert as_user(OWNER, work) == 0
    assert next((top / "drop").rglob("a")).read_text() == "new"
    assert not list(top.rglob("*.part")) and not list(top.rglob(".before-strew"))


def test_an_update_without_room_says_how_to_go_on(top: Path, mount: Callable[..., None]) -> None:
    source, target, rng = top / "s/m", top / "srv/m", random.Random(1)
    mount(target, "3m")
    merge(write(source, {name: rng.randbytes(500_000) for name in "wxyz"}), target)
    write(source, {name: rng.randbytes(500_000) for name in "wxyz"})
    with pytest.raises(NoRoomError) as refusal:
        merge(source, target)
    assert "a part at a time with --include" in refusal.value.hint
    for part in ("[wx]", "[yz]"):
        assert merge(source, target, selection=Selection.of(part, None)).notes == ""
    assert merge(source, target).fetched_bytes == 0 and picture(target) == picture(source)
