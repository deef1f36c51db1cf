"""A database as the source or target of a copy."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from strew.errors import ConfigurationError
from strew.security.key_files import PUBLISHER_FILE
from strew.security.vault import TOKENS_FILE, parse_saved
from strew.settings.config import AUTHORITY_FILE
from strew.settings.setting import parse_database
from strew.telemetry.recording import Recording, decode_recording, encode_recording
from strew.tracker.postgres.database import Database
from strew.tracker.postgres.shared_files import (
    changing_files,
    store_file,
    stored_file,
    write_audit,
    write_recording,
)
from strew.tracker.postgres.state import PostgresState
from strew.tracker.recordings.recording_files import summary_of
from strew.tracker.state.state import StateStore

COPIED = "copied"
"""Stands for the tracker in the audit log."""


class DatabaseLocation:
    """A database as a `StateLocation`. `folder` is needed only during the copy."""

    def __init__(self, url: str, folder: Path) -> None:
        self._database = Database(parse_database(url))
        self.state: StateStore = PostgresState(self._database, folder / "copy.sqlite")

    def close(self) -> None:
        """Close the connection."""
        self.state.close()
        self._database.close()

    def file(self, name: str) -> bytes | None:
        with self._database.transaction() as cursor:
            return stored_file(cursor, name)

    def put_files(self, files: dict[str, bytes]) -> None:
        """Store the small files in the database. Raises ConfigurationError if a tracker of another
        fleet has used the database."""
        with changing_files(self._database) as cursor:
            for name in files.keys() & {AUTHORITY_FILE, PUBLISHER_FILE}:
                if stored_file(cursor, name) not in (None, files[name]):
                    raise ConfigurationError(
                        "the database belongs to a fleet with another key",
                        hint="copy to a new database",
                    )
            for name, content in files.items():
                if name == TOKENS_FILE:
                    parse_saved(content, name)  # damaged tokens would stop all trackers
                store_file(cursor, name, content)

    def recordings(self) -> Iterator[Recording]:
        with self._database.transaction() as cursor:
            cursor.execute("SELECT name FROM strew.recordings ORDER BY published_s")
            names = [name for (name,) in cursor.fetchall()]
        for name in names:
            with self._database.transaction() as cursor:
                cursor.execute("SELECT content FROM strew.recordings WHERE name = %s", (name,))
                row = cursor.fetchone()
            if row is not None:
                yield decode_recording(bytes(row[0]))

    def put_recording(self, recording: Recording) -> None:
        summary = summary_of(recording, len(encode_recording(recording)))
        with self._database.transaction() as cursor:
            write_recording(cursor, summary, recording)

    def audit(self) -> Iterable[bytes]:
        with self._database.transaction() as cursor:
            cursor.execute("SELECT line FROM strew.audit ORDER BY id")
            return [line.encode() for (line,) in cursor.fetchall()]

    def put_audit(self, lines: Sequence[bytes]) -> None:
        if lines:
            with self._database.transaction() as cursor:
                cursor.execute("DELETE FROM strew.audit WHERE tracker = %s", (COPIED,))
                write_audit(cursor, COPIED, lines)
