"""Keeps the map of a fleet's sites up to date (strew.telemetry.site_map)."""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from strew.api.formats.values import NodeReport
from strew.discovery.announce.records import NodeRecord
from strew.protocol.messages import PeerId
from strew.telemetry.site_map import ONE_SITE, SiteLinks, SiteMap, SiteMember, site_map_of
from strew.telemetry.steps import Steps

APART_S_PER_MACHINE: Final = 0.001
"""Shortest interval of new maps, 10 s with 10,000 machines. One costs some 10 us for each machine,
so this is 1 % of a core."""


class FleetSites:
    """What nodes announced, and what members that do not announce answered when they were asked."""

    def __init__(self) -> None:
        self.map: SiteMap = ONE_SITE
        """The present map. It is replaced, never changed."""
        self._announced: dict[PeerId, SiteMember] = {}
        self._members: dict[PeerId, SiteMember] = {}
        self._has_news = False
        self._made_s = -math.inf

    def on_announce(self, record: NodeRecord) -> None:
        """A node announced, here or at a tracker with the same database."""
        peer, name = record.peer, record.machine.name if record.machine is not None else ""
        member = SiteMember(
            peer.id, peer.host, peer.port, peer.zone, name, bool(record.follows), record.site_links
        )
        if self._announced.get(peer.id) != member:
            self._announced[peer.id], self._has_news = member, True

    def on_leave(self, peer: PeerId) -> None:
        """A node has left, or its lease has ended."""
        self._has_news |= self._announced.pop(peer, None) is not None

    def set_members(self, nodes: Iterable[tuple[NodeReport, SiteLinks | None]]) -> None:
        """Set all members that do not announce."""
        members = {
            node.id: SiteMember(
                node.id,
                node.host,
                node.port,
                node.zone,
                host_name=node.machine.name if node.machine is not None else "",
                follows=bool(node.follows),
                links=links,
            )
            for node, links in nodes
        }
        self._has_news |= members != self._members
        self._members = members

    def round_trips_s(self, peer: PeerId) -> dict[str, float]:
        """The round trips from a machine to other sites."""
        member = self._announced.get(peer) or self._members.get(peer)
        return self.map.round_trips_s(peer, member.links) if member is not None else {}

    def rate_of(self, peer: PeerId) -> float:
        """The setting `site-rate` of a machine; 0 without."""
        member = self._announced.get(peer) or self._members.get(peer)
        return member.links.rate_bytes_per_s if member is not None and member.links else 0.0

    def is_due(self, now: float) -> bool:
        """Whether `update` should be called."""
        apart_s = APART_S_PER_MACHINE * (len(self._announced) + len(self._members))
        return self._has_news and not 0.0 <= now - self._made_s < apart_s

    def update(self, now: float) -> Steps[None]:
        """Make a new map."""
        self._has_news, self._made_s = False, now
        made = yield from site_map_of(list((self._members | self._announced).values()))
        if self._made_s == now and made != self.map:  # else a later one was begun meanwhile
            self.map = made
