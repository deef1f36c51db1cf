"""Keeps a tracker in step with the others on its database.

LISTEN and NOTIFY carry only the word that something has changed; what it is, each tracker reads
from the tables. Whatever was missed while the database was away is read when it is back. Where
notifications do not arrive, as behind PgBouncer in transaction mode, trackers look every second.

Trackers share their nodes through a table, at most every half second, because gossip needs UDP and
lacks the bytes that were moved. Artifacts are not divided among them, so that a node talks to one.
"""

from __future__ import annotations

import asyncio
import math
import secrets
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, Protocol

import psycopg

from strew import clocks
from strew.content.reference import Address
from strew.discovery.announce.records import NodeRecord
from strew.errors import DatabaseAwayError, StrewError
from strew.logs import Logger
from strew.protocol.messages import PeerId
from strew.protocol.publication import Publication
from strew.security.audit import AuditLog
from strew.security.vault import Vault
from strew.tasks import Work, in_detached_thread, running
from strew.tracker.postgres.database import CHANNEL, Database, notify
from strew.tracker.postgres.node_table import NODES, NodeTable
from strew.tracker.postgres.shared_files import (
    RECORDINGS,
    TOKENS,
    SharedAudit,
    SharedRecordings,
    SharedVault,
    stored_file,
)
from strew.tracker.postgres.state import NAMES, PostgresState, copy_path
from strew.tracker.sharing.shared_nodes import NodeRow
from strew.tracker.state.clock import SteadyClock, follow

GROUP: Final = "group"
"""The row with the id of the database."""

WRITE_EVERY_S: Final = 0.5
"""How often changes of nodes are written. Lower: more transactions; higher: others hear later."""

BEAT_EVERY_S: Final = 5.0
FIRST_BEAT_S: Final = 0.2
LOST_S: Final = 20.0
"""A tracker that did not say for this long that it lives is dead."""

RETRY_S: Final = 1.0

LOGGED_EVERY_S: Final = 60.0
"""Shortest interval at which outages of the database are logged."""

DEAF_S: Final = 12.0
"""A tracker that did not hear its own word for this long gets no notifications: two beats."""

ALIVE: Final = "alive"
"""What a tracker says at each beat, with its id behind it."""

APART_MAX_S: Final = 5.0
"""Difference between the clocks of this machine and the database that is logged."""

SLICE: Final = 200
"""Nodes that are taken over before the event loop may do something else."""

_log = Logger(__name__)


def _date_of(database: Database) -> float:
    """The database's time in unix seconds. Trackers compare the times at which they heard of a
    node, and date names: so all have the time of the database. Raises DatabaseAwayError."""
    with database.transaction() as cursor:
        sent_s = clocks.monotonic_s()
        cursor.execute("SELECT extract(epoch FROM clock_timestamp())::float8")
        return float(cursor.fetchone()[0]) + (clocks.monotonic_s() - sent_s) / 2


class SyncedTracker(Protocol):
    """The tracker that hears of the others: strew.tracker.service."""

    def joined(self, group: str) -> None:
        """Tell the tracker its group. All trackers of a group have the same names."""

    async def published_elsewhere(self, publication: Publication) -> None: ...

    def announced_elsewhere(self, record: NodeRecord) -> None: ...

    def left_elsewhere(self, peer: PeerId) -> None: ...

    def revoked_elsewhere(self, token_id: str) -> None: ...

    def tokens_changed(self) -> None: ...


class DatabaseSync:
    """What a tracker has in common with others. `me` is its id, `host` the address at which others
    reach this machine; `vault` and `audit` are those of its guard. The constructor blocks.
    DatabaseAwayError at the first start without the database."""

    def __init__(
        self,
        database: Database,
        folder: Path,
        me: str,
        host: str,
        clock: Callable[[], float],
        vault: Vault | None = None,
        audit: AuditLog | None = None,
    ) -> None:
        self.state = PostgresState(database, copy_path(folder, database))
        if isinstance(clock, SteadyClock):
            with suppress(DatabaseAwayError):  # this machine's date has to do
                date_s = _date_of(database)
                apart_s = clock() - date_s
                clock.set(date_s)
                if abs(apart_s) > APART_MAX_S:
                    _log.warning(
                        "the clocks of this machine and the database differ, using that of the"
                        " database for names and nodes; set both, for example with NTP",
                        seconds=round(apart_s),
                    )
        self.files = SharedRecordings(folder, database)
        self.nodes = NodeTable(database, me, host, clock)
        self._database = database
        self._clock = clock
        self._vault = vault if isinstance(vault, SharedVault) else None
        self._audit = audit if isinstance(audit, SharedAudit) else None
        self._readers: dict[str, Callable[[], None]] = {
            NAMES: self.state.refresh,
            RECORDINGS: self.files.refresh,
        }
        """Called in a thread when another tracker says that what they read has changed."""
        if self._vault is not None:
            self._readers[TOKENS] = self._vault.refresh
        self._words: dict[str, None] = {}
        self._due = asyncio.Event()
        self.known_others: list[Address] = []
        """Where the other trackers were when the database last answered."""
        self._living: frozenset[str] = frozenset()
        self._is_outdated = False
        """Whether trackers have died or come back since the leases of their nodes were renewed."""
        self._failing = False
        self._failed_s = 0.0
        """When the present outage began."""
        self._logged_s = -math.inf
        """When an outage was last logged."""
        self._is_logged = False
        """Whether the present outage was logged."""
        self._spoke_s: float | None = None
        """When this tracker sent a notification that has not come back yet."""
        self._is_deaf = False
        self._deaf_by = ""

    @property
    def is_up(self) -> bool:
        """Whether the database answers."""
        return not self._failing

    @property
    def away_s(self) -> float | None:
        """For how long the database has not answered; None if it does."""
        return clocks.monotonic_s() - self._failed_s if self._failing else None

    def others(self) -> list[Address]:
        """Where the other trackers listen. Blocks; DatabaseAwayError."""
        with self._database.transaction() as cursor:
            cursor.execute(
                "SELECT id, host, port FROM strew.trackers"
                " WHERE heard >= now() - make_interval(secs => %s)",
                (LOST_S,),
            )
            found = {id_: Address(host, port) for id_, host, port in cursor.fetchall()}
        self._live_now(frozenset(found))
        self.known_others = [address for id_, address in found.items() if id_ != self.nodes.me]
        return self.known_others

    def live(self, address: Address) -> bool:
        """Say that this tracker lives, at this address. Returns whether the others thought that it
        was dead. Blocks; DatabaseAwayError, or ConfigurationError once the database is newer."""
        self._database.check_format()
        with self._database.transaction() as cursor:
            cursor.execute("SET LOCAL synchronous_commit = off")
            cursor.execute(
                "DELETE FROM strew.trackers WHERE heard < now() - make_interval(secs => %s)",
                (LOST_S,),
            )
            cursor.execute(
                "INSERT INTO strew.trackers VALUES (%s, %s, %s) ON CONFLICT (id) DO UPDATE"
                " SET host = excluded.host, port = excluded.port, heard = now()"
                " RETURNING xmax = 0",
                (self.nodes.me, self.nodes.outside(address.host), address.port),
            )
            is_new = bool(cursor.fetchone()[0])
            notify(cursor, f"{ALIVE} {self.nodes.me}")
            return is_new

    def leave(self) -> None:
        """Say that this tracker ends. In a thread. Raises DatabaseAwayError."""
        with self._database.transaction() as cursor:
            cursor.execute("DELETE FROM strew.trackers WHERE id = %s", (self.nodes.me,))

    async def run(self, tracker: SyncedTracker, address: Callable[[], Address | None]) -> None:
        """Keep the tracker in step with the database, until cancelled. `address` is where the
        tracker listens, once that is known."""
        works: dict[str, Work] = {
            "database notifications": self._listen,
            "reading from the database": partial(self._keep_reading, tracker),
            "looking at the database": self._keep_looking,
            "writing to the database": self._keep_writing,
            "living trackers": partial(self._keep_living, tracker, address),
            "date": self._keep_date,
        }
        async with running(works):
            await asyncio.Event().wait()

    async def pass_on(self, tracker: SyncedTracker) -> None:
        """Tell the tracker what was read."""
        for publication in self.state.take_news():
            await tracker.published_elsewhere(publication)
        if self._vault is not None:
            for token_id in self._vault.take_ended():
                tracker.revoked_elsewhere(token_id)
            tracker.tokens_changed()

    # --- listening -------------------------------------------------------------------------------

    async def _listen(self) -> None:
        async for word in self._on_notification():
            if word == f"{ALIVE} {self.nodes.me}":
                self._spoke_s, self._is_deaf = None, False
            else:
                self._ask_for(word)

    def _ask_for(self, *words: str) -> None:
        self._words.update(dict.fromkeys(words))
        self._due.set()

    async def _on_notification(self) -> AsyncIterator[str]:
        """What other trackers say; an empty word after a gap, as anything may have changed."""
        while True:
            try:
                connection = await psycopg.AsyncConnection.connect(
                    **self._database.arguments, autocommit=True
                )
                moves = self._database.moves
                async with connection:
                    await connection.execute(f"LISTEN {CHANNEL}".encode())
                    self._deaf_by = "perhaps PgBouncer is in transaction mode"
                    yield ""
                    while moves == self._database.moves:  # else others speak at another server
                        async for notification in connection.notifies(timeout=BEAT_EVERY_S):
                            yield str(notification.payload)
            except psycopg.Error as error:
                self._deaf_by = self._database.failure(error).message
                self._ask_for(NAMES)  # finds out whether the database is away
            await asyncio.sleep(RETRY_S)

    async def _keep_reading(self, tracker: SyncedTracker) -> None:
        while True:
            await self._due.wait()
            self._due.clear()
            words, self._words = self._words, {}
            try:
                if "" in words:
                    await self._read_all(tracker)
                for word in words:
                    await self._read(word, tracker)
            except StrewError as error:
                self._words[""] = None  # when it is back
                self._away(error)
            except Exception:
                _log.exception("cannot take over the changes of another tracker")

    async def _read_all(self, tracker: SyncedTracker) -> None:
        await in_detached_thread(self.state.refresh, whole=True)
        for reader in self._readers.values():
            await in_detached_thread(reader)
        await self.pass_on(tracker)
        await in_detached_thread(self.others)
        tracker.joined(await in_detached_thread(self._group))
        await self._take(await in_detached_thread(self.nodes.read), tracker)
        await self._write_again()

    def _group(self) -> str:
        """The id of the database. Raises DatabaseAwayError."""
        with self._database.transaction() as cursor:
            cursor.execute(
                "INSERT INTO strew.files VALUES (%s, %s) ON CONFLICT DO NOTHING",
                (GROUP, secrets.token_hex(8).encode()),
            )
            return (stored_file(cursor, GROUP) or b"").decode()

    async def _read(self, word: str, tracker: SyncedTracker) -> None:
        what, _, who = word.partition(" ")
        if what == NODES and who != self.nodes.me:
            self._live_now(self._living | {who})
            await self._take(await in_detached_thread(self.nodes.read, who), tracker)
        elif what in self._readers:
            await in_detached_thread(self._readers[what])
            await self.pass_on(tracker)

    async def _keep_looking(self) -> None:
        """Poll the database while notifications do not arrive."""
        while True:
            await asyncio.sleep(RETRY_S)
            if (
                self._failing
                or self._spoke_s is None
                or clocks.monotonic_s() - self._spoke_s < DEAF_S
            ):
                continue
            if not self._is_deaf:
                _log.warning(
                    "no notifications from the database, looking for changes every second",
                    reason=self._deaf_by,
                )
            self._is_deaf = True
            self._ask_for(*self._readers, *(f"{NODES} {who}" for who in self._living))

    async def _take(self, rows: Sequence[NodeRow], tracker: SyncedTracker) -> None:
        now = self._clock()
        for number, row in enumerate(rows, 1):
            known = self.state.node(row.peer)
            record = self.nodes.taken(row, known, self._living, now)
            if record is not None and record is not known:
                tracker.announced_elsewhere(record)
            elif record is None and known is not None:
                tracker.left_elsewhere(row.peer)
            if number % SLICE == 0:
                await asyncio.sleep(0)

    # --- writing ---------------------------------------------------------------------------------

    async def _keep_writing(self) -> None:
        while True:
            await asyncio.sleep(WRITE_EVERY_S)
            if self._failing:
                continue
            outbox = self.nodes.take_outbox()
            try:
                if outbox:
                    await in_detached_thread(self.nodes.store, outbox)
                    outbox = {}
                if self._audit is not None and self._audit.is_waiting:
                    await in_detached_thread(self._audit.flush)
            except StrewError as error:
                self.nodes.put_back(outbox)
                self._away(error)
            except Exception:  # a fault of ours must not end what is shared of everything else
                _log.exception("cannot write what other trackers need")

    async def _keep_living(
        self, tracker: SyncedTracker, address: Callable[[], Address | None]
    ) -> None:
        while True:
            own_address = address()
            try:
                if own_address is not None:
                    await self._beat(own_address)
                await in_detached_thread(self.others)
                await self._renew_leases(tracker)
                await in_detached_thread(self.nodes.forget)
            except StrewError as error:
                self._away(error)
            except Exception:  # as above
                _log.exception("cannot read which trackers are alive")
            await asyncio.sleep(self._rest_s(is_known=own_address is not None))

    async def _keep_date(self) -> None:
        """Follow the date of the database, which may have been wrong at the start."""
        while isinstance(self._clock, SteadyClock):
            await asyncio.sleep(BEAT_EVERY_S)
            if self._failing:
                continue
            with suppress(DatabaseAwayError):
                date_s = await in_detached_thread(_date_of, self._database)
                if follow(self._clock, date_s, self.state):
                    await self._write_again()

    def _live_now(self, trackers: frozenset[str]) -> None:
        self._is_outdated |= trackers != self._living
        self._living = trackers

    async def _renew_leases(self, tracker: SyncedTracker) -> None:
        """The leases of nodes whose tracker has died begin to end; those of one that lives again do
        not end any more."""
        if not self._is_outdated:
            return
        self._is_outdated = False
        for number, peer in enumerate(self.nodes.elsewhere(), 1):
            record = self.nodes.renewed(self.state.node(peer), self._living, self._clock())
            if record is not None:
                tracker.announced_elsewhere(record)
            if number % SLICE == 0:
                await asyncio.sleep(0)

    async def _write_again(self) -> None:
        """Write all nodes of this tracker: the database may have lost them."""
        self.nodes.forget_written()
        for number, known in enumerate(list(self.state.nodes()), 1):
            record = self.state.node(known.peer.id)  # it may have announced meanwhile
            if record is not None and not self.nodes.is_elsewhere(record.peer.id):
                self.nodes.on_announce(record)
            if number % SLICE == 0:
                await asyncio.sleep(0)

    def _rest_s(self, *, is_known: bool) -> float:
        if self._failing:
            return RETRY_S
        return BEAT_EVERY_S if is_known else FIRST_BEAT_S

    async def _beat(self, address: Address) -> None:
        """Say that this tracker lives. If the database takes that, it is not away (any more)."""
        if self._spoke_s is None:
            self._spoke_s = clocks.monotonic_s()
        if await in_detached_thread(self.live, address):
            await self._write_again()
        if self._failing:
            self._failing = False
            self._ask_for("")
            if self._is_logged:
                _log.info("the database of the trackers is back")
            self._is_logged = False

    def _away(self, error: StrewError) -> None:
        now = clocks.monotonic_s()
        if not self._failing and now - self._logged_s >= LOGGED_EVERY_S:
            self._logged_s, self._is_logged = now, True
            _log.error("pushes wait until the database answers", reason=str(error))
        if not self._failing:
            self._failed_s = now
        self._failing, self._spoke_s = True, None
