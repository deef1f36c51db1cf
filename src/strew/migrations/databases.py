"""Steps for the SQLite files of a data folder. Each changes a file in one transaction."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from strew.errors import DiskError
from strew.store.system.folder_format import FORMAT, databases_in, newer_error
from strew.store.system.posix import full_disk_error

_APPLICATION_IDS = (0x73747265, 0x73747277)
"""Those of the index and of a tracker's state."""

_COLUMNS = {
    "kept": ("INTEGER", "0"),
    "notes": ("TEXT", "''"),
    "kept_name": ("BLOB", "x''"),
    "used_unix_s": ("REAL", "0"),
    "manifest": ("BLOB", "x''"),
    "held_unix_s": ("REAL", "0"),
}
"""The type and the default of each column of the index that 0.1.0 lacks."""

_TABLES_AND_INDEXES = (
    """CREATE TABLE IF NOT EXISTS mounts (
        folder BLOB PRIMARY KEY, point BLOB NOT NULL, source BLOB NOT NULL
    ) WITHOUT ROWID""",
    """CREATE INDEX IF NOT EXISTS artifacts_unprotected ON artifacts (number)
    WHERE used_unix_s=0 AND (state='partial' OR kind='held') AND NOT (pinned OR kept)""",
    "CREATE INDEX IF NOT EXISTS artifacts_name ON artifacts (name, used_unix_s, added_unix_s)",
    "CREATE INDEX IF NOT EXISTS artifacts_kind ON artifacts (kind, size_bytes)",
    "CREATE INDEX IF NOT EXISTS artifacts_state ON artifacts (state) WHERE state='partial'",
    "CREATE INDEX IF NOT EXISTS artifacts_used ON artifacts (used_unix_s, kind, size_bytes)",
    "CREATE INDEX IF NOT EXISTS artifacts_lost ON artifacts (artifact) WHERE length(lost) > 0",
)

_COUNT = (
    "UPDATE cache_usage SET count=count + ({0}), "
    "size_bytes=size_bytes + ({0}) * max({1}.size_bytes, 4096)"
)
_NO_USAGE = "cache_usage AS SELECT 0 AS count, 0 AS size_bytes"

_CACHE = (
    "CREATE TABLE keys (key TEXT PRIMARY KEY, artifact TEXT NOT NULL, record BLOB NOT NULL)",
    "CREATE INDEX keys_artifact ON keys (artifact)",
    f"CREATE TABLE {_NO_USAGE}",
    f"""CREATE TRIGGER artifact_added AFTER INSERT ON artifacts WHEN new.used_unix_s > 0 BEGIN
        {_COUNT.format("1", "new")};
    END""",
    f"""CREATE TRIGGER artifact_moved AFTER UPDATE OF used_unix_s ON artifacts
    WHEN (new.used_unix_s > 0) != (old.used_unix_s > 0) BEGIN
        {_COUNT.format("(new.used_unix_s > 0) - (old.used_unix_s > 0)", "new")};
    END""",
    f"""CREATE TRIGGER artifact_deleted AFTER DELETE ON artifacts BEGIN
        DELETE FROM keys WHERE artifact=old.artifact;
        {_COUNT.format("-1", "old")} WHERE old.used_unix_s > 0;
    END""",
)


def stamp(folder: Path) -> None:
    """Write FORMAT into the header of each database."""
    for path in filter(is_ours, databases_in(folder)):
        with changing(path) as database:
            (found,) = database.execute("PRAGMA user_version").fetchone()
            if found > FORMAT:
                raise newer_error(path, found)
            database.execute(f"PRAGMA user_version={FORMAT}")


def complete_index(folder: Path) -> None:
    """Add the columns, tables and indexes that the releases up to 0.3.0 added at their start."""
    if not is_ours(path := folder / "index.sqlite"):
        return
    with changing(path) as database:
        for name, (kind, default) in _missing_columns(database).items():
            database.execute(
                f"ALTER TABLE artifacts ADD COLUMN {name} {kind} NOT NULL DEFAULT {default}"
            )
        for statement in (*_TABLES_AND_INDEXES, *(() if _has(database, "keys") else _CACHE)):
            database.execute(statement)


def view_as_current(index: sqlite3.Connection) -> None:
    """Let a connection that only reads see an index as the steps would leave it. The file does not
    change, so the process of an earlier release may still use it. Raises sqlite3.Error."""
    index.execute("PRAGMA temp_store=MEMORY")
    missing = _missing_columns(index).items()
    defaults = "".join(f", {default} AS {name}" for name, (_, default) in missing)
    index.execute(f"CREATE TEMP VIEW artifacts AS SELECT *{defaults} FROM main.artifacts")
    if not _has(index, "keys"):
        index.execute(f"CREATE TEMP VIEW {_NO_USAGE}")


def join_tables_of_names(folder: Path) -> None:
    """Put a tracker's names into one table. Those that were withdrawn, or taken over from another
    tracker, had tables of their own so that 0.1.0 did not see them."""
    for path in filter(is_ours, databases_in(folder)):
        with changing(path) as database:
            tables = [
                table
                for table in ("publications", "taken_back", "taken_over")
                if _has(database, table)
            ]
            if not tables:
                continue
            database.execute(
                "CREATE TABLE names"
                " (reference TEXT PRIMARY KEY, position INTEGER NOT NULL, message BLOB NOT NULL)"
            )
            rows = " UNION ALL ".join(f"SELECT * FROM {table}" for table in tables)
            database.execute(f"INSERT OR REPLACE INTO names {rows} ORDER BY version")
            for table in tables:
                database.execute(f"DROP TABLE {table}")


def is_ours(path: Path) -> bool:
    """Whether a file is a database that strew has filled. The code that opens it deals with one
    that is missing, empty or foreign. Raises DiskError if it is damaged."""
    if not path.exists():
        return False
    with _opened(path) as database:
        return database.execute("PRAGMA application_id").fetchone()[0] in _APPLICATION_IDS


@contextmanager
def changing(path: Path) -> Iterator[sqlite3.Connection]:
    """A transaction that is on the disk when the block has ended. Raises DiskError."""
    with _opened(path) as database, database:
        database.execute("PRAGMA synchronous=FULL")
        database.execute("BEGIN IMMEDIATE")
        yield database


@contextmanager
def _opened(path: Path) -> Iterator[sqlite3.Connection]:
    try:
        with closing(sqlite3.connect(path, isolation_level=None)) as database:
            yield database
    except sqlite3.OperationalError as error:
        raise full_disk_error(path, error) or DiskError(
            f"cannot convert state file {str(path)!r}: {error}",
            hint="check its permissions, and that no other program has it open",
        ) from None
    except sqlite3.Error as error:
        raise DiskError(
            f"state file {str(path)!r} is damaged: {error}", hint="restore it, or move it away"
        ) from None


def _missing_columns(index: sqlite3.Connection) -> dict[str, tuple[str, str]]:
    present = {column[1] for column in index.execute("PRAGMA table_info(artifacts)")}
    return {name: column for name, column in _COLUMNS.items() if name not in present}


def _has(database: sqlite3.Connection, table: str) -> bool:
    return bool(database.execute("SELECT 1 FROM sqlite_master WHERE name=?", (table,)).fetchone())
