"""Minimum versions and signatures, in one SQLite file of the data folder.

*Floors* are minimum versions, which protect against rollback: the highest version that was accepted
of each name and key. A floor is on disk (WAL with synchronous=FULL) before the download begins, so
that neither a kill nor a power loss admits an older version afterwards. *Envelopes* are the
signatures over manifests, for checks with other tools.

Without the file there is no rollback protection until each name is accepted again; no data is lost.
Several processes may open it: a running node, and commands that read.
"""

import sqlite3
import threading
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import msgspec

from strew import clocks
from strew.content.digest import ArtifactId
from strew.errors import ConfigurationError, DiskError
from strew.logs import Logger
from strew.protocol.publication import Signature, Signatures
from strew.security.trust.anchors import KeyId
from strew.security.trust.policy import Floor
from strew.store.system.folder_format import require_known_format
from strew.store.system.posix import full_disk_error, write_whole
from strew.store.system.private import keep_database_private, make_private_folder

SIGNED_FILE = "signed.sqlite"
COPY_FILE = "minimum-versions.json"
SCHEMA_VERSION = 1
_APPLICATION_ID = 0x73747274  # "strt": tells our file from any other SQLite file

LOCK_WAIT_S = 5.0
"""Timeout for the lock of another process, which holds it for one flush."""

FLOORS_MAX = 100_000
"""Floors kept, some 200 bytes each; those of the lowest versions are deleted first. Higher: more
memory; lower: no rollback protection for names that were accepted long ago."""

_SCHEMA = f"""
CREATE TABLE floors (
    reference TEXT NOT NULL,
    key TEXT NOT NULL,
    version INTEGER NOT NULL,
    artifact TEXT NOT NULL,
    PRIMARY KEY (reference, key)
) WITHOUT ROWID;
CREATE TABLE envelopes (artifact TEXT PRIMARY KEY, signatures BLOB NOT NULL);
PRAGMA user_version = {SCHEMA_VERSION};
PRAGMA application_id = {_APPLICATION_ID};
"""

_decoder: msgspec.msgpack.Decoder[tuple[Signature, ...]] = msgspec.msgpack.Decoder(Signatures)

_FLOORS = "SELECT reference, key, version, artifact FROM floors"

_RAISE = """INSERT INTO floors VALUES (?, ?, ?, ?) ON CONFLICT (reference, key) DO UPDATE SET
    version = excluded.version, artifact = excluded.artifact
    WHERE (excluded.version, excluded.artifact) > (version, artifact)"""

_FORGET = """DELETE FROM floors WHERE (reference, key) IN (
    SELECT reference, key FROM floors ORDER BY version DESC LIMIT -1 OFFSET ?)"""

_ABSENT = (FileNotFoundError, NotADirectoryError)

_log = Logger(__name__)


def copied_floors(folder: Path) -> list[Floor]:
    """The floors of a data folder in which SQLite cannot work: those of `copy_floors`, and those of
    a database that is there. What cannot be read is left out with a warning: the folder may be
    that of another user, or another machine may be writing to it."""
    floors: list[Floor] = []
    try:
        floors += _copy_in(folder)
    except OSError as error:
        _warn_of_unread(folder / COPY_FILE, error)
    path = folder / SIGNED_FILE
    try:
        path.stat()  # SQLite does not say why it cannot open a file
        address = f"{path.absolute().as_uri()}?mode=ro&immutable=1"
        with closing(sqlite3.connect(address, uri=True)) as database:
            floors += map(_floor_of, database.execute(_FLOORS))
    except _ABSENT:
        pass
    except (OSError, sqlite3.Error) as error:
        _warn_of_unread(path, error)
    return floors


def copy_floors(folder: Path, floors: list[Floor]) -> None:
    """Add floors to a plain file in such a folder, for other machines and later containers. It
    needs no lock: if two write at once, the next call adds what was lost. Failures are ignored,
    but a file that cannot be read is not replaced."""
    with suppress(OSError):
        before = _copy_in(folder)
        ordered = sorted({*before, *floors}, key=lambda floor: (floor.version, floor.artifact))
        highest = {(floor.reference, floor.key): floor for floor in ordered[-FLOORS_MAX:]}
        if set(highest.values()) != set(before):
            make_private_folder(folder)
            write_whole(folder / COPY_FILE, msgspec.json.encode(list(highest.values())))


def _copy_in(folder: Path) -> list[Floor]:
    """Read the floors that `copy_floors` has saved in a folder. Raises OSError if the file is
    there, and cannot be read."""
    try:
        return msgspec.json.decode((folder / COPY_FILE).read_bytes(), type=list[Floor])
    except _ABSENT:
        pass
    except msgspec.DecodeError as error:
        _warn_of_unread(folder / COPY_FILE, error)
    return []


def _warn_of_unread(path: Path, error: Exception) -> None:
    _log.warning(
        "cannot read minimum versions, so an older version may be accepted",
        file=str(path),
        reason=getattr(error, "strerror", None) or str(error),
    )


def _floor_of(row: tuple[Any, ...]) -> Floor:
    reference, key, version, artifact = row
    return Floor(reference, KeyId(key), version, artifact)


class SignedRecords:
    """The open file; thread-safe. Errors of SQLite become DiskErrors."""

    def __init__(self, folder: Path) -> None:
        """Open the file. Raises DiskError if that fails, and ConfigurationError if the file is from
        a newer version or another program."""
        require_known_format(folder)
        self._path = folder / SIGNED_FILE
        self._lock = threading.Lock()
        try:
            make_private_folder(folder)
            keep_database_private(self._path)
            self._db = sqlite3.connect(
                self._path, timeout=LOCK_WAIT_S, isolation_level=None, check_same_thread=False
            )
        except (OSError, sqlite3.Error) as error:
            raise self._failure(error) from None
        try:
            self._prepare()
        except sqlite3.Error as error:
            self._db.close()
            raise self._failure(error) from None
        except ConfigurationError:
            self._db.close()
            raise

    def floors(self) -> list[Floor]:
        """All saved floors."""
        return list(map(_floor_of, self._run(_FLOORS)))

    def keep_floors(self, floors: list[Floor]) -> None:
        """Save floors, unless higher ones are there. They are on disk when this returns."""
        with self._lock:
            try:
                self._db.execute("BEGIN IMMEDIATE")
                try:
                    self._db.executemany(_RAISE, floors)
                    self._db.execute("COMMIT")
                except BaseException:
                    if self._db.in_transaction:
                        self._db.execute("ROLLBACK")
                    raise
            except sqlite3.Error as error:
                raise self._failure(error) from None

    def signatures(self, artifact: ArtifactId) -> tuple[Signature, ...]:
        """Signatures of an artifact's manifest, if there are any."""
        for (raw,) in self._run("SELECT signatures FROM envelopes WHERE artifact = ?", artifact):
            try:
                return _decoder.decode(raw)
            except msgspec.DecodeError:
                return ()  # damaged; they can be fetched again
        return ()

    def keep_signatures(self, artifact: ArtifactId, signatures: tuple[Signature, ...]) -> None:
        """Save the signatures of an artifact's manifest in place of earlier ones."""
        raw = msgspec.msgpack.encode(signatures)
        self._run("INSERT OR REPLACE INTO envelopes VALUES (?, ?)", artifact, raw)

    def close(self) -> None:
        """Close the file. Nothing may be called afterwards."""
        with self._lock:
            self._db.close()

    def _prepare(self) -> None:
        run = self._db.execute
        self._switch_to_wal()
        run("PRAGMA synchronous=FULL")
        run("PRAGMA trusted_schema=OFF")
        run("BEGIN IMMEDIATE")
        version = int(run("PRAGMA user_version").fetchone()[0])
        application = int(run("PRAGMA application_id").fetchone()[0])
        tables = int(run("SELECT count(*) FROM sqlite_master").fetchone()[0])
        if (version, application, tables) == (0, 0, 0):
            for statement in filter(str.strip, _SCHEMA.split(";")):
                run(statement)
        elif application != _APPLICATION_ID or version > SCHEMA_VERSION:
            raise ConfigurationError(
                f"{self._path} is from a newer version of strew, or from another program",
                hint="use the version that wrote it, or another --data folder",
            )
        run(_FORGET, (FLOORS_MAX,))
        run("COMMIT")

    def _switch_to_wal(self) -> None:
        """Switch the file to write-ahead logging. If several processes switch a new file at once,
        SQLite refuses all but one without waiting. The others wait for the write lock, and then
        find the file switched."""
        deadline_s = clocks.monotonic_s() + LOCK_WAIT_S
        while True:
            try:
                self._db.execute("PRAGMA journal_mode=WAL")
                return
            except sqlite3.OperationalError as error:
                if (
                    error.sqlite_errorcode != sqlite3.SQLITE_BUSY
                    or clocks.monotonic_s() > deadline_s
                ):
                    raise
            self._db.executescript("BEGIN IMMEDIATE; ROLLBACK")

    def _run(self, statement: str, *values: object) -> list[tuple[Any, ...]]:
        with self._lock:
            try:
                return list(self._db.execute(statement, values))
            except sqlite3.Error as error:
                raise self._failure(error) from None

    def _failure(self, error: Exception) -> DiskError:
        hint = "check the disk and its permissions"
        if isinstance(error, sqlite3.DatabaseError) and not isinstance(
            error, sqlite3.OperationalError
        ):
            hint = "the file is damaged: move it away; names are protected again once accepted"
        elif full := full_disk_error(self._path, error):
            return full
        return DiskError(f"{self._path}: {getattr(error, 'strerror', None) or error}", hint=hint)
