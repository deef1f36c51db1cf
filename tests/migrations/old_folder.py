"""A data folder of format 1 in which every step has work, put together from released data."""

import json
import os
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

from tests.upgrade.archives import blocks, relocate, renumber, restore
from tests.upgrade.released import unpack

PEER, OTHER_PEER = "a" * 32, "b" * 32
LONG = "\u8aac\u660e" * 41
OWN = "c" * 64
DOORS = {"d" * 64: blocks(1, 1), "e" * 64: blocks(1, 2)}
"""The mirrored contents by key, in the order of their last use."""


class OldMachine:
    """Makes copies of a machine with the data folder `store`, and the output folder `into`. Its
    index is of 49a1eb0, which was killed in a swap. Its tracker's files are of 0.1.0."""

    def __init__(self, scratch: Path) -> None:
        for name in ("interrupted-swaps", "folders", "imports"):
            restore(name, scratch / name)
        unpack("data-49a1eb0.tar.xz", scratch / "mirror")
        swapped = scratch.glob("interrupted-swaps/49a1eb0/same/machine */into/.strew-*.kept")
        self._template = min(swapped).parents[1]
        store, tracker = self._template / "store", scratch / "folders/0.1.0/tracker.data"
        for name in ("node.id", "tokens.json", "tracker.sqlite"):
            shutil.copy(tracker / name, store)
        (store / "node.id").chmod(0o644)
        tokens = json.loads((store / "tokens.json").read_text())
        (store / "tokens.json").write_text(json.dumps(tokens | {"version": 4}))
        shutil.copytree(tracker / "recordings", store / "recordings")
        address = {"host": "10.0.0.1", "port": 7301, "follows": []}
        followers = {PEER: ["app:*"], OTHER_PEER: address | {"layout": "releases"}}
        (store / "followers").write_text(json.dumps(followers))
        (store / "held" / OWN).mkdir()
        cut = os.fsdecode(os.fsencode(LONG)[:181])
        (store / "held" / OWN / f".strew-{cut}-{OWN[:12]}.part").touch()

        shutil.copytree(scratch / "imports/serve.data/imports", store / "imports")
        for path in (f"imports/{'0a' * 8}/part", "imports/2026-01/bill.pdf", "doors/notes.txt"):
            (store / path).parent.mkdir()
            (store / path).write_text("text")
        (listing,) = scratch.glob("mirror/*/doors/contents.json")
        (door,) = json.loads(listing.read_text()).values()
        doors = {}
        for read_s, (key, content) in enumerate(DOORS.items()):
            record = door["record"] | {"size_bytes": len(content)}
            doors = {key: {"record": record, "read_s": read_s}} | doors
            (store / f"doors/{key[:32]}-{record['version']}").write_bytes(content)
        (store / "doors/contents.json").write_text(json.dumps(doors))

    def copy_to(self, machine: Path) -> Path:
        """Put a new copy in place of an earlier one. Returns its data folder."""
        shutil.rmtree(machine, ignore_errors=True)
        template = self._template
        shutil.copytree(template, machine)
        relocate(machine, os.fsencode(template), {})
        paths = template.rglob("*")
        renumber(machine, {str(path.relative_to(template)): path.stat().st_ino for path in paths})
        return machine / "store"


def query(database: Path, statement: str) -> list[tuple[Any, ...]]:
    with closing(sqlite3.connect(database)) as connection, connection:
        return connection.execute(statement).fetchall()


def layout_of(database: Path) -> object:
    """The version of a database, and the statements that make it, whatever their spacing."""
    statements = query(database, "SELECT sql FROM sqlite_master WHERE sql IS NOT NULL")
    return query(database, "PRAGMA user_version"), {"".join(sql.split()) for (sql,) in statements}
