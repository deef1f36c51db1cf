"""The folders that a version left behind open whole in today's."""

import json
import os
from functools import partial
from pathlib import Path

import pytest

from strew.security.access.tokens import FLEET_KEY_TOKEN
from tests.support.processes import until
from tests.support.trees import make_file
from tests.upgrade.kept import OUTSIDE, KeptFleet, clock_after, opened, outside_source
from tests.upgrade.released import TAGGED

pytestmark = pytest.mark.slow

IN_PLACE = {"flat": ["app:3", "tree:3"], "releases": ["rel:2", "rel:3", "rel:4"]}


def state(*folders: Path) -> dict[str, object]:
    """All that users see in the folders of nodes, with links and times."""
    found: dict[str, object] = {}
    for path in (path for folder in folders for path in sorted(folder.rglob("*"))):
        if path.is_symlink():
            found[str(path)] = os.readlink(path)
        elif path.is_file() and not path.name.startswith(".strew-"):
            status = path.stat()
            found[str(path)] = (path.read_bytes(), status.st_mtime_ns, status.st_nlink)
    return found


def goes_on(fleet: KeptFleet, before: dict[str, object]) -> None:
    """All is as it was, and comes from the disks of those that had it."""
    known = json.loads((fleet.folder / "known.json").read_text())
    known["tokens"][FLEET_KEY_TOKEN] = ["join", ""]
    assert fleet.known() == known

    def gives(name: str) -> bool:
        swarms = fleet.machines[name].node()["swarms"]
        artifacts = [known["names"][reference][0] for reference in IN_PLACE[name]]
        return all(swarms.get(artifact, {}).get("state") == "seeding" for artifact in artifacts)

    for name in IN_PLACE:
        until(partial(gives, name), f"{name} to give what it had")
        swarms = fleet.machines[name].node()["swarms"].values()
        assert not sum(swarm["received_bytes"] for swarm in swarms)
    with outside_source() as source:
        assert fleet.door.api.bytes(f"/url/{source.url('/a.bin')}") == OUTSIDE["/a.bin"]
        assert source.sent_bytes == 0
    assert state(fleet.flat.into, fleet.releases.into) == before


@pytest.mark.guard("released data")
def test_names_files_edits_releases_and_outside_contents_are_as_before(tmp_path: Path) -> None:
    opened(tmp_path, "49a1eb0")
    before = state(tmp_path / "flat", tmp_path / "releases")
    assert before[str(tmp_path / "releases/rel/current")] == "releases/2"
    with KeptFleet(tmp_path) as fleet:
        fleet.begin()
        goes_on(fleet, before)
        assert not (fleet.door.data / "doors").exists()
        file = make_file(tmp_path / "source/app.bin", 100_000)
        fleet.publish(file, "app:4", fleet.serve)
        until(lambda: fleet.flat.shows(file), "the next version")


@pytest.mark.guard("released data")
@pytest.mark.parametrize("version", TAGGED)
def test_the_folders_of_a_tagged_release_open(version: str, tmp_path: Path) -> None:
    opened(tmp_path, version)
    before = state(tmp_path / "flat", tmp_path / "releases")
    with KeptFleet(tmp_path) as fleet:
        fleet.env |= clock_after(tmp_path / "known.json")  # its certificates expire
        fleet.begin()
        goes_on(fleet, before)
