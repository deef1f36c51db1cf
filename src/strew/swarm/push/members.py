"""The machines of a plan, in an order that changes as little as possible: each new edge of a tree
costs a handshake.

A zone's machines stand in *batches*. Those that come late begin a new batch, which the last one
feeds from its files. So they get the content in order, and delay nobody. Zones that come late
follow the others in the same way. Machines that have failed stand in batches of their own, after
all others.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator

from msgspec import Struct

from strew.limits.backoff import Backoff
from strew.limits.bounded import BoundedMap
from strew.protocol.messages import PlanMember
from strew.protocol.streams import MEMBERS_MAX, is_dialable
from strew.swarm.push.trees import Group, Trees, alone

LEFT_OUT = Backoff(15.0, 240.0)
"""The time for which a failing machine has no place."""


class _Known(Struct):
    member: PlanMember
    zone: str
    batch: list[str] | None = None
    """None until a plan gives it a place."""
    place: int = 0
    failures: int = 0


class PlanMembers:
    """The machines that have a place, wait for one, or have lost theirs."""

    def __init__(self, me: str, zone: str) -> None:
        self._me = me
        self._zone = zone
        self._present: dict[str, _Known] = {}
        self._away: BoundedMap[str, _Known] = BoundedMap(MEMBERS_MAX)
        self._left_out_until_s: dict[str, float] = {}
        self._batches: dict[str, list[list[str]]] = {zone: []}
        self._other_zones: list[str] = []
        self._far_zones: set[str] = set()
        self._round = 0
        """How often the batches were closed."""
        self._round_of: dict[str, int] = {zone: 0}
        """By zone: the round in which it got its first place."""
        self._open: dict[tuple[str, bool], list[str]] = {}
        """By zone, and by whether they have failed: the batch that new machines join."""
        self.changed = False
        """Whether the next trees differ from the last."""

    def __len__(self) -> int:
        return len(self._present)

    def __contains__(self, peer: object) -> bool:
        return peer in self._present

    def __iter__(self) -> Iterator[str]:
        return iter(self._present)

    def __getitem__(self, peer: str) -> PlanMember:
        return self._present[peer].member

    @property
    def depth(self) -> int:
        """About the most hops from the origin to a machine. Batches that follow each other closely
        add theirs. Most of a long series is so late that it waits for no hop before it."""
        hops = 0
        for batches in self._batches.values():
            in_series = sum([len(batch).bit_length() for batch in batches])
            hops = max(hops, min(in_series, 2 * sum(map(len, batches)).bit_length()))
        return hops * (bool(self._batches[self._zone]) + len(self._other_zones).bit_length())

    def zone_of(self, peer: str) -> str:
        return self._present[peer].zone

    def set_far(self, zones: Iterable[str]) -> None:
        """Let these zones follow all zones of this site, which then waits for no distant one."""
        self._far_zones.update(filter(None, zones))

    def has_failed(self, peer: str) -> bool:
        """Whether a machine has lost its place, now or before."""
        return peer not in self._present or self._present[peer].failures > 0

    def add(self, member: PlanMember, zone: str, *, seen: bool) -> None:
        """Add a machine. One that was removed must have been `seen` since, and not only named."""
        peer = member.id
        if peer in self._present or peer in ("", self._me) or (peer in self._away and not seen):
            return
        if not is_dialable(member):
            return
        known = self._away[peer] = self._away.get(peer) or _Known(member, zone)
        known.member, known.zone = member, zone
        self.restore(peer)

    def restore(self, peer: str) -> None:
        """Add a machine that was removed, unless it is left out."""
        if peer in self._away and peer not in self._left_out_until_s and len(self) < MEMBERS_MAX:
            self._present[peer] = self._away.pop(peer)
            self.changed = True

    def restore_all(self) -> None:
        for peer in list(self._away):
            self.restore(peer)

    def remove(self, peer: str) -> None:
        """Remove a machine. The last one of its batch takes its place."""
        known = self._present.pop(peer, None)
        if known is None:
            return
        self._away[peer] = known
        if known.batch is not None:
            last = known.batch.pop()
            if last != peer:
                known.batch[known.place], self._present[last].place = last, known.place
            known.batch, self.changed = None, True

    def leave_out(self, peer: str, now: float, failures: int = 1) -> None:
        """Remove a machine for a while, unless most would then be left out."""
        known = self._present.get(peer)
        if known is not None and len(self._left_out_until_s) + 1 < len(self):
            known.failures += failures
            self._left_out_until_s[peer] = now + LEFT_OUT.pause_s(known.failures)
            self.remove(peer)

    def pardon(self, peer: str) -> None:
        """Add a machine that has shown a sign of life. After its first failure it follows all
        others, where it delays nobody; that is not possible if other zones come after it."""
        known = self._away.get(peer)
        is_last = known is not None and self._other_zones in ([], [known.zone])
        if is_last and peer in self._left_out_until_s and self._away[peer].failures == 1:
            del self._left_out_until_s[peer]
            self.close_batches()
            self.restore(peer)

    def acquit(self, peer: str) -> None:
        """Forget the failures of a machine that was blamed for another one."""
        if (known := self._present.get(peer) or self._away.get(peer)) and known.failures:
            known.failures = 0
            if self._left_out_until_s.pop(peer, None) is not None or peer in self._present:
                self.remove(peer)  # its place was among those that have failed
                self.restore(peer)

    def take_back(self, now: float) -> None:
        """Add the machines that were left out for long enough."""
        if min(self._left_out_until_s.values(), default=math.inf) <= now:
            for peer in [peer for peer, end_s in self._left_out_until_s.items() if end_s <= now]:
                del self._left_out_until_s[peer]
                self.restore(peer)

    def close_batches(self) -> None:
        """Let machines that come from now on follow all others of their zone."""
        self._open.clear()
        self._round += 1

    def wire(self, is_linked: Callable[[str], bool]) -> Trees:
        """Give all machines a place. Those that are linked with this one come first, because they
        are known to take part. Each stream enters a zone once."""
        self.changed = False
        new = [peer for peer, known in self._present.items() if known.batch is None]
        for peer in sorted(new, key=is_linked, reverse=True):
            self._place(self._present[peer])
        for zone, batches in list(self._batches.items()):
            batches[:] = sorted(filter(None, batches), key=lambda batch: self.has_failed(batch[0]))
            if not batches and zone != self._zone:
                del self._batches[zone], self._round_of[zone]
                self._other_zones[self._other_zones.index(zone)] = self._other_zones[-1]
                self._other_zones.pop()
        trees = Trees()
        self._wire(trees, [self._zone, *self._other_zones], 0)
        return trees

    def _wire(self, trees: Trees, zones: list[str], level: int) -> Group:
        """Wire zones that agree above this level. The origin's zone, if it is among them, is the
        first. It feeds the others of its site, these feed the far ones, and those the late ones."""
        if len(zones) == 1:
            batches = [trees.in_parallel(list(map(alone, b))) for b in self._batches[zones[0]]]
            return trees.in_series([alone(self._me)] * (zones == [self._zone]) + batches)
        parts: dict[tuple[str, ...], list[str]] = {}
        for zone in zones:
            parts.setdefault(tuple(zone.split("/")[level : level + 1]), []).append(zone)
        ranked: dict[tuple[bool, int, bool], list[Group]] = {}
        for part in parts.values():
            first_round = min([self._round_of[zone] for zone in part])
            rank = part[0] != self._zone, first_round, self._far_zones >= {*part}
            ranked.setdefault(rank, []).append(self._wire(trees, part, level + 1))
        return trees.in_series([trees.in_parallel(ranked[rank]) for rank in sorted(ranked)])

    def _place(self, known: _Known) -> None:
        zone = known.zone
        if zone not in self._batches:
            self._batches[zone], self._round_of[zone] = [], self._round
            self._other_zones.append(zone)
        key = zone, known.failures > 0
        if not self._open.get(key):
            self._open[key] = []
            self._batches[zone].append(self._open[key])
        known.batch, known.place = self._open[key], len(self._open[key])
        known.batch.append(known.member.id)
