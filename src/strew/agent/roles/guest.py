"""The process of a command that moves one artifact in a fleet: `strew get` and `strew push`."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from msgspec import structs

from strew.agent.parts import Core, Network, Storage
from strew.agent.process import Membership, Process
from strew.agent.trust.profile import asks_for_signatures, asks_for_token, hand_made_for
from strew.agent.trust.protection import Protection
from strew.agent.trust.trusting import trust_nobody
from strew.api.server.gate import Guard
from strew.content.reference import Address
from strew.fleet_key import FleetKey
from strew.security.certificates.keyring import Keyring
from strew.settings.settings import Settings
from strew.store.disk import DiskStore


@asynccontextmanager
async def open_guest(
    settings: Settings,
    store: DiskStore,
    key: FleetKey,
    keyring: Keyring | None = None,
    trackers: tuple[Address, ...] = (),
) -> AsyncIterator[Process]:
    """Run a process that follows and trusts no name, and saves nothing. It finds peers at the
    `trackers` and in their hash table, but is no member of gossip."""
    settings, hand_made = structs.replace(settings, follow=()), hand_made_for(settings)
    peer = keyring.holder.command_id() if keyring and keyring.holder else None
    protection = Protection(key, trust_nobody(), hand_made, keyring=keyring)
    core = Core(settings, store, key, protection, peer)
    storage = Storage(core)
    network = Network(
        core,
        storage,
        core.gossiping(trackers) if trackers else None,
        trackers,
        lambda issuers: hand_made and hand_made.renewed_by(issuers.certificate),
    )
    process = Process(core, storage, network)
    guard = Guard(strict=asks_for_token(settings), signed_only=asks_for_signatures(settings))
    async with process.listening(process.peer_application(guard)):
        await process.join(Membership(core.trusting.admits, is_member=False))
        yield process
