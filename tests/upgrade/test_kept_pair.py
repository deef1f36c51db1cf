"""The locked fleet with two trackers in the archives since 4c2d005e opens in today's version.

Its trackers are `first` and `second`. shop:bad has failed, shop:2 was rolled back, and shop:3 is
active only on `canary`, which also has two volumes. `sleeper` was stopped while it downloaded
large:1, and has missed both the next push of that tag and a new authority. `first` has read a part
of an address. The token `operator` has made the token `ci`, which needs no fleet key.
"""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from strew.agent.volumes.calls import ListPods, Take, ask_node
from tests.support.processes import run, until
from tests.upgrade.archives import blocks, renumber_parts
from tests.upgrade.fleets import (
    UPSTREAM,
    LockedFleet,
    check_history,
    digest,
    source_of,
    unpack_fleet,
)

pytestmark = [pytest.mark.slow, pytest.mark.system]

HOOK = (
    'test "$STREW_NAME" = shop || exit 0; echo "$STREW_TAG" >> "${STREW_PATH%/shop/*}/hooks.log"; '
    'test "$STREW_TAG" != bad'
)
SHOP = ("--follow", "shop:*", "--layout", "releases", "--run", HOOK)


def start_node(fleet: LockedFleet, name: str, *flags: str) -> None:
    words = ("node", "--join", fleet.env["STREW_AT"], "--into", f"{name}.files", *SHOP, *flags)
    fleet.add(name, words)


def authority_of(fleet: LockedFleet, name: str) -> str:
    return digest((fleet.machines[name].data / "tls/ca.pem").read_bytes().partition(b"-----END")[0])


def received_bytes(fleet: LockedFleet, name: str) -> int:
    return sum(swarm["received_bytes"] for swarm in fleet.json(name, "node")["swarms"].values())


def check_tracker(fleet: LockedFleet, name: str, expected: dict[str, Any]) -> None:
    assert authority_of(fleet, name) == expected["the new authority"]
    access = fleet.call("access", "--at", fleet.machines[name].at).final
    machines = access["machines"]
    assert [it["id"] for it in machines if it["ephemeral"]] == expected["ephemeral machines"]
    assert expected["enrolled machines"] == sorted(
        [it["id"], it["tracker"], it["token_name"]] for it in machines if not it["ephemeral"]
    )
    keys = ("id", "role", "made_by", "ephemeral", "uses", "joined")
    tokens = {it["name"]: [it[key] for key in keys] for it in access["tokens"] if it["name"]}
    assert tokens == expected["tokens with makers"]
    versions = {record["reference"]: record["artifact"] for record in fleet.json(name, "names")}
    assert versions == expected["versions of both trackers"]


def check_canary(fleet: LockedFleet, expected: dict[str, Any]) -> None:
    def rows() -> list[list[object]]:
        keys = ("wanted_tag", "active_tag", "state", "is_away")
        found = fleet.json("first", "releases?rows=1&name=shop")["rows"]
        return sorted([*(row[key] for key in keys), len(row["earlier_failures"])] for row in found)

    until(lambda: rows() == sorted(row[1:] for row in expected["rows"]), "the rows")
    runs = (fleet.folder / "canary.files/hooks.log").read_text().split()
    assert runs == expected["runs of the hook"]
    data = fleet.machines["canary"].data
    assert asyncio.run(ask_node(data, ListPods())).targets == expected["targets of volumes"]
    take = Take("csi-3", "pod-3", "llm:2", ("llm:*",))
    assert asyncio.run(ask_node(data, take)).artifact
    one, other = data.glob("volumes/*/files/weights")
    assert one.samefile(other) and one.read_bytes() == blocks(300).replace(b"0", b"o")


def check_sleeper(fleet: LockedFleet, expected: dict[str, Any]) -> None:
    until(lambda: authority_of(fleet, "sleeper") == expected["the new authority"], "the authority")
    large = fleet.folder / "sleeper.files/large/current/large.bin"
    until(lambda: large.exists() and large.read_bytes() == blocks(1501), "the new large:1")
    assert received_bytes(fleet, "sleeper") < len(blocks(1501)) - 300_000


def check_reading(fleet: LockedFleet) -> None:
    first, content = fleet.machines["first"], blocks(1500)[::-1]
    with source_of({"/long.bin": content}) as source:
        source.etag = '"long"'
        pushed = fleet.call("push", source.url("/long.bin"), "long:1", "--at", first.at)
        assert pushed.code == 0, pushed.out
        assert source.sent_bytes >= len(content), "such an ETag does not vouch for kept bytes"
    assert [path.read_bytes() for path in first.data.glob("held/*/long.bin")] == [content]


def check_rollout(fleet: LockedFleet) -> None:
    def active_after(*words: str, **env: str) -> list[str]:
        done = run(*words, env=fleet.env | env, cwd=fleet.folder)
        assert done.code == 0, done.err
        pages = sorted(fleet.folder.glob("*.files/shop/current/page"))
        return [page.read_text().split()[1] for page in pages]

    assert active_after("rollback", "shop:2") == ["3", "1"], "it has been done already"
    assert active_after("activate", "shop:3", "--waves", "canary,100%") == ["3", "3"]
    assert active_after("rollback", "shop:3") == ["1", "1"]
    (fleet.folder / "page").write_text("shop 4\n")
    runner = {
        "HOME": str(fleet.folder / "elsewhere"),
        "STREW_DATA": str(fleet.folder / "runner"),
        "STREW_TOKEN": fleet.token("ci"),
    }
    assert active_after("push", "page", "shop:4", "--wait", **runner) == ["4", "4"]


@pytest.mark.guard("released data")
@pytest.mark.timeout(900)  # it waits for the port of the source
@pytest.mark.parametrize("version", ["4c2d005e", "8fc2d8bf"])
def test_two_trackers_a_rollout_and_unfinished_downloads_go_on(
    tmp_path: Path, version: str
) -> None:
    unpack_fleet(tmp_path, version)
    renumber_parts(tmp_path / "pair")
    with LockedFleet(tmp_path / "pair") as fleet:
        expected = json.loads((fleet.folder / "expected.json").read_text())
        second = fleet.tracker("second")
        fleet.authority, fleet.env["STREW_AT"] = second.data / "tls/ca.pem", second.at
        check_tracker(fleet, "second", expected)
        check_history(fleet, "shop", expected["history with a rollback by tag"])
        first = fleet.tracker("first", "--join", second.at, *UPSTREAM)
        check_tracker(fleet, "first", expected)
        fleet.env["STREW_AT"] = f"{first.at},{second.at}"
        start_node(fleet, "canary", "--label", "wave=canary")
        check_canary(fleet, expected)
        assert not any(received_bytes(fleet, name) for name in fleet.machines)
        start_node(fleet, "sleeper", "--follow", "large:*")
        check_sleeper(fleet, expected)
        check_reading(fleet)
        check_rollout(fleet)

        def valid_tokens() -> set[str]:
            return {it["name"] for it in fleet.json("first", "tokens") if it["state"] == "live"}

        maker = expected["tokens with makers"]["operator"][0]
        assert fleet.call("token", "revoke", maker, "--at", second.at).code == 0
        until(lambda: "ci" not in valid_tokens(), "the token to be revoked with its maker")
