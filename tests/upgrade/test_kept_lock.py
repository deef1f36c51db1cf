"""The locked fleet in the archives since 567ffc8b opens in today's version, and stays locked.

`keeper` is its tracker. `web` joined with the token `image`, which is for five machines. `member`
has the fleet key and a volume. `stolen` was evicted while it was off, and so was the holder of the
token `laptop`. The token `gone` is revoked. Certificates last a week, and the tokens a year.
"""

import asyncio
import json
from pathlib import Path

import pytest

from strew.agent.volumes.calls import ListPods, ask_node
from tests.support.ports import own_port
from tests.support.processes import PATIENCE_S, until
from tests.upgrade.archives import blocks
from tests.upgrade.fleets import (
    LockedFleet,
    check_history,
    unpack_fleet,
)

pytestmark = [pytest.mark.slow, pytest.mark.system]

REFUSED = 6

WEB = ("--follow", "web:*", "--layout", "releases", "--run", 'test "$STREW_TAG" != bad')


@pytest.mark.guard("released data")
@pytest.mark.parametrize(
    "age_days",
    [0, pytest.param(300, marks=pytest.mark.slow)],
    ids=["at once", "with expired certificates"],
)
@pytest.mark.parametrize("version", ["567ffc8b", "4c2d005e", "8fc2d8bf"])
def test_machines_tokens_evictions_history_and_volumes_are_as_before(
    tmp_path: Path, version: str, age_days: int
) -> None:
    unpack_fleet(tmp_path, version)
    with LockedFleet(tmp_path / "locked", age_days) as fleet:
        folder = fleet.folder
        expected = json.loads((folder / "expected.json").read_text())
        audit = (folder / "keeper.data/audit.log").read_bytes()
        keeper = fleet.tracker("keeper", "--zone", "eu/fra/1")
        fleet.env["STREW_AT"] = keeper.at
        words = ("--join-token", "image.token", "--zone", "eu/ams/1", "--into", "web.files")
        fleet.join("web", *words, *WEB)
        fleet.join("member", "--fleet-key", "keeper.data/fleet.key")
        stolen = fleet.start(
            *("node", "--join", keeper.at, "--data", "stolen.data"),
            *("--join-token", "once.token", "--listen", f"127.0.0.1:{own_port()}"),
        )

        def machines() -> list[list[str]]:
            return sorted([node["id"], node["zone"]] for node in fleet.json("keeper", "nodes"))

        until(lambda: machines() == sorted(expected["machines"].values()), "the machines")
        assert not fleet.json("keeper", "state").get("key_counts")
        records = (record["reference"] for record in fleet.json("keeper", "gossip/names?access=1"))
        issuer = "strew.fleet:issuer-" + fleet.json("keeper", "node")["id"]  # 567ffc8b lacks it
        assert {*records, issuer} == {*expected["records that take access away"], issuer}
        assert expected["named tokens"] == {
            token["name"]: [token[key] for key in ("id", "role", "scope", "uses", "joined")]
            for token in fleet.json("keeper", "tokens")
            if token["name"] and token["state"] == "live"
        }
        page = f"/files/{expected['history with authors']['rollback']}/page"
        assert fleet.get("web", page, fleet.token("pods")) == b"1\n"
        assert fleet.get("web", page, fleet.token("gone")) == 401
        assert (folder / "web.files/web/current/page").read_text() == expected["active"]
        check_history(fleet, "web", expected["history with authors"])

        member = fleet.machines["member"].data
        assert asyncio.run(ask_node(member, ListPods())).pods == expected["volumes"]
        assert [it.read_bytes() for it in member.glob("volumes/*/files/weights")] == [blocks(50)]

        assert stolen.process.wait(PATIENCE_S) == REFUSED
        assert [fleet.push_as(token).code for token in ("", "laptop")] == [REFUSED] * 2
        assert fleet.push_as("ci").final["nodes_done"] == 1
        assert (folder / "web.files/web/current/page").read_text() == "3\n"
        fleet.join("newcomer", "--join-token", "image.token")
        tokens = fleet.json("keeper", "tokens")
        assert [token["joined"] for token in tokens if token["name"] == "image"] == [2]
        grown = (folder / "keeper.data/audit.log").read_bytes()
        assert grown.startswith(audit) and grown != audit
