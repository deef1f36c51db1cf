"""Uploads a file to its origin, the process that `strew push` connects to.

A small upload travels in requests (`posting`). Any other one is a download by the origin from a
node, which is imported only then. Either way it is verified and resumable like any other.
The publisher needs no open port, and can leave afterwards. The price is that the file passes one
more disk, and that its name waits until all of it has arrived there (but see `flushing`).
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from strew.api.client.client import NodeClient
from strew.api.client.connection import NoAnswerError, StoppingError
from strew.api.client.failover import MovedError
from strew.api.formats.values import POSTED_BYTES_MAX, ProbeRequest, TransferReport
from strew.client.access import needs_publish_token
from strew.client.connection import listen_towards, warn_of_node_certificate
from strew.client.fleet import waiting
from strew.client.loading import without_collection
from strew.client.output.listener import Listener, TransferListener, TransferState
from strew.client.output.text import one_line
from strew.client.push.flushing import FlushWatch
from strew.client.push.last_push import LastPush
from strew.client.push.local_input import LocalInput, require_unchanged
from strew.client.push.notice import UploadNotice
from strew.client.push.posting import post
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

LINK_LOOK_S = 0.002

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
    is_flushing: bool = False
    """Whether the origin still writes its copy, while another machine has one on its disk."""


class PublishingNode:
    """A temporary node from which an origin can download what a store has. It starts when it is
    needed, and again after `aclose`."""

    def __init__(self, settings: Settings, store: DiskStore) -> None:
        self.settings, self._store = settings, store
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

        settings = msgspec.structs.replace(self.settings, listen=listen_towards(origin))
        at = settings.at if origin in settings.at else (origin,)  # a node has named it
        keyring = keyring_for(settings, *at)
        if not await keyring.certify(origin):
            raise needs_publish_token(UPLOADING)
        node = await self._stack.enter_async_context(open_guest(settings, self._store, keyring))
        # if the origin is elsewhere, nodes of this machine download from this process
        node.port.exempts_own_machine = node.buckets.up.limited and await _is_elsewhere(origin)
        # Before the origin hears of this node: it would answer only after its own dial, which a
        # firewall may drop. If this one fails, the origin's may succeed.
        node.driver.carry_out([Dial(*origin)])
        until_s = node.now() + REDIAL_S
        while not node.port.links and node.now() < until_s:
            await asyncio.sleep(LINK_LOOK_S)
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
            sending = _Sending(node, client, source, notice, last_push, out)
            first, latest = await sending.begin()
            last = await _wait_for_origin(client, source, latest, progress, sending, notice, out)
            sending.warn()
            # the origin's transfer may have begun with a push that was interrupted
            return Uploaded(
                min(manifest.size_bytes, max(0, last.fetched_bytes - first.fetched_bytes)),
                max(0, last.saved_bytes - first.saved_bytes),
                is_flushing=last.stage != "done",
            )
    finally:
        progress.close()


class _Sending:
    """Gets the chunks of one upload to its origin: by requests, or else by a node."""

    def __init__(
        self,
        node: PublishingNode,
        client: NodeClient,
        source: LocalInput,
        notice: UploadNotice,
        last_push: LastPush | None,
        out: Listener,
    ) -> None:
        self._node, self._client, self._source, self._notice = node, client, source, notice
        self._last_push, self._out = last_push, out
        self.agent: Process | None = None
        """The node, once the origin has been told of it."""
        self._refusal = ""
        """Why a request with chunks has failed."""

    async def begin(self) -> tuple[TransferReport, TransferReport]:
        """Begin the upload, and send requests for as long as that pays. Returns the first report of
        the origin, and the latest."""
        settings, manifest, last = self._node.settings, self._source.manifest, self._last_push
        is_limited = settings.rate_up_bytes_per_s or settings.site_rate_bytes_per_s
        is_limited = is_limited or settings.background or self._notice.is_background
        may_patch = settings.pack == "always" or (last is not None and last.has_bases)
        if is_limited or may_patch or manifest.size_bytes > POSTED_BYTES_MAX:
            first = await self.connect()
            return first, first
        first = await self._client.upload(manifest, 0, self._notice.name)
        try:
            return first, await post(self._client, self._source, self._notice.name, first)
        except (NoAnswerError, MovedError):
            raise
        except StrewError as error:  # if the node meets the cause too, it can tell more of it
            self._refusal = error.message
            return first, first

    async def connect(self) -> TransferReport:
        """Have the origin download from the node. Returns its report."""
        client, manifest = self._client, self._source.manifest
        agent = await self._node.towards(client.address)
        agent.artifacts.serve(manifest, origin=False)
        warn_of_node_certificate(agent, self._out)
        if self._last_push is not None:
            self._last_push.attach(agent.packs)
        report = await client.upload(manifest, agent.address[1], self._notice.name)
        self.agent = agent
        return report

    def warn(self) -> None:
        """Say what has made the upload slower or costlier."""
        if (agent := self.agent) is None:
            return
        if self._refusal:
            self._out.warn(f"{self._refusal}: the upload took longer, because it needed a node")
        given = self._last_push.given if self._last_push is not None else None
        if given and agent.packs.lacks_base(self._source.manifest.id):
            self._out.warn(f"--base {given!r} is not the origin's last version: no patch")
        for fallback in agent.fallbacks:
            self._out.warn(f"{fallback.cause} ({fallback.remedy})")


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
    sending: _Sending,
    notice: UploadNotice,
    out: Listener,
) -> TransferReport:
    """Poll until the name can be published. Returns the last report of the transfer.

    Raises InputChangedError if the file was modified, as the origin can never complete it then.
    """
    manifest = source.manifest
    now = asyncio.get_running_loop().time
    timer, linked_s, has_warned = waiting.StallTimer(now()), now(), False
    reports = waiting.poll(lambda: client.transfer(manifest.id), _pauses, waiting.ONCE)
    flush = FlushWatch(client, manifest, notice)
    while report.stage != "done" and not await flush.is_overtaken(report):
        if report.stage == "failed":
            raise _refusal(client, report)
        await require_unchanged(source.store, manifest.id)
        if sending.agent is None and not _has_all(report):
            report, linked_s = await sending.connect(), now()
            continue
        if notice.is_due(manifest.size_bytes):
            await notice.give(manifest)
        if (agent := sending.agent) is None or agent.port.links:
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
        if agent is not None and timer.idle_s(now()) > waiting.UPLOAD_S:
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


def _has_all(report: TransferReport) -> bool:
    is_full = report.stage == "fetching" and report.have_chunks == report.chunk_count
    return is_full or report.stage == "finishing"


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
