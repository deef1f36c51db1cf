"""Uploads a file to its origin, the process that `strew push` connects to.

A node and its store are imported when the upload begins: the help does not need them, nor does a
name for a stored artifact.

The upload is a download by the origin from that node, so it is verified and resumable like any
other. The publisher needs no open port, and can leave afterwards. The price is that the file passes
one more disk, and that its name waits until all of it is there.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from strew.api.client.client import NodeClient
from strew.api.client.connection import StoppingError
from strew.api.formats.values import ProbeRequest, TransferReport
from strew.client.access import needs_publish_token
from strew.client.connection import listen_towards, warn_of_node_certificate
from strew.client.fleet import waiting
from strew.client.loading import without_collection
from strew.client.output.listener import Listener, TransferListener, TransferState
from strew.client.output.text import one_line
from strew.client.push.last_push import LastPush
from strew.client.push.local_input import LocalInput, require_unchanged
from strew.client.push.notice import UploadNotice
from strew.content.digest import ArtifactId
from strew.content.reference import Address, Name
from strew.errors import (
    DiskError,
    IntegrityError,
    NotFoundError,
    StrewError,
    UnavailableError,
)
from strew.limits.backoff import Backoff
from strew.net.sockets.paths import is_own_address
from strew.protocol.messages import Dial
from strew.security.commands.keyring import keyring_for
from strew.settings.settings import Settings

if TYPE_CHECKING:
    from strew.agent.process import Process
    from strew.store.disk import DiskStore

REDIAL_S, DIAL_S = 0.5, 5.0
"""Without a link for this long, as after a change of the authority, this side checks its
certificate and dials again; and how long it waits for that dial."""

PAUSES = Backoff(0.01, 0.1)
"""The pauses between two questions to the origin about its progress; short at first, for small
files."""

LAST_PAUSES = Backoff(0.005, 0.02)
"""Like PAUSES, at the end of an upload, when machines that have everything wait for the name."""

UPLOADING = "to upload files"

VERIFYING = "the origin verifies its copy"

_DISK_HINT = (
    "check the disk there; to free space, unpublish old versions with 'strew rm NAME:TAG', or set "
    "--keep"
)

_ERRORS: dict[str, type[StrewError]] = {
    DiskError.code: DiskError,
    IntegrityError.code: IntegrityError,
    NotFoundError.code: StoppingError,  # an origin that stops ends its transfers with this
    UnavailableError.code: UnavailableError,
}


class Uploaded(NamedTuple):
    """The size of the chunks that an origin downloaded, and what packing saved of it."""

    new_bytes: int = 0
    saved_bytes: int = 0


class PublishingNode:
    """A temporary node from which an origin can download what a store has. It starts when it is
    needed, and again after `aclose`."""

    def __init__(self, settings: Settings, store: DiskStore) -> None:
        self._settings, self._store = settings, store
        self._stack = contextlib.AsyncExitStack()
        self._running: tuple[Address, Process] | None = None

    async def towards(self, origin: Address) -> Process:
        """The node for an origin. Raises DeniedError if this machine gets no certificate there."""
        if self._running is None or self._running[0] != origin:
            await self.aclose()
            self._running = origin, await self._start(origin)
        return self._running[1]

    async def _start(self, origin: Address) -> Process:
        with without_collection():
            from strew.agent.roles.guest import open_guest

        settings = msgspec.structs.replace(self._settings, listen=listen_towards(origin))
        at = settings.at if origin in settings.at else (origin,)  # a node has named it
        keyring = keyring_for(settings, *at)
        if not await keyring.certify(origin):
            raise needs_publish_token(UPLOADING)
        node = await self._stack.enter_async_context(open_guest(settings, self._store, keyring))
        # if the origin is elsewhere, nodes of this machine download from this process
        node.port.exempts_own_machine = node.buckets.up.limited and await _is_elsewhere(origin)
        return node

    async def aclose(self) -> None:
        """Stop the node, if it runs."""
        self._running = None
        await self._stack.aclose()


async def upload(
    node: PublishingNode,
    client: NodeClient,
    source: LocalInput,
    out: Listener,
    notice: UploadNotice,
    last_push: LastPush | None = None,
) -> Uploaded:
    """Let the origin download the chunks it lacks or has lost. `notice` is given if it is worth
    it. `last_push` has the bases for patches.

    Raises UnavailableError if it cannot connect to this machine; DiskError if it has no space;
    InputChangedError.
    """
    manifest = source.manifest
    known = (await client.node(manifest.id)).swarms.get(manifest.id, {})
    if known.get("complete") and known.get("state") != "fetching":
        if not await is_intact_at(client, manifest.id, manifest.size_bytes, notice.name, out):
            out.warn(
                f"the copy of {manifest.name} at origin {client.address} is damaged: uploading the "
                "damaged chunks again; check the disk there"
            )
        elif known.get("origin"):
            return Uploaded()
    await notice.before_sending(manifest.id)
    progress = out.progress()
    try:
        async with contextlib.aclosing(node):
            agent = await node.towards(client.address)
            agent.artifacts.serve(manifest, origin=False)
            warn_of_node_certificate(agent, out)
            if last_push is not None:
                last_push.attach(agent.packs)
            first = await client.upload(manifest, agent.address[1], notice.name)
            # the origin connects to this machine; if a firewall prevents it, use this connection
            agent.driver.carry_out([Dial(*client.address)])
            last = await _wait_for_origin(client, source, first, progress, agent, notice, out)
            if last_push and last_push.given and agent.packs.lacks_base(manifest.id):
                out.warn(f"--base {last_push.given!r} is not the origin's last version: no patch")
            for fallback in agent.fallbacks:
                out.warn(f"{fallback.cause} ({fallback.remedy})")
            # the origin's transfer may have begun with a push that was interrupted
            return Uploaded(
                min(manifest.size_bytes, max(0, last.fetched_bytes - first.fetched_bytes)),
                max(0, last.saved_bytes - first.saved_bytes),
            )
    finally:
        progress.close()


async def is_intact_at(
    client: NodeClient, artifact: ArtifactId, size_bytes: int, name: Name, out: Listener
) -> bool:
    """Have the origin verify its copy, and hold it until it has the name. It would notice damage
    only when it sends a chunk, and by then the files of this push may be gone."""
    with contextlib.closing(out.progress()) as progress:
        while (state := (await client.verify(artifact, name)).state) == "verifying":
            row = TransferState(0, size_bytes, note=VERIFYING, stage="uploading")
            progress.update(str(name), row)
    return state == "intact"


async def _is_elsewhere(origin: Address) -> bool:
    """Whether an origin is known to be on another machine."""
    try:
        found = await asyncio.get_running_loop().getaddrinfo(*origin, type=socket.SOCK_STREAM)
    except OSError:
        return False
    return not any(is_own_address(str(address[0])) for *_, address in found)


async def _wait_for_origin(
    client: NodeClient,
    source: LocalInput,
    report: TransferReport,
    progress: TransferListener,
    agent: Process,
    notice: UploadNotice,
    out: Listener,
) -> TransferReport:
    """Poll until the transfer is done. Returns its last report.

    Raises InputChangedError if the file was modified, as the origin can never complete it then.
    """
    manifest = source.manifest
    now = asyncio.get_running_loop().time
    timer, linked_s, has_warned = waiting.StallTimer(now()), now(), False
    reports = waiting.poll(lambda: client.transfer(manifest.id), _pauses, waiting.ONCE)
    while report.stage != "done":
        if report.stage == "failed":
            raise _refusal(client, report)
        await require_unchanged(source.store, manifest.id)
        if notice.is_due(manifest.size_bytes):
            await notice.give(manifest)
        if agent.port.links:
            linked_s = now()
        elif now() - linked_s > REDIAL_S:
            await agent.protection.keyring.recheck(client.address)
            agent.driver.carry_out([Dial(*client.address)])
            linked_s = now() + DIAL_S
        timer.update(report.have_chunks, now(), is_busy=report.stage in ("reusing", "finishing"))
        timer.update_pause(report.have_chunks, now(), is_paused=report.stage == "paused")
        if report.stage == "paused" and not has_warned:
            out.warn(f"the upload is paused at origin {client.address}: {one_line(report.reason)}")
            has_warned = True
        if timer.idle_s(now()) > waiting.UPLOAD_S:
            raise await _stalled(client, report, agent.address[1])
        done = timer.most_chunks / manifest.chunk_count if manifest.chunk_count else 0.0
        note = f"to the origin, {report.stage}" if report.stage != "fetching" else "to the origin"
        row = TransferState(
            int(done * manifest.size_bytes), manifest.size_bytes, note=note, stage="uploading"
        )
        progress.update(manifest.name, row)
        try:
            report = await anext(reports)
        except NotFoundError:
            raise StoppingError(f"origin {client.address} has restarted") from None
    whole = TransferState(
        manifest.size_bytes, manifest.size_bytes, note="at the origin", stage="uploading"
    )
    progress.update(manifest.name, whole)
    return report


def _pauses(report: TransferReport) -> Backoff:
    """The pauses between two questions to the origin. They are short when nearly all chunks are
    there, unless it is the disk that takes long."""
    is_last = report.stage == "finishing" or report.have_chunks >= 0.98 * report.chunk_count > 0
    return LAST_PAUSES if is_last and report.stage != "paused" else PAUSES


def _refusal(client: NodeClient, report: TransferReport) -> StrewError:
    kind = _ERRORS.get(report.code, UnavailableError)
    hint = _DISK_HINT if kind is DiskError else "see its log"
    return kind(f"origin {client.address}: {report.reason}", hint=hint)


async def _stalled(client: NodeClient, report: TransferReport, port: int) -> StrewError:
    """The most specific error for an upload without progress."""
    origin = f"origin {client.address}"
    if report.stage == "paused":
        return _refusal(client, report)
    if report.neighbours:
        return UnavailableError(
            f"{origin} received nothing for {waiting.UPLOAD_S:.0f} s", hint="try again"
        )
    with contextlib.suppress(StrewError):
        probe = await client.probe(ProbeRequest(port))
        if probe.tcp:
            return UnavailableError(
                f"{origin} can connect to this machine, but downloads nothing from it",
                hint="see its log, and try again",
            )
        return UnavailableError(
            f"{origin} cannot connect to port {port} of this machine ({probe.reason}), and "
            "this machine can reach it by HTTP only",
            hint="check for a proxy or firewall in between; 'strew doctor' tests the connection",
        )
    return UnavailableError(
        f"{origin} and this machine cannot connect to each other",
        hint="check that its port accepts connections other than HTTP from this machine",
    )
