"""The parts that the sharer and the receivers of a ticket have in common."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import structs

from strew import clocks
from strew.agent.parts import Core, Network, Storage
from strew.agent.process import Membership
from strew.agent.trust.profile import asks_for_signatures, hand_made_for
from strew.agent.trust.protection import Protection
from strew.agent.trust.trusting import trusting_of
from strew.api.server.gate import Guard
from strew.content.reference import Address
from strew.fleet_key import FleetKey
from strew.protocol.publication import Admits
from strew.security.access.confinement import Confinement
from strew.settings.settings import Settings
from strew.store.disk import DiskStore

if TYPE_CHECKING:
    from strew.agent.trust.hand_made import HandMade
    from strew.security.vault import Vault


def ticket_core(
    settings: Settings, store: DiskStore, key: FleetKey, hand_made: HandMade | None = None
) -> Core:
    """Build the core of a ticket's node. It has a hand-made certificate, or else no TLS."""
    trusting = trusting_of(structs.replace(settings, profile="lab"), key)
    protection = Protection(None, trusting, hand_made or hand_made_for(settings))
    return Core(settings, store, key, protection)


def ticket_network(
    core: Core, storage: Storage, confinement: Confinement, seeds: tuple[Address, ...] = ()
) -> Network:
    """Build the network of a ticket's node. It prefers IPv4, because most machines have that."""
    return Network(core, storage, core.gossiping(seeds, prefers_ipv4=True), confinement=confinement)


def ticket_guard(settings: Settings, confinement: Confinement, vault: Vault | None = None) -> Guard:
    """Build the access rules of a ticket's node. Publishing there needs a token of `vault`."""
    signed_only = asks_for_signatures(settings)
    return Guard(vault=vault, strict=True, signed_only=signed_only, confinement=confinement)


def ticket_membership(confinement: Confinement, trusts: Admits) -> Membership:
    """Make the membership of a ticket's node. It has no part in the hash table, which would keep
    entries for any artifact."""
    return Membership(
        lambda record: confinement.admits_name(record) and trusts(record),
        incarnation=int(clocks.unix_s() * 1000),
        has_dht=False,
    )
