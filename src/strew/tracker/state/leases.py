"""The volatile half of a tracker's state: nodes, their leases, and the swarms they are in.

Every backend keeps it in memory: each node repeats all of it within one announce interval.
"""

from __future__ import annotations

import heapq
import math
import random
from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from strew.content.digest import ArtifactId
from strew.discovery.announce.nearby import SiteOrder
from strew.discovery.announce.records import (
    Candidate,
    CountListed,
    DropNode,
    Enrol,
    NodeRecord,
    NoteRival,
    PutNode,
)
from strew.protocol.messages import PeerId

EXPIRED_MAX: Final = 100
"""Leases that end in one turn of the event loop, up to 20 ms with 20 artifacts on each node. After
a power failure those of thousands of nodes are due."""


class NodeLeases:
    """Node records, the roster of each swarm, and the ends of leases."""

    def __init__(self) -> None:
        self._records: dict[PeerId, NodeRecord] = {}
        self._rosters: dict[ArtifactId, SwarmRoster] = {}
        self._sites = SiteOrder()
        self._ends: list[tuple[float, PeerId]] = []
        """A heap with an entry for each record, at or before the true end of its lease."""
        self._due_s: dict[PeerId, float] = {}
        """The entry of each node; others in the heap are outdated."""
        self._here = 0
        """Records of nodes that announce to this tracker."""

    def apply(self, write: PutNode | NoteRival | DropNode | CountListed | Enrol) -> None:
        """Carry out one write. Nodes and swarms that are gone meanwhile are passed over."""
        match write:
            case PutNode():
                self._put(write.record)
                self._sites.put(write.record)
            case NoteRival():
                known = self._records.get(write.peer)
                if known is not None:
                    self._records[write.peer] = replace(known, rival=write.rival)
            case DropNode():
                self._drop(write.peer)
                self._sites.discard(write.peer)
            case CountListed():
                roster = self._rosters.get(write.artifact)
                if roster is not None:
                    roster.listed(write.peers)
            case Enrol():
                self._enrol(write)

    def node(self, peer: PeerId) -> NodeRecord | None:
        return self._records.get(peer)

    def nodes(self) -> Iterable[NodeRecord]:
        return self._records.values()

    def node_count(self) -> int:
        return self._here

    def members(self, artifact: ArtifactId) -> int:
        """How many nodes are in the swarm of `artifact`."""
        roster = self._rosters.get(artifact)
        return 0 if roster is None else len(roster)

    def has_complete(self, artifact: ArtifactId) -> bool:
        roster = self._rosters.get(artifact)
        return roster is not None and roster.has_holder

    def candidates(
        self, artifact: ArtifactId, zone: str, limit: int, rng: random.Random
    ) -> list[Candidate]:
        roster = self._rosters.get(artifact)
        return [] if roster is None else roster.candidates(self._records, zone, limit, rng)

    def nearby(self, record: NodeRecord) -> list[NodeRecord]:
        return [self._records[peer] for peer in self._sites.around(record)]

    def expired(self, now: float) -> list[PeerId]:
        """As RegistryView.expired, but EXPIRED_MAX at most. Entries of renewed leases move to their
        true end."""
        gone: list[PeerId] = []
        back: list[NodeRecord] = []
        while self._ends and self._ends[0][0] < now and len(gone) < EXPIRED_MAX:
            at_s, peer = heapq.heappop(self._ends)
            record = self._records.get(peer)
            if self._due_s.get(peer) != at_s:
                continue
            del self._due_s[peer]
            if record is None:
                continue
            back.append(record)
            if record.lease_until_s < now:
                gone.append(peer)
        for record in back:
            self._expect_end(record)
        return gone

    def _expect_end(self, record: NodeRecord) -> None:
        """Look at this node when its lease ends, unless that happens earlier anyway."""
        peer, at_s = record.peer.id, record.lease_until_s
        if not record.is_elsewhere and at_s < self._due_s.get(peer, math.inf):
            self._due_s[peer] = at_s
            heapq.heappush(self._ends, (at_s, peer))

    def _put(self, record: NodeRecord) -> None:
        peer = record.peer.id
        earlier = self._records.get(peer)
        self._records[peer] = record
        self._here += record.announced_here - (earlier is not None and earlier.announced_here)
        self._expect_end(record)
        if earlier is not None:
            for artifact in earlier.swarms - record.swarms:
                self._leave(artifact, peer)
        changed = record.swarms
        if earlier is not None and earlier.peer.zone == record.peer.zone:
            before = earlier.holdings.get
            changed -= {
                artifact for artifact, held in record.holdings.items() if held is before(artifact)
            }
        for artifact in changed:
            self._roster(artifact).put(
                peer, record.peer.zone, complete=record.has_flushed(artifact)
            )

    def _drop(self, peer: PeerId) -> None:
        record = self._records.pop(peer, None)
        if record is not None:
            self._here -= record.announced_here
            for artifact in record.swarms:
                self._leave(artifact, peer)

    def _enrol(self, write: Enrol) -> None:
        for peer in write.peers:
            record = self._records.get(peer)
            if record is not None and write.artifact not in record.swarms:
                self._put(replace(record, swarms=record.swarms | {write.artifact}))

    def _roster(self, artifact: ArtifactId) -> SwarmRoster:
        roster = self._rosters.get(artifact)
        if roster is None:
            roster = self._rosters[artifact] = SwarmRoster()
        return roster

    def _leave(self, artifact: ArtifactId, peer: PeerId) -> None:
        roster = self._rosters.get(artifact)
        if roster is not None:
            roster.discard(peer)
            if not len(roster):
                del self._rosters[artifact]


class SampledSet:
    """A set from which random members can be drawn in time that does not grow with it."""

    __slots__ = ("_members", "_positions")

    def __init__(self) -> None:
        self._members: list[PeerId] = []
        self._positions: dict[PeerId, int] = {}

    def __len__(self) -> int:
        return len(self._members)

    def __contains__(self, peer: PeerId) -> bool:
        return peer in self._positions

    def add(self, peer: PeerId) -> None:
        """Put a member in; nothing happens if it is in."""
        if peer not in self._positions:
            self._positions[peer] = len(self._members)
            self._members.append(peer)

    def discard(self, peer: PeerId) -> None:
        """Take a member out; nothing happens if it is not in."""
        position = self._positions.pop(peer, None)
        if position is None:
            return
        last = self._members.pop()
        if last != peer:
            self._members[position] = last
            self._positions[last] = position

    def drawn(self, limit: int, rng: random.Random) -> list[PeerId]:
        """`limit` different members, all if there are no more."""
        members = self._members
        if limit >= len(members):
            return list(members)
        positions: dict[int, None] = {}
        while len(positions) < limit:  # four times as fast as random.sample
            positions[int(rng.random() * len(members))] = None
        return [members[position] for position in positions]


class SwarmRoster:
    """The members of one swarm: by zone, those that have everything, how often each was listed."""

    __slots__ = ("_everyone", "_handed", "_holders", "_zone_of", "_zones")

    def __init__(self) -> None:
        self._everyone = SampledSet()
        self._holders = SampledSet()
        self._zones: dict[str, SampledSet] = {}
        self._zone_of: dict[PeerId, str] = {}
        self._handed: dict[PeerId, int] = {}

    def __len__(self) -> int:
        return len(self._everyone)

    @property
    def has_holder(self) -> bool:
        """Whether some member has all chunks."""
        return len(self._holders) > 0

    def put(self, peer: PeerId, zone: str, *, complete: bool) -> None:
        """Add a member, or change what is known of one."""
        earlier = self._zone_of.get(peer)
        if earlier is not None and earlier != zone:
            self._leave_zone(peer, earlier)
        if earlier != zone:
            self._zone_of[peer] = zone
            self._zones.setdefault(zone, SampledSet()).add(peer)
        self._everyone.add(peer)
        if complete:
            self._holders.add(peer)
        else:
            self._holders.discard(peer)

    def discard(self, peer: PeerId) -> None:
        """Remove a member; nothing happens if it is none."""
        zone = self._zone_of.pop(peer, None)
        if zone is None:
            return
        self._leave_zone(peer, zone)
        self._everyone.discard(peer)
        self._holders.discard(peer)
        self._handed.pop(peer, None)

    def listed(self, peers: tuple[PeerId, ...]) -> None:
        """Count that these peers were handed out."""
        for peer in peers:
            if peer in self._zone_of:
                self._handed[peer] = self._handed.get(peer, 0) + 1

    def candidates(
        self,
        records: dict[PeerId, NodeRecord],
        zone: str,
        limit: int,
        rng: random.Random,
    ) -> list[Candidate]:
        """As RegistryView.candidates; `records` has every member."""
        drawn = self._everyone.drawn(limit, rng)
        if len(drawn) < len(self._everyone):
            near = self._zones.get(zone)
            if near is not None and len(near) < len(self._everyone):
                drawn += near.drawn(limit, rng)
            drawn += self._holders.drawn(limit, rng)
        return [
            Candidate(records[peer].peer, peer in self._holders, self._handed.get(peer, 0))
            for peer in dict.fromkeys(drawn)
        ]

    def _leave_zone(self, peer: PeerId, zone: str) -> None:
        draw = self._zones[zone]
        draw.discard(peer)
        if not draw:
            del self._zones[zone]
