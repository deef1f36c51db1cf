"""Ends the leases of a tracker's nodes early, and marks the nodes that have fallen silent.

A lease outlasts its machine by minutes. The end of the node's event stream and gossip tell sooner,
but both can be wrong. So they make a node *silent* until its next announce: it keeps its row, and
no rollout takes it for a success.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Final, NamedTuple

from strew import clocks
from strew.api.server.events import EventFeed
from strew.discovery.announce.protocol import IDLE_INTERVAL_S, UNHEARD_LEASE_S
from strew.discovery.announce.records import NodeRecord, PutNode
from strew.discovery.gossip.membership import GONE
from strew.discovery.gossip.protocol import Member, MemberState
from strew.protocol.messages import PeerId
from strew.tracker.boards.liveness import has_ended
from strew.tracker.state.state import StateStore

RECALL_AFTER_S: Final = IDLE_INTERVAL_S + 5.0
"""A node that is silent for this long is made to announce: blocked UDP makes a node seem dead.
Lower: a frozen machine is away sooner."""


class _Suspicion(NamedTuple):
    incarnation: int
    since_s: float


class LeaseKeeper:
    """Watches the nodes that announce here. `on_change` gets the record of each that has fallen
    silent, or no longer is."""

    def __init__(
        self,
        state: StateStore,
        feed: EventFeed,
        clock: Callable[[], float],
        on_change: Callable[[NodeRecord], None],
    ) -> None:
        self._state, self._feed, self._clock, self._on_change = state, feed, clock, on_change
        self._suspected: dict[PeerId, _Suspicion] = {}
        self.resting: set[PeerId] = set()
        """The nodes that rested at their last announce, and have a long lease."""

    def apply_gossip(self, members: Iterable[Member]) -> None:
        """Act on the states of all members, each second. A node that was restarted meanwhile
        announces again when its event stream opens."""
        before, self._suspected = self._suspected, {}
        for member in members:
            is_alive = member.state == MemberState.ALIVE
            record = None if is_alive and member.id not in before else self._state.node(member.id)
            if record is None or record.is_elsewhere:
                continue
            if not is_alive:
                self._suspect(record, member, before.get(member.id))
            elif not record.stream or self._feed.stream(record.stream) is not None:
                self._mark(record, is_silent=False, seems_dead=False)

    def _suspect(self, record: NodeRecord, member: Member, known: _Suspicion | None) -> None:
        now = clocks.monotonic_s()
        if known is None or known.incarnation != member.incarnation:
            known = _Suspicion(member.incarnation, now)
            record = self._mark(record, is_silent=True, seems_dead=record.seems_dead)
        self._suspected[member.id] = known
        if member.state < GONE:
            return
        record = self._mark(record, is_silent=record.is_silent, seems_dead=record.is_silent)
        if member.id in self.resting or (record.is_silent and now - known.since_s > RECALL_AFTER_S):
            self.recall(member.id)
        if self._feed.stream(record.stream) is None and has_ended(record, member.state):
            self._shorten(record, self._clock())

    def recall(self, peer: PeerId) -> None:
        """Make a node announce now, by ending its event stream."""
        record = self._state.node(peer)
        if record is not None and (stream := self._feed.stream(record.stream)) is not None:
            stream.end()

    def on_stream_end(self, peer: PeerId, stream: str) -> bool:
        """Shorten the long lease of a node that has listened. If it lives, it opens another stream
        within 15 s, and announces. Returns False if it has done so already."""
        record = self._state.node(peer)
        if record is None or record.is_elsewhere or record.stream != stream:
            return False
        record = self._mark(record, is_silent=True, seems_dead=True)
        self._shorten(record, self._clock() + UNHEARD_LEASE_S)
        return True

    def _shorten(self, record: NodeRecord, until_s: float) -> None:
        if record.lease_until_s > until_s:
            self._state.apply([PutNode(replace(record, lease_until_s=until_s))])

    def _mark(self, record: NodeRecord, *, is_silent: bool, seems_dead: bool) -> NodeRecord:
        if (record.is_silent, record.seems_dead) != (is_silent, seems_dead):
            record = replace(record, is_silent=is_silent, seems_dead=seems_dead)
            self._state.apply([PutNode(record)])
            if record.announced_here:
                self._on_change(record)
        return record
