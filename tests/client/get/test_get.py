"""Where `strew get` puts what it fetched."""

import socket
from pathlib import Path

import pytest

from strew.client.access import Access
from strew.client.connection import Found
from strew.client.get.request import Get, target_for
from strew.client.versions.finding import find_manifest
from strew.content.manifest import Manifest
from strew.content.reference import Address
from strew.errors import UnavailableError, UsageError
from strew.security.fleet_key import FleetKey
from strew.settings.config import load
from tests.store.makers import manifest_of


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty working folder."""
    (tmp_path / "here").mkdir()
    monkeypatch.chdir(tmp_path / "here")
    return tmp_path / "here"


@pytest.fixture
def tree(tmp_path: Path) -> Manifest:
    """A folder `app` of `bin`, `lib` and `etc`."""
    for name in ("bin", "lib", "etc"):
        (tmp_path / "app" / name).mkdir(parents=True)
    return manifest_of(tmp_path, "app")


@pytest.fixture
def single(tmp_path: Path) -> Manifest:
    """A file `app.bin`."""
    (tmp_path / "app.bin").write_bytes(b"content")
    return manifest_of(tmp_path, "app.bin")


def target(output: str | None, manifest: Manifest, *, replace: bool = False) -> Path | None:
    return target_for(Get(reference="app:1", output=output, replace=replace), manifest)


def test_its_published_name_here_is_the_default(
    here: Path, single: Manifest, tree: Manifest
) -> None:
    assert target(None, single) == Path("app.bin")
    assert target(None, tree) == Path("app")


def test_a_file_goes_into_a_folder_and_replaces_a_file(here: Path, single: Manifest) -> None:
    (here / "folder").mkdir()
    (here / "old").write_bytes(b"old")
    assert target("folder", single) == Path("folder/app.bin")
    assert target("folder/", single) == Path("folder/app.bin")
    assert target("old", single) == Path("old")
    assert target("new", single) == Path("new")


def test_a_folder_is_its_own_next_version(here: Path, tree: Manifest) -> None:
    (here / "app/bin").mkdir(parents=True)
    (here / "app/share").mkdir()
    assert target("app", tree) == Path("app")
    assert target("app/", tree) == Path("app/app")
    (here / "empty").mkdir()
    assert target("empty", tree) == Path("empty")


def test_a_file_is_not_replaced_by_a_folder_unless_asked_for(here: Path, tree: Manifest) -> None:
    (here / "photos").touch()
    with pytest.raises(UsageError, match="not a folder"):
        target("photos", tree)
    assert target("photos", tree, replace=True) == Path("photos")


def test_a_folder_that_is_named_as_one_is_made(
    here: Path, single: Manifest, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert target("new/folder/", single) == Path("new/folder/app.bin")
    assert (here / "new/folder").is_dir()
    monkeypatch.setenv("HOME", str(here))
    assert target("~/mine/", single) == here / "mine/app.bin"


def test_standard_output_is_for_files(tree: Manifest, single: Manifest) -> None:
    assert target("-", single) is None
    with pytest.raises(UsageError, match="cannot go to standard output"):
        target("-", tree)


async def test_a_source_that_cannot_be_reached_is_called_a_node(single: Manifest) -> None:
    key = FleetKey.parse("07" * 32).text
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = Address(*closed.getsockname())
        found = load({"at": str(address)}, environ={"STREW_FLEET_KEY": key})
        with pytest.raises(UnavailableError, match=f"^node {address} cannot be reached"):
            await find_manifest(Access(found.settings, (address,)), Found(single.id, "", None))
