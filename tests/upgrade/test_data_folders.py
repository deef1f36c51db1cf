"""An upgraded machine goes on with the data folder that it has.

`folders.tar.xz` has a tracker and a node of three releases, to which `source` was pushed.
"""

import json
import os
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.machines import Machine
from tests.support.processes import until
from tests.support.trees import make_file
from tests.upgrade.archives import restore
from tests.upgrade.kept import KEY, DatedFleet

pytestmark = [pytest.mark.slow, pytest.mark.system]


def tree(folder: Path) -> dict[str, bytes]:
    """All files in a folder, without hidden ones. A node may be replacing them."""
    found = {}
    for parent, folders, names in os.walk(folder):
        folders[:] = [name for name in folders if not name.startswith(".strew-")]
        for path in (Path(parent, name) for name in names if not name.startswith(".strew-")):
            with suppress(FileNotFoundError):
                found[str(path.relative_to(folder))] = path.read_bytes()
    return found


def gives(machine: Machine, artifacts: list[str]) -> bool:
    return all(machine.api.swarm(artifact).get("state") == "seeding" for artifact in artifacts)


@pytest.mark.guard("released data")
@pytest.mark.parametrize("release", ["0.1.0", "255167a6", "4c2d005e"])
def test_names_and_files_are_as_before_and_the_next_version_arrives(
    tmp_path: Path, release: str
) -> None:
    restore("folders", tmp_path)
    folder = tmp_path / release
    known, source = json.loads((folder / "known.json").read_text()), folder / "source"
    with DatedFleet(folder, key=KEY) as fleet:
        tracker = fleet.tracker("tracker")
        node = fleet.member("node", "--trust", known["publisher"], by=[tracker.at], follow="app:*")
        assert {reference: tracker.names(reference) for reference in known["names"]} == known[
            "names"
        ]
        artifacts = list(known["names"].values())
        until(lambda: gives(tracker, artifacts) and gives(node, artifacts), "both to give them")
        assert not sum(swarm["received_bytes"] for swarm in node.node()["swarms"].values())
        assert tree(node.into) == tree(source)
        for path in ("app.bin", "site"):
            assert fleet.ask("verify", str(node.into / path), "--data", str(node.data))["intact"]
        fleet.ask("get", "app:1", "--at", tracker.at, "--output", "copy")
        assert (folder / "copy").read_bytes() == (source / "app.bin").read_bytes()

        fleet.publish(make_file(source / "app.bin", 300_000), "app:1", tracker)
        until(lambda: tree(node.into) == tree(source), "the next version")
