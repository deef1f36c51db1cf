"""What trackers on one database share besides names and nodes: keys, tokens, the record of
transfers, and the audit log.

Each has it in its own data folder too, as a tracker without a database does. So it can be read
while the database is away, and the folder can go on alone.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import msgspec

from strew.errors import (
    ConfigurationError,
    DatabaseAwayError,
    DeniedError,
    DiskError,
    NotFoundError,
    StrewError,
)
from strew.logs import Logger
from strew.security.access.tokens import Record, Tokens
from strew.security.audit import AuditLog
from strew.security.certificates.authority import Authority
from strew.security.certificates.files import is_there
from strew.security.certificates.holders import (
    HOLDERS_FILE,
    CertificateHolders,
    Holder,
    holder_decoder,
)
from strew.security.fleet_key import FleetKey
from strew.security.vault import TOKENS_FILE, Vault, parse_saved
from strew.settings.config import AUTHORITY_FILE
from strew.store.system.posix import write_whole
from strew.store.system.private import make_private_folder
from strew.telemetry.recording import MACHINES_MAX, Recording, decode_recording, encode_recording
from strew.tracker.postgres.database import RUNNING, Cursor, Database, notify
from strew.tracker.recordings.recording_files import (
    ALL_BYTES_MAX,
    FILES_MAX,
    RecordingFiles,
    Summary,
)

TOKENS: Final = "tokens"
RECORDINGS: Final = "recordings"
"""The notification to other trackers when these have changed."""

FLEET: Final = "fleet"
"""The row with the fingerprint of the fleet key."""

EVICTED: Final = "evicted/"
"""The start of the row of an evicted tracker. One that was off learns of its eviction only here."""

AUDIT_LINES_MAX: Final = 1_000_000
"""Lines of the audit log in the database, some 200 MB; the oldest are deleted."""

AUDIT_WAITING_MAX: Final = 10_000
"""Lines that wait for the database; those beyond are in `audit.log` of the tracker alone."""

_log = Logger(__name__)


def stored_file(cursor: Cursor, name: str) -> bytes | None:
    """A small file that trackers share."""
    cursor.execute("SELECT content FROM strew.files WHERE name = %s", (name,))
    row = cursor.fetchone()
    return bytes(row[0]) if row is not None else None


def store_file(cursor: Cursor, name: str, content: bytes) -> None:
    """Create or replace a small file that trackers share."""
    cursor.execute(
        "INSERT INTO strew.files VALUES (%s, %s)"
        " ON CONFLICT (name) DO UPDATE SET content = excluded.content",
        (name, content),
    )


@contextmanager
def changing_files(database: Database) -> Iterator[Cursor]:
    """A transaction in which no other tracker changes the shared files."""
    with database.transaction() as cursor:
        cursor.execute("LOCK TABLE strew.files IN SHARE ROW EXCLUSIVE MODE")
        yield cursor


def share_keys(
    database: Database,
    folder: Path,
    node: str,
    makers: Mapping[str, Callable[[], object]],
    key: FleetKey | None,
) -> None:
    """Make the key files in the `folder` of the tracker `node` those of all trackers. `makers` make
    each file by its name if it is missing. `key` is the operator's. Raises ConfigurationError if
    the database belongs to another fleet, or a file differs; DeniedError if the tracker was
    evicted; DatabaseAwayError at the first start."""
    try:
        with changing_files(database) as cursor:
            if stored_file(cursor, EVICTED + node) is not None:
                raise DeniedError(
                    "this tracker was evicted from its fleet",
                    hint="to let it in again, start it with a new data folder",
                )
            if key is not None:
                _require_key(cursor, key)
            for name, make in makers.items():
                _adopt(folder / name, stored_file(cursor, name))
                make()
                store_file(cursor, name, (folder / name).read_bytes())
    except DatabaseAwayError as error:
        if all((folder / name).exists() for name in makers):
            return
        hint = error.hint.replace(RUNNING, "the first start needs it, start again once it answers")
        raise DatabaseAwayError(error.message, hint=hint) from None


def _require_key(cursor: Cursor, key: FleetKey) -> None:
    """Keep a tracker with another fleet key from replacing that of the database."""
    mark = key.fingerprint().encode()
    if stored_file(cursor, FLEET) not in (None, mark):
        raise ConfigurationError(
            "the database belongs to a fleet with another key",
            hint="give the --fleet-key of that fleet, or another database",
        )
    store_file(cursor, FLEET, mark)


def agree_on_authority(database: Database, folder: Path, own: Authority) -> Authority:
    """Return the newer of an authority and that of the database, which has it afterwards. Of two
    successors of one authority, the one in the database counts. Raises DatabaseAwayError."""
    path = folder / AUTHORITY_FILE
    with database.transaction() as cursor:
        if stored_file(cursor, AUTHORITY_FILE) == own.file_content:
            return own
    with changing_files(database) as cursor:
        if (content := stored_file(cursor, AUTHORITY_FILE)) is not None:
            shared = Authority.parse(content, content, path, path)
            if shared.succeeds(own.certificate) or not own.succeeds(shared.certificate):
                return shared
        store_file(cursor, AUTHORITY_FILE, own.file_content)
    return own


def _adopt(path: Path, content: bytes | None) -> None:
    if content is None:
        return
    if not is_there(path):
        write_private(path, content)
    elif (own := path.read_bytes()).strip() != content.strip():
        if path.name == AUTHORITY_FILE:
            here, shared = (Authority.parse(raw, raw, path, path) for raw in (own, content))
            if shared.succeeds(here.certificate):  # it was replaced while this tracker was off
                write_private(path, content)
            if shared.succeeds(here.certificate) or here.succeeds(shared.certificate):
                return
        raise ConfigurationError(
            f"{path} differs from that of the trackers on this database",
            hint="move it away to use theirs, or choose another database",
        )


def write_private(path: Path, content: bytes) -> None:
    """Write a file of a data folder. Raises DiskError."""
    try:
        make_private_folder(path.parent)
        write_whole(path, content)
    except OSError as error:
        raise DiskError(f"cannot write {str(path)!r}: {error.strerror}") from None


class SharedVault(Vault):
    """The tokens of all trackers. Raises DatabaseAwayError if one is to be changed without an
    answer. The file in the data folder is a copy, so a full disk holds back no change."""

    def __init__(self, folder: Path, database: Database) -> None:
        super().__init__(folder)
        self._database = database
        self._ended: list[str] = []
        self._stored: tuple[Record, ...] | None = None
        """The tokens that the database had when it last answered."""
        try:
            self.refresh()
        except DatabaseAwayError as error:
            _log.warning("starting with the tokens of the last run", reason=error.message)

    def refresh(self) -> None:
        """Take over what other trackers changed, and write again what the database has lost."""
        with self._database.transaction() as cursor, super()._changing():  # which saves it here
            is_behind = self._take(cursor)
        if is_behind:
            with self._changing():
                pass

    def take_ended(self) -> list[str]:
        """Tokens that another tracker revoked since the last call."""
        ended, self._ended = self._ended, []
        return ended

    def stamp(self) -> object:
        return super().stamp(), self._stored

    def keep(self) -> None:
        try:
            if tuple(self.records()) != self._stored:
                with self._changing():
                    pass
        finally:
            super().keep()

    def _save_change(self) -> None:
        with suppress(DiskError):  # `keep` tries again, and reports it
            self._save()

    def _take(self, cursor: Cursor) -> bool:
        """Take over the tokens of the database. Returns whether it has lost something: it was a
        replica that was behind."""
        content = stored_file(cursor, TOKENS_FILE)
        if not content:
            self._stored = None
            return False
        in_database = parse_saved(content, "the database's list of tokens").tokens
        self._stored = in_database
        known = {record.id: record for record in self._tokens.records()}
        records = tuple(token.merged(known.get(token.id)) for token in in_database)
        self._ended += [
            token.id for token in records if token.revoked_s and not _was_revoked(known, token)
        ]
        self._tokens = Tokens(records)
        return records != in_database

    @contextmanager
    def _changing(self) -> Iterator[None]:
        with changing_files(self._database) as cursor:
            with super()._changing():
                self._take(cursor)
                yield
            saved = self._saved()
            store_file(cursor, TOKENS_FILE, msgspec.json.encode(saved))
            notify(cursor, TOKENS)
        self._stored = saved.tokens


def _was_revoked(known: dict[str, Record], record: Record) -> bool:
    before = known.get(record.id)
    return before is None or before.revoked_s > 0


class SharedHolders(CertificateHolders):
    """The enrolled machines of all trackers, one row for each. Raises DatabaseAwayError."""

    def __init__(self, folder: Path, database: Database) -> None:
        super().__init__(folder)
        self._database = database

    def get(self, node: str) -> Holder | None:
        with self._database.transaction() as cursor:
            content = stored_file(cursor, f"{HOLDERS_FILE}/{node}")
        return holder_decoder.decode(content) if content is not None else super().get(node)

    def all(self) -> list[Holder]:
        with self._database.transaction() as cursor:
            pattern = f"{HOLDERS_FILE}/%"
            cursor.execute("SELECT content FROM strew.files WHERE name LIKE %s", (pattern,))
            shared = [holder_decoder.decode(bytes(row[0])) for row in cursor.fetchall()]
        holders = {holder.node: holder for holder in (*super().all(), *shared)}
        return sorted(holders.values(), key=lambda holder: holder.at_ms)

    def shut_out(self, tracker: str) -> None:
        with changing_files(self._database) as cursor:
            store_file(cursor, EVICTED + tracker, b"")

    def drop(self, nodes: Iterable[str]) -> None:
        if nodes := list(nodes):
            with changing_files(self._database) as cursor:
                names = [f"{HOLDERS_FILE}/{node}" for node in nodes]
                cursor.execute("DELETE FROM strew.files WHERE name = ANY(%s)", (names,))
            super().drop(nodes)

    def claim(self, holder: Holder, *, replaces: bool = False) -> bool:
        """Record an enrolled machine. False if another key has its id, unless it `replaces` that
        one. A tracker that starts replaces its own row, and does without the database."""
        name = f"{HOLDERS_FILE}/{holder.node}"
        try:
            with changing_files(self._database) as cursor:
                content = stored_file(cursor, name)
                if content is not None:
                    if holder_decoder.decode(content).key != holder.key and not replaces:
                        return False
                    replaces = True
                if not super().claim(holder, replaces=replaces):
                    return False
                store_file(cursor, name, msgspec.json.encode(holder))
                return True
        except DatabaseAwayError:
            if not replaces:
                raise
            return super().claim(holder, replaces=True)


class SharedAudit(AuditLog):
    """The audit log, whose lines are copied to the database by `flush`."""

    def __init__(self, folder: Path, database: Database, tracker: str) -> None:
        super().__init__(folder)
        self._database = database
        self._tracker = tracker
        self._waiting: deque[bytes] = deque(maxlen=AUDIT_WAITING_MAX)

    def _append(self, line: bytes) -> None:
        super()._append(line)
        self._waiting.append(line)

    @property
    def is_waiting(self) -> bool:
        """Whether there is anything to write."""
        return bool(self._waiting)

    def flush(self) -> None:
        """Write what waits. Blocks; DatabaseAwayError."""
        lines = []
        while self._waiting:  # more may come meanwhile, and take the place of the oldest
            lines.append(self._waiting.popleft())
        if not lines:
            return
        try:
            with self._database.transaction() as cursor:
                write_audit(cursor, self._tracker, lines)
        except DatabaseAwayError:
            while lines and len(self._waiting) < AUDIT_WAITING_MAX:  # the oldest go
                self._waiting.appendleft(lines.pop())
            raise


def write_audit(cursor: Cursor, tracker: str, lines: Sequence[bytes]) -> None:
    """Add lines to the audit log in the database, and drop the oldest ones."""
    cursor.execute(
        "INSERT INTO strew.audit (tracker, line) SELECT %s, line FROM unnest(%s::text[]) AS line",
        (tracker, [line.decode("utf-8", "replace").strip() for line in lines]),
    )
    cursor.execute(
        "DELETE FROM strew.audit WHERE id <= (SELECT max(id) FROM strew.audit) - %s",
        (AUDIT_LINES_MAX,),
    )


class SharedRecordings(RecordingFiles):
    """Recordings of all trackers. Of one transfer each tracker records its own nodes: they are
    joined."""

    def __init__(self, folder: Path, database: Database) -> None:
        super().__init__(folder)
        self._database = database
        self._unsent: list[Summary] = []

    def keep(self, recording: Recording) -> Summary:
        summary = super().keep(recording)
        try:
            return self._share(summary, recording)
        except DatabaseAwayError:
            self._unsent.append(summary)
            return summary

    def _share(self, summary: Summary, recording: Recording) -> Summary:
        with self._database.transaction() as cursor:
            cursor.execute("LOCK TABLE strew.recordings IN SHARE ROW EXCLUSIVE MODE")
            cursor.execute(
                "SELECT content FROM strew.recordings WHERE name = %s", (summary.file_name,)
            )
            row = cursor.fetchone()
            if row is not None:
                recording = joined(decode_recording(bytes(row[0])), recording)
                summary = super().keep(recording)
            write_recording(cursor, summary, recording)
            notify(cursor, RECORDINGS)
        return summary

    def refresh(self) -> None:
        """Copy what other trackers have recorded. Blocks; DatabaseAwayError."""
        while self._unsent:
            try:
                recording = self.read(self._unsent[0])
            except NotFoundError:
                pass  # newer ones took its place meanwhile
            except DiskError as error:
                _log.warning("cannot share a recording", reason=error.message)
            else:
                self._share(self._unsent[0], recording)
            del self._unsent[0]
        known = {summary.file_name: summary.file_bytes for summary in self.summaries()}
        with self._database.transaction() as cursor:
            cursor.execute(  # those that there is room for here
                "SELECT name, size FROM (SELECT name, length(content) AS size,"
                " sum(length(content)) OVER (ORDER BY published_s DESC) AS total"
                " FROM strew.recordings) AS newest WHERE total <= %s",
                (ALL_BYTES_MAX,),
            )
            new = [name for name, size_bytes in cursor.fetchall() if known.get(name) != size_bytes]
            for name in new:
                cursor.execute("SELECT content FROM strew.recordings WHERE name = %s", (name,))
                row = cursor.fetchone()
                if row is not None:
                    try:
                        super().keep(decode_recording(bytes(row[0])))
                    except StrewError as error:
                        _log.warning("cannot keep a recording", reason=str(error))


def write_recording(cursor: Cursor, summary: Summary, recording: Recording) -> None:
    """Store a recording in the database, and drop the oldest ones."""
    cursor.execute(
        "INSERT INTO strew.recordings VALUES (%s, %s, %s)"
        " ON CONFLICT (name) DO UPDATE SET content = excluded.content",
        (summary.file_name, summary.published_unix_s, encode_recording(recording)),
    )
    cursor.execute(
        "DELETE FROM strew.recordings WHERE name IN"
        " (SELECT name FROM strew.recordings ORDER BY published_s DESC OFFSET %s)",
        (FILES_MAX,),
    )


def joined(one: Recording, other: Recording) -> Recording:
    """One transfer, of which two trackers recorded their own machines. The activity of uplinks is
    that of the larger part."""
    larger, smaller = (one, other) if len(one.machines) > len(other.machines) else (other, one)
    machines = {machine.id: machine for machine in (*smaller.machines, *larger.machines)}
    last = max(
        (recording for recording in (one, other) if recording.last is not None),
        key=lambda recording: max((m.done_s or 0.0 for m in recording.followers), default=0.0),
        default=larger,
    ).last
    return msgspec.structs.replace(
        larger,
        machines=tuple(machines.values())[:MACHINES_MAX],
        last=last,
        partial=one.partial or other.partial,
    )
