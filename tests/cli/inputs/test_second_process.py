"""The data folder of a second process of one user."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from strew.cli.inputs.second_process import with_free_folder
from strew.client.machine.data_folders import record_address
from strew.content.reference import Address
from strew.settings.config import Configuration, load
from strew.store.disk import DiskStore


def node_at(port: int, home: Path, **environ: str) -> Configuration:
    variables = {"HOME": str(home), "STREW_LISTEN": f"127.0.0.1:{port}"}
    return load(environ={**variables, **environ}, role="node")


@pytest.fixture
def usual(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The default data folder, which a node at port 7301 uses."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("XDG_DATA_HOME", raising=False)
    first = with_free_folder(node_at(7301, tmp_path)).settings
    store = DiskStore(first.data_folder)
    record_address(first, Address("127.0.0.1", 7301))
    yield first.data_folder
    store.close()


def test_a_node_at_another_port_gets_a_folder_of_its_own(usual: Path, tmp_path: Path) -> None:
    second = with_free_folder(node_at(7302, tmp_path)).settings
    assert second.data_folder == usual.with_name("node-7302")


def test_it_keeps_that_folder_once_it_ran(usual: Path, tmp_path: Path) -> None:
    second = with_free_folder(node_at(7302, tmp_path)).settings
    second.data_folder.mkdir()
    record_address(second, Address("127.0.0.1", 7302))
    (usual / "addresses").unlink()
    assert with_free_folder(node_at(7302, tmp_path)).settings.data_folder == second.data_folder


def test_a_second_start_of_the_same_node_meets_the_folder_in_use(
    usual: Path, tmp_path: Path
) -> None:
    assert with_free_folder(node_at(7301, tmp_path)).settings.data_folder == usual


def test_a_node_that_moved_to_another_port_keeps_its_folder(tmp_path: Path) -> None:
    before = node_at(7301, tmp_path).settings
    before.data_folder.mkdir(parents=True)
    record_address(before, Address("127.0.0.1", 7301))
    assert with_free_folder(node_at(7400, tmp_path)).settings.data_folder == before.data_folder


def test_a_folder_that_was_given_is_taken(usual: Path, tmp_path: Path) -> None:
    given = node_at(7302, tmp_path, STREW_DATA=str(usual))
    assert with_free_folder(given) is given
