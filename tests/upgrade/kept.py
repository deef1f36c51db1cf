"""Records what later versions have to open, and runs fleets on such records.

    .venv/bin/python -m tests.upgrade.kept VERSION COMMIT

writes three archives beside this file: the source of that commit, the folders of a fleet that ran
it, and the PostgreSQL database of two of its trackers. docs/development.md says when that is due.
"""

import hashlib
import io
import json
import lzma
import random
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Self

import pytest

from strew.security.fleet_key import FleetKey
from strew.security.vault import ADMIN_FILE
from tests.mirrors.web_server import Source
from tests.support import forks
from tests.support.faketime import libfaketime
from tests.support.machines import Fleet
from tests.support.ports import turn_at
from tests.support.postgres import programs, server
from tests.support.processes import Done, run, until
from tests.upgrade.archives import blocks, relocate
from tests.upgrade.released import HERE, released, unpack

NOT_NEEDED = ("dashboard/static",)
"""Folders of the source that no fleet needs."""

CHART_VALUES = "deploy/helm/strew/values.yaml"

KEY = FleetKey.parse("07" * 32)
"""The fleet key of the small archives."""

LIFE = "3650d"
"""Of names: the archives are opened for years."""

PACKED_WITHIN_S = 120
"""How long the processes of an archive may have run after its `expected.json` was written."""

URL_PORT = 17399
"""The nodes know an address outside by its URL, which contains the port."""
OUTSIDE = {"/a.bin": random.Random(1).randbytes(20_000)}


@contextmanager
def outside_source() -> Iterator[Source]:
    """Serve the contents from outside. The port is fixed, so tests wait for each other."""
    with turn_at(URL_PORT), Source(OUTSIDE, port=URL_PORT) as source:
        source.etag = f'"{hashlib.sha256(OUTSIDE["/a.bin"]).hexdigest()[:16]}"'  # as in kept data
        yield source


class KeyedFleet(Fleet):
    """A fleet without processes whose commands have a given key, or none."""

    def __init__(self, folder: Path, key: FleetKey | None) -> None:
        super().__init__(folder, empty=True)
        self._given_key = key
        self.env["STREW_NAME_LIFE"] = LIFE

    def __enter__(self) -> Self:
        super().__enter__()
        if self._given_key is None:
            del self.env["STREW_FLEET_KEY"]
        else:
            self.key, self.env["STREW_FLEET_KEY"] = self._given_key, self._given_key.text
        return self

    def result_of(self, wrapped: Sequence[str], *words: str) -> dict[str, Any]:
        """The result of a command of some version, in a process that has the fleet's clock."""
        done = run(*words, "--json", env=self.env, cwd=self.folder, wrapped=wrapped)
        assert done.code == 0, done.out
        return done.final

    def stop(self) -> None:
        """End all processes."""
        for process in reversed(self.machines.values()):
            assert process.running.stop() == 0


class KeptFleet(KeyedFleet):
    """A tracker and a node for each way of keeping data: files in place, releases side by side, and
    contents from outside the fleet."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, KEY)

    def begin(self, wrapped: Sequence[str] = ()) -> None:
        """Start all of it, new or with the folders that are there."""
        self.serve = self.tracker("serve", wrapped=wrapped)
        options: dict[str, Any] = {"by": [self.serve.at], "wrapped": wrapped}
        self.flat = self.member("flat", "--follow", "tree:*", follow="app:*", **options)
        words = ("--layout", "releases", "--keep", "3")
        self.releases = self.member("releases", *words, follow="rel:*", **options)
        words = ("--mirror", "url", "--mirror-upstream", "127.0.0.1")
        self.door = self.member("door", *words, **options)
        self.all_know()

    def known(self) -> dict[str, Any]:
        """What the tracker knows: names and tokens."""
        names = self.serve.api.json("names")
        words = ("--data", str(self.serve.data), "--at", self.serve.at)
        tokens = self.result_of(self.serve.wrapped, "token", "ls", *words)["tokens"]
        return {
            "names": {
                record["reference"]: [record["artifact"], record["version"]] for record in names
            },
            "tokens": {token["id"]: [token["role"], token["scope"]] for token in tokens},
        }


class DatedFleet(KeyedFleet):
    """A fleet from an archive whose certificates, tokens and parts expire. All its processes and
    commands have the clock of `age_days` after the archive was made, whatever the year is."""

    def __init__(self, folder: Path, age_days: int = 0, key: FleetKey | None = None) -> None:
        super().__init__(folder, key)
        (state,) = filter(Path.exists, (folder / "expected.json", folder / "known.json"))
        self.env |= clock_after(state, age_days)
        forks.allow(self.env)

    def call(self, *words: str, **env: str) -> Done:
        """In a process of its own, since the tests keep the real clock."""
        return run(*words, "--json", env=self.env | env, cwd=self.folder)


def clock_after(file: Path, days: int = 0) -> dict[str, str]:
    """Variables that set the clock of a process to this many days after a file was written."""
    library = libfaketime()
    if library is None:
        pytest.skip("libfaketime is not installed (make test-tools)")
    shift_s = round(file.stat().st_mtime + days * 86_400 + PACKED_WITHIN_S - time.time())
    return {
        "LD_PRELOAD": str(library),
        "FAKETIME": f"{shift_s:+}",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",  # with it, threads spin while they wait for the GIL
        "NO_FAKE_STAT": "1",
        "FAKE_UTIME": "0",
    }


def make_tree(folder: Path, version: int) -> Path:
    """A folder with a hard link and a link, of which each version changes a little."""
    (folder / "sub").mkdir(parents=True, exist_ok=True)
    (folder / "sub/data").write_bytes(random.Random(2).randbytes(150_000) + b"%d" % version)
    (folder / "version").write_text(f"{version}\n")
    if version == 1:
        (folder / "hard").hardlink_to(folder / "version")
        (folder / "link").symlink_to("sub/data")
    return folder


def fill(fleet: KeptFleet, wrapped: Sequence[str]) -> None:
    """Publish, activate and edit as users do, and go on until all of it has arrived."""
    folder = fleet.folder / "source"
    say = partial(fleet.result_of, wrapped)
    fleet.env["STREW_AT"] = fleet.serve.at
    for version in (1, 2, 3):
        (folder / "app.bin").parent.mkdir(exist_ok=True)
        (folder / "app.bin").write_bytes(random.Random(3).randbytes(100_000) + b"%d" % version)
        tree = str(make_tree(folder / "tree", version))
        say("push", str(folder / "app.bin"), f"app:{version}", "--wait")
        say("push", tree, f"tree:{version}", "--times", "keep", "--wait")
        say("push", tree, f"rel:{version}", "--wait")
    say("push", str(make_tree(folder / "tree", 4)), "rel:4", "--stage", "--wait")
    say("rollback", "rel")
    admin = str(fleet.serve.data / ADMIN_FILE)
    say("token", "new", "--role", "read", "--scope", "app:*", "--token", admin)
    (fleet.flat.into / "tree/notes.txt").write_text("mine\n")
    (fleet.flat.into / "tree/version").write_text("edited\n")
    with outside_source() as source:
        assert fleet.door.api.bytes(f"/url/{source.url('/a.bin')}") == OUTSIDE["/a.bin"]
    (fleet.folder / "known.json").write_text(json.dumps(fleet.known()))


def record_database(fleet: KeyedFleet, wrapped: Sequence[str]) -> None:
    """Let two trackers fill a database, and lock their fleet. That leaves `dump.sql`, `known.json`
    and the data folder of the tracker `a`, which is killed."""
    say, file = partial(fleet.result_of, wrapped), fleet.folder / "app.bin"
    with server() as database:

        def count(table: str) -> int:
            return int(database.run(f"SELECT count(*) FROM strew.{table}")[0][0])

        a, b = (fleet.tracker(name, "--state", database.url(), wrapped=wrapped) for name in "ab")
        fleet.member("node", by=[a.at], follow="app:*", wrapped=wrapped)
        fleet.all_know()
        for tag, tracker in enumerate((a, a, b), 1):
            file.write_bytes(blocks(20, tag))
            say("push", str(file), f"app:{tag}", "--at", tracker.at, "--wait")
        own = ("--at", a.at, "--data", str(a.data))
        say("rm", "app:1", "--at", a.at)
        roles = {
            "read": ("read", "--scope", "app:*"),
            "publish": ("publish",),
            "revoked": ("publish",),
        }
        ids = {use: say("token", "new", "--role", *role, *own)["id"] for use, role in roles.items()}
        say("token", "revoke", ids["revoked"], *own)
        names = {name["reference"]: name["artifact"] for name in say("ls", "--at", a.at)["names"]}
        until(lambda: count("recordings") == 3, "the recordings", 300)
        say("lock", "--force", *own)
        for name in ("node", "b"):
            assert fleet.machines[name].running.stop() == 0
        a.kill()
        known = {
            "publisher": a.running.event("listening")["publisher"],
            "names": names,
            "state": "locked",
            "tokens": {token: use for use, token in ids.items()},
            "audit lines": count("audit"),
            "recordings": count("recordings"),
        }
        command = [f"{programs()}/pg_dump", "--inserts", "--no-owner", "--schema=strew"]
        lines = subprocess.check_output([*command, database.url()], text=True).splitlines(True)
    statements = (line for line in lines if not line.startswith("\\"))  # those are for psql
    (fleet.folder / "dump.sql").write_text("".join(statements))
    (fleet.folder / "known.json").write_text(json.dumps(known))


def opened(folder: Path, version: str) -> None:
    """Unpack the folders of a version there."""
    unpack(f"data-{version}.tar.xz", folder)
    relocate(folder, b"/fleet", {})


def pack(folder: Path, into: Path, *without: str) -> None:
    """Archive what is in a folder, as small as possible."""
    packed = io.BytesIO()

    def kept(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
        entry.uid = entry.gid = 0
        entry.uname = entry.gname = ""
        return None if entry.name in without or "__pycache__" in entry.name else entry

    with tarfile.open(fileobj=packed, mode="w") as archive:
        for path in sorted(folder.iterdir()):
            archive.add(path, path.name, filter=kept)
    into.write_bytes(lzma.compress(packed.getvalue(), preset=9 | lzma.PRESET_EXTREME))


def main(version: str, commit: str) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        source = Path(scratch, "source")
        source.mkdir()
        command = ["git", "archive", "--format=tar", commit, "src/strew", CHART_VALUES]
        found = subprocess.run(command, capture_output=True, check=True).stdout
        subprocess.run(["tar", "-xC", source], input=found, check=True)
        (source / CHART_VALUES).rename(source / "src/values.yaml")
        without = [f"strew/{name}" for name in NOT_NEEDED]
        pack(source / "src", HERE / f"strew-{version}.tar.xz", *without)
        wrapped = released(Path(scratch, "released"), version)
        folder = Path(scratch, "fleet")
        folder.mkdir()
        with KeptFleet(folder) as fleet:
            fleet.begin(wrapped)
            fill(fleet, wrapped)
            fleet.stop()
            # A reserve is megabytes of random bytes, and a process makes it anew.
            reserves = (f"{name}.data/reserve" for name in fleet.machines)
            pack(folder, HERE / f"data-{version}.tar.xz", "home", "source", *reserves)
        folder = Path(scratch, "postgres")
        folder.mkdir()
        with KeyedFleet(folder, KEY) as fleet:
            record_database(fleet, wrapped)
            others = ("home", "app.bin", "a.data/reserve", "b.data", "node", "node.data")
            pack(folder, HERE / f"postgres-{version}.tar.xz", *others)


if __name__ == "__main__":
    main(*sys.argv[1:])
