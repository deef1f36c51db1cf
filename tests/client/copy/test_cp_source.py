"""How a host recognises the source of `strew cp`."""

import errno
import shutil
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from strew.client.copy.source import Source, stamp_of
from strew.content.manifest import Manifest
from strew.errors import DiskError, UsageError
from strew.store.system.identity import Identity
from tests.client.get.test_get import manifest_of


@pytest.fixture
def manifest(tmp_path: Path) -> Manifest:
    (tmp_path / "top/m/sub").mkdir(parents=True)
    (tmp_path / "top/m/file").write_text("text")
    return manifest_of(tmp_path, "top/m")


def test_targets_that_overlap_the_source(tmp_path: Path, manifest: Manifest) -> None:
    source = Source.of(tmp_path / "top/m")
    (tmp_path / "link").symlink_to("top/m")
    shutil.copytree(tmp_path / "top", tmp_path / "copy")
    assert source.is_target(tmp_path / "top/m") and source.is_target(tmp_path / "link")
    for other in ("copy", "copy/m", "copy/m/sub", "top/m2", "new/m"):
        assert not source.is_target(tmp_path / other)
    for inside in ("top/m/m", "link/sub/new/m"):
        with pytest.raises(UsageError, match="is inside the source"):
            source.is_target(tmp_path / inside)
    with pytest.raises(UsageError, match="contains the source"):
        source.is_target(tmp_path / "top")


def test_a_source_on_another_machine(tmp_path: Path, manifest: Manifest) -> None:
    path = tmp_path / "top/m"
    source = replace(Source.of(path), stamp=stamp_of(path, manifest))
    shared = replace(source.identity, machine="", device=0)
    assert replace(shared, path=b"/another/mount/m").is_at(path)
    assert replace(shared, inode=0).is_at(path) and replace(shared, changed_ns=0).is_at(path)
    assert not replace(shared, inode=0, changed_ns=0).is_at(path)
    if source.identity.machine:
        assert not replace(source.identity, machine="a clone of its disk").is_at(path)
    source.require_files(path, manifest)
    (path / "file").write_text("another text")
    with pytest.raises(UsageError, match="its files differ"):
        source.require_files(path, manifest)


def test_a_disk_that_does_not_answer_may_have_the_source(
    tmp_path: Path, manifest: Manifest, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = Source.of(tmp_path / "top/m")
    monkeypatch.setattr(Identity, "of", Mock(side_effect=OSError(errno.ESTALE, "Stale handle")))
    with pytest.raises(DiskError, match="Stale"):
        source.is_target(tmp_path / "top/m")


def test_only_a_machine_with_a_local_disk_is_part_of_an_identity(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for is_local in (True, False):
        monkeypatch.setattr(
            "strew.store.system.identity.is_local_disk", Mock(return_value=is_local)
        )
        assert bool(Identity.of(tmp_path).machine) == is_local
