"""The process of a command that moves one artifact in a fleet: `strew get` and `strew push`."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from cryptography import x509
from msgspec import structs

from strew.agent.metered import MeteredProcess
from strew.agent.observe.metrics import AgentMetrics
from strew.agent.parts import Core, Network, Storage
from strew.agent.process import Membership, Process
from strew.api.server.gate import Guard
from strew.content.reference import Address
from strew.security.certificates.keyring import Keyring
from strew.security.certificates.parsing import certified_by
from strew.security.fleet_key import FleetKey
from strew.security.members.protection import Protection, hand_made_for
from strew.security.members.trusting import trust_nobody
from strew.settings.settings import Settings
from strew.store.disk import DiskStore


@asynccontextmanager
async def open_guest(
    settings: Settings,
    store: DiskStore,
    keyring: Keyring,
    trackers: tuple[Address, ...] = (),
    shared: FleetKey | None = None,
) -> AsyncIterator[Process]:
    """Run a process that follows and trusts no name, and saves nothing. It finds peers at the
    `trackers`, and in their hash table if that is open or it has the `shared` key. It is no member
    of gossip. The keyring must have its certificate."""
    settings, peer = structs.replace(settings, follow=()), None
    if (hand_made := hand_made_for(settings)) is not None:
        keyring = hand_made.keyring
    else:
        assert keyring.files is not None
        peer = certified_by(x509.load_pem_x509_certificate(keyring.files.chain)).command_id()
    protection = Protection(keyring, trust_nobody(), hand_made=hand_made, key=shared)
    core = Core(settings, store, protection, AgentMetrics(), peer)
    storage = Storage(core)
    network = Network(
        core,
        storage,
        core.gossiping(trackers) if trackers and (settings.dht_open or shared) else None,
        trackers,
        lambda issuers: hand_made and hand_made.renewed_by(issuers.certificate),
    )
    process = MeteredProcess(core, storage, network)
    async with process.listening(process.peer_application(Guard())):
        await process.join(Membership(core.trusting.admits, is_member=False))
        yield process
