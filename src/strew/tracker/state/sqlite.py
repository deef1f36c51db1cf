"""StateStore in one SQLite file: the embedded default.

Names and versions are on disk when `apply` returns (WAL with synchronous=FULL), so a version
floor never falls; so are manifests. Facts and names are also kept in memory, where every announce
reads them; manifests are read from disk when asked for.
"""

import contextlib
import sqlite3
from pathlib import Path
from typing import Final

import msgspec

from strew.content.digest import ArtifactId, artifact_id_of
from strew.discovery.announce.records import ArtifactFacts
from strew.errors import ConfigurationError, DiskError, NoRoomError
from strew.logs import Logger
from strew.protocol.publication import Publication, is_withdrawn
from strew.protocol.releases import is_pointer
from strew.store.system import reserve
from strew.store.system.folder_format import FORMAT, newer_error
from strew.store.system.posix import full_disk_error
from strew.store.system.private import keep_database_private
from strew.tracker.state.state import MemoryState, Positioned

_log = Logger(__name__)

APPLICATION_ID: Final = 0x73747277
"""Written into the file's header, so that no other program's database is taken for ours."""

LOCK_WAIT_S = 1.0
"""How long to wait for another tracker to let go of the file, e.g. one that is just ending."""

_SCHEMA = """
CREATE TABLE manifests (
    artifact TEXT PRIMARY KEY,
    name TEXT NOT NULL,
    is_tree INTEGER NOT NULL,
    size_bytes INTEGER NOT NULL,
    chunk_count INTEGER NOT NULL,
    added_s REAL NOT NULL,
    raw BLOB NOT NULL
);
CREATE TABLE names (
    reference TEXT PRIMARY KEY,
    position INTEGER NOT NULL,
    message BLOB NOT NULL
);
CREATE TABLE floor (version INTEGER NOT NULL);
INSERT INTO floor VALUES (0);
"""
"""A position is the version of the name, unless that was taken over from another tracker. A change
needs a step in strew.migrations."""


class SqliteState(MemoryState):
    """MemoryState that writes its catalogue through to `path` and begins with what is there.

    Raises DiskError if the file cannot be opened or is damaged, if another tracker has it, or if a
    newer strew wrote it; ConfigurationError if another program wrote it.
    """

    def __init__(self, path: Path) -> None:
        super().__init__()
        self._path = path
        keep_database_private(path)
        try:
            self._database = sqlite3.connect(
                path, timeout=LOCK_WAIT_S, isolation_level=None, check_same_thread=False
            )
        except sqlite3.Error as error:
            raise self._failure(error) from error
        try:
            self._open()
            self._load()
        except sqlite3.Error as error:
            self._database.close()
            raise self._failure(error) from error
        except BaseException:
            self._database.close()
            raise

    def manifest(self, artifact: ArtifactId) -> bytes | None:
        """As RegistryView.manifest. Raises DiskError if the file gives other bytes than were
        stored."""
        if artifact not in self._facts:
            return None
        try:
            row = self._database.execute(
                "SELECT raw FROM manifests WHERE artifact = ?", (artifact,)
            ).fetchone()
        except sqlite3.Error as error:
            raise self._failure(error) from error
        raw = bytes(row[0]) if row is not None else b""
        if artifact_id_of(raw) != artifact:
            raise DiskError(
                f"{self._path}: the stored manifest of {artifact} is damaged",
                hint="push the artifact again after moving the file away",
            )
        return raw

    def close(self) -> None:
        """As StateStore.close; folds the log into the file."""
        with self._catalogue_lock:
            self._database.close()

    def _keep_manifest(self, facts: ArtifactFacts, raw: bytes) -> None:
        row = (
            facts.artifact,
            facts.name,
            facts.is_tree,
            facts.size_bytes,
            facts.chunk_count,
            facts.added_s,
            raw,
        )
        self._write([("INSERT INTO manifests VALUES (?, ?, ?, ?, ?, ?, ?)", row)])

    def _keep_publications(self, positioned: list[Positioned], gone: list[Publication]) -> None:
        statements: list[tuple[str, tuple[object, ...]]] = [
            ("DELETE FROM names WHERE reference = ?", (p.reference,)) for p in gone
        ]
        for position, p in positioned:
            row = (p.reference, position, msgspec.json.encode(p))
            statements.append(("INSERT OR REPLACE INTO names VALUES (?, ?, ?)", row))
        floor = max((position for position, _ in positioned), default=self._last_version)
        statements.append(("UPDATE floor SET version = ?", (floor,)))
        try:
            self._write(statements)
        except NoRoomError:
            if not all(is_withdrawn(p) or is_pointer(p.reference) for _, p in positioned):
                raise
            with contextlib.suppress(OSError):  # the second attempt reports the full disk
                reserve.use(self._path.parent, reserve.PART_BYTES)
            self._write(statements)

    def _forget_manifests(self, artifacts: list[ArtifactId]) -> None:
        self._write([("DELETE FROM manifests WHERE artifact = ?", (a,)) for a in artifacts])

    def _write(self, statements: list[tuple[str, tuple[object, ...]]]) -> None:
        """Run all statements in one transaction, or none. Raises DiskError."""
        try:
            self._database.execute("BEGIN IMMEDIATE")
            try:
                for statement, values in statements:
                    self._database.execute(statement, values)
                self._database.execute("COMMIT")
            except BaseException:
                if self._database.in_transaction:
                    self._database.execute("ROLLBACK")
                raise
        except sqlite3.Error as error:
            raise self._failure(error) from error

    def _open(self) -> None:
        """Take the file for this process alone, and make its tables if it is new."""
        run = self._database.execute
        run("PRAGMA locking_mode=EXCLUSIVE")
        run("PRAGMA journal_mode=WAL")
        run("PRAGMA synchronous=FULL")
        run("PRAGMA trusted_schema=OFF")
        run("BEGIN IMMEDIATE")
        version = int(run("PRAGMA user_version").fetchone()[0])
        application = int(run("PRAGMA application_id").fetchone()[0])
        tables = int(run("SELECT count(*) FROM sqlite_master").fetchone()[0])
        if version == 0 and application == 0 and tables == 0:
            for statement in filter(str.strip, _SCHEMA.split(";")):
                run(statement)
            run(f"PRAGMA application_id={APPLICATION_ID}")
            run(f"PRAGMA user_version={FORMAT}")
        elif application != APPLICATION_ID:
            raise ConfigurationError(
                f"{self._path} is not a tracker's state file", hint="name another --data folder"
            )
        elif version > FORMAT:
            raise newer_error(self._path, version)
        run("COMMIT")

    def _load(self) -> None:
        rows = self._database.execute(
            "SELECT artifact, name, is_tree, size_bytes, chunk_count, length(raw), added_s"
            " FROM manifests ORDER BY added_s, rowid"
        )
        for artifact, name, is_tree, size_bytes, chunk_count, manifest_bytes, added_s in rows:
            self._facts[artifact] = ArtifactFacts(
                artifact, name, bool(is_tree), size_bytes, chunk_count, manifest_bytes, added_s
            )
        names = "SELECT message, position FROM names ORDER BY position"
        for message, position in self._database.execute(names):
            try:
                self._name(position, msgspec.json.decode(message, type=Publication))
            except msgspec.ValidationError as error:
                _log.warning(
                    "ignoring an invalid stored name", file=str(self._path), reason=str(error)
                )
            except msgspec.DecodeError as error:
                raise DiskError(
                    f"{self._path}: a stored name is damaged: {error}",
                    hint="move the file away and push again",
                ) from error
        row = self._database.execute("SELECT version FROM floor").fetchone()
        self._last_version = max(self._last_version, int(row[0]) if row else 0)

    def _failure(self, error: sqlite3.Error) -> DiskError:
        text = str(error)
        if "locked" in text:
            return DiskError(
                f"{self._path} is in use by another tracker",
                hint="stop it, or give this one another --data folder",
            )
        if isinstance(error, sqlite3.OperationalError):
            if full := full_disk_error(self._path, error):
                return full
            return DiskError(f"{self._path}: {text}", hint="check the disk and its permissions")
        return DiskError(
            f"{self._path}: {text}", hint="the file is damaged: move it away and push again"
        )
