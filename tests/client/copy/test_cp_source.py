"""How a host recognises the source of `strew cp`."""

import errno
import os
import shutil
import tempfile
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from strew.client.copy.offer import Offer
from strew.client.copy.source import Source, stamp_for
from strew.content.manifest import Manifest
from strew.errors import DiskError, UsageError
from strew.store.merge.rules import MERGING
from strew.store.system.identity import Identity
from tests.client.copy.local_hosts import hosts as hosts
from tests.store.makers import manifest_of
from tests.support.processes import call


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
    source = replace(Source.of(path), stamp=stamp_for(path, manifest, MERGING))
    shared = replace(source.identity, machine="", device=0)
    assert replace(shared, path=b"/another/mount/m").is_at(path)
    assert replace(shared, inode=0).is_at(path) and replace(shared, changed_ns=0).is_at(path)
    assert not replace(shared, inode=0, changed_ns=0).is_at(path)
    if source.identity.machine:
        assert not replace(source.identity, machine="a clone of its disk").is_at(path)
    source.require_files(path, manifest, MERGING)
    (path / "file").write_text("another text")
    with pytest.raises(UsageError, match="its files differ"):
        source.require_files(path, manifest, MERGING)


@pytest.mark.guard("false success")
@pytest.mark.parametrize("change", ["edit", "chmod", "extra file"])
def test_a_clone_is_not_the_source(tmp_path: Path, manifest: Manifest, change: str) -> None:
    path, rules = tmp_path / "top/m", replace(MERGING, deletes="all")
    if not Identity.of(path).machine:
        pytest.skip("needs a local disk")
    source = replace(Source.of(path), stamp=stamp_for(path, manifest, rules))
    changed = path / ("sub" if change == "extra file" else "file")
    before = changed.stat()
    while changed.stat().st_ctime_ns == before.st_ctime_ns:
        if change == "edit":
            changed.write_text("TEXT")
        elif change == "chmod":
            changed.chmod(0o700)
        else:
            os.close(tempfile.mkstemp(dir=changed)[0])
    assert source.is_target(path)
    with pytest.raises(UsageError, match="its files differ"):
        source.require_files(path, manifest, rules)


@pytest.mark.slow
@pytest.mark.guard("false success")
@pytest.mark.parametrize("pack", ["auto", "always"])
def test_a_host_with_the_identity_of_the_source_compares_its_files(
    hosts, monkeypatch, pack
) -> None:
    words = "cp", "m", f"a:{hosts.folder}", "--json", "--pack", pack, *hosts.flags
    with (hosts.folder / "m/log").open("ab", buffering=0) as log:
        log.write(b"line")
        stamp = Offer.stamp
        monkeypatch.setattr(Offer, "stamp", lambda *given: (stamp(*given), log.write(b"line"))[0])
        assert call(*words, env=hosts.env, cwd=hosts.folder).code == 0
    monkeypatch.setattr(Offer, "stamp", lambda *given: bytes(32))
    (failed,) = call(*words, env=hosts.env, cwd=hosts.folder).final["failed"]
    assert "its files differ" in failed["message"]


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
