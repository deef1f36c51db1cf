"""A failed call is reported in the system's words, and never taken for a missing mark or file."""

import errno
import os
import resource
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from strew.errors import DiskError, NoRoomError, UsageError
from strew.store.chunks.placement import Placement
from strew.store.disk import DiskStore
from strew.store.ingest.scanning import KeptAttributes
from strew.store.system import owners
from strew.store.system.pool import FilePool
from strew.store.target import shape
from strew.store.target.mark import followed
from tests.store.makers import refuse
from tests.store.merges import merge, texts, write
from tests.support.users import ROOT_ONLY


@pytest.fixture
def source(tmp_path: Path) -> Path:
    return write(tmp_path / "source/m", {name: name for name in "abcdefgh"})


@pytest.mark.system
@ROOT_ONLY
def test_a_disk_without_inodes_is_not_called_too_small(source: Path, tmp_path: Path) -> None:
    disk = write(tmp_path / "disk", {})
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1g,nr_inodes=2", "none", disk], check=True)
    try:
        with pytest.raises(NoRoomError) as refusal:
            merge(source, disk / "m")
    finally:
        subprocess.run(["umount", "--lazy", disk], check=True)
    assert refusal.value.message == f"cannot write '{disk}/m': No space left on device"
    assert "may lack inodes" in refusal.value.hint


def test_a_full_quota_is_named(source: Path, tmp_path: Path, monkeypatch) -> None:
    def full(*_: object, **__: object) -> None:
        raise OSError(errno.EDQUOT, os.strerror(errno.EDQUOT))

    monkeypatch.setattr(shape, "create_files", full)
    with pytest.raises(NoRoomError) as refusal:
        merge(source, tmp_path / "m")
    assert refusal.value.message == f"cannot write '{tmp_path}/m': Disk quota exceeded"


def test_a_limit_of_the_process_is_not_blamed_on_the_disk(source: Path, tmp_path: Path) -> None:
    os.truncate(source / "a", 64 << 20)
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (32 << 20, limits[1]))
    try:
        with pytest.raises(UsageError, match=r"'a': File too large .*32.0 MiB: raise ulimit -f"):
            merge(source, tmp_path / "m")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)


@pytest.mark.parametrize("number", [errno.EIO, errno.ETIMEDOUT])
def test_a_mark_that_cannot_be_read_is_not_lost(source, tmp_path, monkeypatch, number) -> None:
    merge(source, target := tmp_path / "m")
    getxattr = os.getxattr

    def failing(path, name, **flags):
        if name == "user.strew":
            raise OSError(number, os.strerror(number))
        return getxattr(path, name, **flags)

    with monkeypatch.context() as patch, pytest.raises(DiskError, match=os.strerror(number)):
        patch.setattr(os, "getxattr", failing)
        merge(source, target)
    assert merge(write(source, {"a": "new"}), target).notes == "" and texts(target) == texts(source)


def test_a_link_to_a_failing_disk_is_not_taken_for_a_users(tmp_path: Path, monkeypatch) -> None:
    (link := tmp_path / "app").symlink_to(write(tmp_path / "big/app", {}))
    with monkeypatch.context() as patch, pytest.raises(OSError, match="Input/output"):
        refuse(patch, "listdir", errno.EIO)
        followed(str(link), is_tree=True)


def test_attributes_that_cannot_be_read_are_not_left_out(source: Path, monkeypatch) -> None:
    refuse(monkeypatch, "listxattr", errno.EOPNOTSUPP)
    assert owners.attributes_of(str(source / "a")) is None
    refuse(monkeypatch, "listxattr", errno.EIO)
    with (
        closing(DiskStore(source.parent / "store")) as store,
        pytest.raises(DiskError, match="Input/output"),
    ):
        store.ingest(source, kept=KeptAttributes(owners=True))


def test_a_file_that_cannot_be_examined_is_not_called_missing(source, tmp_path, monkeypatch):
    manifest = merge(source, tmp_path / "m").manifest
    with closing(FilePool()) as pool, monkeypatch.context() as patch:
        refuse(patch, "stat", errno.EIO)
        found = shape.discrepancies(Placement(pool, str(tmp_path / "m"), True), manifest)
    assert found[0].endswith(": cannot be examined: Input/output error")
