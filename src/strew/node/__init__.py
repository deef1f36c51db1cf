"""One machine's swarms and sources of peers, without I/O. Agents and the simulator run it."""

from strew.discovery.gossip.gossip import FollowsChanged, Moved, SeedsResolved, TrustChanged
from strew.node.node import Node
from strew.node.peers import PeerBook
from strew.node.pending import (
    Obtain,
    PeersNamed,
    Published,
    PublishedHere,
    Remembered,
    SourceNamed,
    Withdrawn,
)

__all__ = [
    "FollowsChanged",
    "Moved",
    "Node",
    "Obtain",
    "PeerBook",
    "PeersNamed",
    "Published",
    "PublishedHere",
    "Remembered",
    "SeedsResolved",
    "SourceNamed",
    "TrustChanged",
    "Withdrawn",
]
