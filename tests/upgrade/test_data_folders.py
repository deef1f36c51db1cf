"""An upgraded machine goes on with the data folder that it has."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from tests.support.members import Members, Process, make_file
from tests.support.processes import until

pytestmark = pytest.mark.slow


def tree(folder: Path) -> dict[str, bytes]:
    """All files in a folder, without hidden ones. A node may be replacing them."""
    found = {}
    for parent, folders, names in os.walk(folder):
        folders[:] = [name for name in folders if not name.startswith(".strew-")]
        for path in (Path(parent, name) for name in names if not name.startswith(".strew-")):
            with suppress(FileNotFoundError):
                found[str(path.relative_to(folder))] = path.read_bytes()
    return found


def names(tracker: Process) -> dict[str, tuple[str, int]]:
    """What each name means. The oldest release also lists histories, as it does not know that a
    name can be withdrawn."""
    return {
        record["reference"]: (record["artifact"], record["version"])
        for record in tracker.api.json("names")
        if ":strew.history" not in record["reference"]
    }


def swarms(process: Process) -> dict[str, dict[str, Any]]:
    """What the process gives and takes."""
    return dict(process.node()["swarms"])


def goes_on(members: Members, tracker: Process, node: Process, files: dict[str, bytes]) -> None:
    """Both give what they had, nothing is fetched again, and the commands say that all is well."""
    artifacts = {artifact for artifact, _ in names(tracker).values()}

    def gives(process: Process) -> bool:
        found = swarms(process)
        return all(found.get(artifact, {}).get("state") == "seeding" for artifact in artifacts)

    until(lambda: gives(tracker) and gives(node), "both to give what they had")
    assert not sum(swarm["received_bytes"] for swarm in swarms(node).values())
    assert tree(node.into) == files
    for path in ("app.bin", "site"):
        checked = members.call("verify", str(node.into / path), "--data", str(node.data))
        assert checked.code == 0 and checked.final["intact"], checked.err
    got = members.call("get", "app:1", "--at", tracker.at, "--output", "copy")
    assert got.code == 0, got.err
    assert (members.folder / "copy").read_bytes() == files["app.bin"]
    (members.folder / "copy").unlink()


@pytest.mark.guard("released data")
@pytest.mark.parametrize("release", ["old", pytest.param("third", marks=pytest.mark.slow), "last"])
def test_each_version_opens_the_folders_of_the_other(
    tmp_path: Path, request: pytest.FixtureRequest, release: str
) -> None:
    old: tuple[str, ...] = request.getfixturevalue(release)
    source = tmp_path / "source"
    make_file(source / "site/index.html", 50_000)
    make_file(source / "site/pictures/one", 300_000)
    known: dict[str, tuple[str, int]] = {}
    with Members(tmp_path) as members:
        for life, version in enumerate((old, ())):
            tracker = members.tracker("tracker", wrapped=version)
            trust = ("--trust", tracker.running.event("listening")["publisher"])
            node = members.member("node", *trust, by=[tracker.at], follow="app:*", wrapped=version)
            if known:
                assert names(tracker) == known
                goes_on(members, tracker, node, tree(source))
            else:
                members.publish(source / "site", "app:site", tracker)
            members.publish(make_file(source / "app.bin", 300_000, life), "app:1", tracker)
            until(lambda into=node.into: tree(into) == tree(source), "the next version")
            known = names(tracker)
            assert [process.running.stop() for process in (node, tracker)] == [0, 0]
