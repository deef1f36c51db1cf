"""The folders of a whole fleet of release 255167a6 open in today's version, and in that one again.

`data-255167a6.tar.xz` has more than `kept.py` makes: a command that failed, a revoked token,
mirrored images, and a node that was killed before app:3. `expected.json` in it has the state.
"""

import hashlib
import json
import os
import random
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from strew.fleet import FleetKey
from tests.cli.processes import until
from tests.members import Members, Process, make_file
from tests.mirrors.sources import Source
from tests.upgrade.kept import LIFE, relocate
from tests.upgrade.released import unpack

SOURCE_PORT = 24209
"""Mirrored contents are known by an address with this port."""
SOURCE = f"127.0.0.1:{SOURCE_PORT}"

TOKENS_LIVE_S = 365 * 86_400

UPSTREAM = ("--mirror-upstream", f"http://{SOURCE}")
COMMAND = 'echo "$STREW_NAME:$STREW_TAG" >> {log}; test "$STREW_NAME" != bad'

IN_PLACE = {"flat": ["app:3", "tree:3"], "releases": ["rel:2", "rel:3", "rel:4"]}


def unpack_fleet(folder: Path) -> dict[str, Any]:
    """Put the folders where `Members` looks for them. Returns the expected state."""
    unpack("data-255167a6.tar.xz", folder)
    for path in list((folder / "strew-kept").iterdir()):
        path.rename(folder / path.name)
    for path in (folder / "serve", *folder.glob("*.store")):
        path.rename(path.with_suffix(".data"))
    relocate(folder, b"/strew-kept", {b".store/": b".data/", b"/serve/": b"/serve.data/"})
    return dict(json.loads((folder / "expected.json").read_text()))


def start(fleet: Members, wrapped: Sequence[str]) -> Process:
    """Start all but the node that is away. Returns `serve`."""
    serve = fleet.tracker("serve", *UPSTREAM, wrapped=wrapped)
    member = partial(fleet.member, by=[serve.at], wrapped=wrapped)
    member("flat", "--follow", "tree:*", follow="app:*")
    layout = ("--layout", "releases", "--keep", "3")
    command = COMMAND.format(log=fleet.folder / "hooks.log")
    member("releases", *layout, "--run", command, "--follow", "bad:*", follow="rel:*")
    member("mirror", "--mirror", "url", "--mirror", "oci", *UPSTREAM)
    fleet.env["STREW_AT"] = serve.at
    fleet.all_know()
    return serve


def digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def files_in(folder: Path) -> dict[str, str]:
    """The digests of the files that users see, and the targets of links."""
    paths = (path for name in IN_PLACE for path in (folder / name).rglob("*"))
    return {
        str(path.relative_to(folder)): (
            os.readlink(path) if path.is_symlink() else digest(path.read_bytes())
        )
        for path in paths
        if ".strew-" not in str(path) and (path.is_symlink() or path.is_file())
    }


def check_files(fleet: Members, expected: dict[str, Any]) -> None:
    """Nodes give what they had, from their own disks, and run no command again."""

    def gives(name: str) -> bool:
        artifacts = (expected["names"][reference][0] for reference in IN_PLACE[name])
        states = (fleet.machines[name].api.swarm(artifact).get("state") for artifact in artifacts)
        return all(state == "seeding" for state in states)

    for name in IN_PLACE:
        until(partial(gives, name), f"{name} to give what it had")
    until(lambda: fleet.call("status", "bad:1").final.get("failed") == 1, "the failed command")
    assert files_in(fleet.folder) == expected["files"]
    assert (fleet.folder / "hooks.log").read_text().split() == expected["hooks"]
    for process in fleet.machines.values():
        assert not sum(swarm["received_bytes"] for swarm in process.node()["swarms"].values())


def check_mirror(mirror: Process) -> None:
    """The mirror gives a file, a pulled image and a prefetched one without their source."""
    assert mirror.api.bytes(f"/url/http://{SOURCE}/a.bin") == random.Random(1).randbytes(200_000)
    for tag in ("pulled", "pushed"):
        manifest = json.loads(mirror.api.bytes(f"/v2/org/app/manifests/{tag}?ns={SOURCE}"))
        for part in (manifest["config"], *manifest["layers"]):
            blob = mirror.api.bytes(f"/v2/org/app/blobs/{part['digest']}?ns={SOURCE}")
            assert digest(blob) == part["digest"]


def check_tokens(fleet: Members, serve: Process, expected: dict[str, Any]) -> None:
    if time.time() - (fleet.folder / "expected.json").stat().st_mtime > TOKENS_LIVE_S:
        return
    listed = fleet.call("token", "ls", "--data", str(serve.data)).final["tokens"]
    live = (token for token in listed if token["state"] == "live" and token["role"] != "admin")
    assert {token["id"]: [token["role"], token["scope"]] for token in live} == expected["tokens"]
    assert [token["role"] for token in listed if token["state"] == "revoked"] == ["read"]


@pytest.mark.parametrize(
    "goes_back", [False, pytest.param(True, marks=pytest.mark.long)], ids=["today", "and back"]
)
def test_names_files_commands_tokens_and_images_are_as_before(
    goes_back: bool, tmp_path: Path, last: tuple[str, ...]
) -> None:
    expected = unpack_fleet(tmp_path)
    with Members(tmp_path) as fleet, Source({}, port=SOURCE_PORT) as source:
        source.limited, source.limiting = 1_000_000, (503, {})
        fleet.key = FleetKey.parse((tmp_path / "serve.data/fleet.key").read_text().strip())
        fleet.env |= {"STREW_FLEET_KEY": fleet.key.text, "STREW_NAME_LIFE": LIFE}
        for wrapped in ((), last) if goes_back else ((),):
            for process in reversed(fleet.machines.values()):
                assert process.running.stop() == 0
            serve = start(fleet, wrapped)
            names = serve.api.json("names")
            known = {name["reference"]: [name["artifact"], name["version"]] for name in names}
            assert known == expected["names"]
            check_mirror(fleet.machines["mirror"])
            check_tokens(fleet, serve, expected)
            check_files(fleet, expected)
        away = fleet.member("away", by=[serve.at], follow="app:*")
        until(lambda: away.shows(tmp_path / "flat/app.bin"), "the node to catch up")
        file = make_file(tmp_path / "source/app.bin", 100_000)
        fleet.publish(file, "app:4", serve)
        until(lambda: away.shows(file) and fleet.machines["flat"].shows(file), "the next version")
