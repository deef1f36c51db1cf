"""The folders of a whole fleet of a release open in today's version.

The archives have more than `kept.py` makes: a command that failed, a revoked token, mirrored
images, and a node that was killed before app:3. That of 753d1ef8 also has zones, a node that joined
with a token, the folders of `strew cp` and `strew get`, the copies that they and `strew push` keep
for patches, and a ticket. That of 567ffc8b also has a history, a merged folder, an interrupted
download, and the fleet of `test_kept_lock.py`. That of 4c2d005e also has numbered folders in
`.before-strew`, and the fleet of `test_kept_pair.py`. `expected.json` in each has the state.
"""

import hashlib
import json
import os
import random
import struct
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from strew.client.tickets.ticket import parse_ticket
from strew.fleet import FleetKey
from tests.mirrors.web_server import Source
from tests.support.members import Members, Process, make_file
from tests.support.ports import turn_at
from tests.support.processes import environment, run, until
from tests.upgrade.kept import LIFE, DatedFleet, clock_after, relocate
from tests.upgrade.released import FIFTH, FOURTH, SIXTH, THIRD, restore_attributes, unpack

pytestmark = [pytest.mark.slow, pytest.mark.system]

SOURCE_PORT = 24209
"""Mirrored contents are known by an address with this port."""
SOURCE = f"127.0.0.1:{SOURCE_PORT}"

MADE_IN = "/srv/strew-kept"

UPSTREAM = ("--mirror-upstream", f"http://{SOURCE}")
COMMAND = 'echo "$STREW_NAME:$STREW_TAG" >> {log}; test "$STREW_NAME" != bad'

IN_PLACE = {"flat": ["app:3", "tree:3"], "releases": ["rel:2", "rel:3", "rel:4"]}
VISIBLE = (*IN_PLACE, "site", "copied", "got")

KEPT_ASIDE = {
    FIFTH: {"first/many/settings": "merged/many\n", "1/many/0": "small\n"},
    SIXTH: {
        "1/many/settings": "merged/many\n",
        "2/many/leaves": "has left\n",
        "3/many/0": "small\n",
    },
}
"""What `.before-strew` has after a further merge, for which the file `0` has left the source."""

HISTORY = {
    "activations": ("reference", "activated_unix_s", "result", "partial", "rolled_back", "removed"),
    "changes": ("reference", "unix_s", "action", "token", "token_name", "source"),
}
"""The fields that `expected.json` has of each entry."""


@contextmanager
def source_of(files: dict[str, bytes]) -> Iterator[Source]:
    """Serve files at SOURCE. Tests that run side by side take turns at the port."""
    with turn_at(SOURCE_PORT), Source(files, port=SOURCE_PORT) as source:
        yield source


def unpack_fleet(folder: Path, version: str) -> dict[str, Any]:
    """Put the folders where `Members` looks for them. Returns the expected state."""
    unpack(f"data-{version}.tar.xz", folder)
    if version != THIRD:
        restore_attributes(f"data-{version}.tar.xz", folder)
    for path in list((folder / "strew-kept").iterdir()):
        path.rename(folder / path.name)
    for path in (folder / "serve", *folder.glob("*.store")):
        path.rename(path.with_suffix(".data"))
    relocate(folder, b"/strew-kept", {b".store/": b".data/", b"/serve/": b"/serve.data/"})
    return dict(json.loads((folder / "expected.json").read_text()))


def start(fleet: Members) -> Process:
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


def digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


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


def check_files(fleet: Members, expected: dict[str, Any]) -> None:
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


def check_mirror(mirror: Process) -> None:
    """The mirror gives a file, a pulled image and a prefetched one without their source."""
    assert mirror.api.bytes(f"/url/http://{SOURCE}/a.bin") == random.Random(1).randbytes(200_000)
    for tag in ("pulled", "pushed"):
        manifest = json.loads(mirror.api.bytes(f"/v2/org/app/manifests/{tag}?ns={SOURCE}"))
        for part in (manifest["config"], *manifest["layers"]):
            blob = mirror.api.bytes(f"/v2/org/app/blobs/{part['digest']}?ns={SOURCE}")
            assert digest(blob) == part["digest"]


def check_tokens(fleet: Members, serve: Process, expected: dict[str, Any]) -> None:
    listed = fleet.call("token", "ls", "--data", str(serve.data)).final["tokens"]
    live = (token for token in listed if token["state"] == "live" and token["role"] != "admin")
    assert {token["id"]: [token["role"], token["scope"]] for token in live} == expected["tokens"]
    assert [token["role"] for token in listed if token["state"] == "revoked"] == ["read"]


def table(seed: int, version: int) -> bytes:
    """A file of the archive: 126 kB of text, with a few changes in each chunk of each version."""
    lines = random.Random(seed).randbytes(60_000).hex("\n", 30).split()
    marked = (f"{line},{0 if number % 100 else version}\n" for number, line in enumerate(lines))
    return "".join(marked).encode()


def check_commands(fleet: Members, expected: dict[str, Any]) -> None:
    """What 753d1ef8 stored beyond the release before it is still used."""
    folder, mirror = fleet.folder, fleet.machines["mirror"]
    moved = mirror.api.bytes(f"/v2/org/app/manifests/moved?ns={SOURCE}")
    assert digest(moved) == expected["tags"]["moved"]
    until(lambda: len((folder / "cut.log").read_text().split()) == 2, "the cut command to rerun")

    (folder / "table.csv").write_bytes(table(5, 4))
    fleet.env["STREW_DATA"] = str(folder / "client")
    pushed = fleet.call("push", "table.csv", "table:4", "--pack", "always").final
    assert pushed["new_bytes"] - pushed["saved_bytes"] < 10_000, "the kept copy is the base"
    assert fleet.machines["site"].done(pushed["artifact"], within_s=90)["saved_bytes"] > 110_000

    assert fleet.call("get", "tree:2", "-o", "got/tree", "--exclude", "sub/").code == 0
    assert (folder / "got/tree/version").read_text() == "2\n"
    assert (folder / "got/tree/notes.txt").read_text() == "mine\n"
    assert not list((folder / "got").rglob("*.before-strew*"))
    del fleet.env["STREW_DATA"]


def blocks(count: int) -> bytes:
    """A file of the archive: this many blocks of 4 kB, which all differ."""
    return b"".join(b"%08d" % number * 512 for number in range(count))


def check_history(fleet: Members, name: str, expected: dict[str, Any]) -> None:
    shown = fleet.call("show", name, "--history").final
    for kind, keys in HISTORY.items():
        lines = [" ".join(str(entry[key]) for key in keys) for entry in shown[kind]]
        assert lines == expected[kind]
    last, *earlier = shown["activations"]
    stays = earlier and earlier[0]["rolled_back"]  # released versions went back to that one
    assert shown["rollback_artifact"] == (last["artifact"] if stays else expected["rollback"])


def renumber_parts(folder: Path) -> None:
    """The list of a part's chunks begins with the part's inode, which no archive keeps."""
    for have in folder.rglob("*.have"):
        inode = struct.pack("<Q", have.with_suffix(".part").stat().st_ino)
        have.write_bytes(inode + have.read_bytes()[len(inode) :])


def check_interrupted_download(fleet: Members) -> None:
    renumber_parts(fleet.folder / "resumed")
    got = fleet.call("get", "slow:1", "-o", "resumed/slow.bin", "--pack", "never").final
    assert got["reused_bytes"] > 300_000
    assert (fleet.folder / "resumed/slow.bin").read_bytes() == blocks(700)


def cp(folder: Path, source: str, target: str, *flags: str) -> dict[str, Any]:
    """Copy to a host that is this machine, with the archive's data folder of commands."""
    env = environment(folder / "home", STREW_DATA=str(folder / "client"))
    env |= {"STREW_RSH": "sh -c 'exec sh'", "STREW_REMOTE_STREW": f"{sys.executable} -m strew"}
    env |= clock_after(folder / "expected.json")
    words = ("cp", source, f"host:{target}", *flags, "--listen", "127.0.0.1", "--json")
    done = run(*words, env=env, cwd=folder)
    assert done.code == 0, done.out
    return done.final


@pytest.mark.guard("released data")
@pytest.mark.parametrize("release", [FIFTH, SIXTH])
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


@pytest.mark.parametrize("release", [FOURTH, FIFTH, SIXTH])
def test_cp_updates_the_folder_of_a_release_and_keeps_the_users_files(
    tmp_path: Path, release: str
) -> None:
    unpack_fleet(tmp_path, release)
    assert parse_ticket((tmp_path / "ticket").read_text()).addresses == (("127.0.0.1", 24208),)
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
@pytest.mark.parametrize("version", [SIXTH, FIFTH, FOURTH, THIRD])
@pytest.mark.timeout(900)  # each also waits for the others
def test_names_files_commands_tokens_and_images_are_as_before(version: str, tmp_path: Path) -> None:
    expected = unpack_fleet(tmp_path, version)
    with source_of({}) as source, DatedFleet(tmp_path) as fleet:
        source.limited, source.limiting = 1_000_000, (503, {})
        fleet.key = FleetKey.parse((tmp_path / "serve.data/fleet.key").read_text().strip())
        fleet.env |= {"STREW_FLEET_KEY": fleet.key.text, "STREW_NAME_LIFE": LIFE}
        serve = start(fleet)
        names = serve.api.json("names")
        known = {name["reference"]: [name["artifact"], name["version"]] for name in names}
        assert known == expected["names"]
        check_mirror(fleet.machines["mirror"])
        check_tokens(fleet, serve, expected)
        check_files(fleet, expected)
        until(lambda: fleet.call("status", "bad:1").final.get("failed") == 1, "the count")
        if version in (FIFTH, SIXTH):
            assert serve.api.json("state")["state"] == expected["encrypted"]
            check_history(fleet, "rel", expected["history"])
            check_interrupted_download(fleet)
        if version != THIRD:
            check_commands(fleet, expected)
        away = fleet.member("away", by=[serve.at], follow="app:*")
        until(lambda: away.shows(tmp_path / "flat/app.bin"), "the node to catch up")
        file = make_file(tmp_path / "source/app.bin", 100_000)
        fleet.publish(file, "app:4", serve)
        until(lambda: away.shows(file) and fleet.machines["flat"].shows(file), "the next version")
