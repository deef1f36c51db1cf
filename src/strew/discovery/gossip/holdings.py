"""How many chunks each node has of each artifact.

Each node reports its own holdings, with an increasing sequence number; the highest one counts.
Start, end, pause and deletion are reported at once. Progress is reported at intervals, because each
report reaches the whole fleet. The holdings of dead members are deleted."""

import math
from collections.abc import Sequence

import msgspec

from strew.discovery.gossip.digests import Digests, held_digest
from strew.discovery.gossip.protocol import Held
from strew.protocol.messages import Event, PeerId

HELD_PER_NODE_MAX = 64
"""Maximum number of artifacts per node, deleted ones included; the last reported are kept."""

OWN_MAX = 48
"""Maximum number of artifacts that a node reports. The other places are for deleted ones: without
them, each artifact that replaces another would make the node repeat all its reports."""

HELD_MAX = 200_000
"""Maximum number of entries, about 40 MB."""

PROGRESS_S = 10.0
"""Minimum interval between two progress reports for an artifact."""

PROGRESS_PER_MEMBER_S = 0.03
"""The interval grows with the fleet, so that each node receives at most 33 reports (2.5 kB) per
second."""

TRACKED_PER_MEMBER_S, TRACKED_MAX_S = 2.0, 120.0
"""While a tracker gets the progress, each node receives a report every 2 s. The limit is well
below the time after which a push gives up a machine without progress."""

LEAP_MAX = 1 << 36
"""Maximum lead of a sequence number that others claim, as for incarnations."""


class HoldingsUpdated(Event, frozen=True):
    """All holdings of this node. Their ids and sequence numbers are ignored."""

    holdings: tuple[Held, ...]


class Holdings:
    """The newest `Held` of each node and artifact."""

    def __init__(self) -> None:
        self.by_node: dict[PeerId, dict[int, Held]] = {}
        self._by_swarm: dict[int, dict[PeerId, Held]] = {}
        """The entries by artifact, without those of deleted artifacts."""
        self.count = 0
        self.digests = Digests(held_digest)

    def apply(self, held: Held) -> bool:
        """Store an entry; True if it is newer than the known one."""
        entries = self.by_node.get(held.id)
        known = entries.get(held.swarm) if entries is not None else None
        if known is not None:
            if held.sequence <= known.sequence:
                return False
            self.digests.remove(known)
            self.count -= 1
        elif entries is None:
            if self.count >= HELD_MAX:
                return False
            entries = self.by_node[held.id] = {}
        elif not self._has_capacity(entries, held):
            return False
        assert entries is not None
        entries[held.swarm] = held
        self.digests.add(held)
        self.count += 1
        if held.is_deleted:
            self._forget_in_swarm(held)
        else:
            self._by_swarm.setdefault(held.swarm, {})[held.id] = held
        return True

    def _has_capacity(self, entries: dict[int, Held], held: Held) -> bool:
        """Whether an entry can be added; replaces the node's oldest one if necessary."""
        if len(entries) >= HELD_PER_NODE_MAX:
            oldest = min(entries.values(), key=lambda known: known.sequence)
            if held.sequence <= oldest.sequence:
                return False
            self.digests.remove(oldest)
            del entries[oldest.swarm]
            self._forget_in_swarm(oldest)
            self.count -= 1
        return self.count < HELD_MAX

    def is_newer(self, held: Held) -> bool:
        """Whether `apply` would store an entry, if there is room in total."""
        entries = self.by_node.get(held.id, {})
        known = entries.get(held.swarm)
        if known is not None:
            return held.sequence > known.sequence
        if len(entries) < HELD_PER_NODE_MAX:
            return True
        return held.sequence > min(other.sequence for other in entries.values())

    def forget(self, peer: PeerId) -> None:
        """Delete the entries of a node."""
        for held in self.by_node.pop(peer, {}).values():
            self.digests.remove(held)
            self._forget_in_swarm(held)
            self.count -= 1

    def _forget_in_swarm(self, held: Held) -> None:
        entries = self._by_swarm.get(held.swarm, {})
        entries.pop(held.id, None)
        if not entries:
            self._by_swarm.pop(held.swarm, None)

    def in_swarm(self, swarm: int) -> list[Held]:
        """Entries of all nodes that have or download this artifact."""
        return list(self._by_swarm.get(swarm, {}).values())


class OwnHoldings:
    """Decides which changes of this node's holdings to send, and when."""

    def __init__(self, me: PeerId, sequence: int) -> None:
        """`sequence` must exceed those of earlier runs; the incarnation does."""
        self._me = me
        self._sequence = sequence
        self.sent: dict[int, Held] = {}
        self._sent_s: dict[int, float] = {}
        self._waiting: dict[int, Held] = {}
        self._last: dict[int, None] = {}
        """The artifacts reported last, oldest first. Others keep `HELD_PER_NODE_MAX` of them."""
        self._is_known = False
        """Whether `update` was called."""
        self.is_tracked = False
        """Whether a tracker gets this node's progress."""

    def update(self, holdings: Sequence[Held], members: int, now: float) -> list[Held]:
        """Set the node's holdings, newest last; only the last `OWN_MAX` count. Returns what to send
        now."""
        self._is_known = True
        listed = {held.swarm: held for held in holdings[-OWN_MAX:]}
        changed = [self._report_deleted(swarm) for swarm in list(self.sent) if swarm not in listed]
        for swarm, held in listed.items():
            sent = self.sent.get(swarm)
            if sent is not None and self._numbered(held, sent.sequence) == sent:
                self._waiting.pop(swarm, None)
            elif sent is None or held.state != sent.state:
                changed.append(self._report(held, now))
            else:
                self._waiting[swarm] = held
        return changed + self.due(members, now)

    def due(self, members: int, now: float) -> list[Held]:
        """Reports that are due: of progress, and of what others would drop otherwise."""
        pause_s = progress_pause_s(members, is_tracked=self.is_tracked)
        # the same sum as in next_s: with another one, rounding could delay a report forever
        ready = [h for h in self._waiting.values() if self._sent_s[h.swarm] + pause_s <= now]
        return [self._report(held, now) for held in ready] + self._repeat_oldest(now)

    def _repeat_oldest(self, now: float) -> list[Held]:
        """Reports of what this node still has, but others drop to make room for newer reports."""
        repeated = []
        while len(self._last) > HELD_PER_NODE_MAX:
            oldest = next(iter(self._last))
            if oldest in self.sent:
                repeated.append(self._report(self._newest(oldest), now))
            else:
                del self._last[oldest]
        return repeated

    def resend(self, now: float) -> list[Held]:
        """All reports again, with new sequence numbers, because others have deleted them."""
        return [self._report(self._newest(swarm), now) for swarm in list(self.sent)]

    def correct(self, claimed: Held) -> Held | None:
        """What to store for a holding of this node that others know from an earlier run: the report
        that replaces it, or `claimed` itself if that is still right or replaced later. None if the
        claim must be ignored."""
        if not self._is_known or claimed.sequence > self._sequence + LEAP_MAX:
            return None
        sent = self.sent.get(claimed.swarm)
        if sent is not None and claimed.sequence <= sent.sequence:
            return None  # this run's own report, which a full table did not store
        self._sequence = max(self._sequence, claimed.sequence)
        if sent is None:
            return claimed if claimed.is_deleted else self._deleted(claimed.swarm)
        newest = self._newest(claimed.swarm)
        self.sent[claimed.swarm] = claimed
        if self._numbered(newest, claimed.sequence) != claimed:
            # not at once: another process with the same id would answer, and so on
            self._waiting[claimed.swarm] = newest
        return claimed

    def _newest(self, swarm: int) -> Held:
        return self._waiting.get(swarm, self.sent[swarm])

    def next_s(self, members: int) -> float:
        """When `due` has something to return; infinity if nothing waits."""
        if not self._waiting:
            return math.inf
        pause_s = progress_pause_s(members, is_tracked=self.is_tracked)
        return min(self._sent_s[swarm] + pause_s for swarm in self._waiting)

    def _report(self, held: Held, now: float) -> Held:
        self._count(held.swarm)
        self._sent_s[held.swarm] = now
        self._waiting.pop(held.swarm, None)
        self.sent[held.swarm] = sent = self._numbered(held, self._sequence)
        return sent

    def _report_deleted(self, swarm: int) -> Held:
        del self.sent[swarm], self._sent_s[swarm]
        self._waiting.pop(swarm, None)
        return self._deleted(swarm)

    def _deleted(self, swarm: int) -> Held:
        self._count(swarm)
        return Held(self._me, swarm, 0, 0, b"", self._sequence)

    def _count(self, swarm: int) -> None:
        self._sequence += 1
        self._last.pop(swarm, None)
        self._last[swarm] = None

    def _numbered(self, held: Held, sequence: int) -> Held:
        return msgspec.structs.replace(held, id=self._me, sequence=sequence)


def progress_pause_s(members: int, *, is_tracked: bool) -> float:
    """Interval between progress reports."""
    tracked_s = min(TRACKED_MAX_S, TRACKED_PER_MEMBER_S * members) if is_tracked else 0.0
    return max(PROGRESS_S, PROGRESS_PER_MEMBER_S * members, tracked_s)
