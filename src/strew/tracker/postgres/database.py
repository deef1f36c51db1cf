"""The PostgreSQL database that several trackers share: connections, tables, errors.

Its tables are in the schema `strew`, which the first tracker makes and a newer one converts. The
driver is an extra; this module is imported only if a database is configured.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final

from strew import clocks
from strew.errors import ConfigurationError, DatabaseAwayError
from strew.logs import Logger

try:
    import psycopg
    from psycopg.conninfo import conninfo_to_dict
except ImportError as error:
    raise ConfigurationError(
        f"the driver for PostgreSQL is missing: {error}", hint="pip install 'strew[postgres]'"
    ) from None

Cursor = Any
"""A psycopg.Cursor."""

Work = Generator[Any, Any, Any]
"""What psycopg does on a connection: gives what it waits for, and takes whether that is ready."""

FORMAT: Final = 4
"""The format of the tables and their rows: the last step in strew.migrations.postgres."""

CHANNEL: Final = "strew"
"""The channel of LISTEN and NOTIFY."""

LOCK: Final = 0x73747277
"""Advisory lock that a tracker takes while it makes or changes the tables."""

CONNECT_WITHIN_S: Final = 5
SILENT_S: Final = 5.0
"""A server that sends nothing for this long is away, whether it is frozen or waits for a lock.
Lower: a slow statement fails; higher: callers, who wait for 10 s, do not get the reason."""

UNACKNOWLEDGED_S: Final = 10
"""The time after which the kernel notices a silent server on the connection that only listens."""

QUIET_S: Final = 2.0
"""While one thread waits for the server, others wait for that thread only this long. Lower: a slow
statement looks like an outage; higher: more threads are missing when the server freezes."""

IDLE_TRANSACTION_S: Final = 20
"""The server ends a transaction whose tracker says nothing for this long, as it may have a lock:
that machine has frozen, or lost its power."""

AWAY_S: Final = 1.0
"""For this long after a failed attempt no other is made, so that many callers do not wait in
turn."""

_DEFAULTS: Final = {
    "connect_timeout": CONNECT_WITHIN_S,
    "tcp_user_timeout": UNACKNOWLEDGED_S * 1000,
    "keepalives_idle": UNACKNOWLEDGED_S,
    "keepalives_interval": UNACKNOWLEDGED_S // 2,
    "keepalives_count": 2,
    "application_name": "strew",
}

_TABLES: Final = f"""
    CREATE TABLE strew.state (
        one boolean PRIMARY KEY DEFAULT true CHECK (one),
        version integer NOT NULL,
        floor bigint NOT NULL DEFAULT 0
    );
    CREATE TABLE strew.manifests (
        artifact text PRIMARY KEY,
        name text NOT NULL,
        is_tree boolean NOT NULL,
        size_bytes bigint NOT NULL,
        chunk_count bigint NOT NULL,
        added_s double precision NOT NULL,
        raw bytea NOT NULL
    );
    ALTER TABLE strew.manifests ALTER raw SET STORAGE EXTERNAL;
    CREATE TABLE strew.names (
        reference text PRIMARY KEY,
        version bigint NOT NULL UNIQUE,
        artifact text NOT NULL,
        message bytea NOT NULL
    );
    CREATE INDEX ON strew.names (artifact);
    CREATE TABLE strew.files (
        name text PRIMARY KEY,
        content bytea NOT NULL
    );
    CREATE TABLE strew.recordings (
        name text PRIMARY KEY,
        published_s double precision NOT NULL,
        content bytea NOT NULL
    );
    CREATE TABLE strew.audit (
        id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
        tracker text NOT NULL,
        line text NOT NULL
    );
    CREATE TABLE strew.trackers (
        id text PRIMARY KEY,
        host text NOT NULL,
        port integer NOT NULL,
        heard timestamptz NOT NULL DEFAULT now()
    );
    CREATE UNLOGGED TABLE strew.nodes (
        peer text PRIMARY KEY,
        tracker text NOT NULL,
        change bigint NOT NULL,
        record bytea
    );
    CREATE INDEX ON strew.nodes (tracker, change);
    INSERT INTO strew.state (version) VALUES ({FORMAT});
"""
"""What leads from each version of the tables to the next."""

_log = Logger(__name__)


class ConnectionLock:
    """The lock of one connection. One thread waits for a server that does not answer, the others
    get DatabaseAwayError: threads are few, and other requests need them."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self.silent_since_s: float | None = None
        """Since when the server has been silent, while a thread waits for it."""
        self.failed: tuple[float, DatabaseAwayError] | None = None
        """The last attempt, if the server did not answer, and when that was."""

    def __enter__(self) -> None:
        while not self._lock.acquire(timeout=0.0 if self.failed else QUIET_S):
            failed, silent_since_s = (
                self.failed,
                self.silent_since_s,
            )  # the other thread changes them meanwhile
            if failed is not None:
                raise failed[1].with_traceback(None)  # else it grows
            if silent_since_s is not None and clocks.monotonic_s() - silent_since_s > QUIET_S:
                raise _away("it has been silent for some time")

    def __exit__(self, *_exception: object) -> None:
        self._lock.release()

    @contextmanager
    def last(self) -> Iterator[None]:
        """Take the lock however long that takes, in order to close the connection."""
        with self._lock:
            yield

    def limited(self, work: Work) -> Work:
        """Run the work of a connection. Raises SilentError if the server is silent for too long."""
        self.silent_since_s = clocks.monotonic_s()
        try:
            wanted = next(work)
            while True:
                ready = yield wanted
                if ready:
                    self.silent_since_s = clocks.monotonic_s()
                elif clocks.monotonic_s() - self.silent_since_s > SILENT_S:
                    raise SilentError(f"no answer for {SILENT_S:.0f} s")
                wanted = work.send(ready)
        except StopIteration as ended:
            return ended.value
        finally:
            self.silent_since_s = None


class SilentError(psycopg.OperationalError):
    """The server is frozen, or waits for a lock."""


class _Connection(psycopg.Connection[Any]):
    """A connection that is closed if the server is silent."""

    connection_lock: ConnectionLock

    def wait(self, gen: Work, *args: Any, **named: Any) -> Any:
        try:
            return super().wait(self.connection_lock.limited(gen), *args, **named)
        except SilentError:
            self.close()
            raise


class Database:
    """One connection, used by any thread in turn. It raises ConfigurationError for an invalid
    URL or tables of a newer strew, and DatabaseAwayError if the server does not answer. No message
    has the password."""

    def __init__(self, url: str) -> None:
        try:
            parameters: dict[str, Any] = dict(conninfo_to_dict(url))
        except psycopg.Error:  # its text may repeat the password
            raise ConfigurationError(
                "the URL of the database is not valid",
                hint="postgresql://USER@HOST:PORT/DATABASE; write special characters as %XX",
            ) from None
        several = {"target_session_attrs": "read-write"} if _has_several_hosts(parameters) else {}
        self.arguments: dict[str, Any] = {
            **_DEFAULTS,
            **several,
            **parameters,
            "client_encoding": "UTF8",  # else text comes as bytes from a database in SQL_ASCII
            "prepare_threshold": None,  # PgBouncer gives each transaction another connection
        }
        self._password = str(parameters.get("password") or "")
        self.connection_lock = ConnectionLock()
        self.moves = 0
        """How often the server turned out to take no changes any more."""
        self._connection: Any = None
        self._prepared = False

    @contextmanager
    def transaction(self) -> Iterator[Cursor]:
        """A cursor in a transaction, which is committed unless the block raises. After a
        DatabaseAwayError it is unknown whether it was."""
        with self.connection_lock:
            try:
                if not self._prepared:
                    with ExitStack() as stack:
                        _prepare(self._begun(stack))
                    self._prepared = True
                with ExitStack() as stack:
                    yield self._begun(stack)
            except psycopg.Error as error:
                if isinstance(error, psycopg.errors.UndefinedTable):
                    self._prepared = False  # another database took its place: make them again
                if isinstance(error, psycopg.errors.ReadOnlySqlTransaction):
                    self._connection.close()  # of several hosts another one may take changes now
                    self.moves += 1
                failure = self.failure(error)
                if isinstance(error, SilentError):
                    self.connection_lock.failed = (clocks.monotonic_s(), failure)
                raise failure from None

    def check_format(self) -> None:
        """Look at the format again, because a newer tracker may have converted the tables, or an
        older backup may have been restored. Newer tables make all later transactions fail too."""
        with self.transaction() as cursor:
            self._prepared = False
            self._prepared = _format_in(cursor) == FORMAT

    def close(self) -> None:
        """Close the connection; the next transaction opens another."""
        with self.connection_lock.last():
            if self._connection is not None:
                self._connection.close()
                self._connection = None

    def failure(self, error: psycopg.Error) -> DatabaseAwayError:
        """The error to report for one of the driver."""
        text = (str(error).strip() or type(error).__name__).splitlines()[0]
        if self._password:
            text = text.replace(self._password, "***")
        return _away(text, answers=(error.sqlstate or "57")[:2] not in ("08", "57"))

    def _begun(self, stack: ExitStack) -> Cursor:
        """A cursor in a new transaction, which ends with `stack`. If the server has been restarted
        since the last one, there is a new connection."""
        connection = self._connected()
        try:
            return stack.enter_context(_transaction(connection))
        except psycopg.OperationalError as error:
            if isinstance(error, SilentError) or not connection.closed:
                raise
            return stack.enter_context(_transaction(self._connected()))

    def _connected(self) -> Any:
        failed = self.connection_lock.failed
        if failed is not None and clocks.monotonic_s() - failed[0] < AWAY_S:
            raise failed[1].with_traceback(None)
        if self._connection is None or self._connection.closed:
            self.connection_lock.silent_since_s = clocks.monotonic_s()
            try:
                self._connection = _Connection.connect(**self.arguments, autocommit=True)
            except psycopg.Error as error:
                self.connection_lock.failed = (clocks.monotonic_s(), self.failure(error))
                raise
            finally:
                self.connection_lock.silent_since_s = None
            self._connection.connection_lock = self.connection_lock
        self.connection_lock.failed = None
        return self._connection


def _has_several_hosts(given: dict[str, Any]) -> bool:
    """Whether libpq has a choice: by itself it takes the first that answers, be it a replica."""
    if "PGTARGETSESSIONATTRS" in os.environ:
        return False
    hosts = given.get("hostaddr") or given.get("host") or os.environ.get("PGHOST", "")
    return "," in str(hosts)


@contextmanager
def _transaction(connection: Any) -> Iterator[Cursor]:
    with connection.transaction(), connection.cursor() as cursor:
        limit = f"SET LOCAL idle_in_transaction_session_timeout = '{IDLE_TRANSACTION_S}s'"
        cursor.execute(limit)
        yield cursor


RUNNING: Final = "running transfers go on"

_REMEDIES: Final = {
    "read-only": "it is a replica or full: give the URL of the server that takes changes",
    "too many clients": "each tracker needs 2 connections: raise max_connections",
    "connection slots": "each tracker needs 2 connections: raise max_connections",
    "authentication failed": "check user and password in --state",
    "No space left": "free some space there",
}
"""The hints for failures, by a part of the server's message."""


def _away(reason: str, *, answers: bool = False) -> DatabaseAwayError:
    remedy = next((advice for word, advice in _REMEDIES.items() if word in reason), "")
    return DatabaseAwayError(
        f"the database of the trackers {'refuses' if answers else 'does not answer'}: {reason}",
        hint=f"{RUNNING}; {remedy or 'check the server and --state'}",
    )


def _prepare(cursor: Cursor) -> None:
    """Make the tables, or bring them up to date. Trackers that start together do it in turn.
    Raises ConfigurationError if they are of a newer strew, or may not be made."""
    cursor.execute("SELECT pg_advisory_xact_lock(%s)", (LOCK,))
    cursor.execute("SELECT to_regnamespace('strew') IS NULL")
    try:
        if cursor.fetchone()[0]:
            cursor.execute("CREATE SCHEMA strew")
        cursor.execute("SELECT to_regclass('strew.state') IS NOT NULL")
        if not cursor.fetchone()[0]:
            cursor.execute(_TABLES)
            _log.info("database prepared", version=FORMAT)
        elif (found := _format_in(cursor)) < FORMAT:
            from strew.migrations.postgres import migrate

            migrate(cursor, found)
    except psycopg.errors.InsufficientPrivilege as error:
        user = cursor.connection.info.user
        raise ConfigurationError(
            f"the database does not let user {user!r} make or change the tables of strew: {error}",
            hint=f'its owner can allow that: CREATE SCHEMA strew AUTHORIZATION "{user}"',
        ) from None


def _format_in(cursor: Cursor) -> int:
    """The format of the tables. Raises ConfigurationError if they are of a newer strew."""
    cursor.execute("SELECT version FROM strew.state")
    found: int = cursor.fetchone()[0]
    if found > FORMAT:
        raise ConfigurationError(
            f"the database is from a newer strew: it has format {found}, "
            f"and this one reads {FORMAT}",
            hint="upgrade this tracker",
        )
    return found


def notify(cursor: Cursor, what: str) -> None:
    """Wake the other trackers when the transaction is committed."""
    cursor.execute("SELECT pg_notify(%s, %s)", (CHANNEL, what))
