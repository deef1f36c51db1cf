"""StateStore in a PostgreSQL database that several trackers share.

Each tracker has a copy in a local file and in memory, from which it answers: reading never waits
for the database. Names are written to the database first. Their versions are given by one tracker
at a time: a write that follows a version which is not the last one is refused (`Overtaken`).
"""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Sequence
from operator import itemgetter
from pathlib import Path
from typing import Any

import msgspec

from strew.content.digest import ArtifactId
from strew.discovery.announce.naming import REFERENCES_MAX
from strew.discovery.announce.records import ArtifactFacts, Write
from strew.errors import DatabaseAwayError
from strew.logs import Logger
from strew.protocol.publication import Publication, is_renewal, is_withdrawn
from strew.tracker.postgres.database import Cursor, Database, notify
from strew.tracker.state.sqlite import SqliteState
from strew.tracker.state.state import Overtaken, Positioned

NAMES = "names"
"""The notification to other trackers when names have changed."""

_log = Logger(__name__)


def copy_path(folder: Path, database: Database) -> Path:
    """The local copy of this database: another one has another file."""
    location = [str(database.arguments.get(key, "")) for key in ("host", "port", "dbname")]
    digest = hashlib.sha256("\n".join(location).encode()).hexdigest()
    return folder / f"shared-{digest[:8]}.sqlite"


class PostgresState(SqliteState):
    """The state of a tracker in PostgreSQL, with a local copy. `path` is the file of the local
    copy. Without an answer of the database a tracker starts with its copy; DatabaseAwayError if it
    has none."""

    def __init__(self, database: Database, path: Path) -> None:
        super().__init__(path)
        self._shared = database
        self._catalogue_lock = database.connection_lock
        self._news: list[Publication] = []
        self._news_lock = threading.Lock()
        try:
            self.refresh(whole=True)
        except DatabaseAwayError as error:
            if not self._last_version:
                self._database.close()
                raise
            _log.warning("starting with the names of the last run", reason=error.message)
        except BaseException:
            self._database.close()
            raise

    def close(self) -> None:
        with self._shared.connection_lock.last():
            super().close()

    def apply(self, writes: Sequence[Write], after: int | None = None) -> None:
        """As StateStore.apply. Overtaken if other trackers have changed names meanwhile; these are
        known here then."""
        try:
            super().apply(writes, after)
        except Overtaken:
            self.refresh()
            raise

    def take_news(self) -> list[Publication]:
        """What other trackers have published since the last call."""
        with self._news_lock:
            news, self._news = self._news, []
        return news

    def refresh(self, *, whole: bool = False) -> None:
        """Take over what other trackers have published. With `whole` give the database the names
        that it has lost: it may be new, an older backup, or a replica that was behind."""
        with self._catalogue_lock:
            with self._shared.transaction() as cursor:
                floor = _floor(cursor)
                cursor.execute(
                    "SELECT version, message FROM strew.names WHERE version > %s ORDER BY version",
                    (self._last_version,),
                )
                names = _decoded(cursor.fetchall())
                # some may have come since
                floor = max([floor, *(position for position, _ in names)])
                self._fetch_manifests(cursor, names)
            self._take(names, max(floor, self._last_version))
            if whole or floor < self._last_version:
                self._compare()

    def _take(self, names: list[Positioned], floor: int) -> None:
        """Keep names that follow all others."""
        if not names:
            self._last_version = floor
            return
        gone = self._too_many({record.reference for _, record in names})
        super()._keep_publications(names, gone)  # the copy alone
        self._note_news(names)
        with self._lock:
            for publication in gone:
                self.names.remove(publication.reference)
            for position, publication in names:
                self._name(position, publication)
            self._last_version = floor

    def _note_news(self, names: list[Positioned]) -> None:
        with self._news_lock:
            for _, publication in names:
                known = self.publication(publication.reference)
                is_new = known is None or known.version != publication.version
                if is_new and not is_renewal(publication, known):
                    self._news.append(publication)

    def _compare(self) -> None:
        """Make the names here and in the database the same: the newest record of each counts."""
        with self._shared.transaction() as cursor:
            floor = _floor(cursor, lock=True)
            cursor.execute("SELECT count(*), coalesce(sum(version), 0) FROM strew.names")
            count, positions = cursor.fetchone()
            here = [position for position, _ in self.positioned_since(0, REFERENCES_MAX)]
            if (len(here), sum(here), self._last_version) == (count, positions, floor):
                return
            cursor.execute("SELECT version, message FROM strew.names")
            names = _decoded(cursor.fetchall())
            lost = self._lost(
                {record.reference: record for _, record in names}, is_full=count >= REFERENCES_MAX
            )
            if lost:
                _log.warning("the database has lost names, writing them again", names=len(lost))
                start = max(floor, self._last_version) + 1  # others read what follows these
                positioned = list(enumerate(lost, start))
                self._store(cursor, positioned, [], positioned[-1][0])
                notify(cursor, NAMES)
                given = {record.reference for record in lost}
                names = [
                    *(entry for entry in names if entry[1].reference not in given),
                    *positioned,
                ]
            self._fetch_manifests(cursor, names)
        self._replace(sorted(names, key=itemgetter(0)), max(floor, self._last_version))

    def _lost(self, in_database: dict[str, Publication], *, is_full: bool) -> list[Publication]:
        """Names that are not in the database, or older. A full one has dropped withdrawn names."""
        lost = []
        for publication in self.names.records():
            known = in_database.get(publication.reference)
            if known is None and is_full and is_withdrawn(publication):
                continue
            if known is None or known.version < publication.version:
                lost.append(publication)
        return lost

    def _replace(self, names: list[Positioned], floor: int) -> None:
        """Keep these names instead of all others."""
        given = {record.reference for _, record in names}
        known = {
            record.reference: (position, record)
            for position, record in self.positioned_since(0, REFERENCES_MAX)
        }
        gone = [record for _, record in known.values() if record.reference not in given]
        changed = [entry for entry in names if known.get(entry[1].reference) != entry]
        super()._keep_publications(changed, gone)  # the copy alone
        self._note_news(changed)
        with self._lock:
            for publication in gone:
                self.names.remove(publication.reference)
            for position, publication in changed:
                self.names.put_at(publication, position)
            self._last_version = max([floor, *(position for position, _ in names)])

    def _fetch_manifests(self, cursor: Cursor, names: list[Positioned]) -> None:
        for _, publication in names:
            if publication.artifact not in self._facts and not is_withdrawn(publication):
                self._fetch_manifest(cursor, publication.artifact)

    def _fetch_manifest(self, cursor: Cursor, artifact: ArtifactId) -> None:
        """Copy a manifest of another tracker."""
        cursor.execute(
            "SELECT name, is_tree, size_bytes, chunk_count, added_s, raw"
            " FROM strew.manifests WHERE artifact = %s",
            (artifact,),
        )
        row: Any = cursor.fetchone()
        if row is None:
            return
        name, is_tree, size_bytes, chunk_count, added_s, raw = row
        facts = ArtifactFacts(artifact, name, is_tree, size_bytes, chunk_count, len(raw), added_s)
        super()._keep_manifest(facts, raw)
        with self._lock:
            self._facts[artifact] = facts

    # --- what is written to the database first ---------------------------------------------------

    def _keep_manifest(self, facts: ArtifactFacts, raw: bytes) -> None:
        with self._shared.transaction() as cursor:
            _insert_manifest(cursor, facts, raw)
        super()._keep_manifest(facts, raw)

    def _keep_publications(self, positioned: list[Positioned], gone: list[Publication]) -> None:
        with self._shared.transaction() as cursor:
            if _floor(cursor, lock=True) != self._last_version:
                raise Overtaken
            self._store(cursor, positioned, gone, max(position for position, _ in positioned))
            notify(cursor, NAMES)
        super()._keep_publications(positioned, gone)

    def _store(
        self,
        cursor: Cursor,
        positioned: list[Positioned],
        gone: list[Publication],
        floor: int,
    ) -> None:
        """Write names, and the manifests that another tracker removed when they had no name."""
        named = {record.artifact for _, record in positioned if not is_withdrawn(record)}
        cursor.execute(
            "SELECT artifact FROM strew.manifests WHERE artifact = ANY(%s)", (list(named),)
        )
        for artifact in named - {row[0] for row in cursor.fetchall()}:
            facts, raw = self.facts(artifact), self.manifest(artifact)
            if facts is not None and raw is not None:
                _insert_manifest(cursor, facts, raw)
        changed = [record.reference for record in (*gone, *(record for _, record in positioned))]
        cursor.execute("DELETE FROM strew.names WHERE reference = ANY(%s)", (changed,))
        newest = {record.reference: (position, record) for position, record in positioned}
        cursor.executemany(
            "INSERT INTO strew.names VALUES (%s, %s, %s, %s)",
            [
                (record.reference, position, record.artifact, msgspec.json.encode(record))
                for position, record in newest.values()
            ],
        )
        cursor.execute("UPDATE strew.state SET floor = %s", (floor,))

    def _forget_manifests(self, artifacts: list[ArtifactId]) -> None:
        if artifacts:
            with self._shared.transaction() as cursor:
                _floor(cursor, lock=True)  # nobody gives them a name meanwhile
                cursor.execute(
                    "DELETE FROM strew.manifests WHERE artifact = ANY(%s) AND NOT EXISTS"
                    " (SELECT FROM strew.names WHERE names.artifact = manifests.artifact)",
                    (artifacts,),
                )
        super()._forget_manifests(artifacts)


def _floor(cursor: Cursor, *, lock: bool = False) -> int:
    """The highest version so far; with `lock` no other tracker gives one until the commit."""
    cursor.execute("SELECT floor FROM strew.state" + (" FOR UPDATE" if lock else ""))
    return int(cursor.fetchone()[0])


def _insert_manifest(cursor: Cursor, facts: ArtifactFacts, raw: bytes) -> None:
    cursor.execute(
        "INSERT INTO strew.manifests VALUES (%s, %s, %s, %s, %s, %s, %s) ON CONFLICT DO NOTHING",
        (
            facts.artifact,
            facts.name,
            facts.is_tree,
            facts.size_bytes,
            facts.chunk_count,
            facts.added_s,
            raw,
        ),
    )


def _decoded(rows: list[tuple[int, bytes]]) -> list[Positioned]:
    """The stored names; one that this version does not take is left out."""
    names = []
    for position, message in rows:
        try:
            names.append((position, msgspec.json.decode(message, type=Publication)))
        except msgspec.ValidationError as error:
            _log.warning("ignoring an invalid stored name", reason=str(error))
    return names
