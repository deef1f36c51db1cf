"""The trackers and first nodes that the fleet has recorded as issuers."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from strew.agent.fleet.known_names import KnownNames
from strew.content.reference import Address
from strew.protocol.publication import Publication
from strew.protocol.records import Eviction, FleetRecord, Issuing

if TYPE_CHECKING:
    from strew.api.server.gate import Gate
    from strew.tracker.view.fleet import FleetView

ISSUERS_MAX = 16
"""A process asks at most this many issuers, the newest first. The others have been replaced."""


class RecordKeeper(Protocol):
    """What answers for the fleet at an issuer: its tracker, or else its publisher by gossip."""

    @property
    def gate(self) -> Gate: ...

    @property
    def fleet(self) -> FleetView: ...

    async def withdraw(self, what: FleetRecord, *, not_before_s: float = 0.0) -> Publication:
        """Sign, save and spread a record. Raises StrewError."""


def issuers_in(names: KnownNames, own: str) -> list[Address]:
    """The addresses of the recorded issuers that are not evicted, apart from the one with the id
    `own`."""
    index = names.by_gossip()
    found = sorted(index.of_kind(Issuing), key=lambda signed: -signed.envelope.version)
    others = [signed.record for signed in found if signed.record.peer != own]
    addresses = (each.address for each in others if index.find(Eviction, each.peer) is None)
    return list(dict.fromkeys(addresses))[:ISSUERS_MAX]
