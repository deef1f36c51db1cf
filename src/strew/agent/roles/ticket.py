"""The parts that the sharer and the receivers of a ticket have in common."""

from __future__ import annotations

from typing import TYPE_CHECKING

from strew import clocks
from strew.agent.parts import Core, Network, Storage
from strew.agent.process import Membership
from strew.content.reference import Address
from strew.protocol.publication import Admits
from strew.security.access.confinement import Confinement
from strew.security.certificates.keyring import Keyring
from strew.security.fleet_key import FleetKey
from strew.security.members.protection import Protection
from strew.security.members.trusting import trusting_of
from strew.settings.settings import Settings
from strew.store.disk import DiskStore

if TYPE_CHECKING:
    from strew.agent.observe.metrics import AgentMetrics


def ticket_core(
    settings: Settings, store: DiskStore, keyring: Keyring, metrics: AgentMetrics | None
) -> Core:
    """Build the core of a ticket's node. The fleet key of the settings is that of the ticket."""
    assert settings.fleet_key is not None
    assert keyring.holder is not None
    protection = Protection(keyring, trusting_of(settings), key=FleetKey.parse(settings.fleet_key))
    return Core(settings, store, protection, metrics, keyring.holder.peer_id())


def ticket_network(
    core: Core, storage: Storage, confinement: Confinement, seeds: tuple[Address, ...] = ()
) -> Network:
    """Build the network of a ticket's node. It prefers IPv4, because most machines have that."""
    return Network(core, storage, core.gossiping(seeds, prefers_ipv4=True), confinement=confinement)


def ticket_membership(confinement: Confinement, trusts: Admits) -> Membership:
    """Make the membership of a ticket's node. It has no part in the hash table, which would keep
    entries for any artifact. As nothing more is published, it needs no mesh either."""
    return Membership(
        lambda record: confinement.admits_name(record) and trusts(record),
        incarnation=int(clocks.unix_s() * 1000),
        has_dht=False,
        keeps_mesh=False,
    )
