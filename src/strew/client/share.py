"""Shares a file, a folder or what is at an address: the first node of a ticket's fleet.

A path is served from where it is, and is only read. An address is published at that node as
`strew push` does it.
"""

import asyncio
import secrets
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, Never
from urllib.parse import urlsplit

from msgspec import structs

from strew.agent.process import Process
from strew.agent.roles.sharer import open_sharer
from strew.api.formats.values import PriorityRequest
from strew.client.deadlines import Deadline
from strew.client.machine.data_folders import from_this_machine
from strew.client.machine.temp_folder import temporary_folder
from strew.client.output.listener import Listener
from strew.client.push.destination import PushDestination
from strew.client.push.empty_source import has_content
from strew.client.push.last_push import LastPush, last_push, subject_of_share
from strew.client.push.local_input import (
    ingested,
    require_unchanged,
    source_store,
    spool_input,
    without_own_folders,
)
from strew.client.push.request import Push, is_path
from strew.client.push.tracker_steps import Deliver, Pushing
from strew.client.share_request import Share
from strew.client.source_addresses import check_scheme, is_address
from strew.client.tickets.fleet import (
    NAME,
    TicketFleet,
    all_interfaces,
    fleet_settings,
    hosts_of,
    ticket_keyring,
)
from strew.client.tickets.ticket import Ticket
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import BUCKET_SCHEMES, Address
from strew.errors import IntegrityError, UsageError
from strew.net.sockets.listening import ALL_V4, ALL_V6
from strew.security.access.confinement import Confinement
from strew.security.fleet_key import SECRET_BYTES, FleetKey
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from strew.store.ingest.in_use import SourceInUse
from strew.store.system.textfile import expanded
from strew.tasks import in_thread

LOOK_EVERY_S: Final = 0.5
"""How often the sharer checks whether its node has found the files changed."""


@dataclass(frozen=True, slots=True)
class Shared:
    """An artifact that this process shares."""

    ticket: Ticket
    manifest: Manifest
    process: Process
    last: LastPush | None
    """The keeper of the source's copy for later patches. A caller that ends the context by
    cancelling it says here that it has succeeded."""

    @property
    def address(self) -> Address:
        """Where this machine reaches the node."""
        return own_address(self.process)

    @property
    def sent_bytes(self) -> int:
        """The payload that this machine has sent."""
        return self.process.swarms.traffic(self.manifest.id).get("sent_bytes", 0)

    @property
    def saved_bytes(self) -> int:
        """The part of `sent_bytes` that packing kept off the links."""
        return self.process.swarms.traffic(self.manifest.id).get("sent_saved_bytes", 0)

    async def watch(self, on_look: Callable[[], None] = lambda: None) -> Never:
        """Run until cancelled. Raises InputChangedError once the files were modified, as no machine
        could complete them any more, and DiskError if they cannot be read."""
        while True:
            on_look()
            await require_unchanged(self.process.store, self.manifest.id)
            await asyncio.sleep(LOOK_EVERY_S)


class Sharer(NamedTuple):
    """The node of a ticket's fleet before it has its artifact."""

    process: Process
    ticket_for: Callable[[Manifest], Ticket]
    """Confines the node to an artifact, and returns the ticket for that."""

    @property
    def address(self) -> Address:
        """Where this machine reaches the node."""
        return own_address(self.process)


Reading = Callable[[Sharer], Awaitable[SourceInUse]]
"""Waits until the caller has read its path, which it may send meanwhile."""


@asynccontextmanager
async def shared(
    request: Share,
    own: Settings,
    out: Listener,
    reading: Reading | None = None,
    within_s: float | None = None,
) -> AsyncIterator[Shared]:
    """Share the source while the context is open. Raises what a push of that source raises, and
    UnavailableError if the port cannot be used. If the caller has a deadline `within_s`, a source
    that is away is waited for."""
    key = FleetKey(secrets.token_bytes(SECRET_BYTES))
    source = request.push.source if isinstance(request.push.source, str) else ""
    check_scheme(source)
    need_bytes = 0 if is_path(source) else None
    with temporary_folder(own.data, need_bytes, own.keep_free) as folder:
        listen = await _resolved(request.listen)
        hosts = hosts_of(listen)
        settings = fleet_settings(own, key, folder, listen, encrypts=request.encrypts)
        fleet = TicketFleet(ticket_keyring(key, is_sharer=True), settings, Confinement(str(NAME)))

        def ticket_for(process: Process, manifest: Manifest) -> Ticket:
            fleet.confinement.artifact = manifest.id
            if manifest.is_provisional:
                fleet.confinement.provisional = manifest.id
            return Ticket(key, manifest.id, hosts, process.address[1], request.encrypts)

        if is_address(source):
            serving = _serving_address(source, request.push, fleet, folder, out, within_s)
        else:
            serving = _serving_files(request, own, fleet, folder, out, reading, ticket_for)
        async with serving as (process, artifact, last):
            manifest = await in_thread(process.store.manifest, artifact)
            yield Shared(ticket_for(process, manifest), manifest, process, last)


@asynccontextmanager
async def _serving_files(
    request: Share,
    own: Settings,
    fleet: TicketFleet,
    folder: Path,
    out: Listener,
    reading: Reading | None,
    ticket_for: Callable[[Process, Manifest], Ticket],
) -> AsyncIterator[tuple[Process, ArtifactId, LastPush | None]]:
    """Run the sharer's node on files of this machine, and publish them there."""
    push, path = request.push, await _local_path(request, own, folder, out)
    kept = await in_thread(without_own_folders, push.kept, own)
    async with (
        source_store(folder / "store") as store,
        open_sharer(fleet.settings, store, fleet.keyring, fleet.confinement) as process,
    ):
        read = await reading(Sharer(process, partial(ticket_for, process))) if reading else None
        async with (
            ingested(path, store, out, kept, read) as local,
            last_push(own, subject_of_share(local.manifest), local, push, kept, out) as last,
        ):
            manifest = local.manifest
            store.pin(manifest.id)  # this process is the origin
            last.attach(process.packs)
            ticket_for(process, manifest)  # else the node would refuse its own name
            process.artifacts.hold(manifest.id)
            await process.priorities.set(manifest.id, is_background=False, pack=own.pack)
            process.artifacts.serve(manifest, origin=True)
            process.publisher.give_name(str(NAME), manifest)
            yield process, manifest.id, last


@asynccontextmanager
async def _serving_address(
    address: str,
    push: Push,
    fleet: TicketFleet,
    folder: Path,
    out: Listener,
    within_s: float | None,
) -> AsyncIterator[tuple[Process, ArtifactId, LastPush | None]]:
    """Run the sharer's node with a mirror, and have it read and publish what is at an address."""
    from strew.client.push.sources import deliver_address
    from strew.mirrors.service import Mirrors  # takes long to import
    from strew.mirrors.sources.login_policy import LoginPolicy

    async with AsyncExitStack() as stack:
        store = DiskStore(folder / "store", keep_free=fleet.settings.keep_free)
        stack.push_async_callback(in_thread, store.close)
        fleet = replace(fleet, settings=await _allowing(address, fleet.settings))
        mirrors = Mirrors(fleet.settings, policy=LoginPolicy.PERSONAL)
        async with (
            open_sharer(
                fleet.settings, store, fleet.keyring, fleet.confinement, mirrors.handlers()
            ) as process,
            mirrors.running(process),
        ):
            deliver = partial(
                deliver_address, address, push, None, Deadline(within_s=within_s), out
            )
            artifact = await _publish(deliver, process, out)
            if push.size_bytes is None and not has_content(
                await in_thread(store.manifest, artifact)
            ):
                raise _empty("the source at that address")
            yield process, artifact, None


def _empty(source: str) -> IntegrityError:
    return IntegrityError(
        f"{source} is empty",
        hint="nothing was sent; check the program that writes it, or give --size 0 if it is meant "
        "to be empty",
    )


async def _local_path(request: Share, own: Settings, folder: Path, out: Listener) -> Path:
    """The source as a path. Standard input, and an artifact of the user's fleet, are saved in
    `folder` first."""
    source = request.push.source
    if not isinstance(source, str):
        path = folder / "input" / str(request.input_name)
        await spool_input(source, path, request.push, own)
        if request.push.size_bytes is None and not path.stat().st_size:
            raise _empty("standard input")
        return path
    if is_path(source):
        return expanded(source)
    from strew.client.get.get import getting_patiently  # takes long to import
    from strew.client.get.request import Get

    fetch = Get(reference=source, output=f"{folder}/input/")
    async with getting_patiently(fetch, own, out) as got:
        return Path(got.outcome.path)


async def _publish(deliver: Deliver, process: Process, out: Listener) -> ArtifactId:
    """Push to the node of this process. No machine has the ticket yet, so the push has no steps
    that activate a version or warn of machines."""
    node = process.clients.at(own_address(process))
    priority = PriorityRequest(background=False, pack=process.settings.pack)
    pushed = await Pushing(PushDestination(node, NAME, None, out), deliver, priority).run()
    return pushed.delivered.artifact


def own_address(process: Process) -> Address:
    """Where this machine reaches its own node. Loopback may lack IPv6 though others have it."""
    host, port = process.address
    return from_this_machine(Address(ALL_V4 if host == ALL_V6 else host, port))


async def _allowing(address: str, settings: Settings) -> Settings:
    """Settings with which the node may read an address that its own user has typed: from that host,
    wherever it is, and from the hosts on the internet to which it redirects."""
    from strew.mirrors.sources.buckets.buckets import access_to
    from strew.mirrors.sources.login_policy import LoginPolicy

    allowed = ["*", *settings.mirror_upstream]
    with suppress(OSError, ValueError):  # reading it fails with a better message
        url = urlsplit(address)
        if url.scheme in BUCKET_SCHEMES:
            access = await in_thread(access_to, address, LoginPolicy.PERSONAL)
            url = urlsplit(str(access.endpoint))
        if url.scheme.startswith("http") and url.hostname:
            allowed += await _ip_addresses(url.hostname)
    return structs.replace(settings, mirror_upstream=tuple(allowed))


async def _resolved(listen: Address) -> Address:
    """The address to listen on, with an IP address as its host. Raises UsageError."""
    if listen.host == ALL_V4:
        return all_interfaces(listen.port)
    try:
        return listen._replace(host=(await _ip_addresses(listen.host))[0])
    except (OSError, ValueError):
        raise UsageError(
            f"cannot listen on {listen.host!r}: unknown host",
            hint="give an address of this machine",
        ) from None


async def _ip_addresses(host: str) -> list[str]:
    found = await asyncio.get_running_loop().getaddrinfo(host, 0, type=socket.SOCK_STREAM)
    return [str(address[0]).partition("%")[0] for *_, address in found]
