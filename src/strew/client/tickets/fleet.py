"""The fleet of a ticket: settings, certificates and the node of one machine.

It is a fleet without a tracker, whose authority follows from the ticket's key. So each machine
issues its own certificate, and nothing but the ticket has to be passed on. All state of the node is
in memory or in a temporary folder.

No certificate makes its holder a full member: each node is confined to the artifact of the ticket
(strew.security.access.confinement).
"""

import asyncio
import os
import secrets
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from msgspec import structs

from strew.agent.process import Process
from strew.agent.roles.receiver import open_receiver
from strew.api.client.client import Clients
from strew.api.client.connection import CONNECT_WITHIN_S
from strew.api.client.negotiating import Negotiator
from strew.client.connection import listen_towards
from strew.client.fleet.waiting import Retry, retrying
from strew.client.machine.data_folders import is_loopback
from strew.client.machine.temp_folder import temporary_folder
from strew.client.output.text import first_few
from strew.client.tickets.ticket import HOSTS_MAX, Ticket
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Address, Name
from strew.errors import IntegrityError, NotFoundError, PeerError, StrewError, UnavailableError
from strew.limits.backoff import Backoff
from strew.net.sockets.hosts import ALL_INTERFACES, first_host, ipv6_hosts, local_hosts
from strew.net.sockets.listening import ALL_V4, ALL_V6
from strew.net.sockets.paths import connected, small_socket
from strew.protocol_number import MismatchError
from strew.security.access.confinement import Confinement
from strew.security.certificates.authority import LOOPBACK_HOSTS, Authority
from strew.security.certificates.identity import NODE_DIGITS, TRACKER_HOST, Certified
from strew.security.certificates.keyring import Keyring
from strew.security.fleet_key import FleetKey
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from strew.tasks import Tasks, in_thread

NAME: Final = Name("shared", "latest")
"""The only name of the fleet. Its machines follow it, so the origin plans with them at once."""

NEXT_ADDRESS_S: Final = 0.25
"""Head start of an address before the next one of the ticket (RFC 8305, section 5)."""

ACCEPT_WITHIN_S: Final = 2.0
"""After this time without a TCP connection a machine counts as out of reach, where there is another
route. The kernel accepts one however busy the process is, and repeats a lost SYN after 1 s."""

REACH_WITHIN_S: Final = 2 * CONNECT_WITHIN_S
REACH_TRIES: Final = 4
REACH_PAUSES: Final = Backoff(0.2, 2.0)
"""The sharer is tried at least this long and this often: hundreds of machines may come at once."""


class _UnreachedError(UnavailableError):
    """No address has given the manifest in one attempt."""


class Contact(NamedTuple):
    """A member that has answered, and the manifest from there. Through a tunnel only TCP reaches
    it, and its address says nothing about the network."""

    address: Address
    raw: bytes
    is_tunnel: bool = False


@dataclass(frozen=True, slots=True)
class TicketFleet:
    """What this machine needs to run a node in the fleet of a ticket."""

    keyring: Keyring
    settings: Settings
    confinement: Confinement
    sharer: Address | None = None
    """Where this machine reaches the sharer, or another member in its place; None for the sharer
    itself."""
    seeds: tuple[Address, ...] = ()
    escort: Callable[[Process], AbstractAsyncContextManager[object]] = nullcontext
    """A context that is open while the node runs."""
    final: Callable[[Process], Coroutine[None, None, Manifest]] | None = None
    """Waits for the final manifest, if the ticket is that of a provisional artifact."""

    @asynccontextmanager
    async def node(self, store: DiskStore) -> AsyncIterator[Process]:
        """Run a member of the fleet that receives its artifact."""
        opened = open_receiver(self.settings, store, self.keyring, self.confinement, self.seeds)
        async with opened as process, self.escort(process):
            yield process


def all_interfaces(port: int) -> Address:
    """Where to listen for all machines: with IPv6 too, if this one has such an address. A port that
    is taken for IPv4 must be an error, and no reason to do without IPv4."""
    return Address(ALL_V6 if ipv6_hosts() and is_free(port) else ALL_V4, port)


def is_free(port: int) -> bool:
    """Whether this process could listen on a port."""
    try:
        socket.create_server(("", port)).close()
    except OSError:
        return False
    return True


def hosts_of(listen: Address) -> tuple[str, ...]:
    """The addresses at which others may reach this machine, those of the default routes first."""
    defaults = (first_host(listen, (), prefers_ipv4=prefers) for prefers in (True, False))
    others = local_hosts(listen) if listen.host in ALL_INTERFACES else []
    return tuple(dict.fromkeys((*defaults, *others)))[:HOSTS_MAX]


def ticket_keyring(key: FleetKey, *, is_sharer: bool = False) -> Keyring:
    """The keyring of a new machine. The sharer's certificate is that of an issuer, so it is valid
    at any address, and publishes until the node is confined."""
    holder = Certified(secrets.token_hex(NODE_DIGITS // 2))
    hosts = (TRACKER_HOST,) if is_sharer else LOOPBACK_HOSTS
    return Keyring(Authority.of_key(key).in_memory(holder, hosts), holder=holder)


def fleet_settings(
    own: Settings, key: FleetKey, folder: Path, listen: Address, *, encrypts: bool
) -> Settings:
    """The settings of a node whose data folder is `folder`. Those of the machine, such as its rates
    and its zone, are kept; those of another fleet are not."""
    return structs.replace(
        own,
        data=folder,
        listen=listen,
        join=(),
        follow=(),
        fleet_key=key.text,
        token=None,
        trust=(),
        sign_with=None,
        plain_payload=not encrypts,
        dht_open=False,
        mirror=(),
        store_limit_bytes=None,
        keep=None,
        keep_for_s=None,
        tls_ca=None,
        tls_cert=None,
        tls_key=None,
        tls_issuer=None,
    )


async def reach_sharer(ticket: Ticket, clients: Clients) -> Contact:
    """The sharer at the first address of the ticket that answers. Raises UnavailableError
    and MismatchError."""
    reached = await reach_member(ticket.addresses, ticket.artifact, clients)
    if isinstance(reached, Contact):
        return reached
    raise UnavailableError(
        f"cannot reach the machine that shares it at {first_few(ticket.hosts, 3)}, "
        f"port {ticket.port}: {reached.message}",
        hint="check that it still shares it; if there is a firewall, open a port for TCP and UDP, "
        "and share with --listen :PORT",
    )


@asynccontextmanager
async def joined(
    ticket: Ticket,
    own: Settings,
    port: int = 0,
    reach: Callable[[Ticket, Clients], Awaitable[Contact]] = reach_sharer,
) -> AsyncIterator[tuple[TicketFleet, Manifest]]:
    """The fleet of a ticket for a node at `port`, and the manifest of its artifact. Raises
    UnavailableError if the sharer cannot be reached, and DiskError."""
    with temporary_folder(own.data) as folder:
        listen = all_interfaces(port)
        settings = fleet_settings(own, ticket.key, folder, listen, encrypts=ticket.encrypts)
        keyring = ticket_keyring(ticket.key)
        clients = Clients(Negotiator(keyring))
        clients.open()
        try:
            sharer, _, is_tunnel = contact = await reach(ticket, clients)
        finally:
            await clients.close()
        manifest = await manifest_from(contact, ticket.artifact)
        if is_loopback(sharer) and not is_tunnel:
            listen = listen_towards(sharer)._replace(port=port)
        settings = structs.replace(settings, listen=listen, at=(sharer,), follow=(str(NAME),))
        provisional = manifest.id if manifest.is_provisional else None
        confinement = Confinement(str(NAME), manifest.id, provisional=provisional)
        seeds = () if is_tunnel else (sharer,)
        yield TicketFleet(keyring, settings, confinement, sharer, seeds), manifest


async def manifest_from(contact: Contact, artifact: ArtifactId) -> Manifest:
    """Parse the manifest that a member has sent. Raises IntegrityError if it is another one."""
    manifest = await in_thread(Manifest.parse, contact.raw)
    if manifest.id != artifact:
        raise IntegrityError(f"{contact.address} sent the manifest of another artifact")
    return manifest


async def reach_member(
    addresses: Sequence[Address], artifact: ArtifactId, clients: Clients
) -> Contact | StrewError:
    """The member at the first address that answers. If none does, however often it is tried, the
    error of the last attempt. Raises MismatchError."""

    async def attempt() -> Contact:
        if isinstance(reached := await _contact(addresses, artifact, clients, None), Contact):
            return reached
        if isinstance(reached, MismatchError):
            raise MismatchError(reached.other)
        raise _UnreachedError(reached.message)

    rule = Retry((_UnreachedError,), REACH_WITHIN_S, tries_min=REACH_TRIES, pauses=REACH_PAUSES)
    try:
        return await retrying(attempt, rule)
    except _UnreachedError as error:
        return error


async def reach_at_once(
    addresses: Sequence[Address], artifact: ArtifactId, clients: Clients
) -> Contact | None:
    """Try once to reach a member, at the addresses that accept a connection in time. None if it
    fails: the caller has another route."""
    until_s = asyncio.get_running_loop().time() + ACCEPT_WITHIN_S
    reached = await _contact(addresses, artifact, clients, until_s)
    return reached if isinstance(reached, Contact) else None


async def first_to_accept(addresses: Sequence[Address]) -> Address | None:
    """The first address that accepts a connection in time."""
    until_s = asyncio.get_running_loop().time() + ACCEPT_WITHIN_S
    first = await _first(addresses, partial(_knock, until_s=until_s))
    return first if isinstance(first, Address) else None


async def _contact(
    addresses: Sequence[Address], artifact: ArtifactId, clients: Clients, until_s: float | None
) -> Contact | StrewError:
    async def greet(address: Address) -> None:
        """Check that a member answers at an address. Other machines may have the same private
        addresses as a member, but not its key."""
        if until_s is not None:
            await _knock(address, until_s)
        await clients.at(address).node()

    if isinstance(address := await _first(addresses, greet), StrewError):
        return address
    try:
        return Contact(address, await clients.at(address).held_manifest(artifact))
    except (UnavailableError, NotFoundError) as error:
        return error


async def _knock(address: Address, until_s: float) -> None:
    """Raises OSError unless a connection is accepted before that time of the event loop."""
    async with asyncio.timeout_at(until_s):
        (await connected(*address, small_socket)).close()


async def _first(
    addresses: Sequence[Address], attempt: Callable[[Address], Awaitable[None]]
) -> Address | StrewError:
    """The first address at which an attempt succeeds, or else the error at the most likely address.
    All begin within half of ACCEPT_WITHIN_S."""
    gap_s = min(NEXT_ADDRESS_S, ACCEPT_WITHIN_S / 2 / max(1, len(addresses)))
    errors: dict[int, StrewError] = {}

    async def staggered(index: int, address: Address) -> Address | None:
        await asyncio.sleep(index * gap_s)
        try:
            await attempt(address)
        except (PeerError, NotFoundError) as error:
            errors[index] = error
        except OSError as error:
            reason = os.strerror(error.errno) if error.errno else str(error) or "no answer"
            errors[index] = UnavailableError(f"{address}: {reason}")
        return None if index in errors else address

    async with Tasks() as tasks:
        for ended in asyncio.as_completed(
            [tasks.submit(staggered(*at)) for at in enumerate(addresses)]
        ):
            if (address := await ended) is not None:
                return address
    mismatches = (error for error in errors.values() if isinstance(error, MismatchError))
    return next(mismatches, None) or errors.get(0) or UnavailableError("it has no address")
