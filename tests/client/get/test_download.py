"""The scratch folder of a fetch, and when a fetch gives up."""

import os
from pathlib import Path

import pytest

from strew.cli.terminal.output import Output
from strew.client.access import Access
from strew.client.connection import Found
from strew.client.get.download import Job, download
from strew.client.get.download_folder import download_folder, store_folder_for
from strew.client.get.swarm_methods import SwarmMethod
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Address
from strew.errors import UnavailableError
from strew.net.ports.datagram import DatagramPort
from strew.settings.config import load
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from tests.support.keyrings import keyring_of
from tests.support.machines import Fleet
from tests.support.trees import make_file

ARTIFACT = ArtifactId("blake3:" + "0" * 64)


def settings_in(folder: Path) -> Settings:
    return load({"data": str(folder)}, environ={}).settings


def manifest_of(path: Path) -> Manifest:
    store = DiskStore(path.parent / "publisher")
    try:
        return store.ingest(path)
    finally:
        store.close()


def from_nobody(path: Path) -> SwarmMethod:
    settings, manifest = settings_in(path.with_name("data")), manifest_of(path)
    access = Access(settings, keyring=keyring_of(), sources=(Address("127.0.0.1", 1),))
    return SwarmMethod(access=access, found=Found(manifest.id, "app:1", None), manifest=manifest)


def test_a_scratch_folder_goes_after_success_and_stays_after_a_failure(tmp_path: Path) -> None:
    settings = settings_in(tmp_path / "data")
    target = tmp_path / "app"
    place = store_folder_for(settings, target, ARTIFACT)
    with pytest.raises(RuntimeError), download_folder(place) as first:
        raise RuntimeError
    assert first.is_dir()
    with download_folder(place) as second:
        assert second == first
        elsewhere = store_folder_for(settings, tmp_path / "other", ARTIFACT)
        with download_folder(elsewhere) as other:
            assert other != first
    assert not list((tmp_path / "data" / "fetch").iterdir())


def test_what_nobody_resumes_goes_with_what_lies_beside_its_target(tmp_path: Path) -> None:
    settings = settings_in(tmp_path / "data")
    (tmp_path / "app").write_bytes(bytes(100))
    manifest = manifest_of(tmp_path / "app")
    targets = [tmp_path / "old", tmp_path / "new"]
    for target in targets:
        place = store_folder_for(settings, target, manifest.id)
        with pytest.raises(RuntimeError), download_folder(place) as folder:
            store = DiskStore(folder)
            store.begin(manifest, target)
            store.close()
            raise RuntimeError
        (place.parent / f"{place.name}.lock").touch()
        if target.name == "old":
            for path in (place, *place.glob("index.sqlite*")):
                os.utime(path, (1.0, 1.0))
    with download_folder(store_folder_for(settings, None, ARTIFACT)):
        pass
    assert [path.name[:4] for path in (tmp_path / "data/fetch").iterdir()] == ["new-"]
    assert {path.name[:10] for path in tmp_path.glob(".strew-*")} == {".strew-new"}


def test_without_a_home_the_scratch_folder_is_temporary() -> None:
    place = store_folder_for(load({}, environ={}).settings, None, ARTIFACT)
    with download_folder(place) as folder:
        assert folder.parent.is_dir()
    assert not folder.parent.exists()


@pytest.mark.virtual
async def test_a_fetch_without_any_peer_gives_up(tmp_path: Path) -> None:
    (tmp_path / "app").write_bytes(b"content")
    job = Job(method=from_nobody(tmp_path / "app"), target=tmp_path / "got")
    with pytest.raises(UnavailableError, match=r"none of 127\.0\.0\.1:1 can be reached"):
        async with download(job, Output(quiet=True)):
            pass
    assert not (tmp_path / "got").exists()


async def test_what_is_here_already_needs_no_peer(tmp_path: Path) -> None:
    (tmp_path / "app").write_bytes(b"content")
    job = Job(method=from_nobody(tmp_path / "app"), target=tmp_path / "app")
    async with download(job, Output(quiet=True)) as outcome:
        assert (outcome.fetched_bytes, outcome.reused_bytes) == (0, 7)
    assert (tmp_path / "app").read_bytes() == b"content"


@pytest.mark.slow
@pytest.mark.virtual
def test_a_node_that_is_asked_sends_although_no_datagram_arrives(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(DatagramPort, "_read", lambda port: port._socket.recv(1))
    with Fleet(tmp_path, empty=True) as fleet:
        node = fleet.member("node")
        file = make_file(tmp_path / "source/app", 100_000)
        fleet.publish(file, "app:1", node)
        got = fleet.call("get", "app:1", "--at", f"localhost:{node.port}", "--deadline", "20s")
        assert got.code == 0, got.err
        assert (tmp_path / "app").read_bytes() == file.read_bytes()
