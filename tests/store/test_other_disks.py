"""What FAT, exFAT, SMB, NFS and FUSE disks refuse has another way, or is named."""

import errno
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from strew.errors import UsageError
from strew.store.disk import DiskStore
from strew.store.ingest.scanning import KeptAttributes
from strew.store.system import posix
from strew.store.target import shape
from tests.store.makers import copy_chunks, fetch, noise, refuse, write_file
from tests.support.memory_store import MemoryStore

REASONS = [
    *(errno.EPERM, errno.EOPNOTSUPP, errno.EXDEV, errno.EMLINK, errno.EACCES, errno.ENOSYS),
    errno.EINVAL,
]


def make(folder: Path, seed: int = 1) -> Path:
    (folder / "bin").mkdir(parents=True)
    write_file(folder / "bin/git", 100_000, seed).chmod(0o755)
    os.link(folder / "bin/git", folder / "bin/git-push")
    os.link(folder / "bin/git", folder / "zz")
    write_file(folder / "same", 80_000, 5)
    (folder / "empty").touch()
    return folder


def published(folder: Path, kept: KeptAttributes) -> tuple[DiskStore, Any]:
    origin = DiskStore(folder / "origin")
    return origin, origin.ingest(make(folder / "tool"), kept=kept)


@pytest.mark.parametrize("number", REASONS)
def test_a_second_name_becomes_a_copy(
    tmp_path: Path, into: Path, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    origin, manifest = published(tmp_path, KeptAttributes(times=True))
    node = DiskStore(tmp_path / "node")
    refuse(monkeypatch, "link", number)
    refuse(monkeypatch, "copy_file_range", errno.EOPNOTSUPP)
    target = fetch(node, origin, manifest, into / "tool")
    for name in ("bin/git-push", "zz"):
        assert (target / name).read_bytes() == noise(100_000)
        assert (target / name).stat().st_mode & 0o777 == 0o755
        assert (target / name).stat().st_mtime_ns == (target / "bin/git").stat().st_mtime_ns
    assert node.discrepancies(manifest.id) == []
    assert node.begin(manifest, target).complete
    assert node.edited(manifest.id) == ()

    (target / "zz").write_bytes(b"damaged")
    assert "zz" in node.discrepancies(manifest.id)[0]
    (target / "zz").write_bytes(noise(100_000))

    # the next version takes over a user's file, and leaves nothing of the last
    (target / "bin/own").write_text("own")
    (tmp_path / "tool/bin/git").write_bytes(noise(100_000, 9))
    second = origin.ingest(tmp_path / "tool", kept=KeptAttributes(times=True))
    node.begin(second, target)
    reused: list[int] = []
    node.reuse(second.id, reused.append)
    assert reused, "unchanged files are copied, not fetched"
    copy_chunks(origin, node, second)
    node.finish(second.id)
    assert (target / "zz").read_bytes() == noise(100_000, 9)
    assert (target / "bin/own").read_text() == "own"
    assert sorted(os.listdir(target / "bin")) == ["git", "git-push", "own"]
    assert os.listdir(into) == ["tool"]
    assert node.uninstall(second.id) == ("bin/own",)
    node.close()
    origin.close()


@pytest.mark.parametrize("number", [errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS])
def test_no_modes_times_owners_or_attributes(
    tmp_path: Path, into: Path, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    origin, manifest = published(tmp_path, KeptAttributes(times=True, owners=os.geteuid() == 0))
    node = DiskStore(tmp_path / "node", keeps_owners=os.geteuid() == 0)
    refuse(monkeypatch, "chmod fchmod chown utime setxattr link", number)
    target = fetch(node, origin, manifest, into / "tool")
    assert (target / "zz").read_bytes() == noise(100_000)
    (target / "own").write_text("own")
    fetch(node, origin, manifest, target)
    assert (target / "own").read_text() == "own"
    assert any("no permissions" in note for note in node.notes(manifest.id))
    assert any("times of files" in note for note in node.notes(manifest.id))
    node.close()
    origin.close()


@pytest.mark.system
def test_a_program_gets_no_rights_of_another_user_if_it_cannot_be_given_to_its_own(
    tmp_path: Path, into: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if os.geteuid() != 0:
        pytest.skip("needs root")
    origin = DiskStore(tmp_path / "origin")
    tool = write_file(tmp_path / "tool")
    os.chown(tool, 12, 34)
    tool.chmod(0o4755)
    node = DiskStore(tmp_path / "node", keeps_owners=True)
    refuse(monkeypatch, "chown", errno.EPERM)
    target = fetch(
        node, origin, origin.ingest(tool, kept=KeptAttributes(owners=True)), into / "tool"
    )
    assert target.stat().st_mode & 0o7777 == 0o755
    node.close()
    origin.close()


@pytest.mark.parametrize(
    ("function", "number", "message"),
    [
        ("symlink", errno.EPERM, "'link': Operation not permitted.*no symbolic links"),
        ("mkdir", errno.EINVAL, "'a:b': Invalid argument.*this name"),
        ("ftruncate", errno.EFBIG, "'long': File too large.*FAT32"),
    ],
)
def test_what_a_disk_can_never_have_is_told_before_it_is_fetched(
    store: DiskStore,
    origin: MemoryStore,
    tmp_path: Path,
    into: Path,
    monkeypatch: pytest.MonkeyPatch,
    function: str,
    number: int,
    message: str,
) -> None:
    (tmp_path / "app/a:b").mkdir(parents=True)
    (tmp_path / "app/link").symlink_to("long")
    write_file(tmp_path / "app/long", 2 << 20)
    manifest = origin.ingest(tmp_path / "app")
    real: Callable[..., Any] = getattr(os, function)

    def refused(what: Any, *words: Any, **more: Any) -> Any:
        if function == "mkdir" and what != "a:b":
            return real(what, *words, **more)
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(os, function, refused)
    with pytest.raises(UsageError, match=message):
        store.begin(manifest, into / "app")
    assert os.listdir(into) == []


def test_chunks_are_sent_from_memory_where_files_cannot_be(
    tmp_path: Path, origin: MemoryStore, manifest: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = DiskStore(tmp_path / "node")
    fetch(store, origin, manifest, None)
    reader = store.reader(manifest.id, 0)
    assert os.readlink(f"/proc/self/fd/{reader.spans[0][0]}").endswith("file")
    reader.close()
    refuse(monkeypatch, "sendfile", errno.EINVAL)
    store.close()
    again = DiskStore(store.folder)
    for _ in range(2):
        with again.reader(manifest.id, 1) as reader:
            ((fd, offset, length),) = reader.spans
            assert os.pread(fd, length, offset) == origin.read(manifest.id, 1)
            assert "memfd" in os.readlink(f"/proc/self/fd/{fd}")
    again.close()


def test_a_version_that_differs_only_by_a_link_is_not_taken_for_the_last(
    tmp_path: Path, into: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All its files are in place, but the link cannot be."""
    origin, first = published(tmp_path, KeptAttributes())
    node = DiskStore(tmp_path / "node")
    fetch(node, origin, first, into / "tool")
    (tmp_path / "tool/link").symlink_to("same")
    second = origin.ingest(tmp_path / "tool")
    with monkeypatch.context() as patched:
        refuse(patched, "symlink", errno.EPERM)
        for _ in range(2):
            with pytest.raises(UsageError, match="no symbolic links"):
                node.begin(second, into / "tool")
            assert [stored.artifact for stored in node.artifacts()] == [first.id]
    fetch(node, origin, second, into / "tool")
    assert os.readlink(into / "tool/link") == "same"
    assert node.discrepancies(second.id) == [] == left_in(into)
    node.close()
    origin.close()


def left_in(folder: Path) -> list[str]:
    return [name for name in os.listdir(folder) if name.startswith(".strew-")]


def test_modes_are_not_compared_where_there_are_none(
    tmp_path: Path, into: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert posix.keeps_modes(str(into)) and posix.keeps_modes("/proc") and posix.keeps_modes("")
    origin, manifest = published(tmp_path, KeptAttributes())
    node = DiskStore(tmp_path / "node")
    target = fetch(node, origin, manifest, into / "tool")
    (target / "same").chmod(0o700)
    assert node.discrepancies(manifest.id) == ["same: mode 700, should be 644"]
    monkeypatch.setattr(shape, "keeps_modes", lambda path: False)
    assert node.discrepancies(manifest.id) == []
    node.close()
    origin.close()
