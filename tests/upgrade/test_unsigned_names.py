"""A fleet goes on with data folders from before names were signed.

`unsigned-names.tar.xz` has the folder of a `serve` that holds two versions of a small tree, and a
node's memory of their names.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.machines import Fleet, Machine
from tests.support.processes import until
from tests.upgrade.kept import KEY, KeyedFleet
from tests.upgrade.released import unpack

pytestmark = [pytest.mark.slow, pytest.mark.guard("released data")]

FIRST = "\n".join(str(number * number) for number in range(40_000))
SECOND = FIRST.replace("\n1\n", "\n2\n", 1)


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    unpack("unsigned-names.tar.xz", tmp_path)
    for name in ("serve", "node"):
        (tmp_path / name).rename(tmp_path / f"{name}.data")
    with KeyedFleet(tmp_path, KEY) as old:
        old.at = old.env["STREW_AT"] = old.tracker("serve").at
        yield old


def has(node: Machine, text: str) -> None:
    """Wait until the tree's file is there, in that version."""
    file = node.into / "tree/a.txt"
    until(lambda: file.exists() and file.read_text() == text, "the tree")


def test_its_names_are_known_and_its_files_are_given(fleet: Fleet) -> None:
    assert {found["reference"] for found in fleet.ask("ls")["names"]} == {"app:1", "app:2"}
    has(fleet.node("fresh", follow="app:1"), FIRST)


def test_its_names_are_signed_for_nodes_that_trust_only_its_key(fleet: Fleet) -> None:
    publisher = fleet.machines["serve"].running.event("listening")["publisher"]
    has(fleet.node("fresh", "--trust", publisher, follow="app:2"), SECOND)


def test_a_node_that_remembers_names_of_that_time_follows_them_on(fleet: Fleet) -> None:
    node = fleet.node("node", follow="app:2")
    has(node, SECOND)
    (fleet.folder / "tree").mkdir()
    (fleet.folder / "tree/a.txt").write_text("newer")
    fleet.ask("push", "tree", "app:2")
    has(node, "newer")
