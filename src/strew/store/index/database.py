"""The store's index in SQLite: artifacts, their paths and chunks.

It can be rebuilt by publishing and downloading, so WAL with synchronous=NORMAL is sufficient: a
power loss can lose the last commits, but not damage the file, and the artifacts are found again at
their targets. Only the start of a download is flushed, because an unknown `.part` would never be
deleted, and the hidden name of a version that stays (`keeping`)."""

import contextlib
import os
import sqlite3
import threading
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from pathlib import Path

import msgspec

from strew import clocks
from strew.content.digest import ARTIFACT_ID_PREFIX, ArtifactId
from strew.content.manifest import Manifest
from strew.errors import DiskError
from strew.store.system.folder_format import FORMAT, newer_error
from strew.store.system.posix import full_disk_error
from strew.store.system.private import keep_database_private
from strew.store.target import hidden
from strew.store.values import CacheEntry, CacheUsage, Kind, State

STATE_FILE = "index.sqlite"
CACHE_FOLDER = "cache"
_APPLICATION_ID = 0x73747265  # "stre": tells our file from any other SQLite file

_BUSY_TIMEOUT_S = 5.0
"""How long to wait for a busy database. The folder is locked, so only a manually opened sqlite3
shell could be in the way."""

_CACHE_KIB = 1024
"""Page cache: half of SQLite's default, to save memory."""

_FIND_AT_ONCE = 500
"""Digests per query; old versions of SQLite allow 999 variables."""

VERSIONS_MAX = 16
"""The last artifacts that are found by a file name, or by a chunk. Higher: each download costs more
in a store with many versions."""

_KEYS_AT_ONCE = 2000
"""Keys per transaction, for which all other use of the index waits."""

_ADD_AT_ONCE = 100
"""Chunks per statement. Lower: the thread waits for the interpreter's lock more often, as it does
after each statement; higher: the statement takes longer to compile."""

_OLDEST_AT_ONCE = 64
"""Cached artifacts per query. Mostly few are deleted at a time."""

CACHED_BYTES_MIN = 4096
"""What a cached artifact counts at least: the smallest file takes a block of the disk."""

_UNPROTECTED = "used_unix_s=0 AND (state='partial' OR kind='held') AND NOT (pinned OR kept)"

_COUNT = (
    "UPDATE cache_usage SET count=count + ({0}), "
    f"size_bytes=size_bytes + ({{0}}) * max({{1}}.size_bytes, {CACHED_BYTES_MIN})"
)

_SCHEMA = f"""
CREATE TABLE artifacts (
    number INTEGER PRIMARY KEY AUTOINCREMENT,
    artifact TEXT NOT NULL UNIQUE,
    name TEXT NOT NULL,
    is_tree INTEGER NOT NULL,
    size_bytes INTEGER NOT NULL,
    chunk_count INTEGER NOT NULL,
    state TEXT NOT NULL,
    kind TEXT NOT NULL,
    root BLOB NOT NULL,
    pinned INTEGER NOT NULL,
    added_unix_s REAL NOT NULL,
    signatures BLOB NOT NULL,
    lost BLOB NOT NULL,
    kept INTEGER NOT NULL DEFAULT 0,
    notes TEXT NOT NULL DEFAULT '',
    kept_name BLOB NOT NULL DEFAULT x'',
    used_unix_s REAL NOT NULL DEFAULT 0,
    manifest BLOB NOT NULL DEFAULT x'',
    held_unix_s REAL NOT NULL DEFAULT 0
);
CREATE INDEX artifacts_root ON artifacts (root);
CREATE INDEX artifacts_unprotected ON artifacts (number) WHERE {_UNPROTECTED};
CREATE INDEX artifacts_name ON artifacts (name, used_unix_s, added_unix_s);
CREATE INDEX artifacts_kind ON artifacts (kind, size_bytes);
CREATE INDEX artifacts_state ON artifacts (state) WHERE state='partial';
CREATE INDEX artifacts_used ON artifacts (used_unix_s, kind, size_bytes);
CREATE INDEX artifacts_lost ON artifacts (artifact) WHERE length(lost) > 0;
CREATE TABLE chunks (
    prefix INTEGER NOT NULL,
    number INTEGER NOT NULL,
    chunk INTEGER NOT NULL,
    PRIMARY KEY (prefix, number, chunk)
) WITHOUT ROWID;
CREATE INDEX chunks_number ON chunks (number);
CREATE TABLE mounts (
    folder BLOB PRIMARY KEY, point BLOB NOT NULL, source BLOB NOT NULL
) WITHOUT ROWID;
CREATE TABLE keys (key TEXT PRIMARY KEY, artifact TEXT NOT NULL, record BLOB NOT NULL);
CREATE INDEX keys_artifact ON keys (artifact);
CREATE TABLE cache_usage AS SELECT 0 AS count, 0 AS size_bytes;
CREATE TRIGGER artifact_added AFTER INSERT ON artifacts WHEN new.used_unix_s > 0 BEGIN
    {_COUNT.format("1", "new")};
END;
CREATE TRIGGER artifact_moved AFTER UPDATE OF used_unix_s ON artifacts
WHEN (new.used_unix_s > 0) != (old.used_unix_s > 0) BEGIN
    {_COUNT.format("(new.used_unix_s > 0) - (old.used_unix_s > 0)", "new")};
END;
CREATE TRIGGER artifact_deleted AFTER DELETE ON artifacts BEGIN
    DELETE FROM keys WHERE artifact=old.artifact;
    {_COUNT.format("-1", "old")} WHERE old.used_unix_s > 0;
END;
PRAGMA user_version = {FORMAT};
PRAGMA application_id = {_APPLICATION_ID};
"""
"""`used_unix_s` and `manifest` are set for cached artifacts only. Triggers keep the keys and the
sums of the cache right. A change needs a step in strew.migrations."""

_NOT_CACHED = "used_unix_s=0"
_USE_TIME_MIN_S = 1.0

_COLUMNS = (
    "artifact, name, is_tree, size_bytes, chunk_count, state, kind, root, pinned, added_unix_s"
)
_ROW = f"{_COLUMNS}, kept, kept_name, used_unix_s, held_unix_s"
_NUMBER = "SELECT number FROM artifacts WHERE artifact=?"


class IndexRow(msgspec.Struct, frozen=True):
    """An artifact and its place.

    `root`: absolute path of the finished file or folder. In the store's own folder it is derived
    from that folder, which may have been moved. `kept_name`: a second place, beside `root`, while
    an installed version that stays is replaced (`keeping`). `used_unix_s`: when a cached artifact
    was used last; 0 for all others. `held_unix_s`: when the last hold on one of the others ended; 0
    if none has."""

    artifact: ArtifactId
    name: str
    is_tree: bool
    size_bytes: int
    chunk_count: int
    state: State
    kind: Kind
    root: str
    pinned: bool
    added_unix_s: float
    kept: bool = False
    kept_name: str = ""
    used_unix_s: float = 0.0
    held_unix_s: float = 0.0

    @classmethod
    def from_manifest(
        cls,
        manifest: Manifest,
        state: State,
        kind: Kind,
        root: str,
        *,
        pinned: bool = False,
        is_cached: bool = False,
    ) -> "IndexRow":
        """The row of an artifact that is added now."""
        facts = manifest.name, manifest.is_tree, manifest.size_bytes, manifest.chunk_count
        used_unix_s = _use_time() if is_cached else 0.0
        return cls(
            manifest.id, *facts, state, kind, root, pinned, clocks.unix_s(), used_unix_s=used_unix_s
        )

    @property
    def is_cached(self) -> bool:
        """Whether the artifact's place is in the cache."""
        return self.used_unix_s > 0

    @property
    def last_used_unix_s(self) -> float:
        """When the artifact was added or used last."""
        return self.used_unix_s or max(self.added_unix_s, self.held_unix_s)

    @property
    def stays(self) -> bool:
        """Whether neither gc nor the next version may delete the artifact."""
        return self.pinned or self.kept

    @property
    def is_installed(self) -> bool:
        """Whether the artifact is complete in an output folder."""
        return self.state == "complete" and self.kind == "installed"

    @property
    def is_beside_target(self) -> bool:
        """Whether the artifact was replaced, and has a hidden name until it is deleted or in the
        store."""
        return self.is_installed and hidden.is_old(os.path.basename(self.root))

    @property
    def is_replaced(self) -> bool:
        """Whether the artifact lies beside its target only until it is deleted."""
        return self.is_beside_target and self.root.endswith(hidden.OLD) and not self.stays

    @property
    def is_published(self) -> bool:
        """Whether the store has or had the content for others, who may still have it."""
        return self.kind == "held" and self.pinned


class Index:
    """Reads and changes the SQLite index. It is thread-safe, and its methods raise DiskError if
    SQLite fails."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._held_folder = str(own_folder_in(path.parent))
        self._lock = threading.Lock()
        self._saved: set[ArtifactId] = set()
        self.deletions = 0
        """How many artifacts were deleted since the index was opened."""
        self.saves = 0
        """How often an artifact outside of the cache was added or moved, or files were replaced."""
        keep_database_private(path)
        try:
            self._db = sqlite3.connect(
                path, timeout=_BUSY_TIMEOUT_S, isolation_level=None, check_same_thread=False
            )
            try:
                self._prepare()
            except (sqlite3.Error, DiskError):
                self._db.close()
                raise
        except sqlite3.Error as error:
            raise self._error(error) from None

    def save(
        self, row: IndexRow, *, signatures: bytes = b"", lost: bytes = b"", manifest: bytes = b""
    ) -> None:
        """Insert or update an artifact; its age, chunks and pin are kept. `manifest` is given for a
        cached artifact, which has no manifest file."""
        self._run(
            f"""INSERT INTO artifacts ({_COLUMNS}, signatures, lost, used_unix_s, manifest)
            VALUES (?,?,?,?,?,?,?,?,?,?,?,?,?,?) ON CONFLICT (artifact) DO UPDATE SET
            state=excluded.state, kind=excluded.kind, root=excluded.root,
            pinned=MAX(pinned, excluded.pinned),
            used_unix_s=excluded.used_unix_s, manifest=excluded.manifest,
            signatures=excluded.signatures, lost=excluded.lost, kept_name=x''""",
            (
                row.artifact,
                row.name,
                row.is_tree,
                row.size_bytes,
                row.chunk_count,
                row.state,
                row.kind,
                os.fsencode(row.root),
                row.pinned,
                row.added_unix_s,
                signatures,
                lost,
                row.used_unix_s,
                manifest,
            ),
            is_flushed=row.state == "partial" and not row.is_cached,
        )
        if not row.is_cached:
            self._note_saved(row.artifact)

    def _note_saved(self, artifact: ArtifactId) -> None:
        with self._lock:
            self._saved.add(artifact)
            self.saves += 1

    def take_saved(self) -> set[ArtifactId]:
        """The artifacts outside of the cache that were added or moved since the last call."""
        with self._lock:
            saved, self._saved = self._saved, set()
        return saved

    def get(self, artifact: ArtifactId) -> IndexRow | None:
        return next(iter(self._rows("WHERE artifact=?", artifact)), None)

    def all(self) -> list[IndexRow]:
        """All artifacts, oldest first. Like `ids`, `named` and `below`, without cached ones."""
        return self._rows(f"WHERE {_NOT_CACHED} ORDER BY added_unix_s, number")

    def ids(self) -> set[ArtifactId]:
        # in one row, because each row releases the interpreter's lock
        rows = self._run(f"SELECT group_concat(artifact, ' ') FROM artifacts WHERE {_NOT_CACHED}")
        return set((rows[0][0] or "").split())

    def named(self, name: str) -> list[IndexRow]:
        """The last artifacts with this file name, oldest first."""
        newest = f"ORDER BY added_unix_s DESC, number DESC LIMIT {VERSIONS_MAX}"
        return self._rows(f"WHERE name=? AND {_NOT_CACHED} {newest}", name)[::-1]

    def below(self, folder: str, *, only_one: bool = False) -> list[IndexRow]:
        """Artifacts at a path below a folder, or `only_one` that is complete."""
        start = os.fsencode(folder.rstrip("/"))
        condition = f"WHERE root>? AND root<? AND +{_NOT_CACHED}"  # +: by the index of roots
        if only_one:
            one = f"SELECT number FROM artifacts {condition} AND +state='complete' LIMIT 1"
            condition = f"WHERE number=({one})"
        return self._rows(condition, start + b"/", start + b"0")  # follows "/"

    def unfinished(self) -> list[IndexRow]:
        """Artifacts that are being downloaded, or whose download was interrupted."""
        return self._rows("WHERE state='partial'")

    def unindexed(self) -> list[ArtifactId]:
        """Incomplete artifacts whose chunks `find` does not know, except cached ones and those of
        one chunk, which have all or nothing."""
        rows = self._run(
            f"""SELECT artifact FROM artifacts WHERE state='partial' AND +{_NOT_CACHED}
            AND chunk_count>1 AND NOT EXISTS (SELECT 1 FROM chunks WHERE number=artifacts.number)"""
        )
        return [ArtifactId(artifact) for (artifact,) in rows]

    def unprotected(self) -> list[IndexRow]:
        """Incomplete artifacts, and the store's own that are neither pinned nor kept; without
        cached ones."""
        return self._rows(f"INDEXED BY artifacts_unprotected WHERE {_UNPROTECTED} ORDER BY number")

    def set_held(self, artifacts: Iterable[ArtifactId]) -> None:
        """Set `IndexRow.held_unix_s` to the present time."""
        statement = f"UPDATE artifacts SET held_unix_s=? WHERE artifact=? AND +{_NOT_CACHED}"
        with self._transaction():
            self._db.executemany(statement, ((clocks.unix_s(), one) for one in artifacts))

    def own_bytes(self) -> int:
        """Size of all artifacts in the store's own folder, except cached ones."""
        query = f"SELECT total(size_bytes) FROM artifacts WHERE {_NOT_CACHED} AND kind='held'"
        return int(self._run(query)[0][0])

    def cache_usage(self) -> CacheUsage:
        return CacheUsage(*self._run("SELECT count, size_bytes FROM cache_usage")[0])

    def cached_ids(self, state: State) -> set[ArtifactId]:
        rows = self._run(
            "SELECT artifact FROM artifacts WHERE +used_unix_s>0 AND state=?", (state,)
        )
        return {ArtifactId(artifact) for (artifact,) in rows}

    def cached_manifest(self, artifact: ArtifactId) -> bytes:
        """The bytes of a cached artifact's manifest; empty for others."""
        rows = self._run("SELECT manifest FROM artifacts WHERE artifact=?", (artifact,))
        return bytes(rows[0][0]) if rows else b""

    def least_recently_used(self) -> Iterator[IndexRow]:
        """Cached artifacts in order of their last use. They may be deleted meanwhile."""
        after: tuple[float, str] = (_USE_TIME_MIN_S, "")
        condition = (
            "WHERE used_unix_s>=?1 AND (used_unix_s, artifact) > (?1, ?2) "
            f"ORDER BY used_unix_s, artifact LIMIT {_OLDEST_AT_ONCE}"
        )
        while rows := self._rows(condition, *after):
            yield from rows
            after = rows[-1].used_unix_s, rows[-1].artifact

    def touch(self, artifact: ArtifactId) -> None:
        """Set the time of last use, if the artifact is cached."""
        statement = "UPDATE artifacts SET used_unix_s=? WHERE artifact=? AND used_unix_s>0"
        self._run(statement, (_use_time(), artifact))

    def key(self, key: str) -> CacheEntry | None:
        rows = self._run("SELECT key, artifact, record FROM keys WHERE key=?", (key,))
        return CacheEntry(*rows[0]) if rows else None

    def keys(self, keys: Sequence[str]) -> Iterator[CacheEntry]:
        """The entries of those keys that are saved."""
        for start in range(0, len(keys), _FIND_AT_ONCE):
            marks = ",".join("?" * len(batch := keys[start : start + _FIND_AT_ONCE]))
            query = f"SELECT key, artifact, record FROM keys WHERE key IN ({marks})"
            yield from (CacheEntry(*row) for row in self._run(query, batch))

    def keys_of(self, artifact: ArtifactId) -> list[CacheEntry]:
        rows = self._run("SELECT key, artifact, record FROM keys WHERE artifact=?", (artifact,))
        return [CacheEntry(*row) for row in rows]

    def recent_keys(self, count: int) -> list[CacheEntry]:
        """The keys of the complete cached artifacts that were used last, the latest first."""
        rows = self._run(
            """SELECT key, artifact, record FROM artifacts CROSS JOIN keys USING (artifact)
            WHERE used_unix_s>0 AND state='complete' ORDER BY used_unix_s DESC LIMIT ?""",
            (count,),
        )
        return [CacheEntry(*row) for row in rows]

    def set_keys(self, entries: Iterable[CacheEntry]) -> None:
        """Save keys, except those whose artifact has just been deleted."""
        statement = (
            "INSERT OR REPLACE INTO keys SELECT ?, artifact, ? FROM artifacts WHERE artifact=?"
        )
        rows = ((entry.key, entry.record, entry.artifact) for entry in entries)
        while batch := list(islice(rows, _KEYS_AT_ONCE)):
            with self._transaction():
                self._db.executemany(statement, batch)

    def delete_key(self, key: str) -> None:
        self._run("DELETE FROM keys WHERE key=?", (key,))

    def rooted_at(self, root: str) -> list[IndexRow]:
        """Artifacts at that path."""
        return self._rows("WHERE root=? ORDER BY number", os.fsencode(root))

    def marks(self, artifact: ArtifactId) -> tuple[bytes, bytes]:
        """Signatures of the files, and the encoded bitfield of lost chunks ('' if there are
        none)."""
        rows = self._run("SELECT signatures, lost FROM artifacts WHERE artifact=?", (artifact,))
        return (rows[0][0], rows[0][1]) if rows else (b"", b"")

    def lost(self) -> dict[ArtifactId, bytes]:
        """The encoded lost chunks of the artifacts that have any. SQLite does not read the long
        signatures for that."""
        rows = self._run("SELECT artifact, lost FROM artifacts WHERE length(lost) > 0")
        return {ArtifactId(artifact): lost for artifact, lost in rows}

    def save_marks(self, artifact: ArtifactId, signatures: bytes, lost: bytes) -> None:
        """Set the values returned by `marks`."""
        self._run(
            "UPDATE artifacts SET signatures=?, lost=? WHERE artifact=?",
            (signatures, lost, artifact),
        )
        with self._lock:
            self.saves += 1

    def set_pinned(self, artifact: ArtifactId, pinned: bool) -> None:
        """Set whether `gc` keeps the artifact because this machine is its origin."""
        self._run("UPDATE artifacts SET pinned=? WHERE artifact=?", (pinned, artifact))

    def set_kept(self, artifact: ArtifactId, kept: bool) -> None:
        """Set whether `gc` keeps the artifact for other reasons."""
        self._run("UPDATE artifacts SET kept=? WHERE artifact=?", (kept, artifact))

    def notes(self, artifact: ArtifactId) -> tuple[str, ...]:
        """Messages for the user about the installation."""
        rows = self._run("SELECT notes FROM artifacts WHERE artifact=?", (artifact,))
        return tuple(rows[0][0].splitlines()) if rows else ()

    def set_notes(self, artifact: ArtifactId, notes: Sequence[str]) -> None:
        """Set the messages; one line each."""
        text = "\n".join(note.replace("\n", " ") for note in notes)
        self._run("UPDATE artifacts SET notes=? WHERE artifact=?", (text, artifact))

    def set_place(self, artifact: ArtifactId, kind: Kind, root: str) -> None:
        """Set the only place of an artifact, which is not in the cache."""
        self._run(
            """UPDATE artifacts SET kind=?, root=?, kept_name=x'', used_unix_s=0, manifest=x''
            WHERE artifact=?""",
            (kind, os.fsencode(root), artifact),
        )
        self._note_saved(artifact)

    def set_kept_name(self, artifact: ArtifactId, name: str) -> None:
        """Set `IndexRow.kept_name`. A name is on the disk when this returns."""
        statement = "UPDATE artifacts SET kept_name=? WHERE artifact=?"
        self._run(statement, (os.fsencode(name), artifact), is_flushed=bool(name))

    def mount_of(self, folder: str) -> tuple[str, str] | None:
        """Mount point and device of a folder when something was last installed there; None if
        nothing was."""
        rows = self._run("SELECT point, source FROM mounts WHERE folder=?", (os.fsencode(folder),))
        return (os.fsdecode(rows[0][0]), os.fsdecode(rows[0][1])) if rows else None

    def set_mount(self, folder: str, point: str, source: str) -> None:
        """Set the values returned by `mount_of`."""
        self._run(
            "INSERT OR REPLACE INTO mounts VALUES (?,?,?)",
            (os.fsencode(folder), os.fsencode(point), os.fsencode(source)),
        )

    def output_folders(self) -> set[str]:
        """All folders where something is or was installed."""
        roots = self._run("SELECT root FROM artifacts WHERE kind='installed'")
        folders = {os.path.dirname(root) for (root,) in roots}
        folders.update(folder for (folder,) in self._run("SELECT folder FROM mounts"))
        return set(map(os.fsdecode, folders))

    def set_root(self, artifact: ArtifactId, root: str) -> None:
        """Set the path of an artifact."""
        self._run("UPDATE artifacts SET root=? WHERE artifact=?", (os.fsencode(root), artifact))

    def delete(self, artifact: ArtifactId) -> None:
        """Delete an artifact and its chunks."""
        with self._transaction():
            self._db.execute(f"DELETE FROM chunks WHERE number=({_NUMBER})", (artifact,))
            self._db.execute("DELETE FROM artifacts WHERE artifact=?", (artifact,))
            self.deletions += 1

    def add_chunks(self, manifest: Manifest) -> None:
        """Add the chunks of an artifact for `find`, unless it has just been deleted."""
        with self._transaction():
            if (found := self._db.execute(_NUMBER, (manifest.id,)).fetchone()) is None:
                return
            (number,) = found
            rows = enumerate(map(prefix_of, manifest.digests()))
            while batch := list(islice(rows, _ADD_AT_ONCE)):
                marks = ",".join(["(?1,?,?)"] * len(batch))
                self._db.execute(
                    f"INSERT OR IGNORE INTO chunks (number, chunk, prefix) VALUES {marks}",
                    [number, *chain.from_iterable(batch)],
                )

    def has_chunks(self) -> bool:
        """Whether `find` knows any chunk."""
        return bool(self._run("SELECT 1 FROM chunks LIMIT 1"))

    def find(self, prefixes: Sequence[int]) -> Iterable[tuple[int, ArtifactId, int]]:
        """(prefix, artifact, chunk index) of matching chunks: those of complete artifacts first,
        and of these the newest. An incomplete artifact may lack the chunk.

        A prefix is the first 8 bytes of a digest. The caller must verify the whole digest.
        """
        for start in range(0, len(prefixes), _FIND_AT_ONCE):
            batch = prefixes[start : start + _FIND_AT_ONCE]
            marks = ",".join(["(?)"] * len(batch))
            yield from self._run(
                f"""WITH wanted (digest) AS (VALUES {marks})
                SELECT prefix, artifact, chunk FROM wanted CROSS JOIN chunks
                CROSS JOIN artifacts USING (number) WHERE prefix=digest AND chunks.number IN (
                    SELECT DISTINCT number FROM chunks WHERE prefix=digest
                    ORDER BY number DESC LIMIT {VERSIONS_MAX}
                ) ORDER BY state='partial', number DESC, chunk""",
                batch,
            )

    def close(self) -> None:
        """Close the file; SQLite merges the log into it."""
        with self._lock:
            self._db.close()

    def _prepare(self) -> None:
        version = self._db.execute("PRAGMA user_version").fetchone()[0]
        if version > FORMAT:
            raise newer_error(self._path, version)
        self._db.execute("PRAGMA journal_mode=WAL")
        self._db.execute("PRAGMA synchronous=NORMAL")
        self._db.execute(f"PRAGMA cache_size=-{_CACHE_KIB}")
        if version == 0:
            if self._db.execute("SELECT count(*) FROM sqlite_master").fetchone()[0]:
                raise sqlite3.DatabaseError("not a state file of strew")
            self._db.executescript(f"BEGIN;{_SCHEMA}COMMIT;")
        elif self._db.execute("PRAGMA application_id").fetchone()[0] != _APPLICATION_ID:
            raise sqlite3.DatabaseError("not a state file of strew")
        pages = self._db.execute("PRAGMA page_count").fetchone()[0]
        page_bytes = self._db.execute("PRAGMA page_size").fetchone()[0]
        self._db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        if self._path.stat().st_size < pages * page_bytes:
            raise sqlite3.DatabaseError("it is truncated")
        problem = self._db.execute("PRAGMA quick_check(artifacts)").fetchone()[0]
        if problem != "ok":
            raise sqlite3.DatabaseError(problem)

    def _run(
        self, statement: str, values: Sequence[object] = (), *, is_flushed: bool = False
    ) -> list[tuple]:  # type: ignore[type-arg]
        """Run a statement. With `is_flushed`, what it changes is on the disk when this returns."""
        with self._lock:
            try:
                if not is_flushed:
                    return self._db.execute(statement, values).fetchall()
                self._db.execute("PRAGMA synchronous=FULL")
                try:
                    return self._db.execute(statement, values).fetchall()
                finally:
                    self._db.execute("PRAGMA synchronous=NORMAL")
            except sqlite3.Error as error:
                raise self._error(error) from None

    @contextlib.contextmanager
    def _transaction(self) -> Iterator[None]:
        with self._lock:
            try:
                with self._db:
                    self._db.execute("BEGIN IMMEDIATE")
                    yield
            except sqlite3.Error as error:
                raise self._error(error) from None

    def _rows(self, condition: str, *values: object) -> list[IndexRow]:
        rows = self._run(f"SELECT {_ROW} FROM artifacts {condition}", values)
        return [_row(row, self._held_folder) for row in rows]

    def _error(self, error: sqlite3.Error) -> DiskError:
        name = getattr(error, "sqlite_errorname", "")
        is_io = name.startswith(("SQLITE_IOERR", "SQLITE_READONLY", "SQLITE_CANTOPEN"))
        if is_io or name == "SQLITE_FULL":
            full = full_disk_error(self._path, error)
            if full is not None:
                return full
        if name.startswith(("SQLITE_IOERR_SHM", "SQLITE_IOERR_LOCK", "SQLITE_PROTOCOL")):
            return DiskError(
                f"cannot use state file {str(self._path)!r}: {error}",
                hint="its file system, perhaps a network disk, has no shared memory or locks: "
                "choose a --data folder on another one",
            )
        if is_io:
            return DiskError(
                f"cannot use state file {str(self._path)!r}: {error}",
                hint="check space and permissions of its folder",
            )
        return DiskError(
            f"state file {str(self._path)!r} is damaged: {error}",
            hint="move it away: complete artifacts are found again when they are requested",
        )


def own_folder_in(folder: Path) -> Path:
    """The store's own folder for artifacts, in a data folder. It may be a link to a larger disk;
    while a process runs, links on the way to its files are not followed."""
    return Path(os.path.realpath(folder / "held"))


def own_root(own_folder: str, artifact: ArtifactId, name: str) -> str:
    """The path of an artifact in the store's own folder."""
    return f"{own_folder}/{artifact.removeprefix(ARTIFACT_ID_PREFIX)}/{name}"


def cache_root(own_folder: str, artifact: ArtifactId) -> str:
    """The path of a cached artifact."""
    return f"{own_folder}/{CACHE_FOLDER}/{artifact.removeprefix(ARTIFACT_ID_PREFIX)}"


def _use_time() -> float:
    return max(clocks.unix_s(), _USE_TIME_MIN_S)


def cache_usage_of(connection: sqlite3.Connection) -> CacheUsage:
    """`Index.cache_usage` from an index that was opened read-only. Raises sqlite3.Error if the
    index cannot be read."""
    return CacheUsage(*connection.execute("SELECT count, size_bytes FROM cache_usage").fetchone())


def rows_of(connection: sqlite3.Connection, folder: Path) -> list[IndexRow]:
    """`Index.all` from an index that was opened read-only. Raises sqlite3.Error if the index cannot
    be read."""
    query = f"SELECT {_ROW} FROM artifacts WHERE {_NOT_CACHED} ORDER BY added_unix_s, number"
    own_folder = str(own_folder_in(folder))
    return [_row(row, own_folder) for row in connection.execute(query)]


def prefix_of(digest: bytes) -> int:
    """The first 8 bytes of a digest as a signed integer for SQLite."""
    return int.from_bytes(digest[:8], "little", signed=True)


def _row(values: tuple, own_folder: str) -> IndexRow:  # type: ignore[type-arg]
    artifact, root = ArtifactId(values[0]), os.fsdecode(values[7])
    used_unix_s = values[12]
    if used_unix_s:
        root = cache_root(own_folder, artifact)
    elif values[6] == "held":
        root = own_root(own_folder, artifact, root.rpartition("/")[2])
    return IndexRow(
        artifact=artifact,
        name=values[1],
        is_tree=bool(values[2]),
        size_bytes=values[3],
        chunk_count=values[4],
        state=values[5],
        kind=values[6],
        root=root,
        pinned=bool(values[8]),
        added_unix_s=values[9],
        kept=bool(values[10]),
        kept_name=os.fsdecode(values[11]),
        used_unix_s=used_unix_s,
        held_unix_s=values[13],
    )
