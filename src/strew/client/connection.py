"""Connections of commands to a tracker or a node, and resolving references there.

What only some commands need is imported when it is used, because the user waits: TLS and signatures
take as long as most commands (tests/cli/test_start.py)."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
    nullcontext,
    suppress,
)
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, Protocol, TypeVar

import aiohttp
import msgspec

from strew import clocks
from strew.api.client.client import NodeClient
from strew.api.client.connection import NoAnswerError
from strew.api.client.failover import FailoverClient, TrackerChoice, no_issuer
from strew.api.client.negotiating import Negotiator, Unverified
from strew.client.machine.data_folders import folders_listening_at, is_loopback
from strew.client.output.text import short_id
from strew.content.digest import ArtifactId
from strew.content.reference import Address, Link, Name, Reference
from strew.errors import ConfigurationError, DeniedError, IntegrityError, StrewError, UsageError
from strew.net.sockets.paths import small_socket
from strew.protocol.publication import Publication
from strew.security.commands.keyring import (
    counting_key,
    folders_of_fleet,
    is_hand_made,
    signer_of_folder,
    tls_for,
)
from strew.security.trust.anchors import Anchor
from strew.settings.config import Configuration
from strew.settings.settings import TRACKER_PORT, Settings
from strew.tasks import in_thread

if TYPE_CHECKING:
    from strew.agent.process import Process
    from strew.client.output.listener import Listener
    from strew.security.members.trusting import Trusting
_T = TypeVar("_T")


class Patience(Protocol):
    """Repeats a request until it is answered, or gives up; see strew.client.fleet.patience."""

    def __call__(self, request: Callable[[], Awaitable[_T]], /) -> Awaitable[_T]: ...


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
    waits: Patience | None = None,
    tls: Negotiator | None = None,
) -> AsyncIterator[NodeClient]:
    """A client for the process that knows `reference`. Of several the first that answers, and
    another one if it dies. Its credential is that of strew.security.commands.keyring, unless `tls`
    has one. Raises ConfigurationError if there is none.

    A command that `waits` begins only when a tracker has answered."""
    addresses = trackers_of(settings, reference)
    tls = tls or tls_for(settings, *addresses)
    async with _session() as session:
        token = settings.token or ""
        clients = [NodeClient(session, address, token, tls=tls) for address in addresses]
        trackers, is_one = TrackerChoice(clients), len(clients) == 1
        greet = partial(_greet, clients[0]) if is_one else trackers.choose
        if waits is not None and any(map(may_restart, addresses)):
            await waits(greet)
        elif waits is not None or not is_one:  # later steps wait for a tracker that has answered
            await greet()
        yield clients[0] if is_one else FailoverClient(trackers)


@asynccontextmanager
async def connected_to_signer(
    settings: Settings, *, waits: Patience | None = None
) -> AsyncIterator[NodeClient]:
    """`connected` for a command that changes names. It goes on to an issuer, unless the process at
    --at signs or the command does. Raises NoAnswerError if no issuer answers."""
    async with connected(settings, waits=waits) as client:
        ask = partial(client.issuers, unless_it_signs=True)
        issuers = () if settings.sign_with else await (waits(ask) if waits else ask())
        if not issuers:
            yield client
            return
    async with AsyncExitStack() as stack:
        connecting = connected(msgspec.structs.replace(settings, at=issuers), waits=waits)
        try:
            issuer = await stack.enter_async_context(connecting)
            if waits is None:  # else it has answered, and later steps wait for it
                await _greet(issuer)
        except NoAnswerError as error:
            raise no_issuer(client.address, error) from None
        yield issuer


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


async def at_issuer(found: Configuration) -> Configuration:
    """The configuration with only one address, for commands that manage access: the first of --at
    that answers, or else the issuer that this node names. Raises NoAnswerError."""
    settings = found.settings
    address = settings.at[0] if len(settings.at) == 1 else await _answering(settings, settings.at)
    try:
        if settings.token and len(settings.at) > 1:  # that one may take no tokens yet
            async with connected(settings) as client:
                await client.node()
                address = client.address
        async with connected_to(settings, address) as client:
            issuers = await client.issuers()
    except (ConfigurationError, DeniedError):  # the command's own request says what it needs
        issuers = ()
    if issuers:
        try:
            address = await _answering(settings, issuers)
        except NoAnswerError as error:
            raise no_issuer(address, error) from None
    return replace(found, settings=msgspec.structs.replace(settings, at=(address,)))


async def _answering(settings: Settings, addresses: tuple[Address, ...]) -> Address:
    tls = tls_for(settings) if is_hand_made(settings) else Unverified()
    async with _session() as session:
        trackers = TrackerChoice([NodeClient(session, address, tls=tls) for address in addresses])
        await trackers.choose()
    return trackers.present.address


@asynccontextmanager
async def connected_to(
    settings: Settings, address: Address, *, large: bool = False, as_peer: bool = False
) -> AsyncIterator[NodeClient]:
    """A client for the process at `address`. `large` keeps the default segment size, to test
    whether full-size packets pass. A client `as_peer` shows the certificate that a token earns, and
    not the token. Raises ConfigurationError if there is no credential."""
    tls = tls_for(settings, *dict.fromkeys((address, *settings.at)))
    async with _session(large=large) as session:
        yield NodeClient(session, address, "" if as_peer else settings.token or "", tls=tls)


def connected_by_token(
    settings: Settings, address: Address, token: str
) -> AbstractAsyncContextManager[NodeClient]:
    """A client for the process at `address`, with this token in place of that of the settings."""
    return connected_to(msgspec.structs.replace(settings, token=token), address)


def _session(*, large: bool = False) -> aiohttp.ClientSession:
    """Create an HTTP session. Unless `large` is set it uses small TCP segments, which also pass
    where large packets are lost (VPNs)."""
    connector = aiohttp.TCPConnector(socket_factory=None if large else small_socket)
    return aiohttp.ClientSession(connector=connector)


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


async def resolve_trusted(client: NodeClient, name: Name, settings: Settings) -> Found:
    """`resolve` for a download, with the publishers that the settings trust. Raises UsageError for
    the name of a container image."""
    found = await resolve(client, name)
    assert found.publication is not None
    if not found.publication.name:
        raise UsageError(f"{name} is a container image", hint="pull it with a container runtime")
    await require_trusted(found.publication, settings)
    return found


async def require_trusted(publication: Publication, settings: Settings) -> None:
    """Accept a name, and reject its older versions from then on. Raises IntegrityError if its
    signature is not trusted."""

    def require() -> None:
        with open_trust(settings) as trusting:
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
def open_trust(settings: Settings) -> Iterator[Trusting | None]:
    """The trusted publishers of a command, with minimum versions kept in its state folder. None for
    a command that has only a token or a hand-made certificate, and so knows no signing key."""
    from strew.client.machine.state_folder import state_folder
    from strew.security.members.trusting import open_trusting, trusting_of
    from strew.security.signed_records import copied_floors, copy_floors

    data, state, settings = settings.data, state_folder(settings.data), _with_counting_key(settings)
    with (
        open_trusting(settings, state) if state else nullcontext(trusting_of(settings))
    ) as trusting:
        knows_keys = _trust_as_this_machine(trusting, settings)
        if not knows_keys and (settings.token or is_hand_made(settings)):
            yield None
        elif data is None or state == data:
            yield trusting
        else:
            trusting.trust.recall(copied_floors(data))
            yield trusting
            if trusting.records is not None:
                copy_floors(data, trusting.records.floors())


def display_trust(settings: Settings) -> Trusting:
    """The trusted publishers of a command that only displays signatures. There need be none."""
    from strew.security.members.trusting import trusting_of

    trusting = trusting_of(_with_counting_key(settings))
    _trust_as_this_machine(trusting, settings)
    return trusting


def _with_counting_key(settings: Settings) -> Settings:
    return settings if counting_key(settings) else msgspec.structs.replace(settings, fleet_key=None)


def _trust_as_this_machine(trusting: Trusting, settings: Settings) -> bool:
    """Let a command without trusted keys of its own trust those of its fleet's processes here.
    Returns whether it knows of any key, also of a revoked one."""
    from strew.security.key_files import own_public_key
    from strew.security.trust_file import TrustFile

    if (trust := trusting.trust).anchors:
        return True
    anchors, revoked = list[Anchor](), set(trust.revoked)
    for folder in folders_of_fleet(settings):
        with suppress(StrewError):  # a damaged folder, which its process reports
            file = TrustFile(folder)
            policy, configured = file.read(), file.configured()
            is_chosen = bool(configured) or (bool(policy.anchors) and not policy.is_inherited)
            keys = own_public_key(folder), None if is_chosen else signer_of_folder(folder)
            anchors += (*configured, *policy.anchors, *map(Anchor, filter(None, keys)))
            revoked.update(policy.revoked)
    trust.change(anchors, revoked, is_inherited=True)
    return bool(anchors) or settings.fleet_key is not None
