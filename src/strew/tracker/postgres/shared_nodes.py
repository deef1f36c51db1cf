"""The nodes of all trackers on one database.

Each tracker writes what its own nodes announced to a table, when it changes, and reads what others
wrote. So it knows who follows and has what in the whole fleet, as if all announced to it. An idle
node costs the others nothing: as long as its tracker lives, its lease does not end.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

import msgspec

from strew.content.digest import ArtifactId
from strew.discovery.announce.protocol import Holding, MachineFacts, Peer
from strew.discovery.announce.rate_limit import TRACKER_SLACK, full_bucket
from strew.discovery.announce.records import NodeRecord, TrackedHolding
from strew.discovery.announce.registry import IDLE_INTERVAL_MAX_S, LEASE_INTERVALS
from strew.protocol.addresses import is_loopback
from strew.protocol.messages import PeerId
from strew.protocol.releases import Deployment
from strew.telemetry.site_map import SiteLinks
from strew.tracker.postgres.database import Database, notify

NODES: Final = "nodes"
"""The notification to other trackers when rows were written; the id of the tracker follows it."""

LEASE_S: Final = LEASE_INTERVALS * IDLE_INTERVAL_MAX_S
"""For this long the nodes of a tracker that died are still known: they announce elsewhere by
then."""

PROGRESS_PER_NODE_S: Final = 0.001
"""Interval of what is written about one download, for each node of the fleet: at most a thousand
rows a second in total, which take a tenth of a core at each tracker. Lower: more processor time;
higher: progress at other trackers is older."""

ROWS_AT_ONCE: Final = 1000

GONE_KEPT_S: Final = 600.0
"""How long the row of a node that left is kept."""


class SharedHolding(msgspec.Struct, frozen=True, array_like=True):
    """A TrackedHolding."""

    holding: Holding
    received_bytes_per_s: float
    sent_bytes_per_s: float
    done_at_s: float | None


class SharedNode(msgspec.Struct, frozen=True, array_like=True):
    """The content of a node's row."""

    peer: Peer
    follows: tuple[str, ...]
    holdings: tuple[SharedHolding, ...]
    wants: tuple[ArtifactId, ...]
    seen: int
    since_s: float
    heard_s: float
    manifest_format: int
    deployment: Deployment | None = None
    machine: MachineFacts | None = None
    site_links: SiteLinks | None = None


class NodeRow(NamedTuple):
    """A row that another tracker wrote; without `node` it has left."""

    tracker: str
    peer: PeerId
    node: SharedNode | None


class _Written(NamedTuple):
    """What others know of a node: what matters, and how far its downloads are."""

    facts: object
    amounts: object
    at_s: float


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(SharedNode)


class SharedNodes:
    """Writes this tracker's nodes to the database, and reads those of the others. `me` is the id of
    this tracker, `host` where others reach this machine, `clock` that of all trackers. All but
    `store`, `read` and `forget` is for the event loop."""

    def __init__(self, database: Database, me: str, host: str, clock: Callable[[], float]) -> None:
        self.me = me
        self._database = database
        self._host = host
        self._clock = clock
        self._written: dict[PeerId, _Written] = {}
        self._outbox: dict[PeerId, bytes | None] = {}
        self._trackers: dict[PeerId, str] = {}
        """To which tracker the nodes of others announce."""
        self._change = 0
        self._read: dict[str, int] = {}

    def is_elsewhere(self, peer: PeerId) -> bool:
        """Whether another tracker wrote last about this node."""
        return peer in self._trackers

    def outside(self, host: str) -> str:
        """The address at which other machines reach a process that is known here by this one."""
        return self._host if is_loopback(host) else host

    # --- what is written -------------------------------------------------------------------------

    def on_announce(self, record: NodeRecord) -> None:
        """A node announced to this tracker."""
        peer = record.peer.id
        self._trackers.pop(peer, None)
        holdings = record.holdings.items()
        facts = (
            record.peer,
            record.follows,
            record.wants,
            record.deployment,
            _rounded(record.machine),
            record.site_links,
            [
                (artifact, t.holding.state, t.holding.complete, t.holding.reason)
                for artifact, t in holdings
            ],
        )
        amounts = [
            (t.holding.have_chunks, t.holding.sent_bytes, t.holding.entered_bytes)
            for _, t in holdings
        ]
        written = self._written.get(peer)
        if written is not None and written.facts == facts:
            apart_s = PROGRESS_PER_NODE_S * (len(self._written) + len(self._trackers))
            if written.amounts == amounts or record.heard_s - written.at_s < apart_s:
                return
        self._written[peer] = _Written(facts, amounts, record.heard_s)
        self._outbox[peer] = self._encoded(record)

    def on_leave(self, peer: PeerId) -> None:
        """A node has left, or its lease has ended here."""
        self._trackers.pop(peer, None)
        self._written.pop(peer, None)
        self._outbox[peer] = None

    def forget_written(self) -> None:
        """Forget which nodes were written, because the database may have lost them."""
        self._written.clear()

    def take_outbox(self) -> dict[PeerId, bytes | None]:
        """What `store` is to write; `put_back` if that fails."""
        outbox, self._outbox = self._outbox, {}
        return outbox

    def put_back(self, outbox: Mapping[PeerId, bytes | None]) -> None:
        """Return rows to the outbox after a failed write. Newer rows there stay."""
        self._outbox = {**outbox, **self._outbox}

    def store(self, outbox: Mapping[PeerId, bytes | None]) -> None:
        """Write rows. Raises DatabaseAwayError."""
        self._change = max(self._change + 1, int(self._clock() * 1000))
        here = sorted((peer, row) for peer, row in outbox.items() if row is not None)
        gone = sorted(peer for peer, row in outbox.items() if row is None)
        with self._database.transaction() as cursor:
            cursor.execute("SET LOCAL synchronous_commit = off")
            for start in range(0, len(here), ROWS_AT_ONCE):
                peers, rows = zip(*here[start : start + ROWS_AT_ONCE], strict=True)
                cursor.execute(
                    "INSERT INTO strew.nodes SELECT peer, %s, %s, record"
                    " FROM unnest(%s::text[], %s::bytea[]) AS new (peer, record)"
                    " ON CONFLICT (peer) DO UPDATE SET tracker = excluded.tracker,"
                    " change = excluded.change, record = excluded.record",
                    (self.me, self._change, list(peers), list(rows)),
                )
            if gone:  # unless they announce to another tracker that lives
                cursor.execute(
                    "UPDATE strew.nodes SET tracker = %s, change = %s, record = NULL"
                    " WHERE peer = ANY(%s) AND (tracker = %s"
                    " OR NOT EXISTS (SELECT FROM strew.trackers WHERE id = nodes.tracker))",
                    (self.me, self._change, gone, self.me),
                )
            notify(cursor, f"{NODES} {self.me}")

    def forget(self) -> None:
        """Delete rows of nodes that left long ago. Raises DatabaseAwayError."""
        before = int((self._clock() - GONE_KEPT_S) * 1000)
        with self._database.transaction() as cursor:
            cursor.execute(
                "DELETE FROM strew.nodes WHERE record IS NULL AND change < %s", (before,)
            )

    def _encoded(self, record: NodeRecord) -> bytes:
        peer = msgspec.structs.replace(record.peer, host=self.outside(record.peer.host))
        holdings = tuple(
            SharedHolding(
                tracked.holding,
                tracked.received_bytes_per_s,
                tracked.sent_bytes_per_s,
                tracked.done_at_s,
            )
            for tracked in record.holdings.values()
        )
        return _encoder.encode(
            SharedNode(
                peer,
                record.follows,
                holdings,
                record.wants,
                record.seen,
                record.since_s,
                record.heard_s,
                record.manifest_format,
                record.deployment,
                record.machine,
                record.site_links,
            )
        )

    # --- what is read ----------------------------------------------------------------------------

    def read(self, tracker: str = "") -> list[NodeRow]:
        """What a tracker wrote since the last call; without one, all rows. Raises
        DatabaseAwayError."""
        where, values = "true", ()
        if tracker:
            where = "tracker = %s AND change > %s"
            values = (tracker, self._read.get(tracker, 0))  # type: ignore[assignment]
        with self._database.transaction() as cursor:
            cursor.execute(
                f"SELECT tracker, change, peer, record FROM strew.nodes WHERE {where}", values
            )
            found = cursor.fetchall()
        rows = []
        for writer, change, peer, record in found:
            self._read[writer] = max(change, self._read.get(writer, 0))
            rows.append(NodeRow(writer, peer, _decoder.decode(record) if record else None))
        return rows

    def taken(
        self, row: NodeRow, known: NodeRecord | None, living: Collection[str], now: float
    ) -> NodeRecord | None:
        """A node's record after this row; None if it has none. `known` is its present record."""
        if row.node is None:
            if self._trackers.get(row.peer) != row.tracker:
                return known
            del self._trackers[row.peer]
            return None
        is_own = known is not None and row.peer not in self._trackers
        if is_own and known is not None and known.heard_s >= row.node.heard_s:
            self._written.pop(row.peer, None)
            self.on_announce(known)  # an older row took the place of its own
            return known
        self._written.pop(row.peer, None)
        self._trackers[row.peer] = row.tracker
        lives = row.tracker in living and row.tracker != self.me
        return _record(row.node, math.inf if lives else now + LEASE_S, now)

    def elsewhere(self) -> list[PeerId]:
        """The nodes that announce to other trackers."""
        return list(self._trackers)

    def renewed(
        self, record: NodeRecord | None, living: Collection[str], now: float
    ) -> NodeRecord | None:
        """The new record of a node if its tracker has died, or lives again."""
        tracker = self._trackers.get(record.peer.id) if record is not None else None
        lives = tracker in living and tracker != self.me
        if record is None or tracker is None or record.is_elsewhere is lives:
            return None
        return replace(record, lease_until_s=math.inf if lives else now + LEASE_S)


def _rounded(machine: MachineFacts | None) -> MachineFacts | None:
    """What others need to know of a machine: its free space by the twentieth of the disk."""
    if machine is None or not machine.disk_bytes:
        return machine
    free = machine.free_bytes * 20 // machine.disk_bytes
    return msgspec.structs.replace(machine, free_bytes=free)


def _record(node: SharedNode, lease_until_s: float, now: float) -> NodeRecord:
    holdings = {
        ArtifactId(shared.holding.artifact): TrackedHolding(
            shared.holding, shared.received_bytes_per_s, shared.sent_bytes_per_s, shared.done_at_s
        )
        for shared in node.holdings
    }
    return NodeRecord(
        peer=node.peer,
        follows=node.follows,
        holdings=holdings,
        wants=node.wants,
        swarms=frozenset((*holdings, *node.wants)),
        seen=node.seen,
        since_s=node.since_s,
        heard_s=node.heard_s,
        lease_until_s=lease_until_s,
        allowance=full_bucket(now, slack=TRACKER_SLACK),
        manifest_format=node.manifest_format,
        deployment=node.deployment,
        machine=node.machine,
        site_links=node.site_links,
        announced_here=False,
    )
