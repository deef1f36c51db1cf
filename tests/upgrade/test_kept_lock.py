"""The locked fleet in the archives since 567ffc8b opens in today's version, and stays locked.

`keeper` is its tracker. `web` joined with the token `image`, which is for five machines. `member`
has the fleet key and a volume. `stolen` was evicted while it was off, and so was the holder of the
token `laptop`. The token `gone` is revoked. Certificates last a week, and the tokens a year.
"""

import asyncio
import json
import ssl
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any, Self

import pytest

from strew.agent.volumes.calls import ListPods, ask_node
from strew.security.vault import ADMIN_FILE
from tests.support.members import Process
from tests.support.ports import own_port
from tests.support.processes import PATIENCE_S, Done, run, until
from tests.upgrade.kept import LIFE, DatedFleet, relocate
from tests.upgrade.released import FIFTH, SIXTH
from tests.upgrade.test_kept_fleet import blocks, check_history, unpack_fleet

pytestmark = [pytest.mark.slow, pytest.mark.system]

NO_CHECK_TIME = 0x200000
"""A flag of OpenSSL. The processes have another clock than the test."""

REFUSED = 6

WEB = ("--follow", "web:*", "--layout", "releases", "--run", 'test "$STREW_TAG" != bad')


class LockedFleet(DatedFleet):
    """Its commands run on the tracker's machine, unless they are those of a token's holder."""

    def __init__(self, folder: Path, age_days: int = 0) -> None:
        """`folder` is one of an unpacked archive."""
        names = [path.parent.name for path in folder.glob("*/node.id")]
        for name in names:
            (folder / name).rename(folder / f"{name}.data")
        renamed = {f"/{name}/".encode(): f"/{name}.data/".encode() for name in names}
        renamed[b"/web.files/web.data/"] = b"/web.files/web/"
        relocate(folder, f"/strew-kept/{folder.name}".encode(), renamed)
        super().__init__(folder, age_days)
        self.authority = folder / "authority.pem"
        self.env["STREW_NAME_LIFE"] = LIFE

    def __enter__(self) -> Self:
        super().__enter__()
        del self.env["STREW_FLEET_KEY"]
        return self

    def begin(self) -> None:
        self.fleet_key = (self.folder / "keeper.data/fleet.key").read_text().strip()
        self.keeper = self.tracker("keeper", "--zone", "eu/fra/1")
        self.env["STREW_AT"] = self.keeper.at
        words = ("--join-token", "image.token", "--zone", "eu/ams/1", "--into", "web.files")
        self.join("web", *words, *WEB)
        self.join("member", "--fleet-key", "keeper.data/fleet.key")

    def join(self, name: str, *flags: str) -> None:
        self.machines[name] = Process(self, name, ("node", "--join", self.keeper.at, *flags))

    def token(self, name: str) -> str:
        return (self.folder / f"{name}.token").read_text().strip()

    def get(self, name: str, path: str, token: str = "") -> bytes | int:
        """The body or the status of a machine, which must have a certificate of the authority."""
        machine = self.machines[name]
        context = ssl.create_default_context(cafile=self.authority)
        context.verify_flags |= NO_CHECK_TIME
        token = token or (machine.data / ADMIN_FILE).read_text().strip()
        headers = {"Authorization": f"Bearer {token}"}
        request = urllib.request.Request(f"https://{machine.at}{path}", headers=headers)
        try:
            with urllib.request.urlopen(request, timeout=PATIENCE_S, context=context) as answer:
                return bytes(answer.read())
        except urllib.error.HTTPError as error:
            with error:
                return error.code

    def json(self, name: str, path: str) -> Any:
        body = self.get(name, f"/api/v1/{path}")
        assert isinstance(body, bytes), (name, path, body)
        return json.loads(body)

    def push_as(self, token: str) -> Done:
        """Publish from another machine, which has the fleet key and this token, if any."""
        (self.folder / "page").write_text("3\n")
        env = self.env | {"HOME": str(self.folder / "elsewhere"), "STREW_FLEET_KEY": self.fleet_key}
        if token:
            env |= {"STREW_DATA": str(self.folder / "laptop"), "STREW_TOKEN": self.token(token)}
        return run("push", "page", "web:3", "--wait", "--json", env=env, cwd=self.folder)


@pytest.mark.guard("released data")
@pytest.mark.parametrize(
    "age_days",
    [0, pytest.param(300, marks=pytest.mark.slow)],
    ids=["at once", "with expired certificates"],
)
@pytest.mark.parametrize("version", [FIFTH, SIXTH])
def test_machines_tokens_evictions_history_and_volumes_are_as_before(
    tmp_path: Path, version: str, age_days: int
) -> None:
    unpack_fleet(tmp_path, version)
    with LockedFleet(tmp_path / "locked", age_days) as fleet:
        folder = fleet.folder
        expected = json.loads((folder / "expected.json").read_text())
        audit = (folder / "keeper.data/audit.log").read_bytes()
        fleet.begin()
        stolen = fleet.start(
            *("node", "--join", fleet.keeper.at, "--data", "stolen.data"),
            *("--join-token", "once.token", "--listen", f"127.0.0.1:{own_port()}"),
        )

        def machines() -> list[list[str]]:
            return sorted([node["id"], node["zone"]] for node in fleet.json("keeper", "nodes"))

        until(lambda: machines() == sorted(expected["machines"].values()), "the machines")
        assert [fleet.json(name, "state")["state"] for name in fleet.machines] == expected["locked"]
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
