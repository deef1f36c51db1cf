"""Decides which linked peers are *far*: in another site than this node.

Each chunk enters a site once (strew.swarm.sites), and a far link is tuned for distance.
The first of these rules that applies decides:

1. Machines with the same zone are near.
2. Machines whose zones differ above the last level are far: `eu/fra/rack7` and `eu/ams/rack1`. A
   machine without a zone counts as being where its closest peer with a zone is.
3. A zone whose link has turned out to be slow is far from all others for a while.
4. Machines with a long round trip are far. A machine in the *main site* of a large fleet leaves
   this verdict to the other end: a link that is made during a transfer may never see empty queues.
   It is in the main site if its random sample of the fleet is near, and few peers call it far.

Each end of a link sends its verdict (`Distance`), and the link is far if either says so. It counts
as near until the peer's verdict has come.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence

from msgspec import Struct

from strew.protocol.messages import (
    Action,
    Distance,
    DistanceChanged,
    MembersNamed,
    PeerId,
    PlanMember,
    Send,
)
from strew.protocol.zones import network_of, parent_of

NEAR_S = 0.003
"""The longest round trip within a site. Racks are 0.1 to 0.5 ms apart, the availability zones of a
cloud region up to 2 ms."""

EVEN_RATIO, EVEN_MAX_S = 2.0, 0.015
"""Where even the closest peer is farther, as in an overlay network, a site has round trips up to
this multiple of the shortest, and up to this time."""

FAR_ZONE_RATIO = 0.125
"""If this share of the linked machines of a zone is far, others of that zone may be too. Machines
without a zone count as one zone."""

APART_S = 3600.0
"""How long a slow link into a site or a zone is remembered. Then streams are tried again."""


class _Link(Struct):
    zone: str
    host: str
    rtt_s: float
    sent: Distance | None = None
    received: Distance | None = None
    is_far: bool = False


def seems_far(own_zone: str, zone: str, rtt_s: float) -> bool:
    """The verdict on one machine, of a process that has no links."""
    sites = Sites(own_zone)
    actions = sites.on_link(PeerId(""), zone, rtt_s, 0.0)
    sent = (action.message for action in actions if isinstance(action, Send))
    return any(isinstance(message, Distance) and message.is_far for message in sent)


class Sites:
    """Decides which links of one node are far. Its methods return the messages to send, and
    `DistanceChanged` for each link that has become far or near."""

    def __init__(self, zone: str) -> None:
        self._zone = zone
        self._links: dict[PeerId, _Link] = {}
        self._parent = parent_of(zone) if zone else None
        """The parent of this node's zone, or of the one that it counts as being in."""
        self._parent_within_s = -1.0 if zone else NEAR_S
        """A peer with a zone that is this close decides `_parent`."""
        self._near_s = EVEN_MAX_S
        self._apart_until_s = self._slow_until_s = -math.inf
        self._is_apart = False
        self._sample: dict[PeerId, float] = {}
        """The shortest round trip to each sampled member so far; infinite before its first link."""
        self._called_far: set[PeerId] = set()
        """The peers whose own verdict is that this machine is far."""
        self._is_in_main_site = False

    def is_far(self, peer: PeerId) -> bool:
        """Whether a linked peer is in another site."""
        link = self._links.get(peer)
        return link is not None and link.is_far

    def rtt_s(self, peer: PeerId) -> float:
        """The shortest round trip that was measured on the link to a peer."""
        return self._links[peer].rtt_s

    def peers(self, *, far: bool) -> list[PeerId]:
        """The linked peers in other sites, or in this one, whose verdict has come."""
        links = self._links.items()
        return [peer for peer, link in links if link.received is not None and link.is_far == far]

    def is_slow(self, now: float) -> bool:
        """Whether the link of this site has lately been slower than its machines."""
        return self._is_apart or now < self._slow_until_s

    def set_slow(self, now: float) -> None:
        self._slow_until_s = now + APART_S

    def placed(self, members: Sequence[tuple[PlanMember, str]], *, near_only: bool) -> MembersNamed:
        """These machines for a plan, each given with its zone. One that is not linked is taken to
        be where the linked ones of its zone are, or else those of its network."""
        links = self._links.values()
        linked = Counter(link.zone for link in links)
        far = Counter(link.zone for link in links if link.is_far)
        far_zones = {zone for zone, count in far.items() if count >= FAR_ZONE_RATIO * linked[zone]}
        far_zones.update(filter(self._has_other_parent, {zone for _, zone in members}))
        near_networks = {network_of(link.host) for link in links if not link.is_far}
        placed, placed_far = [], set()
        for member, zone in members:
            link = self._links.get(PeerId(member.id))
            is_far = link.is_far if link is not None else zone in far_zones
            if is_far and (zone or network_of(member.host) not in near_networks):
                zone = zone or network_of(member.host)
                placed_far.add(zone)
            if not (is_far and near_only):
                placed.append((member, zone))
        return MembersNamed(tuple(placed), frozenset(placed_far))

    def _has_other_parent(self, zone: str) -> bool:
        return bool(zone) and self._parent is not None and parent_of(zone) != self._parent

    def on_link(
        self,
        peer: PeerId,
        zone: str,
        rtt_s: float,
        now: float,
        sample: Sequence[PeerId] = (),
        host: str = "",
    ) -> list[Action]:
        """A link is up. `sample` are the random members to which this node keeps links."""
        self._links[peer] = _Link(zone, host, math.inf)
        self._sample = {
            member: min(self._sample.get(member, math.inf), self._rtt_s_if_linked(member))
            for member in sample
        }
        return self.on_round_trip(peer, rtt_s, now)

    def _rtt_s_if_linked(self, peer: PeerId) -> float:
        return self._links[peer].rtt_s if peer in self._links else math.inf

    def on_round_trip(self, peer: PeerId, rtt_s: float, now: float) -> list[Action]:
        """A link's round trip is shorter than it seemed: the first packets may have met a queue."""
        link = self._links.get(peer)
        if link is None:
            return []
        link.rtt_s = min(link.rtt_s, rtt_s)
        if peer in self._sample:
            self._sample[peer] = min(self._sample[peer], rtt_s)
        near_s = min(self._near_s, max(NEAR_S, EVEN_RATIO * link.rtt_s))
        parent = self._parent
        if link.zone and link.rtt_s < self._parent_within_s:
            parent, self._parent_within_s = parent_of(link.zone), link.rtt_s / EVEN_RATIO
        if (near_s, parent) == (self._near_s, self._parent):
            return self._judge_again(peer, link, now)
        self._near_s, self._parent = near_s, parent
        return self._judge_all(now)

    def on_distance(self, peer: PeerId, message: Distance, now: float) -> list[Action]:
        """A peer sends its verdict."""
        link = self._links.get(peer)
        if link is None:
            return []
        link.received = message
        (self._called_far.add if message.is_far else self._called_far.discard)(peer)
        if message.apart_s > 0.0 and link.zone == self._zone and not self._is_apart:
            return self.set_apart(now, min(message.apart_s, APART_S))
        return self._judge_again(peer, link, now)

    def on_lost(self, peer: PeerId) -> None:
        """A link has ended."""
        self._links.pop(peer, None)
        self._called_far.discard(peer)

    def set_apart(self, now: float, for_s: float = APART_S) -> list[Action]:
        """Make this zone a site of its own for a while, because its link to others is slow."""
        if self._is_apart or not self._zone:
            return []
        self._is_apart, self._apart_until_s = True, now + for_s
        return self._judge_all(now)

    def review(self, now: float) -> list[Action]:
        """Stop keeping this zone apart if its time is over. To be called when a transfer begins."""
        if not self._is_apart or now < self._apart_until_s:
            return []
        self._is_apart = False
        return self._judge_all(now)

    def _finds_main_site(self) -> bool:
        """Whether the sample and the peers' verdicts show that this node is in the main site.
        Members of the sample that cannot be reached say nothing, unless most are such."""
        sampled = [rtt_s for rtt_s in self._sample.values() if rtt_s < math.inf]
        is_near = 2 * len(sampled) > len(self._sample) and max(sampled) <= self._near_s
        return is_near and len(self._called_far) < FAR_ZONE_RATIO * len(self._links)

    def _judge_again(self, peer: PeerId, link: _Link, now: float) -> list[Action]:
        """Judge a link of which more is known, and all links if that changes whether this node is
        in the main site."""
        if self._finds_main_site() != self._is_in_main_site:
            return self._judge_all(now)
        return self._judge(peer, link, now)

    def _judge_all(self, now: float) -> list[Action]:
        self._is_in_main_site = self._finds_main_site()
        links = self._links.items()
        return [action for peer, link in links for action in self._judge(peer, link, now)]

    def _judge(self, peer: PeerId, link: _Link, now: float) -> list[Action]:
        actions: list[Action] = []
        seems_far = self._seems_far(link)
        apart_s = max(0.0, self._apart_until_s - now) if link.zone == self._zone else 0.0
        sent = link.sent
        if sent is None or sent.is_far != seems_far or (apart_s > 0.0) != (sent.apart_s > 0.0):
            link.sent = Distance(0, seems_far, apart_s)
            actions.append(Send(peer, link.sent))
        is_far = link.received is not None and (seems_far or link.received.is_far)
        if is_far != link.is_far:
            link.is_far = is_far
            actions.append(DistanceChanged(peer, is_far))
        return actions

    def _seems_far(self, link: _Link) -> bool:
        if self._zone and link.zone == self._zone:
            return False
        is_long = link.rtt_s > self._near_s and not self._is_in_main_site
        return self._has_other_parent(link.zone) or self._is_apart or is_long
