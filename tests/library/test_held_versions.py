"""What a program may assume of an earlier download, and of a version that it holds."""

import os
import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace

from strew.client.get.held_versions import HeldVersion
from strew.client.versions import records
from strew.client.versions.records import (
    downloaded_file,
    is_downloaded,
    remember_download,
    remember_name,
    remembered_manifest,
    remembered_names,
)
from strew.fleet import FleetKey
from strew.store.disk import DiskStore
from strew.store.target.mark import mark_at
from tests.agent.artifacts.stores import named
from tests.agent.gossiping_fleet import write
from tests.support.node_settings import KEY, settings_in


class Machine:
    def __init__(self, folder):
        self.folder, self.data, self.target = folder, folder / "data", folder / "model"

    def install(self, content=b"weights", target=None, *, is_tree=True):
        """Put a version at the target as a download does, and record it."""
        source, target = self.folder / "source", target or self.target
        shutil.rmtree(source, ignore_errors=True)
        path = write(source / "model/sub/file", content)
        (source / "model/link").symlink_to("sub/file")
        (source / "model/empty").mkdir()
        ours, theirs = DiskStore(self.folder / "store"), DiskStore(source / "store")
        manifest = theirs.ingest(source / "model" if is_tree else path)
        ours.begin(manifest, target)
        for index in range(manifest.chunk_count):
            ours.put(manifest.id, index, theirs.read(manifest.id, index))
        ours.finish(manifest.id)
        ours.close(), theirs.close()
        remember_download(self.data, manifest, str(target))
        return manifest

    def held(self, manifest, name="model"):
        held = HeldVersion(settings_in(self.data), name, manifest)
        held.hold()
        return held

    def link(self, held, *, may_copy=False):
        return held.link(str(self.target), mark_at(str(self.target)), may_copy=may_copy)


@pytest.fixture
def machine(empty_home):
    return Machine(empty_home)


def swap_link(folder):
    (folder / "link").unlink()
    (folder / "link").symlink_to("empty")


def file_for_folder(folder):
    (folder / "empty").rmdir()
    (folder / "empty").touch()


EDITS = {
    "edited": lambda folder: (folder / "sub/file").write_text("edited in place"),
    "deleted": lambda folder: (folder / "sub/file").unlink(),
    "another link": swap_link,
    "a file for a folder": file_for_folder,
}

# --- records of downloads ------------------------------------------------------------------------


@pytest.mark.parametrize("edit", EDITS)
def test_a_download_is_found_again_only_while_it_is_unchanged(machine, edit):
    manifest, data = machine.install(), machine.data
    (machine.folder / "alias").symlink_to(".")
    assert is_downloaded(data, manifest, machine.folder / "alias/model")
    assert not is_downloaded(data, manifest, machine.folder / "source/model")
    file = manifest.find("sub/file")
    assert downloaded_file(data, manifest, file).path == str(machine.target / "sub/file")
    mark = mark_at(str(machine.target))
    EDITS[edit](machine.target)
    assert not records.is_unchanged(manifest, str(machine.target), mark)
    assert not is_downloaded(data, manifest, machine.target)
    assert downloaded_file(data, manifest, file) is None


@pytest.mark.parametrize("content", [b"weights", b"WEIGHTS"])
def test_a_file_with_a_new_hard_link_is_judged_by_its_content(machine, content):
    manifest, path = machine.install(), machine.target / "sub/file"
    before, marked_ns = path.stat(), mark_at(str(machine.target)).changed_ns
    os.link(path, machine.folder / "backup")
    while True:  # the kernel's clock is coarse
        path.write_bytes(content)
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
        if path.stat().st_ctime_ns > marked_ns:
            break
    file = manifest.find("sub/file")
    assert downloaded_file(machine.data, manifest, file) is None
    found = downloaded_file(machine.data, manifest, file, may_read=True)
    is_there = is_downloaded(machine.data, manifest, machine.target, may_read=True)
    assert (found is not None) == is_there == (content == b"weights")


@pytest.mark.parametrize("is_tree", [False, True])
def test_the_next_version_at_a_place_ends_the_record_of_the_one_before(machine, is_tree):
    old = machine.install(is_tree=is_tree)
    assert remembered_manifest(machine.data, old.id) == old.raw
    new = machine.install(b"WEIGHTS", is_tree=is_tree)
    assert remembered_manifest(machine.data, old.id) is None
    assert [is_downloaded(machine.data, m, machine.target) for m in (old, new)] == [False, True]


def test_a_damaged_manifest_is_not_used_and_is_written_again(machine):
    manifest = machine.install()
    [path] = machine.folder.glob("**/downloaded/*/manifest")
    path.write_bytes(b"damaged")
    assert remembered_manifest(machine.data, manifest.id) is None
    remember_download(machine.data, manifest, str(machine.target))
    assert remembered_manifest(machine.data, manifest.id) == manifest.raw


def test_names_are_remembered_by_fleet_and_with_their_last_record(machine):
    record = named(machine.install())
    for version in (1, 2):
        remember_name(machine.data, KEY.fingerprint(), replace(record, version=version))
    assert remembered_names(machine.data, KEY.fingerprint()) == [replace(record, version=2)]
    assert remembered_names(machine.data, FleetKey(b"o" * 32).fingerprint()) == []


def test_only_the_latest_artifacts_and_places_are_remembered(machine, monkeypatch):
    monkeypatch.setattr(records, "ARTIFACTS_MAX", 2)
    monkeypatch.setattr(records, "PLACES_MAX", 2)
    installed = []
    for number, content in enumerate((b"a", b"b", b"c", b"c", b"c")):
        for path in machine.folder.glob("**/downloaded/**/*"):
            os.utime(path, (path.stat().st_mtime - 10,) * 2)
        shutil.rmtree(machine.folder / "store", ignore_errors=True)
        target = machine.folder / str(number)
        installed.append((machine.install(content, target), target))
    found = [is_downloaded(machine.data, *each) for each in installed]
    assert found == [False, True, False, True, True]


# --- held versions -------------------------------------------------------------------------------


def test_a_version_outlasts_the_next_until_its_last_holder_releases_it(machine):
    old = machine.install()
    first, second = machine.held(old), machine.held(old)
    assert machine.link(first) and mark_at(str(first.root))
    assert (first.root / "link").samefile(machine.target / "sub/file")
    newer = machine.held(machine.install(b"the next"))
    assert machine.link(newer)
    newer.delete_others()
    first.release(), first.release()
    assert (second.root / "link").read_bytes() == b"weights" and (second.root / "empty").is_dir()
    second.release(), newer.release()
    assert not os.listdir(machine.data / "files")


def test_what_a_dead_program_held_goes_with_the_next_version_of_its_name(machine):
    left = [write(machine.data / f"files/{name}@0123/file", b"") for name in ("model", "other")]
    for path in left:
        Path(f"{path.parent}.hold").touch()
    held = machine.held(machine.install())
    held.delete_others()
    assert [path.exists() for path in left] == [False, True]
    held.release()


def test_nothing_is_deleted_on_a_disk_that_machines_share(machine, monkeypatch):
    held = machine.held(machine.install())
    assert machine.link(held)
    monkeypatch.setattr("strew.client.get.held_versions.is_local_disk", lambda path: False)
    held.release()
    assert held.root.exists()


@pytest.mark.parametrize("edit", ["edited", "deleted"])
def test_files_that_were_changed_are_not_linked(machine, edit):
    held = machine.held(machine.install())
    EDITS[edit](machine.target)
    assert not machine.link(held)
    assert [path.suffix for path in (machine.data / "files").iterdir()] == [".hold"]
    held.release()


def test_files_that_cannot_be_linked_are_only_copied_with_permission(machine, monkeypatch):
    def refuse(source, path):
        raise PermissionError

    held = machine.held(machine.install(is_tree=False))
    monkeypatch.setattr(os, "link", refuse)
    with pytest.raises(PermissionError):
        machine.link(held)
    assert machine.link(held, may_copy=True) and held.root.read_bytes() == b"weights"
    held.release()
