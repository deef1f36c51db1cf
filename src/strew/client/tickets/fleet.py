"""The fleet of a ticket: settings, certificates and the node of one machine.

It is a fleet without a tracker, in profile strict unless the ticket says otherwise. The key of its
certificate authority follows from the fleet key, so each machine issues its own certificate, and
nothing but the ticket has to be passed on. All state of the node is in a temporary folder.
"""

import asyncio
import datetime
import secrets
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from types import MappingProxyType
from typing import Final

from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import structs

from strew.agent.process import Process, open_process
from strew.agent.trust.trusting import trusting_of
from strew.api.client import Clients
from strew.api.connection import CONNECT_WITHIN_S
from strew.api.gate import Guard, Handler
from strew.client.connection import listen_towards, member_clients
from strew.client.temp_folder import temporary_folder
from strew.client.text import first_few
from strew.client.tickets.ticket import Ticket
from strew.content.manifest import Manifest
from strew.content.reference import Address, Name
from strew.errors import IntegrityError, NotFoundError, PeerError, UnavailableError
from strew.fleet import FleetKey
from strew.limits.backoff import Backoff
from strew.security.certificates.authority import ISSUED_FOR_MAX_S, Authority
from strew.security.certificates.files import write_private, write_public
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from strew.tasks import Tasks, in_thread

NAME: Final = Name("shared", "latest")
"""The only name of the fleet. Its machines follow it, so the origin plans with them at once."""

CLOCKS_DIFFER: Final = datetime.timedelta(days=30)
"""Certificates begin this long ago, so that a machine with a wrong clock still takes part."""

NEXT_ADDRESS_S: Final = 0.25
"""Head start of an address before the next one of the ticket (RFC 8305, section 5)."""

REACH_WITHIN_S: Final = 2 * CONNECT_WITHIN_S
REACH_TRIES: Final = 4
REACH_PAUSES: Final = Backoff(0.2, 2.0)
"""The sharer is tried at least this long and this often: hundreds of machines may come at once."""


@dataclass(frozen=True, slots=True)
class TicketFleet:
    """What this machine needs to run a node in the fleet of a ticket."""

    key: FleetKey
    settings: Settings
    sharer: Address | None = None
    """Where this machine reaches the sharer; None for the sharer itself."""

    def node(
        self,
        store: DiskStore,
        guard: Guard | None = None,
        pages: Mapping[str, Handler] = MappingProxyType({}),
    ) -> AbstractAsyncContextManager[Process]:
        """A member of the fleet. Without a `guard` that has tokens, nobody can publish there."""
        return open_process(
            self.settings,
            store,
            self.key,
            seeds=(self.sharer,) if self.sharer is not None else (),
            guard=guard,
            trusting=trusting_of(structs.replace(self.settings, profile="lab"), self.key),
            pages=pages,
        )


def fleet_settings(
    own: Settings,
    key: FleetKey,
    folder: Path,
    listen: Address,
    hosts: Sequence[str] = (),
    *,
    encrypts: bool,
) -> Settings:
    """The settings of a node whose data folder is `folder`, with a certificate for `hosts`. Those
    of the machine, such as its rates and its zone, are kept; those of another fleet are not. Raises
    DiskError if the certificate cannot be written."""
    settings = structs.replace(
        own,
        data=folder,
        listen=listen,
        join=(),
        follow=(),
        fleet_key=key.text,
        token=None,
        trust=(),
        sign_with=None,
        publish_token=True,
        signed_requests=True,
        dht_open=False,
        mirror=(),
        store_limit_bytes=None,
        keep=None,
        keep_for_s=None,
        profile="lab",
        tls_ca=None,
        tls_cert=None,
        tls_key=None,
        tls_issuer=None,
    )
    if not encrypts:
        return settings
    since = datetime.datetime.now(datetime.UTC) - CLOCKS_DIFFER
    authority = Authority.derived(key.proof(b"ticket authority"), folder, "strew ticket", since)
    issued = authority.issue(secrets.token_hex(16), hosts, since, for_s=ISSUED_FOR_MAX_S)
    ca, certificate, private = folder / "ca.pem", folder / "node.pem", folder / "node.key"
    write_public(ca, authority.certificate.public_bytes(Encoding.PEM))
    write_public(certificate, issued.certificate)
    write_private(private, issued.key)
    return structs.replace(
        settings, profile="strict", tls_ca=ca, tls_cert=certificate, tls_key=private
    )


@asynccontextmanager
async def joined(
    ticket: Ticket, own: Settings, port: int = 0
) -> AsyncIterator[tuple[TicketFleet, Manifest]]:
    """The fleet of a ticket for a node at `port`, and the manifest of its artifact. Raises
    UnavailableError if the sharer cannot be reached, and DiskError."""
    with temporary_folder(own.data) as folder:
        listen = Address("0.0.0.0", port)
        settings = await in_thread(
            fleet_settings, own, ticket.key, folder, listen, encrypts=ticket.encrypts
        )
        async with member_clients(settings, ticket.key) as clients:
            sharer, raw = await _reach(ticket, clients)
        manifest = await in_thread(Manifest.parse, raw)
        if manifest.id != ticket.artifact:
            raise IntegrityError(f"{sharer} sent the manifest of another artifact")
        listen = listen_towards(sharer)._replace(port=port)
        settings = structs.replace(settings, listen=listen, at=(sharer,), follow=(str(NAME),))
        yield TicketFleet(ticket.key, settings, sharer), manifest


async def _reach(ticket: Ticket, clients: Clients) -> tuple[Address, bytes]:
    """The first address of the ticket at which the sharer answers, and the manifest from there."""
    loop = asyncio.get_running_loop()
    until_s, failures = loop.time() + REACH_WITHIN_S, 0
    while loop.time() < until_s or failures < REACH_TRIES:
        if (address := await _first_to_answer(ticket, clients)) is not None:
            with suppress(UnavailableError, NotFoundError):
                return address, await clients.at(address).held_manifest(ticket.artifact)
        failures += 1
        await asyncio.sleep(REACH_PAUSES.pause_s(failures))
    raise UnavailableError(
        f"cannot reach the machine that shares it at {first_few(ticket.hosts, 3)}, "
        f"port {ticket.port}",
        hint="check that it still shares it; if there is a firewall, open a port for TCP and UDP, "
        "and share with --listen :PORT",
    )


async def _first_to_answer(ticket: Ticket, clients: Clients) -> Address | None:
    """Other machines may have the same private addresses as the sharer, but not its key."""

    async def answer(place: int, address: Address) -> Address:
        await asyncio.sleep(place * NEXT_ADDRESS_S)
        await clients.at(address).node()
        return address

    async with Tasks() as tasks:
        attempts = [tasks.submit(answer(*each)) for each in enumerate(ticket.addresses)]
        for attempt in asyncio.as_completed(attempts):
            with suppress(PeerError, NotFoundError):
                return await attempt
    return None
