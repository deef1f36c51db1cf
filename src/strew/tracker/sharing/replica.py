"""Makes the rows that a tracker sends to the others, and applies those that it gets.

Trackers on one database share their living nodes there. They send only the absent machines.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Final, Protocol

from msgspec.structs import replace

from strew.discovery.announce.records import NodeRecord, PutNode
from strew.discovery.announce.registry import NODES_MAX
from strew.discovery.gossip.protocol import MemberState
from strew.protocol.addresses import is_loopback
from strew.protocol.messages import PeerId
from strew.protocol.records import Eviction
from strew.tracker.sharing.messages import FULL_BYTES, ROWS_MAX, Absence, Rows, encode
from strew.tracker.sharing.shared_nodes import NodeRow, SharedNode, SharedNodes, shared_node
from strew.tracker.state.state import StateStore
from strew.tracker.view.fleet import FleetView

ELSEWHERE_MAX: Final = 5 * NODES_MAX
"""The most nodes of other trackers that are kept."""

MOVES_WITHIN_S: Final = 6.0
"""How long the row of a member stays after its tracker was lost. By then most announce to another
tracker. The others are known by gossip, and are asked."""

FINDS_OUT_WITHIN_S: Final = 45.0
"""The same if gossip does not know the node, or says that its tracker lives: that may only be busy.
The next announce to a dead tracker fails within this time."""


class ReplicatingTracker(Protocol):
    """The tracker that keeps the rows: strew.tracker.service."""

    state: StateStore
    fleet: FleetView
    clock: Callable[[], float]

    def announced_elsewhere(self, record: NodeRecord) -> None: ...
    def left_elsewhere(self, peer: PeerId, *, may_live: bool = False) -> None: ...


class Replica:
    """A tracker's copy of the rows of all machines. `nodes` is None if a database shares them."""

    def __init__(self, tracker: ReplicatingTracker, nodes: SharedNodes | None) -> None:
        self._tracker, self._nodes = tracker, nodes
        self._state, self._fleet = tracker.state, tracker.fleet
        self._followers = tracker.fleet.followers

    # --- sending ---------------------------------------------------------------------------------

    def machines(self) -> list[PeerId]:
        """The machines with which a session begins."""
        records = self._state.nodes() if self._nodes is not None else ()
        own = (record.peer.id for record in records if record.announced_here)
        return [*own, *self._followers.not_announcing()]

    def take_rows(self, unsent: dict[PeerId, None]) -> tuple[list[SharedNode], list[Absence]]:
        """Take the machines of one message out of `unsent`, and return their present rows."""
        nodes: list[SharedNode] = []
        absent: list[Absence] = []
        followers, size_bytes = self._followers, 0
        while unsent and len(nodes) + len(absent) < ROWS_MAX and size_bytes < FULL_BYTES:
            peer, _ = unsent.popitem()
            if (record := self._state.node(peer)) is None:
                absent.append(Absence(peer, followers.last_of(peer), peer in followers.goodbyes))
                size_bytes += len(encode(absent[-1]))
            elif record.announced_here and self._nodes is not None:
                nodes.append(shared_node(record, record.peer.host))
                size_bytes += len(encode(nodes[-1]))
        return nodes, absent

    # --- receiving -------------------------------------------------------------------------------

    def apply(self, rows: Rows, source: str, ahead_s: float) -> None:
        """Take over the rows of the tracker on the host `source`. This tracker's clock is `ahead_s`
        of the one that has dated them."""
        for node in rows.nodes:
            if self._counts(node.peer.id):
                host = _outside(node.peer.host, source)
                self._take(rows.sender, node.as_seen(host, ahead_s))
        self._fleet.mark_tracker(rows.sender)
        for absence in (absence for absence in rows.absent if self._counts(absence.peer)):
            self._drop(rows.sender, absence)
            last = absence.last
            last = last and replace(last.dated_later(ahead_s), host=_outside(last.host, source))
            self._followers.merge(absence.peer, last, said_goodbye=absence.said_goodbye)

    def _counts(self, peer: PeerId) -> bool:
        """Whether another tracker can tell anything of a machine."""
        eviction = self._fleet.index.find(Eviction, peer)
        return peer != self._fleet.own and not (eviction and eviction.record.for_good)

    def _take(self, tracker: PeerId, node: SharedNode) -> None:
        nodes, peer = self._nodes, node.peer.id
        known = self._state.node(peer)
        if nodes is None or (known is None and nodes.elsewhere_count >= ELSEWHERE_MAX):
            return
        if known is None and self._followers.has_later(peer, node.deployment, node.heard_s):
            return  # the sender was cut off, and its lease has not ended yet
        record = nodes.taken(NodeRow(tracker, peer, node), known, (tracker,), self._tracker.clock())
        if record is not None and record is not known:
            self._tracker.announced_elsewhere(record)

    def _drop(self, tracker: PeerId, absence: Absence) -> None:
        """End the lease of a node that has left its tracker."""
        peer, now = absence.peer, self._tracker.clock()
        if self._nodes is None or (known := self._state.node(peer)) is None:
            return
        if self._nodes.taken(NodeRow(tracker, peer, None), known, (), now) is None:
            self._tracker.left_elsewhere(peer, may_live=not absence.said_goodbye)

    def on_lost(self, tracker: PeerId) -> None:
        """Let the leases of a tracker's nodes end, unless their rows come again."""
        now, member = self._tracker.clock(), self._fleet.member(tracker)
        has_gone = member is None or member.state != MemberState.ALIVE
        for peer in self._nodes.elsewhere(tracker) if self._nodes is not None else ():
            record = self._state.node(peer)
            if record is None or not record.is_elsewhere:
                continue
            lease_s = (
                MOVES_WITHIN_S if has_gone and self._fleet.member(peer) else FINDS_OUT_WITHIN_S
            )
            until_s = now if peer == tracker else now + lease_s
            self._state.apply([PutNode(dataclasses.replace(record, lease_until_s=until_s))])


def _outside(host: str, source: str) -> str:
    """The address of a machine here, if the tracker at `source` knows it by `host`."""
    return source if is_loopback(host) and not is_loopback(source) else host
