import gc
from pathlib import Path

import pytest

from strew.api.server.parsing import parse_manifest
from strew.content.manifest import Manifest
from strew.errors import IntegrityError, NotFoundError
from strew.store.index import manifests
from strew.store.index.manifests import ManifestFiles
from strew.store.ingest.ingest import read_manifest
from strew.store.ingest.scanning import scan
from tests.store.makers import write_file


@pytest.fixture
def manifest(tmp_path: Path) -> Manifest:
    return read_manifest(scan(write_file(tmp_path / "f"), None), None)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "shelf").mkdir()
    return tmp_path / "shelf"


def test_a_manifest_comes_back_exactly(folder: Path, manifest: Manifest) -> None:
    ManifestFiles(folder).add(manifest, durable=False)
    again = ManifestFiles(folder).get(manifest.id)
    assert again.raw == manifest.raw
    assert len(list(folder.iterdir())) == 1


def test_whoever_uses_a_manifest_shares_it(folder: Path, manifest: Manifest) -> None:
    ManifestFiles(folder).add(manifest, durable=False)
    manifest_files = ManifestFiles(folder)
    assert manifest_files.get(manifest.id) is manifest_files.get(manifest.id)


def test_one_that_was_added_twice_is_still_read_once(folder: Path, manifest: Manifest) -> None:
    manifest_files = ManifestFiles(folder)
    manifest_files.add(manifest, durable=False)
    manifest_files.add(Manifest.parse(manifest.raw), durable=False)  # nobody else holds this one
    gc.collect()
    (path,) = folder.iterdir()
    path.unlink()
    assert manifest_files.get(manifest.id) is manifest


def test_unused_manifests_leave_memory(
    folder: Path, manifest: Manifest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(manifests, "_KEPT_BYTES_MAX", 0)
    ManifestFiles(folder).add(manifest, durable=False)
    manifest_files = ManifestFiles(folder)
    manifest_files.get(manifest.id)
    gc.collect()
    assert not manifest_files._used


def test_a_damaged_file_is_noticed_and_written_anew(folder: Path, manifest: Manifest) -> None:
    ManifestFiles(folder).add(manifest, durable=False)
    (path,) = folder.iterdir()
    for content in (b"", manifest.raw[:-1] + b"\xff"):
        path.write_bytes(content)
        with pytest.raises(IntegrityError):
            ManifestFiles(folder).get(manifest.id)
    manifest_files = ManifestFiles(folder)
    manifest_files.add(manifest, durable=False)
    assert path.read_bytes() == manifest.raw


def test_removed_is_gone(folder: Path, manifest: Manifest) -> None:
    manifest_files = ManifestFiles(folder)
    manifest_files.add(manifest, durable=False)
    manifest_files.remove(manifest.id)
    manifest_files.remove(manifest.id)
    assert list(folder.iterdir()) == []
    identity = manifest.id
    del manifest
    with pytest.raises(NotFoundError):
        ManifestFiles(folder).get(identity)


def test_incomplete_files_are_found_and_removed(folder: Path, manifest: Manifest) -> None:
    manifest_files = ManifestFiles(folder)
    manifest_files.add(manifest, durable=False)
    (folder / f"{'0' * 64}.manifest.new").touch()
    (unknown,) = manifest_files.artifacts() - {manifest.id}
    manifest_files.remove(unknown)
    assert len(list(folder.iterdir())) == 1


async def test_a_large_manifest_is_parsed_once_while_it_is_used(tmp_path: Path) -> None:
    for number in range(2000):
        (tmp_path / f"{number:03}-{'x' * 30}").touch()
    raw = read_manifest(scan(tmp_path, "tree"), None).raw
    assert len(raw) > 64 * 1024
    first = await parse_manifest(raw)
    assert await parse_manifest(bytes(bytearray(raw))) is first
