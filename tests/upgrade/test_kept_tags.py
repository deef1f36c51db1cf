"""The open fleet with two trackers in the archive of 0.3.0 opens in today's version.

`near` knows only the tracker `east`, and `far` only `west`. doc:1 and doc:2 have equal files, api:3
was pushed twice, and the rollout of api:4 was aborted. The token `racks` has one use left. Beside
them are the targets of `cp -a`, of `get`, and of a copy that was killed between its renames.
"""

import json
import os
from pathlib import Path

import pytest

from strew.security.fleet_key import FleetKey
from tests.support.processes import until
from tests.upgrade.fleets import adopt_folders, check_history, cp, renew_ctime, unpack_fleet
from tests.upgrade.kept import DatedFleet

pytestmark = [pytest.mark.slow, pytest.mark.system, pytest.mark.guard("released data")]

HOOK = 'echo "$STREW_NAME:$STREW_TAG" >> "${STREW_PATH%/$STREW_NAME/releases/*}/hooks.log"'
API = ("--follow", "api:*", "--follow", "doc:*", "--layout", "releases", "--run", HOOK)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    unpack_fleet(tmp_path, "8fc2d8bf")
    adopt_folders(tmp_path / "tagged")
    return tmp_path / "tagged"


def write_site(folder: Path, version: int) -> Path:
    """A version of the folder that was copied and published."""
    (folder / "same").mkdir(parents=True)
    texts = {f"page-{number:02}": f"{number} of {version}\n" for number in range(20)}
    texts |= {f"same/{number:02}": f"{number}\n" for number in range(20)}
    for name, text in (texts | {f"only-{version}": "leaves\n"}).items():
        (folder / name).write_text(text)
        os.utime(folder / name, (1_700_000_000 + version * name.startswith("page"),) * 2)
    return folder


def texts_in(folder: Path) -> dict[str, str]:
    files = filter(Path.is_file, folder.rglob("*"))
    return {str(path.relative_to(folder)): path.read_text() for path in files}


def test_histories_rows_hooks_and_tokens_are_as_before(folder: Path) -> None:
    expected = json.loads((folder / "expected.json").read_text())
    key = FleetKey.parse((folder / "east.data/fleet.key").read_text().strip())
    with DatedFleet(folder, key=key) as fleet:
        east = fleet.tracker("east")
        fleet.env["STREW_AT"] = east.at
        words = ("--label", "wave=canary", "--store-limit", "2600K")
        fleet.add("near", ("node", "--join", east.at, "--into", "near.files", *API, *words))
        west = fleet.tracker("west", "--join", east.at)
        fleet.add("far", ("node", "--join", west.at, "--into", "far.files", *API))

        def rows() -> list[list[object]]:
            keys = ("name", "wanted_tag", "active_tag", "state", "is_away")
            return sorted(
                [row[key] for key in keys] for row in east.api.json("releases?rows=1")["rows"]
            )

        here = [[name, *tags_and_state, False] for name, _, *tags_and_state, _ in expected["rows"]]
        until(lambda: rows() == here, "the rows of both nodes")
        names = {name["reference"]: name["artifact"] for name in east.api.json("names")}
        assert names == expected["versions"]
        check_history(fleet, "api", expected["history with a rebuilt tag and an aborted rollout"])
        equal = expected["history with equal files under two tags"]
        check_history(fleet, "doc", equal | {"rollback": ""})  # a rollback skips equal files
        tokens = fleet.ask("token", "ls", "--data", str(east.data))["tokens"]
        uses = [[token["joined"], token["uses"]] for token in tokens if token["name"] == "racks"]
        assert uses == expected["uses of a token at two trackers"]
        for machine in fleet.machines.values():
            assert not sum(swarm["received_bytes"] for swarm in machine.node()["swarms"].values())

        assert fleet.call("activate", "api:4").code == 9, "its rollout was aborted"
        assert fleet.ask("rollback", "api:3")["reference"] == "api:2"
        fleet.ask("activate", "doc:1")
        for name, runs in (("near", "runs of the hook"), ("far", "hooks of far")):
            log = folder / f"{name}.files/hooks.log"
            assert log.read_text().split() == [*expected[runs], "api:2", "doc:1"]

        renew_ctime(folder / "got/site")
        fleet.ask("get", "site:2", "-o", "got/site")
        wanted = texts_in(write_site(folder / "wanted", 2)) | {"notes": "mine\n"}
        assert texts_in(folder / "got/site") == wanted
        assert not (folder / "got/.before-strew").exists()


@pytest.mark.parametrize(
    ("target", "version", "flags", "stays"),
    [("archived", 2, ["-a"], {"only-1": "leaves\n"}), ("killed", 3, [], {})],
)
def test_cp_knows_its_own_files_again(
    folder: Path, target: str, version: int, flags: list[str], stays: dict[str, str]
) -> None:
    site = write_site(folder / "site", version)
    cp(folder, "site", target, *flags)
    assert texts_in(folder / target / "site") == texts_in(site) | stays | {"notes": "mine\n"}
    aside = texts_in(folder / target / ".before-strew")
    assert all("/only-" in name for name in aside), aside
