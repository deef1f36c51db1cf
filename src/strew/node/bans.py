"""Bans: the peers that this node does not deal with for a while, and why.

A ban protects a fetch from a peer that costs more than it brings, while others have the same
chunks. It must never stop a fetch. So the only peer that has a missing chunk is banned for wrong
bytes and protocol violations alone, and briefly; all bans are shortened when nothing arrives any
more; and a node that fetches nothing bans for a short time only.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from strew.limits.bounded import BoundedMap
from strew.protocol.messages import Ban, PeerId

SHORT_S = 10.0
"""A short ban. Lower: a machine with a broken disk reads and refuses its chunks more often. Higher:
a source that was repaired is asked late."""

Durations = Mapping[Ban, float]
"""How long each ban lasts, in seconds; 0: the peer is not banned."""

USUAL: Durations = {
    Ban.BAD_CHUNKS: 600.0,
    Ban.BREACH: 600.0,
    Ban.STALLED: 60.0,
    Ban.DUPLICATES: 60.0,
}
"""The durations while other peers have what this node lacks."""

ONLY_SOURCE: Durations = {
    Ban.BAD_CHUNKS: SHORT_S,
    Ban.BREACH: SHORT_S,
    Ban.STALLED: 0.0,
    Ban.DUPLICATES: 0.0,
}
"""The durations for the only peer that has a missing chunk."""

IDLE: Durations = {**ONLY_SOURCE, Ban.DUPLICATES: SHORT_S}
"""The durations at a node that lacks nothing. It may be the only one that has what the peer
lacks."""

BANS_MAX = 4096

REASON_CHARS_MAX = 256
"""Length of a ban's reason: one line."""


class BannedPeer(Struct, frozen=True):
    """The ban of one peer."""

    ban: Ban
    reason: str
    since_s: float
    until_s: float


class Bans:
    """The bans of one node."""

    def __init__(self) -> None:
        self._banned: BoundedMap[PeerId, BannedPeer] = BoundedMap(BANS_MAX)
        self.changes = 0
        """A counter that grows with each change of the bans."""

    def __len__(self) -> int:
        return len(self._banned)

    def begin(self, peer: PeerId, ban: Ban, reason: str, now: float, durations: Durations) -> float:
        """Ban a peer. Returns for how many seconds."""
        for_s = durations[ban]
        if for_s > 0.0:
            self.changes += 1
            if len(self._banned) >= BANS_MAX:
                self._banned.retain(lambda banned: banned.until_s > now)
            self._banned[peer] = BannedPeer(ban, reason[:REASON_CHARS_MAX], now, now + for_s)
        return for_s

    def shorten(self, now: float) -> bool:
        """Shorten each ban to that of an only source, because nothing arrives and a banned peer may
        have what is missing. Returns whether that ended any ban."""
        before = len(self._banned)
        self.changes += 1
        for peer, banned in list(self._banned.items()):
            until_s = min(banned.until_s, banned.since_s + ONLY_SOURCE[banned.ban])
            if until_s <= now:
                del self._banned[peer]
            else:
                self._banned[peer] = replace(banned, until_s=until_s)
        return len(self._banned) < before

    def until_s(self, peer: PeerId) -> float:
        """When the peer's ban ends; 0 if it has none."""
        banned = self._banned.get(peer)
        return banned.until_s if banned is not None else 0.0

    def snapshot(self, now: float) -> list[dict[str, Any]]:
        """Plain data for status and dashboard: the bans in force, with the seconds left."""
        return [
            {
                "id": peer,
                "ban": banned.ban.value,
                "reason": banned.reason,
                "left_s": banned.until_s - now,
            }
            for peer, banned in self._banned.items()
            if banned.until_s > now
        ]
