"""Makes unpacked data seem to have always been where it is now.

A data folder knows files by their absolute paths and by their inodes, and no archive keeps these.
"""

import json
import os
import sqlite3
from array import array
from contextlib import closing
from pathlib import Path

from strew.store.system.signatures import SIGNATURE_WORDS
from strew.store.target import hidden
from tests.upgrade.released import restore_attributes, unpack

_GONE = 1 << 60
"""Added to the inode of a file that no longer existed, so that no present file has it."""


def blocks(count: int, seed: int = 0) -> bytes:
    """A file of the archives: this many blocks of 4 kB, which all differ."""
    return b"".join(b"%08d" % (seed * 10_000 + number) * 512 for number in range(count))


def restore(name: str, folder: Path) -> None:
    """Unpack NAME.tar.xz, which was made in a folder of that name. Its `inodes.json`, if it has
    one, has the inodes that its files had."""
    unpack(f"{name}.tar.xz", folder)
    restore_attributes(f"{name}.tar.xz", folder)
    relocate(folder, f"/{name}".encode(), {})
    if (inodes := folder / "inodes.json").exists():
        renumber(folder, json.loads(inodes.read_text()))


def relocate(folder: Path, made_in: bytes, renamed: dict[bytes, bytes]) -> None:
    """Correct the paths in all indexes below a folder. `made_in` is the end of the path that it
    had; `renamed` are parts below that. Paths without `made_in` stay."""
    for index in folder.rglob("index.sqlite"):
        with closing(sqlite3.connect(index)) as database, database:
            database.execute("PRAGMA synchronous=OFF")
            for table, column in (("artifacts", "root"), ("mounts", "folder")):
                if not database.execute(f"PRAGMA table_info({table})").fetchall():
                    continue
                for (path,) in database.execute(f"SELECT {column} FROM {table}").fetchall():
                    _, found, below = path.partition(made_in)
                    for old, new in renamed.items():
                        below = below.replace(old, new)
                    change = f"UPDATE OR REPLACE {table} SET {column} = ? WHERE {column} = ?"
                    database.execute(change, (os.fsencode(folder) + below if found else path, path))


def renumber(folder: Path, inodes: dict[str, int]) -> None:
    """Put the present inodes into hidden names and indexes, in place of the given ones."""
    present = {inode: (folder / path).lstat().st_ino for path, inode in inodes.items()}

    def renamed(path: bytes) -> bytes:
        parent, name = os.path.split(os.fsdecode(path))
        if hidden.is_old(name) or hidden.is_mark(name):
            old = hidden.inode_in(name)
            name = name.replace(f"-{old:x}.", f"-{present.get(old, old + _GONE):x}.")
        return os.fsencode(os.path.join(parent, name))

    for have in folder.rglob("*.have"):
        _set_inode(have, present[int.from_bytes(have.read_bytes()[:8], "little")])
    for path in map(os.fsencode, sorted(folder.rglob(".strew-*"), reverse=True)):
        os.rename(path, renamed(path))
    for index in folder.rglob("index.sqlite"):
        with closing(sqlite3.connect(index)) as database, database:
            database.execute("PRAGMA synchronous=OFF")
            database.row_factory = sqlite3.Row
            for row in database.execute("SELECT * FROM artifacts").fetchall():
                words = array("Q", row["signatures"])
                for at in range(1, len(words), SIGNATURE_WORDS):
                    words[at] = words[at] and present.get(words[at], words[at] + _GONE)
                values = {
                    name: renamed(row[name]) for name in {"root", "kept_name"} & {*row.keys()}
                }
                for name, value in (values | {"signatures": words.tobytes()}).items():
                    change = f"UPDATE artifacts SET {name} = ? WHERE number = ?"
                    database.execute(change, (value, row["number"]))


def renumber_parts(folder: Path) -> None:
    """Correct the lists of chunks in an archive that has no `inodes.json`."""
    for have in folder.rglob("*.have"):
        _set_inode(have, have.with_suffix(".part").stat().st_ino)


def _set_inode(have: Path, inode: int) -> None:
    """The list of a part's chunks begins with the part's inode."""
    have.write_bytes(inode.to_bytes(8, "little") + have.read_bytes()[8:])
