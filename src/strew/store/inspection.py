"""Read-only access to stores and installed files, also while a node uses them. Needs no lock."""

import contextlib
import fcntl
import os
import sqlite3
from collections.abc import Container
from pathlib import Path
from urllib.parse import quote

import msgspec

from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import DiskError
from strew.store.chunks.comparing import compare
from strew.store.chunks.loans import Loans
from strew.store.chunks.placement import Placement
from strew.store.index import collection
from strew.store.index.database import STATE_FILE, IndexRow, cache_usage_of, rows_of
from strew.store.index.manifests import ManifestFiles
from strew.store.system.folder_format import FORMAT, newer_error, require_known_format, saved_format
from strew.store.system.pool import FilePool
from strew.store.system.private import LOCK_FILE
from strew.store.target import shape
from strew.store.values import CacheUsage, ProgressCallback

_BUSY_TIMEOUT_S = 5.0
"""How long to wait for a busy database. The node writes for milliseconds, and readers do not block
it (WAL)."""

_PROGRESS_STEP_BYTES = 8 * 1024 * 1024
"""Interval between progress updates."""


class Damage(msgspec.Struct, frozen=True):
    """Differences between an installed artifact and its manifest."""

    bad_chunks: tuple[int, ...]
    bad_bytes: int
    differences: tuple[str, ...]
    """Differences in modes, links, sizes and types, a line each."""

    def __bool__(self) -> bool:
        return bool(self.bad_chunks or self.differences)


class StoreInspection:
    """The current content of a store's index; empty if the folder does not exist. A folder of an
    earlier format is read as it is. Raises DiskError if it is newer, or cannot be read."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.rows, self.cached = _read_index(folder)
        """The rows of the index, and the usage of the cache. Cached artifacts are not among the
        rows, but only counted."""

    @property
    def exists(self) -> bool:
        """Whether there is a store in the folder."""
        return has_store(self.folder)

    def is_in_use(self) -> bool:
        """Whether a process uses the folder."""
        return is_in_use(self.folder)

    def manifest(self, artifact: ArtifactId) -> Manifest:
        """The manifest of an artifact. Raises NotFoundError if it is missing, and IntegrityError if
        its file is damaged."""
        return ManifestFiles(self.folder / "manifests").get(artifact)

    def complete_at(self, root: str) -> IndexRow | None:
        """The artifact that was installed at that absolute path, or published from there."""
        found = [row for row in self.rows if row.root == root and row.state == "complete"]
        return found[-1] if found else None

    def complete(self, artifact: ArtifactId) -> IndexRow | None:
        """The artifact, if it is complete."""
        found = [row for row in self.rows if row.artifact == artifact and row.state == "complete"]
        return found[0] if found else None

    def droppable(
        self, limit_bytes: int | None, spare: Container[ArtifactId] = ()
    ) -> list[IndexRow]:
        """What DiskStore.gc would delete, if nothing is being downloaded."""
        return collection.choose(self.rows, limit_bytes, is_busy=spare.__contains__)


def has_store(folder: Path) -> bool:
    """Whether a process has ever used a folder as its data folder, as far as this user can see."""
    return os.path.exists(folder / STATE_FILE)


def is_in_use(folder: Path) -> bool:
    """Whether a process uses a data folder."""
    try:
        fd = os.open(folder / LOCK_FILE, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW)
    except OSError:
        return False
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:  # no process starts on a file system without locks
        return isinstance(error, BlockingIOError)
    finally:
        os.close(fd)
    return False


def inspect(manifest: Manifest, path: Path, on_progress: ProgressCallback | None = None) -> Damage:
    """Hash the files at `path`, and compare them with the manifest, including modes and links."""
    root = os.path.join(os.path.realpath(path.parent), path.name)
    placement = Placement(FilePool(), root, manifest.is_tree)
    with contextlib.suppress(OSError):  # then its borrowed chunks are reported
        placement.loans = Loans.load(root, manifest)
    bad: list[int] = []
    reported_bytes = 0
    try:
        for index, good in compare(placement, manifest, range(manifest.chunk_count)):
            if not good:
                bad.append(index)
            done_bytes = manifest.offset(index) + manifest.lengths[index]
            if on_progress is not None and done_bytes - reported_bytes >= _PROGRESS_STEP_BYTES:
                reported_bytes = done_bytes
                on_progress(done_bytes, manifest.size_bytes)
        differences = shape.discrepancies(placement, manifest, is_exact=True)
    finally:
        placement.close_files()
    bad_bytes = sum(manifest.lengths[index] for index in bad)
    return Damage(tuple(bad), bad_bytes, tuple(differences))


def _read_index(folder: Path) -> tuple[list[IndexRow], CacheUsage]:
    require_known_format(folder)
    path = folder / STATE_FILE
    if not path.exists():
        return [], CacheUsage(0, 0)
    address = f"file:{quote(str(path.absolute()))}?mode=ro"
    try:
        connection = sqlite3.connect(address, uri=True, timeout=_BUSY_TIMEOUT_S)
        try:
            (version,) = connection.execute("PRAGMA user_version").fetchone()
            if version > FORMAT:
                raise newer_error(path, version)
            if min(version, saved_format(folder)) < FORMAT:
                from strew.migrations.databases import view_as_current

                view_as_current(connection)
            return rows_of(connection, folder), cache_usage_of(connection)
        finally:
            connection.close()
    except (OSError, sqlite3.Error) as error:
        raise DiskError(
            f"cannot read state file {str(path)!r}: {error}",
            hint="check its permissions, or name another folder with --data",
        ) from None
