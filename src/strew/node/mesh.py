"""The members that a node of a large fleet keeps links to while nothing is transferred.

The machines of a site find their gateway only if links connect them (strew.swarm.sites). Random
peers do not ensure that where a fleet has many small sites. In the order of zones and addresses the
machines of a site are next to each other, so each member links to the next few.
"""

from __future__ import annotations

from collections.abc import Iterable
from heapq import nsmallest

from strew.discovery.gossip.protocol import Member
from strew.protocol.messages import PeerId

SUCCESSORS = 3
"""With fewer, one or two machines that take no part in a transfer divide their site."""


class Successors:
    """The members that follow this node in the order of zones and addresses."""

    def __init__(self, me: Member) -> None:
        self._me = me
        self.members: list[Member] = []

    def __contains__(self, peer: PeerId) -> bool:
        return any(member.id == peer for member in self.members)

    def consider(self, members: Iterable[Member]) -> bool:
        """These members are alive. Returns whether the successors have changed."""
        own, before = _place(self._me), self.members
        known = {member.id: member for member in (*before, *members)}
        later = (member for member in known.values() if _place(member) > own)
        self.members = nsmallest(SUCCESSORS, later, key=_place)
        return list(map(_place, self.members)) != list(map(_place, before))


def _place(member: Member) -> tuple[str, str, int]:
    return member.zone, member.host, member.port
