"""How a host recognises the source of `strew cp`."""

import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from strew.client.copy.source import Identity, Source, origin_of
from strew.client.push.push import Push
from strew.content.digest import artifact_id_of
from strew.content.manifest import Manifest
from strew.errors import UsageError
from tests.cli.test_get import manifest_of


@pytest.fixture
def manifest(tmp_path: Path) -> Manifest:
    (tmp_path / "top/m/sub").mkdir(parents=True)
    (tmp_path / "top/m/file").write_text("text")
    return manifest_of(tmp_path, "top/m")


def test_targets_that_overlap_the_source(tmp_path: Path, manifest: Manifest) -> None:
    source = Source.of(tmp_path / "top/m", manifest)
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
    source = Source.of(path, manifest)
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


def test_what_later_copies_of_a_source_have_in_common(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def origin(source: object) -> str:
        return origin_of(Push(source=str(source)))

    (tmp_path / "link").symlink_to("m")
    assert origin(tmp_path / "m") == origin(tmp_path / "link") != origin(tmp_path / "other/m")
    assert origin("hf://org/model@one") == origin("hf://org/model@two") != origin("hf://org/other")
    assert not origin(artifact_id_of(b"m"))
    for is_local in (True, False):
        monkeypatch.setattr("strew.client.copy.source.is_local_disk", Mock(return_value=is_local))
        here, identity = origin(tmp_path), Identity.of(tmp_path)
        monkeypatch.setattr("socket.gethostname", Mock(return_value=f"another {is_local}"))
        assert (origin(tmp_path) != here) == bool(identity.machine) == is_local
