"""What the tests of the large archives share. These were made in `/srv/strew-kept`, and each has
several fleets, whose `expected.json` has their state."""

import hashlib
import json
import os
import ssl
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from strew.security.vault import ADMIN_FILE
from strew.store.target.mark import ATTRIBUTE, mark_at
from tests.mirrors.web_server import Source
from tests.support.machines import Fleet
from tests.support.ports import turn_at
from tests.support.processes import PATIENCE_S, Done, environment, run
from tests.upgrade.archives import relocate
from tests.upgrade.kept import DatedFleet, clock_after
from tests.upgrade.released import restore_attributes, unpack

SOURCE_PORT = 24209
"""Mirrored contents are known by an address with this port."""
SOURCE = f"127.0.0.1:{SOURCE_PORT}"

UPSTREAM = ("--mirror-upstream", f"http://{SOURCE}")

HISTORY = {
    "activations": ("reference", "activated_unix_s", "result", "partial", "rolled_back", "removed"),
    "changes": ("reference", "unix_s", "action", "token", "token_name", "source"),
}
"""The fields that `expected.json` has of each entry."""


NO_CHECK_TIME = 0x200000
"""A flag of OpenSSL. The processes have another clock than the test."""


@contextmanager
def source_of(files: dict[str, bytes]) -> Iterator[Source]:
    """Serve files at SOURCE. Tests that run side by side take turns at the port."""
    with turn_at(SOURCE_PORT), Source(files, port=SOURCE_PORT) as source:
        yield source


def unpack_fleet(folder: Path, version: str) -> dict[str, Any]:
    """Put the folders where a `Fleet` looks for them. Returns the expected state."""
    unpack(f"data-{version}.tar.xz", folder)
    if version != "255167a6":
        restore_attributes(f"data-{version}.tar.xz", folder)
    for path in list((folder / "strew-kept").iterdir()):
        path.rename(folder / path.name)
    for path in (folder / "serve", *folder.glob("*.store")):
        path.rename(path.with_suffix(".data"))
    relocate(folder, b"/strew-kept", {b".store/": b".data/", b"/serve/": b"/serve.data/"})
    return dict(json.loads((folder / "expected.json").read_text()))


def renew_ctime(target: Path) -> None:
    """Put the present time into a mark. No archive keeps the ctimes of files, and one that is later
    than the mark's counts as an edit."""
    if saved_ns := mark_at(str(target)).changed_ns:
        content = os.getxattr(target, ATTRIBUTE).replace(b"%d" % saved_ns, b"%d" % time.time_ns())
        os.setxattr(target, ATTRIBUTE, content)


def digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def check_history(fleet: Fleet, name: str, expected: dict[str, Any]) -> None:
    shown = fleet.call("show", name, "--history").final
    for kind, keys in HISTORY.items():
        lines = [" ".join(str(entry[key]) for key in keys) for entry in shown[kind]]
        assert lines == expected[kind]
    last, *earlier = shown["activations"]
    stays = earlier and earlier[0]["rolled_back"]  # the archives expect a rollback to that one
    assert shown["rollback_artifact"] == (last["artifact"] if stays else expected["rollback"])


def cp(folder: Path, source: str, target: str, *flags: str) -> dict[str, Any]:
    """Copy to a host that is this machine, with the archive's data folder of commands."""
    env = environment(folder / "home", STREW_DATA=str(folder / "client"))
    env |= {"STREW_RSH": "sh -c 'exec sh'", "STREW_REMOTE_STREW": f"{sys.executable} -m strew"}
    env |= clock_after(folder / "expected.json")
    words = ("cp", source, f"host:{target}", *flags, "--listen", "127.0.0.1", "--json")
    done = run(*words, env=env, cwd=folder)
    assert done.code == 0, done.out
    return done.final


def adopt_folders(folder: Path) -> None:
    """Name the data folders of a further fleet in an unpacked archive as a `Fleet` does."""
    names = [path.parent.name for path in folder.glob("*/node.id")]
    for name in names:
        (folder / name).rename(folder / f"{name}.data")
    renamed = {f"/{name}/".encode(): f"/{name}.data/".encode() for name in names}
    renamed[b"/web.files/web.data/"] = b"/web.files/web/"
    relocate(folder, os.fsencode(folder), renamed)


class LockedFleet(DatedFleet):
    """Its commands run on the tracker's machine, unless they are those of a token's holder."""

    def __init__(self, folder: Path, age_days: int = 0) -> None:
        """`folder` is one of an unpacked archive."""
        adopt_folders(folder)
        super().__init__(folder, age_days)
        self.authority = folder / "authority.pem"

    def join(self, name: str, *flags: str) -> None:
        self.add(name, ("node", "--join", self.env["STREW_AT"]), flags)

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
        key = (self.folder / "keeper.data/fleet.key").read_text().strip()
        env = self.env | {"HOME": str(self.folder / "elsewhere"), "STREW_FLEET_KEY": key}
        if token:
            env |= {"STREW_DATA": str(self.folder / "laptop"), "STREW_TOKEN": self.token(token)}
        return run("push", "page", "web:3", "--wait", "--json", env=env, cwd=self.folder)
