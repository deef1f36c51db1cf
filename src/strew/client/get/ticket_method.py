"""Downloads the artifact of a ticket."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, ClassVar

from msgspec import DecodeError, json, structs

from strew.api.formats.places import SOURCE_HEADER, signature_of, signature_text
from strew.client.access import Access
from strew.client.connection import Found
from strew.client.get.method import Show, want, while_provisional
from strew.client.get.request import Get, target_for
from strew.client.get.swarm_methods import SwarmMethod
from strew.client.output.listener import Listener
from strew.client.tickets.fleet import TicketFleet, joined
from strew.client.tickets.ticket import parse_ticket
from strew.content.manifest import Manifest
from strew.errors import DeniedError, IntegrityError, NotFoundError, UnavailableError, UsageError
from strew.settings.settings import Settings
from strew.store.system.identity import Identity, is_same_stamp, stamp_of
from strew.store.system.mounts import is_below
from strew.store.system.posix import as_disk_errors
from strew.tasks import in_thread

if TYPE_CHECKING:
    from strew.agent.artifacts.running.holds import Place, Wish
    from strew.agent.process import Process
    from strew.store.disk import DiskStore

TICKET_IDLE_S = 60.0
"""Time without a chunk until the download of a ticket fails. Once its sharer has gone, the machines
that are left may all lack the same chunks."""

_ELSEWHERE = (FileNotFoundError, NotADirectoryError, PermissionError)
"""The errors for the path of a sharer that runs in a container, or as another user."""


class TicketMethod(SwarmMethod, frozen=True, kw_only=True):
    """Downloads as a member of the fleet of a ticket."""

    fleet: TicketFleet
    keeps_provisional: ClassVar[bool] = True

    @classmethod
    def of(cls, fleet: TicketFleet, manifest: Manifest, own: Settings) -> TicketMethod:
        """Build the method of a machine that has joined. `own` are the user's settings."""
        settings = structs.replace(fleet.settings, data=own.data)
        return cls(
            access=Access(settings, keyring=fleet.keyring),
            found=Found(manifest.id, manifest.name, None),
            manifest=manifest,
            fleet=fleet,
            idle_s=TICKET_IDLE_S,
        )

    def _in_swarm_of(self, excerpt: Manifest) -> SwarmMethod:
        fleet = replace(  # it follows nothing, or the sharer would plan with this machine
            self.fleet,
            settings=structs.replace(self.fleet.settings, follow=()),
            confinement=replace(self.fleet.confinement, excerpt=excerpt.id),
        )
        return structs.replace(self, manifest=excerpt, fleet=fleet)

    async def from_own_node(self) -> None:
        return None

    @asynccontextmanager
    async def start(self, store: DiskStore, out: Listener) -> AsyncIterator[Process]:
        async with self.fleet.node(store) as agent:
            yield agent

    async def wish(self, agent: Process, target: Place, show: Show) -> Wish:
        # gossip may know the sharer by another address
        wish_for = partial(want, agent.artifacts, target=target, sources=self.access.settings.at)
        manifest, early = self.manifest, None
        if manifest.is_provisional and self.fleet.final is not None:
            early = wish_for(manifest)
            manifest = await while_provisional(self.fleet.final(agent), early, show)
        agent.artifacts.hold(manifest.id)  # else whoever withdraws the name has it deleted
        return wish_for(manifest, converts=early)

    def _unreached(self) -> UnavailableError:
        return UnavailableError(
            f"{self.found.shown}: no machine has sent any of it for {TICKET_IDLE_S:.0f} s",
            hint=f"check that {self.fleet.sharer} still shares it",
        )


async def find_shared(
    request: Get, settings: Settings, out: Listener, running: AsyncExitStack
) -> TicketMethod:
    """Join the fleet of a ticket. Raises StrewError."""
    ticket = parse_ticket(request.reference)
    fleet, manifest = await running.enter_async_context(joined(ticket, settings))
    method = TicketMethod.of(fleet, manifest, settings)
    target = target_for(request, manifest)
    deletes = request.rules.deletes == "all"
    if target and manifest.is_tree and (deletes or await in_thread(os.path.exists, target)):
        await _require_apart(target, method, request)
    if target is not None and await _is_source(target, method):
        return structs.replace(method, source_at_target=await in_thread(os.path.realpath, target))
    return method


async def _is_source(target: Path, method: TicketMethod) -> bool:
    """Whether a target is what the ticket shares, on this machine or on a shared disk. Raises
    UsageError if that is likely but not certain."""
    access, artifact, header = method.access, method.manifest.id, ""
    if await in_thread(os.path.exists, target):
        async with access.clients() as clients:
            sharer = access.client_at(clients, access.settings.at[0])
            with suppress(NotFoundError, DeniedError):  # it shares an address
                header = await sharer.place_header(artifact, "", SOURCE_HEADER)
    try:
        source, stamp = json.decode(header, type=tuple[Identity, bytes]) if header else (None, b"")
    except DecodeError:
        raise IntegrityError(f"{method.fleet.sharer} sent an invalid {SOURCE_HEADER}") from None
    if source is None or not await in_thread(source.is_at, target):
        return False
    with as_disk_errors("read", target):
        here = await in_thread(Identity.of, target)
        own_stamp = await in_thread(stamp_of, target, method.manifest.entries)
    # two disks can have the same inode at the same path
    is_other = not (here.machine and source.machine) and here.changed_ns != source.changed_ns
    if is_other or not is_same_stamp(own_stamp, stamp):
        raise UsageError(
            f"{str(target)!r} seems to be what this ticket shares, but its times differ",
            hint="if the machines share it, use it without a download; else choose another path",
        )
    return True


async def _require_apart(target: Path, method: TicketMethod, request: Get) -> None:
    """Raises UsageError if a download would replace files that a ticket shares from this machine,
    or if --delete would reach into their folder. The sharer may have left files out, and its
    patterns are not known here."""
    shared = await _shared_folder(method)
    real = await in_thread(os.path.realpath, target)
    if shared is None or not (is_below(real, shared) or is_below(shared, real)):
        return
    if request.rules.deletes == "all":
        raise UsageError(
            f"--delete at {real!r} would delete files of {shared!r}, which this ticket shares",
            hint="choose another folder, or leave --delete out",
        )
    entries, is_selected = method.manifest.entries, request.selection.matcher()
    kinds = {os.path.join(shared, entry.path): entry.kind for entry in entries} | {shared: "dir"}
    for entry in entries if real != shared else ():
        path, is_folder = os.path.join(real, entry.path), entry.kind == "dir"
        is_taken = path in kinds and not (is_folder and kinds[path] == "dir")
        if is_taken and is_selected(entry.path, is_folder):
            raise UsageError(
                f"the download would replace {path!r}, which this ticket shares",
                hint="choose another folder",
            )


async def _shared_folder(method: TicketMethod) -> str | None:
    """Where the sharer reads its folder; None if that is on another machine."""
    access, artifact = method.access, method.manifest.id
    path = next((entry.path for entry in method.manifest.entries if entry.kind == "file"), None)
    if path is None:
        return None
    async with access.clients() as clients:
        sharer = access.client_at(clients, access.settings.at[0])
        # a sharer on another machine answers with these errors
        with suppress(NotFoundError, DeniedError):
            file, shared = await sharer.place(artifact, path)
            with as_disk_errors("read", file), suppress(*_ELSEWHERE):
                signature = signature_of(await in_thread(os.lstat, file))
                if signature_text(signature) == shared:
                    return await in_thread(os.path.realpath, file.removesuffix(f"/{path}"))
    return None
