"""One download with a temporary node, for `strew get` and `strew verify --repair`.

The node is imported when the download begins: the help does not need it."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    closing,
    suppress,
)
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from strew.client.connection import connected, listen_towards, warn_of_node_certificate
from strew.client.datafolders import is_local
from strew.client.download_folder import download_folder, place_for, turn_at
from strew.client.downloads import installed_path, is_downloaded, remember_download
from strew.client.listener import Listener, TransferListener, TransferState
from strew.client.loading import without_collection
from strew.client.remote_sources import Import
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Address
from strew.errors import IntegrityError, InUseError, StrewError, UnavailableError
from strew.fleet import FleetKey
from strew.settings.settings import Settings
from strew.store.merge.rules import MERGING, Merged, MergeRules
from strew.store.system.posix import as_disk_errors
from strew.tasks import Tasks, in_thread, stoppable, together, uninterrupted

if TYPE_CHECKING:
    from strew.agent.artifacts.holds import Wish
    from strew.agent.artifacts.transfer import Transfer
    from strew.agent.process import Process
    from strew.client.excerpts import ExcerptSupply
    from strew.client.tickets.fleet import TicketFleet
    from strew.store.disk import DiskStore
    from strew.store.merge.place import Place

POLL_S = 0.1
"""Interval between progress updates."""

ALONE_S = 3.0
"""Time without a peer until the processes at --at are dialled over TCP. A node there is otherwise
found only over UDP, which may be blocked. Lower: more downloads begin at the origin."""

NO_PEER_S = 30.0
"""Time without a peer and without a new chunk until the download fails. A node that was just
started or restarted announces itself sooner."""


class Downloaded(msgspec.Struct, frozen=True):
    """Result of a download, as printed by `strew get --json`."""

    artifact: ArtifactId
    path: str
    size_bytes: int
    fetched_bytes: int
    reused_bytes: int
    seconds: float
    from_origin_ratio: float
    notes: tuple[str, ...] = ()
    """Messages about files that were moved aside, or replaced under a running program."""
    saved_bytes: int = 0
    """The part of `fetched_bytes` that packing kept off the links."""
    merged: Merged | None = None
    """What was done at the target; None if a released version has made this result."""

    def facts(self) -> dict[str, Any]:
        """The fields for --json."""
        return dict(msgspec.to_builtins(self))


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """What to download, to where (None: into the download folder), and from which trackers.

    With `sources`, only these nodes are used. If it `stays`, it serves the file afterwards. A
    `model` is downloaded from the process that reads it; only then can `manifest` be provisional.
    """

    settings: Settings
    key: FleetKey | None
    """Without it, the chunks are read over HTTP with the token of the settings."""
    manifest: Manifest
    shown: str
    target: Path | None
    trackers: tuple[Address, ...]
    sources: tuple[Address, ...] = ()
    stays: bool = False
    model: Import | None = None
    excerpt: ExcerptSupply | None = None
    """Gives the chunks if `manifest` has only the selected files of an artifact."""
    rules: MergeRules = MERGING
    """What happens to the files that are at the target."""
    fleet: TicketFleet | None = None
    """The fleet of a ticket, of which the download's node is a member."""
    keeps_store: bool = True
    """Whether its store and its lock are in the data folder. If not, no data folder is created."""
    is_recorded: bool = False
    """Whether it writes and believes the records of strew.client.downloads."""
    idle_s: float | None = None
    """It fails after this time without a chunk, even if it has peers."""


@asynccontextmanager
async def download(job: Job, out: Listener) -> AsyncIterator[Downloaded]:
    """Download; the node keeps uploading while the context is open.

    Raises UnavailableError if no peer is found, IntegrityError if peers only send corrupt chunks,
    DiskError."""
    with without_collection():
        from strew.store.disk import DiskStore
        from strew.store.merge.store import MergingStore

    place = place_for(job.settings, job.target, job.manifest.id) if job.keeps_store else None
    async with AsyncExitStack() as stack:
        renewals = await stack.enter_async_context(Tasks())
        if job.model is not None:
            renewals.start(job.model.hold())
        at = await in_thread(target_of, job) if job.target is not None else None
        shared = Path(os.path.dirname(at.anchor), at.name) if at is not None else None
        turn = await stack.enter_async_context(turn_at(place, shared, out))
        if (outcome := await found_at_target(job)) is not None:
            yield outcome
            return
        need_bytes = job.manifest.size_bytes if job.target is None else 0
        own, settings = place if turn.is_ours else None, job.settings
        folder = stack.enter_context(
            download_folder(own, settings.data, need_bytes, keep_free=settings.keep_free)
        )
        # again, as the one whose turn it was may have created the target
        at = await in_thread(target_of, job) if job.target is not None else None
        store = (  # not in a thread: a cancellation would leave it open
            DiskStore(folder, keep_free=settings.keep_free)
            if at is None
            else MergingStore(folder, at, job.rules, settings.keep_free)
        )
        try:
            if isinstance(store, MergingStore) and not job.manifest.is_provisional:
                await stoppable(partial(store.compare, job.manifest))
            if job.key is None:
                from strew.client.token_download import download_by_token

                outcome = await download_by_token(job, store, out)
                outcome = _with_merge(outcome, store)
                await _remember(job, job.manifest, outcome)
                yield outcome
                return
            async with await _node_for(job, store) as agent:
                warn_of_node_certificate(agent, out)
                with closing(out.progress()) as progress:
                    wish, manifest = _fetch(agent, job, job.manifest), job.manifest
                    if manifest.is_provisional:
                        manifest = await _final_manifest(agent, wish.transfer, job, progress)
                        wish = _fetch(agent, job, manifest, converts=wish)
                    transfer = wish.transfer
                    feeding = [job.excerpt.feed(agent, transfer)] if job.excerpt else []
                    await together([_watch(agent, transfer, job, progress, out), *feeding])
                await renewals.aclose()
                outcome = _outcome(transfer, job, manifest, store.notes(manifest.id))
                outcome = _with_merge(outcome, store)
                await _remember(job, manifest, outcome)
                if job.stays:
                    turn.end()
                yield outcome
        finally:
            await uninterrupted(_close(store, settings.data, at))


async def found_at_target(job: Job) -> Downloaded | None:
    """The result of a job whose files an earlier one has recorded, if they are unchanged. A job
    that stays needs a node, which verifies the files before it serves them."""
    manifest, target = job.manifest, job.target
    if target is None or job.stays or not job.is_recorded:
        return None
    if not await in_thread(is_downloaded, job.settings.data, manifest, target):
        return None
    size_bytes = manifest.size_bytes
    path = installed_path(target)
    return Downloaded(manifest.id, path, size_bytes, 0, size_bytes, 0.0, 0.0, merged=Merged())


def target_of(job: Job) -> Place:
    """Where the files of a job with a target go. Raises UsageError or DiskError."""
    with without_collection():
        from strew.store.merge.place import Place

    assert job.target is not None
    with as_disk_errors("prepare", job.target):
        return Place.of(job.target, is_tree=job.manifest.is_tree)


def _with_merge(outcome: Downloaded, store: DiskStore) -> Downloaded:
    from strew.store.merge.store import MergingStore

    merged = store.merged if isinstance(store, MergingStore) else Merged()
    return msgspec.structs.replace(outcome, merged=merged)


async def _remember(job: Job, manifest: Manifest, outcome: Downloaded) -> None:
    """This must happen within the turn, so that those who wait for it find the record."""
    if job.is_recorded:
        await in_thread(remember_download, job.settings.data, manifest, outcome.path)


async def _node_for(job: Job, store: DiskStore) -> AbstractAsyncContextManager[Process]:
    """The node of a download. Outside the fleet of a ticket it is no member of gossip."""
    with without_collection():
        from strew.agent.process import open_process
        from strew.agent.trust.trusting import trust_nobody

    if job.fleet is not None:
        return job.fleet.node(store)
    assert job.key is not None
    settings = msgspec.structs.replace(
        job.settings,
        listen=listen_towards(*(job.sources or job.trackers)),
        follow=(),
        dht_open=await _speaks_openly(job),
    )
    return open_process(
        settings,
        store,
        job.key,
        trackers=() if job.sources else job.trackers,
        announces=not job.sources,
        seeds=None if job.sources else job.trackers,
        is_member=False,
        trusting=trust_nobody(),
    )


async def _close(store: DiskStore, data: Path | None, at: Place | None) -> None:
    """Close the store of a download, and delete what cannot be resumed, or has no chunk."""

    def abandon_useless() -> None:
        for stored in store.artifacts():
            if stored.state == "partial" and (stored.provisional or not stored.have_chunks):
                store.abandon(stored.artifact)

    with suppress(StrewError):
        await in_thread(abandon_useless)
    await in_thread(store.close)
    if data is not None and at is not None:
        from strew.client.unfinished import update_unfinished

        await in_thread(update_unfinished, data, at.anchor)


def _fetch(agent: Process, job: Job, manifest: Manifest, converts: Wish | None = None) -> Wish:
    from strew.agent.artifacts.targets import GivenPath
    from strew.lifecycle.holds import HoldKind, Inside

    sources, only_sources = job.sources, bool(job.sources)
    if job.model is not None and not sources:
        sources = (job.model.client.address,)
        only_sources = is_local(sources[0])  # else all would come over the network twice
    if job.fleet is not None and job.excerpt is None:
        sources = job.trackers  # the sharer, which gossip may know by another address
        agent.artifacts.hold(manifest.id)  # else whoever withdraws the name has the files deleted
    return agent.artifacts.want(
        manifest.id,
        HoldKind.PATH,
        GivenPath(job.target) if job.target is not None else Inside.STORE,
        manifest=manifest,
        sources=sources,
        only_sources=only_sources,
        converts=converts,
    )


async def _final_manifest(
    agent: Process, early: Transfer, job: Job, progress: TransferListener
) -> Manifest:
    """Show the progress of a provisional transfer until all of the model was read."""
    assert job.model is not None
    async with Tasks() as tasks:
        reading = tasks.submit(job.model.finish())
        while not (await asyncio.wait({reading}, timeout=POLL_S))[0]:
            for key in set(job.model.report.readers) - early.reader_keys:
                agent.feeds.accept_reader(early, key)
            traffic = agent.swarms.traffic(early.artifact)
            progress.update(job.shown, _row(early, job.manifest.size_bytes, traffic))
            early.raise_if_failed()
            if (error := _disk_error(early)) and not isinstance(error, InUseError):
                raise error
    raw = await job.model.client.manifest(reading.result())
    return await in_thread(Manifest.parse, raw)


def _disk_error(transfer: Transfer) -> StrewError | None:
    return transfer.error if transfer.stage == "paused" else None


async def _speaks_openly(job: Job) -> bool:
    """Whether the fleet's hash table is open to others (--dht-open), according to the tracker."""
    if job.sources:
        return False
    try:
        settings = msgspec.structs.replace(job.settings, at=job.trackers)
        async with connected(settings) as client:
            return (await client.node()).dht_open
    except StrewError:
        return job.settings.dht_open  # a tracker without a node, or no answer


async def _watch(
    agent: Process, transfer: Transfer, job: Job, progress: TransferListener, out: Listener
) -> None:
    """Show progress until the transfer ends; raise if it failed or cannot continue."""
    from strew.node import SourceNamed

    had_chunks, since_s = -1, agent.now()
    is_reported = False
    undialled = [] if job.sources else list(job.trackers)
    while not transfer.finished.done():
        await asyncio.wait({transfer.finished}, timeout=POLL_S)
        traffic = agent.swarms.traffic(transfer.artifact)
        have_chunks = traffic.get("have_chunks", 0)
        neighbours = traffic.get("neighbours", 0)
        progress.update(job.shown, _row(transfer, job.manifest.size_bytes, traffic))
        if error := _disk_error(transfer):
            if not isinstance(error, InUseError):
                raise error
            if not is_reported:  # it is tried again every few seconds
                out.note(f"{error.message}: waiting for it")
                is_reported = True
        has_hope = neighbours and job.idle_s is None
        if transfer.stage != "fetching" or has_hope or have_chunks != had_chunks:
            had_chunks, since_s = have_chunks, agent.now()
        elif agent.now() - since_s > (job.idle_s or NO_PEER_S):
            raise _hopeless(agent, job)
        elif undialled and agent.now() - since_s > ALONE_S:
            agent.tell(SourceNamed(transfer.artifact, undialled.pop()))
    await asyncio.shield(transfer.finished)


def _row(transfer: Transfer, size_bytes: int, traffic: dict[str, int]) -> TransferState:
    ratio = traffic.get("have_chunks", 0) / max(1, traffic.get("chunk_count", 0))
    received_bytes = traffic.get("received_bytes", 0)
    return TransferState(
        int(ratio * size_bytes),
        size_bytes,
        neighbours=traffic.get("neighbours"),
        origin_ratio=traffic["received_origin_bytes"] / received_bytes if received_bytes else None,
        note="" if transfer.stage == "fetching" else transfer.stage,
    )


def _hopeless(agent: Process, job: Job) -> StrewError:
    """The error for a download that cannot continue."""
    refused = agent.metrics.refused_chunks
    if refused:
        return IntegrityError(
            f"{job.shown}: {refused} chunks did not match their digest, and no other node has them",
            hint="run 'strew verify --repair' on the nodes that sent them",
        )
    if job.fleet is not None:
        return UnavailableError(
            f"{job.shown}: no machine has sent any of it for {job.idle_s or NO_PEER_S:.0f} s",
            hint=f"check that {job.fleet.sharer} still shares it",
        )
    if job.sources:
        named = ", ".join(map(str, job.sources))
        return UnavailableError(
            f"{job.shown}: none of {named} can be reached", hint="check the address"
        )
    return UnavailableError(
        f"{job.shown}: no node that has it could be reached for {NO_PEER_S:.0f} s",
        hint="'strew status' shows which nodes have it; try again later",
    )


def _outcome(
    transfer: Transfer, job: Job, manifest: Manifest, notes: tuple[str, ...]
) -> Downloaded:
    received_bytes = transfer.fetched_bytes  # with the seals of provisional chunks
    origin_bytes = transfer.fetched_origin_bytes
    if job.excerpt is not None:
        received_bytes += job.excerpt.fetched_bytes
        origin_bytes += job.excerpt.origin_bytes
    fetched_bytes = min(received_bytes, manifest.size_bytes)
    ended_s = transfer.ended_s or transfer.started_s
    return Downloaded(
        artifact=manifest.id,
        path=str(transfer.finished.result()),
        size_bytes=manifest.size_bytes,
        fetched_bytes=fetched_bytes,
        reused_bytes=manifest.size_bytes - fetched_bytes,
        seconds=ended_s - transfer.started_s,
        from_origin_ratio=origin_bytes / max(1, received_bytes),
        notes=notes,
        saved_bytes=min(transfer.saved_bytes, fetched_bytes),
    )
