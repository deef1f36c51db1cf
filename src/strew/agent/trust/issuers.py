"""The trackers that the fleet has recorded as issuers of certificates."""

from strew.agent.fleet.known_names import KnownNames
from strew.content.reference import Address
from strew.protocol.records import Eviction, Issuing

ISSUERS_MAX = 16
"""A process asks at most this many issuers, the newest first. The others have been replaced."""


def issuers_in(names: KnownNames, own: str) -> list[Address]:
    """The addresses of the recorded issuers that are not evicted, apart from the one with the id
    `own`."""
    index = names.by_gossip()
    found = sorted(index.of_kind(Issuing), key=lambda signed: -signed.envelope.version)
    others = [signed.record for signed in found if signed.record.peer != own]
    addresses = (each.address for each in others if index.find(Eviction, each.peer) is None)
    return list(dict.fromkeys(addresses))[:ISSUERS_MAX]
