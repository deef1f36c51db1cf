"""Gossip of one node without a process, to which a test brings rumours."""

import random
from types import SimpleNamespace
from typing import Any

from strew.agent.fleet.gossip_fleet import NodeGossip
from strew.agent.fleet.known_names import KnownNames, TrackerNames
from strew.content.digest import ArtifactId
from strew.discovery.gossip.gossip import Gossip, PublicationAdded
from strew.discovery.gossip.protocol import Held, Holder, Member, Ping, Rumour
from strew.protocol.messages import DatagramReceived, swarm_key_of
from strew.protocol.publication import HoldingState, Publication
from strew.tracker.service import Tracker
from tests.discovery.announce.makers import peer_id

ME = Member(peer_id(1000), "127.0.0.1", 8000)
MESSENGER = Member(peer_id(1001), "127.0.0.1", 8001)


def member(number: int, **fields: Any) -> Member:
    """The member with the id and port of `announce(number)`. It follows app:*."""
    values = {"follows": ("app:*",), "incarnation": 1000} | fields
    return Member(peer_id(number), "127.0.0.1", 7000 + number, **values)


class Rumours:
    """`view` is what the node knows. With `tracker` it is the node in that one's process."""

    def __init__(self, tracker: Tracker | None = None) -> None:
        self.gossip = Gossip(ME, random.Random(1), 0.0, ())
        node = SimpleNamespace(gossip=self.gossip)
        self.driver: Any = SimpleNamespace(node=node, participation=lambda _: None)
        unused: Any = None
        names = KnownNames(self.driver) if tracker is None else TrackerNames(self.driver, tracker)
        self.view = NodeGossip(self.driver, names, unused, {}, unused, unused, unused, unused)
        self._sequence = 0
        if tracker is not None:
            tracker.fleet.gossip = self.view

    def bring(self, *rumours: Rumour) -> None:
        self._sequence += 1
        message = Ping(MESSENGER, self._sequence, rumours)
        self.gossip.handle(DatagramReceived(MESSENGER.host, MESSENGER.port, message), 0.0)

    def bring_holding(self, number: int, artifact: ArtifactId, have: int, chunk_count: int) -> None:
        """A member has so many chunks; a `chunk_count` of 0 says that it deleted them."""
        state: HoldingState = "seeding" if 0 < have == chunk_count else "fetching"
        key = swarm_key_of(artifact)
        self.bring(Held(peer_id(number), key, have, chunk_count, b"", self._sequence + 1, state))

    def publish(self, record: Publication, at: Member = ME) -> None:
        self.gossip.handle(PublicationAdded(record, (Holder(at.id, at.host, at.port),)), 0.0)
