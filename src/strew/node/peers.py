"""The addresses that a node knows for each artifact, where they came from, and how dialling went.

No source is trusted more than this node's own dials. An address that fails is tried again after a
time that doubles, and removed after a few failures. Addresses without failures come first, then the
most recent ones. Those from indirect sources (gossip, hash table) are removed sooner and ignored
for a while, because such sources go on naming machines that are gone.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import Any

from msgspec import Struct, field

from strew.limits.backoff import Backoff
from strew.limits.bounded import BoundedMap
from strew.limits.token_bucket import TokenBucket
from strew.node.bans import Bans
from strew.protocol.messages import Join, PeerId

FAILURES_MAX = 4
"""An address is removed after this many failures in a row, until a source names it again."""

PLAN = "plan"
"""The source of peers that a plan names. These are dialled even by a node with enough
neighbours."""

INDIRECT = frozenset(("gossip", "dht"))
"""Sources that forward what others said."""

INDIRECT_FAILURES_MAX, IGNORED_S = 2, 30.0
"""An address that only indirect sources named is removed after this many failures, and then ignored
for this time."""

RETRY = Backoff(0.5, math.inf)
"""The wait after the first failure is twice this: the node may be starting."""

REDIAL, SHORT_LINK_S = Backoff(0.5, 16.0), 2.0
"""The wait after a link has ended. It doubles while links end within this time, as they do at a
peer that has banned this node or has too many."""

ADDRESSES_MAX = 4096
"""Addresses for each artifact: 1000 (strew.node.dialling) from each of several sources. Also the
number of ignored addresses."""

Address = tuple[str, int]
"""Host and port."""


class KnownPeer(Struct):
    """An address that was named for an artifact. `id` is empty while only the address is known.

    `seed`: it is said to have everything. `postponed`: it was due, and enough peers were connected.
    """

    host: str
    port: int
    id: PeerId
    zone: str
    source: str
    named_s: float
    due_s: float
    failures: int = 0
    seed: bool = False
    postponed: bool = False
    losses: int = 0
    """The peer's links in a row that ended soon, and when the last did."""
    lost_s: float = -math.inf

    @property
    def redial_s(self) -> float:
        """When the peer may be dialled after its last link."""
        return self.lost_s + REDIAL.pause_s(self.losses)


class OpenLink(Struct):
    """An open link to a peer. `port` is 0 if the peer does not listen."""

    host: str
    port: int
    dialled: bool
    since_s: float
    early_joins: dict[int, Join] = field(default_factory=dict)
    """The peer's Joins for swarms that this node is not in yet."""
    invitations: TokenBucket | None = None
    """The rate limit of its invitations; None before the first."""


class PeerBook:
    """Known peers by artifact, and the bans of this node."""

    def __init__(self) -> None:
        self.known: dict[int, dict[Address, KnownPeer]] = {}
        self.banned = Bans()
        self._ignored_until_s: BoundedMap[Address, float] = BoundedMap(ADDRESSES_MAX)
        self._next_due: dict[int, tuple[float | None, int]] = {}
        """By swarm: the last result of `next_due_s`, and `Bans.changes` at that time. Each message
        of gossip asks for it, and an origin knows the whole fleet."""

    def learn(
        self,
        swarm: int,
        address: Address,
        peer: PeerId,
        zone: str,
        source: str,
        due_s: float,
        now: float,
        seed: bool = False,
    ) -> None:
        """Remember an address that a source names. Its failures are not forgotten by that."""
        peers = self.known.setdefault(swarm, {})
        entry = peers.get(address)
        if entry is None:
            if source in INDIRECT and self._ignored_until_s.get(address, 0.0) > now:
                return
            if len(peers) < ADDRESSES_MAX:
                entry = KnownPeer(*address, peer, zone, source, now, due_s, seed=seed)
                peers[address] = entry
                self._due_by(swarm, entry)
            return
        if peer:
            entry.id = peer  # it keeps its failures, or new ids would make it be dialled endlessly
        entry.named_s = now
        if source == PLAN or entry.source in INDIRECT:
            entry.source = source
        entry.seed = entry.seed or seed
        if not entry.failures:
            entry.due_s = min(
                entry.due_s, max(due_s, entry.redial_s) if entry.losses > 1 else due_s
            )
        self._due_by(swarm, entry)

    def _due_by(self, swarm: int, entry: KnownPeer) -> None:
        """Update the cached `next_due_s` for an address that is new, or due earlier than before."""
        found = self._next_due.get(swarm)
        if found is not None:
            due_s = max(entry.due_s, self.banned.until_s(entry.id))
            known_s = found[0] if found[0] is not None else due_s
            self._next_due[swarm] = (min(known_s, due_s), found[1])

    def forget(self, swarm: int) -> None:
        self.known.pop(swarm, None)
        self._next_due.pop(swarm, None)

    def drop(self, swarm: int, peer: PeerId) -> None:
        """Do not dial a peer for a swarm until a source names it again."""
        peers = self.known.get(swarm, {})
        for address in [address for address, entry in peers.items() if entry.id == peer]:
            del peers[address]
            self._next_due.pop(swarm, None)

    def due(self, swarm: int, now: float) -> list[KnownPeer]:
        """Addresses that may be dialled now, the most promising first. The caller changes when they
        are due next."""
        next_due_s = self.next_due_s(swarm)
        if next_due_s is None or next_due_s > now:
            return []
        self._next_due.pop(swarm, None)
        ready = [p for p in self.known.get(swarm, {}).values() if p.due_s <= now]
        if self.banned:
            ready = [p for p in ready if self.banned.until_s(p.id) <= now]
        ready.sort(key=lambda p: (p.failures, not p.seed, -p.named_s))
        return ready

    def resume(self, swarm: int, now: float) -> None:
        """Make the postponed peers of a swarm due, because more peers are wanted again."""
        self._next_due.pop(swarm, None)
        for peer in self.known.get(swarm, {}).values():
            if peer.postponed:
                peer.postponed = False
                peer.due_s = min(peer.due_s, now)

    def retry_all(self, swarm: int, now: float) -> None:
        """Make all peers without failures due. Peers that took no part in a swarm may do so now."""
        self._next_due.pop(swarm, None)
        for peer in self.known.get(swarm, {}).values():
            if not peer.failures:
                peer.due_s = min(peer.due_s, now)

    def next_due_s(self, swarm: int) -> float | None:
        """When the next address becomes due; that of a banned peer not before its ban ends."""
        found = self._next_due.get(swarm)
        if found is None or found[1] != self.banned.changes:
            peers = self.known.get(swarm, {}).values()
            if self.banned:
                due_s = min((max(p.due_s, self.banned.until_s(p.id)) for p in peers), default=None)
            else:
                due_s = min([p.due_s for p in peers], default=None)
            found = self._next_due[swarm] = (due_s, self.banned.changes)
        return found[0]

    def failed(self, address: Address, now: float, isolated: Collection[int] = ()) -> None:
        """Count a failed dial, and remove the address after too many. Swarms that are `isolated`
        keep the last address that they know, whose machine may be starting."""
        for swarm, peers in self.known.items():
            entry = peers.get(address)
            if entry is not None:
                self._next_due.pop(swarm, None)
                entry.failures = min(entry.failures + 1, FAILURES_MAX)
                entry.due_s = now + RETRY.pause_s(entry.failures + 1)
                if swarm in isolated and len(peers) == 1:
                    continue
                indirect = entry.source in INDIRECT
                if entry.failures >= (INDIRECT_FAILURES_MAX if indirect else FAILURES_MAX):
                    del peers[address]
                    if indirect:
                        self._ignored_until_s[address] = now + IGNORED_S

    def left(self, swarm: int, peer: PeerId, now: float) -> None:
        """Put off the next dial to a peer that says that it takes no part in this swarm."""
        self._next_due.pop(swarm, None)
        peers = self.known.get(swarm, {})
        for entry in [entry for entry in peers.values() if entry.id == peer]:
            entry.due_s = max(entry.due_s, now + IGNORED_S)
            entry.seed = False

    def reached(self, address: Address, peer: PeerId) -> None:
        """Record which peer a dial has reached at an address, and forget its failures."""
        for swarm, peers in self.known.items():
            entry = peers.get(address)
            if entry is not None:
                self._next_due.pop(swarm, None)
                entry.id, entry.failures = peer, 0

    def lost(self, peer: PeerId, now: float) -> None:
        """Put off the next dial to a peer whose link has ended."""
        for swarm, peers in self.known.items():
            for entry in peers.values():
                if entry.id == peer:
                    self._next_due.pop(swarm, None)
                    is_soon = now < entry.redial_s + SHORT_LINK_S
                    entry.losses, entry.lost_s = entry.losses + 1 if is_soon else 1, now
                    entry.due_s = max(entry.due_s, entry.redial_s)

    def bans(self, now: float) -> list[dict[str, Any]]:
        """See `Bans.snapshot`."""
        return self.banned.snapshot(now)
