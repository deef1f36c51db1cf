"""The members that a node of a large fleet keeps links to while nothing is transferred.

The machines of a site find their gateway only if links connect them (strew.swarm.sites). Random
peers do not ensure that where a fleet has many small sites. In the order of zones and addresses the
machines of a site are next to each other, so each member links to the next few: its *successors*.

It also links to a random *sample* of the fleet. Over these links a manifest reaches all machines in
a few steps, and they tell whether this machine is in the fleet's main site (strew.protocol.sites).
"""

from __future__ import annotations

from collections.abc import Iterable
from heapq import nsmallest

from blake3 import blake3

from strew.discovery.gossip.protocol import Member
from strew.protocol.messages import PeerId

SUCCESSORS = 3
"""The number of successors. With fewer, one or two machines that take no part in a transfer divide
their site."""

SAMPLED = 4
"""The size of the sample. With fewer, more machines take their site for the main one by chance.
With more, each transfer has more neighbours to keep informed."""


class Mesh:
    """The successors and the sample of one node."""

    def __init__(self, me: Member) -> None:
        self._me = me
        self.successors: list[Member] = []
        self.sample: list[Member] = []

    @property
    def members(self) -> list[Member]:
        return [*self.successors, *self.sample]

    def __contains__(self, peer: PeerId) -> bool:
        return any(member.id == peer for member in self.members)

    def consider(self, members: Iterable[Member]) -> bool:
        """Choose the successors and the sample again, with these living members as further
        candidates. Returns whether the mesh has changed."""
        own, before = _place(self._me), self.members
        known = {member.id: member for member in (*before, *members)}
        known.pop(self._me.id, None)
        later = (member for member in known.values() if _place(member) > own)
        self.successors = nsmallest(SUCCESSORS, later, key=_place)
        self.sample = nsmallest(SAMPLED, known.values(), key=self._lot)
        return list(map(_place, self.members)) != list(map(_place, before))

    def _lot(self, member: Member) -> bytes:
        """A sort key for the sample. It is random, but the same each time, so that the sample
        rarely changes."""
        return blake3(f"{self._me.id} {member.id}".encode()).digest(8)


def _place(member: Member) -> tuple[str, str, int]:
    return member.zone, member.host, member.port
