"""Connections of commands to a tracker or a node, and resolving references there.

What only some commands need is imported when it is used, because the user waits: TLS and signatures
take as long as most commands (tests/cli/test_start.py)."""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import aiohttp
import msgspec

from strew import clocks
from strew.api.client.client import FleetTls, NodeClient
from strew.api.client.connection import NoAnswerError
from strew.api.client.failover import FailoverClient, TrackerChoice
from strew.api.client.negotiating import Negotiator
from strew.client.keyring import publishers_here, tls_for
from strew.client.machine.data_folders import folders_listening_at, is_loopback
from strew.client.machine.key_lookup import fleet_key, key_unless_token
from strew.client.output.text import short_id
from strew.content.digest import ArtifactId
from strew.content.reference import Address, Link, Name, Reference
from strew.errors import ConfigurationError, IntegrityError, StrewError, UsageError
from strew.fleet_key import SECRET_BYTES, FleetKey
from strew.net.sockets.paths import small_socket
from strew.protocol.publication import Publication
from strew.security.certificates.keyring import Keyring
from strew.settings.config import Configuration
from strew.settings.settings import TRACKER_PORT, Settings
from strew.tasks import in_thread

if TYPE_CHECKING:
    from strew.agent.process import Process
    from strew.agent.trust.trusting import Trusting
    from strew.api.client.connection import ClientTls
    from strew.client.output.listener import Listener

Patience = Callable[[Callable[[], Awaitable[None]]], Awaitable[None]]
"""Repeats a greeting until it is answered, or gives up; see strew.client.fleet.patience."""


class Found(NamedTuple):
    """What a reference resolves to. `reference` is NAME:TAG, or empty for a bare artifact id."""

    artifact: ArtifactId
    reference: str
    publication: Publication | None

    @property
    def shown(self) -> str:
        """A short label for messages."""
        return self.reference or short_id(self.artifact)


def trackers_of(settings: Settings, reference: Reference | None) -> tuple[Address, ...]:
    """The addresses in a strew:// link, or those given by --at."""
    return reference.addresses if isinstance(reference, Link) else settings.at


@asynccontextmanager
async def connected(
    settings: Settings,
    reference: Reference | None = None,
    *,
    by_token: bool = False,
    waits: Patience | None = None,
    has_tls: bool = True,
) -> AsyncIterator[NodeClient]:
    """A client for the process that knows `reference`, with the access token of --token if given.
    Of several the first that answers, and another one if it dies. Raises ConfigurationError if
    there is neither a fleet key nor a token; `by_token` leaves out the key.

    A command that `waits` begins only when a tracker has answered. Every fleet `has_tls`, except
    that of a ticket with --no-tls."""
    addresses = trackers_of(settings, reference)
    key = None if by_token else key_unless_token(settings, *addresses)
    tls = _tls(settings, key, settings.token or "", *addresses) if has_tls else None
    async with _session() as session:
        clients = [
            NodeClient(
                session,
                address,
                key,
                settings.token or "",
                tls=tls,
            )
            for address in addresses
        ]
        trackers, is_one = TrackerChoice(clients), len(clients) == 1
        greet = partial(_greet, clients[0]) if is_one else trackers.choose
        if waits is not None and any(map(may_restart, addresses)):
            await waits(greet)
        elif waits is not None or not is_one:  # later steps wait for a tracker that has answered
            await greet()
        yield clients[0] if is_one else FailoverClient(trackers)


def may_restart(address: Address) -> bool:
    """Whether a process may be restarting at an address. False for an unusual port of this machine
    at which no process is known to have listened."""
    is_usual = not is_loopback(address) or address.port == TRACKER_PORT
    return is_usual or bool(folders_listening_at(address))


async def _greet(client: NodeClient) -> None:
    """Check that a process answers. Raises NoAnswerError if none does. The process need not be
    ready, and any other error is left to the next request."""
    try:
        await client.greet()
    except NoAnswerError:
        raise
    except StrewError:
        pass


async def at_one(found: Configuration) -> Configuration:
    """The configuration with only the first address of --at that answers, for commands that concern
    a single process."""
    settings = found.settings
    if len(settings.at) == 1:
        return found
    tls = _tls(settings, None, "") if settings.tls_cert is not None else None
    async with _session() as session:
        trackers = TrackerChoice(
            [NodeClient(session, address, None, tls=tls) for address in settings.at]
        )
        await trackers.choose()
    first = (trackers.present.address,)
    return replace(found, settings=msgspec.structs.replace(settings, at=first))


@asynccontextmanager
async def connected_to(
    settings: Settings,
    address: Address,
    key: FleetKey | None,
    token: str = "",
    *,
    large: bool = False,
    borrows: bool = True,
) -> AsyncIterator[NodeClient]:
    """A client for the process at `address`. `large` keeps the default segment size, to test
    whether full-size packets pass. Raises ConfigurationError if the profile's certificates are
    missing. Unless it `borrows` the certificate of a process on this machine, it shows only the
    key. Without a `key` it shows the token of the settings."""
    if key is None:
        token = token or settings.token or ""
    security: FleetTls | None = Negotiator(Keyring(key))
    if borrows:
        shown = token or settings.token or ""
        security = tls_for(settings, key, shown, address, are_trackers=False)
    async with _session(large=large) as session:
        yield NodeClient(
            session,
            address,
            key,
            token,
            tls=security.for_named if security is not None else None,
        )


@asynccontextmanager
async def connected_by_token(
    settings: Settings, address: Address, token: str = ""
) -> AsyncIterator[NodeClient]:
    """A client for the process at `address` that authenticates with a token, or joins with one."""
    key = _known_key(settings, address) if token else None
    async with _session() as session:
        yield NodeClient(
            session,
            address,
            None,
            token,
            tls=_tls(settings, key, token, address),
        )


def _known_key(settings: Settings, address: Address) -> FleetKey | None:
    try:
        return fleet_key(settings, address)
    except ConfigurationError:
        return None


def _session(*, large: bool = False) -> aiohttp.ClientSession:
    """Create an HTTP session. Unless `large` is set it uses small TCP segments, which also pass
    where large packets are lost (VPNs)."""
    connector = aiohttp.TCPConnector(socket_factory=None if large else small_socket)
    return aiohttp.ClientSession(connector=connector)


def _tls(
    settings: Settings, key: FleetKey | None, token: str, *addresses: Address
) -> ClientTls | Negotiator | None:
    security = tls_for(settings, key, token, *addresses)
    return security.for_named if security is not None else None


async def resolve(client: NodeClient, reference: Reference) -> Found:
    """Resolve a reference, without a check of its signature. Raises NotFoundError, UnavailableError
    or DeniedError, and IntegrityError if the answer is for another name."""
    if isinstance(reference, Name | Link):
        name = reference.name if isinstance(reference, Link) else reference
        publication = await client.resolve(name)
        if publication.reference != str(name):
            raise IntegrityError(f"{client.address} answered with {publication.reference}")
        return Found(publication.artifact, publication.reference, publication)
    return Found(reference, "", None)


async def resolve_trusted(
    client: NodeClient, name: Name, settings: Settings, key: FleetKey | None
) -> Found:
    """`resolve` for a download, with the publishers that the settings trust. Raises UsageError for
    the name of a container image."""
    found = await resolve(client, name)
    assert found.publication is not None
    if not found.publication.name:
        raise UsageError(f"{name} is a container image", hint="pull it with a container runtime")
    await require_trusted(found.publication, settings, key)
    return found


async def require_trusted(
    publication: Publication, settings: Settings, key: FleetKey | None
) -> None:
    """Accept a name, and reject its older versions from then on. Raises IntegrityError if its
    signature is not trusted."""

    def require() -> None:
        with open_trust(settings, key) as trusting:
            if trusting is not None:
                trusting.require(publication, clocks.unix_s())

    await in_thread(require)


def listen_towards(*addresses: Address) -> Address:
    """Listen address of a command that runs for one transfer: any free port, on loopback if the
    other side is on this machine."""
    if all(map(is_loopback, addresses)):
        return Address("::1" if addresses[0].host == "::1" else "127.0.0.1", 0)
    return Address("::" if any(":" in address.host for address in addresses) else "0.0.0.0", 0)


def warn_of_node_certificate(agent: Process, out: Listener) -> None:
    """Warn if a command uses the certificate of a node. A peer keeps one link for each id, and a
    node's certificate is valid for only one."""
    if agent.hand_made is not None and agent.hand_made.certified.is_node:
        out.warn(
            f"the certificate {str(agent.settings.tls_cert)!r} is that of a node: while that node "
            "runs, it and this command break each other's transfers (give commands a certificate "
            "of their own: strew key issue NAME --ca DIR --user)"
        )


@contextmanager
def open_trust(settings: Settings, key: FleetKey | None) -> Iterator[Trusting | None]:
    """The trusted publishers of a command. The signatures of members cannot be checked without the
    fleet key, so then it is None unless the settings name a trusted key."""
    with _open_trust(settings, key or _nobodys_key()) as trusting:
        yield trusting if key is not None or trusting.trust.anchors else None


def _nobodys_key() -> FleetKey:
    return FleetKey(secrets.token_bytes(SECRET_BYTES))


@contextmanager
def _open_trust(settings: Settings, key: FleetKey) -> Iterator[Trusting]:
    """The trusted publishers of a command, with minimum versions kept in its state folder."""
    from strew.agent.trust.trusting import open_trusting, trusting_of
    from strew.client.machine.state_folder import state_folder
    from strew.security.signed_records import copied_floors, copy_floors

    data, state = settings.data, state_folder(settings.data)
    with (
        open_trusting(settings, key, state) if state else nullcontext(trusting_of(settings, key))
    ) as trusting:
        _trust_as_this_machine(trusting, key)
        if data is None or state == data:
            yield trusting
            return
        trusting.trust.recall(copied_floors(data))
        yield trusting
        if trusting.records is not None:
            copy_floors(data, trusting.records.floors())


def display_trust(settings: Settings, key: FleetKey | None) -> Trusting:
    """The trusted publishers of a command that only displays signatures. In profile strict, there
    need be none."""
    from strew.agent.trust.trusting import trusting_of

    key = key or _nobodys_key()
    trusting = trusting_of(msgspec.structs.replace(settings, profile="lab"), key)
    _trust_as_this_machine(trusting, key)
    return trusting


def _trust_as_this_machine(trusting: Trusting, key: FleetKey) -> None:
    """Let a command without trusted keys of its own trust those of its fleet's processes here."""
    if not (trust := trusting.trust).anchors:
        trust.own += tuple(publishers_here(key))
        trust.change((), trust.revoked)
