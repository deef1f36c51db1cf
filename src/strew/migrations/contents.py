"""Steps for the artifacts of a data folder, and for what its mirrors have kept.

Some use the store's own code, which expects the newest index. A later step that changes the index
must therefore run before them too.
"""

import contextlib
import os
import shutil
import stat
from collections.abc import Iterator
from functools import cache, partial
from pathlib import Path

import msgspec

from strew.errors import NoRoomError, StrewError
from strew.logs import Logger
from strew.migrations.databases import changing, is_ours
from strew.store.cache.spool import Spool
from strew.store.chunks.placement import Placement
from strew.store.index.catalogue import Catalogue
from strew.store.index.database import IndexRow
from strew.store.system.folders import inode_at
from strew.store.system.room import Room
from strew.store.system.signatures import SIGNATURE_WORDS
from strew.store.target import hidden, parts
from strew.store.target.long_names import shorten_names_in, shortened
from strew.store.values import CacheEntry

_COPY_BYTES = 1 << 20

_log = Logger(__name__)


def shorten_hidden_names(folder: Path) -> None:
    """Rename the hidden files beside known targets with long names. 0.1.0 took 180 bytes of the
    target's name, and cut it within letters."""
    shorten_once = cache(shorten_names_in)
    for own in (folder / "held").resolve().glob("[0-9a-f]" * 64):  # the index may be lost
        shorten_once(str(own))
    if not is_ours(folder / "index.sqlite"):
        return
    with _catalogue(folder) as catalogue:
        for row in catalogue.index.all():
            parent, name = os.path.split(row.root)
            parent = os.path.realpath(parent)
            if hidden.is_long(name):
                shorten_once(parent)
            if hidden.is_old(name) and not os.path.lexists(os.path.join(parent, name)):
                name = shortened(name)
            if (root := os.path.join(parent, name)) != row.root:
                catalogue.index.set_root(row.artifact, root)


def record_interrupted_swaps(folder: Path) -> None:
    """Set the `kept_name` of each version that stays, and whose swap was interrupted in a release
    that did not record that name. Such a version is known by the inodes of its files."""
    if not is_ours(folder / "index.sqlite"):
        return
    old_names_in = cache(parts.old_names_in)  # a folder may have thousands of artifacts
    with _catalogue(folder) as catalogue:
        for row in catalogue.index.all():
            if not row.is_installed or not row.stays or row.is_beside_target or row.kept_name:
                continue
            parent, name = os.path.split(row.root)
            with contextlib.suppress(OSError):  # its disk is not there
                olds = [
                    f"{parent}/{old}" for old in old_names_in(parent) if hidden.is_of(old, name)
                ]
                for path in filter(
                    os.path.lexists, (*olds, catalogue.own_root(row.artifact, row.name))
                ):
                    if _is_at(catalogue, row, path) and not _is_at(catalogue, row, row.root):
                        kept_name = hidden.of_inode(name, inode_at(path), hidden.KEPT)
                        catalogue.index.set_kept_name(row.artifact, kept_name)


def _is_at(catalogue: Catalogue, row: IndexRow, path: str) -> bool:
    try:
        copy = catalogue.known(row.artifact)
        if copy is None or copy.signatures is None:
            return False
        found = Placement(catalogue.pool, path, row.is_tree).signatures(copy.manifest)
    except (OSError, StrewError):
        return False
    return found[1::SIGNATURE_WORDS] == copy.signatures[1::SIGNATURE_WORDS]


class _Door(msgspec.Struct):
    """An entry of `doors/contents.json`."""

    record: dict[str, object]
    read_s: float


def move_doors_into_cache(folder: Path) -> None:
    """Move the mirrored contents that 49a1eb0 has kept in `doors` into the store, in the order of
    their last use. Those without a valid entry are of no use. Files of the user stay."""
    doors = folder / "doors"
    listing = doors / "contents.json"
    try:
        listed = msgspec.json.decode(listing.read_bytes(), type=dict[str, _Door])
    except (FileNotFoundError, NotADirectoryError, msgspec.DecodeError):
        listed = {}
    found = doors.glob("[0-9a-f]" * 32 + "-*")
    files = {path.name: path for path in found if stat.S_ISREG(path.lstat().st_mode)}
    if listed:
        with _catalogue(folder) as catalogue:
            for key, door in sorted(listed.items(), key=lambda item: item[1].read_s):
                record = door.record
                path = files.get(f"{key[:32]}-{record.get('version')}")
                if (
                    path
                    and record.get("complete")
                    and path.stat().st_size == record.get("size_bytes")
                ):
                    _copy_into_cache(catalogue, path, key, record)
                    path.unlink()
    for path in (*files.values(), listing):
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            path.unlink()
    with contextlib.suppress(OSError):
        doors.rmdir()


def _copy_into_cache(catalogue: Catalogue, path: Path, key: str, record: dict[str, object]) -> None:
    """A copy, and no rename, so that a kill before the key is saved loses nothing."""
    try:
        with (
            contextlib.closing(Spool(catalogue, "content", 0o644)) as spool,
            path.open("rb") as file,
        ):
            for piece in iter(partial(file.read, _COPY_BYTES), b""):
                spool.write(piece)
            artifact = spool.commit().id
    except NoRoomError:
        _log.warning("no disk space to keep a mirrored content, deleting it", file=str(path))
        return
    saved = msgspec.json.encode({"record": record, "checked": None})
    catalogue.index.set_keys([CacheEntry(key, artifact, saved)])
    catalogue.close_copy(artifact)


def delete_imports(folder: Path) -> None:
    """Delete the unfinished imports of 49a1eb0, and its notes on what it had read, which later
    releases have moved into the index. What was imported stays. Files of the user stay too."""
    imports = folder / "imports"
    for job in imports.glob("[0-9a-f]" * 16 + "/"):
        shutil.rmtree(job, ignore_errors=True)
    with contextlib.suppress(OSError):
        (imports / "known.json").unlink(missing_ok=True)
        imports.rmdir()
    if is_ours(index := folder / "index.sqlite"):
        with changing(index) as database:
            database.execute("DELETE FROM keys WHERE key GLOB 'released import *'")


@contextlib.contextmanager
def _catalogue(folder: Path) -> Iterator[Catalogue]:
    catalogue = Catalogue(folder, Room())
    try:
        yield catalogue
    finally:
        catalogue.close(None)
