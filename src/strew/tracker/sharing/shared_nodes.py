"""Which rows of nodes a tracker shares with the others, and which of theirs it believes.

So each knows who follows and has what in the whole fleet, as if all announced to it. The rows
travel through the trackers' database, or from tracker to tracker. As long as the tracker of a node
lives, only that one ends its lease.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Annotated, Final, NamedTuple

import msgspec

from strew.content.digest import ArtifactId
from strew.discovery.announce.protocol import LEASE_INTERVALS, Holding, MachineFacts, Peer
from strew.discovery.announce.rate_limit import TRACKER_SLACK, full_bucket
from strew.discovery.announce.records import NodeRecord, TrackedHolding
from strew.discovery.announce.registry import IDLE_INTERVAL_MAX_S
from strew.protocol.messages import PeerId
from strew.protocol.publication import ArtifactText, PatternText
from strew.protocol.releases import Deployment
from strew.protocol_number import PROTOCOL, UNNUMBERED
from strew.telemetry.site_map import SiteLinks

LEASE_S: Final = LEASE_INTERVALS * IDLE_INTERVAL_MAX_S
"""For this long the nodes of a tracker that died are still known: they announce elsewhere by
then."""

PROGRESS_PER_NODE_S: Final = 0.001
"""Interval of what is written about progress and age, for each node of the fleet: at most a
thousand rows a second in total, which take a tenth of a core at each tracker. Lower: more processor
time; higher: progress at other trackers is older."""

_Number = Annotated[float, msgspec.Meta(ge=-1e20, le=1e20)]
"""A time or a rate. MessagePack could also carry infinity and NaN."""


class SharedHolding(msgspec.Struct, frozen=True, array_like=True):
    """A TrackedHolding."""

    holding: Holding
    received_bytes_per_s: _Number
    sent_bytes_per_s: _Number
    done_at_s: _Number | None


class SharedNode(msgspec.Struct, frozen=True, array_like=True):
    """The content of a node's row."""

    peer: Peer
    follows: tuple[PatternText, ...]
    holdings: tuple[SharedHolding, ...]
    wants: tuple[ArtifactText, ...]
    seen: int
    since_s: _Number
    heard_s: _Number
    deployment: Deployment | None = None
    machine: MachineFacts | None = None
    site_links: SiteLinks | None = None
    is_silent: bool = False
    seems_dead: bool = False
    protocol: int = UNNUMBERED.protocol
    """That of the node and its tracker. During an upgrade, two may share one database."""

    def as_seen(self, host: str, ahead_s: float) -> SharedNode:
        """The row for a tracker that reaches the node at `host`, and whose clock is ahead."""
        change = msgspec.structs.replace
        return change(
            self,
            peer=change(self.peer, host=host),
            holdings=tuple(
                held if held.done_at_s is None else change(held, done_at_s=held.done_at_s + ahead_s)
                for held in self.holdings
            ),
            since_s=self.since_s + ahead_s,
            heard_s=self.heard_s + ahead_s,
        )


class NodeRow(NamedTuple):
    """A row that another tracker wrote; without `node` it has left."""

    tracker: str
    peer: PeerId
    node: SharedNode | None


class _Written(NamedTuple):
    """What others know of a node: what must reach them at once."""

    facts: object
    at_s: float


class SharedNodes:
    """Decides about the rows of the tracker with the id `me`. `share` gets each node of which the
    others must hear, with its record unless it has left."""

    def __init__(self, me: str, share: Callable[[PeerId, NodeRecord | None], None]) -> None:
        self.me = me
        self._share = share
        self._written: dict[PeerId, _Written] = {}
        self._trackers: dict[PeerId, str] = {}
        """To which tracker the nodes of others announce."""

    @property
    def elsewhere_count(self) -> int:
        """The number of nodes that announce to other trackers."""
        return len(self._trackers)

    def is_elsewhere(self, peer: PeerId) -> bool:
        """Whether another tracker wrote last about this node."""
        return peer in self._trackers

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
            (record.is_silent, record.seems_dead),
            [
                (artifact, t.holding.state, t.holding.complete, t.holding.reason)
                for artifact, t in holdings
            ],
        )
        written = self._written.get(peer)
        if written is not None and written.facts == facts:
            apart_s = PROGRESS_PER_NODE_S * (len(self._written) + len(self._trackers))
            if 0.0 <= record.heard_s - written.at_s < apart_s:
                return
        self._written[peer] = _Written(facts, record.heard_s)
        self._share(peer, record)

    def on_leave(self, peer: PeerId) -> None:
        """A node has left, or its lease has ended here."""
        self._trackers.pop(peer, None)
        self._written.pop(peer, None)
        self._share(peer, None)

    def forget_written(self) -> None:
        """Forget which nodes were written, because the database may have lost them."""
        self._written.clear()

    # --- what is read ----------------------------------------------------------------------------

    def taken(
        self, row: NodeRow, known: NodeRecord | None, living: Collection[str], now: float
    ) -> NodeRecord | None:
        """A node's record after this row; None if it has none. `known` is its present record."""
        if row.node is None:
            if self._trackers.get(row.peer) != row.tracker:
                return known
            del self._trackers[row.peer]
            return None
        holder = self._trackers.get(row.peer)
        if known is not None and holder != row.tracker and known.heard_s >= row.node.heard_s:
            if holder is None:  # an older row took the place of its own
                self._written.pop(row.peer, None)
                self.on_announce(known)
            return known
        self._written.pop(row.peer, None)
        self._trackers[row.peer] = row.tracker
        lives = row.tracker in living and row.tracker != self.me
        return _record(row.node, math.inf if lives else now + LEASE_S, now)

    def elsewhere(self, tracker: str = "") -> list[PeerId]:
        """The nodes that announce to other trackers, or to this one of them."""
        return [peer for peer, holder in self._trackers.items() if tracker in ("", holder)]

    def renewed(
        self, record: NodeRecord | None, living: Collection[str], now: float
    ) -> NodeRecord | None:
        """The new record of a node if its tracker has died, or lives again."""
        tracker = self._trackers.get(record.peer.id) if record is not None else None
        lives = tracker in living and tracker != self.me
        if record is None or tracker is None or record.is_elsewhere is lives:
            return None
        return replace(record, lease_until_s=math.inf if lives else now + LEASE_S)


def shared_node(record: NodeRecord, host: str) -> SharedNode:
    """The row of a node that the others reach at `host`."""
    holdings = (
        SharedHolding(
            held.holding, held.received_bytes_per_s, held.sent_bytes_per_s, held.done_at_s
        )
        for held in record.holdings.values()
    )
    return SharedNode(
        msgspec.structs.replace(record.peer, host=host),
        record.follows,
        tuple(holdings),
        record.wants,
        record.seen,
        record.since_s,
        record.heard_s,
        record.deployment,
        record.machine,
        record.site_links,
        record.is_silent,
        record.seems_dead,
        PROTOCOL,
    )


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
        deployment=node.deployment,
        machine=node.machine,
        site_links=node.site_links,
        is_silent=node.is_silent,
        seems_dead=node.seems_dead,
        announced_here=False,
    )
