"""The table through which the trackers on one database share the rows of their nodes."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

import msgspec

from strew.discovery.announce.records import NodeRecord
from strew.protocol.addresses import is_loopback
from strew.protocol.messages import PeerId
from strew.protocol_number import PROTOCOL
from strew.tracker.postgres.database import Database, notify
from strew.tracker.sharing.shared_nodes import NodeRow, SharedNode, SharedNodes, shared_node

NODES: Final = f"nodes-{PROTOCOL}"
"""The notification to other trackers when rows were written; the id of the tracker follows it. One
of another protocol does not know the word, and so leaves the rows unread."""

ROWS_AT_ONCE: Final = 1000

GONE_KEPT_S: Final = 600.0
"""How long the row of a node that left is kept."""


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(SharedNode)


class NodeTable(SharedNodes):
    """Writes this tracker's nodes to the database, and reads those of the others. `me` is the id of
    this tracker, `host` where others reach this machine, `clock` that of all trackers. All but
    `store`, `read` and `forget` is for the event loop."""

    def __init__(self, database: Database, me: str, host: str, clock: Callable[[], float]) -> None:
        super().__init__(me, self._put)
        self._database = database
        self._host = host
        self._clock = clock
        self._outbox: dict[PeerId, bytes | None] = {}
        self._change = 0
        self._read: dict[str, int] = {}

    def outside(self, host: str) -> str:
        """The address at which other machines reach a process that is known here by this one."""
        return self._host if is_loopback(host) else host

    # --- what is written -------------------------------------------------------------------------

    def _put(self, peer: PeerId, record: NodeRecord | None) -> None:
        row = record and shared_node(record, self.outside(record.peer.host))
        self._outbox[peer] = _encoder.encode(row) if row is not None else None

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
            with suppress(msgspec.DecodeError):  # the node's next announce replaces such a row
                node = _decoder.decode(record) if record else None
                if node is None or node.protocol == PROTOCOL:
                    rows.append(NodeRow(writer, peer, node))
        return rows
