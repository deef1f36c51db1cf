"""The folders of a whole fleet of a release open in today's version.

The archives have more than `kept.py` makes: a command that failed, a revoked token, mirrored
images, and a node that was killed before app:3. That of 753d1ef8 also has zones, a node that joined
with a token, the folders of `strew cp` and `strew get`, the copies that they and `strew push` keep
for patches, and a ticket. That of 567ffc8b also has a history, a merged folder, an interrupted
download, and the fleet of `test_kept_lock.py`. That of 4c2d005e also has numbered folders in
`.before-strew`, and the fleet of `test_kept_pair.py`. That of 8fc2d8bf, which is 0.3.0, also has
the fleet of `test_kept_tags.py`. `expected.json` in each has the state.
"""

import json
import os
import random
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from strew.security.access.tokens import FLEET_KEY_TOKEN
from strew.security.fleet_key import FleetKey
from tests.support.machines import Fleet, Machine
from tests.support.processes import until
from tests.support.trees import make_file
from tests.upgrade.archives import blocks, renumber_parts
from tests.upgrade.fleets import (
    SOURCE,
    UPSTREAM,
    check_history,
    cp,
    digest,
    renew_ctime,
    source_of,
    unpack_fleet,
)
from tests.upgrade.kept import DatedFleet

pytestmark = [pytest.mark.slow, pytest.mark.system]

MADE_IN = "/srv/strew-kept"

COMMAND = 'echo "$STREW_NAME:$STREW_TAG" >> {log}; test "$STREW_NAME" != bad'

IN_PLACE = {"flat": ["app:3", "tree:3"], "releases": ["rel:2", "rel:3", "rel:4"]}
VISIBLE = (*IN_PLACE, "site", "copied", "got")

IMAGES = (
    "sha256:9ce1c11d616b57194473349818acf54fee70fe0b51a5f966978d96f47e4aa3f0",
    "sha256:a4305662808003ad0c44a598a40f88c88c990a299f1ab936bac3e1ef77aec4d4",
)
"""The manifests of the pulled and the prefetched image. Only a registry says what a tag is."""

KEPT_ASIDE = {
    "567ffc8b": {"first/many/settings": "merged/many\n", "1/many/0": "small\n"},
    "4c2d005e": {
        "1/many/settings": "merged/many\n",
        "2/many/leaves": "has left\n",
        "3/many/0": "small\n",
    },
}
KEPT_ASIDE["8fc2d8bf"] = KEPT_ASIDE["4c2d005e"]
"""What `.before-strew` has after a further merge, for which the file `0` has left the source."""


def start(fleet: Fleet) -> Machine:
    """Start all but the node that is away. Returns `serve`."""
    has_sites = (fleet.folder / "site.toml").exists()

    def zone(name: str) -> tuple[str, ...]:
        return ("--zone", name) if has_sites else ()

    serve = fleet.tracker("serve", *UPSTREAM, *zone("eu/fra/1"))
    member = partial(fleet.member, by=[serve.at])
    member("flat", "--follow", "tree:*", follow="app:*")
    layout = ("--layout", "releases", "--keep", "3")
    command = COMMAND.format(log=fleet.folder / "hooks.log")
    member("releases", *layout, "--run", command, "--follow", "bad:*", follow="rel:*")
    member("mirror", "--mirror", "url", "--mirror", "oci", *UPSTREAM, *zone("eu/ams/1"))
    if has_sites:
        settings = (fleet.folder / "site.toml").read_text()
        (fleet.folder / "site.toml").write_text(settings.replace(MADE_IN, str(fleet.folder)))
        (fleet.folder / "go").touch()  # its command waits for this file
        member("site", "--config", "site.toml")
    fleet.env["STREW_AT"] = serve.at
    fleet.all_know()
    return serve


def files_in(folder: Path) -> dict[str, str]:
    """The digests of the files that users see, and the targets of links."""
    paths = (path for name in VISIBLE for path in (folder / name).rglob("*"))
    return {
        str(path.relative_to(folder)): (
            os.readlink(path) if path.is_symlink() else digest(path.read_bytes())
        )
        for path in paths
        if ".strew-" not in str(path) and (path.is_symlink() or path.is_file())
    }


def check_files(fleet: Fleet, expected: dict[str, Any]) -> None:
    """Nodes give what they had, from their own disks, and run no command again."""

    def gives(name: str) -> bool:
        artifacts = (expected["names"][reference][0] for reference in IN_PLACE[name])
        states = (fleet.machines[name].api.swarm(artifact).get("state") for artifact in artifacts)
        return all(state == "seeding" for state in states)

    for name in IN_PLACE:
        until(partial(gives, name), f"{name} to give what it had")

    def reports_failure() -> bool:
        deployments = (
            node.get("deployment") or {} for node in fleet.machines["serve"].api.json("nodes")
        )
        releases = (release for known in deployments for release in known.get("releases", ()))
        return [release["name"] for release in releases if release.get("state") == "failed"] == [
            "bad"
        ]

    until(reports_failure, "the failed command")
    assert files_in(fleet.folder) == expected["files"]
    assert (fleet.folder / "hooks.log").read_text().split() == expected["hooks"]
    for process in fleet.machines.values():
        assert not sum(swarm["received_bytes"] for swarm in process.node()["swarms"].values())


def check_mirror(mirror: Machine) -> None:
    """The mirror gives a file, a pulled image and a prefetched one without their source."""
    assert mirror.api.bytes(f"/url/http://{SOURCE}/a.bin") == random.Random(1).randbytes(200_000)
    for image in IMAGES:
        manifest = json.loads(mirror.api.bytes(f"/v2/org/app/manifests/{image}?ns={SOURCE}"))
        for part in (manifest["config"], *manifest["layers"]):
            blob = mirror.api.bytes(f"/v2/org/app/blobs/{part['digest']}?ns={SOURCE}")
            assert digest(blob) == part["digest"]


def check_tokens(fleet: Fleet, serve: Machine, expected: dict[str, Any]) -> None:
    listed = fleet.call("token", "ls", "--data", str(serve.data)).final["tokens"]
    live = (token for token in listed if token["state"] == "live" and token["role"] != "admin")
    found = {token["id"]: [token["role"], token["scope"]] for token in live}
    assert found == expected["tokens"] | {FLEET_KEY_TOKEN: ["join", ""]}
    assert [token["role"] for token in listed if token["state"] == "revoked"] == ["read"]


def table(seed: int, version: int) -> bytes:
    """A file of the archive: 126 kB of text, with a few changes in each chunk of each version."""
    lines = random.Random(seed).randbytes(60_000).hex("\n", 30).split()
    marked = (f"{line},{0 if number % 100 else version}\n" for number, line in enumerate(lines))
    return "".join(marked).encode()


def check_commands(fleet: Fleet) -> None:
    """What 753d1ef8 stored beyond the release before it is still used."""
    folder = fleet.folder
    until(lambda: len((folder / "cut.log").read_text().split()) == 2, "the cut command to rerun")

    (folder / "table.csv").write_bytes(table(5, 4))
    fleet.env["STREW_DATA"] = str(folder / "client")
    pushed = fleet.call("push", "table.csv", "table:4", "--pack", "always").final
    assert pushed["new_bytes"] - pushed["saved_bytes"] < 10_000, "the kept copy is the base"
    assert fleet.machines["site"].done(pushed["artifact"], within_s=90)["saved_bytes"] > 110_000

    renew_ctime(folder / "got/tree")
    assert fleet.call("get", "tree:2", "-o", "got/tree", "--exclude", "sub/").code == 0
    assert (folder / "got/tree/version").read_text() == "2\n"
    assert (folder / "got/tree/notes.txt").read_text() == "mine\n"
    assert not list((folder / "got").rglob("*.before-strew*"))
    del fleet.env["STREW_DATA"]


def check_interrupted_download(fleet: Fleet) -> None:
    renumber_parts(fleet.folder / "resumed")
    got = fleet.call("get", "slow:1", "-o", "resumed/slow.bin", "--pack", "never").final
    assert got["reused_bytes"] > 300_000
    assert (fleet.folder / "resumed/slow.bin").read_bytes() == blocks(700)


@pytest.mark.guard("released data")
@pytest.mark.parametrize("release", KEPT_ASIDE)
def test_cp_merges_into_the_folder_of_a_release(tmp_path: Path, release: str) -> None:
    unpack_fleet(tmp_path, release)
    many = tmp_path / "merged/many"
    (mark,) = many.parent.glob(".strew-many-*.mark")
    mark.rename(mark.with_name(f".strew-many-{many.stat().st_ino:x}.mark"))  # no archive keeps it
    (tmp_path / "source/many/0").unlink()
    (tmp_path / "source/many/1").write_text("other\n")
    assert cp(tmp_path, "source/many", "merged", "--pack", "never")["sent_bytes"] < 1_000_000
    assert not (many / "0").exists() and (many / "1").read_text() == "other\n"
    assert (many / "large").read_bytes() == blocks(1100)
    assert (many / "results").read_text() == "mine\n"
    aside = many.parent / ".before-strew"
    kept = {str(path.relative_to(aside)): path.read_text() for path in aside.glob("*/many/*")}
    assert kept == KEPT_ASIDE[release]


@pytest.mark.parametrize("release", ["753d1ef8", "567ffc8b", "4c2d005e", "8fc2d8bf"])
def test_cp_updates_the_folder_of_a_release_and_keeps_the_users_files(
    tmp_path: Path, release: str
) -> None:
    unpack_fleet(tmp_path, release)
    for model, version in ((tmp_path / "model", 3), (tmp_path / "plain/model", 2)):
        model.mkdir(parents=True)
        (model / "table.csv").write_bytes(table(6, version))
        (model / "settings").write_text(f"{version}\n")
    (tmp_path / "model/left-out.tmp").write_text("of the source\n")
    flags = ("--exclude", "*.tmp", "--pack", "always")

    sent = cp(tmp_path, "model", "plain", *flags)
    assert sent["sent_bytes"] - sent["saved_bytes"] < 10_000, "the kept copy is the base"
    cp(tmp_path, "model", "copied", *flags)
    model = tmp_path / "copied/model"
    assert (model / "table.csv").read_bytes() == table(6, 3)
    assert (model / "settings").read_text() == "3\n"
    assert (model / "results.txt").read_text() == (model / "left-out.tmp").read_text() == "mine\n"
    aside = (path for path in (tmp_path / "copied").rglob("*") if path.is_file())
    assert b"edited\n" in map(Path.read_bytes, aside)


@pytest.mark.guard("released data")
@pytest.mark.parametrize("version", ["8fc2d8bf", "4c2d005e", "567ffc8b", "753d1ef8", "255167a6"])
@pytest.mark.timeout(900)  # each also waits for the others
def test_names_files_commands_tokens_and_images_are_as_before(version: str, tmp_path: Path) -> None:
    expected = unpack_fleet(tmp_path, version)
    key = FleetKey.parse((tmp_path / "serve.data/fleet.key").read_text().strip())
    with source_of({}) as source, DatedFleet(tmp_path, key=key) as fleet:
        source.limited, source.limiting = 1_000_000, (503, {})
        serve = start(fleet)
        names = serve.api.json("names")
        known = {name["reference"]: [name["artifact"], name["version"]] for name in names}
        assert known == expected["names"]
        check_mirror(fleet.machines["mirror"])
        check_tokens(fleet, serve, expected)
        check_files(fleet, expected)
        until(lambda: fleet.call("status", "bad:1").final.get("failed") == 1, "the count")
        if version in KEPT_ASIDE:
            check_history(fleet, "rel", expected["history"])
            check_interrupted_download(fleet)
        if version != "255167a6":
            check_commands(fleet)
        away = fleet.member("away", by=[serve.at], follow="app:*")
        until(lambda: away.shows(tmp_path / "flat/app.bin"), "the node to catch up")
        file = make_file(tmp_path / "source/app.bin", 100_000)
        fleet.publish(file, "app:4", serve)
        until(lambda: away.shows(file) and fleet.machines["flat"].shows(file), "the next version")
