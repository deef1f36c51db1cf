"""The machines to which a tracker has a node keep links, so that links connect each site.

A site takes one copy only if its machines are linked when a transfer begins. Gossip sees to that
(strew.node.mesh), but needs UDP and knows one address of each member. So a tracker groups the nodes
by their zone, or else by their NAT, and names those that are next to a node in the order of
addresses. Gossip uses the same order, so where it works these links exist already.
"""

from bisect import bisect_left, bisect_right, insort
from typing import NamedTuple

from strew.discovery.announce.address import is_behind_nat
from strew.discovery.announce.protocol import NEARBY_MAX
from strew.discovery.announce.records import NodeRecord
from strew.protocol.messages import PeerId
from strew.protocol.zones import canonical


class _Position(NamedTuple):
    group: str
    host: str
    port: int
    id: PeerId


class SiteOrder:
    """The nodes that follow names and have announced an address, in that order."""

    def __init__(self) -> None:
        self._order: list[_Position] = []
        self._positions: dict[PeerId, _Position] = {}

    def put(self, record: NodeRecord) -> None:
        """Add or move a node that has announced."""
        position = _position_of(record)
        if position != self._positions.get(record.peer.id):
            self.discard(record.peer.id)
            if position is not None:
                self._positions[position.id] = position
                insort(self._order, position)

    def discard(self, peer: PeerId) -> None:
        """Remove a node that is gone."""
        if (position := self._positions.pop(peer, None)) is not None:
            del self._order[bisect_left(self._order, position)]

    def around(self, record: NodeRecord) -> list[PeerId]:
        """The nodes before and after one, which need not have been put yet."""
        own, order, count = _position_of(record), self._order, NEARBY_MAX // 2
        if own is None:
            return []
        start, end = bisect_left(order, own), bisect_right(order, own)
        positions = order[max(0, start - count) : start] + order[end : end + count]
        return [
            position.id
            for position in positions
            if position.group == own.group and position.id != own.id
        ]


def _position_of(record: NodeRecord) -> _Position | None:
    peer, own = record.peer, record.addresses
    if not (own and record.follows):
        return None
    group = canonical(peer.zone) or (peer.host if is_behind_nat(peer.host, own) else "")
    return _Position(group, own[0], peer.port, peer.id)
